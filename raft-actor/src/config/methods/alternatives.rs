//! The other ways to form a cluster and to store the log.

use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;

use raft_core::NodeId;
use raft_storage::{MemoryDisk, OpenError, OpenedStore};

use crate::config::{Config, StartMode, Store};

/// # Alternatives
///
/// These are other ways to form a cluster and to store the log. Most programs use [`at`](Self::at),
/// [`cluster`](Self::cluster) and [`data_dir`](Self::data_dir) instead.
impl Config {
    /// Makes a node without data create a cluster in which it is the only member, as
    /// `--cluster-start lead` does.
    ///
    /// Use it instead of [`cluster`](Self::cluster) if the other nodes [join](Self::join) later, or to import a
    /// [first state](Self::first_state). A program can also use it as a default that its settings override.
    ///
    /// **With an empty data folder, use it only once for each cluster, and by hand.** Each such start creates a new
    /// cluster, and an accidental second cluster splits your data. In scripts, use [`cluster`](Self::cluster) or
    /// [`join`](Self::join), which also continue with an existing folder.
    ///
    /// The first node has the id 1. Before it creates the cluster, it listens for at least 1.5 s. If a node of an
    /// existing cluster connects in this time, the start fails with [`JoinError::Expected`](crate::errors::JoinError::Expected),
    /// because this node probably belongs to that cluster and has lost its data folder.
    #[must_use]
    pub fn lead(mut self) -> Self {
        self.start_mode = StartMode::Lead;
        self
    }

    /// Sets a file with existing data, which becomes the first state of a new cluster. The file has the format that
    /// the state machine's `restore` reads, at its [supported version](crate::StateMachine::supported_version). If
    /// a database contains the [records](crate::Record) of an earlier cluster, the node deletes them from its copy.
    ///
    /// Only a node that starts with [`lead`](Self::lead) and an empty data folder reads the file. Nodes that join
    /// receive the state from the cluster. A node that is already a member ignores this setting. Any other start
    /// with this setting fails with [`StartError::FirstState`](crate::StartError::FirstState).
    ///
    /// The node then creates an empty file beside it, with the suffix `.imported`. While that exists, a node that has lost
    /// its folder refuses to import the old data again. Delete it to repeat a trial. On a read-only volume, the node can only
    /// warn. The nodes of a [`TestCluster`](crate::testing::TestCluster) neither create nor obey such a file.
    #[must_use]
    pub fn first_state(mut self, file: impl Into<PathBuf>) -> Self {
        self.first_state = Some(file.into());
        self
    }

    /// Makes a node without data join the cluster of the members at `addresses` (`host:port`), as
    /// `--cluster-start join=…` does. One reachable member is enough, and a host name can resolve to several members.
    /// Without any address, the node waits for an [invitation](crate::Raft::add).
    ///
    /// Use it instead of [`cluster`](Self::cluster) for a node that must never create a cluster.
    ///
    /// The leader assigns a new id to the node. The start returns when the membership is committed and recorded on the
    /// node's disk, and you can repeat it if it is interrupted. The node then receives the log as a learner; see
    /// [when it becomes a voter](crate::members::ChangeMembership::promote).
    ///
    /// Whenever the running node cannot reach a member, it asks at `addresses` every few seconds whether that member
    /// has moved.
    #[must_use]
    pub fn join<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        self.start_mode = StartMode::Join(addresses.into_iter().map(Into::into).collect());
        self
    }

    /// Creates the configuration of node `id` in a cluster that starts from a list of [`peers`](Self::peers).
    ///
    /// Use it instead of [`at`](Self::at) if you must choose the ids yourself. Each node of the cluster needs its own
    /// id. Ids start at 1.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self {
            id: Some(id),
            ..Self::without_id()
        }
    }

    /// Sets the ids and addresses (`host:port`) of all nodes of the cluster, including this one. Use the same list on
    /// every node. With [`new`](Self::new), use this method instead of [`cluster`](Self::cluster).
    ///
    /// A new cluster starts when all listed nodes are running. Later, nodes can join and leave without any change to
    /// the list: the log determines the members, and the list only provides addresses. A host name is looked up again
    /// for each connection.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, NodeId};
    /// let peers = [1, 2, 3].map(|id| (NodeId(id), format!("memory/test:{id}")));
    /// let config = Config::new(NodeId(1)).peers(peers).memory(MemoryDisk::new());
    /// # let _ = config;
    /// ```
    #[must_use]
    pub fn peers<A: Into<String>>(mut self, peers: impl IntoIterator<Item = (NodeId, A)>) -> Self {
        self.peers = peers
            .into_iter()
            .map(|(id, address)| (id, address.into()))
            .collect();
        self
    }

    /// Returns the id from [`new`](Self::new) or `--id`, or `None` if the cluster assigns it.
    #[must_use]
    pub fn id(&self) -> Option<NodeId> {
        self.id
    }

    /// Stores the log in `disk`, in memory, instead of a data folder. This is for tests: a [`MemoryDisk`] can simulate
    /// a crash in which unsynced writes are lost.
    ///
    /// A process that restarts has lost this disk. With [`cluster`](Self::cluster), nodes can restart one at a time, or
    /// all together with an empty state. But after two of three nodes have restarted together, the cluster waits until
    /// you stop all three and then start them again.
    #[must_use]
    pub fn memory(mut self, disk: MemoryDisk) -> Self {
        self.store = Store::Memory(disk);
        self
    }

    /// Stores the log in a [store of your own](crate::store), instead of a data folder. Use it if neither of the
    /// [built-in stores](Self::store) fits, for example to keep the log in a database that you already have.
    ///
    /// `open` is called once for each start of a node, and may block. It receives the configured [`id`](Self::id). If
    /// it returns an error, the node does not start ([`StartError::Open`](crate::StartError::Open)).
    #[must_use]
    pub fn custom_store(
        mut self,
        open: impl Fn(Option<NodeId>) -> Result<OpenedStore, OpenError> + Send + Sync + 'static,
    ) -> Self {
        self.store = Store::Custom(Arc::new(AssertUnwindSafe(Box::new(open))));
        self
    }
}
