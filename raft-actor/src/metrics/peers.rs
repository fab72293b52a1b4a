//! The metrics of the connections between a node and one peer.

use std::time::Duration;

use raft_core::NodeId;
use raft_net::PeerStats;

use super::registry::{Counter, Gauge, Registry};
use super::{exact, flag};

/// See the [module](self).
pub(super) struct PeerMetrics {
    connected: Gauge,
    urgent_connected: Gauge,
    healthy: Gauge,
    round_trip: Gauge,
    round_trip_smoothed: Gauge,
    lag: Gauge,
    queue_frames: Gauge,
    queue_bytes: Gauge,
    queue_frames_max: Gauge,
    queue_bytes_max: Gauge,
    pub(super) messages: Counter,
    sent_bytes: Counter,
    sent_frames: Counter,
    dials: Counter,
    connects: Counter,
    refusals: Counter,
    dropped_full: Counter,
    dropped_not_connected: Counter,
    dropped_too_large: Counter,
    dropped_lost: Counter,
}

impl PeerMetrics {
    pub(super) fn new(registry: &Registry, peer: NodeId) -> Self {
        let peer = &*peer.to_string();
        let gauge = |name| registry.gauge(name, &[("peer", peer)]);
        let count = |name| registry.counter(name, &[("peer", peer)]);
        let dropped = |reason| {
            let labels = [("peer", peer), ("reason", reason)];
            registry.counter("raft_peer_dropped_frames_total", &labels)
        };
        Self {
            connected: gauge("raft_peer_connected"),
            urgent_connected: gauge("raft_peer_urgent_connected"),
            healthy: gauge("raft_member_healthy"),
            round_trip: gauge("raft_peer_round_trip_seconds"),
            round_trip_smoothed: gauge("raft_peer_round_trip_smoothed_seconds"),
            lag: gauge("raft_peer_lag_entries"),
            queue_frames: gauge("raft_peer_queue_frames"),
            queue_bytes: gauge("raft_peer_queue_bytes"),
            queue_frames_max: gauge("raft_peer_queue_frames_max"),
            queue_bytes_max: gauge("raft_peer_queue_bytes_max"),
            messages: count("raft_peer_messages_total"),
            sent_bytes: count("raft_peer_sent_bytes_total"),
            sent_frames: count("raft_peer_sent_frames_total"),
            dials: count("raft_peer_dials_total"),
            connects: count("raft_peer_connects_total"),
            refusals: count("raft_peer_refusals_total"),
            dropped_full: dropped("full"),
            dropped_not_connected: dropped("not_connected"),
            dropped_too_large: dropped("too_large"),
            dropped_lost: dropped("lost"),
        }
    }

    /// Sets all gauges to NaN. Recorders cannot remove a series, and would go on reporting the last value.
    pub(super) fn clear(self) {
        for gauge in [
            self.connected,
            self.urgent_connected,
            self.healthy,
            self.round_trip,
            self.round_trip_smoothed,
            self.lag,
            self.queue_frames,
            self.queue_bytes,
            self.queue_frames_max,
            self.queue_bytes_max,
        ] {
            gauge.set(f64::NAN);
        }
    }

    /// Updates all metrics of the peer. `healthy` is unknown on a node that is not the leader.
    pub(super) fn sample(&self, stats: &PeerStats, lag: u64, healthy: Option<bool>) {
        self.healthy.set(healthy.map_or(f64::NAN, flag));
        self.connected.set(flag(stats.connected));
        self.urgent_connected.set(flag(stats.urgent_connected));
        let trip = stats.round_trip;
        let seconds = |time: Option<Duration>| time.unwrap_or_default().as_secs_f64();
        self.round_trip.set(seconds(trip.map(|trip| trip.last)));
        self.round_trip_smoothed
            .set(seconds(trip.map(|trip| trip.smoothed)));
        self.lag.set(exact(lag));
        self.queue_frames.set(exact(stats.queued_frames as u64));
        self.queue_bytes.set(exact(stats.queued_bytes as u64));
        self.queue_frames_max
            .set(exact(stats.queued_frames_max as u64));
        self.queue_bytes_max
            .set(exact(stats.queued_bytes_max as u64));
        self.sent_bytes.absolute(stats.bytes);
        self.sent_frames.absolute(stats.frames);
        self.dials.absolute(stats.dials);
        self.connects.absolute(stats.connects);
        self.refusals.absolute(stats.refusals);
        self.dropped_full.absolute(stats.dropped_full);
        self.dropped_not_connected
            .absolute(stats.dropped_not_connected);
        self.dropped_too_large.absolute(stats.dropped_too_large);
        self.dropped_lost.absolute(stats.dropped_lost);
    }
}
