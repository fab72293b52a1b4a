//! The status that a node reports, and the reasons why a node stops.

use serde::{Deserialize, Serialize};

use crate::membership::Configuration;
use crate::{LogId, LogIndex, NodeId, Term};

/// The role of a node in its current term (paper §5.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The node receives the log from a leader, or waits for one.
    #[default]
    Follower,
    /// The node asks the voters whether they would vote for it, and does not start a new term yet (thesis §9.6).
    PreCandidate,
    /// The node has started a new term and asks the voters for their votes.
    Candidate,
    /// The node accepts commands and replicates its log to the others.
    Leader,
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

/// The state of a node and, if it leads, of its followers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The id of the node.
    pub id: NodeId,
    /// The current role of the node.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The candidate that the node voted for in this term, if any.
    pub voted_for: Option<NodeId>,
    /// The leader of this term, if it is known.
    pub leader: Option<NodeId>,
    /// The index up to which the log is known to be committed.
    pub commit: LogIndex,
    /// The last index that was passed to the caller with [`Effect::Commit`](crate::Effect::Commit).
    pub handed_out: LogIndex,
    /// The index up to which the log is durable on this node.
    pub durable: LogIndex,
    /// The last entry of the log.
    pub last: LogId,
    /// The last entry that was removed from the start of the log, or [`LogId::ZERO`] if none was.
    pub log_start: LogId,
    /// The last entry that the snapshot covers, or [`LogId::ZERO`] if there is no snapshot.
    pub snapshot: LogId,
    /// The configuration in effect: the latest one in the log.
    pub configuration: Configuration,
    /// The index of the entry that contains this configuration, or the last index of the snapshot that it came with. 0
    /// for the initial configuration.
    pub configuration_index: LogIndex,
    /// The node to which this leader is transferring its leadership.
    pub transfer: Option<NodeId>,
    /// The expiry time of this leader's read lease, in ticks since the node was created.
    pub lease_until_ticks: Option<u64>,
    /// The followers, in the order of their ids. Empty if this node does not lead.
    pub peers: Vec<PeerStatus>,
}

/// How a leader replicates its log to a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerState {
    /// The leader looks for the last entry that both logs have in common, with one message at a time.
    #[default]
    Probe,
    /// The leader sends new entries at once, without waiting for the answers to earlier messages.
    Replicate,
    /// The leader sends a snapshot, and no entries until the transfer has ended.
    Snapshot,
}

/// The state of a follower, as far as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The id of the follower.
    pub id: NodeId,
    /// How the leader replicates its log to the follower.
    pub state: PeerState,
    /// The index up to which the follower's log is durable and matches the leader's.
    pub matched: LogIndex,
    /// The index of the next entry to send.
    pub next: LogIndex,
    /// The number of unanswered messages with entries.
    pub inflight: usize,
    /// Whether the follower has sent a message since the second most recent quorum check, that is, within two minimum
    /// election timeouts.
    pub active: bool,
    /// The number of catch-up rounds that the follower has completed (thesis §4.2.1). A joining node is up to date when
    /// a round takes less than an election timeout.
    pub rounds: u32,
}

/// A situation that is impossible unless a disk, another node or this library is faulty. The node that detects it
/// stops.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Violation {
    /// A leader has sent an entry that contradicts a committed one.
    #[error(
        "node {leader}, the leader of term {term}, has sent an entry that contradicts committed entry {index}"
    )]
    CommittedConflict {
        /// The leader that sent the conflicting entry.
        leader: NodeId,
        /// The term of the leader that sent the conflicting entry.
        term: Term,
        /// The index of the conflicting entry.
        index: LogIndex,
    },
    /// The log on disk cannot be read, or its content has changed unexpectedly. The string describes the problem.
    #[error("{0}")]
    Log(String),
    /// A bug in this library: an invariant of its protocol implementation does not hold.
    #[error("a bug in this program broke an invariant: {0}")]
    Invariant(String),
}
