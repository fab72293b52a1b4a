//! The events that a [`Group`](crate::group::Group) handles.

use std::time::Duration;

use actix::Message;
use raft_core::{Entry, NodeId, RequestId, SnapshotMeta};
use raft_net::{
    Inbound, Inquiry, ListenerStats, PeerCertificate, PeerEvent, SnapshotArrived, SnapshotSent,
};
use raft_storage::{ReadEntries, StorageError};

use crate::errors::SnapshotError;
use crate::group::AfterMetadataWrite;
use crate::group::membership::joining::Reachability;
use crate::group::membership::leaving::LeaveResult;
use crate::group::membership::requests::{Op, Requester};
use crate::group::snapshots::damage::watch::DamagedPart;
use crate::group::snapshots::shorten::ShortenReply;
use crate::group::status::report::exchange::ReportCaller;
use crate::group::view::messages::inquiry::{InquiryAnswer, JoinRequest};
use crate::group::view::messages::invitation::Invitation;
use crate::group::view::ports::CheckPosition;
use crate::machine::disk::damage::StateError;
use crate::machine::snapshot_file::WrittenSnapshot;
use crate::members::{Invite, Leave};
use crate::message::reply::Reply;
use crate::messages::GetReport;
use crate::monitoring::NodeResources;
use crate::sessions::SessionId;
use crate::shared::message::FromDelivery;
use crate::{MembershipError, NodeFailure, ProposeError};

/// An input to a [`Group`](crate::group::Group).
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum Event {
    /// The node has started. This is always the first event.
    Started,
    /// A periodic timer event, sent about once per [`TICK`](crate::config::TICK).
    Tick,

    // The following events come from the network.
    /// Frames have arrived from a peer.
    FramesReceived(Inbound),
    /// A connection to a peer was established, refused or lost.
    ConnectionChanged(PeerEvent),
    /// A snapshot from a peer has been written to disk completely. The reply says whether this node uses it.
    SnapshotArrived(SnapshotArrived, Reply<bool>),
    /// The transfer of a snapshot to a peer has succeeded or failed.
    SnapshotSent(SnapshotSent),
    /// A snapshot was not sent: its file cannot be opened, the peer was removed, or this node is outvoted.
    SnapshotNotSent(NodeId),
    /// A node that may not be a peer has sent a request, for example to join the cluster.
    InquiryReceived(Inquiry),

    // The following events come from the disk.
    /// A write has become durable, or has failed.
    WriteCompleted,
    /// The result of [`Task::ReadLog`](crate::group::view::ports::Task::ReadLog).
    EntriesRead(Option<RequestId>, Result<Vec<Entry>, StorageError>),
    /// A [`Task::ReadLog`](crate::group::view::ports::Task::ReadLog) has failed because of the disk or the system.
    EntriesUnreadable(Option<RequestId>, ReadEntries),
    /// A reader or the background check has found damage.
    DamageFound(DamagedPart, StorageError),
    /// A step of the background check has read this many bytes. There is no next position at the end of a pass.
    Checked(u64, Option<CheckPosition>),
    /// The result of writing the cluster id or the members to disk, and what to do next.
    MetadataWritten(AfterMetadataWrite, Result<(), StorageError>),
    /// The result of writing a snapshot of this node's state to a file.
    SnapshotWritten {
        meta: SnapshotMeta,
        result: Result<WrittenSnapshot, StateError>,
        took: Duration,
    },

    // The following events come from the thread that applies commands.
    /// The applier has sent proposals, reads or a snapshot to the group.
    FromApplier(FromDelivery),
    /// The result of opening the node's own session, which is used for proposals that have no session.
    OwnSessionOpened(Result<SessionId, ProposeError>),

    // The following events come from the application.
    /// New proposals are waiting in the proposal queue.
    ProposalsQueued,
    /// The timer that holds back proposals to form a larger batch has expired.
    BatchTimerExpired,
    /// New reads are waiting to be confirmed.
    ReadsQueued,
    /// The application allows this node to switch the cluster to newer versions.
    AllowUpgrade,
    /// The application has requested a snapshot. The reply is the last entry that the snapshot covers.
    TakeSnapshot(Reply<Result<raft_core::LogId, SnapshotError>>),
    ShortenLog(crate::messages::ShortenLog, ShortenReply),
    /// Prepares a backup: the snapshot and the log must contain the whole state. With a state machine, the snapshot
    /// should also cover this index. The reply is `NothingNew` if no new snapshot is needed.
    PrepareBackup(
        raft_core::LogIndex,
        Reply<Result<raft_core::LogId, SnapshotError>>,
    ),
    /// The application has made a request that only the leader can answer. The `Duration` is its timeout.
    LeaderRequest(Op, Duration, Requester),
    /// The application has invited a node to join the cluster. The reply is the id of the new member.
    Invite(Invite, Reply<Result<NodeId, MembershipError>>),
    /// The application has asked this node to leave the cluster.
    Leave(Leave, Reply<LeaveResult>),
    /// The application has asked for a comparison of the replicas.
    Compare(
        crate::comparison::Compare,
        crate::group::integrity::compare::CompareReply,
    ),
    /// The application has asked for a report.
    Report(GetReport, ReportCaller),
    /// The application has set the URL that reports show for this node.
    UrlAdvertised(String),
    /// The application has asked this node to shut down.
    Shutdown(Reply<Result<(), NodeFailure>>),
    /// The application is waiting for this node to stop. The reply says whether the node failed.
    WaitForEnd(Reply<Result<(), NodeFailure>>),

    // The following events carry the results of other background tasks.
    /// The result of checking whether a joining node can be reached at its address.
    ReachabilityChecked {
        request: JoinRequest,
        certificate: Option<PeerCertificate>,
        reachability: Reachability,
    },
    /// The ids and addresses of the cluster's nodes, as reported by one of them.
    NodesFound(Vec<(u64, String)>),
    /// The node at this address was asked for the cluster's nodes, but belongs to another cluster.
    OtherClusterFound(String),
    /// A node that was invited to join has answered, or could not be reached.
    InvitationAnswered {
        address: String,
        answer: Result<InquiryAnswer, String>,
        invitation: Invitation,
    },
    /// The listener has reported how many connections and frames it has refused.
    ListenerStats(ListenerStats),
    /// The result of [`Task::MeasureResources`](crate::group::view::ports::Task::MeasureResources).
    ResourcesMeasured(Box<NodeResources>),
    /// The result of [`Task::Fingerprint`](crate::group::view::ports::Task::Fingerprint).
    Fingerprint(
        raft_core::LogIndex,
        Result<crate::machine::fingerprint::Parts, StateError>,
    ),
    /// Another component of the node has failed, so the whole node must stop.
    ComponentFailed(NodeFailure),
    /// All components of the node have stopped.
    ComponentsClosed(Result<(), NodeFailure>),
}
