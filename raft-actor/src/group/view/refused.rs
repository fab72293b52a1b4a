//! Counts the messages, connections and snapshots that this node has refused, by reason, and logs a limited number of
//! them.
//!
//! Invariants:
//! - Whatever is counted is also logged, here or by the listener, because the alert sends the operator to the log.
//! - A connection that the other side ends during the handshake is no refusal, because every port check does that.
//! - Refusals cause at most ten log lines in ten seconds, however many there are.
//! - The reasons in the metrics are constants, never text received from the network.
//! - Each reason's series exists from startup, because Prometheus does not count the first value of a series as an
//!   increase.

use std::collections::BTreeMap;
use std::time::Instant;

use raft_core::{InvalidMessage, NodeId};
use raft_net::{DecodeError, ListenerStats, LogRateLimiter, Refusal, WhyNotTaken};

use crate::metrics::{Counter, Registry};

/// Counts and logs the messages, connections and snapshots that this node has refused. See the [module
/// documentation](self).
pub(crate) struct RefusalTracker {
    metrics: Registry,
    counters: BTreeMap<(&'static str, &'static str), Counter>,
    log_limiter: LogRateLimiter,
}

impl RefusalTracker {
    pub(crate) fn new(metrics: &Registry) -> Self {
        let mut refused = Self {
            metrics: metrics.clone(),
            counters: BTreeMap::new(),
            log_limiter: LogRateLimiter::default(),
        };

        for reason in InvalidMessage::ALL {
            refused.counter("message", reason.name());
        }
        for number in 0..=u8::MAX {
            refused.counter("connection", Refusal::name_of(number));
            refused.counter("snapshot", WhyNotTaken::name_of(number));
        }
        for name in DecodeError::NAMES {
            refused.counter("frame", name);
        }

        // `lost_acknowledged` is the only refusal that can contradict a peer's earlier handshake, so no other refusal
        // needs a counter.
        refused.counter("refusal", "lost_acknowledged");
        refused
    }

    /// Counts and logs a message that the protocol has refused.
    pub(crate) fn on_invalid(&mut self, from: NodeId, reason: InvalidMessage, now: Instant) {
        self.counter("message", reason.name()).increment(1);

        let Some(suppressed) = self.allow_log_line(now) else {
            return;
        };
        if reason == InvalidMessage::AnotherLeads {
            tracing::error!(peer = %from, suppressed, "refused a message: {reason}");
        } else {
            tracing::warn!(peer = %from, suppressed, "refused a message: {reason}");
        }
    }

    /// Counts and logs a peer's refusal of this node that is ignored because it contradicts the peer's earlier
    /// handshake.
    pub(crate) fn on_refusal(&mut self, from: NodeId, refusal: &Refusal, now: Instant) {
        self.counter("refusal", Refusal::name_of(refusal.number()))
            .increment(1);
        if let Some(suppressed) = self.allow_log_line(now) {
            tracing::error!(peer = %from, suppressed, "ignored a refusal by node {from}, which had accepted this node before: {refusal}");
        }
    }

    /// Updates the counters of the listener's refusals. The listener logs its refusals itself.
    pub(crate) fn update_listener_counters(&mut self, stats: &ListenerStats) {
        for (number, times) in &stats.refused {
            self.counter("connection", Refusal::name_of(*number))
                .raise_to(*times);
        }

        for (name, times) in &stats.malformed {
            self.counter("frame", name).raise_to(*times);
        }
        for (number, times) in &stats.snapshots.not_taken {
            self.counter("snapshot", WhyNotTaken::name_of(*number))
                .raise_to(*times);
        }
    }

    fn counter(&mut self, what: &'static str, reason: &'static str) -> &Counter {
        let labels = [("what", what), ("reason", reason)];
        self.counters
            .entry((what, reason))
            .or_insert_with(|| self.metrics.counter("raft_refused_total", &labels))
    }

    /// Applies the rate limit for log lines. Returns `None` if no line may be logged now, and otherwise the number of
    /// lines that were suppressed since the last one.
    pub(crate) fn allow_log_line(&mut self, now: Instant) -> Option<u64> {
        self.log_limiter.allow(now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_flood_of_invalid_messages_logs_only_ten_lines() {
        let mut refused = RefusalTracker::new(&Registry::new(NodeId(1)));
        let now = Instant::now();
        let lines = (0..10_000).filter(|_| refused.allow_log_line(now).is_some());
        assert_eq!(lines.count(), 10);

        let later = now + Duration::from_secs(10);
        assert_eq!(refused.allow_log_line(later), Some(9_990));
    }
}
