//! The node's own session, which gives ids to proposals that have none.
//!
//! The session is opened when it is first needed. It is replaced when it may have expired, or when too many of its
//! sequence numbers have unknown outcomes. The cluster allows 10,000 sessions. If clients use all of them, the node
//! sends its proposals without ids, and tries to open a session again after [`SESSION_RETRY_DELAY`].
//!
//! Invariants:
//! - Each sequence number is used for one command only.
//! - This node confirms a sequence number to the cluster only when it knows the outcome. Other numbers stay
//!   outstanding, so that their outcomes can be looked up while the session exists.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::ProposeError;
use crate::errors::UnknownCause;
use crate::ledger::WINDOW;
use crate::sessions::{ProposalId, SessionId};
use crate::shared::proposal::sequences::{OutstandingSequences, SequenceTracker};

/// How many sequence numbers the node may use, counted from the lowest outstanding one.
const MAX_OUTSTANDING: u64 = WINDOW;

/// How long to wait before retrying when the cluster has no room for a session. Each attempt costs a log entry.
const SESSION_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The session that a node opens to give ids to proposals that have none. See the [module documentation](self).
#[derive(Default)]
pub(crate) struct OwnSession {
    /// After this time without use, the session may have expired.
    max_idle: Duration,
    state: OwnSessionState,
    /// The last error from opening the session that was logged.
    last_logged_error: Option<ProposeError>,
}

#[derive(Default)]
enum OwnSessionState {
    #[default]
    NotOpen,
    Opening,
    /// The cluster has reached its limit of sessions. The node tries again at `retry_at`.
    SessionLimitReached {
        retry_at: Instant,
    },
    Open {
        id: SessionId,
        next_sequence: u64,
        /// When the last sequence number was assigned. The log records the session as used at that time or later.
        last_used_at: Instant,
        outstanding: Arc<OutstandingSequences>,
    },
}

/// The id for a proposal, and the tracker that records when the proposal's outcome is known.
pub(crate) struct AssignedId {
    pub(super) id: ProposalId,
    pub(super) tracker: SequenceTracker,
}

impl OwnSession {
    /// `timeout` is the time after which the cluster expires an unused session.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            // Use half the timeout as a safety margin: the log time runs no faster than the local clock, but a
            // proposal may take a while to reach the log.
            max_idle: timeout / 2,
            ..Self::default()
        }
    }

    /// Whether the cluster has room for a session, as far as this node knows. If not, proposals have no ids.
    pub(super) fn cluster_has_room(&mut self, now: Instant) -> bool {
        if let OwnSessionState::SessionLimitReached { retry_at } = self.state
            && retry_at <= now
        {
            self.state = OwnSessionState::NotOpen;
        }
        !matches!(self.state, OwnSessionState::SessionLimitReached { .. })
    }

    /// Records that the session could not be opened. A repeated error is not logged again until a session has opened.
    pub(super) fn record_open_failure(&mut self, error: ProposeError, now: Instant) {
        let is_full = error == ProposeError::TooManySessions;
        self.state = if is_full {
            let retry_at = now + SESSION_RETRY_DELAY;
            OwnSessionState::SessionLimitReached { retry_at }
        } else {
            OwnSessionState::NotOpen
        };

        let is_ending = matches!(
            error,
            ProposeError::ShuttingDown
                | ProposeError::Unknown {
                    cause: UnknownCause::NodeEnded,
                    ..
                }
        );
        if is_ending || self.last_logged_error.as_ref() == Some(&error) {
            return;
        }

        if is_full {
            tracing::warn!(
                "cannot open a session for this node's proposals, because the cluster has 10,000 sessions, which is the \
                 limit. Until some are closed or expire, the node sends each proposal only once, and its outcome is unknown \
                 if the leader changes meanwhile"
            );
        } else {
            tracing::warn!(
                "cannot open a session for this node's proposals, trying again: {error}"
            );
        }
        self.last_logged_error = Some(error);
    }

    /// Assigns ids for up to `count` proposals, or returns `None` if no session is open. The caller must use every id,
    /// because an unused id stays outstanding. If fewer than `count` ids are left, the session is retired.
    pub(super) fn next_ids(
        &mut self,
        now: Instant,
        count: usize,
    ) -> Option<impl Iterator<Item = AssignedId> + use<>> {
        let OwnSessionState::Open {
            id,
            next_sequence,
            last_used_at,
            outstanding,
        } = &mut self.state
        else {
            return None;
        };
        if now.saturating_duration_since(*last_used_at) > self.max_idle {
            self.state = OwnSessionState::NotOpen;
            return None;
        }
        *last_used_at = now;

        let end = *next_sequence + count as u64;
        let room = outstanding.lowest_pending() + MAX_OUTSTANDING;
        let sequences = *next_sequence..end.min(room);
        *next_sequence = sequences.end;
        outstanding
            .lock_done()
            .extend(sequences.clone().map(|_| false));

        let session = *id;
        let outstanding = Arc::clone(outstanding);
        if end > room {
            self.state = OwnSessionState::NotOpen;
        }

        Some(sequences.map(move |sequence| AssignedId {
            id: ProposalId { session, sequence },
            tracker: SequenceTracker {
                sequence,
                outstanding: Arc::clone(&outstanding),
            },
        }))
    }

    /// Marks the session as opening if none exists. Returns true in that case, and the caller must then open it.
    pub(super) fn begin_opening(&mut self) -> bool {
        let should_open = matches!(self.state, OwnSessionState::NotOpen);
        if should_open {
            self.state = OwnSessionState::Opening;
        }
        should_open
    }

    /// Returns the next sequence number, if `session` is the open one.
    pub(crate) fn next_sequence(&self, session: SessionId) -> Option<u64> {
        match self.state {
            OwnSessionState::Open {
                id, next_sequence, ..
            } if id == session => Some(next_sequence),
            _ => None,
        }
    }

    pub(super) fn is_opening(&self) -> bool {
        matches!(self.state, OwnSessionState::Opening)
    }

    pub(super) fn on_opened(&mut self, id: SessionId, now: Instant) {
        self.last_logged_error = None;
        self.state = OwnSessionState::Open {
            id,
            next_sequence: 1,
            last_used_at: now,
            outstanding: Arc::new(OutstandingSequences {
                lowest_pending: AtomicU64::new(1),
                is_outcome_known: Mutex::default(),
            }),
        };
    }

    /// Stops using `session`, which the cluster has expired.
    pub(super) fn on_expired(&mut self, session: SessionId) {
        if matches!(&self.state, OwnSessionState::Open { id, .. } if *id == session) {
            self.state = OwnSessionState::NotOpen;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened_session() -> OwnSession {
        let mut own = OwnSession::new(Duration::from_secs(100));
        assert!(own.begin_opening() && !own.begin_opening());
        own.on_opened(SessionId(7), Instant::now());
        own
    }

    fn next_id(own: &mut OwnSession, now: Instant) -> Option<AssignedId> {
        own.next_ids(now, 1)?.next()
    }

    #[test]
    fn many_proposals_get_ids_at_once_if_there_is_room() {
        let mut own = opened_session();
        let now = Instant::now();
        let few: Vec<_> = own
            .next_ids(now, 3)
            .unwrap()
            .map(|named| named.id.sequence)
            .collect();
        assert_eq!(few, [1, 2, 3]);

        let all = MAX_OUTSTANDING as usize;
        let rest: Vec<_> = own.next_ids(now, all).unwrap().collect();
        assert_eq!(rest.len(), all - 3);
        assert_eq!(rest[0].id.sequence, 4);
        assert!(own.begin_opening(), "it is full");
    }

    #[test]
    fn lowest_pending_advances_only_past_known_outcomes() {
        let mut own = opened_session();
        let now = Instant::now();
        let mut next_ids: Vec<_> = (0..4).map(|_| next_id(&mut own, now).unwrap()).collect();
        let sequences: Vec<_> = next_ids.iter().map(|named| named.id.sequence).collect();
        assert_eq!(sequences, [1, 2, 3, 4]);

        let last = next_ids.pop().unwrap().tracker;
        let third = next_ids.pop().unwrap().tracker;
        let second = next_ids.pop().unwrap().tracker;
        second.mark_done();
        assert_eq!(last.lowest_pending(), 1);
        next_ids.pop().unwrap().tracker.mark_done();
        assert_eq!(last.lowest_pending(), 3);

        drop(third);
        assert_eq!(last.lowest_pending(), 3);
        last.mark_done();
        assert_eq!(next_id(&mut own, now).unwrap().tracker.lowest_pending(), 3);
    }

    #[test]
    fn a_new_session_is_requested_after_a_pause() {
        let mut own = OwnSession::new(Duration::from_secs(100));
        let now = Instant::now();
        assert!(own.cluster_has_room(now) && own.begin_opening());
        own.record_open_failure(ProposeError::Busy, now);
        assert!(own.cluster_has_room(now) && own.begin_opening());

        own.record_open_failure(ProposeError::TooManySessions, now);
        let later = now + SESSION_RETRY_DELAY / 2;
        assert!(
            !own.cluster_has_room(later)
                && !own.begin_opening()
                && own.next_ids(later, 1).is_none()
        );

        assert!(own.cluster_has_room(now + SESSION_RETRY_DELAY) && own.begin_opening());
        own.on_opened(SessionId(7), now + SESSION_RETRY_DELAY);
        assert!(
            own.cluster_has_room(now + SESSION_RETRY_DELAY)
                && next_id(&mut own, now + SESSION_RETRY_DELAY).is_some()
        );
    }

    #[test]
    fn a_session_is_replaced_when_full_idle_or_expired() {
        let mut own = opened_session();
        let now = Instant::now();
        let unknown = next_id(&mut own, now).unwrap();
        drop(unknown);
        for _ in 1..MAX_OUTSTANDING {
            next_id(&mut own, now).unwrap().tracker.mark_done();
        }
        assert!(next_id(&mut own, now).is_none());
        assert!(own.begin_opening());

        let mut own = opened_session();
        let late = now + Duration::from_secs(60);
        assert!(next_id(&mut own, late).is_none() && own.begin_opening());

        let mut own = opened_session();
        own.on_expired(SessionId(6));
        assert!(next_id(&mut own, now).is_some());
        own.on_expired(SessionId(7));
        assert!(next_id(&mut own, now).is_none());
    }
}
