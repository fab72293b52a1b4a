//! Packets in flight between nodes.
//!
//! The network keeps every packet until it is delivered; a lost packet is one that is never delivered. Equal packets
//! are merged, which is equivalent to losing one. A delivered packet may stay in the network a limited number of times,
//! which models duplication.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use raft_core::{DurableMessage, Envelope, InstallSnapshot, Message, NodeId, OpenMessage, Term};

use crate::scenario::StaleMessagePolicy;

/// Returns a 64-bit hash that identifies a value. A collision is as unlikely as a collision between the model
/// checker's own state fingerprints.
pub(crate) fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The content of a packet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PacketBody {
    /// A Raft message with its sender and receiver.
    Message(Envelope),
    /// A snapshot file with its `InstallSnapshot` message.
    Snapshot {
        /// The leader that sends the snapshot.
        from: NodeId,
        /// The follower that receives the snapshot.
        to: NodeId,
        /// The term and the snapshot's metadata.
        message: InstallSnapshot,
    },
    /// The transport reports the result of a snapshot transfer to the sender.
    SnapshotResult {
        /// The sender of the snapshot.
        to: NodeId,
        /// The receiver of the snapshot.
        peer: NodeId,
        /// Whether the snapshot arrived.
        arrived: bool,
    },
}

/// A packet in flight. The body is shared between all model states that contain the packet.
#[derive(Clone, PartialEq, Eq)]
pub struct Packet {
    digest: u64,
    body: Arc<PacketBody>,
}

impl Hash for Packet {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.digest);
    }
}

impl Packet {
    /// Creates a packet and computes its digest.
    #[must_use]
    pub fn new(body: PacketBody) -> Self {
        Self {
            digest: digest(&body),
            body: Arc::new(body),
        }
    }

    /// Creates a packet that contains a Raft message.
    #[must_use]
    pub fn message(from: NodeId, to: NodeId, message: impl Into<Message>) -> Self {
        let message = message.into();
        Self::new(PacketBody::Message(Envelope { from, to, message }))
    }

    /// Returns the content of the packet.
    #[must_use]
    pub fn body(&self) -> &PacketBody {
        &self.body
    }

    /// Returns the node that receives the packet.
    #[must_use]
    pub fn receiver(&self) -> NodeId {
        match &*self.body {
            PacketBody::Message(envelope) => envelope.to,
            PacketBody::Snapshot { to, .. } | PacketBody::SnapshotResult { to, .. } => *to,
        }
    }

    /// Returns the sender, or the peer whose snapshot transfer the packet reports.
    #[must_use]
    pub fn sender(&self) -> NodeId {
        match &*self.body {
            PacketBody::Message(envelope) => envelope.from,
            PacketBody::Snapshot { from, .. } => *from,
            PacketBody::SnapshotResult { peer, .. } => *peer,
        }
    }

    /// Whether the policy `drop_stale` drops this packet as outdated, given that the receiver has the term `durable` on
    /// its disk.
    #[must_use]
    pub fn is_stale(&self, durable: Term, drop_stale: StaleMessagePolicy) -> bool {
        let PacketBody::Message(Envelope { message, .. }) = &*self.body else {
            return false;
        };
        let answer = match message {
            Message::Durable(m) => !matches!(m, DurableMessage::RequestVote(_)),
            Message::Open(m) => matches!(
                m,
                OpenMessage::HeartbeatResponse(_)
                    | OpenMessage::PreVoteResponse(_)
                    | OpenMessage::ReadIndexResponse(_)
                    | OpenMessage::TimeoutNow(_)
            ),
        };
        message.term() < durable
            && match drop_stale {
                StaleMessagePolicy::KeepAll => false,
                StaleMessagePolicy::DropResponses => answer,
                StaleMessagePolicy::DropAll => true,
            }
    }
}

impl fmt::Debug for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.body {
            PacketBody::Message(Envelope { from, to, message }) => {
                write!(f, "{from}->{to} {}", sim::format_message(message))
            }
            PacketBody::Snapshot { from, to, message } => {
                let last = message.snapshot.last;
                let term = message.term;
                write!(
                    f,
                    "{from}->{to} InstallSnapshot t{term} through {last}, with its file"
                )
            }
            PacketBody::SnapshotResult { to, peer, arrived } => {
                let result = if *arrived { "reached" } else { "did not reach" };
                write!(
                    f,
                    "the transport tells {to} that its snapshot {result} {peer}"
                )
            }
        }
    }
}

/// The packets in flight, sorted by digest so that equal sets compare equal.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Network(Vec<Packet>);

impl Network {
    /// Adds a packet to the network. Returns `false` if an equal one is already in flight.
    pub(crate) fn send(&mut self, packet: Packet) -> bool {
        match self.0.binary_search_by_key(&packet.digest, |p| p.digest) {
            Ok(_) => false,
            Err(at) => {
                self.0.insert(at, packet);
                true
            }
        }
    }

    /// Removes a packet from the network.
    pub(crate) fn remove(&mut self, packet: &Packet) {
        self.0.retain(|p| p.digest != packet.digest);
    }

    /// Removes all packets for which `should_drop` returns `true`.
    pub(crate) fn remove_if(&mut self, should_drop: impl Fn(&Packet) -> bool) {
        self.0.retain(|p| !should_drop(p));
    }

    /// Iterates over the packets in the order of their digests.
    pub fn iter(&self) -> impl Iterator<Item = &Packet> {
        self.0.iter()
    }
}
