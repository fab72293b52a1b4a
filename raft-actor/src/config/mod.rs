//! The configuration of a node, with defaults for production.
//!
//! `check.rs` has the range of each setting and the reason for it. `args.rs` (feature `cli`) reads the settings of the
//! table in `settings.rs` from flags, environment variables and a file. A setting has the same name everywhere: that of
//! its field.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix::ArbiterHandle;
use raft_core::NodeId;
use raft_net::{TlsFiles, TlsName};
use raft_storage::{MemoryDisk, OpenError, OpenedStore, StoreKind};

use crate::config::step::Steps;
use crate::{ConfigError, Step};

#[cfg(feature = "cli")]
pub(crate) mod args;
pub(crate) mod check;
#[cfg(feature = "cli")]
mod settings;
pub(crate) mod step;
#[cfg(feature = "cli")]
mod text;

/// The configuration of a node.
///
/// Two things are required: a folder for the node's data ([`data_dir`](Self::data_dir)), and one of these:
///
/// - an id and the list of all nodes ([`new`](Self::new), [`peers`](Self::peers)), if you know the nodes in advance;
/// - only the address of this node ([`at`](Self::at)), if it creates a cluster or joins a running one.
///
/// Everything else has a default. The settings are checked when the node starts. A value outside its range is reported
/// as [`ConfigError::OutOfRange`], which contains the range.
///
/// ```
/// use raft_actor::{Config, NodeId};
///
/// let config = Config::new(NodeId(1))
///     .peers([(NodeId(1), "127.0.0.1:7001"), (NodeId(2), "127.0.0.1:7002"), (NodeId(3), "127.0.0.1:7003")])
///     .data_dir("data/1");
/// # let _ = config;
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) id: Option<NodeId>,
    /// The address of a node that has no list of peers.
    pub(crate) at: Option<String>,
    pub(crate) peers: Vec<(NodeId, String)>,
    pub(crate) listen: Option<String>,
    pub(crate) advertise: Option<String>,
    pub(crate) store: Store,
    pub(crate) store_kind: Option<StoreKind>,
    pub(crate) current_thread: bool,
    pub(crate) sync_inline: bool,
    pub(crate) delivery_arbiter: Option<ArbiterHandle>,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout_min: Duration,
    pub(crate) election_timeout_max: Duration,
    pub(crate) early_campaign: bool,
    pub(crate) max_command_bytes: usize,
    pub(crate) max_pending_proposals: usize,
    pub(crate) max_pending_proposal_bytes: usize,
    pub(crate) propose_timeout: Duration,
    pub(crate) session_timeout: Duration,
    pub(crate) snapshots: SnapshotPolicy,
    pub(crate) retention: Option<u64>,
    pub(crate) lease_reads: Option<Duration>,
    pub(crate) max_unapplied_bytes: usize,
    pub(crate) max_snapshot_bytes_per_second: Option<u64>,
    pub(crate) tls: TlsPaths,
    pub(crate) tls_names: BTreeMap<NodeId, String>,
    pub(crate) insecure: bool,
    pub(crate) own_tls_name: Option<String>,
    pub(crate) learner: bool,
    pub(crate) replacing: Option<NodeId>,
    pub(crate) accept_joins: bool,
    /// The addresses that were passed to `join`.
    pub(crate) join_addresses: Vec<String>,
    pub(crate) join_timeout: Duration,
    pub(crate) pending_member_timeout: Duration,
    pub(crate) automatic_upgrade: bool,
    pub(crate) steps: Steps,
}

/// Where the TLS files are: all three, or none.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsPaths {
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

/// When a node with a state machine takes snapshots, and how many older entries its log keeps. The node takes a
/// snapshot when it reaches one of the two thresholds, [`every_entries`](Self::every_entries) or
/// [`every_bytes`](Self::every_bytes).
///
/// ```
/// use raft_actor::{Config, NodeId, SnapshotPolicy};
///
/// // For a small state with few commands: every 1,000 commands, whatever their size.
/// let snapshots = SnapshotPolicy { every_entries: 1_000, every_bytes: 0, ..SnapshotPolicy::default() };
/// let config = Config::new(NodeId(1)).snapshots(snapshots);
/// # let _ = config;
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// Take a snapshot when this many entries have been applied since the last one. 0 turns this threshold off. The
    /// default is 100,000.
    pub every_entries: u64,
    /// Take a snapshot when this many bytes of entries have been applied since the last one. 0 turns this threshold
    /// off. The default is 256 MiB.
    ///
    /// If both thresholds are off, the node takes snapshots only on request ([`TakeSnapshot`](crate::TakeSnapshot)),
    /// and the log grows until then.
    pub every_bytes: u64,
    /// How many of the entries that the latest snapshot covers stay in the log. A node that was offline for a short
    /// time receives these entries instead of the whole snapshot. The default is 10,000. They are also limited to
    /// about a quarter of `every_bytes`, or 64 MiB if that is more.
    ///
    /// A leader also keeps the entries that a connected follower still needs: up to one million, and up to 16 times
    /// that limit in bytes or the size of the snapshot, whichever is more.
    pub margin_entries: u64,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self {
            every_entries: 100_000,
            every_bytes: 256 << 20,
            margin_entries: 10_000,
        }
    }
}

/// Where a node keeps its log.
#[derive(Clone)]
pub(crate) enum Store {
    /// None is configured.
    Missing,
    /// A data folder.
    Folder(PathBuf),
    /// A simulated disk in memory, for tests.
    Memory(MemoryDisk),
    /// A store of the program. The wrapper keeps the auto traits of `Config`.
    Custom(Arc<AssertUnwindSafe<Box<OpenStore>>>),
}

type OpenStore = dyn Fn(Option<NodeId>) -> Result<OpenedStore, OpenError> + Send + Sync;

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Missing => f.write_str("Missing"),
            Self::Folder(dir) => f.debug_tuple("Folder").field(dir).finish(),
            Self::Memory(_) => f.write_str("Memory"),
            Self::Custom(_) => f.write_str("Custom"),
        }
    }
}

/// The TLS files, and the names that differ from `node-<id>`.
type Secured = (TlsFiles, BTreeMap<NodeId, TlsName>);

/// How often a node checks its timeouts, which are multiples of this.
pub(crate) const TICK: Duration = Duration::from_millis(10);

/// The space in a frame for headers, in addition to a batch of entries.
const FRAME_MARGIN_BYTES: usize = 1 << 20;

impl Config {
    /// Creates the configuration of node `id` in a cluster that starts from a list of [`peers`](Self::peers).
    ///
    /// Each node of the cluster needs its own id. Ids start at 1.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self {
            id: Some(id),
            ..Self::without_id()
        }
    }

    /// Creates the configuration of a node that creates a cluster with [`lead`](crate::RaftActor::lead) or joins one
    /// with [`join`](crate::RaftActor::join). The cluster assigns the node's id. If the data folder already belongs to
    /// a member of a cluster, the node continues as this member.
    ///
    /// `address` (`host:port`) is the address that other nodes use to reach this node. The node also listens on it,
    /// unless [`listen`](Self::listen) sets another one. To listen on all interfaces, pass `0.0.0.0` and the port to
    /// `listen`, and not to this method.
    ///
    /// ```
    /// use raft_actor::Config;
    ///
    /// let config = Config::at("10.0.0.2:7001").data_dir("data").insecure();
    /// # let _ = config;
    /// ```
    #[must_use]
    pub fn at(address: impl Into<String>) -> Self {
        Self {
            at: Some(address.into()),
            ..Self::without_id()
        }
    }

    pub(crate) fn without_id() -> Self {
        Self {
            id: None,
            at: None,
            peers: Vec::new(),
            listen: None,
            advertise: None,
            store: Store::Missing,
            store_kind: None,
            current_thread: false,
            sync_inline: false,
            delivery_arbiter: None,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(500),
            election_timeout_max: Duration::from_millis(1000),
            early_campaign: true,
            max_command_bytes: 1 << 20,
            max_pending_proposals: 65_536,
            max_pending_proposal_bytes: 64 << 20,
            propose_timeout: Duration::from_secs(10),
            session_timeout: Duration::from_secs(60 * 60),
            snapshots: SnapshotPolicy::default(),
            retention: None,
            lease_reads: None,
            max_unapplied_bytes: 64 << 20,
            max_snapshot_bytes_per_second: Some(32 << 20),
            tls: TlsPaths::default(),
            tls_names: BTreeMap::new(),
            insecure: false,
            own_tls_name: None,
            learner: false,
            replacing: None,
            accept_joins: true,
            join_addresses: Vec::new(),
            join_timeout: Duration::from_secs(60),
            pending_member_timeout: Duration::from_secs(10 * 60),
            automatic_upgrade: true,
            steps: Steps::default(),
        }
    }

    /// Returns the configured id, or `None` if the cluster assigns it.
    #[must_use]
    pub fn id(&self) -> Option<NodeId> {
        self.id
    }

    /// Sets the ids and addresses (`host:port`) of all nodes of the cluster, including this one. Use the same list on
    /// every node.
    ///
    /// A new cluster starts when all listed nodes are running. Later, nodes can join and leave without any change to
    /// the list: the log determines the members, and the list only provides addresses. A host name is looked up again
    /// for each connection.
    ///
    /// For tests, nodes in the same process can use addresses of the form `memory/NAME:PORT`, with any name and any
    /// nonzero port. They exchange the same messages without using the network. TLS is not available for these
    /// addresses. [`TestCluster`](crate::testing::TestCluster) provides such addresses.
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

    /// Sets the folder that stores the log, the term, the vote, the snapshots and the identity of the node. A node that
    /// starts again with the same folder continues where it stopped. A missing folder is created. The node sets the
    /// mode of its folder to 0700, so that other users have no access.
    ///
    /// Only one node can use the folder at a time. A second one does not start
    /// ([`OpenError::Locked`](crate::OpenError::Locked)).
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.store = Store::Folder(dir.into());
        self
    }

    /// Sets the store of a new [data folder](Self::data_dir). The default is RocksDB if the feature `rocksdb` is on,
    /// and segments otherwise. The nodes of a cluster can use different stores.
    ///
    /// An existing folder keeps its store. If that differs from this setting, the node logs a warning; `raftctl
    /// convert` changes the store. Without the feature `rocksdb`, a node that needs RocksDB does not start
    /// ([`OpenError::NoRocksDb`]).
    #[must_use]
    pub fn store(mut self, store: StoreKind) -> Self {
        self.store_kind = Some(store);
        self
    }

    /// Stores the log in a [store of your own](crate::store), instead of a data folder.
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

    /// Stores the log in `disk`, in memory, instead of a data folder. This is for tests: a [`MemoryDisk`] can simulate
    /// a crash in which unsynced writes are lost.
    #[must_use]
    pub fn memory(mut self, disk: MemoryDisk) -> Self {
        self.store = Store::Memory(disk);
        self
    }

    /// Runs the node on the thread that starts it, instead of a thread of its own. This is useful only for programs
    /// with actix actors: [`Raft`](crate::Raft) never runs the node on the caller's thread.
    ///
    /// Callers and subscribers on the node's thread do not have to wake another thread, which makes commits faster. But
    /// code that blocks this thread also keeps the node from answering its peers, so use this only in programs that do
    /// not block.
    ///
    /// Some parts of the node still have their own threads: the log in a data folder (unless
    /// [`sync_inline`](Self::sync_inline) is on), the state machine (unless
    /// [`delivery_arbiter`](Self::delivery_arbiter) is set), and the reader of old entries. With a log [in
    /// memory](Self::memory) and [addresses inside the process](Self::peers), a cluster commits within tens of
    /// microseconds.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, NodeId, Propose, RaftActor};
    /// # #[actix::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/here:1")]);
    /// let raft = RaftActor::spawn(config.memory(MemoryDisk::new()).current_thread())?;
    /// raft.send(Propose::new("one")).await??;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn current_thread(mut self) -> Self {
        self.current_thread = true;
        self
    }

    /// Sets whether the node's main thread also writes and syncs the log. Off by default: a separate thread does this.
    ///
    /// This saves two thread switches for each commit. On a machine with two processors, it lowered the latency of a
    /// single caller by 15 %. Use it for up to 16 concurrent callers. With 64 callers it is slower, because the node
    /// cannot collect proposals into batches while the disk is busy.
    ///
    /// While the disk does not respond, the main thread is blocked. The node then does not answer its peers or report
    /// its status, and its timeouts, such as [`propose_timeout`](Self::propose_timeout), have no effect. With
    /// [`current_thread`](Self::current_thread), everything else on that thread is blocked, too. The other nodes
    /// replace a leader in this state after the [election timeout](Self::election_timeout), so set that well above the
    /// slowest sync.
    #[must_use]
    pub fn sync_inline(mut self, on: bool) -> Self {
        self.sync_inline = on;
        self
    }

    /// Sets the actix arbiter whose thread applies commands and delivers them to subscribers. By default, a node with a
    /// state machine uses a separate thread for this, and a node without one uses its main thread.
    ///
    /// Use it if your subscribers run on that arbiter, or to let the state machines of many nodes share a thread. The
    /// responses to proposals are also sent from that thread.
    ///
    /// The node fails when the arbiter stops ([`NodeFailure::PartStopped`](crate::NodeFailure::PartStopped)). State
    /// machines that share a thread wait for each other. If one of them needs more than two seconds for a command, a
    /// shutdown during this time returns [`NodeFailure::StateMachineBusy`](crate::NodeFailure::StateMachineBusy).
    #[must_use]
    pub fn delivery_arbiter(mut self, thread: ArbiterHandle) -> Self {
        self.delivery_arbiter = Some(thread);
        self
    }

    /// Sets the address to listen on (`ip:port`, or [`memory/NAME:PORT`](Self::peers)). For example, `0.0.0.0:7001`
    /// listens on all interfaces. The default is the node's address in [`at`](Self::at) or in the list of peers.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Sets the address (`host:port`) that this node announces to the other nodes. The default is its address in
    /// [`at`](Self::at) or in the list of peers.
    ///
    /// Other nodes use it if they cannot reach this node at the address in their own list. So you can move a node to
    /// another address without changing the lists of the other nodes.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.advertise = Some(address.into());
        self
    }

    /// Sets how often a leader sends heartbeats. The default is 100 ms, the range 10 ms to 1 day. The value is rounded
    /// down to a multiple of 10 ms.
    #[must_use]
    pub fn heartbeat_interval(mut self, interval: Duration) -> Self {
        self.heartbeat_interval = interval;
        self
    }

    /// Sets how long a follower waits without a message from the leader before it starts an election. It chooses a
    /// random duration between `min` and `max` each time. The default is 500 ms to 1 s.
    ///
    /// `min` must be at least 10 ms above the heartbeat interval, and `max` at least 10 ms above `min`. Both are
    /// rounded down to multiples of 10 ms, and neither can exceed 1 day.
    ///
    /// In two cases, a node waits longer than that:
    ///
    /// - If another voter has a higher [priority](crate::ChangeMembership::priority), it waits an extra `max - min`.
    /// - If it restarts and its log lists it as the only voter, it waits an extra `max`, clamped to between 1 s and
    ///   5 s. The reason is that its data folder could be an old copy, and members that joined later need time to
    ///   connect. This extra time doubles if the log also lists learners.
    #[must_use]
    pub fn election_timeout(mut self, min: Duration, max: Duration) -> Self {
        self.election_timeout_min = min;
        self.election_timeout_max = max;
        self
    }

    /// Sets whether a follower starts an election at once when the leader's process has died. On by default.
    ///
    /// A follower assumes this when the leader's host closes the connection and then refuses a new one. In all other
    /// cases, such as a network failure or a host that does not respond, it waits for the election timeout. With
    /// [`lease_reads`](Self::lease_reads) it always waits.
    #[must_use]
    pub fn early_campaign(mut self, on: bool) -> Self {
        self.early_campaign = on;
        self
    }

    /// Sets the maximum size of a command, in bytes. The default is 1 MiB, the range 1 byte to 4 MiB. A longer command
    /// is refused with [`ProposeError::TooLarge`](crate::ProposeError::TooLarge). If the nodes have different limits,
    /// the smallest one applies.
    #[must_use]
    pub fn max_command_bytes(mut self, bytes: usize) -> Self {
        self.max_command_bytes = bytes;
        self
    }

    /// Sets how many proposals, and how many bytes of them, can wait for their outcome on this node. Further proposals
    /// are refused with [`ProposeError::Busy`](crate::ProposeError::Busy).
    ///
    /// The default is 65,536 proposals and 64 MiB. `count` can be 1 to 16,777,216; `bytes` can be
    /// [`max_command_bytes`](Self::max_command_bytes) to 1 TiB. While this node is the leader, the same limits apply to
    /// the proposals that it receives from each other node.
    #[must_use]
    pub fn max_pending_proposals(mut self, count: usize, bytes: usize) -> Self {
        self.max_pending_proposals = count;
        self.max_pending_proposal_bytes = bytes;
        self
    }

    /// Sets how long a proposal or a read waits for its outcome, unless the request has its own timeout. The default is
    /// 10 s, the range 1 ms to 1 day. In a new cluster, the timeout starts only when all listed nodes have found each
    /// other.
    ///
    /// When it expires, a proposal returns [`ProposeError::NoLeader`](crate::ProposeError::NoLeader) or
    /// [`ProposeError::Unknown`](crate::ProposeError::Unknown), and a read returns
    /// [`ReadError::TimedOut`](crate::ReadError::TimedOut).
    #[must_use]
    pub fn propose_timeout(mut self, timeout: Duration) -> Self {
        self.propose_timeout = timeout;
        self
    }

    /// Sets how long a client's session can be unused before it expires, unless the session has its [own
    /// timeout](crate::OpenSession::expires_after). The default is 1 hour, the range 10 s to 30 days. Time without a
    /// leader does not count.
    #[must_use]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = timeout;
        self
    }

    /// Sets when snapshots are taken, and how many of the entries that a snapshot covers stay in the log. This is for
    /// nodes with a state machine; for others, use [`retention`](Self::retention).
    #[must_use]
    pub fn snapshots(mut self, snapshots: SnapshotPolicy) -> Self {
        self.snapshots = snapshots;
        self
    }

    /// Sets the approximate number of log entries to keep on a node without a state machine. The minimum is 1. The
    /// default is `None`: the log keeps all entries and grows without limit. With a state machine, this setting has no
    /// effect; use [`snapshots`](Self::snapshots).
    ///
    /// Older entries are removed when the log exceeds this length by 10 % or 100 entries, whichever is more. New
    /// subscribers and nodes that were offline can no longer receive them. A leader also keeps the entries that a
    /// connected follower still needs, [up to a limit](SnapshotPolicy::margin_entries).
    #[must_use]
    pub fn retention(mut self, entries: impl Into<Option<u64>>) -> Self {
        self.retention = entries.into();
        self
    }

    /// Lets a leader that holds a lease answer linearizable reads without contacting a majority. A lease is a period in
    /// which the other nodes do not elect another leader. Off by default.
    ///
    /// `max_clock_drift` is how far the clocks of two nodes can drift apart within one election timeout. The leader
    /// shortens its lease by this amount. If clocks drift further apart, a read can return stale data. Use a fifth of
    /// the minimum election timeout, because time synchronisation on Linux can speed up or slow down a clock by up to
    /// 10 %. The range is 1 ms to the minimum election timeout minus 20 ms. The value is rounded up to a multiple of
    /// 10 ms. Use lease reads on all nodes or on none, and the same election timeout on all nodes.
    ///
    /// **Do not use it on virtual machines that can be paused** by a snapshot, a live migration or an operator. The
    /// clock of a paused machine stops, so a leader might keep using an expired lease. No value of `max_clock_drift`
    /// prevents this. See `docs/operations.md`.
    #[must_use]
    pub fn lease_reads(mut self, max_clock_drift: impl Into<Option<Duration>>) -> Self {
        self.lease_reads = max_clock_drift.into();
        self
    }

    /// Sets how many bytes of committed entries this node keeps in memory until they are applied. Entries beyond this
    /// limit are read back from disk when they are needed. While a leader is at this limit, it refuses proposals with
    /// [`ProposeError::Busy`](crate::ProposeError::Busy). The default is 64 MiB, the range
    /// [`max_command_bytes`](Self::max_command_bytes) to 1 TiB.
    #[must_use]
    pub fn max_unapplied_bytes(mut self, bytes: usize) -> Self {
        self.max_unapplied_bytes = bytes;
        self
    }

    /// Limits the total rate at which this node sends snapshots to other nodes, in bytes per second. The default is
    /// 32 MiB, the range 64 KiB to 1 TiB; a value below 128 KiB is treated as 128 KiB. `None` removes the limit, but
    /// then a transfer can slow down commits, which need the same disks and processors.
    ///
    /// During a transfer, the log keeps the entries that the receiver needs afterwards, up to one million. If the
    /// receiver needs more, it has to receive another snapshot. Raise the rate in this case.
    #[must_use]
    pub fn max_snapshot_bytes_per_second(mut self, bytes: impl Into<Option<u64>>) -> Self {
        self.max_snapshot_bytes_per_second = bytes.into();
        self
    }

    /// Encrypts all connections between nodes with mutual TLS. The parameters are PEM files: the trusted CAs, the
    /// certificate of this node with its chain, and the unencrypted private key of that certificate. Use TLS on all
    /// nodes or on none.
    ///
    /// The certificate must be valid for both server and client authentication, and contain the DNS name `node-<id>` or
    /// the one set with [`tls_name`](Self::tls_name) or [`own_tls_name`](Self::own_tls_name). If a file cannot be used,
    /// or every user of the host can access the key, the node does not start
    /// ([`StartError::Tls`](crate::StartError::Tls)).
    ///
    /// While the node runs, changed files are loaded within seconds and apply to new connections. Existing ones end
    /// only if the CA of the other node was removed from the CA file. If a changed file is invalid, the node logs an
    /// error and continues with the previous one.
    #[must_use]
    pub fn tls(
        mut self,
        ca: impl Into<PathBuf>,
        cert: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.tls = TlsPaths {
            ca: Some(ca.into()),
            cert: Some(cert.into()),
            key: Some(key.into()),
        };
        self
    }

    /// Sets the DNS name in the certificate of `node`, if it is not `node-<id>`. Set the same names on every node.
    #[must_use]
    pub fn tls_name(mut self, node: NodeId, name: impl Into<String>) -> Self {
        self.tls_names.insert(node, name.into());
        self
    }

    /// Allows this node to listen without TLS on an address that other hosts can reach. Without this setting, the node
    /// does not start on such an address ([`StartError::Insecure`](crate::StartError::Insecure)).
    ///
    /// Anyone who can reach the port can then read all data and impersonate any node. Use this only in a network where
    /// everyone is trusted.
    #[must_use]
    pub fn insecure(mut self) -> Self {
        self.insecure = true;
        self
    }

    /// Sets the DNS name in the certificate of this node, for a node that creates or joins a cluster. The default is
    /// `node-<id>`: without this setting, you need a certificate for the id that the cluster will assign, which is the
    /// next free one.
    #[must_use]
    pub fn own_tls_name(mut self, name: impl Into<String>) -> Self {
        self.own_tls_name = Some(name.into());
        self
    }

    /// Sets whether a node that [joins](crate::RaftActor::join) remains a learner, which receives the log and does not
    /// vote. Off by default: the leader then promotes the node to a voter as soon as this lets the cluster tolerate
    /// more failures. To make a permanent learner a voter, use [`promote`](crate::ChangeMembership::promote).
    ///
    /// If a member adds the node with [`Invite`](crate::Invite), the options of `Invite` apply instead of this setting.
    #[must_use]
    pub fn learner(mut self, on: bool) -> Self {
        self.learner = on;
        self
    }

    /// Makes a node that [joins](crate::RaftActor::join) replace the member `node`, which is removed in the same step.
    /// Use it if `node` has failed permanently. If `node` is still running, the join is refused
    /// ([`Refusal::Alive`](crate::Refusal::Alive)).
    ///
    /// You do not need this setting if the new node has the failed node's address (without TLS) or the failed node's
    /// [`own_tls_name`](Self::own_tls_name) (with TLS). If a member adds the node with [`Invite`](crate::Invite), the
    /// options of `Invite` apply instead.
    #[must_use]
    pub fn replacing(mut self, node: NodeId) -> Self {
        self.replacing = Some(node);
        self
    }

    /// Sets whether new nodes can join the cluster while this node is the leader. On by default. If it is off, they are
    /// refused with [`Refusal::NoJoins`](crate::Refusal::NoJoins). Without TLS, anyone who can reach the port can join.
    ///
    /// The setting does not affect nodes that have already joined.
    #[must_use]
    pub fn accept_joins(mut self, on: bool) -> Self {
        self.accept_joins = on;
        self
    }

    /// Sets how long [`join`](crate::RaftActor::join) tries before it returns
    /// [`JoinError::TimedOut`](crate::JoinError::TimedOut). The default is 60 s, the range 1 s to 1 day.
    #[must_use]
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.join_timeout = timeout;
        self
    }

    /// Sets how long this node, as the leader, waits for a new member to connect for the first time. After that it
    /// removes the member, because its start has probably failed. The default is 10 minutes, the range 1 s to 30 days.
    ///
    /// Learners that have connected before are removed only if more than eight of them have been offline for this long.
    /// The leader then keeps eight. It never removes [permanent learners](Self::learner).
    #[must_use]
    pub fn pending_member_timeout(mut self, timeout: Duration) -> Self {
        self.pending_member_timeout = timeout;
        self
    }

    /// Sets whether this node, as the leader, switches the cluster to a newer version as soon as all members support
    /// it. This applies to the version of the state machine
    /// ([`supported_version`](crate::StateMachine::supported_version)) and to the [library
    /// version](crate::VersionStatus::library). On by default.
    ///
    /// After the switch, no node can be rolled back to the older program. To choose the time yourself, start the new
    /// program on every node with this setting off. Later, call [`Raft::allow_upgrade`](crate::Raft::allow_upgrade) on
    /// every node, or restart the nodes with the setting on.
    #[must_use]
    pub fn automatic_upgrade(mut self, on: bool) -> Self {
        self.automatic_upgrade = on;
        self
    }

    /// For tests of this library: sets a function that is called at each step of joining and leaving.
    #[doc(hidden)]
    #[must_use]
    pub fn at_step(mut self, called: fn(Step)) -> Self {
        self.steps = Steps(Some(called));
        self
    }

    /// Returns the TLS files, if TLS is configured, and the names of the nodes.
    ///
    /// # Errors
    /// Only some of the three files are configured, a name is not a DNS name, or two nodes have the same name.
    pub(crate) fn checked_tls(&self) -> Result<Option<Secured>, ConfigError> {
        let mut names = BTreeMap::new();
        for (node, name) in &self.tls_names {
            let name = TlsName::new(name.clone()).map_err(|_| ConfigError::TlsName {
                id: *node,
                name: name.clone(),
            })?;
            names.insert(*node, name);
        }
        // If two nodes have the same name, a certificate with this name fits both.
        let mut all = names.clone();
        for (id, _) in &self.peers {
            all.entry(*id).or_insert_with(|| TlsName::of(*id));
        }
        for (first, name) in &names {
            let twice = all
                .iter()
                .find(|(id, other)| *id != first && *other == name);
            if let Some((second, _)) = twice {
                return Err(ConfigError::TlsNameTwice {
                    first: *first,
                    second: *second,
                    name: self.tls_names[first].clone(),
                });
            }
        }
        let TlsPaths { ca, cert, key } = &self.tls;
        let given = [("tls_ca", ca), ("tls_cert", cert), ("tls_key", key)];
        match (ca, cert, key) {
            (Some(ca), Some(cert), Some(key)) => {
                let (ca, cert, key) = (ca.clone(), cert.clone(), key.clone());
                Ok(Some((TlsFiles { ca, cert, key }, names)))
            }
            (None, None, None) => Ok(None),
            _ => {
                let name = |there| {
                    let found = given.iter().find(|(_, path)| path.is_some() == there);
                    found.map_or("", |(name, _)| *name)
                };
                Err(ConfigError::TlsIncomplete {
                    given: name(true),
                    missing: name(false),
                })
            }
        }
    }

    /// The address that this node announces to other nodes.
    pub(crate) fn own_address(&self) -> Option<String> {
        let listed = || {
            let own = self.peers.iter().find(|(id, _)| Some(*id) == self.id);
            own.map(|(_, address)| address.clone())
        };
        let said = self.advertise.clone().or_else(|| self.at.clone());
        said.or_else(listed)
    }

    /// The maximum length of a frame between peers. A batch of entries can exceed its limit by one command.
    pub(crate) fn frame_len_max(&self, append_bytes_max: usize) -> usize {
        append_bytes_max + self.max_command_bytes + FRAME_MARGIN_BYTES
    }

    /// Returns the configuration of `raft-core`, as far as it follows from these settings. The node sets the rest.
    pub(crate) fn core(
        &self,
        id: NodeId,
        voters: impl IntoIterator<Item = NodeId>,
    ) -> raft_core::Config {
        let mut core = raft_core::Config::new(id, voters);
        core.heartbeat_ticks = Self::ticks(self.heartbeat_interval);
        core.election_timeout_ticks_min = Self::ticks(self.election_timeout_min);
        core.election_timeout_ticks_max = Self::ticks(self.election_timeout_max);
        core.alone_ticks = Self::ticks(wait_alone(self.election_timeout_max));
        // The drift is rounded up, and everything else down, because a lease must not be longer than intended.
        core.lease_drift_ticks = self.lease_reads.map(|drift| {
            u32::try_from(drift.as_nanos().div_ceil(TICK.as_nanos())).unwrap_or(u32::MAX)
        });
        let margin = self.snapshots.margin_entries;
        core.compaction_margin_entries = margin;
        core.compaction_hold_entries_max = core.compaction_hold_entries_max.max(margin);
        core
    }

    /// `duration` in ticks, at least one.
    pub(crate) fn ticks(duration: Duration) -> u32 {
        u32::try_from((duration.as_millis() / TICK.as_millis()).max(1)).unwrap_or(u32::MAX)
    }
}

/// How long the only voter waits in addition to its election timeout. `max` is the longest election timeout.
fn wait_alone(max: Duration) -> Duration {
    max.clamp(Duration::from_secs(1), Duration::from_secs(5))
}
