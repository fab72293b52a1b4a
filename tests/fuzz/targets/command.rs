//! The fuzz target that runs `raft_actor::fuzz::command`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    // Serde reserves up to 1 MiB for a list or map before it reads the elements. These bytes begin the long ones.
    let long_lists = input
        .iter()
        .filter(|byte| matches!(byte, 0xdc..=0xdf))
        .count() as u64;
    let floor = (256 << 10) + (long_lists << 20);
    // Three bytes can encode 255 `Some`s, and serde buffers each of them in a box.
    raft_actor_fuzz::run_with_memory_limit(raft_actor::fuzz::command, input, floor, 8192);
});
