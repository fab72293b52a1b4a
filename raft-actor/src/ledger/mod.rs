//! The ledger: replicated records that give each proposal exactly one outcome, however often it is sent.
//!
//! The ledger receives every committed entry in log order, and decides whether the entry's command is applied. It
//! records the sessions and the outcomes of their proposals, the log time, the digest, the suppressed commands, and the
//! versions that are in use. It does no I/O and has no clock.
//!
//! Invariants:
//! - The ledger depends only on the log: nodes that have applied the same entries have the same ledger, even if they
//!   restored different snapshots. Two parts are not replicated: the first index for which suppressed commands are
//!   recorded, which depends on the node's own log, and the order of the session deadlines.
//! - A command of a session is applied at most once while its session exists. Its outcome is final until the client
//!   confirms it or the session ends.
//! - The log time never decreases.
//! - All parts are bounded: [`MAX_SESSIONS`](sessions::MAX_SESSIONS), [`WINDOW`](window::WINDOW),
//!   [`MAX_OUTCOMES`](sessions::MAX_OUTCOMES), [`MAX_ANSWER_BYTES`](answers::MAX_ANSWER_BYTES). The suppressed
//!   indexes are limited by the length of the log.

mod answers;
mod digest;
mod encode;
mod envelope;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
mod id;
mod sessions;
mod suppressed;
mod versions;
mod window;

#[cfg(test)]
mod tests;

pub(crate) use answers::MachineResponse;
pub(crate) use envelope::{MAX_TIME_MS, Malformed, Request};
pub use id::{ProposalId, SessionId};
pub(crate) use versions::{LIBRARY_VERSION, Versions};
pub(crate) use window::WINDOW;

use raft_core::{Entry, EntryKind, LogId, LogIndex, Term};

use digest::{HashedEntry, OutcomeTag};
use sessions::Sessions;
use suppressed::Suppressed;
use window::RecordedOutcome;

/// How far a node has applied the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApplyProgress {
    /// The index of the last applied entry. `term`, `time_ms` and `versions` are as of that entry.
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    pub(crate) time_ms: u64,
    pub(crate) versions: Versions,
    /// The highest versions that the application supports.
    pub(crate) supported: Versions,
    /// Whether applying has stopped because the application is too old for the state or for the next entry.
    pub(crate) waits_for_program: bool,
}

/// What to do with a committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ApplyStep<'e> {
    /// Apply this command, and pass its response to [`Ledger::record_response`] before the next entry.
    Run { command: &'e [u8] },
    /// The entry has no command to apply or deliver. The proposer receives this outcome.
    Settled(Settlement),
    /// The entry is not a command, but one of Raft's internal entries.
    Nothing,
    /// The entry has switched the [versions](Ledger::versions). `from` holds the previous versions.
    Switched { from: Versions },
}

/// The outcome of an entry, as reported to the proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Settlement {
    /// The command was applied at `at`, in this entry or in an earlier copy, and returned `answer`.
    Applied {
        at: LogId,
        answer: MachineResponse,
    },
    /// The command was applied at `at`, but its response is no longer stored.
    AnswerForgotten {
        at: LogId,
    },
    Opened {
        session: SessionId,
    },
    Closed,
    /// The command was cancelled by the entry `at`. The command was not applied, and never will be.
    Cancelled {
        at: LogId,
    },
    /// The session has expired or was closed, so the outcome is not known any more.
    SessionExpired,
    /// This copy of the proposal had no effect, because its sequence number is too far above `lowest_pending`, the
    /// lowest number that the client has not confirmed. The maximum distance is 65,536, or only 128 while all sessions
    /// together hold 2,097,152 outcomes.
    BeyondWindow {
        lowest_pending: u64,
    },
    /// The client has already confirmed that it knows the outcome, so the outcome is no longer stored.
    Acknowledged,
    /// No session was opened, because the limit of 10,000 sessions is reached.
    TooManySessions,
    /// The entry's data cannot be decoded as a [`Request`].
    Malformed,
}

impl Settlement {
    fn outcome_tag(&self) -> OutcomeTag {
        match self {
            Self::Applied { .. } | Self::AnswerForgotten { .. } => OutcomeTag::Repeated,
            Self::Opened { .. } => OutcomeTag::Opened,
            Self::Closed => OutcomeTag::Closed,
            Self::Cancelled { .. } => OutcomeTag::Cancelled,
            Self::SessionExpired => OutcomeTag::SessionExpired,
            Self::BeyondWindow { .. } => OutcomeTag::BeyondWindow,
            Self::Acknowledged => OutcomeTag::Acknowledged,
            Self::TooManySessions => OutcomeTag::TooManySessions,
            Self::Malformed => OutcomeTag::Malformed,
        }
    }
}

/// What the ledger has recorded about a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The proposal has an outcome: `Applied`, `AnswerForgotten`, `Cancelled` or `Acknowledged`.
    Settled(Settlement),
    /// This node has applied no outcome so far. The proposal, or its session, may still appear in a later entry.
    NotYet,
    /// The session no longer exists, so the outcome is no longer stored.
    Expired,
}

/// The ledger was called in the wrong order. This is a bug in the caller, and the node must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OutOfOrder {
    /// An entry was skipped or passed twice.
    #[error("entry {entry} cannot be applied after entry {applied}")]
    Gap { applied: LogId, entry: LogId },
    /// The response to the previous entry has not been recorded yet.
    #[error("entry {entry} cannot be applied while entry {running} is still being applied")]
    StillApplying { running: LogId, entry: LogId },
    /// No command is being applied.
    #[error("received a response, although no entry after entry {applied} is being applied")]
    NotApplying { applied: LogId },
}

/// The command that is being applied, between [`Ledger::begin`] and [`Ledger::record_response`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RunningCommand {
    head: HashedEntry,
    id: Option<ProposalId>,
}

/// The replicated records, as of the last applied entry. A clone shares the bytes of the responses.
#[derive(Clone, Debug)]
pub(crate) struct Ledger {
    applied: LogId,
    time_ms: u64,
    digest: u128,
    versions: Versions,
    suppressed: Suppressed,
    sessions: Sessions,
    running: Option<RunningCommand>,
}

impl Ledger {
    /// Creates the ledger for an empty log.
    pub(crate) fn new() -> Self {
        Self {
            applied: LogId::ZERO,
            time_ms: 0,
            digest: 0,
            versions: Versions::default(),
            suppressed: Suppressed::new(),
            sessions: Sessions::default(),
            running: None,
        }
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> LogId {
        self.applied
    }

    /// The number of open sessions.
    pub(crate) fn sessions(&self) -> usize {
        self.sessions.count()
    }

    /// The log time in ms: the highest timestamp of any applied entry.
    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The digest as of the last applied entry.
    pub(crate) fn digest(&self) -> u128 {
        self.digest
    }

    /// The versions that apply to the next entry.
    pub(crate) fn versions(&self) -> Versions {
        self.versions
    }

    /// Starts processing the next committed entry. If the entry has a command to apply, the caller must then call
    /// [`record_response`](Self::record_response).
    ///
    /// # Errors
    ///
    /// The entry does not directly follow the last applied entry, or the previous entry is still being applied. In
    /// both cases, the ledger is unchanged.
    pub(crate) fn begin<'e>(&mut self, entry: &'e Entry) -> Result<ApplyStep<'e>, OutOfOrder> {
        if let Some(running) = &self.running {
            return Err(OutOfOrder::StillApplying {
                running: running.head.id,
                entry: entry.id,
            });
        }
        if entry.id.index != self.applied.index.next() {
            return Err(OutOfOrder::Gap {
                applied: self.applied,
                entry: entry.id,
            });
        }
        let head = HashedEntry::of(entry);
        if entry.kind != EntryKind::Command {
            self.finish(&head, OutcomeTag::Nothing, &[]);
            return Ok(ApplyStep::Nothing);
        }
        if let Some((time_ms, to)) = Versions::from_switch_entry(entry) {
            self.advance_time(time_ms);
            let from = self.versions;
            self.versions = from.max(to);
            self.finish(&head, OutcomeTag::Switched, &[]);
            return Ok(ApplyStep::Switched { from });
        }
        let settlement = match Request::parse(&entry.data) {
            Err(Malformed) => Settlement::Malformed,
            Ok((time_ms, request)) => {
                self.advance_time(time_ms);
                match self.process(request, entry.id) {
                    Ok((command, id)) => {
                        self.running = Some(RunningCommand { head, id });
                        return Ok(ApplyStep::Run { command });
                    }
                    Err(settlement) => settlement,
                }
            }
        };
        self.finish(&head, settlement.outcome_tag(), &[]);
        Ok(ApplyStep::Settled(settlement))
    }

    fn advance_time(&mut self, time_ms: u64) {
        self.time_ms = self.time_ms.max(time_ms);
        self.sessions.expire(self.time_ms);
    }

    /// Returns the command to apply, or the outcome if there is no command to apply.
    fn process<C>(
        &mut self,
        request: Request<C>,
        at: LogId,
    ) -> Result<(C, Option<ProposalId>), Settlement> {
        let now_ms = self.time_ms;
        match request {
            Request::Plain { command } => Ok((command, None)),
            Request::InSession {
                id,
                lowest_pending,
                command,
            } => {
                let answered = false;
                let outcome = RecordedOutcome::Applied { at, answered };
                let settled = self.sessions.settle(id, lowest_pending, now_ms, outcome);
                if settled.is_err() {
                    self.suppressed.push(at.index);
                }
                settled.map(|()| (command, Some(id)))
            }
            Request::Open { timeout_ms } => {
                let session = SessionId(at.index.0);
                Err(self.sessions.open(session, timeout_ms, now_ms))
            }
            Request::Close { session } => Err(self.sessions.close(session)),
            Request::Cancel { id, lowest_pending } => {
                let outcome = RecordedOutcome::Cancelled { at };
                let settled = self.sessions.settle(id, lowest_pending, now_ms, outcome);
                Err(settled.map_or_else(|known| known, |()| Settlement::Cancelled { at }))
            }
        }
    }

    /// Completes the current entry with the response to the command that [`begin`](Self::begin) returned. On nodes
    /// without a state machine, the response is empty.
    ///
    /// # Errors
    ///
    /// No command is being applied.
    pub(crate) fn record_response(
        &mut self,
        answer: MachineResponse,
    ) -> Result<Settlement, OutOfOrder> {
        let Some(RunningCommand { head, id }) = self.running.take() else {
            return Err(OutOfOrder::NotApplying {
                applied: self.applied,
            });
        };
        if let Some(id) = id {
            self.sessions.record_response(id, head.id, &answer);
        }
        let outcome_tag = if answer.is_ok() {
            OutcomeTag::Answered
        } else {
            OutcomeTag::Refused
        };
        self.finish(&head, outcome_tag, answers::bytes(&answer));
        Ok(Settlement::Applied {
            at: head.id,
            answer,
        })
    }

    fn finish(&mut self, head: &HashedEntry, outcome_tag: OutcomeTag, answer: &[u8]) {
        self.digest = digest::chain(self.digest, head, outcome_tag, answer);
        self.applied = head.id;
    }

    /// Returns what is recorded about a proposal.
    pub(crate) fn lookup(&self, id: ProposalId) -> Lookup {
        match self.sessions.get(id.session) {
            Some(session) => self
                .sessions
                .outcome(session, id.sequence)
                .map_or(Lookup::NotYet, Lookup::Settled),
            None if id.session.0 > self.applied.index.0 => Lookup::NotYet,
            None => Lookup::Expired,
        }
    }

    /// Whether the entry at `index` holds a session's command that was not applied, for example a duplicate.
    ///
    /// The result is valid from the [first entry of the log](Self::forget_before) up to the last applied entry.
    pub(crate) fn is_suppressed(&self, index: LogIndex) -> bool {
        self.suppressed.contains(index)
    }

    /// Forgets the suppressed indexes before `first`, the new start of the log.
    pub(crate) fn forget_before(&mut self, first: LogIndex) {
        self.suppressed.forget_before(first);
    }
}
