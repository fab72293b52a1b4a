//! The status of a node and the members of its cluster.

use raft_core::membership::Configuration;
use raft_core::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Role, Term};
use raft_core::{PeerState, PeerStatus};
use raft_net::PeerStats;
use serde::{Deserialize, Serialize};

use crate::NodeFailure;

/// The response to [`GetStatus`](crate::messages::GetStatus): what a node knows about itself and its cluster.
///
/// As long as the node waits for a new cluster to start, and after it has failed, the role is follower, the
/// configuration is empty, and the term and all indexes except [`applied`](NodeStatus::applied) are 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The id of this node, either configured or assigned by the cluster.
    pub id: NodeId,
    /// The random id of the node's data folder.
    pub incarnation: Incarnation,
    /// The random id of the cluster. It is `None` in a new cluster until this node knows that the first log entry is
    /// committed.
    pub cluster: Option<ClusterId>,
    /// Whether the node takes part in the cluster, and if not, why.
    pub phase: Phase,
    /// The role of the node in the current term.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The current leader, or `None` if this node does not know one.
    pub leader: Option<NodeId>,
    /// The index of the last log entry that this node knows to be committed.
    pub commit: LogIndex,
    /// The index of the last log entry that this node has applied.
    pub applied: LogIndex,
    /// The number of committed entries that this node has not applied yet. It stays small unless commands are committed
    /// faster than the state machine applies them.
    pub unapplied: u64,
    /// The index of the last entry of this node's log that is synced to disk.
    pub durable: LogIndex,
    /// The last entry of this node's log.
    pub last: LogId,
    /// The index of the last entry that was removed from the start of the log, or 0 if the log is complete. The log
    /// contains the entries after this index.
    pub log_start: LogIndex,
    /// The index of the last entry that is covered by the latest snapshot of this node, or 0 if there is no snapshot.
    pub snapshot: LogIndex,
    /// The latest configuration of members in this node's log. It is in effect even before it is committed.
    pub configuration: Configuration,
    /// The members of the cluster, and other nodes that are connected to this one, in the order of their ids.
    pub members: Vec<MemberStatus>,
    /// How many voters can fail. It is `None` if this node is not the leader, and can be `None` for two election
    /// timeouts after its election.
    pub tolerance: Option<FailureTolerance>,
    /// The number of proposals from this node's own process that are waiting for their outcome.
    pub proposals_waiting: usize,
}

impl Default for NodeStatus {
    /// Returns the status of a node without an id that has not started yet. A test can then set the fields that it needs.
    fn default() -> Self {
        Self {
            id: NodeId::default(),
            incarnation: Incarnation(0),
            cluster: None,
            phase: Phase::default(),
            role: Role::default(),
            term: Term::default(),
            leader: None,
            commit: LogIndex::ZERO,
            applied: LogIndex::ZERO,
            unapplied: 0,
            durable: LogIndex::ZERO,
            last: LogId::default(),
            log_start: LogIndex::ZERO,
            snapshot: LogIndex::ZERO,
            configuration: Configuration::default(),
            members: Vec::new(),
            tolerance: None,
            proposals_waiting: 0,
        }
    }
}

/// Whether a node takes part in its cluster, and if not, why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Phase {
    /// The cluster is new and has not started, because this node has not reached all listed nodes yet. Until then, the
    /// node does not vote and acknowledges nothing.
    Forming {
        /// The nodes that have not answered, each with the result of the last attempt to connect to it.
        waiting_for: Vec<(NodeId, String)>,
    },
    /// The node is running normally as a member of the cluster.
    Running,
    /// The node still takes part in the cluster, but refuses new proposals: [`Leave`](crate::members::Leave) was requested, and
    /// the removal is not committed yet.
    Leaving,
    /// The node has received [`Shutdown`](crate::Shutdown) or has left the cluster, and refuses new proposals.
    ShuttingDown,
    /// The node has failed for the given reason, and no longer takes part in the cluster.
    Failed(NodeFailure),
}

impl Default for Phase {
    /// Returns the phase of a node that has not started yet.
    fn default() -> Self {
        Self::Forming {
            waiting_for: Vec::new(),
        }
    }
}

/// The status of one member of the cluster, as seen by one node. In the descriptions, "this node" is the node that
/// returns the status; in [`Members`], it is the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The id of the member. The cluster never gives it to another node.
    pub id: NodeId,
    /// The address at which this node last reached the member, or is trying to reach it.
    pub address: String,
    /// Whether this node has a connection to the member. For the node itself, it is `true`.
    pub connected: bool,
    /// Statistics about the connections to the member, since this node was started. It is `None` for the node itself,
    /// and in [`Members`].
    pub queue: Option<PeerStats>,
    /// The role of the member, or `None` if it does not belong to the cluster as far as this node knows.
    pub role: Option<MemberRole>,
    /// The leadership priority of the member. The default is 0; see
    /// [`ChangeMembership::priority`](crate::members::ChangeMembership::priority).
    pub priority: u32,
    /// The random id of the member's data folder, if it is known.
    pub incarnation: Option<Incarnation>,
    /// Whether the leader considers the member healthy; [`UnhealthyReason`](crate::monitoring::UnhealthyReason) lists what it
    /// checks. It is `None` if this node is not the leader.
    pub healthy: Option<bool>,
    /// The replication progress of the member. It is `None` for the leader itself, and if this node is not the leader.
    pub progress: Option<ReplicationProgress>,
}

/// Whether a member votes, and whether it is joining or leaving the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemberRole {
    /// The member votes, and counts towards a majority.
    Voter,
    /// The member receives the log but does not vote. See
    /// [when it becomes a voter](crate::members::ChangeMembership::promote).
    Learner,
    /// The member is a learner that is still receiving the log, or is about to become a voter. Only the leader reports
    /// this role; other nodes report [`Learner`](Self::Learner).
    Joining {
        /// The number of catch-up rounds so far (thesis §4.2.1). In each round, the member receives all entries that
        /// the log had when the round started. It is up to date when a round takes less than an election timeout.
        rounds: u32,
    },
    /// The member is being removed: the change is not complete yet, or the member has not received it.
    Leaving,
}

/// The response to [`GetMembers`](crate::members::GetMembers): the members of the cluster as the leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Members {
    /// The id of the leader, which has sent this response.
    pub leader: NodeId,
    /// The term of the leader.
    pub term: Term,
    /// The index of the log entry with the current configuration, or 0 if the members have never changed. If this entry
    /// was removed from the log, it is the last index that the snapshot covers.
    pub index: LogIndex,
    /// Whether the current configuration is committed. If not, a membership change is in progress.
    pub committed: bool,
    /// Whether the cluster is in a joint configuration (paper §6). This is the case while several voters change. Every
    /// decision then needs a majority of the old voters and a majority of the new ones.
    pub joint: bool,
    /// The members, in the order of their ids. Their [`queue`](MemberStatus::queue) is `None` here; the leader's own
    /// [status](crate::messages::GetStatus) has it.
    pub members: Vec<MemberStatus>,
    /// How many voters can fail. It can be `None` for two election timeouts after an election.
    pub tolerance: Option<FailureTolerance>,
}

/// The replication progress of a follower, as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicationProgress {
    /// How the leader currently replicates its log to the follower.
    pub state: PeerState,
    /// The index of the last entry that the follower has on disk and that is known to be the same in the leader's log.
    pub matched: LogIndex,
    /// The index of the next entry that the leader will send.
    pub next: LogIndex,
    /// The number of messages with log entries that the follower has not acknowledged yet.
    pub inflight: usize,
    /// Whether the leader has received anything from the follower within the last two election timeouts. A leader that
    /// receives nothing from a majority steps down.
    pub active: bool,
}

impl From<PeerStatus> for ReplicationProgress {
    fn from(peer: PeerStatus) -> Self {
        Self {
            state: peer.state,
            matched: peer.matched,
            next: peer.next,
            inflight: peer.inflight,
            active: peer.active,
        }
    }
}

/// How many voters the cluster can lose and still commit commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailureTolerance {
    /// How many more voters can fail, in addition to those that are unhealthy now.
    pub now: usize,
    /// How many voters could fail if all were healthy: 1 with three or four voters, 2 with five or six.
    pub possible: usize,
    /// The number of voters. While several voters change (in a joint configuration), the old and the new voters are two
    /// groups. `now`, `possible` and `voters` then describe the group that tolerates fewer failures.
    pub voters: usize,
    /// The unhealthy voters, each with the reason.
    pub why: Vec<(NodeId, UnhealthyReason)>,
}

/// Why the leader considers a member unhealthy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum UnhealthyReason {
    /// The leader has no connection to the member. The text is the result of the last attempt.
    #[error("not connected: {0}")]
    NotConnected(String),
    /// The member is connected, but has not sent anything for two election timeouts.
    #[error("silent")]
    Silent,
    /// The member refuses connections from the leader, for a reason that retrying does not fix. The text is the reason.
    #[error("refuses the leader: {0}")]
    Refuses(String),
    /// The member needs entries that were removed from the log, and is receiving a snapshot.
    #[error("receiving a snapshot")]
    Snapshot,
    /// The member is behind by this many entries, in one of two ways:
    ///
    /// - It has not acknowledged them: the number exceeds 10,000, the same entry has been unacknowledged for two election
    ///   timeouts (for example because its disk hangs), or the leader has not yet found the last entry that both logs
    ///   have in common.
    /// - It has not applied them, and is therefore not [ready](crate::monitoring::Health::ready). The leader can also be behind in
    ///   this way.
    #[error("{0} entries not acknowledged or not applied")]
    Behind(u64),
    /// The member lacks no entries, but is not [ready](crate::monitoring::Health::ready), for example because a read blocks its state
    /// machine. Its own [`Health`](crate::monitoring::Health) has the reason.
    #[error("not ready, although it has applied all committed entries")]
    NotReady,
    /// The member's program lacks a version or a command that the cluster uses. Only a [report](crate::ClusterReport)
    /// tells this reason and the following ones from the two above.
    #[error("applies nothing until its program is upgraded")]
    ProgramTooOld,
    /// The member's state is [outvoted](crate::monitoring::HealthWarning::Outvoted) or damaged.
    #[error("its state is outvoted or damaged")]
    Outvoted,
    /// The member is the only one, and most of its listed nodes belong to
    /// [another cluster](crate::monitoring::HealthWarning::OtherCluster).
    #[error("most of its listed nodes belong to another cluster")]
    Outnumbered,
}

impl UnhealthyReason {
    /// Returns the reason of a member that answers but cannot serve, and lacks this many entries.
    pub(crate) fn not_serving(missing_entries: u64) -> Self {
        match missing_entries {
            0 => Self::NotReady,
            entries => Self::Behind(entries),
        }
    }

    /// The inverse of [`not_serving`](Self::not_serving). Returns `None` if the member has another problem.
    pub(crate) fn missing_entries(&self) -> Option<u64> {
        match self {
            Self::Behind(entries) => Some(*entries),
            Self::NotReady | Self::ProgramTooOld | Self::Outvoted | Self::Outnumbered => Some(0),
            Self::NotConnected(_) | Self::Silent | Self::Refuses(_) | Self::Snapshot => None,
        }
    }
}

impl FailureTolerance {
    /// Returns whether fewer voters can fail now than if all were healthy.
    #[must_use]
    pub fn is_reduced(&self) -> bool {
        self.now < self.possible
    }

    /// Returns whether there is only one voter. Then only the disk of this voter is guaranteed to have all acknowledged
    /// commands, because commits do not wait for learners.
    #[must_use]
    pub fn is_single_copy(&self) -> bool {
        self.voters == 1
    }
}
