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
const MIN_SNAPSHOT_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a snapshot is at least this many times as long as the snapshot took, so that a slow disk has time to
/// write the log.
const PAUSE_TO_DURATION_RATIO: u32 = 20;

/// Decides when the log of a node without a state machine is compacted. See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Retention {
    max_excess_entries: u64,
    paused_until: Option<Instant>,
}

impl Retention {
    /// Creates a policy that keeps the log about `entries` entries long.
    pub(crate) fn new(entries: u64) -> Self {
        Self {
            max_excess_entries: (entries / 10).max(MIN_EXCESS_ENTRIES),
            paused_until: None,
        }
    }

    /// Whether the log is too long, given that `since_snapshot` entries have been applied since the last snapshot.
    pub(super) fn is_exceeded(&self, since_snapshot: u64, now: Instant) -> bool {
        since_snapshot >= self.max_excess_entries && self.paused_until.is_none_or(|at| now >= at)
    }

    /// Delays the next snapshot in proportion to `took`, the duration of the snapshot that has just finished.
    pub(super) fn on_snapshot_taken(&mut self, took: Duration, now: Instant) {
        self.paused_until = Some(now + (took * PAUSE_TO_DURATION_RATIO).max(MIN_SNAPSHOT_INTERVAL));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_waits_for_ten_percent_excess_and_a_minimum_interval() {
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
        assert!(!retention.is_exceeded(1_000, now + MIN_SNAPSHOT_INTERVAL / 2));
        assert!(retention.is_exceeded(1_000, now + MIN_SNAPSHOT_INTERVAL));

        retention.on_snapshot_taken(Duration::from_secs(1), now);
        assert!(!retention.is_exceeded(1_000, now + Duration::from_secs(19)));
        assert!(retention.is_exceeded(1_000, now + Duration::from_secs(20)));
    }
}
