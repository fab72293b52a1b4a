//! Everything that can happen to a [`Group`](crate::group::Group).

use std::time::Duration;

use actix::Message;
use raft_core::{Entry, NodeId, RequestId, SnapshotMeta};
use raft_net::{
    Inbound, Inquiry, ListenerStats, PeerCertificate, PeerEvent, SnapshotArrived, SnapshotSent,
};
use raft_storage::{SnapshotInfo, StorageError};

use crate::delivery::FromDelivery;
use crate::group::ports::AfterRecord;
use crate::membership::joining::{InquiryAnswer, Invitation, JoinRequest, Reachability};
use crate::membership::leaving::LeaveResult;
use crate::membership::requests::{Op, Requester};
use crate::message::reply::Reply;
use crate::{Invite, Leave, MembershipError, NodeFailure, ProposeError, SessionId, SnapshotError};

/// See the [module](self).
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum Event {
    /// The first event.
    Started,
    /// Sent about every [`TICK`](crate::config::TICK).
    Tick,

    // From the network.
    /// Frames have arrived from a peer.
    FramesReceived(Inbound),
    /// A connection to a peer was established, refused or lost.
    ConnectionChanged(PeerEvent),
    /// A snapshot from a peer is complete on disk. The reply says whether this node uses it.
    SnapshotArrived(SnapshotArrived, Reply<bool>),
    /// The transfer of a snapshot to a peer has succeeded or failed.
    SnapshotSent(SnapshotSent),
    /// A snapshot was not sent: its file cannot be opened, or the peer was removed or has a program that is too old.
    SnapshotNotSent(NodeId),
    /// A node that need not be a peer has sent a request, for example to join.
    InquiryReceived(Inquiry),

    // From the disk.
    /// A write has become durable, or has failed.
    WriteCompleted,
    /// The result of [`Task::Read`](crate::group::ports::Task::Read).
    EntriesRead(Option<RequestId>, Result<Vec<Entry>, StorageError>),
    /// The result of writing the cluster id or the members to disk, and what to do next.
    MetadataWritten(AfterRecord, Result<(), StorageError>),
    /// The result of writing a snapshot of this node's state to a file.
    SnapshotWritten {
        meta: SnapshotMeta,
        result: Result<SnapshotInfo, String>,
        took: Duration,
    },

    // From the thread that applies commands.
    /// Proposals, reads or a snapshot that the applier hands to the group.
    FromApplier(FromDelivery),
    /// The result of opening the session for proposals whose callers have none.
    OwnSessionOpened(Result<SessionId, ProposeError>),

    // From the program. `AllowUpgrade` and the variants with a `Reply` stand for the public messages of the same name.
    /// Proposals wait in the queue.
    ProposalsQueued,
    /// The time for which proposals were held back to form a larger batch is over.
    BatchTimerExpired,
    /// Reads wait to be confirmed.
    ReadsQueued,
    AllowUpgrade,
    TakeSnapshot(Reply<Result<raft_core::LogId, SnapshotError>>),
    /// A request that the leader must answer within this time.
    LeaderRequest(Op, Duration, Requester),
    Invite(Invite, Reply<Result<NodeId, MembershipError>>),
    Leave(Leave, Reply<LeaveResult>),
    Shutdown(Reply<Result<(), NodeFailure>>),
    WaitForEnd(Reply<Result<(), NodeFailure>>),

    // The results of other tasks.
    /// The result of an attempt to reach a node that wants to join at its address.
    ReachabilityChecked {
        request: JoinRequest,
        certificate: Option<PeerCertificate>,
        found: Reachability,
    },
    /// The ids and addresses of the cluster's nodes, as reported by one of them.
    NodesFound(Vec<(u64, String)>),
    /// The answer of a node that was invited to join.
    InvitationAnswered {
        address: String,
        answer: Result<InquiryAnswer, String>,
        invitation: Invitation,
    },
    /// The numbers of connections and frames that the listener has refused.
    ListenerStats(ListenerStats),
    /// Another part of the node has failed, so the whole node must stop.
    PartFailed(NodeFailure),
    /// All parts of the node have ended.
    PartsClosed(Result<(), NodeFailure>),
}
