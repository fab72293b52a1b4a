//! The outcomes of proposals, as callers and peers receive them.

use bytes::Bytes;
use raft_core::LogId;
use raft_net::{ForwardOutcome, NotApplied};

use crate::errors::UnknownCause;
use crate::ledger::{EntryOutcome, Request};
use crate::machine::encoding_failure;
use crate::sessions::{Cancellation, ProposalId, SessionId};
use crate::shared::proposal::ProposalOutcome;
use crate::{ApplyError, Committed, ProposeError};

/// The outcome of a committed proposal, together with the id of its log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settled {
    /// The log entry of the proposal. A retried proposal can be in the log more than once. If this entry is such a
    /// duplicate, `outcome` refers to the earlier entry that was applied.
    pub(crate) at: LogId,
    pub(crate) outcome: EntryOutcome,
}

/// Converts an outcome into the result that the caller of a proposal receives.
pub(crate) fn to_committed(
    settled: Settled,
    id: Option<ProposalId>,
) -> Result<Committed, ProposeError> {
    let id = id.unwrap_or(ProposalId {
        session: SessionId(0),
        sequence: 0,
    });

    match settled.outcome {
        EntryOutcome::Applied {
            applied_at: LogId { term, index },
            response: answer,
        } => match answer {
            Ok(response) => Ok(Committed {
                index,
                term,
                response,
            }),
            Err(reason) => Err(match encoding_failure(&reason) {
                Some(why) => ProposeError::ResponseNotEncoded {
                    index,
                    term,
                    why: why.to_owned(),
                },
                None => ProposeError::Refused {
                    index,
                    term,
                    reason: ApplyError::new(&*reason),
                },
            }),
        },
        EntryOutcome::ResponseForgotten {
            applied_at: LogId { term, index },
        } => Err(ProposeError::ResponseForgotten { index, term }),
        EntryOutcome::Cancelled { .. } => Err(ProposeError::Cancelled),
        EntryOutcome::SessionExpired => Err(ProposeError::SessionExpired(id.session)),
        EntryOutcome::SequenceTooHigh { .. } => Err(ProposeError::BeyondWindow(id)),
        EntryOutcome::AlreadyAcknowledged => Err(ProposeError::Done(id)),
        EntryOutcome::TooManySessions => Err(ProposeError::TooManySessions),
        EntryOutcome::Malformed
        | EntryOutcome::SessionOpened { .. }
        | EntryOutcome::SessionClosed => Err(ProposeError::Malformed),
    }
}

pub(crate) fn to_opened(outcome: ProposalOutcome) -> Result<SessionId, ProposeError> {
    let settled = outcome?;
    match settled.outcome {
        EntryOutcome::SessionOpened { session } => Ok(session),
        _ => Err(to_propose_error(settled)),
    }
}

pub(crate) fn to_closed(outcome: ProposalOutcome, request: &Request) -> Result<(), ProposeError> {
    let settled = outcome?;
    match (&settled.outcome, request) {
        (EntryOutcome::SessionClosed, _) => Ok(()),
        (EntryOutcome::SessionExpired, Request::Close { session }) => {
            Err(ProposeError::SessionExpired(*session))
        }
        _ => Err(to_propose_error(settled)),
    }
}

pub(crate) fn to_cancel_result(
    outcome: ProposalOutcome,
    id: Option<ProposalId>,
) -> Result<Cancellation, ProposeError> {
    match to_committed(outcome?, id) {
        Ok(committed) => Ok(Cancellation::Applied(committed)),
        Err(ProposeError::Cancelled) => Ok(Cancellation::Cancelled),
        Err(error) => Err(error),
    }
}

/// Converts an unsuccessful outcome into the error for the caller.
fn to_propose_error(settled: Settled) -> ProposeError {
    to_committed(settled, None)
        .err()
        .unwrap_or(ProposeError::Malformed)
}

/// Converts an outcome into the answer for the peer that forwarded the proposal.
pub(crate) fn to_forward_outcome(outcome: ProposalOutcome) -> ForwardOutcome {
    let not_applied = |why| ForwardOutcome::NotApplied { why };
    match outcome {
        Ok(Settled {
            at,
            outcome: settlement,
        }) => match settlement {
            EntryOutcome::Applied {
                applied_at: LogId { term, index },
                response: answer,
            } => match answer {
                Ok(response) => ForwardOutcome::Committed {
                    index,
                    term,
                    response,
                },
                Err(reason) => ForwardOutcome::Refused {
                    index,
                    term,
                    reason: Bytes::copy_from_slice(reason.as_bytes()),
                },
            },
            EntryOutcome::SessionOpened { .. } | EntryOutcome::SessionClosed => {
                ForwardOutcome::Committed {
                    index: at.index,
                    term: at.term,
                    response: Bytes::new(),
                }
            }
            EntryOutcome::ResponseForgotten {
                applied_at: LogId { term, index },
            } => not_applied(NotApplied::AnswerForgotten { index, term }),
            EntryOutcome::Cancelled {
                cancelled_at: LogId { term, index },
            } => not_applied(NotApplied::Cancelled { index, term }),
            EntryOutcome::SessionExpired => not_applied(NotApplied::SessionExpired),
            EntryOutcome::SequenceTooHigh { .. } => not_applied(NotApplied::BeyondWindow),
            EntryOutcome::AlreadyAcknowledged => not_applied(NotApplied::Acknowledged),
            EntryOutcome::TooManySessions => not_applied(NotApplied::TooManySessions),
            EntryOutcome::Malformed => not_applied(NotApplied::Malformed),
        },
        Err(ProposeError::TooLarge { max, .. }) => ForwardOutcome::TooLarge { max: max as u64 },
        Err(ProposeError::Busy) => ForwardOutcome::Busy,
        Err(ProposeError::Superseded) => ForwardOutcome::Superseded,
        Err(
            ProposeError::NoLeader { .. }
            | ProposeError::Outnumbered
            | ProposeError::ShuttingDown
            | ProposeError::Failed(_),
        ) => ForwardOutcome::NotLeader { leader: None },
        Err(_) => ForwardOutcome::Unknown,
    }
}

/// Returns the error for a caller whose node stops before the outcome of the proposal is known.
pub(crate) fn node_ended<T>() -> Result<T, ProposeError> {
    Err(ProposeError::Unknown {
        cause: UnknownCause::NodeEnded,
        id: None,
    })
}

/// Builds the outcome of `request` from the leader's `response`. The request was committed at `at`.
pub(crate) fn from_response(request: &Request, at: LogId, response: Bytes) -> Settled {
    let outcome = match request {
        Request::OpenSession { .. } => EntryOutcome::SessionOpened {
            session: SessionId(at.index.0),
        },
        Request::Close { .. } => EntryOutcome::SessionClosed,
        _ => EntryOutcome::Applied {
            applied_at: at,
            response: Ok(response),
        },
    };
    Settled { at, outcome }
}

/// Builds the outcome of a request that the leader reports as committed but not applied.
pub(crate) fn from_not_applied(why: NotApplied) -> Settled {
    let outcome = match why {
        NotApplied::AnswerForgotten { index, term } => EntryOutcome::ResponseForgotten {
            applied_at: LogId::new(term, index),
        },
        NotApplied::Cancelled { index, term } => EntryOutcome::Cancelled {
            cancelled_at: LogId::new(term, index),
        },
        NotApplied::SessionExpired => EntryOutcome::SessionExpired,
        NotApplied::BeyondWindow => EntryOutcome::SequenceTooHigh { lowest_pending: 0 },
        NotApplied::Acknowledged => EntryOutcome::AlreadyAcknowledged,
        NotApplied::TooManySessions => EntryOutcome::TooManySessions,
        NotApplied::Malformed => EntryOutcome::Malformed,
    };
    Settled {
        at: LogId::ZERO,
        outcome,
    }
}
