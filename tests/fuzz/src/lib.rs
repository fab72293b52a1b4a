//! Support for the targets of `make fuzz`: the libFuzzer entry point and a limit on memory use. The body of each target
//! is in the `fuzz` module of the crate under test.
#![allow(missing_docs)]

/// Runs `target` on `input`, and panics if its peak memory use exceeds `floor + factor * input.len()` bytes.
pub fn run_with_memory_limit(target: fn(&[u8]), input: &[u8], floor: u64, factor: u64) {
    let used = allocation_counter::measure(|| target(input)).bytes_max;
    let max = floor + factor * input.len() as u64;
    assert!(
        used <= max,
        "{used} bytes of memory for {} of input, {max} may be",
        input.len()
    );
}

#[macro_export]
macro_rules! target {
    ($target:path, floor: $floor:expr, factor: $factor:expr) => {
        libfuzzer_sys::fuzz_target!(|input: &[u8]| {
            $crate::run_with_memory_limit($target, input, $floor, $factor);
        });
    };
}
