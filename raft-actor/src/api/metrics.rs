//! `GetMetrics`: the metrics of a node as text.

use actix::prelude::*;

use crate::metrics::HttpMetrics;
use crate::{Raft, RaftActor};

/// Asks for the [metrics](crate::metrics) of this node as Prometheus text; see [`Raft::metrics`]. A failed node also
/// responds, until it is shut down.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "String")]
pub struct GetMetrics;

impl Handler<GetMetrics> for RaftActor {
    type Result = String;

    fn handle(&mut self, _: GetMetrics, _: &mut Self::Context) -> Self::Result {
        self.shared.render_metrics()
    }
}

impl HttpMetrics {
    /// Returns the metrics for a server of `raft`, or `None` if that node has ended.
    #[must_use]
    pub fn of(raft: &Raft) -> Option<Self> {
        raft.shared.metrics.clone().map(Self::new)
    }
}
