//! The metrics of the protocol, the disk, the snapshots, the membership, the peers and the certificate of a node.
//!
//! Invariant: when the node ends, for whatever reason, its gauges no longer show a leader or a connection.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use raft_core::membership::Configuration;
use raft_core::{NodeId, Role, Status};
use raft_net::{PeerStats, TlsStats};

use super::registry::{Counter, Gauge, Histogram, Registry};
use super::table::{NodeSeries, PeerSeries};
use crate::machine::disk::space::Space;
use crate::monitoring::{FailureTolerance, HealthWarning};

/// The events that `raft_snapshots_total` counts.
#[derive(Clone, Copy)]
pub(crate) enum SnapshotEvent {
    Taken,
    CreationFailed,
    Sent,
    SendFailed,
    Received,
}

/// The labels of [`SnapshotEvent`]s, in the same order.
const SNAPSHOT_EVENT_LABELS: [&str; 5] = ["taken", "not_taken", "sent", "not_sent", "received"];

/// The result of a requested membership change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChangeOutcome {
    Committed,
    Unneeded,
    Refused,
    TimedOut,
    LeadershipLost,
}

/// The labels of [`ChangeOutcome`]s, in the same order.
const CHANGE_OUTCOMES: [&str; 5] = ["committed", "unneeded", "refused", "timed_out", "deposed"];

/// The values of the label `reason` for messages to a peer that were not sent.
const DROP_REASONS: [&str; 4] = ["full", "not_connected", "too_large", "lost"];

/// The metrics that a node's `Group` updates.
pub(crate) struct NodeMetrics {
    registry: Registry,
    pub(crate) node: NodeSeries,
    /// The series that [`ProposalMetrics`](super::ProposalMetrics) updates, for reports.
    pub(crate) proposal_duration: Histogram,
    snapshot_counters: [Counter; SNAPSHOT_EVENT_LABELS.len()],
    change_counters: [Counter; CHANGE_OUTCOMES.len()],
    /// The gauge for the expiry of the TLS certificate. It is `None` without TLS, so that the series is not exported.
    tls_expiry: Option<Gauge>,
    tls_reload_count: Counter,
    tls_reload_failures: Counter,
    peers: BTreeMap<NodeId, PeerMetrics>,
    /// The name and the gauge of every warning.
    warnings: Vec<(&'static str, Gauge)>,
}

impl NodeMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let outcome = |name, outcome| registry.counter(name, &[("outcome", outcome)]);
        let event = |event| registry.counter("raft_snapshots_total", &[("event", event)]);
        let warnings = HealthWarning::KINDS.iter().map(|(kind, urgency)| {
            let labels = [("kind", *kind), ("urgency", urgency.as_str())];
            (*kind, registry.gauge("raft_health_warning", &labels))
        });

        Self {
            warnings: warnings.collect(),
            registry: registry.clone(),
            node: NodeSeries::new(registry),
            proposal_duration: registry.histogram("raft_proposal_duration_seconds", &[]),
            snapshot_counters: SNAPSHOT_EVENT_LABELS.map(event),
            change_counters: CHANGE_OUTCOMES.map(|label| outcome("raft_changes_total", label)),
            tls_expiry: None,
            tls_reload_count: outcome("raft_tls_reloads_total", "loaded"),
            tls_reload_failures: outcome("raft_tls_reloads_total", "failed"),
            peers: BTreeMap::new(),
        }
    }

    pub(crate) fn count_snapshot_event(&self, event: SnapshotEvent) {
        self.snapshot_counters[event as usize].increment(1);
    }

    /// Counts a membership change that was requested from this node as the leader.
    pub(crate) fn count_membership_change(&self, outcome: ChangeOutcome) {
        self.change_counters[outcome as usize].increment(1);
    }

    /// Updates the membership gauges, including the number of tolerated voter failures if it is known.
    pub(crate) fn update_membership(
        &self,
        configuration: &Configuration,
        leads: bool,
        tolerance: Option<&FailureTolerance>,
    ) {
        let node = &self.node;
        let voters = configuration.voters.len();
        node.voters.set_count(voters as u64);
        // In a joint configuration, the outgoing voters are not learners yet, even if they will be.
        node.learners.set_count(configuration.learners.len() as u64);

        let or_nan = |count: Option<usize>| count.map_or(f64::NAN, |count| count as f64);
        let possible = leads.then_some(voters.saturating_sub(1) / 2);
        node.tolerance.set(or_nan(tolerance.map(|it| it.now)));
        node.tolerance_possible.set(or_nan(possible));
    }

    /// Updates the gauges of the protocol. `status` is `None` while the protocol is not running.
    pub(crate) fn update(&self, status: Option<&Status>, applied: u64, waiting: usize) {
        let node = &self.node;
        node.proposals_waiting.set_count(waiting as u64);
        node.applied_index.set_count(applied);

        let Some(status) = status else {
            self.clear_leadership();
            return;
        };

        node.is_leader.set((status.role == Role::Leader).into());
        node.has_leader.set(status.leader.is_some().into());
        node.term.set_count(status.term.0);
        node.last_index.set_count(status.last.index.0);
        node.durable_index.set_count(status.durable.0);
        node.commit_index.set_count(status.commit.0);
        node.log_start_index.set_count(status.log_start.index.0);
        node.snapshot_index.set_count(status.snapshot.index.0);
    }

    /// Resets the gauges to show a node that is not the leader and knows no leader.
    fn clear_leadership(&self) {
        self.node.is_leader.set(0.0);
        self.node.has_leader.set(0.0);
        self.node.tolerance.set(f64::NAN);
        self.node.tolerance_possible.set(f64::NAN);
    }

    pub(crate) fn update_warnings(&self, current: &[HealthWarning]) {
        for (kind, gauge) in &self.warnings {
            let is_raised = current.iter().any(|warning| warning.kind() == *kind);
            gauge.set(is_raised.into());
        }
    }

    /// Updates the gauges of the disk space, which is unknown without a data folder.
    pub(crate) fn update_space(&self, space: Option<Space>) {
        if let Some(space) = space {
            self.node.disk_free.set_count(space.free_bytes);
            self.node.snapshot_space.set_count(space.needed_bytes);
        } else {
            self.node.disk_free.set(f64::NAN);
            self.node.snapshot_space.set(f64::NAN);
        }
    }

    /// Updates the metrics of the TLS files, if there are any.
    pub(crate) fn update_tls_metrics(&mut self, tls: Option<TlsStats>) {
        let Some(tls) = tls else {
            self.node.tls_left.set(f64::INFINITY);
            return;
        };

        let left = tls
            .not_after
            .duration_since(SystemTime::now())
            .unwrap_or_default();
        self.node.tls_left.set(left.as_secs_f64());

        let expiry = tls.not_after.duration_since(UNIX_EPOCH).unwrap_or_default();
        let gauge = self.tls_expiry.get_or_insert_with(|| {
            self.registry
                .gauge("raft_tls_certificate_expiry_timestamp_seconds", &[])
        });
        gauge.set(expiry.as_secs_f64());

        self.tls_reload_count.raise_to(tls.reloads);
        self.tls_reload_failures.raise_to(tls.reloads_failed);
    }

    /// Counts a message from a peer after the protocol has accepted the message.
    pub(crate) fn count_accepted_message(&mut self, from: NodeId) {
        self.peer_metrics(from).series.messages.increment(1);
    }

    /// Returns the metrics of a peer, and creates them if it is new.
    pub(crate) fn peer_metrics(&mut self, peer: NodeId) -> &PeerMetrics {
        self.peers
            .entry(peer)
            .or_insert_with(|| PeerMetrics::new(&self.registry, peer))
    }

    /// Removes the series of a node that is no longer a peer, so that alerts about that node stop firing.
    pub(crate) fn forget_peer(&mut self, peer: NodeId) {
        if let Some(metrics) = self.peers.remove(&peer) {
            metrics.series.clear();
            self.registry.remove_by_label("peer", &peer.to_string());
        }
    }
}

impl Drop for NodeMetrics {
    fn drop(&mut self) {
        self.clear_leadership();
        self.update_warnings(&[]);
        self.node.proposals_waiting.set(0.0);
        for peer in self.peers.values() {
            peer.update(&PeerStats::default(), 0, None);
        }
    }
}

/// The metrics of the connections to one peer.
pub(crate) struct PeerMetrics {
    pub(crate) series: PeerSeries,
    dropped: [Counter; DROP_REASONS.len()],
}

impl PeerMetrics {
    fn new(registry: &Registry, peer: NodeId) -> Self {
        let peer = &*peer.to_string();
        let dropped = DROP_REASONS.map(|reason| {
            let labels = [("peer", peer), ("reason", reason)];
            registry.counter("raft_peer_dropped_frames_total", &labels)
        });
        let series = PeerSeries::new(registry, peer);
        Self { series, dropped }
    }

    /// Updates all metrics of the peer. `healthy` is unknown on a node that is not the leader.
    pub(crate) fn update(&self, stats: &PeerStats, lag: u64, healthy: Option<bool>) {
        let peer = &self.series;
        peer.healthy.set(healthy.map_or(f64::NAN, f64::from));
        peer.connected.set(stats.connected.into());
        peer.urgent_connected.set(stats.urgent_connected.into());

        let (last, smoothed) = stats
            .round_trip
            .map(|trip| (trip.last, trip.smoothed))
            .unwrap_or_default();
        peer.round_trip.set(last.as_secs_f64());
        peer.round_trip_smoothed.set(smoothed.as_secs_f64());

        peer.lag.set_count(lag);
        peer.queue_frames.set(stats.queued_frames as f64);
        peer.queue_bytes.set(stats.queued_bytes as f64);
        peer.queue_frames_max.set(stats.queued_frames_max as f64);
        peer.queue_bytes_max.set(stats.queued_bytes_max as f64);

        peer.sent_bytes.raise_to(stats.bytes);
        peer.sent_frames.raise_to(stats.frames);
        peer.dials.raise_to(stats.dials);
        peer.connects.raise_to(stats.connects);
        peer.refusals.raise_to(stats.refusals);

        let [full, not_connected, too_large, lost] = &self.dropped;
        full.raise_to(stats.dropped_full);
        not_connected.raise_to(stats.dropped_not_connected);
        too_large.raise_to(stats.dropped_too_large);
        lost.raise_to(stats.dropped_lost);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn rendered_value(registry: &Registry, name: &str) -> Option<String> {
        let text = registry.render();
        let line = format!("{name}{{node=\"1\"}} ");
        text.lines()
            .find_map(|found| found.strip_prefix(&line))
            .map(str::to_owned)
    }

    #[test]
    fn leaving_voters_are_not_learners() {
        let registry = Registry::new(NodeId(1));
        let metrics = NodeMetrics::new(&registry);
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let joint = Configuration {
            voters: ids(&[1, 2, 4]),
            voters_outgoing: ids(&[1, 2, 3]),
            learners: ids(&[5]),
            ..Configuration::default()
        };

        metrics.update_membership(&joint, true, None);
        assert_eq!(
            rendered_value(&registry, "raft_voters").as_deref(),
            Some("3")
        );
        assert_eq!(
            rendered_value(&registry, "raft_learners").as_deref(),
            Some("1")
        );
    }

    #[test]
    fn the_certificate_expiry_is_exported_only_with_tls() {
        let registry = Registry::new(NodeId(1));
        let mut metrics = NodeMetrics::new(&registry);
        let left = "raft_tls_certificate_left_seconds";
        let expiry = "raft_tls_certificate_expiry_timestamp_seconds";

        metrics.update_tls_metrics(None);
        assert_eq!(rendered_value(&registry, left).as_deref(), Some("+Inf"));
        assert_eq!(rendered_value(&registry, expiry), None);

        let not_after = UNIX_EPOCH + Duration::from_secs(86_400);
        metrics.update_tls_metrics(Some(TlsStats::new(not_after)));
        assert_eq!(rendered_value(&registry, left).as_deref(), Some("0"));
        assert_eq!(rendered_value(&registry, expiry).as_deref(), Some("86400"));
    }

    #[test]
    fn a_node_that_has_ended_is_not_the_leader() {
        let registry = Registry::new(NodeId(1));
        let mut metrics = NodeMetrics::new(&registry);
        let mut stats = PeerStats::default();
        stats.connected = true;
        metrics
            .peer_metrics(NodeId(2))
            .update(&stats, 7, Some(true));
        metrics.node.is_leader.set(1.0);

        let connected = "raft_peer_connected{node=\"1\",peer=\"2\"} ";
        assert!(registry.render().contains(&format!("{connected}1\n")));

        drop(metrics);
        assert_eq!(
            rendered_value(&registry, "raft_is_leader").as_deref(),
            Some("0")
        );
        assert!(registry.render().contains(&format!("{connected}0\n")));
    }
}
