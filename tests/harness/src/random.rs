//! Seeded random numbers. The seed is printed, so that a run can be repeated, apart from the timing of its processes.

/// The SplitMix64 generator (Steele, Lea, Flood 2014): small, and good enough for choosing faults.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator. The same seed yields the same numbers.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, which must not be 0. The modulo bias is too small to matter for tests.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// Returns the numbers from 1 to `count`. If `count` exceeds `max`, splits them into `max` equal ranges and returns
    /// a random number from each.
    pub fn sample_evenly(&mut self, count: u64, max: u64) -> Vec<u64> {
        let parts = count.min(max);
        let start = |part| part * count / parts;
        let choose = |part| 1 + start(part) + self.below(start(part + 1) - start(part));
        (0..parts).map(choose).collect()
    }
}

/// A seed that differs from run to run.
#[must_use]
pub fn fresh_seed() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanos = now.map_or(0, |d| d.subsec_nanos() as u64 ^ (d.as_secs() << 30));
    // Limit the seed to nine digits, so that it is easy to type.
    Random::new(nanos ^ u64::from(std::process::id())).next_u64() % 1_000_000_000
}
