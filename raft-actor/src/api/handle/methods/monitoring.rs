//! The methods of [`Raft`] that report on the cluster and on this node.

use tokio::sync::watch;

use crate::errors::NodeEnded;
use crate::messages::{GetHealth, GetReport, GetStatus, Watch};
use crate::monitoring::{Health, NodeStatus, NodeView};
use crate::{ClusterReport, Raft};

/// # Monitoring
impl Raft {
    /// Returns a report of the whole cluster: each member's health, lag and versions, and the recent history.
    ///
    /// The node asks its peers at most about once a second, or sooner after an election or another event in the
    /// history. It waits at most 400 ms for them, and then uses their last answers. It needs no leader.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::at("memory/report:1").cluster(["memory/report:1"]).memory(MemoryDisk::new());
    /// # let raft = Raft::start(config).await?;
    /// let report = raft.report().await?;
    /// println!("{} more voters can fail", report.tolerance.now);
    /// for member in &report.members {
    ///     if let Some(why) = &member.unhealthy {
    ///         println!("node {}: {why}", member.id);
    ///     }
    /// }
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`NodeEnded`] if the node was shut down.
    pub async fn report(&self) -> Result<ClusterReport, NodeEnded> {
        self.request(GetReport::cluster(), NodeEnded).await
    }

    /// Returns a [report](Self::report) without asking the peers. Their details are missing, or those of earlier
    /// reports.
    ///
    /// # Errors
    /// [`NodeEnded`] if the node was shut down.
    pub async fn local_report(&self) -> Result<ClusterReport, NodeEnded> {
        self.request(GetReport::local(), NodeEnded).await
    }

    /// Returns whether this node can serve requests, whether its process should be restarted, and which problems need
    /// an operator; see [`GetHealth`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn health(&self) -> Result<Health, NodeEnded> {
        self.addr().send(GetHealth).await.map_err(|_| NodeEnded)
    }

    /// Returns the [metrics](crate::metrics) of this node in the [text format] of Prometheus.
    ///
    /// Serve the text from an HTTP endpoint of your application, with the content type `text/plain; version=0.0.4`, or
    /// append it to your other metrics. No exporter is needed.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::at("memory/metrics:1").cluster(["memory/metrics:1"]).memory(MemoryDisk::new());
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
        self.shared.render_metrics()
    }

    /// Returns the status of this node and what it knows about the cluster. This also works after the node has failed.
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn status(&self) -> Result<NodeStatus, NodeEnded> {
        self.addr().send(GetStatus).await.map_err(|_| NodeEnded)
    }

    /// Returns a receiver that always holds this node's current view of the leader, the members and the connections.
    /// You can also use it to wait for changes; see [`Watch`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn watch(&self) -> Result<watch::Receiver<NodeView>, NodeEnded> {
        self.addr().send(Watch).await.map_err(|_| NodeEnded)
    }

    /// Counts the content of `source` among this node's warnings, until its owner drops it.
    #[doc(hidden)]
    pub fn add_warning_source(&self, source: &crate::shared::memory::WarningSource) {
        self.shared.memory.add_warning_source(source);
    }

    /// Returns the error of a proposal if most of the listed nodes belong to another cluster.
    #[doc(hidden)]
    pub fn check_not_outnumbered(&self) -> Result<(), crate::ProposeError> {
        if self.shared.memory.is_outnumbered() {
            return Err(crate::ProposeError::Outnumbered);
        }
        Ok(())
    }
}
