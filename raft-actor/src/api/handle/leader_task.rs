//! A task that runs only on the leader.
