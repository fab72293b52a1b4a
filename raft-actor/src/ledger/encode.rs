//! The binary encoding of the ledger, which is stored at the beginning of every snapshot.
//!
//! All numbers are big-endian:
//!
//! ```text
//! version u8 | applied: index u64, term u64 | log time u64 | digest u128
//! suppressed: from u64, count u64, (first u64, last u64)*
//! sessions: count u64, (id u64, timeout u64, active u64, lowest_pending u64, count u64, outcome*)*
//! outcome: 0 unknown | 1 applied, empty answer: index u64, term u64 | 2 .., response: length u64, bytes
//!          | 3 .., refusal: length u64, bytes | 4 applied, answer dropped: .. | 5 cancelled: ..
//! ```
//!
//! After the first version switch, the format byte is 2. It is followed by the library version and the state machine
//! version (u32 each), and then by the same fields as above. Releases that do not support version switches refuse such
//! a ledger, and therefore also the snapshot or data folder that contains it.
//!
//! Invariants:
//! - Each ledger has exactly one encoding, and a decoded ledger continues like the original, byte for byte.
//! - An invalid ledger is refused with a description of the error. Memory is allocated only as bytes are read, never
//!   in advance from a count in the input.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use raft_core::{LogId, LogIndex, Term};

use super::answers::{self, MAX_ANSWER_BYTES};
use super::envelope::MAX_TIME_MS;
use super::sessions::{GUARANTEED_OUTCOMES, MAX_OUTCOMES, MAX_SESSIONS, Session, Sessions};
use super::suppressed::Suppressed;
use super::versions::Versions;
use super::window::{RecordedOutcome, WINDOW, Window};
use super::{Ledger, MachineResponse, SessionId};

/// The format number until the first version switch.
const FORMAT_INITIAL: u8 = 1;
/// The format number after the first version switch.
const FORMAT_VERSIONED: u8 = 2;

const UNKNOWN: u8 = 0;
const EMPTY: u8 = 1;
const RESPONSE: u8 = 2;
const REFUSAL: u8 = 3;
const DROPPED: u8 = 4;
const CANCELLED: u8 = 5;

/// Why bytes could not be decoded as a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LedgerDamaged {
    /// A newer release wrote the ledger, in the given format.
    #[error(
        "the bookkeeping of the snapshot has format {0}, but this program supports only formats up to {FORMAT_VERSIONED}"
    )]
    Version(u8),
    /// The input ends in the middle of the named field.
    #[error("the bookkeeping of the snapshot ends in the middle of {0}")]
    Truncated(&'static str),
    /// The given number of bytes remains after the end of the ledger.
    #[error("the bookkeeping of the snapshot has {0} unexpected bytes at its end")]
    TrailingBytes(usize),
    /// A field has a value that no ledger can have.
    #[error("the bookkeeping of the snapshot contains {0}")]
    Impossible(&'static str),
}

impl Ledger {
    /// Encodes the ledger. Must not be called while a command is being applied.
    pub(crate) fn encode(&self) -> Vec<u8> {
        debug_assert!(self.running.is_none(), "encoded while a command runs");
        let sessions = &self.sessions;
        let mut to = Vec::with_capacity(
            81 + 16 * self.suppressed.ranges.len()
                + 40 * sessions.iter().len()
                + 17 * sessions.outcomes
                + sessions.answers.bytes(),
        );
        if self.versions == Versions::default() {
            to.push(FORMAT_INITIAL);
        } else {
            to.push(FORMAT_VERSIONED);
            to.put_u32(self.versions.library);
            to.put_u32(self.versions.machine);
        }
        put_id(&mut to, self.applied);
        to.put_u64(self.time_ms);
        to.put_u128(self.digest);
        to.put_u64(self.suppressed.from.0);
        to.put_u64(self.suppressed.ranges.len() as u64);
        for (first, last) in &self.suppressed.ranges {
            to.put_u64(first.0);
            to.put_u64(last.0);
        }
        to.put_u64(sessions.iter().len() as u64);
        for (id, session) in sessions.iter() {
            to.put_u64(id.0);
            self.put_session(&mut to, session);
        }
        to
    }

    fn put_session(&self, to: &mut Vec<u8>, session: &Session) {
        to.put_u64(session.timeout_ms);
        to.put_u64(session.active_ms);
        to.put_u64(session.window.lowest_pending);
        to.put_u64(session.window.outcomes.len() as u64);
        for outcome in &session.window.outcomes {
            match *outcome {
                None => to.push(UNKNOWN),
                Some(RecordedOutcome::Cancelled { at }) => {
                    to.push(CANCELLED);
                    put_id(to, at);
                }
                Some(RecordedOutcome::Applied { at, answered }) => {
                    let kept = self.sessions.answers.get(at.index);
                    to.push(match kept {
                        _ if !answered => EMPTY,
                        Some(Ok(_)) => RESPONSE,
                        Some(Err(_)) => REFUSAL,
                        None => DROPPED,
                    });
                    put_id(to, at);
                    if let (true, Some(answer)) = (answered, kept) {
                        let bytes = answers::bytes(&answer);
                        to.put_u64(bytes.len() as u64);
                        to.extend(bytes);
                    }
                }
            }
        }
    }

    /// Decodes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// The bytes are not an encoded ledger, or were written by a newer release.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, LedgerDamaged> {
        let mut from = Reader(bytes);
        let versions = match from.byte("the format")? {
            FORMAT_INITIAL => Versions::default(),
            FORMAT_VERSIONED => from.versions()?,
            newer => return Err(LedgerDamaged::Version(newer)),
        };
        let applied = from.id("the applied entry")?;
        let time_ms = from.number("the log time")?;
        if time_ms > MAX_TIME_MS {
            return Err(LedgerDamaged::Impossible("an impossible log time"));
        }
        let digest = u128::from_be_bytes(from.array("the digest")?);
        let suppressed = from.suppressed(applied.index)?;
        let mut sessions = Sessions::default();
        let mut answers = Vec::new();
        let mut before = 0;
        for read in 0..from.number("the number of sessions")? {
            if read >= MAX_SESSIONS as u64 {
                return Err(LedgerDamaged::Impossible("too many sessions"));
            }
            let id = from.number("a session's id")?;
            if id <= before || id > applied.index.0 {
                return Err(LedgerDamaged::Impossible("a session out of order"));
            }
            before = id;
            let timeout_ms = from.number("a session's timeout")?;
            let active_ms = from.number("a session's time")?;
            if active_ms > time_ms || active_ms.saturating_add(timeout_ms) <= time_ms {
                return Err(LedgerDamaged::Impossible("a session that has expired"));
            }
            let window = from.window(applied.index, &mut answers)?;
            sessions.insert(SessionId(id), timeout_ms, active_ms, window);
            if sessions.outcomes > MAX_OUTCOMES + MAX_SESSIONS * GUARANTEED_OUTCOMES {
                return Err(LedgerDamaged::Impossible("too many outcomes"));
            }
        }
        store_answers(&mut sessions, &answers)?;
        match from.0.len() {
            0 => Ok(Self {
                applied,
                time_ms,
                digest,
                versions,
                suppressed,
                sessions,
                running: None,
            }),
            more => Err(LedgerDamaged::TrailingBytes(more)),
        }
    }
}

/// Two ledgers are equal if their encodings are equal, which means that they behave the same from now on. Only for
/// tests, because the comparison encodes both ledgers.
#[cfg(test)]
impl PartialEq for Ledger {
    fn eq(&self, other: &Self) -> bool {
        self.running == other.running && self.encode() == other.encode()
    }
}

/// Stores the decoded responses. They must all fit in the memory limit, and none may belong to an outcome that is
/// marked as having lost its response.
fn store_answers(
    sessions: &mut Sessions,
    answers: &[(LogIndex, Option<MachineResponse>)],
) -> Result<(), LedgerDamaged> {
    let twice = LedgerDamaged::Impossible("two answers of one entry");
    let kept = &mut sessions.answers;
    for (index, answer) in answers {
        let Some(answer) = answer else { continue };
        if kept.get(*index).is_some() {
            return Err(twice);
        }
        if kept.bytes() + answers::cost(answer) > MAX_ANSWER_BYTES {
            return Err(LedgerDamaged::Impossible("too many answers"));
        }
        kept.insert(*index, answer);
    }
    let dropped = answers.iter().filter(|(_, answer)| answer.is_none());
    for (index, _) in dropped {
        if kept.get(*index).is_some() {
            return Err(twice);
        }
    }
    Ok(())
}

fn put_id(to: &mut Vec<u8>, id: LogId) {
    to.put_u64(id.index.0);
    to.put_u64(id.term.0);
}

/// A decoder that holds the remaining input.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], LedgerDamaged> {
        let (array, behind) = self
            .0
            .split_first_chunk()
            .ok_or(LedgerDamaged::Truncated(what))?;
        self.0 = behind;
        Ok(*array)
    }

    fn byte(&mut self, what: &'static str) -> Result<u8, LedgerDamaged> {
        self.array(what).map(|[byte]| byte)
    }

    fn number(&mut self, what: &'static str) -> Result<u64, LedgerDamaged> {
        self.array(what).map(u64::from_be_bytes)
    }

    fn versions(&mut self) -> Result<Versions, LedgerDamaged> {
        let versions = Versions {
            library: u32::from_be_bytes(self.array("the library's version")?),
            machine: u32::from_be_bytes(self.array("the state machine's version")?),
        };
        if versions == Versions::default() {
            return Err(LedgerDamaged::Impossible("a switch to the first versions"));
        }
        Ok(versions)
    }

    fn id(&mut self, what: &'static str) -> Result<LogId, LedgerDamaged> {
        let index = LogIndex(self.number(what)?);
        let term = Term(self.number(what)?);
        if index > LogIndex::LIMIT || term > Term::MAX {
            return Err(LedgerDamaged::Impossible("an impossible log position"));
        }
        Ok(LogId::new(term, index))
    }

    fn bytes(&mut self, what: &'static str) -> Result<&'a [u8], LedgerDamaged> {
        let len = usize::try_from(self.number(what)?).unwrap_or(usize::MAX);
        let (bytes, behind) = self
            .0
            .split_at_checked(len)
            .ok_or(LedgerDamaged::Truncated(what))?;
        self.0 = behind;
        Ok(bytes)
    }

    fn suppressed(&mut self, applied: LogIndex) -> Result<Suppressed, LedgerDamaged> {
        let mut suppressed = Suppressed::new();
        suppressed.from = LogIndex(self.number("the suppressed indexes")?);
        // The lowest index at which the next range may begin. Adjacent ranges would have been merged into one.
        let mut min_start = suppressed.from.max(LogIndex(1));
        for _ in 0..self.number("the suppressed indexes")? {
            let first = LogIndex(self.number("a suppressed index")?);
            let last = LogIndex(self.number("a suppressed index")?);
            if first < min_start || last < first || last > applied {
                return Err(LedgerDamaged::Impossible("a suppressed index out of order"));
            }
            min_start = last.next().next();
            suppressed.ranges.push_back((first, last));
        }
        Ok(suppressed)
    }

    fn window(
        &mut self,
        applied: LogIndex,
        answers: &mut Vec<(LogIndex, Option<MachineResponse>)>,
    ) -> Result<Window, LedgerDamaged> {
        let mut window = Window::new();
        window.lowest_pending = self.number("a session's low")?;
        let len = self.number("a session's outcomes")?;
        if window.lowest_pending == 0 || len > WINDOW {
            return Err(LedgerDamaged::Impossible("a session's window"));
        }
        for _ in 0..len {
            let outcome = self.outcome(answers)?;
            if let Some(RecordedOutcome::Applied { at, .. } | RecordedOutcome::Cancelled { at }) =
                outcome
                && at.index > applied
            {
                return Err(LedgerDamaged::Impossible("an outcome of a later entry"));
            }
            window.outcomes.push_back(outcome);
        }
        if window.outcomes.back().is_some_and(Option::is_none) {
            return Err(LedgerDamaged::Impossible("a session's window"));
        }
        Ok(window)
    }

    fn outcome(
        &mut self,
        answers: &mut Vec<(LogIndex, Option<MachineResponse>)>,
    ) -> Result<Option<RecordedOutcome>, LedgerDamaged> {
        let tag = self.byte("an outcome")?;
        if tag == UNKNOWN {
            return Ok(None);
        }
        let at = self.id("an outcome")?;
        let answered = tag != EMPTY;
        let outcome = match tag {
            EMPTY => RecordedOutcome::Applied { at, answered },
            DROPPED => {
                answers.push((at.index, None));
                RecordedOutcome::Applied { at, answered }
            }
            RESPONSE => {
                let response = Bytes::copy_from_slice(self.bytes("a response")?);
                if response.is_empty() {
                    return Err(LedgerDamaged::Impossible("an empty stored response"));
                }
                answers.push((at.index, Some(Ok(response))));
                RecordedOutcome::Applied { at, answered }
            }
            REFUSAL => {
                let refusal = std::str::from_utf8(self.bytes("a refusal")?)
                    .map_err(|_| LedgerDamaged::Impossible("a refusal that is not text"))?;
                answers.push((at.index, Some(Err(Arc::from(refusal)))));
                RecordedOutcome::Applied { at, answered }
            }
            CANCELLED => RecordedOutcome::Cancelled { at },
            _ => return Err(LedgerDamaged::Impossible("an unknown outcome")),
        };
        Ok(Some(outcome))
    }
}
