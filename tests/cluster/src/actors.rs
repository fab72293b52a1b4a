//! The nodes of a [`Cluster`] that are actors in the actix system of the test.

use std::ops::Index;
use std::time::Duration;

use actix::Addr;
use futures_util::future::join_all;
use raft_actor::members::{GetMembers, Role, TransferLeadership};
use raft_actor::messages::GetStatus;
use raft_actor::monitoring::Phase;
use raft_actor::{
    BytesStateMachine, NodeId, OpenSession, RaftActor, Shutdown, StartError, WaitForEnd,
};
use test_support::asynchronous::{wait_for, wait_until};

use crate::{Cluster, Node, Requests, election_timeout, quick_elections};

pub(crate) type Spawned = Result<Addr<RaftActor>, StartError>;

/// Starting and stopping actors.
impl Cluster {
    /// Gives each actor a state machine. `new_machine` is called with the node's id at each start.
    pub fn machine<M: BytesStateMachine>(
        mut self,
        new_machine: impl Fn(u64) -> M + Send + Sync + 'static,
    ) -> Self {
        self.spawn_actor =
            Box::new(move |id, config| RaftActor::spawn_with(config, new_machine(id)));
        self
    }

    /// Starts all nodes, without waiting for a leader.
    pub fn start(mut self) -> Self {
        self.ids().for_each(|id| self.spawn(id));
        self
    }

    /// Starts at least two nodes with the minimum election timeout `timeout`. Returns when node 1 leads and all nodes
    /// are healthy.
    ///
    /// This method does not wait for `timeout` to expire. The last node starts with a shorter timeout, wins the first
    /// election, transfers its leadership, and restarts.
    pub async fn start_stable(self, timeout: Duration) -> Self {
        let mut cluster = self.configure(election_timeout(timeout));
        let last = *cluster.ids().end();
        let config = cluster.config(last);
        cluster.reconfigure(last, quick_elections);
        cluster = cluster.start();
        cluster.make_leader(1).await;
        cluster.reconfigure(last, |_| config);
        cluster.restart(last).await;
        cluster.wait_until_healthy().await;
        cluster
    }

    /// Starts node `id`, which must not be running.
    pub fn spawn(&mut self, id: u64) {
        self.insert(id, self.try_spawn(id));
    }

    /// Starts node `id` with `machine` instead of its usual state machine.
    pub fn spawn_with(&mut self, id: u64, machine: impl BytesStateMachine) {
        self.insert(id, RaftActor::spawn_with(self.config(id), machine));
    }

    /// Tries to start node `id`. The cluster does not keep the actor.
    pub fn try_spawn(&self, id: u64) -> Spawned {
        (self.spawn_actor)(id, self.config(id))
    }

    fn insert(&mut self, id: u64, spawned: Spawned) {
        let actor = spawned.unwrap();
        self.nodes.insert(
            id,
            Node {
                actor,
                id: NodeId(id),
            },
        );
    }

    /// Shuts an actor down, or kills a node that the cluster [runs](Self::run), and starts it again.
    pub async fn restart(&mut self, id: u64) {
        if self.is_running_handles {
            return self.test_cluster.restart(NodeId(id)).await.unwrap();
        }
        self[id].stop().await;
        self.spawn(id);
    }

    /// Stops a node as a power loss would. Unlike a shutdown, this does not transfer the leadership.
    pub async fn crash(&self, id: u64) {
        self.disk(id).crash();
        // The node notices the crash at its next write. Unlike a command, a session is not delivered to anyone.
        self[id].do_send(OpenSession::new());
        self[id].ask(WaitForEnd).await.unwrap_err();
        self[id].ask(Shutdown).await.unwrap_err();
    }
}

/// The running cluster.
impl Cluster {
    /// The nodes that have been started, in the order of their ids.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// Waits until all running nodes follow the same leader, and returns its id. If the cluster [runs](Self::run)
    /// the nodes, it is enough that a majority has confirmed the leader.
    pub async fn leader(&self) -> u64 {
        if self.is_running_handles {
            // Each search gives up after half of the tests' limit.
            let leader = match self.test_cluster.leader().await {
                Err(_) => self.test_cluster.leader().await,
                found => found,
            };
            return leader.unwrap().0;
        }
        wait_for("a leader that all nodes follow", async || {
            let statuses = join_all(self.nodes().map(|node| node.send(GetStatus))).await;
            let running = || {
                statuses
                    .iter()
                    .flatten()
                    .filter(|it| it.phase == Phase::Running)
            };
            let leader = running().find(|status| status.role == Role::Leader)?.id;
            running()
                .all(|status| status.leader == Some(leader))
                .then_some(leader.0)
        })
        .await
    }

    /// Waits for a leader, and returns the id of another node.
    pub async fn follower(&self) -> u64 {
        self.leader().await % self.ids().end() + 1
    }

    /// Transfers the leadership to node `id`, unless it leads already.
    pub async fn make_leader(&self, id: u64) {
        wait_until(&format!("node {id} to lead"), async || {
            let leader = self.leader().await;
            let to = Some(NodeId(id));
            if leader != id {
                let _ = self[leader].ask(TransferLeadership { to }).await;
            }
            leader == id
        })
        .await;
    }

    /// Waits until all nodes are connected, and the leader considers them healthy. Returns the leader's id.
    pub async fn wait_until_healthy(&self) -> u64 {
        for node in self.nodes() {
            node.wait_for_connections().await;
        }
        wait_for("all members to be healthy", async || {
            let seen = self[self.leader().await].ask(GetMembers).await.ok()?;
            let healthy = seen
                .members
                .iter()
                .all(|member| member.healthy == Some(true));
            (healthy && seen.tolerance?.why.is_empty()).then_some(seen.leader.0)
        })
        .await
    }

    /// Shuts all nodes down, and checks that none has failed.
    pub async fn shut_down(&self) {
        join_all(self.nodes().map(|node| node.stop())).await;
    }
}

impl Index<u64> for Cluster {
    type Output = Node;

    fn index(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }
}
