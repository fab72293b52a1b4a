//! The fuzz target that runs `sim::run_fuzz_input`.
#![no_main]

raft_actor_fuzz::target!(sim::run_fuzz_input, floor: 1 << 20, factor: 1024);
