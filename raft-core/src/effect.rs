//! The interface between this crate and its caller: the inputs, and the effects that the caller carries out.

use std::sync::Arc;

use bytes::Bytes;

use crate::membership::{Change, ChangeError, Configuration};
use crate::{
    DurableMessage, Entry, Envelope, InstallSnapshot, InvalidMessage, LogId, LogIndex, NodeId,
    OpenMessage, ReadId, RequestId, Role, SnapshotMeta, Term, Violation, WriteId,
};

/// An event, for [`Raft::step`](crate::Raft::step).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// One tick of the caller's monotonic clock has passed. After a pause of the process, first pass the messages that
    /// arrived in the meantime, and then report the pause as [`Input::Paused`]. With leases, a tick must not cover time
    /// from before the most recently passed message.
    Tick,
    /// The caller's process did not run for some time. This time counts for leases, but not for timeouts, because the
    /// node could not receive any messages.
    Paused {
        /// The duration of the pause in ticks.
        ticks: u64,
    },
    /// A message from another node has arrived.
    Received(Envelope),
    /// A snapshot has arrived. Its file is complete, verified and durable on this node. If no [`Persist`] among the
    /// effects contains the snapshot, the snapshot is not needed, and the file can be deleted.
    SnapshotReceived {
        /// The node that sent the snapshot.
        from: NodeId,
        /// The `InstallSnapshot` message that arrived with the snapshot file.
        message: InstallSnapshot,
    },
    /// Commands for the log. Either all of them are appended, or none. The answer is [`Effect::Appended`] or
    /// [`Effect::Rejected`], in the same step.
    Propose(Vec<Bytes>),
    /// Asks up to which index this node must apply the log before it can answer a linearizable read (thesis §6.4). The
    /// answer is [`Effect::ReadReady`] or [`Effect::ReadFailed`], in the same step or later, unless the node stops.
    ReadIndex(ReadId),
    /// Requests a membership change. The same step returns [`Effect::Rejected`] or [`Effect::Appended`]. The `count` in
    /// `Appended` is 1, or 0 if there is nothing to change.
    ChangeMembership(Change),
    /// A request to transfer the leadership (thesis §3.10). The answer is [`Effect::Rejected`] in the same step, or
    /// [`Effect::TransferEnded`] later. In between, the leader accepts neither commands nor reads.
    TransferLeadership {
        /// The new leader. With `None`, the leader selects the most suitable voter.
        to: Option<NodeId>,
    },
    /// Reports that writes have become durable.
    Persisted {
        /// The id of the last durable write. All earlier writes are durable too.
        through: WriteId,
    },
    /// The answer to [`Effect::Read`].
    EntriesRead {
        /// The id of the request that this input answers.
        request: RequestId,
        /// The requested entries (consecutive, and at least one), or the reason why they could not be read. An error
        /// stops the node if it still needs the entries. A node that is no longer the leader ignores the error, because
        /// the entries may have been removed in the meantime.
        result: Result<Vec<Entry>, ReadFailure>,
    },
    /// The caller has taken a snapshot, and its file is durable. The value comes from
    /// [`Raft::snapshot_at`](crate::Raft::snapshot_at). If a newer snapshot has arrived since, the caller's snapshot is
    /// ignored, and no [`Persist`] contains it.
    SnapshotTaken(SnapshotMeta),
    /// The answer to [`Effect::SendSnapshot`]: the transfer has ended, successfully or not.
    SnapshotSent {
        /// The node to which the snapshot was sent.
        to: NodeId,
        /// Whether the complete snapshot file has reached the receiver.
        arrived: bool,
    },
    /// The connection to the given peer broke, so the most recent messages to it may have been lost.
    PeerUnreachable(NodeId),
    /// The process of the given peer has exited: its connection was reset and it refuses new ones, or it has restarted.
    /// If the peer was the leader, its followers do not have to wait for an election timeout.
    PeerGone(NodeId),
    /// The given peer has lost entries that it had acknowledged, because its disk was replaced or has lost data. A
    /// leader discards the acknowledgements and sends the log again. Such a peer must not vote under its old id, and
    /// its earlier messages must not be passed to `step` after this input.
    PeerForgot(NodeId),
    /// A request to start an election now, without waiting for the election timeout. This input is meant for operators
    /// and tests. With leases, the request is rejected if the node has just heard from a leader.
    Campaign,
}

/// Why entries could not be read from the log on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum ReadFailure {
    /// The entries were compacted after they had been requested. The caller can also report this error for damaged
    /// entries that the snapshot covers. The follower then receives the snapshot.
    #[error("these log entries have been compacted")]
    Compacted,
    /// The disk returned an error, or data that differs from what was written. This stops the node.
    #[error("cannot read the log: {0}")]
    Failed(String),
}

/// An action that the caller has to carry out. The order of the effects matters.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Write and sync these changes, and then report [`Input::Persisted`].
    Persist(Persist),
    /// Send this message now.
    Send {
        /// The node to which the message must be sent.
        to: NodeId,
        /// The message to send, which does not depend on a pending disk write.
        message: OpenMessage,
    },
    /// Send the file of this snapshot together with the message, and report [`Input::SnapshotSent`] when the transfer
    /// has ended, successfully or not. There is at most one transfer to each node at a time, even if the leader
    /// changes.
    SendSnapshot {
        /// The node to which the snapshot must be sent.
        to: NodeId,
        /// The message to send with the snapshot file.
        message: InstallSnapshot,
    },
    /// Entries are committed, and durable on this node. Apply them.
    Commit(Commit),
    /// Restore the application state from this snapshot, after processing all earlier effects. The entries that the
    /// snapshot covers can no longer be read from the log.
    Restore(SnapshotMeta),
    /// Read entries from the log on disk, and then report [`Input::EntriesRead`].
    Read {
        /// The id of this request, to be passed back with the result.
        request: RequestId,
        /// The index of the first entry to read.
        from: LogIndex,
        /// The index of the last entry to read.
        through: LogIndex,
        /// Stop reading once the sum of [`Entry::size_bytes`] reaches this limit. Include the entry that reaches it, so
        /// that at least one entry is read.
        bytes_max: usize,
    },
    /// The commands from [`Input::Propose`] are in the leader's log, but not committed yet. They are committed when
    /// [`Effect::Commit`] returns entries of this term at their indexes. If it returns entries of another term there,
    /// the commands are lost. If an [`Effect::Restore`] covers their indexes, it is unknown whether they were
    /// committed.
    Appended {
        /// The log index of the first appended command. The other commands have the following indexes.
        first: LogIndex,
        /// The term in which the commands were appended.
        term: Term,
        /// The number of entries that were appended.
        count: usize,
    },
    /// The request was rejected. Its commands are not in the log, and never will be.
    Rejected(Rejection),
    /// These reads can be answered as soon as the log is applied up to the given index.
    ReadReady(ReadReady),
    /// The listed reads cannot be answered now. The caller can request them again.
    ReadFailed {
        /// The ids of the failed reads.
        reads: Vec<ReadId>,
        /// Why the reads failed.
        reason: Rejection,
    },
    /// A different configuration is now in effect, because a configuration entry was appended or truncated, or a
    /// snapshot was installed. The configuration is committed once its entry is committed.
    ConfigurationChanged(Arc<Configuration>),
    /// The leadership transfer has ended. If this node still leads, the transfer has failed, and the node accepts
    /// commands again.
    TransferEnded {
        /// The target of the leadership transfer that has ended.
        to: NodeId,
    },
    /// This node is no longer the leader. [`Effect::RoleChanged`] follows.
    SteppedDown(StepDownReason),
    /// The role, the term or the leader has changed.
    RoleChanged {
        /// The role of this node.
        role: Role,
        /// The current term.
        term: Term,
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// An invalid message was ignored. The caller should count and log it.
    Ignored {
        /// The node that sent the invalid message.
        from: NodeId,
        /// What is wrong with the message.
        reason: InvalidMessage,
    },
    /// Stop this node at once, because continuing could violate Raft's safety guarantees. `step` ignores all further
    /// inputs.
    Halt(Violation),
}

/// Why a proposal, a membership change, a leadership transfer or a read was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// There are too many uncommitted entries ([`Config::uncommitted_bytes_max`](crate::Config)) or waiting reads
    /// ([`Config::reads_max`](crate::Config)).
    #[error("the leader has too many uncommitted entries or waiting reads")]
    Busy,
    /// The leadership is being transferred.
    #[error("the leadership is being transferred to node {to}")]
    Transferring {
        /// The target of the leadership transfer that is in progress.
        to: NodeId,
    },
    /// No majority has confirmed the read within an election timeout.
    #[error("no majority confirmed the read in time")]
    ReadTimedOut,
    /// The leader rejected the reads, because too many are waiting or because it is transferring its leadership.
    #[error("the leader does not accept reads at the moment")]
    ReadsRefused,
    /// The leader has not committed an entry of its own term yet, and cannot change the membership until it has
    /// (erratum of 2015 to thesis §4.1).
    #[error("this leader has not committed an entry of its own term yet")]
    NotReady,
    /// The previous membership change is not committed yet. Only one change can be in progress at a time.
    #[error("another membership change is in progress")]
    ChangeUnderWay,
    /// The change cannot be applied to the current configuration.
    #[error("the membership change is invalid: {0}")]
    Change(#[from] ChangeError),
    /// The given node cannot become the leader, because it is not a voter or is already the leader.
    #[error("node {0} cannot be elected now")]
    NoCandidate(NodeId),
}

/// Why a leader has stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum StepDownReason {
    /// The leader has seen a higher term: another node was elected or is campaigning.
    #[error("another node has a higher term")]
    HigherTerm,
    /// The leader has not heard from a majority for an election timeout (thesis §6.2).
    #[error("lost contact with the majority")]
    NoQuorum,
    /// The leader's own disk has not finished a write for an election timeout.
    #[error("this node's disk has not finished a write for an election timeout")]
    StuckDisk,
    /// The leader is no longer a voter, and this change is committed (paper §6).
    #[error("this node is no longer a voter")]
    Removed,
}

/// Linearizable reads that can be answered once the log is applied up to `index`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadReady {
    /// The ids of the reads.
    pub reads: Vec<ReadId>,
    /// The index up to which the log must be applied before the reads are answered.
    pub index: LogIndex,
    /// `None` if a majority has confirmed the reads. Otherwise, the reads rely on a lease, which expires this many
    /// ticks after [`Raft::new`](crate::Raft::new). Before answering them, check that the lease has not expired, using
    /// a clock that keeps running while the system is suspended. If it has expired, request the reads again.
    pub lease_until_ticks: Option<u64>,
}

/// A write to disk, which must be atomic and synced.
///
/// Writes are carried out in order, and several can be in progress. If the storage combines several writes, it reports
/// only the last one. Within a write, the snapshot comes first, then the truncation, then the new entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Persist {
    /// The sequence number of this write.
    pub write: WriteId,
    /// The new term and vote, if they have changed.
    pub hard_state: Option<HardState>,
    /// The new snapshot, and where the log starts after this write.
    pub snapshot: Option<Box<SnapshotWrite>>,
    /// Remove the entry with this index and all later ones.
    pub truncate_from: Option<LogIndex>,
    /// The entries to append after the truncation.
    pub append: Arc<[Entry]>,
    /// The messages to send once the whole write is durable. They must not be sent earlier.
    pub then: WithheldMessages,
}

impl Persist {
    /// Returns the first index from which this write removes entries, or `None`. Earlier writes in the same batch must
    /// no longer acknowledge those entries, so the storage calls [`WithheldMessages::drop_claims_from`] with this index
    /// on the messages of each earlier write.
    #[must_use]
    pub fn removes_log_from(&self) -> Option<LogIndex> {
        match &self.snapshot {
            Some(write) if write.replaces_log => Some(LogIndex(1)),
            _ => self.truncate_from,
        }
    }
}

/// A new snapshot, and the resulting changes to the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotWrite {
    /// The snapshot. Its file is already durable.
    pub snapshot: SnapshotMeta,
    /// The last entry that is removed from the start of the log. The snapshot covers it.
    pub log_start: LogId,
    /// Whether the whole log is discarded, including the entries after the snapshot. This happens if the snapshot came
    /// from a leader, and the local log conflicts with the snapshot or ends before it.
    pub replaces_log: bool,
}

/// Messages that must not be sent before a write is durable, with their receivers.
///
/// Only [`release`](Self::release) returns the messages, and only the storage may call that method, after it has synced
/// the write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WithheldMessages(Vec<(NodeId, DurableMessage)>);

impl WithheldMessages {
    pub(crate) fn new(messages: Vec<(NodeId, DurableMessage)>) -> Self {
        Self(messages)
    }

    /// Returns the withheld messages for sending. Only the storage may call this method, after it has synced the write.
    #[must_use]
    pub fn release(self) -> Vec<(NodeId, DurableMessage)> {
        self.0
    }

    /// Drops the messages that acknowledge entries at or after `truncated`, because a later write in the same batch
    /// removes those entries.
    pub fn drop_claims_from(&mut self, truncated: LogIndex) {
        self.0.retain(|(_, message)| {
            message
                .claims_log_through()
                .is_none_or(|last| last < truncated)
        });
    }

    /// Returns whether there are no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the withheld messages for logging and tests. The caller must not send them.
    #[must_use]
    pub fn peek(&self) -> &[(NodeId, DurableMessage)] {
        &self.0
    }
}

/// The state that every node must have on disk, besides its log (paper, figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term that the node has seen.
    pub term: Term,
    /// The candidate that the node voted for in this term, if any.
    pub voted_for: Option<NodeId>,
}

/// Entries that are committed, and durable on this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Commit {
    /// The index of the last entry that is committed and durable on this node.
    pub through: LogIndex,
    /// The newly committed entries that are still in memory: all of them, only the most recent ones, or none. Read the
    /// remaining entries since the previous `Commit` from the log.
    pub entries: Arc<[Entry]>,
}
