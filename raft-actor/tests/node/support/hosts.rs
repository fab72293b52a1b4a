//! Helpers for tests whose nodes create and join clusters. Each node has its own address and disk.

// Each test program uses only some of these helpers.
#![allow(dead_code, clippy::unwrap_used)]

use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_actor::{
    Config, GetStatus, MemoryDisk, NodeId, NodeStatus, Propose, RaftActor, Shutdown, StartError,
};

use super::ports::free_port;

pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// The address and the disk of a node.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) address: String,
    pub(crate) disk: MemoryDisk,
}

impl Host {
    pub(crate) fn new() -> Self {
        Self {
            address: free_address(),
            disk: MemoryDisk::new(),
        }
    }

    /// Returns a host with the same disk and a new address.
    pub(crate) fn with_new_address(&self) -> Self {
        Self {
            address: free_address(),
            disk: self.disk.clone(),
        }
    }

    /// Returns a host with the same address and an empty disk.
    pub(crate) fn with_empty_disk(&self) -> Self {
        Self {
            address: self.address.clone(),
            disk: MemoryDisk::new(),
        }
    }

    pub(crate) fn config(&self) -> Config {
        Config::at(&self.address)
            .memory(self.disk.clone())
            .heartbeat_interval(Duration::from_millis(30))
            .election_timeout(Duration::from_millis(150), Duration::from_millis(300))
            .join_timeout(Duration::from_secs(15))
    }

    pub(crate) async fn lead(&self) -> Node {
        self.wrap_actor(RaftActor::lead(self.config()).await.unwrap())
            .await
    }

    pub(crate) async fn join(&self, at: &[&Host]) -> Node {
        self.wrap_actor(self.try_join(at).await.unwrap()).await
    }

    pub(crate) async fn try_join(&self, at: &[&Host]) -> Result<Addr<RaftActor>, StartError> {
        let addresses = at.iter().map(|host| host.address.clone());
        RaftActor::join(self.config(), addresses).await
    }

    pub(crate) async fn wrap_actor(&self, actor: Addr<RaftActor>) -> Node {
        let id = actor.send(GetStatus).await.unwrap().id;
        Node { actor, id }
    }
}

pub(crate) struct Node {
    pub(crate) actor: Addr<RaftActor>,
    pub(crate) id: NodeId,
}

impl Node {
    pub(crate) async fn status(&self) -> NodeStatus {
        self.actor.send(GetStatus).await.unwrap()
    }

    pub(crate) async fn commit(&self, command: &str) {
        let propose = Propose::new(command.to_owned());
        self.actor.send(propose).await.unwrap().unwrap();
    }

    pub(crate) async fn stop(&self) {
        self.actor.send(Shutdown).await.unwrap().unwrap();
    }

    /// Waits until the node sees exactly these voters. There can also be learners.
    pub(crate) async fn wait_for_voters(&self, voters: &[&Node]) {
        let voters: Vec<_> = voters.iter().map(|node| node.id).collect();
        wait_for("these voters", async || {
            let configuration = self.status().await.configuration;
            (configuration.voters.iter().eq(voters.iter()) && !configuration.is_joint())
                .then_some(())
        })
        .await;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.actor.do_send(Shutdown);
    }
}

pub(crate) async fn wait_for<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited too long for {what}");
        actix_rt::time::sleep(Duration::from_millis(20)).await;
    }
}
