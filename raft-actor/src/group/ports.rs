//! What a [`Group`](crate::group::Group) needs from the world outside it: the network, the disk, the thread that
//! applies commands, and timers.
//!
//! The node implements this with actors ([`Shell`](crate::node::shell::Shell)), and the simulation with queues in
//! memory.
//!
//! Invariants:
//! - No method blocks or calls back into the group. Slow work runs as a [`Task`], whose result arrives as an
//!   [`Event`](crate::group::event::Event).
//! - Each recipient handles its messages in the order in which they were sent.

use std::time::{Duration, Instant};

use raft_core::{
    ClusterId, InstallSnapshot, LogId, NodeId, Persist, RequestId, SnapshotMeta, WriteId,
};
use raft_net::{Abilities, Claim, Frame, LocalNode, PeerCertificate};
use raft_storage::{MetadataUpdate, ReadEntries, StorageError};

pub(crate) use crate::delivery::ToDelivery;
use crate::ledger::ApplyProgress;
use crate::membership::joining::{Invitation, JoinRequest};
use crate::proposals::OwnSessionReply;
use crate::snapshots::file::CapturedState;
use crate::view::{Link, NotSent, Urgency};

/// The interface between a group and the outside world. See the [module documentation](self).
pub(crate) trait Ports: Sized + 'static {
    /// The connection to one peer. Clones are the same connection.
    type Link: Link;

    /// Starts connecting to a peer, and reconnects whenever the connection is lost.
    fn connect(&mut self, peer: NodeId) -> Self::Link;
    /// Closes the connection to a peer permanently.
    fn disconnect(&mut self, peer: NodeId, link: &Self::Link);
    /// Puts a frame into the queue of a connection.
    fn send(&mut self, to: &Self::Link, frame: Frame, urgency: Urgency) -> Result<(), NotSent>;

    /// The state against which handshakes are validated.
    fn local(&self) -> &LocalNode;
    /// What a peer supports, according to its last handshake.
    fn abilities_of(&self, peer: NodeId) -> Option<Abilities> {
        self.local().abilities_of(peer)
    }
    /// Records what a message claims about a peer's disk. `starts` is the peer's start count, which identifies the
    /// process that sent the message. Returns `false` if the message must be ignored, because a newer process of that
    /// peer has connected since.
    fn witness(&mut self, peer: NodeId, starts: u64, claim: Option<Claim>) -> bool {
        self.local().witness(peer, starts, claim)
    }

    /// Queues writes for the disk.
    fn write(&mut self, writes: Vec<Persist>);
    /// The results of writes since the last call.
    fn written(&mut self) -> Written;
    /// Sets whether the next completed write triggers an event. If not, the group sees the result when it handles its
    /// next event.
    fn await_write(&mut self, awaited: bool);

    /// Sends a message to the thread that applies commands.
    fn deliver(&mut self, message: ToDelivery<Self::Link>);
    /// Returns how far the log has been applied.
    fn applied(&self) -> ApplyProgress;

    /// Requests an event that is handled after the current one. The new event can overtake others if many are queued.
    fn wake(&mut self, wake: Wake);
    /// Schedules [`Event::BatchTimerExpired`](crate::group::event::Event::BatchTimerExpired) after `time`, replacing
    /// any earlier timer. `None` only cancels the earlier timer.
    fn set_batch_timer(&mut self, time: Option<Duration>);
    /// Starts a task outside the group.
    fn start(&mut self, task: Task);
    /// Returns the function that receives the id of a session which the node opens for itself.
    fn own_session_reply(&mut self) -> OwnSessionReply;
    /// Returns the name of a part of the node that has stopped unexpectedly, if any.
    fn stopped_part(&self) -> Option<&'static str>;
}

/// The results of writes.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// For each synced batch, its last write and the time at which it became durable.
    pub(crate) durable: Vec<(WriteId, Instant)>,
    pub(crate) failed: Option<StorageError>,
}

/// An event that a group can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    /// Requests [`Event::ProposalsQueued`](crate::group::event::Event::ProposalsQueued).
    Proposals,
    /// Requests [`Event::ReadsQueued`](crate::group::event::Event::ReadsQueued).
    Reads,
}

/// Slow work that runs outside the group.
pub(crate) enum Task {
    /// Reads log entries for a request of the protocol. Without a request id, reads the first entry, which contains the
    /// cluster id.
    Read(Option<RequestId>, ReadEntries),
    /// Writes the cluster id or the members to disk.
    Record {
        record: MetadataUpdate,
        then: AfterRecord,
    },
    /// Writes a snapshot to a file.
    WriteSnapshot {
        captured: Box<CapturedState>,
        meta: SnapshotMeta,
    },
    /// Sends this node's snapshot to a peer. Fails immediately if the peer's address is unknown.
    SendSnapshot {
        to: NodeId,
        address: Option<String>,
        message: InstallSnapshot,
    },
    /// Removes the file of a snapshot.
    RemoveSnapshot(LogId),
    /// Checks whether a node that wants to join can be reached at its address.
    Reach {
        request: JoinRequest,
        certificate: Option<PeerCertificate>,
        has_switched: bool,
    },
    /// Asks the node at this address for the addresses of the cluster's nodes.
    FindNodes { address: String, cluster: ClusterId },
    /// Asks the node at this address to join.
    Invite {
        address: String,
        question: bytes::Bytes,
        invitation: Invitation,
    },
    /// Asks the listener how many connections and frames it has refused.
    GetListenerStats,
    /// Ends all parts of the node.
    Close,
    /// Stops the node's own actor.
    Stop,
}

/// What the node does once a [`Task::Record`] is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterRecord {
    /// The node begins to take part in its new cluster.
    TakePart,
    /// The node stops, because it is no longer a member.
    Depart,
    Nothing,
}
