//! Why a frame cannot be encoded or decoded.

use raft_core::membership::{ADDRESS_LEN_MAX, MEMBERS_MAX};
use raft_core::{LogIndex, Term};

use crate::{FrameKind, ITEMS_MAX, REASON_LEN_MAX};

/// Why a frame was not encoded. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The frame exceeds [`Limits::frame_len_max`](crate::Limits::frame_len_max).
    #[error("the frame has {len} bytes, but the limit is {max}")]
    TooLong {
        /// The length of the frame, in bytes.
        len: usize,
        /// The maximum allowed length of a frame, in bytes.
        max: usize,
    },
    /// The frame contains more than [`ITEMS_MAX`](crate::ITEMS_MAX) entries, proposals or answers.
    #[error("the frame contains {items} items, but the limit is {max}", max = ITEMS_MAX)]
    TooManyItems {
        /// The number of entries, proposals or answers in the frame.
        items: usize,
    },
    /// This node's member list is too long for a handshake.
    #[error("the list of peers names {members} nodes, but the limit is {max}", max = MEMBERS_MAX)]
    TooManyMembers {
        /// The number of members in this node's list.
        members: usize,
    },
    /// This node's handshake, which lists all members, exceeds
    /// [`Limits::handshake_frame_len_max`](crate::Limits::handshake_frame_len_max).
    #[error(
        "the handshake with the {members} nodes of the list of peers has {len} bytes, but the limit is {max}"
    )]
    IntroductionTooLong {
        /// The number of members that the handshake lists.
        members: usize,
        /// The length of the frame, in bytes.
        len: usize,
        /// The maximum allowed length of a handshake frame, in bytes.
        max: usize,
    },
    /// The address that this node advertises is invalid.
    #[error("the advertised address {address:?} is invalid: it must be host:port with at most {max} bytes", max = ADDRESS_LEN_MAX)]
    Address {
        /// The invalid advertised address.
        address: String,
    },
    /// The entries of an AppendEntries are not consecutive, or their terms decrease or exceed the term of the message.
    #[error("entry {index} does not follow the previous one")]
    NotARun {
        /// The index of the first entry that is out of sequence or has an invalid term.
        index: LogIndex,
    },
    /// A term, an index or a round is 2^63 or more.
    #[error("number {number} is out of range")]
    Number {
        /// The number that is out of range.
        number: u64,
    },
    /// The reason of a refused command is longer than [`REASON_LEN_MAX`](crate::REASON_LEN_MAX), or is not UTF-8.
    #[error("the reason of a refusal has {len} bytes, but must be UTF-8 text with at most {max} bytes", max = REASON_LEN_MAX)]
    Reason {
        /// The length of the reason, in bytes.
        len: usize,
    },
    /// The data in a frame of this kind is too long.
    #[error("a {kind:?} frame carries {len} bytes, but the limit is {max}")]
    Payload {
        /// The kind of the frame.
        kind: FrameKind,
        /// The length of the data, in bytes.
        len: usize,
        /// The maximum allowed length of the data, in bytes.
        max: usize,
    },
    /// The snapshot offer is invalid: no correct leader could send it, or its chunk length is out of range.
    #[error("the offer of the snapshot is invalid: {why}")]
    Offer {
        /// What is wrong with the offer.
        why: String,
    },
    /// MessagePack failed, for example because memory ran out.
    #[error("cannot encode the body of the frame: {0}")]
    Body(#[from] rmp_serde::encode::Error),
}

/// Why received bytes are not a valid frame. The connection on which they arrived is closed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The stream does not begin with the magic bytes of this protocol.
    #[error("the data does not follow this protocol")]
    Magic,
    /// The header does not have the protocol version that introduced this kind of frame.
    #[error("a frame has protocol version {found} instead of {expected}")]
    Version {
        /// The version in the header.
        found: u8,
        /// The protocol version that introduced this frame kind, or 0 for handshake frames.
        expected: u8,
    },
    /// This version does not know the frame kind, and did not announce support for it in the handshake.
    #[error("unknown frame kind {number}")]
    Kind {
        /// The unknown frame kind number from the header.
        number: u8,
    },
    /// A frame of this kind is not allowed on this connection, or at this stage of it.
    #[error("a frame of kind {kind:?} is not allowed here")]
    OutOfPlace {
        /// The kind of the frame.
        kind: FrameKind,
    },
    /// The header has flags set, but the protocol defines no flags.
    #[error("unknown flags {flags:#06x}")]
    Flags {
        /// The flags in the header, which must be 0.
        flags: u16,
    },
    /// The group id in the header is not 0.
    #[error("unknown group {group}")]
    Group {
        /// The group id that was found in the header.
        group: u64,
    },
    /// The header announces a longer frame than allowed.
    #[error("the header of a frame announces {len} bytes, but the limit is {max}")]
    TooLong {
        /// The announced length of the whole frame, in bytes.
        len: u64,
        /// The maximum allowed length of a frame, in bytes.
        max: usize,
    },
    /// The frame was corrupted in transit.
    #[error("a frame is damaged: its checksum is {found:08x} instead of {expected:08x}")]
    Checksum {
        /// The checksum of the received bytes.
        found: u32,
        /// The checksum in the header.
        expected: u32,
    },
    /// The body does not have the fields that frames of this kind have.
    #[error("the body of a {kind:?} frame is invalid: {source}")]
    Body {
        /// The kind of the frame.
        kind: FrameKind,
        /// The error from decoding the MessagePack body.
        source: rmp_serde::decode::Error,
    },
    /// The frame has extra bytes after its body.
    #[error("unexpected bytes after the body of a {kind:?} frame")]
    Trailing {
        /// The kind of the frame.
        kind: FrameKind,
    },
    /// A term, an index or a round is 2^63 or more.
    #[error("{what} {number} is out of range")]
    Number {
        /// The name of the field that is out of range.
        what: &'static str,
        /// The number that is out of range.
        number: u64,
    },
    /// This version does not know the kind of a log entry.
    #[error("entry {index} has the unknown kind {number}")]
    EntryKind {
        /// The unknown entry kind number.
        number: u8,
        /// The index of the entry.
        index: LogIndex,
    },
    /// The term of an entry is lower than that of the previous entry, or higher than that of the message.
    #[error("entry {index} has term {term}, which is not between {at_least} and {at_most}")]
    EntryTerm {
        /// The term of the entry.
        term: Term,
        /// The index of the entry.
        index: LogIndex,
        /// The term of the previous entry.
        at_least: Term,
        /// The term of the message.
        at_most: Term,
    },
    /// The reason of a refused command is too long, or is not UTF-8.
    #[error("the reason of a refusal has {len} bytes, but must be UTF-8 text with at most {max} bytes", max = REASON_LEN_MAX)]
    Reason {
        /// The length of the reason, in bytes.
        len: usize,
    },
    /// The data in a frame of this kind is too long.
    #[error("a {kind:?} frame carries {len} bytes, but the limit is {max}")]
    Payload {
        /// The kind of the frame.
        kind: FrameKind,
        /// The length of the data, in bytes.
        len: usize,
        /// The maximum allowed length of the data, in bytes.
        max: usize,
    },
    /// The address that the sender advertises is invalid.
    #[error("an address has {len} bytes, but must be host:port with at most {max} bytes", max = ADDRESS_LEN_MAX)]
    Address {
        /// The length of the address, in bytes.
        len: usize,
    },
    /// The cluster configuration in the offer of a snapshot is invalid.
    #[error("the offer of a snapshot is invalid: {0}")]
    Configuration(#[from] raft_core::membership::DecodeError),
}

macro_rules! names {
    ($($error:ident $name:literal)*) => {
        impl DecodeError {
            /// Every string that [`name`](Self::name) can return.
            #[doc(hidden)]
            pub const NAMES: &[&str] = &[$($name),*];

            /// A short name of the error, for metrics.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$error { .. } => $name,)*
                }
            }
        }
    };
}

names! {
    Magic "magic"
    Version "version"
    Kind "kind"
    OutOfPlace "out_of_place"
    Flags "flags"
    Group "group"
    TooLong "too_long"
    Checksum "checksum"
    Body "body"
    Trailing "trailing"
    Number "number"
    EntryKind "entry_kind"
    EntryTerm "entry_term"
    Reason "reason"
    Configuration "configuration"
    Address "address"
    Payload "payload"
}
