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
use crate::membership::joining::{Invitation, JoinRequest};
use crate::membership::leaving::Left;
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
    Received(Inbound),
    Peer(PeerEvent),
    SnapshotArrived(SnapshotArrived, Reply<bool>),
    SnapshotSent(SnapshotSent),
    /// A snapshot was not sent: its file cannot be opened, or the peer was removed or has a program that is too old.
    SnapshotNotSent(NodeId),
    Visit(Inquiry),

    // From the disk.
    /// A write has become durable, or has failed.
    DiskProgress,
    /// The result of [`Task::Read`](crate::group::ports::Task::Read).
    EntriesRead(Option<RequestId>, Result<Vec<Entry>, StorageError>),
    Recorded(AfterRecord, Result<(), StorageError>),
    SnapshotWritten {
        meta: SnapshotMeta,
        result: Result<SnapshotInfo, String>,
        took: Duration,
    },

    // From the thread that applies commands.
    Delivery(FromDelivery),
    OwnSessionOpened(Result<SessionId, ProposeError>),

    // From the program.
    /// Proposals wait in the queue.
    ProposalsQueued,
    /// The time for which proposals were held back is over.
    Gathered,
    /// Reads wait to be confirmed.
    ReadsGathered,
    AllowUpgrade,
    TakeSnapshot(Reply<Result<raft_core::LogId, SnapshotError>>),
    /// A request that the leader must answer within this time.
    LeaderRequest(Op, Duration, Requester),
    Invite(Invite, Reply<Result<NodeId, MembershipError>>),
    Leave(Leave, Reply<Left>),
    Shutdown(Reply<Result<(), NodeFailure>>),
    WaitForEnd(Reply<Result<(), NodeFailure>>),

    // The results of other tasks.
    /// The result of an attempt to reach a node that wants to join at its address.
    Reached {
        request: JoinRequest,
        shown: Option<PeerCertificate>,
        found: crate::membership::joining::Reachability,
    },
    /// The ids and addresses of the cluster's nodes, as reported by one of them.
    NodesFound(Vec<(u64, String)>),
    /// The answer of a node that was invited to join.
    Invited {
        address: String,
        said: Result<crate::membership::joining::VisitAnswer, String>,
        invitation: Invitation,
    },
    ListenerStats(ListenerStats),
    PartFailed(NodeFailure),
    /// All parts of the node have ended.
    Closed(Result<(), NodeFailure>),
}
