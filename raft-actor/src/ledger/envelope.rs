//! The envelope: the format that wraps a command in the data of a log entry. `raft-core` never reads this data.
//!
//! An envelope is `[tag u8][log time u64, ms]`, followed by fields that depend on the tag. All numbers are big-endian:
//!
//! | tag | request   | fields                                                 |
//! |-----|-----------|--------------------------------------------------------|
//! | 1   | Plain     | command                                                |
//! | 2   | InSession | session u64, sequence u64, lowest_pending u64, command |
//! | 3   | Open      | timeout u64, ms                                        |
//! | 4   | Close     | session u64                                            |
//! | 5   | Cancel    | session u64, sequence u64, lowest_pending u64          |
//!
//! Tag 6 is a [version switch](super::versions), and tag 7 a [clock entry](super::time_of_day). They are not requests.
//!
//! Invariants:
//! - A command has no length field: it ends where the entry ends. Other requests end after their last field. An
//!   envelope with an extra or a missing byte is malformed, on every node.
//! - The proposer does not know the log time, so the leader adds it when appending the entry. The time is capped at
//!   [`MAX_TIME_MS`], because session deadlines could not be computed from a later time.

use bytes::Bytes;

use super::{ProposalId, SessionId};

const TAG_PLAIN: u8 = 1;
const TAG_IN_SESSION: u8 = 2;
const TAG_OPEN_SESSION: u8 = 3;
const TAG_CLOSE_SESSION: u8 = 4;
const TAG_CANCEL: u8 = 5;

/// The highest allowed timestamp of a log entry, in ms. No real clock reaches it, and deadlines can still be computed
/// from it without overflow.
pub(crate) const MAX_TIME_MS: u64 = u64::MAX / 2;

/// The combined length of the tag and the log time, in bytes.
const HEADER_LEN: usize = 1 + 8;
/// The combined length of the fields `session`, `sequence` and `lowest_pending`, in bytes.
const PROPOSAL_FIELDS_LEN: usize = 3 * 8;

/// The request that a log entry's data encodes. `C` is the type of the command's bytes, which are either shared or
/// borrowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request<C = Bytes> {
    /// A command without a session. It is applied every time that it appears in the log.
    Plain { command: C },
    /// Apply the command unless it was applied or cancelled before.
    InSession {
        id: ProposalId,
        /// The client knows the outcomes of all sequence numbers below this one, and will not ask for them again. The
        /// ledger caps this value at the proposal's own sequence number.
        lowest_pending: u64,
        command: C,
    },
    /// Open a session. It expires `timeout_ms` of log time after its last proposal. `timeout_ms` is at least 1.
    OpenSession { timeout_ms: u64 },
    /// Close the session now.
    Close { session: SessionId },
    /// Ensure that the proposal is never applied, unless it has been applied already.
    Cancel { id: ProposalId, lowest_pending: u64 },
}

/// The error for entry data that is not a valid encoded request. Nodes of this version never write such data, so it
/// comes from a newer version, or was damaged before it was written to the log. Every node sees the same bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the envelope of a command")]
pub(crate) struct MalformedEnvelope;

impl<C: AsRef<[u8]>> Request<C> {
    /// The number of bytes that [`encode_into`](Self::encode_into) appends.
    pub(crate) fn encoded_len(&self) -> usize {
        HEADER_LEN
            + match self {
                Self::Plain { command } => command.as_ref().len(),
                Self::InSession { command, .. } => PROPOSAL_FIELDS_LEN + command.as_ref().len(),
                Self::OpenSession { .. } | Self::Close { .. } => 8,
                Self::Cancel { .. } => PROPOSAL_FIELDS_LEN,
            }
    }

    /// Appends the encoded request, with the timestamp `time_ms`, to `to`.
    pub(crate) fn encode_into(&self, time_ms: u64, to: &mut Vec<u8>) {
        // The fixed fields are appended in one piece, because each append has a noticeable cost.
        let mut fields = [0; HEADER_LEN + PROPOSAL_FIELDS_LEN];
        let mut put = |at: usize, number: u64| {
            fields[at..at + 8].copy_from_slice(&number.to_be_bytes());
        };

        put(1, time_ms);
        let (tag, command) = match self {
            Self::Plain { command } => (TAG_PLAIN, command.as_ref()),
            Self::InSession {
                id,
                lowest_pending,
                command,
            } => {
                encode_proposal_fields(*id, *lowest_pending, put);
                (TAG_IN_SESSION, command.as_ref())
            }
            Self::OpenSession { timeout_ms } => {
                put(HEADER_LEN, *timeout_ms);
                (TAG_OPEN_SESSION, &[][..])
            }
            Self::Close { session } => {
                put(HEADER_LEN, session.0);
                (TAG_CLOSE_SESSION, &[][..])
            }
            Self::Cancel { id, lowest_pending } => {
                encode_proposal_fields(*id, *lowest_pending, put);
                (TAG_CANCEL, &[][..])
            }
        };
        fields[0] = tag;

        let len = self.encoded_len() - command.len();
        to.extend_from_slice(&fields[..len]);
        to.extend_from_slice(command);
    }
}

impl Request {
    /// Returns the log time and the request in `data`. The command shares the memory of `data`.
    pub(crate) fn decode(data: &Bytes) -> Result<(u64, Self), MalformedEnvelope> {
        let (time_ms, request) = Request::decode_borrowed(data)?;
        let request = match request {
            Request::Plain { command } => Self::Plain {
                command: data.slice_ref(command),
            },
            Request::InSession {
                id,
                lowest_pending,
                command,
            } => Self::InSession {
                id,
                lowest_pending,
                command: data.slice_ref(command),
            },
            Request::OpenSession { timeout_ms } => Self::OpenSession { timeout_ms },
            Request::Close { session } => Self::Close { session },
            Request::Cancel { id, lowest_pending } => Self::Cancel { id, lowest_pending },
        };
        Ok((time_ms, request))
    }
}

fn encode_proposal_fields(id: ProposalId, lowest_pending: u64, mut put: impl FnMut(usize, u64)) {
    put(HEADER_LEN, id.session.0);
    put(HEADER_LEN + 8, id.sequence);
    put(HEADER_LEN + 16, lowest_pending);
}

impl<'d> Request<&'d [u8]> {
    /// Returns the log time and the request in `data`. The command is borrowed.
    pub(crate) fn decode_borrowed(data: &'d [u8]) -> Result<(u64, Self), MalformedEnvelope> {
        let (&tag, mut rest) = data.split_first().ok_or(MalformedEnvelope)?;
        let time_ms = read_u64(&mut rest)?;
        if time_ms > MAX_TIME_MS {
            return Err(MalformedEnvelope);
        }

        let request = match tag {
            TAG_PLAIN => Request::Plain {
                command: std::mem::take(&mut rest),
            },
            TAG_IN_SESSION => {
                let (id, lowest_pending) = read_proposal_fields(&mut rest)?;
                Request::InSession {
                    id,
                    lowest_pending,
                    command: std::mem::take(&mut rest),
                }
            }
            TAG_OPEN_SESSION => match read_u64(&mut rest)? {
                0 => return Err(MalformedEnvelope),
                timeout_ms => Request::OpenSession { timeout_ms },
            },
            TAG_CLOSE_SESSION => {
                let session = SessionId(read_u64(&mut rest)?);
                Request::Close { session }
            }
            TAG_CANCEL => {
                let (id, lowest_pending) = read_proposal_fields(&mut rest)?;
                Request::Cancel { id, lowest_pending }
            }
            _ => return Err(MalformedEnvelope),
        };

        if !rest.is_empty() {
            return Err(MalformedEnvelope);
        }
        Ok((time_ms, request))
    }
}

fn read_u64(rest: &mut &[u8]) -> Result<u64, MalformedEnvelope> {
    let (number, behind) = rest.split_first_chunk().ok_or(MalformedEnvelope)?;
    *rest = behind;
    Ok(u64::from_be_bytes(*number))
}

fn read_proposal_fields(rest: &mut &[u8]) -> Result<(ProposalId, u64), MalformedEnvelope> {
    let session = SessionId(read_u64(rest)?);
    let sequence = read_u64(rest)?;
    let lowest_pending = read_u64(rest)?;
    if sequence == 0 {
        return Err(MalformedEnvelope);
    }
    Ok((ProposalId { session, sequence }, lowest_pending))
}
