//! The fuzz target that runs `raft_storage::fuzz::backup_file`.
#![no_main]

raft_actor_fuzz::target!(raft_storage::fuzz::backup_file, floor: 4 << 20, factor: 64);
