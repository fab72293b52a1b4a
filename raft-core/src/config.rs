//! The settings of a node.

use bytes::Bytes;

use crate::NodeId;
use crate::membership::{ChangeError, Configuration};

/// The settings of a [`Raft`](crate::Raft).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// The id of this node.
    pub id: NodeId,
    /// The members of the cluster, as long as neither the log nor a snapshot contains a configuration. Leave it empty
    /// for a node that joins an existing cluster. Such a node waits until a leader contacts it.
    pub initial: Configuration,
    /// The number of ticks between two heartbeats of a leader. At least 1.
    pub heartbeat_ticks: u32,
    /// The minimum election timeout in ticks. It must be higher than `heartbeat_ticks`.
    pub election_timeout_ticks_min: u32,
    /// The maximum election timeout in ticks. It must be higher than the minimum. Whenever a node resets its election
    /// timer, it picks a random timeout between the minimum and the maximum (paper §5.2).
    pub election_timeout_ticks_max: u32,
    /// The number of ticks added to the first election timeout if the log lists this node as the only voter. The delay
    /// is doubled if the log also lists learners. The log may be an outdated copy, and the delay lets members that
    /// joined later contact the node before it forms a second cluster. [`Config::new`] sets this to 0.
    pub alone_ticks: u32,
    /// The maximum number of entries in an `AppendEntries`. At least 1.
    pub append_entries_max: usize,
    /// The size limit of the entries in an `AppendEntries`, in bytes. The entry that reaches the limit is included.
    pub append_bytes_max: usize,
    /// An additional size limit, in bytes, for an `AppendEntries` that starts at or before the first uncommitted entry.
    /// Followers are idle in that situation, and a smaller message lets them start writing sooner.
    pub append_bytes_idle_max: usize,
    /// The maximum number of unanswered `AppendEntries` for each follower. At least 1.
    pub inflight_max: usize,
    /// The limit on unacknowledged bytes per follower. The message that reaches the limit is still sent.
    pub inflight_bytes_max: usize,
    /// The limit for uncommitted entries, in bytes. When it is reached, the leader rejects proposals with
    /// [`Rejection::Busy`](crate::Rejection::Busy). Entries of earlier terms count only if they are in memory.
    pub uncommitted_bytes_max: usize,
    /// The maximum number of waiting reads. When it is reached, further reads are rejected with
    /// [`Rejection::Busy`](crate::Rejection::Busy). A follower's request for a batch of reads counts as one read. At
    /// least 1.
    pub reads_max: usize,
    /// How many entries before a snapshot the log keeps, so that a follower that is slightly behind needs no snapshot.
    pub compaction_margin_entries: u64,
    /// The maximum number of entries before a snapshot that the leader keeps for reachable followers, if a follower
    /// still needs those entries or is receiving a snapshot.
    pub compaction_hold_entries_max: u64,
    /// Enables leader leases. The value is the maximum drift between the clocks of two nodes during one election
    /// timeout, in ticks. A lease lasts for the minimum election timeout, minus this drift, minus one tick for clock
    /// resolution. All nodes need the same minimum election timeout, and leases must be enabled on all nodes or on
    /// none, because no node may help to elect a new leader during a lease.
    pub lease_drift_ticks: Option<u32>,
    /// The limit for entries that are kept in memory for followers, in bytes. Entries that are not yet durable or not
    /// yet committed are always kept.
    pub tail_bytes_max: usize,
    /// The data of the first log entry, if this node becomes the leader with an empty log.
    pub birth: Option<Bytes>,
    /// The seed of the random election timeouts. It must be different on each node.
    pub seed: u64,
    /// The number of times this node has been started, including this time. It must differ after each restart, because
    /// it is part of the ids of read requests. Otherwise, a response from before the restart could be mistaken for a
    /// current one, and a read could miss acknowledged writes. [`Config::new`] sets this to 1, so a restarted node
    /// needs a higher value.
    pub start: u64,
}

impl Config {
    /// Creates settings for a tick of 10 ms: a heartbeat every 100 ms, and an election timeout between 500 and 1,000
    /// ms.
    #[must_use]
    pub fn new(id: NodeId, voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            id,
            initial: Configuration::of(voters),
            heartbeat_ticks: 10,
            election_timeout_ticks_min: 50,
            election_timeout_ticks_max: 100,
            alone_ticks: 0,
            append_entries_max: 2_048,
            append_bytes_max: 512 << 10,
            append_bytes_idle_max: 160 << 10,
            inflight_max: 64,
            inflight_bytes_max: 4 << 20,
            uncommitted_bytes_max: 64 << 20,
            reads_max: 10_000,
            compaction_margin_entries: 10_000,
            compaction_hold_entries_max: 1_000_000,
            lease_drift_ticks: None,
            tail_bytes_max: 16 << 20,
            birth: None,
            seed: id.0,
            start: 1,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let range = |what, value: u64, min: u64| {
            if value < min {
                Err(ConfigError::TooSmall { what, value, min })
            } else {
                Ok(())
            }
        };

        if self.id.0 == 0 {
            return Err(ConfigError::NodeIdZero);
        }
        if let Some(error) = self.initial.validate() {
            return Err(ConfigError::Members(error));
        }

        if let Some(drift) = self.lease_drift_ticks
            && drift.saturating_add(1) >= self.election_timeout_ticks_min
        {
            return Err(ConfigError::NoLease {
                drift,
                election_timeout: self.election_timeout_ticks_min,
            });
        }

        range("heartbeat_ticks", self.heartbeat_ticks.into(), 1)?;
        range(
            "election_timeout_ticks_min",
            self.election_timeout_ticks_min.into(),
            u64::from(self.heartbeat_ticks) + 1,
        )?;
        range(
            "election_timeout_ticks_max",
            self.election_timeout_ticks_max.into(),
            u64::from(self.election_timeout_ticks_min) + 1,
        )?;

        range("reads_max", self.reads_max as u64, 1)?;
        range("append_entries_max", self.append_entries_max as u64, 1)?;
        range("append_bytes_max", self.append_bytes_max as u64, 1)?;
        range(
            "append_bytes_idle_max",
            self.append_bytes_idle_max as u64,
            1,
        )?;
        range("inflight_max", self.inflight_max as u64, 1)?;
        range("inflight_bytes_max", self.inflight_bytes_max as u64, 1)?;
        range(
            "uncommitted_bytes_max",
            self.uncommitted_bytes_max as u64,
            1,
        )
    }
}

/// Why a [`Raft`](crate::Raft) cannot be created: its [`Config`] or the recovered log is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ConfigError {
    /// The id of the node is 0. Ids start at 1.
    #[error("0 is not a valid node id: ids start at 1")]
    NodeIdZero,
    /// The initial members are not a valid configuration.
    #[error("the initial configuration is invalid: {0}")]
    Members(ChangeError),
    /// The clock drift is so high that no time is left for a lease.
    #[error(
        "a clock drift of {drift} ticks leaves no time for a lease: the election timeout has {election_timeout} ticks"
    )]
    NoLease {
        /// The configured maximum clock drift between two nodes, in ticks.
        drift: u32,
        /// The minimum election timeout, in ticks.
        election_timeout: u32,
    },
    /// A setting is below its minimum.
    #[error("{what} is {value}, but must be at least {min}")]
    TooSmall {
        /// The name of the setting.
        what: &'static str,
        /// The configured value.
        value: u64,
        /// The lowest valid value of the setting.
        min: u64,
    },
    /// The recovered log is inconsistent. The string describes the problem.
    #[error("the recovered log is invalid: {0}")]
    Recovered(String),
}
