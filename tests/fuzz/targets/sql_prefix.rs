//! The fuzz target that runs `raft_sqlite::fuzz::sql_prefix`.
#![no_main]

// Serde reserves up to 1 MiB for a list before it reads the elements, and a prefix has two levels of lists.
raft_actor_fuzz::target!(raft_sqlite::fuzz::sql_prefix, floor: (2 << 20) + (64 << 10), factor: 128);
