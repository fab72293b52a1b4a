//! The open sessions, and the responses that are kept for them.
//!
//! Invariants:
//! - A session expires `timeout_ms` of log time after the last entry that used it. Expiry is checked at each entry
//!   that has a timestamp, before that entry takes effect.
//! - `deadlines` contains each session once, at or before its real deadline. Using a session extends its deadline, but
//!   `deadlines` is updated only when the old time is reached. So `deadlines` is not part of the replicated state.
//! - `outcomes` is the total length of all windows.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::LogId;

use super::answers::{self, Answers, MachineResponse};
use super::window::{RecordedOutcome, Window, WindowPosition};
use super::{ProposalId, SessionId, Settlement};

/// The maximum number of open sessions.
pub(crate) const MAX_SESSIONS: usize = 10_000;

/// The maximum number of outcomes across all sessions. It can be exceeded to give each session [`GUARANTEED_OUTCOMES`].
pub(crate) const MAX_OUTCOMES: usize = 1 << 21;

/// The number of outcomes that each session can always store, even when the total limit is reached.
pub(crate) const GUARANTEED_OUTCOMES: usize = 128;

#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) timeout_ms: u64,
    /// The log time of the last entry that used the session.
    pub(super) active_ms: u64,
    /// The time under which the session is listed in `deadlines`.
    listed_deadline_ms: u64,
    pub(super) window: Window,
}

impl Session {
    pub(super) fn deadline_ms(&self) -> u64 {
        self.active_ms.saturating_add(self.timeout_ms)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<SessionId, Session>,
    pub(super) deadlines: BTreeSet<(u64, SessionId)>,
    pub(super) outcomes: usize,
    pub(super) answers: Answers,
}

impl Sessions {
    /// Opens a session at the log time `now_ms`.
    pub(super) fn open(&mut self, id: SessionId, timeout_ms: u64, now_ms: u64) -> Settlement {
        if self.open.len() >= MAX_SESSIONS {
            return Settlement::TooManySessions;
        }
        self.insert(id, timeout_ms, now_ms, Window::new());
        Settlement::Opened { session: id }
    }

    pub(super) fn insert(
        &mut self,
        id: SessionId,
        timeout_ms: u64,
        active_ms: u64,
        window: Window,
    ) {
        let listed_deadline_ms = active_ms.saturating_add(timeout_ms);
        self.deadlines.insert((listed_deadline_ms, id));
        self.outcomes += window.outcomes.len();
        let session = Session {
            timeout_ms,
            active_ms,
            listed_deadline_ms,
            window,
        };
        self.open.insert(id, session);
    }

    /// Closes a session. Closing a session that no longer exists also succeeds.
    pub(super) fn close(&mut self, id: SessionId) -> Settlement {
        if let Some(session) = self.open.remove(&id) {
            self.deadlines.remove(&(session.listed_deadline_ms, id));
            self.outcomes -= session.window.outcomes.len();
            for outcome in session.window.outcomes.into_iter().flatten() {
                release(&mut self.answers, outcome);
            }
        }
        Settlement::Closed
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
    pub(super) fn settle(
        &mut self,
        id: ProposalId,
        lowest_pending: u64,
        now_ms: u64,
        outcome: RecordedOutcome,
    ) -> Result<(), Settlement> {
        let Some(session) = self.open.get_mut(&id.session) else {
            return Err(Settlement::SessionExpired);
        };
        session.active_ms = now_ms;
        let window = &mut session.window;
        self.outcomes -= window.outcomes.len();
        window.advance_to(lowest_pending.min(id.sequence), |outcome| {
            release(&mut self.answers, outcome);
        });
        let settled = match window.position_of(id.sequence) {
            WindowPosition::Below => Err(Settlement::Acknowledged),
            WindowPosition::Beyond => Err(Settlement::BeyondWindow {
                lowest_pending: window.lowest_pending,
            }),
            WindowPosition::Within {
                outcome: Some(outcome),
                ..
            } => Err(settlement(&self.answers, outcome)),
            WindowPosition::Within { offset, .. } => {
                let len = window.outcomes.len().max(offset + 1);
                let grows = len > window.outcomes.len();
                if grows && len > GUARANTEED_OUTCOMES && self.outcomes + len > MAX_OUTCOMES {
                    Err(Settlement::BeyondWindow {
                        lowest_pending: window.lowest_pending,
                    })
                } else {
                    window.settle(offset, outcome);
                    Ok(())
                }
            }
        };
        self.outcomes += window.outcomes.len();
        settled
    }

    /// Records the response to the proposal `id`, which was just applied at `at`.
    pub(super) fn record_response(&mut self, id: ProposalId, at: LogId, answer: &MachineResponse) {
        if answers::is_empty(answer) {
            return;
        }
        if let Some(session) = self.open.get_mut(&id.session)
            && let WindowPosition::Within { offset, .. } = session.window.position_of(id.sequence)
        {
            let answered = true;
            session
                .window
                .settle(offset, RecordedOutcome::Applied { at, answered });
            self.answers.insert(at.index, answer);
        }
    }

    /// The outcome of a proposal in an open session, if it is known.
    pub(super) fn outcome(&self, session: &Session, sequence: u64) -> Option<Settlement> {
        match session.window.position_of(sequence) {
            WindowPosition::Below => Some(Settlement::Acknowledged),
            WindowPosition::Within { outcome, .. } => {
                outcome.map(|outcome| settlement(&self.answers, outcome))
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
    pub(super) fn count(&self) -> usize {
        self.open.len()
    }
}

fn release(answers: &mut Answers, outcome: RecordedOutcome) {
    if let RecordedOutcome::Applied { at, answered: true } = outcome {
        answers.release(at.index);
    }
}

fn settlement(answers: &Answers, outcome: RecordedOutcome) -> Settlement {
    match outcome {
        RecordedOutcome::Cancelled { at } => Settlement::Cancelled { at },
        RecordedOutcome::Applied {
            at,
            answered: false,
        } => Settlement::Applied {
            at,
            answer: Ok(bytes::Bytes::new()),
        },
        RecordedOutcome::Applied { at, answered: true } => match answers.get(at.index) {
            Some(answer) => Settlement::Applied { at, answer },
            None => Settlement::AnswerForgotten { at },
        },
    }
}
