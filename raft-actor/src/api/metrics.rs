//! `GetMetrics` and `Raft::metrics`: the metrics of a node as text.

use actix::prelude::*;

use crate::metrics::{HttpMetrics, Registry};
use crate::{Raft, RaftActor};

/// Asks for the [metrics](crate::metrics) of this node as Prometheus text; see [`Raft::metrics`]. A failed node also
/// responds, until it is shut down.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "String")]
pub struct GetMetrics;

impl Raft {
    /// Returns the [metrics](crate::metrics) of this node in the [text format] of Prometheus.
    ///
    /// Serve the text from an HTTP endpoint of your application, with the content type `text/plain; version=0.0.4`, or
    /// append it to your other metrics. No exporter is needed.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, NodeId, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/metrics:1")]).memory(MemoryDisk::new());
    /// let raft = Raft::start(config).await?;
    /// raft.propose("hello").await?;
    ///
    /// let mut page = "# TYPE my_requests_total counter\nmy_requests_total 1\n".to_owned();
    /// page += &raft.metrics();
    /// assert!(page.contains("raft_proposals_total{node=\"1\",outcome=\"committed\"} 1\n"));
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// Each node returns only its own metrics. If several nodes run in your application, give each its own endpoint,
    /// because the format allows each metric to be declared only once.
    ///
    /// This method does not wait for the node, and works even if the node is busy, has failed or was shut down.
    ///
    /// [text format]: https://prometheus.io/docs/instrumenting/exposition_formats/
    #[must_use]
    pub fn metrics(&self) -> String {
        self.shared
            .metrics
            .as_ref()
            .map(Registry::render)
            .unwrap_or_default()
    }
}

impl Handler<GetMetrics> for RaftActor {
    type Result = String;

    fn handle(&mut self, _: GetMetrics, _: &mut Self::Context) -> Self::Result {
        self.metrics.render()
    }
}

impl HttpMetrics {
    /// Returns the metrics for a server of `raft`, or `None` if that node has ended.
    #[must_use]
    pub fn of(raft: &Raft) -> Option<Self> {
        raft.shared.metrics.clone().map(Self::new)
    }
}
