//! The network connections between nodes: MessagePack frames over TCP.
//!
//! A node connects to each peer and sends its frames on this connection ([`PeerConnection`]). The frames from the peer
//! arrive on the connection that the peer has opened ([`Listener`]). First, both nodes identify themselves in a
//! handshake. If one of them does not accept the other, it sends the reason ([`Refusal`]) and closes the connection.
//!
//! A node opens up to three connections to each peer, so that votes and heartbeats do not wait behind long frames: an
//! urgent connection for short frames ([`FrameKind::is_urgent`]), a main connection for the others, and one for a
//! snapshot ([`SnapshotSender`]). The peer counts as connected while the main connection exists. All three reach the
//! same listener and begin with the same handshake.
//!
//! Guarantees:
//!
//! - The frames of a connection arrive completely, unchanged and in order. When a connection is lost, it is unknown
//!   which of the last frames have arrived. Raft repeats what is necessary.
//! - [`Inbound::from`] is the node that opened the connection. The handshake has checked that node's cluster, data
//!   folder and start count, and that its disk still has everything it acknowledged to this node ([`LocalNode`]). The
//!   sender can be a member that this node does not know yet, but never a node whose removal this node knows about.
//! - Every queue has a limit ([`Limits`]). If a queue is full, the sender receives an error at once. Every dropped
//!   frame is counted.
//! - A decoded message cannot cause an overflow in `raft-core`, and needs memory in proportion to its length.
//! - When a snapshot is reported as received, it is complete and durable. An interrupted transfer can be resumed for a
//!   few minutes. Neither side holds more than a few chunks in memory.
//!
//! A node that is not a peer, or not yet, can send a single request with [`inquire()`]. A node that has no id yet can
//! answer such requests, too ([`BoundListener::start_joining`]).
//!
//! With [`Tls`], all connections use mutual TLS. Without it, the other node must run as the same user or as root, or
//! everyone in the network must be trusted. Nodes in the same process can communicate without a network
//! ([`Listener::bind`]).
//!
//! `WIRE.md` describes the format of the frames.
//!
//! The modules, in the order in which to read them:
//!
//! | module | content |
//! |---|---|
//! | `frame` | everything that nodes send each other, and its encoding |
//! | `handshake`, `refusal` | how a connection begins, and why it is refused |
//! | `local` | what this node knows about the members and its connections, to validate handshakes |
//! | `transport`, `tls`, `dial` | the bytes of a connection: sockets, encryption, names and addresses |
//! | `owner` | which user is at the other end of a connection without TLS |
//! | `peer`, `listener` | the connections to a peer, and those from all peers |
//! | `snapshot`, `inquiry` | snapshots, and requests without a handshake |
//! | `text_file`, `exposure` | how all crates read settings, tokens, secrets and certificates, and which files are not private |
//! | `platform` | what differs between operating systems |

mod dial;
mod event;
#[doc(hidden)]
pub mod exposure;
mod frame;
mod handshake;
mod inquiry;
mod limits;
mod listener;
mod local;
mod log_limit;
mod owner;
mod peer;
mod platform;
mod refusal;
#[doc(hidden)]
pub mod simulation;
mod snapshot;
mod span;
#[doc(hidden)]
pub mod text_file;
mod tls;
mod transport;
mod util;

#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzz;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use dial::is_unexpected_loopback;
#[cfg(feature = "slow-names")]
#[doc(hidden)]
pub use dial::slow_names::set_slow_name;
pub use dial::{AddressProblem, LookupError, look_up};
pub use event::{DialError, DisconnectReason, Inbound, PeerEvent, PeerHello};
pub use frame::{
    Answer, DecodeError, EncodeError, EncodedFrame, ForwardOutcome, Forwarded, Frame, FrameDecoder,
    FrameEncoder, FrameKind, MANAGE_LEN_MAX, MANAGED_LEN_MAX, NotApplied, Outgoing, REASON_LEN_MAX,
};
pub use handshake::Abilities;
pub use inquiry::{
    INQUIRY_ANSWER_LEN_MAX, INQUIRY_LEN_MAX, Inquiry, InquiryError, PeerCertificate, inquire,
};
pub use limits::{ITEMS_MAX, Limits, SNAPSHOT_CHUNK_LEN_MAX};
pub use listener::{
    BoundListener, ConnectionAttempt, GetListenerStats, JoiningListener, ListenError, Listener,
    ListenerStats, Recipients, StopListener,
};
pub use local::{Claim, DiskState, KnownMember, LocalNode};
#[doc(hidden)]
pub use log_limit::{LogRateLimiter, RepeatFilter};
#[doc(hidden)]
pub use owner::{OwnerCheck, Untrusted};
pub use peer::{PeerConnection, PeerSender, PeerStats, RoundTrip, SendError};
pub use raft_core::membership::{ADDRESS_LEN_MAX, is_address};
pub use refusal::Refusal;
pub use snapshot::{
    ChunkSink, ChunkSource, NotTaken, ReceptionStats, SnapshotArrived, SnapshotOffer,
    SnapshotProgress, SnapshotReceiver, SnapshotSender, SnapshotSent, SnapshotTransfer,
    TransferError, TransferRate, WhyNotTaken,
};
#[doc(hidden)]
pub use span::optional_span;
pub use tls::{
    CertificateKind, CertificateProblem, CertificateValidity, SecretProblem, Tls, TlsFile,
    TlsFileError, TlsFileProblem, TlsFiles, TlsName, TlsNameError, TlsStats,
};
#[doc(hidden)]
pub use tls::{ClusterSecret, pem};
pub use transport::in_process::is_within_process;
#[doc(hidden)]
pub use transport::partition::set_cut_off;
#[doc(hidden)]
pub use util::{absolute_if_exists, lock, unpoisoned};
