//! The configuration of a node, with defaults for production.
//!
//! `settings.rs` has the table from which [`Config`], its ranges and the flags are generated. `check.rs` validates a
//! configuration. `args.rs` (feature `cli`) reads the settings from flags, environment variables and a file.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use actix::ArbiterHandle;
use raft_core::NodeId;
use raft_net::{TlsFiles, TlsName};
use raft_storage::{MemoryDisk, OpenError, OpenedStore};

use crate::config::step::StepHook;
use crate::{ConfigError, Step};

#[cfg(feature = "cli")]
pub(crate) mod args;
pub(crate) mod check;
mod settings;
pub(crate) mod step;
#[cfg(feature = "cli")]
mod text;
pub(crate) mod wording;

pub use settings::Config;

/// When a node with a state machine takes snapshots, and how many older entries its log keeps. The node takes a
/// snapshot when it reaches one of the two thresholds, [`every_entries`](Self::every_entries) or
/// [`every_bytes`](Self::every_bytes). Each node lowers both thresholds by up to a quarter, depending on its id, so
/// that the nodes take their snapshots at different times. If the last snapshot was larger than 16 MiB, the log must
/// also grow by about the size of that snapshot before the node takes the next one.
///
/// With a [`DiskStateMachine`](crate::DiskStateMachine), these snapshots are checkpoints, which do not copy the
/// database. The log then keeps 100 times [`margin_entries`](Self::margin_entries), and the default limit on the size
/// of these entries is 16 times as high.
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
    /// about a quarter of `every_bytes`, or 64 MiB if that is more, unless you set [`Config::snapshot_margin_bytes`].
    ///
    /// A leader also keeps the entries that a connected follower still needs. Their size is limited to 16 times the
    /// default size limit above, or to three times the size of the snapshot if that is more.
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

/// How [`RaftActor::start`](crate::RaftActor::start) starts a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// With the list of peers, or as the member that the data folder belongs to.
    Spawn,
    Lead,
    Join(Vec<String>),
    /// From the addresses of [`Config::cluster`].
    List(Vec<String>),
}

/// Where a node keeps its log.
#[derive(Clone)]
pub(crate) enum Store {
    /// No store is configured.
    NotConfigured,
    /// A data folder.
    Folder(PathBuf),
    /// A simulated disk in memory, for tests.
    Memory(MemoryDisk),
    /// A store that the application implements. `AssertUnwindSafe` keeps `Config` unwind safe.
    Custom(Arc<AssertUnwindSafe<Box<OpenStoreFn>>>),
}

type OpenStoreFn = dyn Fn(Option<NodeId>) -> Result<OpenedStore, OpenError> + Send + Sync;

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NotConfigured => f.write_str("Missing"),
            Self::Folder(dir) => f.debug_tuple("Folder").field(dir).finish(),
            Self::Memory(_) => f.write_str("Memory"),
            Self::Custom(_) => f.write_str("Custom"),
        }
    }
}

/// The TLS files, and the certificate names of the nodes that do not use the default `node-<id>`.
type TlsSettings = (TlsFiles, BTreeMap<NodeId, TlsName>);

/// The interval at which a node checks its timeouts. Timeouts are multiples of this interval.
pub(crate) const TICK: Duration = Duration::from_millis(10);

/// The number of bytes that a network frame reserves for headers, in addition to a batch of entries.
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

    /// Keeps this node from switching the cluster to newer versions until you call
    /// [`Raft::release_upgrade`](crate::Raft::release_upgrade). Do that when the migrations at the start have succeeded:
    /// if they fail, the old release can then still run. A new cluster does not wait. `Service::migrate` does both.
    #[must_use]
    pub fn hold_upgrade(mut self) -> Self {
        self.holds_upgrade = true;
        self
    }

    /// Keeps a new cluster at library version 0 until an upgrade is allowed, to test the rules of that version.
    #[doc(hidden)]
    #[must_use]
    pub fn as_first_release(mut self) -> Self {
        self.starts_with_timers = false;
        self.automatic_upgrade(false)
    }

    /// Creates the configuration of a node that starts from a [list of addresses](Self::cluster), or with
    /// [`lead`](crate::RaftActor::lead) or [`join`](crate::RaftActor::join). The cluster assigns the node's id. If the
    /// data folder already belongs to a member of a cluster, the node continues as this member.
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

    /// Sets the addresses (`host:port`) of the cluster's nodes, 1 to 64 of them. Use the same list on every node, in any
    /// order, and write the node's own address as in [`at`](Self::at). [`Raft::start`](crate::Raft::start) and
    /// [`RaftActor::start`](crate::RaftActor::start) then serve a first start, a restart and a lost data folder:
    ///
    /// - A node with data continues.
    /// - A node without data joins if a listed node belongs to a cluster. It gets a new id, and replaces the silent
    ///   member with its address. A node that is not listed can only join.
    /// - If all listed nodes are running, have no data, and have the same list and [name](Self::cluster_name), they
    ///   create a cluster. Each node first listens for 1.5 s. Once a member of an existing cluster has tried to connect
    ///   to a node, that node creates no cluster.
    /// - Otherwise, the node waits.
    ///
    /// So there is no second cluster while one listed node keeps its folder. **If all listed nodes lose their folders,
    /// they found a new, empty cluster**, unless a member that is not listed is running and reaches one of them.
    ///
    /// With TLS, each listed node needs an [`own_tls_name`](Self::own_tls_name), by which the cluster recognises it
    /// after the loss of its folder. `lead` and `join` ignore this list.
    ///
    /// ```no_run
    /// # use raft_actor::{Config, Raft};
    /// # futures_executor::block_on(async {
    /// let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
    /// let raft = Raft::start(Config::at(nodes[1]).cluster(nodes).data_dir("data/b")).await?;
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    #[must_use]
    pub fn cluster<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        // A trailing separator in a list results in an empty address.
        let addresses = addresses
            .into_iter()
            .map(Into::into)
            .filter(|at: &String| !at.is_empty())
            .collect();
        self.start_mode = StartMode::List(addresses);
        self
    }

    /// Makes `start` act as [`lead`](crate::RaftActor::lead), like `--cluster-start lead`. A program can use this as a
    /// default that its settings override.
    #[must_use]
    pub fn lead(mut self) -> Self {
        self.start_mode = StartMode::Lead;
        self
    }

    /// Makes `start` act as [`join`](crate::RaftActor::join), like `--cluster-start join=…`: a node without data joins
    /// the cluster of the members at `addresses` (`host:port`), and never creates one. Without any address, it waits
    /// for an [invitation](crate::Raft::add).
    #[must_use]
    pub fn join<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        self.start_mode = StartMode::Join(addresses.into_iter().map(Into::into).collect());
        self
    }

    /// Sets a label that this node has from its start; see [`Raft::set_label`](crate::Raft::set_label).
    #[must_use]
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        crate::message::labels::set(&mut self.labels, name.into(), value.into());
        self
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

    /// Runs the node on the thread that starts it, instead of a thread of its own. This is useful only for applications
    /// with actix actors: [`Raft`](crate::Raft) never runs the node on the caller's thread.
    ///
    /// Callers and subscribers on the node's thread do not have to wake another thread, which makes commits faster. But
    /// code that blocks this thread also keeps the node from answering its peers, so use this only in applications that
    /// do not block.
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

    /// Sets when snapshots are taken, and how many of the entries that a snapshot covers stay in the log. This is for
    /// nodes with a state machine; for others, use [`retention`](Self::retention).
    #[must_use]
    pub fn snapshots(mut self, snapshots: SnapshotPolicy) -> Self {
        self.snapshots = snapshots;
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
    ///
    /// The expiry of the CA itself only causes a [warning](crate::HealthWarning::CertificateExpires). Certificates cannot
    /// be revoked: whoever has the key of a removed node can still connect, and can join under a new id, until you replace
    /// the CA.
    #[must_use]
    pub fn tls(
        mut self,
        ca: impl Into<PathBuf>,
        cert: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.tls_ca = Some(ca.into());
        self.tls_cert = Some(cert.into());
        self.tls_key = Some(key.into());
        self
    }

    /// Sets the DNS name in the certificate of `node`, if it is not `node-<id>`. Set the same names on every node.
    #[must_use]
    pub fn tls_name(mut self, node: NodeId, name: impl Into<String>) -> Self {
        self.tls_names.insert(node, name.into());
        self
    }

    /// For tests of this library: sets a function that is called at each step of joining and leaving.
    #[doc(hidden)]
    #[must_use]
    pub fn at_step(mut self, called: fn(Step)) -> Self {
        self.steps = StepHook(Some(called));
        self
    }

    /// For tests of this library: sets for how long a node with a database keeps a full snapshot after its last use.
    #[doc(hidden)]
    #[must_use]
    pub fn snapshot_pause(mut self, pause: Duration) -> Self {
        self.snapshot_pause = pause;
        self
    }

    pub(crate) fn data_folder(&self) -> Option<&Path> {
        match &self.store {
            Store::Folder(dir) => Some(dir),
            _ => None,
        }
    }

    /// Returns the TLS files, if TLS is configured, and the names of the nodes.
    ///
    /// # Errors
    /// Only some of the three files are configured, a name is not a DNS name, or two nodes have the same name.
    pub(crate) fn validate_tls(&self) -> Result<Option<TlsSettings>, ConfigError> {
        let mut names = BTreeMap::new();
        for (node, name) in &self.tls_names {
            let name = TlsName::new(name.clone()).map_err(|_| ConfigError::TlsName {
                id: *node,
                name: name.clone(),
            })?;
            names.insert(*node, name);
        }

        // If two nodes had the same name, either node could use its certificate to impersonate the other.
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

        if let Some(ca) = &self.tls_ca
            && let Some(cert) = &self.tls_cert
            && let Some(key) = &self.tls_key
        {
            let files = TlsFiles {
                ca: ca.clone(),
                cert: cert.clone(),
                key: key.clone(),
            };
            return Ok(Some((files, names)));
        }

        let settings = [
            ("tls_ca", &self.tls_ca),
            ("tls_cert", &self.tls_cert),
            ("tls_key", &self.tls_key),
        ];
        if let Some(&(given, _)) = settings.iter().find(|(_, path)| path.is_some())
            && let Some(&(missing, _)) = settings.iter().find(|(_, path)| path.is_none())
        {
            return Err(ConfigError::TlsIncomplete { given, missing });
        }
        Ok(None)
    }

    /// The address that this node announces to other nodes.
    pub(crate) fn advertised_address(&self) -> Option<String> {
        if let Some(address) = self.advertise.as_ref().or(self.at.as_ref()) {
            return Some(address.clone());
        }

        self.peers
            .iter()
            .find(|(id, _)| Some(*id) == self.id)
            .map(|(_, address)| address.clone())
    }

    /// The maximum length of a frame between peers, in bytes. It allows for a batch of entries that exceeds the batch
    /// size limit by one command.
    pub(crate) fn max_frame_bytes(&self, append_bytes_max: usize) -> usize {
        append_bytes_max + self.max_command_bytes + FRAME_MARGIN_BYTES
    }

    /// Converts these settings to a configuration of `raft-core`. The caller sets the fields that depend on the node.
    pub(crate) fn to_core_config(
        &self,
        id: NodeId,
        voters: impl IntoIterator<Item = NodeId>,
    ) -> raft_core::Config {
        let mut core = raft_core::Config::new(id, voters);
        core.heartbeat_ticks = Self::duration_to_ticks(self.heartbeat_interval);
        core.election_timeout_ticks_min = Self::duration_to_ticks(self.election_timeout_min);
        core.election_timeout_ticks_max = Self::duration_to_ticks(self.election_timeout_max);
        core.alone_ticks = Self::duration_to_ticks(sole_voter_delay(self.election_timeout_max));
        // The clock drift is rounded up to whole ticks and all other durations are rounded down, so that a lease is
        // never longer than intended.
        core.lease_drift_ticks = self.lease_reads.map(|drift| {
            u32::try_from(drift.as_nanos().div_ceil(TICK.as_nanos())).unwrap_or(u32::MAX)
        });
        core.compaction_margin_entries = self.snapshots.margin_entries;
        core
    }

    /// The highest clock drift that leaves time for a lease. `raft-core` counts in ticks: one tick is lost to the
    /// resolution of its clock, and the lease must last at least one tick.
    fn max_clock_drift(&self) -> Duration {
        TICK * Self::duration_to_ticks(self.election_timeout_min).saturating_sub(2)
    }

    /// Converts `duration` to ticks. The result is rounded down, and is at least 1.
    pub(crate) fn duration_to_ticks(duration: Duration) -> u32 {
        u32::try_from((duration.as_millis() / TICK.as_millis()).max(1)).unwrap_or(u32::MAX)
    }
}

/// The extra delay before the sole voter of a cluster starts an election. `max` is the longest election timeout.
fn sole_voter_delay(max: Duration) -> Duration {
    max.clamp(Duration::from_secs(1), Duration::from_secs(5))
}
