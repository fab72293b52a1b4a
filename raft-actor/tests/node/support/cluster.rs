//! A cluster whose nodes know each other from a list of peers.

use std::collections::BTreeMap;
use std::ops::{Index, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use futures_util::future::join_all;
use raft_actor::members::{GetMembers, Role, TransferLeadership};
use raft_actor::messages::GetStatus;
use raft_actor::monitoring::Phase;
use raft_actor::{
    BytesStateMachine, Config, MemoryDisk, NodeId, OpenSession, Raft, RaftActor, Shutdown,
    StartError, WaitForEnd,
};

use super::{
    Adder, Host, Node, Proxy, Requests, election_timeout, patient_unless_alone, quick_elections,
    wait_for, wait_until,
};

type Spawned = Result<Addr<RaftActor>, StartError>;

/// The nodes with the ids 1 to `size`. Each keeps its address, disk and configuration across restarts.
///
/// `cluster[id]` is the actor that was started last for this id. The actors stop when the cluster is dropped. Tests of
/// [`Raft`] start their nodes with [`handle`](Self::handle) instead, and keep the handles themselves.
pub(crate) struct Cluster {
    hosts: Vec<Host>,
    configs: Vec<Config>,
    /// The proxy in front of each node, if the cluster has proxies.
    pub(crate) proxies: Vec<Arc<Proxy>>,
    spawn_actor: Box<dyn Fn(u64, Config) -> Spawned + Send + Sync>,
    nodes: BTreeMap<u64, Node>,
}

/// Describing and starting a cluster.
impl Cluster {
    /// Describes nodes without a state machine, with the timeouts of [`patient_unless_alone`].
    pub(crate) fn new(size: u64) -> Self {
        Self::on((0..size).map(|_| Host::new()).collect())
    }

    /// Describes nodes that append no version switch, so that the log contains only what the test requests.
    pub(crate) fn plain(size: u64) -> Self {
        Self::new(size).configure(|config| config.as_first_release())
    }

    /// Describes nodes that have an [`Adder`] each.
    pub(crate) fn adders(size: u64) -> Self {
        Self::new(size).machine(|_| Adder::default())
    }

    /// Describes nodes that connect without sockets.
    pub(crate) fn without_sockets(size: u64) -> Self {
        Self::on((0..size).map(|_| Host::without_socket()).collect())
    }

    fn on(hosts: Vec<Host>) -> Self {
        let peers = (1..)
            .map(NodeId)
            .zip(hosts.iter().map(|host| &host.address));
        let config = |(id, host): (u64, &Host)| {
            let config = Config::new(NodeId(id)).peers(peers.clone());
            patient_unless_alone(config.memory(host.disk.clone()), hosts.len())
        };
        Self {
            configs: (1..).zip(&hosts).map(config).collect(),
            hosts,
            proxies: Vec::new(),
            spawn_actor: Box::new(|_, config| RaftActor::spawn(config)),
            nodes: BTreeMap::new(),
        }
    }

    /// Changes the configuration of every node.
    pub(crate) fn configure(mut self, change: impl Fn(Config) -> Config) -> Self {
        self.configs = self.configs.into_iter().map(change).collect();
        self
    }

    /// Gives each actor a state machine. `new_machine` is called with the node's id at each start.
    pub(crate) fn machine<M: BytesStateMachine>(
        mut self,
        new_machine: impl Fn(u64) -> M + Send + Sync + 'static,
    ) -> Self {
        self.spawn_actor =
            Box::new(move |id, config| RaftActor::spawn_with(config, new_machine(id)));
        self
    }

    /// Puts a proxy in front of each node.
    pub(crate) fn behind_proxies(mut self) -> Self {
        let proxies = self
            .hosts
            .iter()
            .map(|host| Proxy::start(host.address.clone()));
        let addresses: Vec<_>;
        (self.proxies, addresses) = proxies.unzip();
        for id in self.ids() {
            let peers = (1..).map(NodeId).zip(&addresses);
            let listen = self.host(id).address.clone();
            self.reconfigure(id, |config| config.peers(peers).listen(listen));
        }
        self
    }

    /// Starts all nodes, without waiting for a leader.
    pub(crate) fn start(mut self) -> Self {
        self.ids().for_each(|id| self.spawn(id));
        self
    }

    /// Starts at least two nodes with the minimum election timeout `timeout`. Returns when node 1 leads and all nodes
    /// are healthy.
    ///
    /// This method does not wait for `timeout` to expire. The last node starts with a shorter timeout, wins the first
    /// election, transfers its leadership, and restarts.
    pub(crate) async fn start_stable(self, timeout: Duration) -> Self {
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

    /// Starts node `id` without a state machine, and returns its handle.
    pub(crate) async fn handle(&self, id: u64) -> Raft {
        Raft::start(self.config(id)).await.unwrap()
    }

    pub(crate) async fn handle_with(&self, id: u64, machine: impl BytesStateMachine) -> Raft {
        Raft::start_with(self.config(id), machine).await.unwrap()
    }

    /// Starts all nodes without a state machine, and returns their handles.
    pub(crate) async fn handles(&self) -> Vec<Raft> {
        join_all(self.ids().map(|id| self.handle(id))).await
    }

    pub(crate) async fn handles_with<M: BytesStateMachine>(
        &self,
        new: impl Fn() -> M,
    ) -> Vec<Raft> {
        join_all(self.ids().map(|id| self.handle_with(id, new()))).await
    }
}

/// Single nodes.
impl Cluster {
    pub(crate) fn ids(&self) -> RangeInclusive<u64> {
        1..=self.hosts.len() as u64
    }

    pub(crate) fn host(&self, id: u64) -> &Host {
        &self.hosts[id as usize - 1]
    }

    pub(crate) fn disk(&self, id: u64) -> &MemoryDisk {
        &self.host(id).disk
    }

    pub(crate) fn proxy(&self, id: u64) -> &Proxy {
        &self.proxies[id as usize - 1]
    }

    pub(crate) fn config(&self, id: u64) -> Config {
        self.configs[id as usize - 1].clone()
    }

    /// Changes the configuration for all later starts of node `id`.
    pub(crate) fn reconfigure(&mut self, id: u64, change: impl FnOnce(Config) -> Config) {
        self.configs[id as usize - 1] = change(self.config(id));
    }

    /// Gives node `id` an empty disk for all later starts.
    pub(crate) fn replace_disk(&mut self, id: u64) {
        let disk = MemoryDisk::new();
        self.hosts[id as usize - 1].disk = disk.clone();
        self.reconfigure(id, |config| config.memory(disk));
    }

    /// Starts node `id`, which must not be running.
    pub(crate) fn spawn(&mut self, id: u64) {
        self.insert(id, self.try_spawn(id));
    }

    /// Starts node `id` with `machine` instead of its usual state machine.
    pub(crate) fn spawn_with(&mut self, id: u64, machine: impl BytesStateMachine) {
        self.insert(id, RaftActor::spawn_with(self.config(id), machine));
    }

    /// Tries to start node `id`. The cluster does not keep the actor.
    pub(crate) fn try_spawn(&self, id: u64) -> Spawned {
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

    /// Shuts a node down and starts it again.
    pub(crate) async fn restart(&mut self, id: u64) {
        self[id].stop().await;
        self.spawn(id);
    }

    /// Stops a node as a power loss would. Unlike a shutdown, this does not transfer the leadership.
    pub(crate) async fn crash(&self, id: u64) {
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
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// Returns the ids of all nodes except `id`.
    pub(crate) fn others<const N: usize>(&self, id: u64) -> [u64; N] {
        let others: Vec<_> = self.ids().filter(|other| *other != id).collect();
        others.try_into().unwrap()
    }

    /// Waits until all running nodes follow the same leader, and returns its id.
    pub(crate) async fn leader(&self) -> u64 {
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

    pub(crate) async fn follower(&self) -> u64 {
        self.leader().await % self.hosts.len() as u64 + 1
    }

    /// Transfers the leadership to node `id`, unless it leads already.
    pub(crate) async fn make_leader(&self, id: u64) {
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
    pub(crate) async fn wait_until_healthy(&self) -> u64 {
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
    pub(crate) async fn shut_down(&self) {
        join_all(self.nodes().map(|node| node.stop())).await;
    }
}

impl Index<u64> for Cluster {
    type Output = Node;

    fn index(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }
}
