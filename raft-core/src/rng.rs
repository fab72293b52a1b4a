//! A small generator of pseudo-random numbers (SplitMix64). The same seed results in the same numbers.

use std::hash::{Hash, Hasher};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rng(u64);

/// The random generator affects only when an event happens, never which events are possible. The model checker
/// therefore treats states that differ only in their generators as equal.
impl Hash for Rng {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number from `min` up to, but not including, `end`.
    pub(crate) fn between(&mut self, min: u32, end: u32) -> u32 {
        debug_assert!(min < end);
        // The bias of the remainder is far too small to matter for an election timeout.
        min + (self.next() % u64::from(end - min)) as u32
    }
}
