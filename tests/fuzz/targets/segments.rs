//! The fuzz target that runs `raft_storage::fuzz::segments`.
#![no_main]

raft_actor_fuzz::target!(raft_storage::fuzz::segments, floor: 1 << 20, factor: 64);
