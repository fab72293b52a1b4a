//! The table of all metrics.
//!
//! To add a metric, append a row and update its field where the event happens. The manual lists the same metrics, and
//! the test below prints the line that you need to add to the manual.
//!
//! A row has the form `"name": kind, unit, [labels] => owner.field, "meaning";`. The owner is the struct that gets the
//! field: `node` ([`NodeSeries`]), `peer` ([`PeerSeries`]) or `delivery` ([`DeliveryMetrics`]). A row has no field if
//! its series need other labels or exist only sometimes. Such series are created by name in the [`Registry`].
//!
//! Invariant: rows keep their positions, because [`ALL`] is public.

use ::metrics::Unit;

use super::registry::{Counter, Gauge, Histogram, Registry, Series};
use super::{Kind, Metric};

/// Defines [`ALL`], and a struct with the fields of each owner.
macro_rules! metrics {
    ($(
        $name:literal: $kind:ident, $unit:ident, [$($label:literal),*]
        $(=> node.$node:ident)? $(=> peer.$peer:ident)? $(=> delivery.$delivery:ident)?,
        $meaning:literal;
    )*) => {
        /// All metrics of a node. Recorders receive these descriptions when a node starts.
        ///
        /// | name | kind | unit | labels | meaning |
        /// |---|---|---|---|---|
        $(#[doc = concat!(
            " | `", $name, "` | ", stringify!($kind), " | ", stringify!($unit), " | ", $("`", $label, "` ",)* "| ",
            $meaning, " |"
        )])*
        pub const ALL: &[Metric] = &[$(Metric {
            name: $name,
            kind: Kind::$kind,
            unit: Unit::$unit,
            labels: &[$($label),*],
            meaning: $meaning,
        }),*];

        /// The series that a node's `Group` updates, and that have no label except `node`.
        pub(crate) struct NodeSeries {
            $($(pub(crate) $node: $kind,)?)*
        }

        impl NodeSeries {
            pub(super) fn new(registry: &Registry) -> Self {
                Self { $($($node: Series::register(registry, $name, &[]),)?)* }
            }
        }

        /// The metric series that describe the connection and the replication to one peer.
        pub(crate) struct PeerSeries {
            $($(pub(crate) $peer: $kind,)?)*
        }

        impl PeerSeries {
            pub(super) fn new(registry: &Registry, peer: &str) -> Self {
                Self { $($($peer: Series::register(registry, $name, &[("peer", peer)]),)?)* }
            }

            /// Sets all gauges to NaN. Recorders cannot remove a series, and would keep reporting its last value.
            pub(super) fn clear(&self) {
                $($(self.$peer.clear();)?)*
            }
        }

        /// The series of the actor that applies commands and serves subscribers.
        pub(crate) struct DeliveryMetrics {
            $($(pub(crate) $delivery: $kind,)?)*
        }

        impl DeliveryMetrics {
            pub(crate) fn new(registry: &Registry) -> Self {
                Self { $($($delivery: Series::register(registry, $name, &[]),)?)* }
            }
        }
    };
}

metrics! {
    "raft_proposals_total": Counter, Count, ["outcome"],
        "answered proposals of this process, by their result: committed, refused (by the state machine), cancelled, \
         forgotten (applied before), session_expired, too_many_sessions, too_large, invalid, busy, no_leader, \
         superseded, shutting_down, failed, unknown";
    "raft_proposal_duration_seconds": Histogram, Seconds, [],
        "time from receiving a proposal until it is known to be committed, on the node that received it";
    "raft_proposals_waiting": Gauge, Count, [] => node.proposals_waiting,
        "proposals of this process that wait for their result";
    "raft_term": Gauge, Count, [] => node.term,
        "the current term";
    "raft_is_leader": Gauge, Count, [] => node.is_leader,
        "1 if the node is the leader, else 0; the sum over a cluster is 1, except around elections";
    "raft_has_leader": Gauge, Count, [] => node.has_leader,
        "1 if the node takes part and knows a leader, else 0";
    "raft_leader_changes_total": Counter, Count, [] => node.leader_changes,
        "how often the node has learned of a new leader";
    "raft_last_index": Gauge, Count, [] => node.last_index,
        "the last entry of the node's log";
    "raft_durable_index": Gauge, Count, [] => node.durable_index,
        "the last entry that is synced to the node's disk";
    "raft_commit_index": Gauge, Count, [] => node.commit_index,
        "the last entry that is known to be committed";
    "raft_applied_index": Gauge, Count, [] => node.applied_index,
        "the last entry that is applied";
    "raft_log_start_index": Gauge, Count, [] => node.log_start_index,
        "the last entry that was removed from the start of the log";
    "raft_snapshot_index": Gauge, Count, [] => node.snapshot_index,
        "the last entry that the node's latest snapshot covers";
    "raft_write_duration_seconds": Histogram, Seconds, [] => node.write_duration,
        "time from passing entries or votes to the storage until they are synced, for the oldest write of each batch";
    "raft_write_batch_size": Histogram, Count, [] => node.write_batch_size,
        "writes in each synced batch";
    "raft_log_appended_bytes_total": Counter, Bytes, [] => node.appended_bytes,
        "bytes of entries passed to the storage";
    "raft_unapplied_bytes": Gauge, Bytes, [] => node.unapplied_bytes,
        "bytes of committed entries in memory that wait to be applied";
    "raft_apply_duration_seconds": Histogram, Seconds, [] => delivery.apply_duration,
        "time to apply each batch of committed entries";
    "raft_sessions": Gauge, Count, [] => delivery.sessions,
        "open sessions of the cluster, as of the last entry applied on this node";
    "raft_subscribers": Gauge, Count, [] => delivery.subscribers,
        "active subscriptions on this node";
    "raft_subscriber_lag_entries": Gauge, Count, [] => delivery.subscriber_lag,
        "applied entries that the slowest subscriber has not handled yet";
    "raft_snapshots_total": Counter, Count, ["event"],
        "snapshots, by what happened to them: taken, not_taken (an error), sent, not_sent, received";
    "raft_snapshot_duration_seconds": Histogram, Seconds, [] => node.snapshot_duration,
        "time to write a snapshot to its file";
    "raft_tls_certificate_left_seconds": Gauge, Seconds, [] => node.tls_left,
        "remaining validity of the node's certificate and its intermediate certificates; 0 after one has expired, \
         infinite without TLS";
    "raft_tls_reloads_total": Counter, Count, ["outcome"],
        "attempts to load changed TLS files that succeeded (loaded) or did not (failed)";
    "raft_peer_messages_total": Counter, Count, ["peer"] => peer.messages,
        "protocol messages that were received from the peer and accepted";
    "raft_failure_tolerance": Gauge, Count, [] => node.tolerance,
        "how many more voters can fail without stopping commits; NaN on a node that is not the leader, or has just \
         become the leader";
    "raft_failure_tolerance_possible": Gauge, Count, [] => node.tolerance_possible,
        "how many voters can fail when all are healthy; NaN on a node that is not the leader";
    "raft_voters": Gauge, Count, [] => node.voters,
        "voters in the latest configuration in the node's log";
    "raft_learners": Gauge, Count, [] => node.learners,
        "members that do not vote, in the same configuration";
    "raft_member_healthy": Gauge, Count, ["peer"] => peer.healthy,
        "1 if the leader considers the peer healthy: it has answered recently, is nearly up to date and applies its \
         log in time, else 0; NaN on a node that is not the leader";
    "raft_changes_total": Counter, Count, ["outcome"],
        "requested membership changes on the leader, by their result: committed, unneeded (already the case), \
         refused, timed_out (before they could start), deposed (the node is no longer the leader, and the next one \
         knows the result)";
    "raft_refused_total": Counter, Count, ["what", "reason"],
        "rejected input from other hosts; what is connection (refused; a port check does not count), frame \
         (invalid), message (one that only a faulty node sends), snapshot, or refusal (the other host refused this \
         node with an invalid reply)";
    "raft_peer_connected": Gauge, Count, ["peer"] => peer.connected,
        "1 if there is a connection to the peer, else 0";
    "raft_peer_urgent_connected": Gauge, Count, ["peer"] => peer.urgent_connected,
        "1 if votes and heartbeats have a separate connection to the peer, else 0: then they use the main connection";
    "raft_peer_round_trip_seconds": Gauge, Seconds, ["peer"] => peer.round_trip,
        "round trip time of the last ping to the peer, or the time since an unanswered ping if that is longer; 0 \
         without a connection";
    "raft_peer_round_trip_smoothed_seconds": Gauge, Seconds, ["peer"] => peer.round_trip_smoothed,
        "moving average of the round trip times; 0 without a connection";
    "raft_peer_lag_entries": Gauge, Count, ["peer"] => peer.lag,
        "entries of the leader's log that the peer has not acknowledged; 0 on a node that is not the leader";
    "raft_peer_queue_frames": Gauge, Count, ["peer"] => peer.queue_frames,
        "messages that wait to be sent to the peer, on both connections";
    "raft_peer_queue_bytes": Gauge, Bytes, ["peer"] => peer.queue_bytes,
        "bytes of the messages that wait to be sent to the peer";
    "raft_peer_queue_frames_max": Gauge, Count, ["peer"] => peer.queue_frames_max,
        "the highest number of messages that have waited on one of the two connections";
    "raft_peer_queue_bytes_max": Gauge, Bytes, ["peer"] => peer.queue_bytes_max,
        "the highest number of bytes that have waited on one of the two connections";
    "raft_peer_sent_bytes_total": Counter, Bytes, ["peer"] => peer.sent_bytes,
        "bytes sent to the peer";
    "raft_peer_sent_frames_total": Counter, Count, ["peer"] => peer.sent_frames,
        "messages sent to the peer";
    "raft_peer_dials_total": Counter, Count, ["peer"] => peer.dials,
        "attempts to connect to the peer, including failed and refused ones";
    "raft_peer_connects_total": Counter, Count, ["peer"] => peer.connects,
        "successful connections to the peer; all but the first are reconnects";
    "raft_peer_refusals_total": Counter, Count, ["peer"] => peer.refusals,
        "attempts to connect that the peer or this node refused";
    "raft_peer_dropped_frames_total": Counter, Count, ["peer", "reason"],
        "messages to the peer that were not sent, by reason: full, not_connected, too_large, lost; the protocol \
         resends them if necessary";
    "raft_replicas_differ": Gauge, Count, [],
        "1 if the replicas have computed different responses or states, else 0";
    "raft_outvoted": Gauge, Count, [] => node.outvoted,
        "1 while the node does not serve because its state differs from the others' or is being rebuilt, else 0";
    "raft_timer_failing": Gauge, Count, [],
        "1 if the state machine's timer has failed or stayed due for 30 s, else 0";
    "raft_last_agreement_timestamp_seconds": Gauge, Seconds, [],
        "Unix time of the last comparison in which all voters agreed; until then 0, or -1 if none is scheduled";
    "raft_tls_certificate_expiry_timestamp_seconds": Gauge, Seconds, [],
        "Unix time at which the node's certificate or an intermediate certificate expires, whichever comes first; \
         absent without TLS";
    "raft_members_replaced_total": Counter, Count, [] => node.members_replaced,
        "other members that were replaced by a node with an empty data folder and the same address or TLS name";
    "raft_damaged": Gauge, Count, [] => node.damaged,
        "1 while the node's log, snapshot or database has damage that the node has not repaired, else 0";
    "raft_damage_found_total": Counter, Count, [] => node.damage_found,
        "how often the node has found new damage in its log, snapshot or database";
    "raft_checked_bytes_total": Counter, Bytes, [] => node.checked_bytes,
        "bytes that the background check for damage has read";
    "raft_http_requests_total": Counter, Count, ["method", "route", "status"],
        "answered HTTP requests; like the other raft_http metrics, absent without a server";
    "raft_http_request_duration_seconds": Histogram, Seconds, ["method", "route"],
        "time from the headers of an HTTP request to those of its response";
    "raft_http_connections": Gauge, Count, [],
        "open HTTP connections, including idle ones";
    "raft_http_connections_limit": Gauge, Count, [],
        "the number of HTTP connections beyond which clients are refused, unless one is idle";
    "raft_http_certificate_expiry_timestamp_seconds": Gauge, Seconds, [],
        "Unix time at which the certificate of the HTTP server expires; absent without https";
    "raft_disk_free_bytes": Gauge, Bytes, [] => node.disk_free,
        "free space on the disk of the data folder, including its file reserve; not updated while a snapshot is \
         written or received; NaN without a data folder";
    "raft_snapshot_space_bytes": Gauge, Bytes, [] => node.snapshot_space,
        "free disk space that the node needs for its next snapshot, or for a snapshot from the leader that it has \
         refused; NaN without a data folder";
    "raft_health_warning": Gauge, Count, ["kind", "urgency"],
        "1 while the node has this health warning, else 0; the urgency is now, today or wait";
    "raft_leader_task_failures_total": Counter, Count, [],
        "how often a task of while_leader has returned an error";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_all_metrics() {
        // Remove the backticks before comparing, because the manual may format any word as code.
        let manual = include_str!("../../fixtures/settings.md").replace('`', "");
        let table = manual
            .lines()
            .skip_while(|line| !line.starts_with("| metric | kind |"));
        let mut rows = table.skip(2).take_while(|line| line.starts_with('|'));

        for metric in ALL {
            let kind = format!("{:?}", metric.kind).to_lowercase();
            let labels = metric.labels.join(", ");
            let row = format!(
                "| {} | {kind} | {labels} | {} |",
                metric.name, metric.meaning
            );
            assert_eq!(rows.next(), Some(&*row), "update docs/settings.md");
        }
        assert_eq!(rows.next(), None, "this metric does not exist");
    }
}
