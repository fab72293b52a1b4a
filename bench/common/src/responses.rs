//! Records the responses that benchmark clients receive: a latency histogram, success and error counts, and the first
//! error message.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hdrhistogram::Histogram;

use crate::{Measurement, Workload};

/// A fixed-rate (open-loop) workload counts as sustained if it reaches this fraction of the requested rate.
const MIN_RATE_FRACTION: f64 = 0.99;
/// An arrival is not stored if it follows the last stored arrival within this time.
const PAUSE_RESOLUTION: Duration = Duration::from_millis(1);

/// The measurement window: the period in which responses are counted. It is fixed before the clients start.
#[derive(Clone, Copy, Debug)]
pub struct MeasurementWindow {
    /// The start of the measurement, which is the end of the warm-up.
    pub start: Instant,
    /// The end of the measurement (exclusive).
    pub end: Instant,
}

impl MeasurementWindow {
    /// Returns the measurement window of a workload whose warm-up starts now.
    pub fn after_warm_up(workload: Workload) -> Self {
        let start = Instant::now() + Duration::from_millis(workload.warm_up_ms);
        let end = start + Duration::from_millis(workload.window_ms);
        Self { start, end }
    }

    /// Returns whether `moment` is inside the measurement window.
    #[inline]
    pub fn contains(&self, moment: Instant) -> bool {
        self.start <= moment && moment < self.end
    }
}

/// Statistics of the responses that a group of clients received. Memory use does not depend on the rate.
#[derive(Debug)]
pub struct Responses {
    /// Latencies from 1 µs to two minutes, with three significant digits.
    latencies: Histogram<u64>,
    successes_in_window: u64,
    success_count: u64,
    error_count: u64,
    first_error: Option<String>,
    /// When responses arrived. A pause of all clients can only be found after the groups are merged.
    arrivals: Vec<Instant>,
    window: Option<MeasurementWindow>,
}

impl Responses {
    /// Allocates an empty histogram.
    pub fn new() -> Result<Self> {
        Ok(Self {
            latencies: Histogram::new_with_bounds(1, 120_000_000, 3)
                .context("cannot create a histogram")?,
            successes_in_window: 0,
            success_count: 0,
            error_count: 0,
            first_error: None,
            arrivals: Vec::new(),
            window: None,
        })
    }

    /// Counts successful responses.
    #[inline]
    pub fn record_successes(&mut self, count: u64, in_window: bool) {
        self.success_count += count;
        self.successes_in_window += if in_window { count } else { 0 };
    }

    /// Records the same latency for `count` requests. The latency is capped at two minutes, which is longer than a
    /// proposal's timeout.
    #[inline]
    pub fn record_latency(&mut self, count: u64, latency: Duration) {
        let us = latency.as_micros().max(1) as u64;
        self.latencies.saturating_record_n(us, count);
    }

    /// Records the outcome of a closed-loop request: the number of commands that it committed, or its error.
    #[inline]
    pub fn record(&mut self, outcome: Result<u64, String>, latency: Duration, in_window: bool) {
        match outcome {
            Ok(count) if in_window => {
                self.record_successes(count, true);
                self.record_latency(count, latency);
            }
            Ok(count) => self.record_successes(count, false),
            Err(error) => self.record_error(error),
        }
    }

    /// Notes that a response has arrived. The pause before it counts if it overlaps `window`.
    #[inline]
    pub fn record_arrival(&mut self, now: Instant, window: MeasurementWindow) {
        if self
            .arrivals
            .last()
            .is_none_or(|last| now >= *last + PAUSE_RESOLUTION)
        {
            self.arrivals.push(now);
            self.window = Some(window);
        }
    }

    fn longest_pause(&self) -> Option<Duration> {
        let window = self.window?;
        let mut arrivals = self.arrivals.clone();
        arrivals.sort();
        arrivals
            .windows(2)
            .filter(|pair| pair[1] >= window.start && pair[0] < window.end)
            .map(|pair| pair[1] - pair[0])
            .max()
    }

    /// Counts a failed request. Only the first error message is kept.
    pub fn record_error(&mut self, error: String) {
        self.error_count += 1;
        self.first_error.get_or_insert(error);
    }

    /// Adds the responses that other clients received.
    pub fn merge(&mut self, other: &Self) -> Result<()> {
        self.latencies
            .add(&other.latencies)
            .context("cannot merge histograms with different bounds")?;
        self.successes_in_window += other.successes_in_window;
        self.success_count += other.success_count;
        self.error_count += other.error_count;
        self.arrivals.extend(&other.arrivals);
        self.window = self.window.or(other.window);
        self.first_error = self.first_error.take().or(other.first_error.clone());
        Ok(())
    }

    /// Computes the results for a measurement of length `window`. `rate` is the requested rate of an open loop.
    pub fn summarize(&self, window: Duration, rate: Option<u64>) -> Measurement {
        let at = |quantile| self.latencies.value_at_quantile(quantile);
        let seconds = window.as_secs_f64();
        let held = rate.is_none_or(|rate| {
            self.successes_in_window as f64 >= MIN_RATE_FRACTION * rate as f64 * seconds
        });
        Measurement {
            commits: self.successes_in_window,
            commits_in_all: self.success_count,
            seconds,
            mean_us: self.latencies.mean(),
            median_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: self.latencies.max(),
            longest_pause_us: self.longest_pause().unwrap_or_default().as_micros() as u64,
            held,
            errors: self.error_count,
            first_error: self.first_error.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn responses_with_latencies(latencies: impl IntoIterator<Item = u64>) -> Responses {
        let mut responses = Responses::new().unwrap();
        for us in latencies {
            responses.record(Ok(1), Duration::from_micros(us), true);
        }
        responses
    }

    #[test]
    fn percentiles_cover_all_merged_responses() {
        // The test merges the responses of a fast and a slow thread. Averaging their percentiles would give a wrong
        // result.
        let mut both = responses_with_latencies(1..=900);
        both.merge(&responses_with_latencies((1..=100).map(|n| 10_000 + n)))
            .unwrap();
        let measured = both.summarize(Duration::from_secs(2), None);
        let near = |value: u64, wanted: u64| value.abs_diff(wanted) * 1_000 <= wanted;
        assert_eq!(measured.commits, 1_000);
        assert_eq!(measured.median_us, 500);
        assert!(near(measured.p90_us, 900), "{measured:?}");
        assert!(near(measured.p99_us, 10_090), "{measured:?}");
        assert!(near(measured.max_us, 10_100), "{measured:?}");
    }

    #[test]
    fn only_pauses_of_all_clients_that_overlap_the_window_count() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let window = MeasurementWindow {
            start: at(1_000),
            end: at(1_100),
        };
        let mut responses = Responses::new().unwrap();
        for ms in [0, 990, 1_010, 1_070, 1_150, 2_000] {
            responses.record_arrival(at(ms), window);
        }
        let measured = responses.summarize(Duration::from_millis(100), None);
        assert_eq!(measured.longest_pause_us, 80_000);

        let mut other = Responses::new().unwrap();
        for ms in [0, 1_099] {
            other.record_arrival(at(ms), window);
        }
        responses.merge(&other).unwrap();
        assert_eq!(responses.longest_pause(), Some(Duration::from_millis(60)));
    }

    #[test]
    fn the_first_error_is_kept_and_all_are_counted() {
        let mut first = responses_with_latencies([]);
        first.record_error("one".into());
        let mut second = responses_with_latencies([]);
        second.record_error("two".into());
        second.record_error("three".into());
        first.merge(&second).unwrap();
        let measured = first.summarize(Duration::from_secs(1), None);
        assert_eq!(measured.errors, 3);
        assert_eq!(measured.first_error.as_deref(), Some("one"));
    }

    #[test]
    fn reaching_99_percent_of_the_rate_counts_as_sustained() {
        let responses = responses_with_latencies(std::iter::repeat_n(5, 990));
        let held = |rate| responses.summarize(Duration::from_secs(1), rate).held;
        assert!(held(None));
        assert!(held(Some(1_000)));
        assert!(!held(Some(1_001)));
    }
}
