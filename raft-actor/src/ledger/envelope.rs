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
//! Tag 6 is a [version switch](super::versions), which is not a request.
//!
//! Invariants:
//! - A command has no length field: it ends where the entry ends. Other requests end after their last field. An
//!   envelope with an extra or a missing byte is malformed, on every node.
//! - The proposer does not know the log time, so the leader adds it when appending the entry. The time is capped at
//!   [`MAX_TIME_MS`], because session deadlines could not be computed from a later time.

use bytes::Bytes;

use super::{ProposalId, SessionId};

const PLAIN: u8 = 1;
const IN_SESSION: u8 = 2;
const OPEN: u8 = 3;
const CLOSE: u8 = 4;
const CANCEL: u8 = 5;

/// The highest allowed log time, in ms. No real clock reaches it, and deadlines can still be computed from it.
pub(crate) const MAX_TIME_MS: u64 = u64::MAX / 2;

/// The combined length of the tag and the log time, in bytes.
const HEADER_LEN: usize = 1 + 8;
/// The combined length of the fields `session`, `sequence` and `lowest_pending`, in bytes.
const PROPOSAL_LEN: usize = 3 * 8;

/// The request in an envelope. `C` is the type of the command's bytes, which are either shared or borrowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request<C = Bytes> {
    /// Apply the command each time that it is in the log.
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
    Open { timeout_ms: u64 },
    /// Close the session now.
    Close { session: SessionId },
    /// Ensure that the proposal is never applied, unless it has been applied already.
    Cancel { id: ProposalId, lowest_pending: u64 },
}

/// The bytes are not an envelope. Nodes of this version never write them, so they come from a newer version, or were
/// damaged before they were written to the log. Every node sees the same bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the envelope of a command")]
pub(crate) struct Malformed;

impl<C: AsRef<[u8]>> Request<C> {
    /// The number of bytes that [`encode_into`](Self::encode_into) appends.
    pub(crate) fn encoded_len(&self) -> usize {
        HEADER_LEN
            + match self {
                Self::Plain { command } => command.as_ref().len(),
                Self::InSession { command, .. } => PROPOSAL_LEN + command.as_ref().len(),
                Self::Open { .. } | Self::Close { .. } => 8,
                Self::Cancel { .. } => PROPOSAL_LEN,
            }
    }

    /// Appends the encoded envelope to `to`.
    pub(crate) fn encode_into(&self, time_ms: u64, to: &mut Vec<u8>) {
        // The fixed fields are appended in one piece, because each append has a noticeable cost.
        let mut fields = [0; HEADER_LEN + PROPOSAL_LEN];
        let mut put = |at: usize, number: u64| {
            fields[at..at + 8].copy_from_slice(&number.to_be_bytes());
        };
        put(1, time_ms);
        let (tag, command) = match self {
            Self::Plain { command } => (PLAIN, command.as_ref()),
            Self::InSession {
                id,
                lowest_pending,
                command,
            } => {
                put_proposal(*id, *lowest_pending, put);
                (IN_SESSION, command.as_ref())
            }
            Self::Open { timeout_ms } => {
                put(HEADER_LEN, *timeout_ms);
                (OPEN, &[][..])
            }
            Self::Close { session } => {
                put(HEADER_LEN, session.0);
                (CLOSE, &[][..])
            }
            Self::Cancel { id, lowest_pending } => {
                put_proposal(*id, *lowest_pending, put);
                (CANCEL, &[][..])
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
    pub(crate) fn decode(data: &Bytes) -> Result<(u64, Self), Malformed> {
        let (time_ms, request) = Request::parse(data)?;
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
            Request::Open { timeout_ms } => Self::Open { timeout_ms },
            Request::Close { session } => Self::Close { session },
            Request::Cancel { id, lowest_pending } => Self::Cancel { id, lowest_pending },
        };
        Ok((time_ms, request))
    }
}

fn put_proposal(id: ProposalId, lowest_pending: u64, mut put: impl FnMut(usize, u64)) {
    put(HEADER_LEN, id.session.0);
    put(HEADER_LEN + 8, id.sequence);
    put(HEADER_LEN + 16, lowest_pending);
}

impl<'d> Request<&'d [u8]> {
    /// Returns the log time and the request in `data`. The command is borrowed.
    pub(crate) fn parse(data: &'d [u8]) -> Result<(u64, Self), Malformed> {
        let (&tag, mut rest) = data.split_first().ok_or(Malformed)?;
        let time_ms = number(&mut rest)?;
        if time_ms > MAX_TIME_MS {
            return Err(Malformed);
        }
        let request = match tag {
            PLAIN => Request::Plain {
                command: std::mem::take(&mut rest),
            },
            IN_SESSION => {
                let (id, lowest_pending) = proposal(&mut rest)?;
                let command = std::mem::take(&mut rest);
                Request::InSession {
                    id,
                    lowest_pending,
                    command,
                }
            }
            OPEN => match number(&mut rest)? {
                0 => return Err(Malformed),
                timeout_ms => Request::Open { timeout_ms },
            },
            CLOSE => {
                let session = SessionId(number(&mut rest)?);
                Request::Close { session }
            }
            CANCEL => {
                let (id, lowest_pending) = proposal(&mut rest)?;
                Request::Cancel { id, lowest_pending }
            }
            _ => return Err(Malformed),
        };
        rest.is_empty()
            .then_some((time_ms, request))
            .ok_or(Malformed)
    }
}

fn number(rest: &mut &[u8]) -> Result<u64, Malformed> {
    let (number, behind) = rest.split_first_chunk().ok_or(Malformed)?;
    *rest = behind;
    Ok(u64::from_be_bytes(*number))
}

fn proposal(rest: &mut &[u8]) -> Result<(ProposalId, u64), Malformed> {
    let session = SessionId(number(rest)?);
    let sequence = number(rest)?;
    let lowest_pending = number(rest)?;
    if sequence == 0 {
        return Err(Malformed);
    }
    Ok((ProposalId { session, sequence }, lowest_pending))
}
