//! The methods of [`Raft`] for the labels of members.

use actix::{Handler, Message, MessageResult, ResponseFuture};
use tokio::sync::watch::Receiver;

use super::actor::forward;
use crate::{ClusterLabels, LabelError, NodeEnded, Raft, RaftActor, SetLabel, WatchLabels};

impl Raft {
    /// Publishes a label of this node, such as the address of your own service. An empty value removes the label.
    /// Connected members receive the change within about 100 ms. Labels are not stored, so set them after each start,
    /// or with [`Config::label`](crate::Config::label). The other nodes keep the labels of an offline member until they
    /// restart. The HTTP server sets the label `url`, so do not use that name.
    ///
    /// # Errors
    /// All names and values of the node would have more than 1,024 bytes, or the node was shut down.
    pub async fn set_label(
        &self,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), LabelError> {
        self.addr()
            .send(SetLabel::new(name, value))
            .await
            .unwrap_or(Err(LabelError::NodeEnded))
    }

    /// Returns a receiver that always holds the leader and the labels of all members, and can wait for changes. Every
    /// node has the labels of all connected members, so you can look up the labels of a new leader at once.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, NodeId, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/labels:1")]).memory(MemoryDisk::new());
    /// let raft = Raft::start(config.label("grpc", "node-1:50051")).await?;
    /// let mut labels = raft.watch_labels().await?;
    /// let labels = labels.wait_for(|labels| labels.leader.is_some()).await?.clone();
    /// assert_eq!(labels.of_leader("grpc"), Some("node-1:50051"));
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn watch_labels(&self) -> Result<Receiver<ClusterLabels>, NodeEnded> {
        self.addr().send(WatchLabels).await.map_err(|_| NodeEnded)
    }
}

forward! {
    SetLabel => node, Err(LabelError::NodeEnded);
}

impl Handler<WatchLabels> for RaftActor {
    type Result = MessageResult<WatchLabels>;

    fn handle(&mut self, _: WatchLabels, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.published_state.labels.subscribe())
    }
}
