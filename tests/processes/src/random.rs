//! The random numbers of the harness and the simulations: SplitMix64 (Steele, Lea, Flood 2014).
//!
//! Invariant: the sequence of a seed never changes. Tests replay seeds that once failed, and the harness's replicas must
//! generate the same data as those of released versions.

/// A deterministic random number generator.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator. The same seed always gives the same numbers.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0xa076_1d64_78bd_642f) ^ 0x5851_f42d_4c95_7f2d)
    }

    /// Creates a generator whose state is `state`, without the scrambling that [`Random::new`] applies to a seed.
    #[must_use]
    pub fn from_state(state: u64) -> Self {
        Self(state)
    }

    /// Returns a uniformly distributed 64-bit number.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..end`. `end` must be at least 1.
    #[inline]
    pub fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(end)) >> 64) as u64
    }

    /// Returns a number in `least..=most`.
    #[inline]
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most - least + 1)
    }

    /// Returns `true` with a probability of `n` in 1,000.
    #[inline]
    pub fn permille(&mut self, n: u64) -> bool {
        self.below(1_000) < n
    }

    /// Returns `true` with a probability of `n` in 100,000.
    #[inline]
    pub fn per_100k(&mut self, n: u64) -> bool {
        self.below(100_000) < n
    }

    /// Returns a random element of `choices`, which must not be empty.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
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
