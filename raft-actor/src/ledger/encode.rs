//! The binary encoding of the ledger of applied proposals, which is stored at the beginning of every snapshot.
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
//! From library version 2 on, the ledger has further *records*. A release that supports only version 1 must still be
//! able to decode it, because such a node keeps voting although it applies nothing. So the records are stored as the
//! only response of session 1, which cannot exist, because the first log entry forms the cluster:
//!
//! ```text
//! refused commands, then fired timers: from, count, (first - lowest possible first, last - first)*, all in LEB128
//! time floors: count u64, (index u64, log time u64)*
//! overdue timer: 0 none | 1, deadline u64, log time of the next call u64
//! from version 3 on: backoff u64, clock offsets: count u64, (index u64, offset i64, floor u64)*
//! ```
//!
//! From version 3 on, the session's `lowest_pending` is 2. A release with version 2 then does not recognise the records,
//! and waits for an upgrade instead of rejecting the additional bytes.
//!
//! The records count towards that release's limits of sessions and responses, so it refuses a ledger that is full.
//!
//! Invariants:
//! - Each ledger has exactly one encoding, and a decoded ledger continues like the original, byte for byte.
//! - An invalid ledger is refused with a description of the error. Memory is allocated only as bytes are read, never
//!   in advance from a count in the input.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use raft_core::{LogId, LogIndex, Term};

use super::answers::{self, MAX_STORED_RESPONSE_BYTES};
use super::envelope::MAX_TIME_MS;
use super::index_set::IndexSet;
use super::sessions::{GUARANTEED_OUTCOMES, MAX_OUTCOMES, MAX_SESSIONS, Session, Sessions};
use super::time_of_day::{ClockOffset, TIME_OF_DAY_VERSION};
use super::timer::MAX_BACKOFF_MS;
use super::versions::VersionHistory;
use super::versions::{RECORDS_VERSION, Versions};
use super::window::{OutcomeWindow, RecordedOutcome, WINDOW};
use super::{Ledger, MachineResponse, SessionId};

/// The format byte of an encoded ledger before the cluster has switched to a newer version for the first time.
const FORMAT_INITIAL: u8 = 1;
/// The format byte of an encoded ledger after the cluster has switched to a newer version at least once.
const FORMAT_VERSIONED: u8 = 2;

const OUTCOME_UNKNOWN: u8 = 0;
const OUTCOME_EMPTY_RESPONSE: u8 = 1;
const OUTCOME_RESPONSE: u8 = 2;
const OUTCOME_REFUSAL: u8 = 3;
const OUTCOME_RESPONSE_DROPPED: u8 = 4;
const OUTCOME_CANCELLED: u8 = 5;

/// Why bytes could not be decoded as a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CorruptLedger {
    /// A newer release wrote the ledger, in the given format.
    #[error(
        "the bookkeeping of the snapshot has format {0}, but this program supports only formats up to {FORMAT_VERSIONED}"
    )]
    UnsupportedFormat(u8),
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
            81 + 16 * self.suppressed_indexes.ranges.len()
                + 40 * sessions.iter().len()
                + 17 * sessions.outcome_count
                + sessions.responses.memory_bytes(),
        );

        if self.versions == Versions::default() {
            to.push(FORMAT_INITIAL);
        } else {
            to.push(FORMAT_VERSIONED);
            to.put_u32(self.versions.library);
            to.put_u32(self.versions.machine);
        }

        encode_log_id(&mut to, self.last_applied);
        to.put_u64(self.log_time_ms);
        to.put_u128(self.digest);

        to.put_u64(self.suppressed_indexes.first_tracked.0);
        to.put_u64(self.suppressed_indexes.ranges.len() as u64);
        for (first, last) in &self.suppressed_indexes.ranges {
            to.put_u64(first.0);
            to.put_u64(last.0);
        }

        let session_count = sessions.iter().len() as u64;
        if self.versions.library >= RECORDS_VERSION {
            to.put_u64(session_count + 1);
            let records = self.encode_records();
            to.extend(records_session(self.versions));
            to.put_u64(records.len() as u64);
            to.extend(records);
        } else {
            to.put_u64(session_count);
        }

        for (id, session) in sessions.iter() {
            to.put_u64(id.0);
            self.encode_session(&mut to, session);
        }
        to
    }

    fn encode_records(&self) -> Vec<u8> {
        let mut to = Vec::new();
        encode_index_set(&mut to, &self.refused_indexes);
        encode_index_set(&mut to, &self.timer_indexes);

        to.put_u64(self.time_floors.len() as u64);
        for (index, time_ms) in &self.time_floors {
            to.put_u64(index.0);
            to.put_u64(*time_ms);
        }

        to.push(self.overdue_timer.is_some().into());
        if let Some((deadline_ms, retry_ms)) = self.overdue_timer {
            to.put_u64(deadline_ms);
            to.put_u64(retry_ms);
        }

        if self.versions.library >= TIME_OF_DAY_VERSION {
            to.put_u64(self.timer_backoff_ms);
            to.put_u64(self.clock_offsets.len() as u64);
            for offset in &self.clock_offsets {
                to.put_u64(offset.first.0);
                to.put_i64(offset.offset_ms);
                to.put_u64(offset.floor_ms);
            }
        }
        to
    }

    fn decode_records(&mut self, mut from: Reader) -> Result<(), CorruptLedger> {
        self.refused_indexes = from.read_index_set(self.last_applied.index, true)?;
        self.timer_indexes = from.read_index_set(self.last_applied.index, true)?;

        for _ in 0..from.read_u64("a time floor")? {
            let index = LogIndex(from.read_u64("a time floor")?);
            let time_ms = from.read_u64("a time floor")?;
            let (before_index, before_ms) = self.time_floors.back().copied().unwrap_or_default();
            let is_increasing = index > before_index && time_ms > before_ms;
            if !is_increasing || index > self.last_applied.index || time_ms > self.log_time_ms {
                return Err(CorruptLedger::Impossible("a time floor out of order"));
            }
            self.time_floors.push_back((index, time_ms));
        }

        self.overdue_timer = match from.read_u8("a timer")? {
            0 => None,
            1 => Some((from.read_u64("a timer")?, from.read_u64("a timer")?)),
            _ => return Err(CorruptLedger::Impossible("an invalid timer")),
        };

        if self.versions.library < TIME_OF_DAY_VERSION {
            return from.finish();
        }
        self.timer_backoff_ms = from.read_u64("a timer")?;
        if self.timer_backoff_ms > MAX_BACKOFF_MS {
            return Err(CorruptLedger::Impossible("an invalid timer"));
        }

        for _ in 0..from.read_u64("a clock offset")? {
            let first = LogIndex(from.read_u64("a clock offset")?);
            let is_increasing = self
                .clock_offsets
                .back()
                .is_none_or(|before| before.first < first);
            if !is_increasing || first > self.last_applied.index {
                return Err(CorruptLedger::Impossible("a clock offset out of order"));
            }
            self.clock_offsets.push_back(ClockOffset {
                first,
                offset_ms: from.read_u64("a clock offset")?.cast_signed(),
                floor_ms: from.read_u64("a clock offset")?,
            });
        }
        from.finish()
    }

    fn encode_session(&self, to: &mut Vec<u8>, session: &Session) {
        to.put_u64(session.timeout_ms);
        to.put_u64(session.last_used_ms);
        to.put_u64(session.outcome_window.lowest_pending);

        to.put_u64(session.outcome_window.outcomes.len() as u64);
        for outcome in &session.outcome_window.outcomes {
            match *outcome {
                None => to.push(OUTCOME_UNKNOWN),
                Some(RecordedOutcome::Cancelled { log_id }) => {
                    to.push(OUTCOME_CANCELLED);
                    encode_log_id(to, log_id);
                }
                Some(RecordedOutcome::Applied { log_id, has_reply }) => {
                    let kept = self.sessions.responses.get(log_id.index);
                    to.push(match kept {
                        _ if !has_reply => OUTCOME_EMPTY_RESPONSE,
                        Some(Ok(_)) => OUTCOME_RESPONSE,
                        Some(Err(_)) => OUTCOME_REFUSAL,
                        None => OUTCOME_RESPONSE_DROPPED,
                    });
                    encode_log_id(to, log_id);

                    if has_reply && let Some(answer) = kept {
                        let bytes = answers::response_bytes(&answer);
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
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CorruptLedger> {
        let mut from = Reader(bytes);
        let versions = match from.read_u8("the format")? {
            FORMAT_INITIAL => Versions::default(),
            FORMAT_VERSIONED => from.read_versions()?,
            newer => return Err(CorruptLedger::UnsupportedFormat(newer)),
        };

        let last_applied = from.read_log_id("the applied entry")?;
        let log_time_ms = from.read_u64("the log time")?;
        if log_time_ms > MAX_TIME_MS {
            return Err(CorruptLedger::Impossible("an impossible log time"));
        }
        let digest = u128::from_be_bytes(from.array("the digest")?);
        let suppressed_indexes = from.read_index_set(last_applied.index, false)?;

        let mut session_count = from.read_u64("the number of sessions")?;
        let mut records = None;
        if let Some(rest) = from.0.strip_prefix(&records_session(versions)[..])
            && versions.library >= RECORDS_VERSION
            && session_count > 0
        {
            from.0 = rest;
            session_count -= 1;
            records = Some(Reader(from.read_bytes("the records")?));
        }

        let mut sessions = Sessions::default();
        let mut answers = Vec::new();
        let mut before = 0;
        for read in 0..session_count {
            if read >= MAX_SESSIONS as u64 {
                return Err(CorruptLedger::Impossible("too many sessions"));
            }

            let id = from.read_u64("a session's id")?;
            if id <= before || id > last_applied.index.0 {
                return Err(CorruptLedger::Impossible("a session out of order"));
            }
            before = id;

            let timeout_ms = from.read_u64("a session's timeout")?;
            let active_ms = from.read_u64("a session's time")?;
            if active_ms > log_time_ms || active_ms.saturating_add(timeout_ms) <= log_time_ms {
                return Err(CorruptLedger::Impossible("a session that has expired"));
            }

            let window = from.read_outcome_window(last_applied.index, &mut answers)?;
            sessions.insert(SessionId(id), timeout_ms, active_ms, window);
            if sessions.outcome_count > MAX_OUTCOMES + MAX_SESSIONS * GUARANTEED_OUTCOMES {
                return Err(CorruptLedger::Impossible("too many outcomes"));
            }
        }

        answers.sort_by_key(|(index, _)| *index);
        store_responses(&mut sessions, &answers)?;

        let mut ledger = Self {
            last_applied,
            log_time_ms,
            digest,
            versions,
            machine_versions: VersionHistory::since(last_applied.index, versions.machine),
            suppressed_indexes,
            sessions,
            ..Self::new()
        };
        match records {
            Some(records) => ledger.decode_records(records)?,
            None => ledger
                .refused_indexes
                .forget_before(last_applied.index.next()),
        }

        from.finish()?;
        Ok(ledger)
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

/// Stores the decoded responses in `sessions`. Fails if they exceed the memory limit, or if a response belongs to an
/// outcome whose response is marked as dropped.
fn store_responses(
    sessions: &mut Sessions,
    answers: &[(LogIndex, Option<MachineResponse>)],
) -> Result<(), CorruptLedger> {
    let twice = CorruptLedger::Impossible("two answers of one entry");
    let kept = &mut sessions.responses;
    for (index, answer) in answers {
        let Some(answer) = answer else { continue };
        if kept.get(*index).is_some() {
            return Err(twice);
        }
        if kept.memory_bytes() + answers::memory_cost_bytes(answer) > MAX_STORED_RESPONSE_BYTES {
            return Err(CorruptLedger::Impossible("too many answers"));
        }
        kept.insert(*index, answer);
    }

    for (index, answer) in answers {
        if answer.is_none() && kept.get(*index).is_some() {
            return Err(twice);
        }
    }
    Ok(())
}

/// Returns the encoded session that holds the records, up to the length of its response. It never expires.
fn records_session(versions: Versions) -> Vec<u8> {
    let lowest_pending = if versions.library >= TIME_OF_DAY_VERSION {
        2
    } else {
        1
    };

    let mut to = [1, u64::MAX, 0, lowest_pending, 1]
        .map(u64::to_be_bytes)
        .concat();
    to.push(OUTCOME_RESPONSE);
    encode_log_id(&mut to, LogId::new(Term(1), LogIndex(1)));
    to
}

/// Encodes a set compactly, because a persistent state machine stores it after every batch of commands.
fn encode_index_set(to: &mut Vec<u8>, set: &IndexSet) {
    let mut put = |mut number: u64| {
        while number >= 0x80 {
            to.push(number as u8 | 0x80);
            number >>= 7;
        }
        to.push(number as u8);
    };

    put(set.first_tracked.0);
    put(set.ranges.len() as u64);

    let mut min_start = set.first_tracked.0.max(1);
    for (first, last) in &set.ranges {
        put(first.0 - min_start);
        put(last.0 - first.0);
        min_start = last.0 + 2;
    }
}

fn encode_log_id(to: &mut Vec<u8>, id: LogId) {
    to.put_u64(id.index.0);
    to.put_u64(id.term.0);
}

/// A decoder that holds the remaining input.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn finish(self) -> Result<(), CorruptLedger> {
        match self.0.len() {
            0 => Ok(()),
            more => Err(CorruptLedger::TrailingBytes(more)),
        }
    }

    fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], CorruptLedger> {
        let (array, behind) = self
            .0
            .split_first_chunk()
            .ok_or(CorruptLedger::Truncated(what))?;
        self.0 = behind;
        Ok(*array)
    }

    fn read_u8(&mut self, what: &'static str) -> Result<u8, CorruptLedger> {
        self.array(what).map(|[byte]| byte)
    }

    fn read_u64(&mut self, what: &'static str) -> Result<u64, CorruptLedger> {
        self.array(what).map(u64::from_be_bytes)
    }

    fn read_versions(&mut self) -> Result<Versions, CorruptLedger> {
        let versions = Versions {
            library: u32::from_be_bytes(self.array("the library's version")?),
            machine: u32::from_be_bytes(self.array("the state machine's version")?),
        };
        if versions == Versions::default() {
            return Err(CorruptLedger::Impossible("a switch to the first versions"));
        }
        Ok(versions)
    }

    fn read_log_id(&mut self, what: &'static str) -> Result<LogId, CorruptLedger> {
        let index = LogIndex(self.read_u64(what)?);
        let term = Term(self.read_u64(what)?);
        if index > LogIndex::LIMIT || term > Term::MAX {
            return Err(CorruptLedger::Impossible("an impossible log position"));
        }
        Ok(LogId::new(term, index))
    }

    fn read_bytes(&mut self, what: &'static str) -> Result<&'a [u8], CorruptLedger> {
        let len = usize::try_from(self.read_u64(what)?).unwrap_or(usize::MAX);
        let (bytes, behind) = self
            .0
            .split_at_checked(len)
            .ok_or(CorruptLedger::Truncated(what))?;
        self.0 = behind;
        Ok(bytes)
    }

    fn read_leb128(&mut self, what: &'static str) -> Result<u64, CorruptLedger> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.read_u8(what)?;
            number |= u64::from(byte & 0x7f) << shift;
            match byte {
                0 if shift > 0 => break,
                2.. if shift == 63 => break,
                ..0x80 => return Ok(number),
                _ => {}
            }
        }
        Err(CorruptLedger::Impossible("an invalid number"))
    }

    /// Reads the suppressed indexes or, with `is_compact`, the output of [`encode_index_set`].
    fn read_index_set(
        &mut self,
        applied: LogIndex,
        is_compact: bool,
    ) -> Result<IndexSet, CorruptLedger> {
        let mut read = |base: LogIndex| {
            if is_compact {
                self.read_leb128("a set of indexes")
                    .map(|offset| base.0.saturating_add(offset))
            } else {
                self.read_u64("a set of indexes")
            }
        };

        let mut set = IndexSet::new();
        set.first_tracked = LogIndex(read(LogIndex::ZERO)?);

        // The lowest index at which the next range may begin. Adjacent ranges would have been merged into one.
        let mut min_start = set.first_tracked.max(LogIndex(1));
        for _ in 0..read(LogIndex::ZERO)? {
            let first = LogIndex(read(min_start)?);
            let last = LogIndex(read(first)?);
            if first < min_start || last < first || last > applied {
                return Err(CorruptLedger::Impossible("an index out of order"));
            }
            min_start = last.next().next();
            set.ranges.push_back((first, last));
        }
        Ok(set)
    }

    fn read_outcome_window(
        &mut self,
        applied: LogIndex,
        answers: &mut Vec<(LogIndex, Option<MachineResponse>)>,
    ) -> Result<OutcomeWindow, CorruptLedger> {
        let mut window = OutcomeWindow::new();
        window.lowest_pending = self.read_u64("a session's low")?;
        let len = self.read_u64("a session's outcomes")?;
        if window.lowest_pending == 0 || len > WINDOW {
            return Err(CorruptLedger::Impossible("a session's window"));
        }

        for _ in 0..len {
            let outcome = self.read_outcome(answers)?;
            if let Some(
                RecordedOutcome::Applied { log_id, .. } | RecordedOutcome::Cancelled { log_id },
            ) = outcome
                && log_id.index > applied
            {
                return Err(CorruptLedger::Impossible("an outcome of a later entry"));
            }
            window.outcomes.push_back(outcome);
        }

        if window.outcomes.back().is_some_and(Option::is_none) {
            return Err(CorruptLedger::Impossible("a session's window"));
        }
        Ok(window)
    }

    fn read_outcome(
        &mut self,
        answers: &mut Vec<(LogIndex, Option<MachineResponse>)>,
    ) -> Result<Option<RecordedOutcome>, CorruptLedger> {
        let tag = self.read_u8("an outcome")?;
        if tag == OUTCOME_UNKNOWN {
            return Ok(None);
        }

        let log_id = self.read_log_id("an outcome")?;
        let has_reply = tag != OUTCOME_EMPTY_RESPONSE;
        let outcome = match tag {
            OUTCOME_EMPTY_RESPONSE => RecordedOutcome::Applied { log_id, has_reply },
            OUTCOME_RESPONSE_DROPPED => {
                answers.push((log_id.index, None));
                RecordedOutcome::Applied { log_id, has_reply }
            }
            OUTCOME_RESPONSE => {
                let response = Bytes::copy_from_slice(self.read_bytes("a response")?);
                if response.is_empty() {
                    return Err(CorruptLedger::Impossible("an empty stored response"));
                }
                answers.push((log_id.index, Some(Ok(response))));
                RecordedOutcome::Applied { log_id, has_reply }
            }
            OUTCOME_REFUSAL => {
                let refusal = std::str::from_utf8(self.read_bytes("a refusal")?)
                    .map_err(|_| CorruptLedger::Impossible("a refusal that is not text"))?;
                answers.push((log_id.index, Some(Err(Arc::from(refusal)))));
                RecordedOutcome::Applied { log_id, has_reply }
            }
            OUTCOME_CANCELLED => RecordedOutcome::Cancelled { log_id },
            _ => return Err(CorruptLedger::Impossible("an unknown outcome")),
        };
        Ok(Some(outcome))
    }
}
