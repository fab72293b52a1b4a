//! The address and the disk of a node, and nodes that create and join clusters.

use std::sync::atomic::{AtomicU32, Ordering};

use actix::Addr;
use raft_actor::{Config, MemoryDisk, RaftActor, StartError};
use test_support::asynchronous::in_time;
use test_support::free_address;

use crate::{Node, Requests, patient};

/// The address and the disk of a node.
#[derive(Clone)]
pub struct Host {
    /// The address for the other nodes.
    pub address: String,
    /// The disk in memory, which keeps its data across restarts.
    pub disk: MemoryDisk,
}

impl Host {
    /// Returns a host with a free port and an empty disk.
    #[allow(clippy::new_without_default, reason = "it takes a port")]
    pub fn new() -> Self {
        Self::at(free_address())
    }

    /// Returns a host that can only be reached from within this process.
    pub fn without_socket() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        Self::at(format!(
            "memory/host:{}",
            NEXT.fetch_add(1, Ordering::Relaxed)
        ))
    }

    pub(crate) fn at(address: String) -> Self {
        let disk = MemoryDisk::new();
        Self { address, disk }
    }

    /// Returns a host with the same disk and a new address.
    pub fn with_new_address(&self) -> Self {
        let address = free_address();
        let disk = self.disk.clone();
        Self { address, disk }
    }

    /// Returns a host with the same address and an empty disk.
    pub fn with_empty_disk(&self) -> Self {
        Self::at(self.address.clone())
    }

    /// Waits until a write waits for the disk, after [`MemoryDisk::hold`].
    pub async fn wait_until_held(&self) {
        let disk = self.disk.clone();
        let (sender, held) = tokio::sync::oneshot::channel();
        // After a timeout, the runtime would wait forever for a task from `spawn_blocking`.
        std::thread::spawn(move || {
            disk.wait_until_held();
            sender.send(())
        });
        in_time(held).await.unwrap();
    }

    /// Returns the configuration of a node whose id is assigned by its cluster.
    pub fn config(&self) -> Config {
        let config = Config::at(&self.address).memory(self.disk.clone());
        patient(config)
    }

    /// Starts a node that creates a cluster.
    pub async fn lead(&self) -> Node {
        Node::new(RaftActor::start(self.config().lead()).await.unwrap()).await
    }

    /// Starts a node that joins the cluster of the nodes on these hosts.
    pub async fn join(&self, at: &[&Host]) -> Node {
        Node::new(self.try_join(at).await.unwrap()).await
    }

    /// Like [`join`](Self::join), but returns the error of a failed start.
    pub async fn try_join(&self, at: &[&Host]) -> Result<Addr<RaftActor>, StartError> {
        RaftActor::start(self.config().join(at.iter().map(|host| &host.address))).await
    }

    /// Starts the member whose data is on this host's disk.
    pub async fn spawn(&self) -> Node {
        Node::new(RaftActor::spawn(self.config()).unwrap()).await
    }
}

/// Starts three voters: one node creates the cluster, and two nodes join it.
pub async fn three_nodes() -> ([Host; 3], [Node; 3]) {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let first = hosts[0].lead().await;
    let second = hosts[1].join(&[&hosts[0]]).await;
    let third = hosts[2].join(&[&hosts[1]]).await;
    let nodes = [first, second, third];
    for node in &nodes {
        node.wait_for_voters(&nodes.each_ref()).await;
    }
    (hosts, nodes)
}
