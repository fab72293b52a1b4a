//! Every kind of frame, and the fields of the messages that they carry.
//!
//! To add a message between peers, add a kind to [`FrameKind`], its fields to `frames!`, and a row to `WIRE.md`.
//! If the message is defined in `raft-core`, no other file in this crate needs to change.
//!
//! Invariants:
//! - A kind keeps its number, the format of its body and its version forever. A new kind, or a new format of a body,
//!   gets a new number and a new version ([`FrameKind::version`]).
//! - A frame is sent only to peers that announced the version of its kind in the handshake.

use bytes::Bytes;
use raft_core::{
    CommitAdvanced, DurableMessage, Heartbeat, HeartbeatResponse, Message, OpenMessage, PreVote,
    PreVoteResponse, ReadIndex, ReadIndexResponse, RequestVote, TimeoutNow, VoteResponse,
};

use super::field::{Field, Reader, body, decode_array, encode_array, write_list};
use super::header::{HANDSHAKE_VERSION, MIN_VERSION};
use super::{Frame, MANAGE_LEN_MAX, MANAGED_LEN_MAX, entries, proposals};
use crate::{DecodeError, EncodeError, INQUIRY_ANSWER_LEN_MAX, INQUIRY_LEN_MAX, ITEMS_MAX};

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The kind of a frame. It is encoded as a number, and the meaning of a number never changes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum FrameKind {
            $($(#[$doc])* $name = $number,)*
        }

        impl FrameKind {
            /// Every frame kind that this version knows.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            pub(super) fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    /// Begins the main connection to a peer.
    Hello = 1,
    /// Accepts a connection, in response to one of the hello frames.
    Welcome = 2,
    /// Ends the handshake, or the connection, with a [`Refusal`](crate::Refusal).
    Refuse = 3,
    /// Begins a connection for a snapshot.
    SnapshotHello = 4,
    /// Begins the urgent connection to a peer.
    UrgentHello = 5,
    /// Echoes the nonce of a `Welcome`.
    Confirm = 6,
    /// An inquiry: a single request between nodes that need not be peers. See [`inquire`](crate::inquire()).
    Visit = 7,
    /// Checks whether the peer still responds.
    Ping = 8,
    /// Answers a `Ping`, on the same connection.
    Pong = 9,
    /// Answers an inquiry (a `Visit` frame).
    VisitAnswer = 10,
    /// Carries a [`raft_core::AppendEntries`].
    AppendEntries = 16,
    /// Carries a [`raft_core::Heartbeat`].
    Heartbeat = 17,
    /// Carries a [`raft_core::HeartbeatResponse`].
    HeartbeatResponse = 18,
    /// Carries a [`raft_core::CommitAdvanced`].
    CommitAdvanced = 19,
    /// Carries a [`raft_core::PreVote`].
    PreVote = 20,
    /// Carries a [`raft_core::PreVoteResponse`].
    PreVoteResponse = 21,
    /// Carries a [`raft_core::TimeoutNow`].
    TimeoutNow = 22,
    /// Carries a [`raft_core::ReadIndex`].
    ReadIndex = 23,
    /// Carries a [`raft_core::ReadIndexResponse`].
    ReadIndexResponse = 24,
    /// Carries a [`raft_core::RequestVote`].
    RequestVote = 32,
    /// Carries a [`raft_core::VoteResponse`].
    VoteResponse = 33,
    /// Carries a [`raft_core::AppendResponse`] whose outcome is `Accepted`.
    AppendAccepted = 34,
    /// Carries a [`raft_core::AppendResponse`] whose outcome is `Rejected`.
    AppendRejected = 35,
    /// Carries proposals that a follower forwards ([`Frame::Forward`](crate::Frame::Forward)).
    Forward = 48,
    /// Carries the answers to forwarded proposals ([`Frame::Answers`](crate::Frame::Answers)).
    Answers = 49,
    /// Carries a digest of the applied commands ([`Frame::Digest`](crate::Frame::Digest)).
    Digest = 50,
    /// Carries an administrative request ([`Frame::Manage`](crate::Frame::Manage)).
    Manage = 51,
    /// Carries the answer to an administrative request ([`Frame::Managed`](crate::Frame::Managed)).
    Managed = 52,
    /// Offers a snapshot ([`SnapshotOffer`](crate::SnapshotOffer)).
    SnapshotOffer = 64,
    /// Accepts a snapshot offer, and names the first chunk that the receiver needs.
    SnapshotWanted = 65,
    /// A chunk of a snapshot.
    SnapshotChunk = 66,
    /// Reports that a snapshot was installed, or why it was rejected.
    SnapshotDone = 67,
}

impl FrameKind {
    /// The protocol version that introduced this kind. Frames of this kind always carry that version, even if the
    /// sender supports newer ones, so that every node that knows the kind accepts them.
    pub(crate) fn version(self) -> u8 {
        if self.is_handshake() {
            HANDSHAKE_VERSION
        } else {
            MIN_VERSION
        }
    }

    /// Whether frames of this kind belong to the handshake.
    #[must_use]
    pub fn is_handshake(self) -> bool {
        matches!(
            self,
            Self::Hello
                | Self::SnapshotHello
                | Self::UrgentHello
                | Self::Welcome
                | Self::Refuse
                | Self::Confirm
                | Self::Visit
                | Self::VisitAnswer
        )
    }

    /// Whether frames of this kind use the urgent connection, because a delay could cause an election. They are short.
    #[must_use]
    pub fn is_urgent(self) -> bool {
        matches!(
            self,
            Self::Heartbeat
                | Self::HeartbeatResponse
                | Self::PreVote
                | Self::PreVoteResponse
                | Self::RequestVote
                | Self::VoteResponse
                | Self::TimeoutNow
        )
    }

    /// The maximum payload length for this kind, in bytes. Only some kinds have a limit below the frame length limit.
    pub(super) fn data_len_max(self) -> usize {
        match self {
            Self::Manage => MANAGE_LEN_MAX,
            Self::Managed => MANAGED_LEN_MAX,
            Self::Visit => INQUIRY_LEN_MAX,
            Self::VisitAnswer => INQUIRY_ANSWER_LEN_MAX,
            _ => usize::MAX,
        }
    }
}

/// Generates the encoder and the decoder of frames from lists of their fields. Each message type in `raft-core` has the
/// same name as its frame kind.
macro_rules! frames {
    (
        OpenMessage { $($open:ident $open_fields:tt)* }
        DurableMessage { $($durable:ident $durable_fields:tt)* }
        Frame { $($frame:ident { $($field:ident),* })* }
    ) => {
        $(body!($open $open_fields);)*
        $(body!($durable $durable_fields);)*

        impl Frame {
            pub(super) fn kind(&self) -> FrameKind {
                match self {
                    $(Self::Raft(Message::Open(OpenMessage::$open(_))) => FrameKind::$open,)*
                    $(Self::Raft(Message::Durable(DurableMessage::$durable(_))) => FrameKind::$durable,)*
                    $(Self::$frame { .. } => FrameKind::$frame,)*
                    Self::Raft(Message::Open(OpenMessage::AppendEntries(_))) => FrameKind::AppendEntries,
                    Self::Raft(Message::Durable(DurableMessage::AppendResponse(message))) => {
                        entries::response_kind(message)
                    }
                    Self::Forward(_) => FrameKind::Forward,
                    Self::Answers(_) => FrameKind::Answers,
                }
            }

            /// Fails if the receiver would reject one of the fields.
            pub(super) fn check_fields(&self) -> Result<(), EncodeError> {
                let kind = self.kind();
                match self {
                    $(Self::Raft(Message::Open(OpenMessage::$open(message))) => message.check(kind),)*
                    $(Self::Raft(Message::Durable(DurableMessage::$durable(message))) => message.check(kind),)*
                    $(Self::$frame { $($field),* } => {
                        $($field.check(kind)?;)*
                        Ok(())
                    })*
                    Self::Raft(Message::Open(OpenMessage::AppendEntries(message))) => entries::check_append(message),
                    Self::Raft(Message::Durable(DurableMessage::AppendResponse(message))) => {
                        entries::check_response(message)
                    }
                    Self::Forward(_) => Ok(()),
                    Self::Answers(answers) => answers.iter().try_for_each(proposals::check_answer),
                }
            }

            /// Appends the body of the frame to `body`.
            pub(super) fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
                match self {
                    $(Self::Raft(Message::Open(OpenMessage::$open(message))) => encode_array(message, body),)*
                    $(Self::Raft(Message::Durable(DurableMessage::$durable(message))) => encode_array(message, body),)*
                    $(Self::$frame { $($field),* } => encode_array(&($($field.clone()),*), body),)*
                    Self::Raft(Message::Open(OpenMessage::AppendEntries(message))) => entries::encode(message, body),
                    Self::Raft(Message::Durable(DurableMessage::AppendResponse(message))) => {
                        entries::encode_response(message, body)
                    }
                    Self::Forward(proposals) => write_list(proposals, body, encode_array),
                    Self::Answers(answers) => write_list(answers, body, proposals::encode_answer),
                }
            }

            /// Decodes the body of a frame that an established connection can carry.
            pub(crate) fn take(kind: FrameKind, body: &Bytes) -> Result<Self, DecodeError> {
                Ok(match kind {
                    $(FrameKind::$open => Self::Raft(OpenMessage::$open(decode_array(kind, body)?).into()),)*
                    $(FrameKind::$durable => Self::Raft(DurableMessage::$durable(decode_array(kind, body)?).into()),)*
                    $(FrameKind::$frame => {
                        let ($($field),*) = decode_array(kind, body)?;
                        Self::$frame { $($field),* }
                    })*
                    FrameKind::AppendEntries => Self::Raft(Reader::read_all(kind, body, entries::decode_append)?),
                    FrameKind::AppendAccepted | FrameKind::AppendRejected => {
                        Self::Raft(entries::decode_response(kind, body)?)
                    }
                    FrameKind::Forward => {
                        Self::Forward(Reader::read_all(kind, body, |reader| reader.read_list(ITEMS_MAX, Reader::read_fields))?)
                    }
                    FrameKind::Answers => {
                        let answers = |reader: &mut Reader<'_>| reader.read_list(ITEMS_MAX, proposals::decode_answer);
                        Self::Answers(Reader::read_all(kind, body, answers)?)
                    }
                    FrameKind::Hello
                    | FrameKind::SnapshotHello
                    | FrameKind::UrgentHello
                    | FrameKind::Welcome
                    | FrameKind::Refuse
                    | FrameKind::Confirm
                    | FrameKind::Visit
                    | FrameKind::VisitAnswer
                    | FrameKind::Ping
                    | FrameKind::Pong
                    | FrameKind::SnapshotOffer
                    | FrameKind::SnapshotWanted
                    | FrameKind::SnapshotChunk
                    | FrameKind::SnapshotDone => return Err(DecodeError::OutOfPlace { kind }),
                })
            }
        }
    };
}

frames! {
    OpenMessage {
        Heartbeat { term, commit, round }
        HeartbeatResponse { term, round }
        CommitAdvanced { term, commit }
        PreVote { term, last, transfer }
        PreVoteResponse { term, granted }
        TimeoutNow { term }
        ReadIndex { term, batch }
        ReadIndexResponse { term, batch, index }
    }
    DurableMessage {
        RequestVote { term, last, transfer }
        VoteResponse { term, granted }
    }
    Frame {
        Digest { index, digest, announced }
        Manage { request, data }
        Managed { request, data }
    }
}
