//! Helpers for the tests of applications that use this library.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use crate::{Config, NodeId};

/// Addresses and data folders for the nodes of a cluster that runs in a single process.
///
/// The nodes connect at [addresses inside the process](Config::peers), so tests need no free ports and can run in
/// parallel. The data folders are in a new temporary folder, which is deleted when this value is dropped. Shut down the
/// nodes before that.
///
/// ```
/// use raft_actor::Raft;
/// use raft_actor::testing::TestCluster;
///
/// # futures_executor::block_on(async {
/// let cluster = TestCluster::new(3)?;
/// let mut nodes = Vec::new();
/// for config in cluster.configs() {
///     nodes.push(Raft::start(config).await?);
/// }
/// nodes[0].propose("hello").await?;
/// for node in nodes {
///     node.shutdown().await?;
/// }
/// # anyhow::Ok(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
pub struct TestCluster {
    size: u64,
    name: String,
    folder: PathBuf,
}

impl TestCluster {
    /// Prepares a cluster of `size` nodes, with the ids from 1 to `size`. It starts no nodes.
    ///
    /// # Errors
    /// The temporary folder cannot be created.
    pub fn new(size: u64) -> io::Result<Self> {
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        let name = format!("raft-test-{:016x}", u64::from_be_bytes(random));
        let folder = std::env::temp_dir().join(&name);
        DirBuilder::new().mode(0o700).create(&folder)?;
        Ok(Self { size, name, folder })
    }

    /// Returns the configurations of all nodes, in the order of their ids.
    #[must_use]
    pub fn configs(&self) -> Vec<Config> {
        self.ids().map(|id| self.config(id)).collect()
    }

    /// Returns the configuration of one node: its id, the list of peers and its data folder. After a shutdown, you can
    /// start the same node again with it.
    #[must_use]
    pub fn config(&self, id: NodeId) -> Config {
        let peers = self.ids().map(|id| (id, self.address(id)));
        Config::new(id).peers(peers).data_dir(self.data_dir(id))
    }

    /// Returns the address of a node. Only nodes in the same process can reach it.
    #[must_use]
    pub fn address(&self, id: NodeId) -> String {
        format!("memory/{}:{id}", self.name)
    }

    /// Returns the path of the data folder of a node. The folder is created when the node starts.
    #[must_use]
    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        self.folder.join(id.to_string())
    }

    fn ids(&self) -> impl Iterator<Item = NodeId> {
        (1..=self.size).map(NodeId)
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // Errors are ignored, because a failed deletion only leaves files in the system's temporary folder.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}
