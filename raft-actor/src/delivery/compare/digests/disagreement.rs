//! Reports that the replicas differ and that no majority of them agrees.
//!
//! Every node reports the disagreement, because no node can know which state is right. It appears in a log line that is
//! repeated every [`REMINDER_INTERVAL`], in a [health warning](HealthWarning::ReplicasDiffer) and in a metric. The
//! disagreement ends when a majority agrees on a later entry.

use std::time::{Duration, Instant};

use raft_core::LogIndex;

use crate::metrics::{Gauge, Registry};
use crate::monitoring::HealthWarning;

/// How often the log line is repeated while the replicas' digests still differ.
const REMINDER_INTERVAL: Duration = Duration::from_hours(1);
/// How long to wait for missing digests that could still form a majority. Voters that have not reported by then count
/// as offline.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks and reports the case in which the replicas differ and no majority agrees. See the [module](self).
pub(super) struct DigestDisagreement {
    /// A gauge that is 1 while the replicas differ and no majority agrees.
    replicas_differ: Gauge,
    /// Whether the node has noted a difference. The warning then comes from the node, not from the applier.
    is_tied: bool,
    /// The last entry for which a majority had the same digest, as far as this process knows.
    pub(super) last_agreed_index: LogIndex,
    /// When the voters' digests were first seen to differ.
    pub(super) differ_since: Option<Instant>,
    /// The current warning, and when it was last logged.
    logged_warning: Option<(HealthWarning, Instant)>,
}

impl DigestDisagreement {
    pub(super) fn new(metrics: &Registry) -> Self {
        let replicas_differ = metrics.gauge("raft_replicas_differ", &[]);
        replicas_differ.set(0.0);
        Self {
            replicas_differ,
            is_tied: false,
            last_agreed_index: LogIndex::ZERO,
            differ_since: None,
            logged_warning: None,
        }
    }

    /// Records the result of a comparison. `agreed` is the last entry on which a majority agrees, if there is one.
    /// `differ` holds a later entry on which voters differ, and a flag that says whether this result is final. If it is
    /// not final, the voters that have not reported can still form a majority. Returns the bounds of a new disagreement.
    pub(super) fn record_comparison(
        &mut self,
        now: Instant,
        agreed: Option<LogIndex>,
        differ: Option<(LogIndex, bool)>,
    ) -> Option<(LogIndex, LogIndex)> {
        if let Some(index) = agreed
            && index > self.last_agreed_index
        {
            self.last_agreed_index = index;
            if self.logged_warning.take().is_some() {
                self.replicas_differ.set_count(self.is_tied.into());
                tracing::info!(%index, "a majority of the replicas agrees again");
            }
        }

        let Some((index, decided)) = differ else {
            self.differ_since = None;
            return None;
        };

        let was_known = self.logged_warning.is_some();
        self.record_difference(index, decided, now);
        let is_new = !was_known && self.logged_warning.is_some();
        is_new.then_some((self.last_agreed_index, index))
    }

    fn record_difference(&mut self, index: LogIndex, decided: bool, now: Instant) {
        let since = *self.differ_since.get_or_insert(now);
        if !decided && now.saturating_duration_since(since) < OFFLINE_TIMEOUT {
            return;
        }

        match &mut self.logged_warning {
            None => {
                let warning = HealthWarning::ReplicasDiffer {
                    agreed: self.last_agreed_index,
                    index,
                    is_in_minority: false,
                    is_in_doubt: false,
                };
                self.logged_warning = Some((warning, now));
                self.replicas_differ.set(1.0);
                tracing::error!(
                    "{}. The usual cause is a state machine that does not depend on the log alone: its responses or its state \
                     follow the iteration order of a HashMap, the time or random numbers. If only some nodes have a state \
                     machine, stop all nodes, and then start them all with it. If only the responses differ, and harmlessly, \
                     see the setting `compare_responses`",
                    warning
                );
            }
            Some((warning, logged))
                if now.saturating_duration_since(*logged) >= REMINDER_INTERVAL =>
            {
                *logged = now;
                tracing::error!("the problem persists: {warning}");
            }
            Some(_) => {}
        }
    }

    pub(super) fn warning(&self) -> Option<HealthWarning> {
        if self.is_tied {
            return None;
        }
        self.logged_warning.map(|(warning, _)| warning)
    }

    pub(super) fn set_tied(&mut self, is_tied: bool) {
        self.is_tied = is_tied;
        let differ = is_tied || self.logged_warning.is_some();
        self.replicas_differ.set_count(differ.into());
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    fn replicas_differ_warning(agreed: u64, index: u64) -> Option<HealthWarning> {
        Some(HealthWarning::ReplicasDiffer {
            agreed: LogIndex(agreed),
            index: LogIndex(index),
            is_in_minority: false,
            is_in_doubt: false,
        })
    }

    #[test]
    fn a_disagreement_is_logged_once_and_then_each_hour() {
        let mut disagreement = DigestDisagreement::new(&Registry::new(NodeId(1)));
        let start = Instant::now();
        disagreement.record_comparison(start, Some(LogIndex(7)), None);
        disagreement.record_difference(LogIndex(9), true, start);
        let reported =
            |disagreement: &DigestDisagreement| disagreement.logged_warning.as_ref().unwrap().1;

        // Simulate ten digest comparisons per second.
        for tenths in 1..36_000 {
            let now = start + Duration::from_millis(100 * tenths);
            disagreement.record_comparison(start, Some(LogIndex(7)), None);
            disagreement.record_difference(LogIndex(9 + tenths), true, now);
            assert_eq!(reported(&disagreement), start);
        }

        disagreement.record_difference(LogIndex(99_999), true, start + REMINDER_INTERVAL);
        assert_eq!(reported(&disagreement), start + REMINDER_INTERVAL);
        assert_eq!(disagreement.warning(), replicas_differ_warning(7, 9));

        disagreement.record_comparison(start, Some(LogIndex(100_000)), None);
        assert_eq!(disagreement.warning(), None);
    }

    #[test]
    fn voters_that_are_offline_are_not_waited_for() {
        let mut disagreement = DigestDisagreement::new(&Registry::new(NodeId(1)));
        let start = Instant::now();
        disagreement.record_difference(LogIndex(8), false, start);
        disagreement.record_difference(LogIndex(8), false, start + OFFLINE_TIMEOUT / 2);
        assert_eq!(disagreement.warning(), None);

        disagreement.record_difference(LogIndex(8), false, start + OFFLINE_TIMEOUT);
        assert_eq!(disagreement.warning(), replicas_differ_warning(0, 8));
    }
}
