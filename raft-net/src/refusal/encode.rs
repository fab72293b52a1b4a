//! How a refusal is sent: its number and its fields, in the frame `Refuse`.
//!
//! Invariants:
//! - The number of a reason, and the fields that it has, never change once they are released.
//! - A node that does not know the number shows the text that comes with it.

use std::mem::swap;
use std::time::SystemTime;

use bytes::Bytes;

use super::Refusal;
use crate::frame::RawFrame;
use crate::frame::field::{Field, Reader, Scalar, decode_array, encode_array};
use crate::tls::{from_unix_seconds, unix_seconds};
use crate::{
    CertificateProblem, DecodeError, EncodeError, EncodedFrame, FrameEncoder, FrameKind, Limits,
};

/// The maximum number of ids sent from each list of peers, so that the lists and the text fit in a handshake frame.
const MAX_IDS_PER_LIST: usize = 128;

macro_rules! reasons {
    (
        $($number:literal $name:literal $reason:ident { $($field:ident),* })*
        Certificate { $($problem_number:literal $problem_name:literal $problem:ident { $($problem_field:ident),* })* }
    ) => {
        impl Refusal {
            /// Returns the number that identifies the reason in the network protocol. A number never changes its
            /// meaning.
            #[must_use]
            pub fn number(&self) -> u8 {
                match self {
                    $(Self::$reason { .. } => $number,)*
                    $(Self::Certificate { problem: CertificateProblem::$problem { .. }, .. } => $problem_number,)*
                    Self::Other { number, .. } => *number,
                }
            }

            /// Returns a short name for the reason with this number, such as `wrong_cluster`. The metric
            /// `raft_refused_total` uses it as the label `reason`. For an unknown number, the name is `other`.
            #[must_use]
            pub fn name_of(number: u8) -> &'static str {
                match number {
                    $($number => $name,)*
                    $($problem_number => $problem_name,)*
                    Self::PROGRAM_TOO_OLD => "program_too_old",
                    _ => "other",
                }
            }

            /// Encodes the fields of the reason.
            fn encode_details(&self) -> Result<Bytes, EncodeError> {
                match self {
                    $(Self::$reason { $($field),* } => encode_details(&($($field.clone(),)*)),)*
                    $(Self::Certificate { problem: CertificateProblem::$problem { $($problem_field),* }, .. } => {
                        encode_details(&($($problem_field.clone(),)*))
                    })*
                    Self::Other { .. } => Ok(Bytes::new()),
                }
            }

            /// Decodes a refusal, with `ours` and `theirs` as seen by the node that sent it.
            fn from_details(number: u8, text: String, details: &Bytes) -> Result<Self, DecodeError> {
                Ok(match number {
                    $($number => {
                        let ($($field,)*) = decode_details(details)?;
                        Self::$reason { $($field),* }
                    })*
                    $($problem_number => {
                        let ($($problem_field,)*) = decode_details(details)?;
                        Self::Certificate { ours: false, problem: CertificateProblem::$problem { $($problem_field),* } }
                    })*
                    number => Self::Other { number, text },
                })
            }
        }
    };
}

// 31 is `Refusal::PROGRAM_TOO_OLD`, which has no variant.
reasons! {
    1 "version" Version { ours_min, ours_max, theirs_min, theirs_max }
    2 "wrong_cluster" WrongCluster { ours, theirs }
    3 "not_me" NotMe { asked, am }
    4 "itself" Itself { node }
    5 "unknown_node" UnknownNode { node }
    6 "wrong_incarnation" WrongIncarnation { node, known, shown }
    7 "old_copy" OldCopy { node, seen_starts, shown }
    8 "duplicate_node" DuplicateNode { node }
    9 "malformed" Malformed { what }
    10 "too_many_connections" TooManyConnections {}
    11 "slow" Slow { limit_ms }
    12 "other_peers" OtherPeers { ours, theirs }
    13 "lost_acknowledged" LostAcknowledged { node, term, acknowledged, found_term, found }
    14 "tls_wanted" TlsWanted {}
    15 "no_tls" NoTls {}
    23 "replayed" Replayed {}
    24 "removed" Removed { node }
    25 "joining" Joining {}
    26 "no_joins" NoJoins {}
    27 "unreachable" Unreachable { address }
    28 "tls_name" TlsName { name }
    29 "alive" Alive { node }
    30 "too_many_members" TooManyMembers {}
    32 "copy_of_running_node" CopyOfRunningNode { node }
    33 "other_secret" OtherSecret {}
    34 "secret_missing" SecretMissing {}
    35 "secret_and_certificates" SecretAndCertificates {}
    36 "secret_not_proved" SecretNotProved {}
    37 "other_user" OtherUser { what }
    Certificate {
        16 "certificate_expired" Expired { not_after }
        17 "certificate_not_yet_valid" NotYetValid { not_before }
        18 "certificate_name" Name { expected }
        19 "certificate_chain" Chain {}
        20 "certificate_key" Key {}
        21 "certificate_missing" Missing {}
        22 "certificate_unfit" Unfit { what }
    }
}

/// Encodes the fields of a reason. A single field is encoded without an array around it.
fn encode_details<T: Field>(fields: &T) -> Result<Bytes, EncodeError> {
    fields.check(FrameKind::Refuse)?;

    let mut details = Vec::new();
    match T::LEN {
        0 | 1 => fields.put(&mut details)?,
        _ => encode_array(fields, &mut details)?,
    }
    Ok(details.into())
}

fn decode_details<T: Field>(details: &Bytes) -> Result<T, DecodeError> {
    match T::LEN {
        // The details of a reason without fields are ignored.
        0 => Reader::read_all(FrameKind::Refuse, &Bytes::new(), T::take),
        1 => Reader::read_all(FrameKind::Refuse, details, T::take),
        _ => decode_array(FrameKind::Refuse, details),
    }
}

/// A time is encoded as seconds since the Unix epoch.
impl Scalar for SystemTime {
    type Encoded = u64;

    fn encode(self) -> u64 {
        unix_seconds(self)
    }

    fn decode(seconds: u64) -> Result<Self, DecodeError> {
        Ok(from_unix_seconds(seconds))
    }
}

impl Refusal {
    /// Encodes the refusal as a `Refuse` frame.
    pub(crate) fn encode(&self, limits: &Limits) -> Result<EncodedFrame, EncodeError> {
        self.encode_with_text(self.wire_text(), limits)
    }

    /// Encodes the refusal with a custom text. The wording of the text is not part of the wire format.
    pub(crate) fn encode_with_text(
        &self,
        text: String,
        limits: &Limits,
    ) -> Result<EncodedFrame, EncodeError> {
        let details = self.clone().with_truncated_lists().encode_details()?;
        let payload_len = text.len() + details.len();
        let fields = (self.number(), text, details);
        FrameEncoder::new(limits).encode_body(FrameKind::Refuse, &fields, payload_len)
    }

    /// Decodes a `Refuse` frame, and swaps `ours` and `theirs` so that `ours` refers to this node.
    pub(crate) fn decode(frame: &RawFrame) -> Result<Self, DecodeError> {
        let (number, text, details) = decode_array(frame.kind, &frame.body)?;
        Ok(Self::from_details(number, text, &details)?.swap_sides())
    }

    fn with_truncated_lists(mut self) -> Self {
        if let Self::OtherPeers { theirs, ours } = &mut self {
            theirs.truncate(MAX_IDS_PER_LIST);
            ours.truncate(MAX_IDS_PER_LIST);
        }
        self
    }

    /// The same refusal from the view of the other node: `ours` and `theirs` are exchanged.
    fn swap_sides(mut self) -> Self {
        match &mut self {
            Self::Version {
                theirs_min,
                theirs_max,
                ours_min,
                ours_max,
            } => {
                swap(theirs_min, ours_min);
                swap(theirs_max, ours_max);
            }
            Self::WrongCluster { theirs, ours } => swap(theirs, ours),
            Self::OtherPeers { theirs, ours } => swap(theirs, ours),
            Self::Certificate { ours, .. } => *ours = !*ours,
            _ => {}
        }
        self
    }
}
