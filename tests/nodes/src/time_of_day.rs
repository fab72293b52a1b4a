//! The system clocks of the hosts, which drift and jump, and the checks of the time of day. Times are in milliseconds.
//!
//! Invariants that are checked:
//! - `time-of-day`: a command's time is within a second of its leader's clock, or stands still after a correction.
//! - `time-forward`: the time never decreases while no clock was ever more than 10 s from another.

use std::collections::BTreeMap;

use processes::Random;

use crate::events::{Counts, Event};

const START_MS: i64 = raft_actor::simulation::START_UNIX_TIME_MS as i64;
const TOLERANCE_MS: i64 = 1_000;
const MAX_STANDSTILL_MS: i64 = 11_000;
const MAX_SMALL_ERROR_MS: i64 = 4_000;
const TEN_YEARS_MS: i64 = 10 * 365 * 86_400_000;

/// A host's clock between two jumps.
#[derive(Clone, Copy, Default)]
struct Span {
    since_ms: i64,
    error_ms: i64,
    drift_percent: i64,
}

impl Span {
    fn read(self, now_ms: i64) -> i64 {
        let drift_ms = (now_ms - self.since_ms) * self.drift_percent / 100;
        START_MS + now_ms + self.error_ms + drift_ms.clamp(-900, 900)
    }
}

#[derive(Default)]
pub(crate) struct SystemClocks {
    spans: BTreeMap<usize, Vec<Span>>,
    /// The host of each term's leader.
    pub(crate) leaders: BTreeMap<u64, usize>,
    has_had_large_error: bool,
    last_time_ms: i64,
}

impl SystemClocks {
    pub(crate) fn read(&self, host: usize, now_ms: i64) -> u64 {
        let span = self.spans.get(&host).and_then(|spans| spans.last());
        span.copied().unwrap_or_default().read(now_ms) as u64
    }

    /// Sets a host's clock to another time, which is sometimes in 1970 or ten years ahead.
    pub(crate) fn jump(&mut self, host: usize, now_ms: i64, random: &mut Random) {
        let error_ms = match random.below(40) {
            0 => 1_000 - START_MS,
            1 => TEN_YEARS_MS,
            _ => random.below(2 * MAX_SMALL_ERROR_MS as u64) as i64 - MAX_SMALL_ERROR_MS,
        };
        self.set(host, now_ms, error_ms, random.below(61) as i64 - 30);
    }

    pub(crate) fn set(&mut self, host: usize, now_ms: i64, error_ms: i64, drift_percent: i64) {
        self.has_had_large_error |= error_ms.abs() > MAX_SMALL_ERROR_MS;
        let spans = self
            .spans
            .entry(host)
            .or_insert_with(|| vec![Span::default()]);
        spans.push(Span {
            since_ms: now_ms,
            error_ms,
            drift_percent,
        });
    }

    /// Checks the time of the next command, which the leader of `term` has appended between `proposed` and `applied`.
    pub(crate) fn check(
        &mut self,
        (term, time_ms): (u64, i64),
        (proposed, applied): (i64, i64),
        counts: &mut Counts,
    ) -> Result<(), String> {
        let last_ms = std::mem::replace(&mut self.last_time_ms, time_ms);
        counts.add_if(time_ms < last_ms, Event::TimeSteppedBack);
        if time_ms < last_ms && !self.has_had_large_error {
            return Err(format!("time-forward: {time_ms} follows {last_ms}"));
        }

        let correct = [Span::default()];
        let spans = self
            .leaders
            .get(&term)
            .and_then(|host| self.spans.get(host))
            .map_or(&correct[..], Vec::as_slice);
        let ends = spans.iter().skip(1).map(|it| it.since_ms).chain([applied]);
        let readings: Vec<_> = spans
            .iter()
            .zip(ends)
            .filter_map(|(span, end)| {
                let from = span.since_ms.max(proposed);
                let to = end.min(applied);
                (from <= to).then(|| (span.read(from), span.read(to)))
            })
            .collect();

        // A clock can also have been ahead for an entry that is no command, so the standstill is not compared with the
        // previous command.
        let standstill_ms = if self.spans.is_empty() {
            0
        } else {
            MAX_STANDSTILL_MS
        };
        let fits = |(low, high): &(i64, i64)| {
            (low - TOLERANCE_MS..=high + TOLERANCE_MS + standstill_ms).contains(&time_ms)
        };
        if readings.iter().any(fits) {
            Ok(())
        } else {
            Err(format!(
                "time-of-day: {time_ms} is far from the leader's clock, {readings:?}"
            ))
        }
    }
}
