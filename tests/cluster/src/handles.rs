//! The nodes of a [`Cluster`] that have a handle, and so an actix system of their own. They work with any executor.

use std::collections::BTreeMap;
use std::thread;

use futures_util::future::join_all;
use raft_actor::testing::TestCluster;
use raft_actor::{BytesStateMachine, NodeId, Raft, block_on};
use test_support::ELECTION_TIMEOUT;

use crate::{Cluster, election_timeout};

/// Nodes that a test has started itself. Dropping this value shuts them down.
#[derive(Default)]
pub(crate) struct AdoptedNodes(BTreeMap<u64, Raft>);

impl Drop for AdoptedNodes {
    fn drop(&mut self) {
        if self.0.is_empty() {
            return;
        }
        // `block_on` needs a thread of its own, because calls to it cannot be nested.
        thread::scope(|scope| {
            scope.spawn(|| block_on(join_all(self.0.values().map(Raft::shutdown))));
        });
    }
}

/// Nodes that the cluster runs. Their configurations are fixed from then on.
impl Cluster {
    /// Starts all nodes without a state machine, and waits until one leads.
    pub async fn run(self) -> Self {
        self.run_by(async |nodes| nodes.start().await.unwrap())
            .await
    }

    /// Like [`run`](Self::run), but each start of a node calls `new_machine`.
    pub async fn run_with<M: BytesStateMachine>(
        self,
        new_machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Self {
        self.run_with_id(move |_| new_machine()).await
    }

    /// Like [`run_with`](Self::run_with), but `new_machine` receives the id of its node.
    pub async fn run_with_id<M: BytesStateMachine>(
        self,
        new_machine: impl Fn(u64) -> M + Send + Sync + 'static,
    ) -> Self {
        let new_machine = move |id: NodeId| new_machine(id.0);
        self.run_by(async |nodes| nodes.start_with_id(new_machine).await.unwrap())
            .await
    }

    async fn run_by(mut self, start: impl AsyncFnOnce(TestCluster) -> TestCluster) -> Self {
        // A single node also steps down if a sync takes longer than its election timeout.
        if self.ids().count() == 1 {
            self.reconfigure(1, election_timeout(ELECTION_TIMEOUT));
        }

        let configs = self.configs();
        let nodes = self
            .test_cluster
            .configure(move |config| configs[config.id().unwrap().0 as usize - 1].clone());
        self.test_cluster = start(nodes).await;
        self.is_running_handles = true;
        self
    }

    /// Returns the handle of a node that the cluster has run or [adopted](Self::adopt).
    #[must_use]
    #[track_caller]
    pub fn raft(&self, id: u64) -> Raft {
        match self.adopted.0.get(&id) {
            Some(raft) => raft.clone(),
            None => self.test_cluster.node(NodeId(id)),
        }
    }

    /// Stops a node that the cluster runs, as if its process had died.
    pub async fn kill(&mut self, id: u64) {
        assert!(self.is_running_handles, "use `crash` for an actor");
        self.test_cluster.kill(NodeId(id)).await.unwrap();
    }

    /// Cuts a node without a socket off from all others, in both directions.
    pub fn disconnect(&mut self, id: u64) {
        assert_eq!(self.address(id), self.test_cluster.address(NodeId(id)));
        self.test_cluster.disconnect(NodeId(id));
    }

    /// Ends a [`disconnect`](Self::disconnect).
    pub fn reconnect(&mut self, id: u64) {
        self.test_cluster.reconnect(NodeId(id));
    }
}

/// Nodes whose handles the test keeps.
impl Cluster {
    /// Starts node `id` without a state machine, and returns its handle.
    pub async fn handle(&self, id: u64) -> Raft {
        Raft::start(self.config(id)).await.unwrap()
    }

    /// Starts node `id` with a state machine, and returns its handle.
    pub async fn handle_with(&self, id: u64, machine: impl BytesStateMachine) -> Raft {
        Raft::start_with(self.config(id), machine).await.unwrap()
    }

    /// Starts all nodes without a state machine, and returns their handles.
    pub async fn handles(&self) -> Vec<Raft> {
        join_all(self.ids().map(|id| self.handle(id))).await
    }

    /// Starts all nodes with a state machine each, and returns their handles.
    pub async fn handles_with<M: BytesStateMachine>(&self, new: impl Fn() -> M) -> Vec<Raft> {
        join_all(self.ids().map(|id| self.handle_with(id, new()))).await
    }

    /// Makes a node that the test has started node `id` of the cluster, which shuts it down when it is dropped.
    pub fn adopt(&mut self, id: u64, raft: Raft) {
        self.adopted.0.insert(id, raft);
    }
}
