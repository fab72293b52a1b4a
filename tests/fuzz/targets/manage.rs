//! The fuzz target that runs `raft_actor::fuzz::manage`.
#![no_main]

raft_actor_fuzz::target!(raft_actor::fuzz::manage, floor: 4 << 20, factor: 256);
