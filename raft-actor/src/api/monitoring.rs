//! How the actor and the handle answer what monitoring asks.

use actix::prelude::*;
use tokio::sync::watch::Receiver;

use crate::{
    GetHealth, GetHealthWarnings, GetMissingLeader, HealthWarning, MissingLeader, NodeEnded,
    NodeView, Raft, RaftActor, StatusChanged, Watch, WatchStatus,
};

impl Handler<Watch> for RaftActor {
    type Result = MessageResult<Watch>;

    fn handle(&mut self, _: Watch, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.observed.subscribe())
    }
}

impl Handler<WatchStatus> for RaftActor {
    type Result = ();

    fn handle(&mut self, WatchStatus(to): WatchStatus, _: &mut Self::Context) {
        actix_rt::spawn(tell(self.observed.subscribe(), to));
    }
}

/// Notifies one watcher until it or the node is gone.
async fn tell(mut views: Receiver<NodeView>, to: Recipient<StatusChanged>) {
    loop {
        let view = views.borrow_and_update().clone();
        if to.send(StatusChanged(view)).await.is_err() || views.changed().await.is_err() {
            return;
        }
    }
}

impl Handler<GetHealth> for RaftActor {
    type Result = MessageResult<GetHealth>;

    fn handle(&mut self, _: GetHealth, _: &mut Self::Context) -> Self::Result {
        // The next regular check can be up to 100 ms away.
        self.watch_node();
        MessageResult(self.observed.health())
    }
}

impl Handler<GetHealthWarnings> for RaftActor {
    type Result = ResponseFuture<Vec<HealthWarning>>;

    fn handle(&mut self, message: GetHealthWarnings, _: &mut Self::Context) -> Self::Result {
        let sent = self.delivery.send(message);
        Box::pin(async move { sent.await.unwrap_or_default() })
    }
}

impl Raft {
    /// Returns problems that do not stop the node but need an operator's attention; see [`GetHealthWarnings`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn health_warnings(&self) -> Result<Vec<HealthWarning>, NodeEnded> {
        let sent = self.addr().send(GetHealthWarnings).await;
        sent.map_err(|_| NodeEnded)
    }
}

impl Handler<GetMissingLeader> for RaftActor {
    type Result = MessageResult<GetMissingLeader>;

    fn handle(&mut self, _: GetMissingLeader, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.observed.missing_leader())
    }
}

impl Raft {
    /// Returns why this node does not know a leader and what to do about it, or `None` if it knows one; see
    /// [`GetMissingLeader`]. Show the text to the user together with errors such as
    /// [`ProposeError::NoLeader`](crate::ProposeError::NoLeader).
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn missing_leader(&self) -> Result<Option<MissingLeader>, NodeEnded> {
        self.addr()
            .send(GetMissingLeader)
            .await
            .map_err(|_| NodeEnded)
    }
}
