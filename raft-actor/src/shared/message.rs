//! The messages between the node and [`Delivery`](crate::delivery::Delivery).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use actix::Message;
use raft_core::{ClusterId, Commit, LogIndex, NodeId, SnapshotMeta, Term};
use tokio::sync::OwnedSemaphorePermit;

use crate::FingerprintWriter;
use crate::NodeFailure;
use crate::ledger::ApplyProgress;
use crate::machine::disk::damage::Damage;
use crate::machine::disk::space::SnapshotSpaceFn;
use crate::machine::snapshot_file::{CapturedState, SnapshotKind};
use crate::machine::stack::DropOnLargeStack;
use crate::message::ending::SubscriptionControl;
use crate::monitoring::SubscriberReport;
use crate::shared::integrity::Notes;
use crate::shared::proposal::{Proposal, Settled};
use crate::shared::reads::{ConfirmedReads, ReadJob};
use raft_core::LogId;
use std::io;
use std::path::PathBuf;

/// A message that reports that a component of the node has failed.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct ComponentFailed(pub(crate) NodeFailure);

/// Proposals that this leader has appended in `term`, at consecutive indexes starting at `first`.
pub(crate) struct AppendedProposals {
    pub(crate) first_index: LogIndex,
    pub(crate) term: Term,
    pub(crate) proposals: Vec<Proposal>,
}

/// A message from the node to the applier. `L` is the connection to one peer.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum ToDelivery<L> {
    Apply(Apply),
    /// This node has become the leader, or has stopped leading.
    LeadershipChanged {
        is_leader: bool,
        /// The end of this node's log.
        last_index: LogIndex,
    },
    /// The peers have changed. A majority of `voters` decides which digest is correct.
    PeersChanged {
        links: BTreeMap<NodeId, L>,
        voters: BTreeSet<NodeId>,
    },
    /// The log has been compacted.
    NewLogStart(NewLogStart),
    Digest(PeerDigest),
    /// The node's notes have changed.
    Notes(Box<Notes>),
    /// A comparison has found all replicas equal at this index.
    Agreed(LogIndex),
    SetAside(SetAside),
    /// Asks the applier to add checksums to the database, for as long as the requester exists.
    Convert(Weak<()>),
    /// Asks the applier to capture the state for a snapshot.
    CaptureState(SnapshotKind),
    /// Reads that the leader has confirmed. Each is answered once its read index is applied.
    Reads(ConfirmedReads),
}

/// Committed entries or a snapshot, to be applied in log order.
pub(crate) enum Apply {
    /// More entries are committed.
    Commits(Vec<Commit>),
    /// A snapshot replaces the current state and all entries that were sent to the applier earlier.
    Restore(SnapshotMeta),
}

/// A peer's digest (a hash of all entries that it has applied) after the entry at `index`.
pub(crate) struct PeerDigest {
    pub(crate) from: NodeId,
    pub(crate) index: LogIndex,
    pub(crate) report: DigestReport,
    pub(crate) announced: bool,
    /// Limits how many digests of this peer can wait in the mailbox.
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// The first step in stopping the `Delivery` actor: it answers all callers, and only serves its subscribers from then
/// on. The response is the last entry that they will receive, and the subscriptions of actors.
#[derive(Message)]
#[rtype(result = "(LogIndex, Vec<SubscriptionControl>)")]
pub(crate) struct StopApplying;

/// The second step in stopping the `Delivery` actor: it ends the subscriptions, and sends the cursors to the storage.
/// The storage has received them when the channel in the response has no receiver left.
#[derive(Message)]
#[rtype(result = "tokio::sync::watch::Sender<()>")]
pub(crate) struct StopDelivery;

/// A message from the applier to the node.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum FromDelivery {
    /// Proposals that have no final outcome. The node may send them again.
    Returned(Vec<Returned>),
    /// The captured state, to be written to a snapshot.
    CapturedState(Box<CapturedState>),
    /// The state cannot be captured, because it is outvoted, or the application does not support its version.
    CaptureUnsupported,
    /// A snapshot with this cluster id and size was restored.
    Restored {
        cluster: Option<ClusterId>,
        bytes: u64,
    },
    /// The applier has reached a marker.
    Pinned(Box<PinnedState>),
    /// The applier has passed a marker from before this start, which has this log time.
    OldMarker(u64),
    /// The answer to [`ToDelivery::SetAside`]: the first entry whose outcome the snapshot knows.
    SetAside(Result<LogIndex, SetAsideError>),
    /// The digest of a copy or an outvoted node at this index, and whether it is announced.
    DigestWithoutVote(LogIndex, u128, bool),
    /// A majority has the same digest at this index as this node, which is outvoted.
    ResponsesAgree(LogIndex),
    /// The digests differ at `index`, and no majority has agreed since the entry `agreed`.
    ResponsesTied {
        agreed: LogIndex,
        index: LogIndex,
        /// Whether a digest that differs from this node's is a vote.
        is_disputed: bool,
    },
    /// The digest at this index differs from the majority's. The node's failure follows.
    Diverged(LogIndex),
    /// A transaction with several entries up to this index has failed. The node's failure follows.
    BatchFailed(LogIndex),
    /// A command, a read or a check of the files has met damage. After a command, the applier halts.
    DatabaseDamaged(Damage),
    /// The answer to [`ToDelivery::Convert`].
    ConversionEnded,
    /// A subscriber needs a full snapshot.
    SnapshotWanted,
    /// Reads whose leader lease expired before they could run. The node must confirm them again.
    StaleReads(Vec<ReadJob>),
}

/// A proposal that the applier returns to the node. The node then answers the caller or resends the proposal.
pub(crate) enum Returned {
    Superseded(Proposal),
    MayBeApplied(Proposal),
    WithOutcome(Proposal, Settled),
}

/// Asks `Delivery` for all subscribers, and for the size of the database.
#[derive(Message)]
#[rtype(result = "(Vec<SubscriberReport>, Option<u64>)")]
pub(crate) struct GetSubscribers;

/// The state at a marker.
pub(crate) struct PinnedState {
    pub(crate) index: LogIndex,
    pub(crate) log_time_ms: u64,
    pub(crate) digest: u128,
    /// The function that hashes the state. The wrapper holds `None` if the state machine has no fingerprints.
    pub(crate) writer: Result<DropOnLargeStack<FingerprintWriter>, String>,
}

/// Asks the applier to check that it can restore a snapshot, and to save the state that the snapshot will replace.
pub(crate) struct SetAside {
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) snapshot: LogId,
    /// Whether the state is in a damaged database.
    pub(crate) is_damaged: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SetAsideError {
    #[error("the snapshot must end after entry {0}")]
    Outdated(LogIndex),
    #[error(
        "this node keeps its state, because it cannot restore the leader's snapshot: {0}. Check that both nodes run \
         the same program"
    )]
    Restore(String),
    /// Unlike a state in memory, a database usually fails for a reason that passes, such as a full disk.
    #[error("this node keeps its database, because it cannot restore the leader's snapshot: {0}")]
    RestoreDatabase(String),
    #[error("this node cannot set its state aside: {0}")]
    Write(#[from] io::Error),
}

/// Reports that the log now begins at index `first`, and that `snapshot` covers the entries before it.
#[derive(Clone, Copy)]
pub(crate) struct NewLogStart {
    pub(crate) first: LogIndex,
    pub(crate) snapshot: LogId,
}

/// A node's digest at one entry.
#[derive(Clone, Copy)]
pub(crate) struct DigestReport {
    pub(crate) digest: u128,
    pub(crate) is_vote: bool,
}

/// What the node needs to know about the state with which the applier starts.
pub(crate) struct RecoveredState {
    pub(crate) progress: ApplyProgress,
    /// The cluster id in the restored snapshot.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) has_machine: bool,
    pub(crate) has_fingerprints: bool,
    pub(crate) variants: Option<crate::machine::variants::Variants>,
    /// If the state is in a database, the kind of the stored snapshot.
    pub(crate) kind_on_disk: Option<SnapshotKind>,
    pub(crate) snapshot_space: Option<SnapshotSpaceFn>,
}
