//! The frames, events and errors that connections report to the node.
//!
//! Invariant: a connection waits until its event has been handled. So the recipient's mailbox holds at most one event
//! per connection, possibly followed by a `Closed` event.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use actix::Message;
use raft_core::{ClusterId, Incarnation, NodeId};

use crate::{DecodeError, DiskState, Frame, Refusal};

/// Frames from a peer, in order.
///
/// The connection waits until the frames have been handled. Meanwhile, further frames wait in the socket buffers, and
/// then in the peer's queue. Frames on the urgent connection can overtake frames on the main connection.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Inbound {
    /// The id of the peer.
    pub from: NodeId,
    /// The number of times the peer has started with its data folder.
    pub starts: u64,
    /// The frames, at least one.
    pub frames: Vec<Frame>,
}

/// The information about itself that a peer sent in a successful handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerHello {
    /// The id of the peer's data folder.
    pub incarnation: Incarnation,
    /// The number of times the peer has started with this data folder.
    pub starts: u64,
    /// The id of the peer's cluster, or `None` if the cluster has not formed yet.
    pub cluster: Option<ClusterId>,
    /// The state of the peer's disk when its process started.
    pub held: DiskState,
    /// The address that the peer advertises. It can be empty.
    pub address: String,
}

/// A change in the state of a connection.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum PeerEvent {
    /// This node has connected to the peer, and can send frames to it from now on.
    Connected {
        /// The id of the peer.
        peer: NodeId,
        /// The information about itself that the peer sent in the handshake.
        hello: PeerHello,
    },
    /// The main connection to the peer was lost. This event follows `Connected`. All queued frames were dropped.
    Lost {
        /// The id of the peer.
        peer: NodeId,
        /// `true` if the peer's host closed the connection, which happens when the peer's process dies. If the next
        /// event is `Unreachable { refused: true }`, the process has exited. If the value is `false`, the state of the
        /// process is unknown.
        reset: bool,
        /// Why the connection ended.
        reason: DisconnectReason,
    },
    /// An attempt to connect to the peer has failed. The delay between attempts grows.
    Unreachable {
        /// The id of the peer.
        peer: NodeId,
        /// `true` if the connection was refused at the address of the last successful connection, which means that no
        /// process listens there any more. A refusal at any other address gives `false`.
        refused: bool,
        /// Why the attempt failed.
        reason: DialError,
    },
    /// The peer has refused the connection, or this node has refused the node at that address. The delay before the
    /// next attempt grows.
    Refused {
        /// The id of the peer.
        peer: NodeId,
        /// Why the connection was refused.
        reason: Refusal,
    },
    /// This node has accepted the main connection of the peer, whose frames follow as [`Inbound`]. The peer may be a
    /// node that is not a member yet. Sending frames to it needs a [`PeerConnection`](crate::PeerConnection).
    Accepted {
        /// The id of the peer.
        peer: NodeId,
        /// The information about itself that the peer sent in the handshake.
        hello: PeerHello,
    },
    /// The main connection from the peer has ended and delivers no more frames. If the peer closed the connection, all
    /// received frames are delivered first, and this event is delayed by up to 500 ms until the urgent connection ends.
    /// If the connection ended early, no `Accepted` event precedes this one.
    Closed {
        /// The id of the peer.
        peer: NodeId,
        /// Why the connection ended.
        reason: DisconnectReason,
    },
    /// This node has refused a connection. At most ten events in ten seconds are sent for each kind of refusal, but
    /// the statistics count every refusal.
    Turned {
        /// The id of the other node, if it has sent one in the handshake.
        peer: Option<NodeId>,
        /// The address of the other node.
        remote: SocketAddr,
        /// Why this node refused the connection.
        reason: Refusal,
    },
    /// The listener has failed, and accepts no more connections.
    ListenerFailed {
        /// The error or the panic that ended the listener.
        reason: DisconnectReason,
    },
}

/// Why an attempt to connect has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DialError {
    /// No address of the peer is known.
    #[error("its address is not known yet")]
    NoAddress,
    /// The name cannot be looked up, or the host does not respond.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// The address (`host:port`) that was dialled, before name resolution.
        address: String,
        /// The error of the operating system or of the lookup.
        source: io::Error,
    },
    /// The host at the address did not respond within the timeout.
    #[error("no answer from {address} within {limit:?}")]
    TimedOut {
        /// The address (`host:port`) that was dialled, before name resolution.
        address: String,
        /// The timeout that was exceeded.
        limit: Duration,
    },
    /// The connection ended during the handshake.
    #[error("the handshake with {address} failed: {source}")]
    Handshake {
        /// The address (`host:port`) that was dialled, before name resolution.
        address: String,
        /// Why the connection ended.
        source: DisconnectReason,
    },
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DisconnectReason {
    /// The other side has closed the connection.
    #[error("the other side closed the connection")]
    Closed,
    /// The other side has reset the connection.
    #[error("the other side reset the connection")]
    Reset,
    /// The operating system has reported an error.
    #[error("the connection failed: {0}")]
    Io(io::Error),
    /// No data could be written to the connection for this long.
    #[error("the connection made no progress for {0:?}")]
    Stalled(Duration),
    /// Nothing was received, or a ping was not answered, for this long.
    #[error("the other side was silent for {0:?}")]
    Idle(Duration),
    /// An invalid frame was received.
    #[error("malformed frame: {0}")]
    Malformed(#[from] DecodeError),
    /// The other side has refused this node after the handshake.
    #[error("refused by the other side: {0}")]
    Refused(Refusal),
    /// This node uses TLS, but the program at the address does not.
    #[error(
        "the other side does not speak TLS: check that the address belongs to a node, and that this node uses TLS too"
    )]
    NotTls,
    /// The same node has opened a newer connection.
    #[error("replaced by a newer connection from the same node")]
    Replaced,
    /// New information, such as a membership change, contradicts what the other side sent in the handshake.
    #[error("closed, because the other node is no longer accepted: {0}")]
    Contradicted(Refusal),
    /// The connection limit was reached, and this connection was closed to make room for a newer one.
    #[error("too many connections")]
    Evicted,
    /// This node has closed the connection.
    #[error("stopped")]
    Stopped,
    /// The actor that receives the frames has stopped.
    #[error("the part of the node that handles its messages has stopped")]
    ReceiverGone,
    /// The task of the connection has panicked. This is a bug in this crate.
    #[error("the connection's task panicked")]
    Panicked,
}

impl DisconnectReason {
    /// Whether the other side has closed or reset the connection.
    #[must_use]
    pub fn is_reset(&self) -> bool {
        matches!(self, Self::Closed | Self::Reset)
    }
}

impl From<io::Error> for DisconnectReason {
    fn from(error: io::Error) -> Self {
        if let Some(inner) = error.get_ref()
            && let Some(refusal) = inner.downcast_ref::<Refusal>()
        {
            return Self::Refused(refusal.clone());
        }

        match error.kind() {
            io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe => Self::Reset,
            io::ErrorKind::UnexpectedEof => Self::Closed,
            _ => Self::Io(error),
        }
    }
}
