//! The metrics of the protocol, the disk, the snapshots, the membership and the certificate of a node.
//!
//! Invariant: when the node ends, for whatever reason, its gauges no longer show a leader or a connection.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_core::membership::Configuration;
use raft_core::{NodeId, Role, Status};
use raft_net::{PeerStats, TlsStats};

use super::peers::PeerMetrics;
use super::registry::{Counter, Gauge, Histogram, Registry};
use super::{exact, flag};
use crate::FailureTolerance;

/// What happens to snapshots.
#[derive(Clone, Copy)]
pub(crate) enum SnapshotEvent {
    Taken,
    NotTaken,
    Sent,
    NotSent,
    Received,
}

/// The labels of [`SnapshotEvent`]s, in the same order.
const SNAPSHOT_EVENTS: [&str; 5] = ["taken", "not_taken", "sent", "not_sent", "received"];

/// The result of a requested membership change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChangeOutcome {
    Committed,
    Unneeded,
    Refused,
    TimedOut,
    Deposed,
}

/// The labels of [`ChangeOutcome`]s, in the same order.
const CHANGE_OUTCOMES: [&str; 5] = ["committed", "unneeded", "refused", "timed_out", "deposed"];

/// See the [module](self).
pub(crate) struct NodeMetrics {
    registry: Registry,
    proposals_waiting: Gauge,
    term: Gauge,
    is_leader: Gauge,
    has_leader: Gauge,
    leader_changes: Counter,
    last: Gauge,
    durable: Gauge,
    commit: Gauge,
    applied: Gauge,
    log_start: Gauge,
    snapshot: Gauge,
    write_duration: Histogram,
    write_batches: Histogram,
    appended_bytes: Counter,
    unapplied_bytes: Gauge,
    snapshots: [Counter; SNAPSHOT_EVENTS.len()],
    snapshot_duration: Histogram,
    tolerance: Gauge,
    tolerance_possible: Gauge,
    voters: Gauge,
    learners: Gauge,
    changes: [Counter; CHANGE_OUTCOMES.len()],
    tls_left: Gauge,
    /// Only with TLS.
    tls_expiry: Option<Gauge>,
    tls_loaded: Counter,
    tls_failed: Counter,
    peers: BTreeMap<NodeId, PeerMetrics>,
}

impl NodeMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let gauge = |name| registry.gauge(name, &[]);
        let count = |name| registry.counter(name, &[]);
        let outcome = |name, outcome| registry.counter(name, &[("outcome", outcome)]);
        let snapshots = SNAPSHOT_EVENTS
            .map(|event| registry.counter("raft_snapshots_total", &[("event", event)]));
        Self {
            registry: registry.clone(),
            proposals_waiting: gauge("raft_proposals_waiting"),
            term: gauge("raft_term"),
            is_leader: gauge("raft_is_leader"),
            has_leader: gauge("raft_has_leader"),
            leader_changes: count("raft_leader_changes_total"),
            last: gauge("raft_last_index"),
            durable: gauge("raft_durable_index"),
            commit: gauge("raft_commit_index"),
            applied: gauge("raft_applied_index"),
            log_start: gauge("raft_log_start_index"),
            snapshot: gauge("raft_snapshot_index"),
            write_duration: registry.histogram("raft_write_duration_seconds"),
            write_batches: registry.histogram("raft_write_batch_size"),
            appended_bytes: count("raft_log_appended_bytes_total"),
            unapplied_bytes: gauge("raft_unapplied_bytes"),
            snapshots,
            snapshot_duration: registry.histogram("raft_snapshot_duration_seconds"),
            tolerance: gauge("raft_failure_tolerance"),
            tolerance_possible: gauge("raft_failure_tolerance_possible"),
            voters: gauge("raft_voters"),
            learners: gauge("raft_learners"),
            changes: CHANGE_OUTCOMES.map(|label| outcome("raft_changes_total", label)),
            tls_left: gauge("raft_tls_certificate_left_seconds"),
            tls_expiry: None,
            tls_loaded: outcome("raft_tls_reloads_total", "loaded"),
            tls_failed: outcome("raft_tls_reloads_total", "failed"),
            peers: BTreeMap::new(),
        }
    }

    /// Counts that the node has learned of another leader than the last one.
    pub(crate) fn leader_changed(&self) {
        self.leader_changes.increment(1);
    }

    /// Counts the bytes of entries that are passed to the storage.
    pub(crate) fn appended(&self, bytes: u64) {
        self.appended_bytes.increment(bytes);
    }

    /// Records writes that were synced together, and the time since the first of them was passed to the storage.
    pub(crate) fn written(&self, writes: u32, took: Duration) {
        self.write_batches.record_size(writes);
        self.write_duration.record(took);
    }

    pub(crate) fn snapshot_event(&self, event: SnapshotEvent) {
        self.snapshots[event as usize].increment(1);
    }

    /// Records how long it took to write a snapshot.
    pub(crate) fn snapshot_written(&self, took: Duration) {
        self.snapshot_duration.record(took);
    }

    /// Counts a membership change that was requested from this node as the leader.
    pub(crate) fn membership_changed(&self, outcome: ChangeOutcome) {
        self.changes[outcome as usize].increment(1);
    }

    /// Updates the gauges of the members, and how many voters can fail, if that is known.
    pub(crate) fn sample_membership(
        &self,
        configuration: &Configuration,
        leads: bool,
        tolerance: Option<&FailureTolerance>,
    ) {
        let voters = configuration.voters.len();
        self.voters.set(exact(voters as u64));
        // In a joint configuration, the outgoing voters are not learners yet, even if they will be.
        self.learners
            .set(exact(configuration.learners.len() as u64));
        let now = tolerance.map_or(f64::NAN, |tolerance| exact(tolerance.now as u64));
        self.tolerance.set(now);
        let possible = voters.saturating_sub(1) / 2;
        let possible = if leads {
            exact(possible as u64)
        } else {
            f64::NAN
        };
        self.tolerance_possible.set(possible);
    }

    /// Updates the bytes of committed entries that wait to be applied.
    pub(crate) fn sample_unapplied(&self, bytes: usize) {
        self.unapplied_bytes.set(exact(bytes as u64));
    }

    /// Updates the gauges of the protocol. Without a status the node takes no part.
    pub(crate) fn sample(&self, status: Option<&Status>, applied: u64, waiting: usize) {
        self.proposals_waiting.set(exact(waiting as u64));
        self.applied.set(exact(applied));
        let Some(status) = status else {
            return self.takes_no_part();
        };
        self.is_leader.set(flag(status.role == Role::Leader));
        self.has_leader.set(flag(status.leader.is_some()));
        self.term.set(exact(status.term.0));
        self.last.set(exact(status.last.index.0));
        self.durable.set(exact(status.durable.0));
        self.commit.set(exact(status.commit.0));
        self.log_start.set(exact(status.log_start.index.0));
        self.snapshot.set(exact(status.snapshot.index.0));
    }

    /// Shows that the node neither leads nor follows.
    fn takes_no_part(&self) {
        self.is_leader.set(0.0);
        self.has_leader.set(0.0);
        self.tolerance.set(f64::NAN);
        self.tolerance_possible.set(f64::NAN);
    }

    /// Updates the metrics of the TLS files, if there are any.
    pub(crate) fn sample_tls(&mut self, tls: Option<TlsStats>) {
        let Some(tls) = tls else {
            return self.tls_left.set(f64::INFINITY);
        };
        let left = tls.not_after.duration_since(SystemTime::now());
        self.tls_left.set(left.unwrap_or_default().as_secs_f64());
        let expiry = tls.not_after.duration_since(UNIX_EPOCH);
        let registry = &self.registry;
        self.tls_expiry
            .get_or_insert_with(|| {
                registry.gauge("raft_tls_certificate_expiry_timestamp_seconds", &[])
            })
            .set(expiry.unwrap_or_default().as_secs_f64());
        self.tls_loaded.absolute(tls.reloads);
        self.tls_failed.absolute(tls.reloads_failed);
    }

    /// Updates the metrics of a peer, which may be new.
    pub(crate) fn sample_peer(
        &mut self,
        peer: NodeId,
        stats: &PeerStats,
        lag: u64,
        healthy: Option<bool>,
    ) {
        self.peer(peer).sample(stats, lag, healthy);
    }

    /// Counts a message of a peer that the protocol has accepted.
    pub(crate) fn message_accepted(&mut self, from: NodeId) {
        self.peer(from).messages.increment(1);
    }

    fn peer(&mut self, peer: NodeId) -> &PeerMetrics {
        let new = || PeerMetrics::new(&self.registry, peer);
        self.peers.entry(peer).or_insert_with(new)
    }

    /// Removes the series of a node that is no longer a peer, so that alerts about it end.
    pub(crate) fn forget_peer(&mut self, peer: NodeId) {
        if let Some(metrics) = self.peers.remove(&peer) {
            metrics.clear();
            self.registry.remove("peer", &peer.to_string());
        }
    }
}

impl Drop for NodeMetrics {
    fn drop(&mut self) {
        self.takes_no_part();
        self.proposals_waiting.set(0.0);
        for peer in self.peers.values() {
            peer.sample(&PeerStats::default(), 0, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(registry: &Registry, name: &str) -> Option<String> {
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
        metrics.sample_membership(&joint, true, None);
        assert_eq!(value(&registry, "raft_voters").as_deref(), Some("3"));
        assert_eq!(value(&registry, "raft_learners").as_deref(), Some("1"));
    }

    #[test]
    fn the_expiry_is_shown_only_with_tls() {
        let registry = Registry::new(NodeId(1));
        let mut metrics = NodeMetrics::new(&registry);
        let [left, expiry] =
            ["left", "expiry_timestamp"].map(|name| format!("raft_tls_certificate_{name}_seconds"));
        metrics.sample_tls(None);
        assert_eq!(value(&registry, &left).as_deref(), Some("+Inf"));
        assert_eq!(value(&registry, &expiry), None);
        metrics.sample_tls(Some(TlsStats {
            reloads: 0,
            reloads_failed: 0,
            not_after: UNIX_EPOCH + Duration::from_secs(86_400),
        }));
        assert_eq!(value(&registry, &left).as_deref(), Some("0"));
        assert_eq!(value(&registry, &expiry).as_deref(), Some("86400"));
    }

    #[test]
    fn a_node_that_has_ended_is_not_the_leader() {
        let registry = Registry::new(NodeId(1));
        let mut metrics = NodeMetrics::new(&registry);
        let stats = PeerStats {
            connected: true,
            ..PeerStats::default()
        };
        metrics.sample_peer(NodeId(2), &stats, 7, Some(true));
        metrics.is_leader.set(1.0);
        let connected = "raft_peer_connected{node=\"1\",peer=\"2\"} ";
        assert!(registry.render().contains(&format!("{connected}1\n")));
        drop(metrics);
        assert_eq!(value(&registry, "raft_is_leader").as_deref(), Some("0"));
        assert!(registry.render().contains(&format!("{connected}0\n")));
    }
}
