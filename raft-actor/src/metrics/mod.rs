//! The metrics of a node.
//!
//! There are two ways to export them:
//!
//! - [`Raft::metrics`](crate::Raft::metrics) and [`GetMetrics`](crate::GetMetrics) return them as Prometheus text.
//! - A recorder for the crate [`metrics`](https://docs.rs/metrics) 0.24 or 0.25 receives them, for example that of
//!   `metrics-exporter-prometheus`. Install it **before you start a node**. Version 0.25 needs the feature
//!   `metrics-0-25`, which is on by default.
//!
//! Every metric also has the label `node`, with the id of the node. Counters start at 0 when the node starts.
//! When a member is removed, its series with the label `peer` disappear from the Prometheus text. Recorders cannot
//! remove series, so there its gauges become NaN and its counters stop.
//!
//! | name | kind | unit | labels | meaning |
//! |---|---|---|---|---|
//! | `raft_proposals_total` | counter | | `outcome` | answered proposals of this process, by their result: `committed`, `refused` (by the state machine), `cancelled`, `forgotten` (applied before), `session_expired`, `too_many_sessions`, `too_large`, `invalid`, `busy`, `no_leader`, `superseded`, `shutting_down`, `failed`, `unknown` |
//! | `raft_proposal_duration_seconds` | histogram | s | | time from receiving a proposal until it is known to be committed, on the node that received it |
//! | `raft_proposals_waiting` | gauge | | | proposals of this process that wait for their result |
//! | `raft_term` | gauge | | | the current term |
//! | `raft_is_leader` | gauge | | | 1 if the node is the leader, else 0; the sum over a cluster is 1, except around elections |
//! | `raft_has_leader` | gauge | | | 1 if the node takes part and knows a leader, else 0 |
//! | `raft_leader_changes_total` | counter | | | how often the node has learned of a new leader |
//! | `raft_last_index` | gauge | | | the last entry of the node's log |
//! | `raft_durable_index` | gauge | | | the last entry that is synced to the node's disk |
//! | `raft_commit_index` | gauge | | | the last entry that is known to be committed |
//! | `raft_applied_index` | gauge | | | the last entry that is applied |
//! | `raft_log_start_index` | gauge | | | the last entry that was removed from the start of the log |
//! | `raft_snapshot_index` | gauge | | | the last entry that the node's latest snapshot covers |
//! | `raft_write_duration_seconds` | histogram | s | | time from passing entries or votes to the storage until they are synced, for the oldest write of each batch |
//! | `raft_write_batch_size` | histogram | | | writes in each synced batch |
//! | `raft_log_appended_bytes_total` | counter | bytes | | bytes of entries passed to the storage |
//! | `raft_unapplied_bytes` | gauge | bytes | | bytes of committed entries in memory that wait to be applied |
//! | `raft_apply_duration_seconds` | histogram | s | | time to apply each batch of committed entries |
//! | `raft_sessions` | gauge | | | open sessions of the cluster, as of the last entry applied on this node |
//! | `raft_subscribers` | gauge | | | active subscriptions on this node |
//! | `raft_subscriber_lag_entries` | gauge | | | applied entries that the slowest subscriber has not handled yet |
//! | `raft_snapshots_total` | counter | | `event` | snapshots, by what happened to them: `taken`, `not_taken` (an error), `sent`, `not_sent`, `received` |
//! | `raft_snapshot_duration_seconds` | histogram | s | | time to write a snapshot to its file |
//! | `raft_tls_certificate_left_seconds` | gauge | s | | remaining validity of the node's certificate and its intermediate certificates; 0 after one has expired, infinite without TLS |
//! | `raft_tls_reloads_total` | counter | | `outcome` | attempts to load changed TLS files that succeeded (`loaded`) or did not (`failed`) |
//! | `raft_peer_messages_total` | counter | | `peer` | protocol messages that were received from the peer and accepted |
//! | `raft_failure_tolerance` | gauge | | | how many more voters can fail without stopping commits; NaN on a node that is not the leader, or has just become the leader |
//! | `raft_failure_tolerance_possible` | gauge | | | how many voters can fail when all are healthy; NaN on a node that is not the leader |
//! | `raft_voters` | gauge | | | voters in the latest configuration in the node's log |
//! | `raft_learners` | gauge | | | members that do not vote, in the same configuration |
//! | `raft_member_healthy` | gauge | | `peer` | 1 if the leader considers the peer healthy: it has answered recently, is nearly up to date and applies its log in time, else 0; NaN on a node that is not the leader |
//! | `raft_changes_total` | counter | | `outcome` | requested membership changes on the leader, by their result: `committed`, `unneeded` (already the case), `refused`, `timed_out` (before they could start), `deposed` (the node is no longer the leader, and the next one knows the result) |
//! | `raft_refused_total` | counter | | `what`, `reason` | rejected input from other hosts; `what` is `connection` (refused, or broken during the handshake), `frame` (invalid), `message` (one that only a faulty node sends), `snapshot`, or `refusal` (the other host refused this node with an invalid reply) |
//! | `raft_peer_connected` | gauge | | `peer` | 1 if there is a connection to the peer, else 0 |
//! | `raft_peer_urgent_connected` | gauge |  | `peer` | 1 if votes and heartbeats have a separate connection to the peer, else 0: then they use the main connection |
//! | `raft_peer_round_trip_seconds` | gauge | s | `peer` | round trip time of the last ping to the peer, or the time since an unanswered ping if that is longer; 0 without a connection |
//! | `raft_peer_round_trip_smoothed_seconds` | gauge | s | `peer` | moving average of the round trip times; 0 without a connection |
//! | `raft_peer_lag_entries` | gauge | | `peer` | entries of the leader's log that the peer has not acknowledged; 0 on a node that is not the leader |
//! | `raft_peer_queue_frames` | gauge | | `peer` | messages that wait to be sent to the peer, on both connections |
//! | `raft_peer_queue_bytes` | gauge | bytes | `peer` | bytes of the messages that wait to be sent to the peer |
//! | `raft_peer_queue_frames_max` | gauge |  | `peer` | the highest number of messages that have waited on one of the two connections |
//! | `raft_peer_queue_bytes_max` | gauge | bytes | `peer` | the highest number of bytes that have waited on one of the two connections |
//! | `raft_peer_sent_bytes_total` | counter | bytes | `peer` | bytes sent to the peer |
//! | `raft_peer_sent_frames_total` | counter |  | `peer` | messages sent to the peer |
//! | `raft_peer_dials_total` | counter |  | `peer` | attempts to connect to the peer, including failed and refused ones |
//! | `raft_peer_connects_total` | counter | | `peer` | successful connections to the peer; all but the first are reconnects |
//! | `raft_peer_refusals_total` | counter |  | `peer` | attempts to connect that the peer or this node refused |
//! | `raft_peer_dropped_frames_total` | counter | | `peer`, `reason` | messages to the peer that were not sent, by reason: `full`, `not_connected`, `too_large`, `lost`; the protocol resends them if necessary |
//! | `raft_replicas_differ` | gauge | | | 1 if the replicas have computed different responses or states and no majority agrees, else 0 |
//! | `raft_tls_certificate_expiry_timestamp_seconds` | gauge | s | | Unix time at which the node's certificate or an intermediate certificate expires, whichever comes first; absent without TLS |
//!
//! Gauges, and the counters with the label `peer`, are updated every 100 ms. [`ALL`] provides this table as data.
//!
//! In the Prometheus text, histograms have the same buckets on all nodes, so you can aggregate them. The buckets range
//! from 10 µs to 10 s for durations, and are powers of two for sizes.

// Invariants:
// - Every metric is in `ALL` and in the table above; a test compares them.
// - Only the results of proposals are counted one by one.
// - The text and all recorders have the same numbers, because they come from the same updates.

mod all;
mod delivery;
mod histogram;
mod node;
mod peers;
mod proposals;
mod recorders;
mod registry;
mod text;

use ::metrics::Unit;

pub use all::ALL;
pub(crate) use delivery::DeliveryMetrics;
pub(crate) use node::{ChangeOutcome, NodeMetrics, SnapshotEvent};
pub(crate) use proposals::Proposals;
pub(crate) use registry::{Counter, Gauge, Registry};

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A number that only increases.
    Counter,
    /// A value that can go up and down.
    Gauge,
    /// A distribution of values.
    Histogram,
}

/// The description of a metric, as in the table of this [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// The name under which the metric is exported, such as `raft_term`.
    pub name: &'static str,
    /// Whether the metric is a counter, a gauge or a histogram.
    pub kind: Kind,
    /// The unit of the values: seconds, bytes or a plain count.
    pub unit: Unit,
    /// The labels of the metric, except for `node`, which every metric has.
    pub labels: &'static [&'static str],
    /// The meaning of the values, in one sentence.
    pub meaning: &'static str,
}

/// The first 48 metrics of [`ALL`].
#[deprecated(note = "use `ALL`, which has every metric")]
pub const METRICS: [Metric; 48] = {
    let mut first = [ALL[0]; 48];
    let mut at = 1;
    while at < first.len() {
        first[at] = ALL[at];
        at += 1;
    }
    first
};

/// Converts a number to a float, as gauges need it. This is exact up to 2^53, which no log index reaches.
#[allow(clippy::cast_precision_loss)]
fn exact(number: u64) -> f64 {
    number as f64
}

/// A gauge for something that is true or false.
fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table at the beginning of this file must match [`ALL`].
    #[test]
    fn the_table_is_complete() {
        let lines = include_str!("mod.rs").lines();
        let table: Vec<_> = lines
            .filter(|line| line.starts_with("//! | `raft_"))
            .collect();
        assert_eq!(table.len(), ALL.len());
        for (line, metric) in table.into_iter().zip(ALL) {
            let unit = match metric.unit {
                Unit::Seconds => "s",
                Unit::Bytes => "bytes",
                _ => "",
            };
            let labels: Vec<_> = metric
                .labels
                .iter()
                .map(|label| format!("`{label}`"))
                .collect();
            let kind = format!("{:?}", metric.kind).to_lowercase();
            let row = [
                "",
                &format!("`{}`", metric.name),
                &kind,
                unit,
                &labels.join(", "),
                metric.meaning,
            ];
            let mut cells = line.trim_start_matches("//!").split('|').map(str::trim);
            for expected in row {
                let cell = cells.next().unwrap_or_default();
                let cell = if expected == metric.meaning {
                    cell.replace('`', "")
                } else {
                    cell.to_owned()
                };
                assert_eq!(cell, expected, "{line}");
            }
        }
    }
}
