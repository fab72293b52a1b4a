//! Runs the program's queries on the state machine.
//!
//! `group.rs` decides which queries share a read, `runner.rs` confirms them and starts them on the node, and `jobs.rs`
//! finishes them. `backlog.rs` makes merged queries wait for a slow client.

pub(crate) mod backlog;
pub(crate) mod group;
pub(crate) mod jobs;
pub(crate) mod runner;
