//! The ledger: replicated records that give each proposal exactly one outcome, however often it is sent.
//!
//! The ledger receives every committed entry in log order, and decides whether the entry's command is applied. It
//! records the sessions and the outcomes of their proposals, the log time, the time of day, the digest, the versions that
//! are in use, and the entries at which a command was suppressed or refused, or the timer fired. It does no I/O and has
//! no clock.
//!
//! Invariants:
//! - The ledger depends only on the log: nodes that have applied the same entries have the same ledger, even if they
//!   restored different snapshots. Two parts are not replicated: the first index for which such entries are
//!   recorded, which depends on the node's own log, and the order of the session deadlines.
//! - A command of a session is applied at most once while its session exists. Its outcome is final until the client
//!   confirms it or the session ends.
//! - The log time never decreases.
//! - All parts are bounded: [`MAX_SESSIONS`], [`WINDOW`](window::WINDOW),
//!   [`MAX_OUTCOMES`](sessions::MAX_OUTCOMES), [`MAX_STORED_RESPONSE_BYTES`](answers::MAX_STORED_RESPONSE_BYTES). The
//!   sets of indexes are limited by the length of the log.

mod answers;
mod digest;
pub(crate) mod empty;
mod encode;
mod envelope;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod id;
mod index_set;
mod sessions;
pub(crate) mod time_of_day;
mod timer;
mod versions;
mod window;

#[cfg(test)]
mod tests;

pub(crate) use answers::MachineResponse;
pub(crate) use envelope::{MAX_TIME_MS, MalformedEnvelope, Request};
pub use id::{ProposalId, SessionId};
pub(crate) use sessions::MAX_SESSIONS;
pub(crate) use versions::{
    CHECKSUMS_VERSION, LIBRARY_VERSION, RECORDS_VERSION, ROUND_TRIP_VERSION, Versions,
};
pub(crate) use window::WINDOW;

use std::collections::VecDeque;

use raft_core::{Entry, EntryKind, LogId, LogIndex, Term};

use digest::{HashedEntry, OutcomeTag};
use index_set::IndexSet;
use sessions::Sessions;
use time_of_day::{ClockOffset, ClockReading};
use versions::VersionHistory;
use window::RecordedOutcome;

/// How far a node has applied the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApplyProgress {
    /// The index of the last applied entry. `term`, `log_time_ms` and `versions` are as of that entry.
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    pub(crate) log_time_ms: u64,
    pub(crate) versions: Versions,
    /// The last command that the state machine has applied and not refused since this process started, or 0.
    pub(crate) last_command: LogIndex,
    /// The log time at which the state machine's timer fires next.
    pub(crate) timer_due_ms: Option<u64>,
    /// The highest versions that the application supports.
    pub(crate) supported: Versions,
    /// Whether applying has stopped because the application is too old for the state or for the next entry.
    pub(crate) is_waiting_for_upgrade: bool,
    /// Whether the cause is a variant that the application lacks. The application may also have removed that variant.
    pub(crate) waits_at_variant: bool,
    /// Whether the state may be wrong. Subscribers then receive nothing.
    pub(crate) may_be_wrong: bool,
    /// Whether the state may lack a value, and the node has not [noted](raft_storage::notes::DOUBT) that yet.
    pub(crate) has_new_doubt: bool,
    /// Whether applying has stopped until a snapshot replaces the state.
    pub(crate) is_halted: bool,
}

impl ApplyProgress {
    /// The last entry that subscribers may receive.
    pub(crate) fn deliverable(&self) -> LogIndex {
        if self.may_be_wrong {
            LogIndex::ZERO
        } else {
            self.index
        }
    }
}

/// What to do with a committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ApplyStep<'e> {
    /// Apply this command, and pass its response to [`Ledger::record_response`] before the next entry.
    Run { command: &'e [u8] },
    /// The entry has no command to apply or deliver. The proposer receives this outcome.
    ReportOutcome(EntryOutcome),
    /// The entry is not a command, but one of Raft's internal entries.
    InternalEntry,
    /// The entry has switched the cluster to other [versions](Ledger::versions). `previous` holds the versions before
    /// the switch.
    VersionSwitched { previous: Versions },
}

impl ApplyStep<'_> {
    /// Whether the entry holds a valid [`Request`], and therefore a log time.
    pub(crate) fn is_request(&self) -> bool {
        match self {
            Self::Run { .. } => true,
            Self::ReportOutcome(outcome) => *outcome != EntryOutcome::Malformed,
            Self::InternalEntry | Self::VersionSwitched { .. } => false,
        }
    }
}

/// The outcome of an entry, as reported to the proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EntryOutcome {
    /// The command was applied in the entry `applied_at`, which is this entry or an earlier copy, and returned
    /// `response`.
    Applied {
        applied_at: LogId,
        response: MachineResponse,
    },
    /// The command was applied in the entry `applied_at`, but its response is no longer stored.
    ResponseForgotten {
        applied_at: LogId,
    },
    SessionOpened {
        session: SessionId,
    },
    SessionClosed,
    /// The command was cancelled by the entry `cancelled_at`. The command was not applied, and never will be.
    Cancelled {
        cancelled_at: LogId,
    },
    /// The session has expired or was closed, so the outcome is not known any more.
    SessionExpired,
    /// This copy of the proposal had no effect, because its sequence number is too far above `lowest_pending`, the
    /// lowest number that the client has not confirmed. The maximum distance is 65,536, or only 128 while all sessions
    /// together hold 2,097,152 outcomes.
    SequenceTooHigh {
        lowest_pending: u64,
    },
    /// The client has already confirmed that it knows the outcome, so the outcome is no longer stored.
    AlreadyAcknowledged,
    /// No session was opened, because the limit of 10,000 sessions is reached.
    TooManySessions,
    /// The entry's data cannot be decoded as a [`Request`].
    Malformed,
}

impl EntryOutcome {
    fn outcome_tag(&self) -> OutcomeTag {
        match self {
            Self::Applied { .. } | Self::ResponseForgotten { .. } => OutcomeTag::Duplicate,
            Self::SessionOpened { .. } => OutcomeTag::SessionOpened,
            Self::SessionClosed => OutcomeTag::SessionClosed,
            Self::Cancelled { .. } => OutcomeTag::Cancelled,
            Self::SessionExpired => OutcomeTag::SessionExpired,
            Self::SequenceTooHigh { .. } => OutcomeTag::SequenceTooHigh,
            Self::AlreadyAcknowledged => OutcomeTag::AlreadyAcknowledged,
            Self::TooManySessions => OutcomeTag::TooManySessions,
            Self::Malformed => OutcomeTag::Malformed,
        }
    }
}

/// What the ledger has recorded about a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The proposal has an outcome: `Applied`, `ResponseForgotten`, `Cancelled` or `AlreadyAcknowledged`.
    Found(EntryOutcome),
    /// The entries that this node has applied contain no outcome for the proposal. The proposal, or its session, may
    /// still appear in a later entry.
    NoOutcomeYet,
    /// The session no longer exists, so the outcome is no longer stored.
    Expired,
}

/// The ledger's methods were called in the wrong order. This is a bug in the caller, and the node must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OutOfOrder {
    /// An entry was skipped or passed twice.
    #[error("entry {entry} cannot be applied after entry {last_applied}")]
    NonConsecutiveEntry { last_applied: LogId, entry: LogId },
    /// The response to the previous entry has not been recorded yet.
    #[error("entry {entry} cannot be applied while entry {in_progress} is still being applied")]
    StillApplying { in_progress: LogId, entry: LogId },
    /// No command is being applied.
    #[error("received a response, although no entry after entry {last_applied} is being applied")]
    NotApplying { last_applied: LogId },
}

/// The command that is being applied, between [`Ledger::begin_entry`] and [`Ledger::record_response`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RunningCommand {
    head: HashedEntry,
    id: Option<ProposalId>,
}

/// The replicated record of sessions and proposal outcomes, as of the last applied entry. A clone shares the bytes of
/// the responses.
#[derive(Clone, Debug)]
pub(crate) struct Ledger {
    last_applied: LogId,
    log_time_ms: u64,
    digest: u128,
    versions: Versions,
    /// It is not encoded, so a decoded ledger knows only its current version.
    machine_versions: VersionHistory,
    /// The entries whose commands were skipped, for example as duplicates.
    suppressed_indexes: IndexSet,
    /// The entries whose commands the state machine has refused.
    refused_indexes: IndexSet,
    /// The entries at which the state machine's timer has fired.
    timer_indexes: IndexSet,
    /// The entries from which timestamps were lower than the log time, with that log time. Both increase. This happens
    /// if a new leader's clock is slightly behind.
    time_floors: VecDeque<(LogIndex, u64)>,
    /// A deadline that was still due after its timer had fired, and the log time at which it fires again.
    overdue_timer: Option<(u64, u64)>,
    /// The pause after the timer's last call if that call was refused, and otherwise 0.
    timer_backoff_ms: u64,
    /// The offsets of the time of day, in log order.
    clock_offsets: VecDeque<ClockOffset>,
    sessions: Sessions,
    running: Option<RunningCommand>,
}

impl Ledger {
    /// Creates the ledger for an empty log.
    pub(crate) fn new() -> Self {
        Self {
            last_applied: LogId::ZERO,
            log_time_ms: 0,
            digest: 0,
            versions: Versions::default(),
            machine_versions: VersionHistory::since(LogIndex::ZERO, 0),
            suppressed_indexes: IndexSet::new(),
            refused_indexes: IndexSet::new(),
            timer_indexes: IndexSet::new(),
            time_floors: VecDeque::new(),
            overdue_timer: None,
            timer_backoff_ms: 0,
            clock_offsets: VecDeque::new(),
            sessions: Sessions::default(),
            running: None,
        }
    }

    /// Creates the ledger of a cluster that uses `versions` from its first entry on.
    pub(crate) fn after_first_entry(entry: &Entry, versions: Versions) -> Self {
        let mut ledger = Self {
            versions,
            machine_versions: VersionHistory::since(entry.id.index, versions.machine),
            ..Self::new()
        };
        ledger.finish_entry(&HashedEntry::from_entry(entry), OutcomeTag::NoCommand, &[]);
        ledger
    }

    /// The last applied entry.
    pub(crate) fn last_applied(&self) -> LogId {
        self.last_applied
    }

    /// The number of open sessions.
    pub(crate) fn session_count(&self) -> usize {
        self.sessions.session_count()
    }

    /// If the cluster has its maximum of sessions, returns the log time before which none of them expires.
    pub(crate) fn sessions_full_until_ms(&self) -> Option<u64> {
        if self.session_count() < MAX_SESSIONS {
            return None;
        }

        let (deadline_ms, _) = self.sessions.deadlines.first()?;
        Some(*deadline_ms)
    }

    /// The log time in ms: the highest timestamp of any applied entry.
    pub(crate) fn log_time_ms(&self) -> u64 {
        self.log_time_ms
    }

    /// Returns the log time at the applied entry `index`, whose timestamp is `timestamp_ms`.
    pub(crate) fn log_time_at(&self, index: LogIndex, timestamp_ms: u64) -> u64 {
        let floors = &self.time_floors;
        let count = floors.partition_point(|(from, _)| *from <= index);
        if count == 0 {
            return timestamp_ms;
        }

        let (_, floor_ms) = floors[count - 1];
        timestamp_ms.max(floor_ms)
    }

    /// Returns the digest: a hash of all entries up to the last applied one, and of their outcomes.
    pub(crate) fn digest(&self) -> u128 {
        self.digest
    }

    /// Returns the library and state machine versions under which the next entry is applied.
    pub(crate) fn versions(&self) -> Versions {
        self.versions
    }

    /// Returns the state machine's version at the applied entry `index`, if it is known.
    pub(crate) fn machine_version_at(&self, index: LogIndex) -> Option<u32> {
        self.machine_versions.at(index)
    }

    /// Starts processing the next committed entry. If the entry has a command to apply, the caller must then call
    /// [`record_response`](Self::record_response).
    ///
    /// # Errors
    ///
    /// The entry does not directly follow the last applied entry, or the previous entry is still being applied. In
    /// both cases, the ledger is unchanged.
    pub(crate) fn begin_entry<'e>(
        &mut self,
        entry: &'e Entry,
    ) -> Result<ApplyStep<'e>, OutOfOrder> {
        if let Some(running) = &self.running {
            return Err(OutOfOrder::StillApplying {
                in_progress: running.head.id,
                entry: entry.id,
            });
        }
        if entry.id.index != self.last_applied.index.next() {
            return Err(OutOfOrder::NonConsecutiveEntry {
                last_applied: self.last_applied,
                entry: entry.id,
            });
        }

        let head = HashedEntry::from_entry(entry);
        if entry.kind != EntryKind::Command {
            self.finish_entry(&head, OutcomeTag::NoCommand, &[]);
            return Ok(ApplyStep::InternalEntry);
        }

        if let Some((time_ms, to)) = Versions::from_switch_entry(entry) {
            let previous = self.versions;
            self.versions = previous.max(to);
            self.machine_versions
                .push(entry.id.index, self.versions.machine);
            if previous.library < RECORDS_VERSION {
                // Nodes that have restored a snapshot do not have the earlier records.
                self.refused_indexes.forget_before(entry.id.index);
                self.time_floors.clear();
            }

            if let Some(reading) = ClockReading::parse(&entry.data) {
                self.set_clock(reading);
            }
            self.advance_time(time_ms);

            self.finish_entry(&head, OutcomeTag::VersionSwitched, &[]);
            return Ok(ApplyStep::VersionSwitched { previous });
        }

        let settlement = match Request::decode_borrowed(&entry.data) {
            Err(MalformedEnvelope) => {
                // A clock entry is no request. It has the same outcome as on the releases that do not know it.
                if let Some(reading) = ClockReading::parse(&entry.data) {
                    self.set_clock(reading);
                }
                EntryOutcome::Malformed
            }
            Ok((time_ms, request)) => {
                self.advance_time(time_ms);
                match self.process_request(request, entry.id) {
                    Ok((command, id)) => {
                        self.running = Some(RunningCommand { head, id });
                        return Ok(ApplyStep::Run { command });
                    }
                    Err(settlement) => settlement,
                }
            }
        };

        self.finish_entry(&head, settlement.outcome_tag(), &[]);
        Ok(ApplyStep::ReportOutcome(settlement))
    }

    fn advance_time(&mut self, time_ms: u64) {
        let index = self.last_applied.index.next();
        if time_ms < self.log_time_ms && self.log_time_at(index, 0) < self.log_time_ms {
            self.time_floors.push_back((index, self.log_time_ms));
        }

        self.log_time_ms = self.log_time_ms.max(time_ms);
        self.sessions.expire(self.log_time_ms);
    }

    /// Returns the command to apply, or the outcome if there is no command to apply.
    fn process_request<C>(
        &mut self,
        request: Request<C>,
        at: LogId,
    ) -> Result<(C, Option<ProposalId>), EntryOutcome> {
        let now_ms = self.log_time_ms;
        match request {
            Request::Plain { command } => Ok((command, None)),
            Request::InSession {
                id,
                lowest_pending,
                command,
            } => {
                let outcome = RecordedOutcome::Applied {
                    log_id: at,
                    has_reply: false,
                };
                match self.sessions.record(id, lowest_pending, now_ms, outcome) {
                    Ok(()) => Ok((command, Some(id))),
                    Err(known) => {
                        self.suppressed_indexes.push(at.index);
                        Err(known)
                    }
                }
            }
            Request::OpenSession { timeout_ms } => {
                let session = SessionId(at.index.0);
                Err(self.sessions.open(session, timeout_ms, now_ms))
            }
            Request::Close { session } => Err(self.sessions.close(session)),
            Request::Cancel { id, lowest_pending } => {
                let outcome = RecordedOutcome::Cancelled { log_id: at };
                self.sessions.record(id, lowest_pending, now_ms, outcome)?;
                Err(EntryOutcome::Cancelled { cancelled_at: at })
            }
        }
    }

    /// Completes the current entry with the response to the command that [`begin_entry`](Self::begin_entry) returned.
    /// On nodes without a state machine, the response is empty.
    ///
    /// # Errors
    ///
    /// No command is being applied.
    pub(crate) fn record_response(
        &mut self,
        response: MachineResponse,
    ) -> Result<EntryOutcome, OutOfOrder> {
        let Some(RunningCommand { head, id }) = self.running.take() else {
            return Err(OutOfOrder::NotApplying {
                last_applied: self.last_applied,
            });
        };

        if let Some(id) = id {
            self.sessions.record_response(id, head.id, &response);
        }

        let outcome_tag = if response.is_ok() {
            OutcomeTag::Applied
        } else {
            OutcomeTag::Refused
        };
        self.finish_entry(&head, outcome_tag, answers::response_bytes(&response));

        Ok(EntryOutcome::Applied {
            applied_at: head.id,
            response,
        })
    }

    fn finish_entry(&mut self, head: &HashedEntry, outcome_tag: OutcomeTag, answer: &[u8]) {
        self.digest = digest::next_digest(self.digest, head, outcome_tag, answer);
        self.last_applied = head.id;
    }

    /// Returns what is recorded about a proposal.
    pub(crate) fn lookup(&self, id: ProposalId) -> Lookup {
        match self.sessions.get(id.session) {
            Some(session) => self
                .sessions
                .outcome(session, id.sequence)
                .map_or(Lookup::NoOutcomeYet, Lookup::Found),
            None if id.session.0 > self.last_applied.index.0 => Lookup::NoOutcomeYet,
            None => Lookup::Expired,
        }
    }

    /// Whether the entry at `index` holds a session's command that was not applied, for example a duplicate.
    ///
    /// The result is valid from the [first entry of the log](Self::forget_before) up to the last applied entry.
    pub(crate) fn is_suppressed(&self, index: LogIndex) -> bool {
        self.suppressed_indexes.contains(index)
    }

    /// Records that the state machine has refused the command at `index`.
    pub(crate) fn record_refusal(&mut self, index: LogIndex) {
        self.refused_indexes.push(index);
    }

    /// Whether the state machine has refused the command at `index`. `None` if this is not known, which can happen for
    /// entries from before [`RECORDS_VERSION`].
    pub(crate) fn is_refused(&self, index: LogIndex) -> Option<bool> {
        if index < self.refused_indexes.first_tracked {
            return None;
        }
        Some(self.refused_indexes.contains(index))
    }

    /// Returns the first entry after `index` for which refusals are known, and the first and the last index of each run of
    /// refused commands from there on.
    pub(crate) fn refusals_after(&self, index: LogIndex) -> (LogIndex, Vec<(LogIndex, LogIndex)>) {
        let IndexSet {
            first_tracked,
            ranges,
        } = &self.refused_indexes;
        let start = ranges.partition_point(|(_, last)| *last <= index);
        (
            index.next().max(*first_tracked),
            ranges.range(start..).copied().collect(),
        )
    }

    /// Returns the first entry for which the ledger still knows whether its command was suppressed.
    pub(crate) fn first_tracked(&self) -> LogIndex {
        self.suppressed_indexes.first_tracked
    }

    /// Forgets what happened to the entries before `first`, the new start of the log.
    pub(crate) fn forget_before(&mut self, first: LogIndex) {
        self.suppressed_indexes.forget_before(first);
        self.refused_indexes.forget_before(first);
        self.timer_indexes.forget_before(first);

        // The last floor up to `first` can still apply to later entries.
        let count = self.time_floors.partition_point(|(from, _)| *from <= first);
        self.time_floors.drain(..count.saturating_sub(1));

        let count = self
            .clock_offsets
            .partition_point(|offset| offset.first <= first);
        self.clock_offsets.drain(..count.saturating_sub(1));
    }
}

/// Returns the log time that is stored in an entry. The entries of Raft itself have none.
pub(crate) fn timestamp_ms(entry: &Entry) -> Option<u64> {
    if entry.kind != EntryKind::Command {
        return None;
    }

    if let Ok((time_ms, _)) = Request::decode_borrowed(&entry.data) {
        return Some(time_ms);
    }
    if let Some((time_ms, _)) = Versions::parse_switch(&entry.data) {
        return Some(time_ms);
    }
    ClockReading::parse(&entry.data).map(|reading| reading.log_time_ms)
}
