//! The address and the disk of a node, and nodes that create and join clusters.

use std::sync::atomic::{AtomicU32, Ordering};

use actix::Addr;
use raft_actor::{Config, MemoryDisk, RaftActor, StartError};

use super::{Node, Requests, free_address, in_time, patient};

/// The address and the disk of a node.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) address: String,
    pub(crate) disk: MemoryDisk,
}

impl Host {
    pub(crate) fn new() -> Self {
        Self::at(free_address())
    }

    /// Returns a host that can only be reached from within this process.
    pub(crate) fn without_socket() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        Self::at(format!(
            "memory/host:{}",
            NEXT.fetch_add(1, Ordering::Relaxed)
        ))
    }

    fn at(address: String) -> Self {
        let disk = MemoryDisk::new();
        Self { address, disk }
    }

    /// Returns a host with the same disk and a new address.
    pub(crate) fn with_new_address(&self) -> Self {
        let address = free_address();
        let disk = self.disk.clone();
        Self { address, disk }
    }

    /// Returns a host with the same address and an empty disk.
    pub(crate) fn with_empty_disk(&self) -> Self {
        Self::at(self.address.clone())
    }

    /// Waits until a write waits for the disk, after [`MemoryDisk::hold`].
    pub(crate) async fn wait_until_held(&self) {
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
    pub(crate) fn config(&self) -> Config {
        let config = Config::at(&self.address).memory(self.disk.clone());
        patient(config)
    }

    pub(crate) async fn lead(&self) -> Node {
        Node::new(RaftActor::start(self.config().lead()).await.unwrap()).await
    }

    pub(crate) async fn join(&self, at: &[&Host]) -> Node {
        Node::new(self.try_join(at).await.unwrap()).await
    }

    pub(crate) async fn try_join(&self, at: &[&Host]) -> Result<Addr<RaftActor>, StartError> {
        RaftActor::start(self.config().join(at.iter().map(|host| &host.address))).await
    }

    /// Starts the member whose data is on this host's disk.
    pub(crate) async fn spawn(&self) -> Node {
        Node::new(RaftActor::spawn(self.config()).unwrap()).await
    }
}

/// Starts three voters: one node creates the cluster, and two nodes join it.
pub(crate) async fn three_nodes() -> ([Host; 3], [Node; 3]) {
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
