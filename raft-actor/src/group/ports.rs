//! What a [`Group`](crate::group::Group) needs from the world outside it: the network, the disk, the thread that
//! applies commands, and timers.
//!
//! The node implements this with actors ([`Shell`](crate::node::shell::Shell)), and the simulation with queues in
//! memory.
//!
//! Invariants:
//! - No method waits, and none calls back into the group. What takes time is a [`Task`], whose result arrives as an
//!   [`Event`](crate::group::event::Event).
//! - Each receiver handles what it receives in the order in which it was handed over.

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
use crate::snapshots::file::Captured;
use crate::view::{Link, NotSent, Urgency};

/// See the [module](self).
pub(crate) trait Ports: Sized + 'static {
    /// The connection to one peer. Clones are the same connection.
    type Link: Link;

    /// Starts to connect to a peer, and does so again whenever the connection is lost.
    fn connect(&mut self, peer: NodeId) -> Self::Link;
    /// Ends the connection to a peer for good.
    fn disconnect(&mut self, peer: NodeId, link: &Self::Link);
    /// Puts a frame into the queue of a connection.
    fn send(&mut self, to: &Self::Link, frame: Frame, urgency: Urgency) -> Result<(), NotSent>;

    /// The state against which handshakes are validated.
    fn local(&self) -> &LocalNode;
    /// What a peer supports, according to its last handshake.
    fn abilities_of(&self, peer: NodeId) -> Option<Abilities> {
        self.local().abilities_of(peer)
    }
    /// Records what a message claims about the disk of a peer. `starts` is the number of the start in which the peer
    /// has sent it. Returns `false` if the message must be ignored, because a later start of the peer has connected
    /// since.
    fn witness(&mut self, peer: NodeId, starts: u64, claim: Option<Claim>) -> bool {
        self.local().witness(peer, starts, claim)
    }

    /// Hands writes to the disk.
    fn write(&mut self, writes: Vec<Persist>);
    /// The results of writes since the last call.
    fn written(&mut self) -> Written;
    /// Sets whether the result of the next write causes an event. Otherwise, the group learns it with the next event.
    fn await_write(&mut self, awaited: bool);

    /// Hands something to the thread that applies commands.
    fn deliver(&mut self, message: ToDelivery<Self::Link>);
    /// How far commands are applied.
    fn applied(&self) -> ApplyProgress;

    /// Requests an event, which is handled after this one. It can overtake others if many are waiting.
    fn wake(&mut self, wake: Wake);
    /// Requests [`Event::BatchTimerExpired`](crate::group::event::Event::BatchTimerExpired) after this time, instead of an earlier
    /// request. `None` only cancels the earlier request.
    fn gather_for(&mut self, time: Option<Duration>);
    /// Starts a task outside the group.
    fn start(&mut self, task: Task);
    /// Returns the function that receives the id of a session which the node opens for itself.
    fn own_session_reply(&mut self) -> OwnSessionReply;
    /// The name of a part of the node that has stopped by itself.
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
    /// [`Event::ProposalsQueued`](crate::group::event::Event::ProposalsQueued).
    Proposals,
    /// [`Event::ReadsQueued`](crate::group::event::Event::ReadsQueued).
    Reads,
}

/// Work that takes time.
pub(crate) enum Task {
    /// Reads entries for a request of the protocol. Without one, it reads the first entry, which names the cluster.
    Read(Option<RequestId>, ReadEntries),
    /// Records the cluster or its members on the disk.
    Record {
        record: MetadataUpdate,
        then: AfterRecord,
    },
    /// Writes a snapshot to a file.
    WriteSnapshot {
        captured: Box<Captured>,
        meta: SnapshotMeta,
    },
    /// Sends this node's snapshot to a peer. Without an address, this fails at once.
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
    AskListener,
    /// Ends all parts of the node.
    Close,
    /// Ends the node itself.
    Stop,
}

/// What follows when a record is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterRecord {
    /// The node begins to take part in its new cluster.
    TakePart,
    /// This node is no longer a member, and ends.
    Depart,
    Nothing,
}
