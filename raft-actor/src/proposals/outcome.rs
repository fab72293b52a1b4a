//! The outcomes of proposals, as callers and peers receive them.

use bytes::Bytes;
use raft_core::LogId;
use raft_net::{ForwardOutcome, NotApplied};

use crate::UnknownCause;
use crate::ledger::{Request, Settlement};
use crate::proposals::ProposalOutcome;
use crate::{ApplyError, Cancellation, Committed, ProposalId, ProposeError, SessionId};

/// The outcome of a committed proposal, together with the id of its log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settled {
    /// The entry that holds this copy of the proposal. If an earlier copy was applied, `settlement` names its entry.
    pub(crate) at: LogId,
    pub(crate) settlement: Settlement,
}

/// Converts an outcome into the result that the caller of a proposal receives.
pub(crate) fn committed(
    settled: Settled,
    id: Option<ProposalId>,
) -> Result<Committed, ProposeError> {
    let id = id.unwrap_or(ProposalId {
        session: SessionId(0),
        sequence: 0,
    });
    Err(match settled.settlement {
        Settlement::Applied {
            at: LogId { term, index },
            answer,
        } => match answer {
            Ok(response) => {
                return Ok(Committed {
                    index,
                    term,
                    response,
                });
            }
            Err(reason) => ProposeError::Refused {
                index,
                term,
                reason: ApplyError::new(&*reason),
            },
        },
        Settlement::AnswerForgotten {
            at: LogId { term, index },
        } => ProposeError::ResponseForgotten { index, term },
        Settlement::Cancelled { .. } => ProposeError::Cancelled,
        Settlement::SessionExpired => ProposeError::SessionExpired(id.session),
        Settlement::BeyondWindow { .. } => ProposeError::BeyondWindow(id),
        Settlement::Acknowledged => ProposeError::Done(id),
        Settlement::TooManySessions => ProposeError::TooManySessions,
        Settlement::Malformed | Settlement::Opened { .. } | Settlement::Closed => {
            ProposeError::Malformed
        }
    })
}

pub(crate) fn opened(outcome: ProposalOutcome) -> Result<SessionId, ProposeError> {
    let settled = outcome?;
    match settled.settlement {
        Settlement::Opened { session } => Ok(session),
        _ => Err(refusal(settled, None)),
    }
}

pub(crate) fn closed(outcome: ProposalOutcome, request: &Request) -> Result<(), ProposeError> {
    let settled = outcome?;
    match (&settled.settlement, request) {
        (Settlement::Closed, _) => Ok(()),
        (Settlement::SessionExpired, Request::Close { session }) => {
            Err(ProposeError::SessionExpired(*session))
        }
        _ => Err(refusal(settled, None)),
    }
}

pub(crate) fn cancelled(
    outcome: ProposalOutcome,
    id: Option<ProposalId>,
) -> Result<Cancellation, ProposeError> {
    match committed(outcome?, id) {
        Ok(committed) => Ok(Cancellation::Applied(committed)),
        Err(ProposeError::Cancelled) => Ok(Cancellation::Cancelled),
        Err(error) => Err(error),
    }
}

/// Converts an unsuccessful outcome into the error for the caller.
pub(crate) fn refusal(settled: Settled, id: Option<ProposalId>) -> ProposeError {
    committed(settled, id)
        .err()
        .unwrap_or(ProposeError::Malformed)
}

/// Converts an outcome into the answer for the peer that forwarded the proposal.
pub(crate) fn to_forward_outcome(outcome: ProposalOutcome) -> ForwardOutcome {
    let not_applied = |why| ForwardOutcome::NotApplied { why };
    match outcome {
        Ok(Settled { at, settlement }) => match settlement {
            Settlement::Applied {
                at: LogId { term, index },
                answer,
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
            Settlement::Opened { .. } | Settlement::Closed => ForwardOutcome::Committed {
                index: at.index,
                term: at.term,
                response: Bytes::new(),
            },
            Settlement::AnswerForgotten {
                at: LogId { term, index },
            } => not_applied(NotApplied::AnswerForgotten { index, term }),
            Settlement::Cancelled {
                at: LogId { term, index },
            } => not_applied(NotApplied::Cancelled { index, term }),
            Settlement::SessionExpired => not_applied(NotApplied::SessionExpired),
            Settlement::BeyondWindow { .. } => not_applied(NotApplied::BeyondWindow),
            Settlement::Acknowledged => not_applied(NotApplied::Acknowledged),
            Settlement::TooManySessions => not_applied(NotApplied::TooManySessions),
            Settlement::Malformed => not_applied(NotApplied::Malformed),
        },
        Err(ProposeError::TooLarge { max, .. }) => ForwardOutcome::TooLarge { max: max as u64 },
        Err(ProposeError::Busy) => ForwardOutcome::Busy,
        Err(ProposeError::Superseded) => ForwardOutcome::Superseded,
        Err(
            ProposeError::NoLeader { .. } | ProposeError::ShuttingDown | ProposeError::Failed(_),
        ) => ForwardOutcome::NotLeader { leader: None },
        Err(_) => ForwardOutcome::Unknown,
    }
}

/// The outcome for a caller whose node ends before the real outcome is known.
pub(crate) fn node_ended<T>() -> Result<T, ProposeError> {
    let (cause, id) = (UnknownCause::NodeEnded, None);
    Err(ProposeError::Unknown { cause, id })
}

/// Builds the outcome of `request` from the leader's `response`. The request was committed at `at`.
pub(super) fn from_response(request: &Request, at: LogId, response: Bytes) -> Settled {
    let (session, answer) = (SessionId(at.index.0), Ok(response));
    let settlement = match request {
        Request::Open { .. } => Settlement::Opened { session },
        Request::Close { .. } => Settlement::Closed,
        _ => Settlement::Applied { at, answer },
    };
    Settled { at, settlement }
}

/// Builds the outcome of a request that the leader reports as committed but not applied.
pub(super) fn from_not_applied(why: NotApplied) -> Settled {
    let settlement = match why {
        NotApplied::AnswerForgotten { index, term } => Settlement::AnswerForgotten {
            at: LogId::new(term, index),
        },
        NotApplied::Cancelled { index, term } => Settlement::Cancelled {
            at: LogId::new(term, index),
        },
        NotApplied::SessionExpired => Settlement::SessionExpired,
        NotApplied::BeyondWindow => Settlement::BeyondWindow { lowest_pending: 0 },
        NotApplied::Acknowledged => Settlement::Acknowledged,
        NotApplied::TooManySessions => Settlement::TooManySessions,
        NotApplied::Malformed => Settlement::Malformed,
    };
    let at = LogId::ZERO;
    Settled { at, settlement }
}
