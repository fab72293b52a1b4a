//! Keeps the log of a node without a state machine at about the length of [`Config::retention`].
//!
//! A log can only be shortened after a snapshot. The thresholds for snapshots suit state machines, whose states can be
//! large, and would let up to 100,000 entries accumulate. Without a state machine, a snapshot is small, so it is taken
//! as soon as the log is [`MIN_EXCESS_ENTRIES`] entries or a tenth too long.
//!
//! [`Config::retention`]: crate::Config::retention

use std::time::{Duration, Instant};

/// The log may exceed its configured length by this many entries or by a tenth, whichever is more.
const MIN_EXCESS_ENTRIES: u64 = 100;
/// The shortest pause between two snapshots that only shorten the log.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// The pause after a snapshot is at least this many times as long as the snapshot took, so that a slow disk has time to
/// write the log.
const PAUSE_FACTOR: u32 = 20;

/// Decides when the log of a node without a state machine is compacted. See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Retention {
    max_excess: u64,
    not_before: Option<Instant>,
}

impl Retention {
    /// Creates a policy that keeps about `entries` entries.
    pub(crate) fn new(entries: u64) -> Self {
        Self {
            max_excess: (entries / 10).max(MIN_EXCESS_ENTRIES),
            not_before: None,
        }
    }

    /// Whether the log is too long, given that `since_snapshot` entries have been applied since the last snapshot.
    pub(crate) fn is_exceeded(&self, since_snapshot: u64, now: Instant) -> bool {
        since_snapshot >= self.max_excess && self.not_before.is_none_or(|at| now >= at)
    }

    /// Starts the pause after a snapshot. `took` is how long the snapshot took.
    pub(crate) fn on_snapshot_taken(&mut self, took: Duration, now: Instant) {
        self.not_before = Some(now + (took * PAUSE_FACTOR).max(MIN_PAUSE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_shortened_when_it_is_a_tenth_too_long_with_pauses() {
        let now = Instant::now();
        for (entries, excess) in [
            (1, 100),
            (1_000, 100),
            (2_000, 200),
            (u64::MAX, u64::MAX / 10),
        ] {
            let retention = Retention::new(entries);
            assert!(!retention.is_exceeded(excess - 1, now), "{entries}");
            assert!(retention.is_exceeded(excess, now), "{entries}");
        }
        let mut retention = Retention::new(1);
        retention.on_snapshot_taken(Duration::from_millis(1), now);
        assert!(!retention.is_exceeded(1_000, now + MIN_PAUSE / 2));
        assert!(retention.is_exceeded(1_000, now + MIN_PAUSE));
        retention.on_snapshot_taken(Duration::from_secs(1), now);
        assert!(!retention.is_exceeded(1_000, now + Duration::from_secs(19)));
        assert!(retention.is_exceeded(1_000, now + Duration::from_secs(20)));
    }
}
