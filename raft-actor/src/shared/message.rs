//! The messages between the node and [`Delivery`](super::Delivery).

use std::collections::{BTreeMap, BTreeSet};

use actix::Message;
use raft_core::{ClusterId, Commit, LogIndex, NodeId, SnapshotMeta, Term};
use tokio::sync::OwnedSemaphorePermit;

use crate::NodeFailure;
use crate::delivery::compare::digests::Report;
use crate::delivery::compare::set_aside::{SetAside, SetAsideError};
use crate::delivery::reads::{ConfirmedReads, ReadJob};
use crate::group::compare::{Notes, PinnedState};
use crate::group::snapshots::NewLogStart;
use crate::machine::disk::damage::Damage;
use crate::machine::snapshot_file::{CapturedState, SnapshotKind};
use crate::shared::proposal::{Proposal, Settled};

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
    Notes(Notes),
    /// A comparison has found all replicas equal at this index.
    Agreed(LogIndex),
    SetAside(SetAside),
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
    pub(crate) report: Report,
    pub(crate) announced: bool,
    /// Limits how many digests of this peer can wait in the mailbox.
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// A message that stops the `Delivery` actor. Before replying, the actor answers all callers and saves the cursors.
#[derive(Message)]
#[rtype(result = "()")]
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
    /// The answer to [`ToDelivery::SetAside`].
    SetAside(Result<(), SetAsideError>),
    /// The digest of a copy or an outvoted node at this index, and whether it is announced.
    DigestWithoutVote(LogIndex, u128, bool),
    /// A majority has the same digest at this index as this node, which is outvoted.
    ResponsesAgree(LogIndex),
    /// The digests differ at `index`, and no majority has agreed since the entry `agreed`.
    ResponsesTied { agreed: LogIndex, index: LogIndex },
    /// The digest at this index differs from the majority's. The node's failure follows.
    Diverged(LogIndex),
    /// A transaction with several entries up to this index has failed. The node's failure follows.
    BatchFailed(LogIndex),
    /// A command, a read or a check of the files has met damage. After a command, the applier halts.
    DatabaseDamaged(Damage),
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
