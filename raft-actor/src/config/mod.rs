//! The configuration of a node, with defaults for production.
//!
//! `settings.rs` has the table from which [`Config`], its ranges and the flags are generated. `methods` has the public
//! methods, and `check.rs` validates a configuration. `args.rs` (feature `cli`) reads the settings from flags,
//! environment variables and a file.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;
use raft_net::{ClusterSecret, TlsFiles, TlsName};
use raft_storage::{MemoryDisk, OpenError, OpenedStore};

use crate::Step;
use crate::config::step::StepHook;
use crate::settings::ConfigError;

#[cfg(feature = "cli")]
pub(crate) mod args;
pub(crate) mod check;
mod methods;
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
/// use raft_actor::{Config, SnapshotPolicy};
///
/// // For a small state with few commands: every 1,000 commands, whatever their size.
/// let snapshots = SnapshotPolicy { every_entries: 1_000, every_bytes: 0, ..SnapshotPolicy::default() };
/// # let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
/// let config = Config::at(nodes[0]).cluster(nodes).data_dir("data/1").snapshots(snapshots);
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
    /// If both thresholds are off, the node takes snapshots only on request ([`TakeSnapshot`](crate::messages::TakeSnapshot)),
    /// and the log grows until then.
    pub every_bytes: u64,
    /// How many of the entries that the latest snapshot covers stay in the log. A node that was offline for a short
    /// time receives these entries instead of the whole snapshot. The default is 10,000. They are also limited to
    /// about a quarter of `every_bytes`, or 64 MiB if that is more, unless you set [`Config::snapshot_margin_bytes`].
    /// The entries of the last two days stay too, unless you change [`Config::keep_log`].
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

/// The value of [`Config::max_snapshot_bytes_per_second`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackgroundRate {
    /// There is a limit only while the cluster has clients.
    Auto,
    /// In bytes per second.
    Limited(u64),
    Unlimited,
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
/// The longest time that a proposal may wait for its outcome.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_hours(24);

impl Config {
    /// Keeps a new cluster at library version 0 until an upgrade is allowed, to test the rules of that version.
    #[doc(hidden)]
    #[must_use]
    pub fn as_first_release(self) -> Self {
        self.at_library_version(0)
    }

    /// Like [`as_first_release`](Self::as_first_release), for any library version.
    #[doc(hidden)]
    #[must_use]
    pub fn at_library_version(mut self, version: u32) -> Self {
        self.first_library_version = version;
        self.automatic_upgrade(false)
    }

    /// For tests of this library on a busy machine: lets a stop wait at least this long for the state machine, and as long
    /// for the subscribers.
    #[doc(hidden)]
    #[must_use]
    pub fn min_stop_timeout(mut self, timeout: Duration) -> Self {
        self.min_stop_timeout = timeout;
        self
    }

    /// For tests of this library, which run many nodes on few cores: sets how often an idle node wakes up. Its timeouts
    /// keep their length, but expire up to `interval` late. That must be shorter than the heartbeat interval.
    #[doc(hidden)]
    #[must_use]
    pub fn wake_interval(mut self, interval: Duration) -> Self {
        self.wake_interval = interval;
        self
    }

    /// With leases, an event counts as at most one tick, so the node must wake up for each.
    pub(crate) fn timer_interval(&self) -> Duration {
        if self.lease_reads.is_some() {
            TICK
        } else {
            self.wake_interval
        }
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

    /// Makes the paths absolute, so that the node keeps its files if the program changes its working directory. Links are
    /// not resolved, because Kubernetes replaces a file by changing a link.
    pub(crate) fn make_paths_absolute(&mut self) {
        // A user can have a working directory without the permission to enter its parents.
        if let Store::Folder(dir) = &mut self.store
            && std::env::current_dir().is_ok_and(|current| current.exists())
            && let Ok(absolute) = std::path::absolute(&dir)
        {
            *dir = absolute;
        }

        let secret_file = match &mut self.cluster_secret {
            Some(ClusterSecret::File(path)) => Some(path),
            _ => None,
        };
        let files = [
            secret_file,
            self.tls_ca.as_mut(),
            self.tls_cert.as_mut(),
            self.tls_key.as_mut(),
            self.first_state.as_mut(),
        ];
        for file in files.into_iter().flatten() {
            *file = raft_net::absolute_if_exists(file);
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
