//! The messages between nodes.
//!
//! Invariant: a message that depends on data on the sender's disk is a [`DurableMessage`]. It leaves this crate only
//! inside a [`Persist`](crate::Persist), from which only the storage releases it. All other messages are
//! [`OpenMessage`]s, and can be sent at once.

use std::sync::Arc;

use crate::membership::Configuration;
use crate::{Entry, LogId, LogIndex, NodeId, ReadBatch, Round, Term};

/// A message with its sender and its receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// The sender. The transport has verified that the connection belongs to this node.
    pub from: NodeId,
    /// The node to which the message is addressed.
    pub to: NodeId,
    /// The Raft message that the envelope carries.
    pub message: Message,
}

/// Any Raft message, whether or not it depends on the sender's disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// A message that does not depend on the sender's disk.
    Open(OpenMessage),
    /// A message that depends on data on the sender's disk. It was sent after the data had been synced.
    Durable(DurableMessage),
}

impl Message {
    /// Returns the term of the message. For a [`PreVote`] and a response that grants it, this is the term in which the
    /// candidate would campaign. No node has entered that term yet.
    #[must_use]
    pub fn term(&self) -> Term {
        match self {
            Self::Open(message) => message.term(),
            Self::Durable(message) => message.term(),
        }
    }
}

impl From<OpenMessage> for Message {
    fn from(message: OpenMessage) -> Self {
        Self::Open(message)
    }
}

impl From<DurableMessage> for Message {
    fn from(message: DurableMessage) -> Self {
        Self::Durable(message)
    }
}

/// A message that does not depend on the sender's disk, and can be sent at once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OpenMessage {
    /// New entries from the leader.
    AppendEntries(AppendEntries),
    /// Tells a follower that the leader is alive.
    Heartbeat(Heartbeat),
    /// The response to a heartbeat.
    HeartbeatResponse(HeartbeatResponse),
    /// A new commit index from the leader.
    CommitAdvanced(CommitAdvanced),
    /// Asks whether the receiver would vote for the sender.
    PreVote(PreVote),
    /// The response to a pre-vote.
    PreVoteResponse(PreVoteResponse),
    /// Asks the receiver to take over the leadership.
    TimeoutNow(TimeoutNow),
    /// Asks the leader up to which index a follower must apply the log before it can answer reads.
    ReadIndex(ReadIndex),
    /// The leader's response to [`ReadIndex`].
    ReadIndexResponse(ReadIndexResponse),
}

impl OpenMessage {
    /// Returns the term of the message; see [`Message::term`].
    #[must_use]
    pub fn term(&self) -> Term {
        match self {
            Self::AppendEntries(message) => message.term,
            Self::Heartbeat(message) => message.term,
            Self::HeartbeatResponse(message) => message.term,
            Self::CommitAdvanced(message) => message.term,
            Self::PreVote(message) => message.term,
            Self::PreVoteResponse(message) => message.term,
            Self::TimeoutNow(message) => message.term,
            Self::ReadIndex(message) => message.term,
            Self::ReadIndexResponse(message) => message.term,
        }
    }
}

/// A message that depends on data on the sender's disk, and is sent only when this data is synced.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DurableMessage {
    /// A candidate's request for a vote. The candidate has voted for itself.
    RequestVote(RequestVote),
    /// The response to a request for a vote.
    VoteResponse(VoteResponse),
    /// The response to [`AppendEntries`].
    AppendResponse(AppendResponse),
}

impl DurableMessage {
    /// Returns the term of the message; see [`Message::term`].
    #[must_use]
    pub fn term(&self) -> Term {
        match self {
            Self::RequestVote(message) => message.term,
            Self::VoteResponse(message) => message.term,
            Self::AppendResponse(message) => message.term,
        }
    }

    /// Returns the last log index that this message reports as durable on the sender, or `None` if it reports none.
    /// The storage must drop the message if a later write in the same batch removes that entry, because the report
    /// would then be false.
    #[must_use]
    pub fn claims_log_through(&self) -> Option<LogIndex> {
        match self {
            Self::AppendResponse(AppendResponse {
                outcome: AppendOutcome::Accepted { matched },
                ..
            }) => Some(*matched),
            Self::RequestVote(RequestVote { last, .. }) => Some(last.index),
            Self::AppendResponse(_) | Self::VoteResponse(_) => None,
        }
    }
}

/// The leader sends `entries`, which follow `prev` in its log (AppendEntries, paper §5.3).
///
/// The entries may not be on the leader's own disk yet (thesis §10.2.1).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AppendEntries {
    /// The leader's term. The sender is the only leader of this term.
    pub term: Term,
    /// The id of the entry before the first of `entries`. If the receiver's log contains it, both logs are identical up
    /// to there.
    pub prev: LogId,
    /// The entries after `prev`. Empty if the leader only checks whether the logs match up to `prev`.
    pub entries: Arc<[Entry]>,
    /// The leader's commit index. The receiver's log is committed up to this index, but at most up to the last entry
    /// that this message proves to match.
    pub commit: LogIndex,
}

impl AppendEntries {
    /// Returns the index up to which the receiver's log matches the sender's after the receiver has accepted the
    /// message.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.entries
            .last()
            .map_or(self.prev.index, |entry| entry.id.index)
    }
}

/// Tells a follower that the leader is alive. The response does not depend on the receiver's disk, so a slow disk is
/// not mistaken for a failed node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// The leader's term. The sender is the only leader of this term.
    pub term: Term,
    /// The leader's commit index, but at most the last index that the receiver has acknowledged. So the receiver's log
    /// is committed up to here, without further checks.
    pub commit: LogIndex,
    /// The sequence number of this round of heartbeats. The response echoes it.
    pub round: Round,
}

/// The response to a [`Heartbeat`], and to requests with a lower term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeartbeatResponse {
    /// The term of the responder, which may not be on its disk yet. A leader with a lower term steps down. The leader
    /// of this term learns that the responder is running and follows it.
    pub term: Term,
    /// The round of the heartbeat that is being answered, or 0 in a response to another kind of message. The round
    /// proves to the leader that the responder was still its follower after that round started.
    pub round: Round,
}

/// Announces the leader's new commit index when there are no entries to send with it. There is no response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CommitAdvanced {
    /// The leader's term.
    pub term: Term,
    /// The leader's commit index, capped as in [`Heartbeat::commit`].
    pub commit: LogIndex,
}

/// A node asks whether the receiver would vote for it (PreVote, thesis §9.6). The term and the vote of the receiver do
/// not change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PreVote {
    /// The term in which the sender would campaign: its own term plus one. A pre-vote never makes a node enter this
    /// term.
    pub term: Term,
    /// The sender's last entry.
    pub last: LogId,
    /// Whether the leader has requested this election for a leadership transfer; see [`RequestVote::transfer`].
    pub transfer: bool,
}

/// The response to [`PreVote`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PreVoteResponse {
    /// If the vote is granted, the term of the request. Otherwise, the responder's term, which the requesting node
    /// adopts if its own term is lower.
    pub term: Term,
    /// Whether the responder would vote for the sender of the request.
    pub granted: bool,
}

/// A candidate asks for a vote (RequestVote, paper §5.2). The message is sent when the candidate's vote for itself is
/// on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RequestVote {
    /// The candidate's term. The candidate votes for no other node in this term.
    pub term: Term,
    /// The candidate's last entry.
    pub last: LogId,
    /// Whether the leader has requested this election with [`TimeoutNow`]. In this case, the receiver can vote for the
    /// candidate although it still hears from the leader (thesis §4.2.3).
    pub transfer: bool,
}

/// The response to [`RequestVote`]. It is sent when the term and the vote are on the responder's disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VoteResponse {
    /// The responder's term. A vote counts only in this term.
    pub term: Term,
    /// Whether the responder votes for the candidate. A node votes at most once in each term.
    pub granted: bool,
}

/// The response to [`AppendEntries`]. It is sent when the acknowledged entries are on the responder's disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AppendResponse {
    /// The responder's term. A leader with a lower term steps down.
    pub term: Term,
    /// Whether the follower has accepted the message.
    pub outcome: AppendOutcome,
}

/// Whether a follower has accepted an [`AppendEntries`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AppendOutcome {
    /// The follower's log matches the leader's log up to `matched`, and is durable up to that index.
    Accepted {
        /// The last index at which the `AppendEntries` proved the two logs to match. The follower's log can be longer.
        matched: LogIndex,
    },
    /// The follower's log does not contain the entry `prev` of the message.
    Rejected {
        /// The index of `prev` in the rejected `AppendEntries`. The leader uses the index to recognize late responses.
        prev: LogIndex,
        /// The follower's last entry at or before `prev` whose term is at most the term of `prev`. The logs cannot
        /// match between this entry and `prev`, so the leader needs only one round trip per conflicting term.
        hint: LogId,
    },
}

/// The leader asks the receiver, whose log is complete, to start an election at once (TimeoutNow, thesis §3.10).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TimeoutNow {
    /// The leader's term. The leader accepts no proposals until an election timeout has passed, and no longer uses its
    /// lease for reads in this term. The receiver can campaign at once.
    pub term: Term,
}

/// Asks the leader up to which index a follower must apply the log before it can answer its pending reads (ReadIndex,
/// thesis §6.4).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadIndex {
    /// The follower's term. The follower believes that the receiver is the leader of this term.
    pub term: Term,
    /// The id of this batch of reads. The follower repeats the request with the same id if the request may have been
    /// lost.
    pub batch: ReadBatch,
}

/// The answer to [`ReadIndex`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadIndexResponse {
    /// The leader's term.
    pub term: Term,
    /// The id of the batch of reads, copied from the request.
    pub batch: ReadBatch,
    /// The index up to which the follower has to apply the log before it can answer the reads. `None` if the leader
    /// does not accept reads at the moment; the follower should then ask again later.
    pub index: Option<LogIndex>,
}

/// A snapshot, which replaces the beginning of the log (InstallSnapshot, paper §7).
///
/// The caller transfers this message together with the snapshot file, in its own way. When the file is complete and
/// durable on the receiver, the caller there passes the message to [`Raft::step`](crate::Raft::step) as an
/// [`Input::SnapshotReceived`](crate::Input::SnapshotReceived). The response is an [`AppendResponse`] that accepts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InstallSnapshot {
    /// The leader's term. The sender was the only leader of this term.
    pub term: Term,
    /// The metadata of the snapshot. All entries that the snapshot covers are committed.
    pub snapshot: SnapshotMeta,
}

/// Describes a snapshot: the last entry that it covers, and the configuration in effect at that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers.
    pub last: LogId,
    /// The configuration in effect at the last entry that the snapshot covers.
    pub configuration: Arc<Configuration>,
}
