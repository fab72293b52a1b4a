//! The metrics of a node.
//!
//! There are two ways to export them. Do not serve both on one page, because each series would appear twice.
//!
//! - [`Raft::metrics`](crate::Raft::metrics) and [`GetMetrics`](crate::messages::GetMetrics) return them as Prometheus text.
//! - A recorder for the crate [`metrics`](https://docs.rs/metrics) 0.25 receives them, for example that of
//!   `metrics-exporter-prometheus` 0.19. Install it **before you start a node**. A recorder for another version of
//!   `metrics` receives nothing.
//!
//! Every metric also has the label `node`, with the id of the node. Counters start at 0 when the node starts.
//! When a member is removed, its series with the label `peer` disappear from the Prometheus text. Recorders cannot
//! remove series, so in a recorder the member's gauges become NaN and its counters stop increasing.
//!
//! [`ALL`] lists the metrics. Gauges, and the counters with the label `peer`, are updated every 100 ms.
//!
//! In the Prometheus text, histograms have the same buckets on all nodes, so you can aggregate them. The buckets range
//! from 10 µs to 10 s for durations, and are powers of two for sizes.

// Invariants:
// - Only the metrics of proposal results are updated for every proposal.
// - The Prometheus text and the recorder have the same numbers, because they come from the same updates.

mod histogram;
mod http;
mod node;
mod proposals;
mod registry;
mod table;
mod text;

use std::time::Duration;

use ::metrics::Unit;

pub(crate) use histogram::duration_limits;
#[doc(hidden)]
pub use http::HttpMetrics;
pub(crate) use node::{ChangeOutcome, NodeMetrics, SnapshotEvent};
pub(crate) use proposals::ProposalMetrics;
pub(crate) use registry::{Counter, Gauge, RecentMean, Registry};
pub use table::ALL;
pub(crate) use table::DeliveryMetrics;

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A number that only increases.
    Counter,
    /// A value that can go up and down.
    Gauge,
    /// A distribution of values.
    Histogram,
}

/// The description of a metric, as listed in [`ALL`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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

impl DeliveryMetrics {
    /// Records how long it took to apply a batch of committed entries.
    pub(crate) fn applied(&self, took: Duration) {
        self.apply_duration.record(took);
    }

    /// Updates the gauges. `lag` is the number of applied entries that the slowest subscriber has not handled.
    pub(crate) fn update_gauges(&self, sessions: usize, subscribers: usize, lag: u64) {
        self.sessions.set_count(sessions as u64);
        self.subscribers.set_count(subscribers as u64);
        self.subscriber_lag.set_count(lag);
    }
}
