//! What nodes send each other once a connection is established.
//!
//! | module | content |
//! |---|---|
//! | `kind` | every kind of frame, and the fields of the messages: the place to add a message |
//! | `field` | the types of fields, each with its encoding and its valid values |
//! | `entries`, `proposals` | the frames with lists: log entries, forwarded proposals and their answers |
//! | `header`, `encode`, `decode` | from frames to bytes and back |
//! | `outgoing` | a frame for one peer, encoded or not |

mod decode;
mod encode;
mod entries;
mod error;
pub(crate) mod field;
pub(crate) mod header;
pub(crate) mod kind;
pub(crate) mod outgoing;
mod proposals;

use bytes::Bytes;
use raft_core::{LogIndex, Message, NodeId, Term};

pub use decode::FrameDecoder;
pub(crate) use decode::RawFrame;
pub(crate) use encode::FrameSummary;
#[cfg(test)]
pub(crate) use encode::check;
pub use encode::{EncodedFrame, FrameEncoder};
pub use error::{DecodeError, EncodeError};
pub use kind::FrameKind;
pub use outgoing::Outgoing;

/// The longest reason in a [`ForwardOutcome::Refused`], in bytes. Frames with a longer one are neither encoded nor
/// decoded.
pub const REASON_LEN_MAX: usize = 4 << 10;
/// The longest request in a [`Frame::Manage`], in bytes. Frames with a longer one are neither encoded nor decoded.
pub const MANAGE_LEN_MAX: usize = 64 << 10;
/// The longest answer in a [`Frame::Managed`], in bytes, which is enough for a description of all members. Frames with
/// a longer one are neither encoded nor decoded.
pub const MANAGED_LEN_MAX: usize = 256 << 10;

/// A frame on an established connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A Raft protocol message.
    Raft(Message),
    /// Proposals that a follower forwards to the leader. At most [`ITEMS_MAX`](crate::ITEMS_MAX).
    Forward(Vec<Forwarded>),
    /// The leader's answers to forwarded proposals. At most [`ITEMS_MAX`](crate::ITEMS_MAX).
    Answers(Vec<Answer>),
    /// A digest of all commands that the sender has applied, and of their outcomes. Nodes that have applied the same
    /// entries have the same digest.
    Digest {
        /// The last entry that the digest covers.
        index: LogIndex,
        /// A hash that is equal on nodes that have applied the same entries.
        digest: u128,
        /// `true` if the sender is the leader and asks for the receiver's digest at `index`. `false` if this frame
        /// answers such a request.
        announced: bool,
    },
    /// A request to the leader about members or leadership. This crate does not interpret it.
    Manage {
        /// An id that the sender has chosen. The answer, [`Managed`](Self::Managed), repeats it.
        request: u64,
        /// The request, of at most [`MANAGE_LEN_MAX`] bytes.
        data: Bytes,
    },
    /// The answer to a [`Manage`](Self::Manage).
    Managed {
        /// The id of the request.
        request: u64,
        /// The answer, of at most [`MANAGED_LEN_MAX`] bytes.
        data: Bytes,
    },
}

/// A proposal that a follower forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    /// An id that the follower has chosen. The [`Answer`] repeats it.
    pub request: u64,
    /// The command, in the format of a log entry's data.
    pub data: Bytes,
}

/// The leader's answer to a [`Forwarded`] proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The id of the proposal.
    pub request: u64,
    /// What happened to the proposal.
    pub outcome: ForwardOutcome,
}

/// What happened to a [`Forwarded`] proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardOutcome {
    /// The proposal was committed and applied.
    Committed {
        /// The index of the proposal's log entry.
        index: LogIndex,
        /// The term of the proposal's log entry.
        term: Term,
        /// The response of the leader's state machine.
        response: Bytes,
    },
    /// The proposal was committed, but the state machine refused it, so it had no effect.
    Refused {
        /// The index of the proposal's log entry.
        index: LogIndex,
        /// The term of the proposal's log entry.
        term: Term,
        /// The reason, as UTF-8 text of at most [`REASON_LEN_MAX`] bytes.
        reason: Bytes,
    },
    /// The proposal was committed, but not applied at this index because of the state of its client session.
    NotApplied {
        /// Why the proposal was not applied.
        why: NotApplied,
    },
    /// The proposal was not appended, because the receiver is not the leader.
    NotLeader {
        /// The leader, if the receiver knows it.
        leader: Option<NodeId>,
    },
    /// The proposal was not appended, because the leader has reached its limit of pending proposals.
    Busy,
    /// The proposal was not appended, because the command is too long.
    TooLarge {
        /// The longest command that the leader accepts, in bytes.
        max: u64,
    },
    /// The proposal is not in the log, because another leader has replaced its entry.
    Superseded,
    /// The outcome is unknown: the proposal may be in the log, or may still be appended.
    Unknown,
}

/// Why a committed proposal was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotApplied {
    /// The proposal was applied earlier, but the response is no longer stored.
    AnswerForgotten {
        /// The index of the log entry that was applied.
        index: LogIndex,
        /// The term of the log entry that was applied.
        term: Term,
    },
    /// The proposal was cancelled before it was applied, and will never be applied.
    Cancelled {
        /// The index of the log entry that cancelled the proposal.
        index: LogIndex,
        /// The term of the log entry that cancelled the proposal.
        term: Term,
    },
    /// The session no longer exists. The proposal may have been applied earlier.
    SessionExpired,
    /// The proposal's sequence number is too far above the lowest pending sequence number of its session.
    BeyondWindow,
    /// The proposal's sequence number is below the lowest pending one, so the client already knows the outcome.
    Acknowledged,
    /// The cluster has reached its limit of sessions.
    TooManySessions,
    /// The proposal's encoding is invalid.
    Malformed,
}
