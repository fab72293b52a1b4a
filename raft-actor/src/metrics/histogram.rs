//! The values of a histogram, counted in fixed buckets.
//!
//! Invariant: the buckets depend only on the unit, so that the histograms of several nodes can be added up.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::metrics::Unit;

/// The maximum number of buckets in a histogram.
const MAX_BUCKETS: usize = 20;

/// The bucket limits for one unit: durations or sizes.
#[derive(Debug, PartialEq, Eq)]
struct BucketScale {
    /// The number of buckets in use.
    bucket_count: usize,
    /// The inclusive upper limit of each bucket. The last bucket is unbounded.
    upper_limits: [u64; MAX_BUCKETS],
    /// Maps a bit length to the bucket of the smallest value with that many bits. Larger values with the same bit
    /// length are in that bucket or the next one.
    bucket_by_bit_length: [u8; 65],
    /// The divisor that converts a stored integer to the exported unit, such as nanoseconds to seconds.
    export_divisor: u64,
}

/// The buckets for durations, in nanoseconds. They range from 10 µs, which is faster than any disk sync, to 10 s, when
/// most requests have timed out.
static DURATION_SCALE: BucketScale = BucketScale::new(
    &[
        10_000,
        25_000,
        50_000,
        100_000,
        250_000,
        500_000,
        1_000_000,
        2_500_000,
        5_000_000,
        10_000_000,
        25_000_000,
        50_000_000,
        100_000_000,
        250_000_000,
        500_000_000,
        1_000_000_000,
        2_500_000_000,
        5_000_000_000,
        10_000_000_000,
    ],
    1_000_000_000,
);

static SIZE_SCALE: BucketScale = BucketScale::new(
    &[1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096],
    1,
);

/// Returns the limit of each bucket for durations. The last one is [`Duration::MAX`].
pub(crate) fn duration_limits() -> impl Iterator<Item = Duration> {
    DURATION_SCALE.upper_limits[..DURATION_SCALE.bucket_count - 1]
        .iter()
        .map(|nanos| Duration::from_nanos(*nanos))
        .chain([Duration::MAX])
}

impl BucketScale {
    /// Creates a scale with these bucket limits. Each limit must be at least twice the previous limit.
    const fn new(limits: &[u64], export_divisor: u64) -> Self {
        let mut scale = Self {
            bucket_count: limits.len() + 1,
            upper_limits: [u64::MAX; MAX_BUCKETS],
            bucket_by_bit_length: [0; 65],
            export_divisor,
        };

        let mut at = 0;
        while at < limits.len() {
            assert!(at == 0 || limits[at] >= 2 * limits[at - 1]);
            scale.upper_limits[at] = limits[at];
            at += 1;
        }

        let mut bits = 1;
        let mut bucket = 0;
        while bits <= 64 {
            while scale.upper_limits[bucket] < 1 << (bits - 1) {
                bucket += 1;
            }
            scale.bucket_by_bit_length[bits] = bucket as u8;
            bits += 1;
        }

        scale
    }

    /// Returns the first bucket whose limit is at least `value`. A binary search would take three times as long.
    fn bucket_index(&self, value: u64) -> usize {
        let bits = u64::BITS - value.leading_zeros();
        let first = usize::from(self.bucket_by_bit_length[bits as usize]);
        if value <= self.upper_limits[first] {
            first
        } else {
            first + 1
        }
    }
}

/// The counters of one histogram. Any thread can update them without a lock.
#[derive(Debug)]
pub(super) struct Buckets {
    scale: &'static BucketScale,
    /// The number of values in each bucket.
    counts: [AtomicU64; MAX_BUCKETS],
    /// The sum of all values. For durations, it wraps around after 584 years, which Prometheus treats like a restart.
    sum: AtomicU64,
}

/// The cumulative counts and the sum of a histogram, as Prometheus expects them.
#[derive(Debug, PartialEq)]
pub(super) struct HistogramTotals {
    /// The limit of each bucket, and the number of values at or below that limit. The last limit is infinite.
    pub(super) buckets: Vec<(f64, u64)>,
    pub(super) sum: f64,
}

impl Buckets {
    pub(super) fn new(unit: Unit) -> Self {
        let scale = match unit {
            Unit::Seconds => &DURATION_SCALE,
            _ => &SIZE_SCALE,
        };
        Self {
            scale,
            counts: Default::default(),
            sum: AtomicU64::new(0),
        }
    }

    pub(super) fn add_duration(&self, duration: Duration) {
        debug_assert_eq!(self.scale, &DURATION_SCALE);
        // 64 bits of nanoseconds are enough for 584 years.
        self.add(duration.as_nanos() as u64);
    }

    pub(super) fn add_size(&self, size: u32) {
        debug_assert_eq!(self.scale, &SIZE_SCALE);
        self.add(size.into());
    }

    fn add(&self, value: u64) {
        let bucket = self.scale.bucket_index(value);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    pub(super) fn totals(&self) -> HistogramTotals {
        let BucketScale {
            bucket_count,
            export_divisor,
            ..
        } = *self.scale;
        let limits = self.scale.upper_limits[..bucket_count - 1]
            .iter()
            .map(|limit| *limit as f64 / export_divisor as f64)
            .chain([f64::INFINITY]);

        let mut total = 0;
        let mut buckets = Vec::with_capacity(bucket_count);
        for (limit, count) in limits.zip(&self.counts) {
            total += count.load(Ordering::Relaxed);
            buckets.push((limit, total));
        }

        HistogramTotals {
            buckets,
            sum: self.sum.load(Ordering::Relaxed) as f64 / export_divisor as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_belongs_to_the_first_bucket_that_includes_it() {
        let sizes = Buckets::new(Unit::Count);
        for size in [0, 1, 2, 3, 4, 4096, 4097, u32::MAX] {
            sizes.add_size(size);
        }

        let totals = sizes.totals();
        let first = [(1.0, 2), (2.0, 3), (4.0, 5), (8.0, 5)];
        assert_eq!(totals.buckets[..4], first);
        assert_eq!(totals.buckets[12..], [(4096.0, 6), (f64::INFINITY, 8)]);
        assert_eq!(totals.sum, 8203.0 + f64::from(u32::MAX));
    }

    #[test]
    fn durations_are_exported_in_seconds() {
        let durations = Buckets::new(Unit::Seconds);
        for nanos in [9_000, 10_000, 10_001, 100_000_000] {
            durations.add_duration(Duration::from_nanos(nanos));
        }
        durations.add_duration(Duration::from_secs(100));

        let totals = durations.totals();
        assert_eq!(totals.buckets[..2], [(0.00001, 2), (0.000_025, 3)]);
        let hundred_ms = totals.buckets.iter().find(|(limit, _)| *limit == 0.1);
        assert_eq!(hundred_ms, Some(&(0.1, 4)));
        assert_eq!(totals.buckets.last(), Some(&(f64::INFINITY, 5)));
    }

    #[test]
    fn the_lookup_by_bit_length_agrees_with_a_binary_search() {
        for scale in [&DURATION_SCALE, &SIZE_SCALE] {
            let limits = &scale.upper_limits[..scale.bucket_count - 1];
            let near = limits
                .iter()
                .flat_map(|limit| [limit - 1, *limit, limit + 1]);
            let powers = (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits]);
            for value in near.chain(powers).chain([u64::MAX]) {
                let expected = limits.partition_point(|limit| *limit < value);
                assert_eq!(scale.bucket_index(value), expected, "{value}");
            }
        }
    }
}
