//! Seeded random numbers. The seed is printed, so that a run can be repeated, apart from the timing of its processes.

pub use processes::Random;

/// A seed that differs from run to run.
#[must_use]
pub fn fresh_seed() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanos = now.map_or(0, |d| d.subsec_nanos() as u64 ^ (d.as_secs() << 30));
    // Limit the seed to nine digits, so that it is easy to type.
    Random::new(nanos ^ u64::from(std::process::id())).next_u64() % 1_000_000_000
}
