//! The open sessions, and the responses that are kept for them.
//!
//! Invariants:
//! - A session expires `timeout_ms` of log time after the last entry that used it. Expiry is checked at each entry
//!   that has a timestamp, before that entry takes effect.
//! - `deadlines` contains each session once, at or before its real deadline. Using a session extends its deadline, but
//!   `deadlines` is updated only when the old time is reached. So `deadlines` is not part of the replicated state.
//! - `outcome_count` is the total length of all sessions' outcome windows.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::LogId;

use super::answers::{self, MachineResponse, Responses};
use super::window::{OutcomeWindow, RecordedOutcome, WindowPosition};
use super::{EntryOutcome, ProposalId, SessionId};

/// The maximum number of open sessions.
pub(crate) const MAX_SESSIONS: usize = 10_000;

/// The maximum number of stored proposal outcomes across all sessions. It can be exceeded to give each session
/// [`GUARANTEED_OUTCOMES`].
pub(crate) const MAX_OUTCOMES: usize = 1 << 21;

/// The number of outcomes that each session can always store, even when the total limit is reached.
pub(crate) const GUARANTEED_OUTCOMES: usize = 128;

#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) timeout_ms: u64,
    /// The log time of the last entry that used the session.
    pub(super) last_used_ms: u64,
    /// The deadline under which the session is listed in `Sessions::deadlines`. It can be earlier than the real
    /// deadline.
    listed_deadline_ms: u64,
    pub(super) outcome_window: OutcomeWindow,
}

impl Session {
    pub(super) fn deadline_ms(&self) -> u64 {
        self.last_used_ms.saturating_add(self.timeout_ms)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<SessionId, Session>,
    pub(super) deadlines: BTreeSet<(u64, SessionId)>,
    pub(super) outcome_count: usize,
    pub(super) responses: Responses,
}

impl Sessions {
    /// Opens a session at the log time `now_ms`.
    pub(super) fn open(&mut self, id: SessionId, timeout_ms: u64, now_ms: u64) -> EntryOutcome {
        if self.open.len() >= MAX_SESSIONS {
            return EntryOutcome::TooManySessions;
        }

        self.insert(id, timeout_ms, now_ms, OutcomeWindow::new());
        EntryOutcome::SessionOpened { session: id }
    }

    pub(super) fn insert(
        &mut self,
        id: SessionId,
        timeout_ms: u64,
        last_used_ms: u64,
        outcome_window: OutcomeWindow,
    ) {
        let listed_deadline_ms = last_used_ms.saturating_add(timeout_ms);
        self.deadlines.insert((listed_deadline_ms, id));
        self.outcome_count += outcome_window.outcomes.len();

        let session = Session {
            timeout_ms,
            last_used_ms,
            listed_deadline_ms,
            outcome_window,
        };
        self.open.insert(id, session);
    }

    /// Closes a session. Closing a session that no longer exists also succeeds.
    pub(super) fn close(&mut self, id: SessionId) -> EntryOutcome {
        if let Some(session) = self.open.remove(&id) {
            self.deadlines.remove(&(session.listed_deadline_ms, id));
            self.outcome_count -= session.outcome_window.outcomes.len();
            for outcome in session.outcome_window.outcomes.into_iter().flatten() {
                release(&mut self.responses, outcome);
            }
        }
        EntryOutcome::SessionClosed
    }

    /// Ends the sessions whose deadline is at or before `now_ms`.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some(&(listed_deadline_ms, id)) = self.deadlines.first()
            && listed_deadline_ms <= now_ms
        {
            let Some(session) = self.open.get_mut(&id) else {
                self.deadlines.pop_first();
                continue;
            };

            let deadline_ms = session.deadline_ms();
            if deadline_ms <= now_ms {
                self.close(id);
            } else {
                session.listed_deadline_ms = deadline_ms;
                self.deadlines.pop_first();
                self.deadlines.insert((deadline_ms, id));
            }
        }
    }

    /// Records `outcome` for the proposal `id`, at the log time `now_ms`.
    ///
    /// # Errors
    ///
    /// The proposal already has an outcome, or cannot get one. The error holds the result to send to the proposer.
    pub(super) fn record(
        &mut self,
        id: ProposalId,
        lowest_pending: u64,
        now_ms: u64,
        outcome: RecordedOutcome,
    ) -> Result<(), EntryOutcome> {
        let Some(session) = self.open.get_mut(&id.session) else {
            return Err(EntryOutcome::SessionExpired);
        };
        session.last_used_ms = now_ms;

        let window = &mut session.outcome_window;
        self.outcome_count -= window.outcomes.len();
        window.advance_to(lowest_pending.min(id.sequence), |outcome| {
            release(&mut self.responses, outcome);
        });

        let settled = match window.position_of(id.sequence) {
            WindowPosition::Below => Err(EntryOutcome::AlreadyAcknowledged),
            WindowPosition::Beyond => Err(EntryOutcome::SequenceTooHigh {
                lowest_pending: window.lowest_pending,
            }),
            WindowPosition::Within {
                outcome: Some(outcome),
                ..
            } => Err(to_entry_outcome(&self.responses, outcome)),
            WindowPosition::Within { offset, .. } => {
                let len = window.outcomes.len().max(offset + 1);
                let grows = len > window.outcomes.len();
                if grows && len > GUARANTEED_OUTCOMES && self.outcome_count + len > MAX_OUTCOMES {
                    Err(EntryOutcome::SequenceTooHigh {
                        lowest_pending: window.lowest_pending,
                    })
                } else {
                    window.record(offset, outcome);
                    Ok(())
                }
            }
        };

        self.outcome_count += window.outcomes.len();
        settled
    }

    /// Records the response to the proposal `id`, which was just applied at `at`.
    pub(super) fn record_response(&mut self, id: ProposalId, at: LogId, answer: &MachineResponse) {
        if answers::is_empty_response(answer) {
            return;
        }

        if let Some(session) = self.open.get_mut(&id.session)
            && let WindowPosition::Within { offset, .. } =
                session.outcome_window.position_of(id.sequence)
        {
            let outcome = RecordedOutcome::Applied {
                log_id: at,
                has_reply: true,
            };
            session.outcome_window.record(offset, outcome);
            self.responses.insert(at.index, answer);
        }
    }

    /// The outcome of a proposal in an open session, if it is known.
    pub(super) fn outcome(&self, session: &Session, sequence: u64) -> Option<EntryOutcome> {
        match session.outcome_window.position_of(sequence) {
            WindowPosition::Below => Some(EntryOutcome::AlreadyAcknowledged),
            WindowPosition::Within { outcome, .. } => {
                outcome.map(|outcome| to_entry_outcome(&self.responses, outcome))
            }
            WindowPosition::Beyond => None,
        }
    }

    pub(super) fn get(&self, id: SessionId) -> Option<&Session> {
        self.open.get(&id)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (SessionId, &Session)> {
        self.open.iter().map(|(id, session)| (*id, session))
    }

    /// The number of open sessions.
    pub(super) fn session_count(&self) -> usize {
        self.open.len()
    }
}

fn release(answers: &mut Responses, outcome: RecordedOutcome) {
    if let RecordedOutcome::Applied {
        log_id,
        has_reply: true,
    } = outcome
    {
        answers.remove(log_id.index);
    }
}

fn to_entry_outcome(answers: &Responses, outcome: RecordedOutcome) -> EntryOutcome {
    match outcome {
        RecordedOutcome::Cancelled { log_id: at } => EntryOutcome::Cancelled { cancelled_at: at },
        RecordedOutcome::Applied {
            log_id: at,
            has_reply: false,
        } => EntryOutcome::Applied {
            applied_at: at,
            response: Ok(bytes::Bytes::new()),
        },
        RecordedOutcome::Applied {
            log_id: at,
            has_reply: true,
        } => match answers.get(at.index) {
            Some(response) => EntryOutcome::Applied {
                applied_at: at,
                response,
            },
            None => EntryOutcome::ResponseForgotten { applied_at: at },
        },
    }
}
