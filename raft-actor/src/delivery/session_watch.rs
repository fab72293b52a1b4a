//! Reports that the cluster refuses new sessions: in a health warning and in the log.
//!
//! Invariant: nothing here is replicated, or decides whether a session opens.

use std::time::{Duration, Instant};

use crate::monitoring::HealthWarning;

/// How long the warning outlasts its cause. At the limit, sessions end and begin all the time.
const WARNING_HOLD: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct SessionWatch {
    /// The log time of the last applied entry, and when this watch first saw that time.
    last_entry: Option<(u64, Instant)>,
    warns_until: Option<Instant>,
}

impl SessionWatch {
    /// Returns the warning. `full_until_ms` is the log time before which the ledger has no room for a session.
    pub(super) fn update(
        &mut self,
        full_until_ms: Option<u64>,
        log_time_ms: u64,
        now: Instant,
    ) -> Option<HealthWarning> {
        // Sessions expire only at an entry, so an idle cluster keeps those that the next entry would end.
        let idle_time = self.idle_time(log_time_ms, now);
        let is_full = full_until_ms.is_some_and(|until_ms| {
            idle_time < Duration::from_millis(until_ms.saturating_sub(log_time_ms))
        });

        if is_full {
            if self.warns_until.is_none() {
                tracing::warn!("{}", HealthWarning::TooManySessions);
            }
            self.warns_until = Some(now + WARNING_HOLD);
        } else if self.warns_until.is_some_and(|until| now >= until) {
            tracing::info!("the cluster has room for new sessions again");
            self.warns_until = None;
        }

        self.warns_until.map(|_| HealthWarning::TooManySessions)
    }

    /// Returns for how long the log time has had this value.
    fn idle_time(&mut self, log_time_ms: u64, now: Instant) -> Duration {
        match self.last_entry {
            Some((time_ms, since)) if time_ms == log_time_ms => {
                now.saturating_duration_since(since)
            }
            _ => {
                self.last_entry = Some((log_time_ms, now));
                Duration::ZERO
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_outlasts_a_short_gap_and_ends_when_there_is_room() {
        let start = Instant::now();
        let mut watch = SessionWatch::default();
        let mut warns = |full_until_ms, seconds| {
            let now = start + Duration::from_secs(seconds);
            watch.update(full_until_ms, seconds * 1000, now).is_some()
        };

        assert!(!warns(None, 0));
        assert!(warns(Some(60_000), 1));
        assert!(warns(None, 10));
        assert!(!warns(None, 11));
    }

    #[test]
    fn the_warning_ends_in_an_idle_cluster_whose_sessions_are_overdue() {
        let start = Instant::now();
        let mut watch = SessionWatch::default();
        let mut warns = |seconds| {
            let now = start + Duration::from_secs(seconds);
            watch.update(Some(65_000), 5_000, now).is_some()
        };

        assert!(warns(0));
        assert!(warns(59));
        assert!(warns(68));
        assert!(!warns(69));
    }
}
