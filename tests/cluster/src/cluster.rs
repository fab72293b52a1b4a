//! A cluster whose nodes know each other from a list of peers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use raft_actor::testing::TestCluster;
use raft_actor::{Config, MemoryDisk, NodeId, RaftActor};

use crate::actors::Spawned;
use crate::handles::AdoptedNodes;
use crate::patience::patient_unless_alone;
use crate::{Adder, Host, Node, Proxy};

/// The nodes with the ids 1 to `size`. Each keeps its address, disk and configuration across restarts. The nodes of a
/// cluster of several are [`patient`](crate::patient). They stop when the cluster is dropped.
///
/// There are three ways to start them:
///
/// - [`start`](Self::start) spawns actors in the actix system of the test. `cluster[id]` is the latest actor of a node.
/// - [`run`](Self::run) starts handles, which work with any executor. [`raft`](Self::raft) returns them.
/// - A test that is about starting and stopping takes a [`config`](Self::config) or a [`handle`](Self::handle).
pub struct Cluster {
    hosts: Vec<Host>,
    configs: Vec<Config>,
    /// The proxy in front of each node, if the cluster has proxies.
    pub proxies: Vec<Arc<Proxy>>,
    pub(crate) spawn_actor: Box<dyn Fn(u64, Config) -> Spawned + Send + Sync>,
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) adopted: AdoptedNodes,
    /// The HTTP server of each node that has one.
    #[cfg(feature = "http")]
    pub servers: BTreeMap<u64, raft_http::Server>,
    pub(crate) is_running_handles: bool,
    /// Has the folders, the addresses without sockets, and the nodes of `run`. It is dropped last, and deletes the folders.
    pub(crate) test_cluster: TestCluster,
}

/// Describing a cluster.
impl Cluster {
    /// Describes nodes with sockets, disks in memory and no state machine.
    pub fn new(size: u64) -> Self {
        let hosts = (0..size).map(|_| Host::new()).collect();
        Self::on(hosts, TestCluster::new(size).unwrap())
    }

    /// Describes nodes that append no version switch, so that the log contains only what the test requests.
    pub fn plain(size: u64) -> Self {
        Self::new(size).configure(|config| config.as_first_release())
    }

    /// Describes nodes that have an [`Adder`] each.
    pub fn adders(size: u64) -> Self {
        Self::new(size).machine(|_| Adder::default())
    }

    /// Describes nodes that connect without sockets.
    pub fn without_sockets(size: u64) -> Self {
        let test_cluster = TestCluster::new(size).unwrap();
        let host = |id| Host::at(test_cluster.address(NodeId(id)));
        Self::on((1..=size).map(host).collect(), test_cluster)
    }

    /// Describes nodes that connect without sockets, and have real data folders.
    pub fn in_folders(size: u64) -> Self {
        Self::without_sockets(size).with_folders()
    }

    fn on(hosts: Vec<Host>, test_cluster: TestCluster) -> Self {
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
            adopted: AdoptedNodes::default(),
            #[cfg(feature = "http")]
            servers: BTreeMap::new(),
            is_running_handles: false,
            test_cluster,
        }
    }

    /// Changes the configuration of every node.
    pub fn configure(mut self, change: impl Fn(Config) -> Config) -> Self {
        self.configs = self.configs.into_iter().map(change).collect();
        self
    }

    /// Replaces the disks in memory with real data folders.
    pub fn with_folders(mut self) -> Self {
        for id in self.ids() {
            let folder = self.data_dir(id);
            self.reconfigure(id, |config| config.data_dir(folder));
        }
        self
    }

    /// Puts a proxy in front of each node.
    pub fn behind_proxies(mut self) -> Self {
        let proxies = self
            .hosts
            .iter()
            .map(|host| Proxy::start(host.address.clone()));
        let (proxies, addresses): (_, Vec<_>) = proxies.unzip();
        self.proxies = proxies;
        for id in self.ids() {
            let peers = (1..).map(NodeId).zip(&addresses);
            let listen = self.host(id).address.clone();
            self.reconfigure(id, |config| config.peers(peers).listen(listen));
        }
        self
    }
}

/// Single nodes.
impl Cluster {
    /// Returns the ids of all nodes.
    pub fn ids(&self) -> RangeInclusive<u64> {
        1..=self.hosts.len() as u64
    }

    /// Returns the ids of all nodes except `id`.
    pub fn others<const N: usize>(&self, id: u64) -> [u64; N] {
        let others: Vec<_> = self.ids().filter(|other| *other != id).collect();
        others.try_into().unwrap()
    }

    /// Returns the address and the disk in memory of node `id`.
    pub fn host(&self, id: u64) -> &Host {
        &self.hosts[id as usize - 1]
    }

    /// Returns the address of node `id`. An id outside the cluster gets an unused address without a socket.
    pub fn address(&self, id: u64) -> String {
        if self.ids().contains(&id) {
            self.host(id).address.clone()
        } else {
            self.test_cluster.address(NodeId(id))
        }
    }

    /// Returns the path for the data folder of node `id`, which can be outside the cluster.
    pub fn data_dir(&self, id: u64) -> PathBuf {
        self.test_cluster.data_dir(NodeId(id))
    }

    /// Returns the disk in memory of node `id`.
    pub fn disk(&self, id: u64) -> &MemoryDisk {
        &self.host(id).disk
    }

    /// Returns the proxy in front of node `id`.
    pub fn proxy(&self, id: u64) -> &Proxy {
        &self.proxies[id as usize - 1]
    }

    /// Returns the configuration of node `id`.
    pub fn config(&self, id: u64) -> Config {
        self.configs[id as usize - 1].clone()
    }

    /// Returns the configurations of all nodes, in the order of their ids.
    pub fn configs(&self) -> Vec<Config> {
        self.configs.clone()
    }

    /// Returns a configuration with the address and the data folder of node `id`, but without that id and without peers.
    /// Such a node creates or joins a cluster.
    pub fn config_without_id(&self, id: u64) -> Config {
        let config = Config::at(self.address(id)).data_dir(self.data_dir(id));
        patient_unless_alone(config, self.hosts.len())
    }

    /// Changes the configuration for all later starts of node `id`.
    pub fn reconfigure(&mut self, id: u64, change: impl FnOnce(Config) -> Config) {
        self.configs[id as usize - 1] = change(self.config(id));
    }

    /// Gives node `id` an empty disk for all later starts.
    pub fn replace_disk(&mut self, id: u64) {
        let disk = MemoryDisk::new();
        self.hosts[id as usize - 1].disk = disk.clone();
        self.reconfigure(id, |config| config.memory(disk));
    }
}
