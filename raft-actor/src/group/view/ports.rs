//! What a [`Group`](crate::group::Group) needs from the world outside it: the network, the disk, the thread that
//! applies commands, and timers.
//!
//! The node implements this with actors ([`Shell`](crate::node::shell::Shell)), and the simulation with queues in
//! memory.
//!
//! Invariants:
//! - No method blocks or calls back into the group. Slow work runs as a [`Task`], whose result arrives as an
//!   [`Event`](crate::group::event_loop::event::Event).
//! - Each recipient handles its messages in the order in which they were sent.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use raft_core::{
    ClusterId, InstallSnapshot, LogId, NodeId, Persist, RequestId, SnapshotMeta, WriteId,
};
use raft_net::{Abilities, Claim, Frame, LocalNode, PeerCertificate};
use raft_storage::{MetadataUpdate, ReadEntries, StorageError};

use super::messages::inquiry::JoinRequest;
use super::messages::invitation::Invitation;
use crate::ledger::ApplyProgress;
use crate::machine::snapshot_file::CapturedState;
use crate::shared::link::{Link, SendFailure, Urgency};
use crate::shared::message::ToDelivery;
use crate::shared::proposal::OwnSessionReply;

/// The interface between a group and the outside world. See the [module documentation](self).
pub(crate) trait Ports: Sized + 'static {
    /// The connection to one peer. Clones are the same connection.
    type Link: Link;

    /// Starts connecting to a peer, and reconnects whenever the connection is lost.
    fn connect(&mut self, peer: NodeId) -> Self::Link;
    /// Closes the connection to a peer permanently.
    fn disconnect(&mut self, peer: NodeId, link: &Self::Link);
    /// Puts a frame into the queue of a connection.
    fn send(&mut self, to: &Self::Link, frame: Frame, urgency: Urgency) -> Result<(), SendFailure>;

    /// Returns this node's identity and membership, against which handshakes are validated.
    fn local(&self) -> &LocalNode;
    /// Returns the features, limits and versions that `peer` announced in its last handshake.
    fn abilities_of(&self, peer: NodeId) -> Option<Abilities> {
        self.local().abilities_of(peer)
    }
    /// Records `claim`, the term and index that a message implies are durable on the peer's disk. `starts` is the
    /// peer's start count, which identifies the process that sent the message. Returns `false` if the message must be
    /// ignored, because a newer process of that peer has connected since.
    fn record_disk_claim(&mut self, peer: NodeId, starts: u64, claim: Option<Claim>) -> bool {
        self.local().witness(peer, starts, claim)
    }

    /// Queues writes for the disk.
    fn write(&mut self, writes: Vec<Persist>);
    /// Returns the results of the disk writes that have finished since the last call.
    fn take_written(&mut self) -> WriteResults;
    /// Sets whether the next completed write triggers an event. If not, the group sees the result when it handles its
    /// next event.
    fn set_write_wakeup(&mut self, awaited: bool);

    /// Sends a message to the thread that applies commands.
    fn deliver(&mut self, message: ToDelivery<Self::Link>);
    /// Returns how far the log has been applied.
    fn applied(&self) -> ApplyProgress;

    /// Requests an event that is handled after the current one. The new event can overtake others if many are queued.
    fn wake(&mut self, wake: WakeReason);
    /// Schedules [`Event::BatchTimerExpired`](crate::group::event_loop::event::Event::BatchTimerExpired) after `time`, replacing
    /// any earlier timer. `None` only cancels the earlier timer.
    fn set_batch_timer(&mut self, time: Option<Duration>);
    /// Starts a background task, such as a disk read, outside the group.
    fn start(&mut self, task: Task);
    /// Starts a [`Task::Record`].
    fn record(&mut self, update: MetadataUpdate, then: AfterMetadataWrite) {
        self.start(Task::Record { update, then });
    }
    /// Returns the function that receives the id of a session which the node opens for itself.
    fn own_session_reply(&mut self) -> OwnSessionReply;
    /// Returns the name of a component of the node that has stopped unexpectedly, if any.
    fn stopped_component(&self) -> Option<&'static str>;
}

/// The results of finished disk writes: the batches that became durable, and any error.
#[derive(Debug, Default)]
pub(crate) struct WriteResults {
    /// For each synced batch, its last write and the time at which it became durable.
    pub(crate) durable: Vec<(WriteId, Instant)>,
    pub(crate) error: Option<StorageError>,
}

/// An event that a group can schedule for itself, to be handled after the current event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeReason {
    /// Requests [`Event::ProposalsQueued`](crate::group::event_loop::event::Event::ProposalsQueued).
    Proposals,
    /// Requests [`Event::ReadsQueued`](crate::group::event_loop::event::Event::ReadsQueued).
    Reads,
}

/// Slow work that runs outside the group.
pub(crate) enum Task {
    /// Reads the log entries that Raft has requested. If there is no request id, reads the first entry, which contains
    /// the cluster id.
    ReadLog(Option<RequestId>, ReadEntries),
    /// Writes the cluster id or the members to disk.
    Record {
        update: MetadataUpdate,
        then: AfterMetadataWrite,
    },
    /// Writes a snapshot to a file.
    WriteSnapshot {
        captured: Box<CapturedState>,
        meta: SnapshotMeta,
    },
    /// Sends this node's snapshot to a peer. Fails immediately if the peer's address is unknown.
    SendSnapshot {
        cluster: Option<ClusterId>,
        to: NodeId,
        address: Option<String>,
        /// The id of the file to send. It differs from the snapshot's id if the file is a
        /// [substitute](crate::group::snapshots::damage).
        file: LogId,
        message: InstallSnapshot,
    },
    /// Hashes the state at the marker `index`, unless `requester` is dropped meanwhile.
    Fingerprint {
        index: raft_core::LogIndex,
        writer: crate::FingerprintWriter,
        pace: crate::Pace,
        requester: std::sync::Weak<()>,
    },
    /// Runs one step of the background check for damage.
    Check(CheckPosition),
    /// Removes the file of a snapshot.
    RemoveSnapshot(LogId),
    /// Checks whether a node that wants to join can be reached at its address.
    CheckReachability {
        request: JoinRequest,
        certificate: Option<PeerCertificate>,
    },
    /// Asks the node at this address for the addresses of the cluster's nodes.
    FindNodes { address: String, cluster: ClusterId },
    /// Invites the node at `address` to join the cluster.
    Invite {
        address: String,
        encoded_request: bytes::Bytes,
        invitation: Invitation,
    },
    /// Asks the listener how many connections and frames it has refused.
    GetListenerStats,
    /// Measures the data folder and the snapshot, and lists the subscribers.
    MeasureResources {
        folder: Option<PathBuf>,
        snapshot: Option<LogId>,
        /// The first entry of the log.
        first: raft_core::LogIndex,
        log_time_ms: u64,
    },
    /// Stops all components of the node after this delay.
    CloseComponents(std::time::Duration, StopMode),
    /// Stops the node's own actor.
    StopActor,
}

/// What the node does once a [`Task::Record`] is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterMetadataWrite {
    /// The node starts Raft in its newly formed cluster.
    StartRaft,
    /// The node stops, because it is no longer a member.
    StopAsRemoved,
    DoNothing,
}

/// Whether a node that stops waits for its subscribers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StopMode {
    /// Subscribed actors get some time to handle the applied commands.
    Clean,
    /// The subscriptions end at once, because the node has failed, or a test has killed it.
    Abrupt,
}

/// Where a pass of the background check continues. It reads the snapshot first, and then the log.
#[derive(Clone, Copy)]
pub(crate) enum CheckPosition {
    Snapshot { last: LogId, chunk: u64 },
    Log(u64),
}

impl CheckPosition {
    pub(crate) fn start(snapshot: Option<LogId>) -> Self {
        snapshot.map_or(Self::Log(0), |last| Self::Snapshot { last, chunk: 0 })
    }
}
