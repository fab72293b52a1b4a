//! Proposals from the moment they are accepted until their caller is answered.
//!
//! Invariants:
//! - Every proposal holds a [`Permit`] from a [`Budget`] until it is answered, so no queue of proposals needs a limit
//!   of its own. When the budget is used up, callers receive `Busy`.
//! - Every proposal has a deadline. When it passes, whichever component holds the proposal answers the caller.
//! - A proposal without an id is sent to a log at most once. A proposal with an id can be sent repeatedly. The caller
//!   is told that the proposal was not applied only if no copy was ever sent, or if the ledger confirms this.

pub(crate) mod batch;
mod budget;
mod outcome;
pub(crate) mod own_session;
pub(crate) mod queue;
pub(crate) mod rhythm;
pub(crate) mod router;

pub(crate) use budget::{Budget, Permit};
pub(crate) use outcome::{Settled, committed, node_ended};
use outcome::{cancelled, closed, opened, to_forward_outcome};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::{LogIndex, NodeId, Rejection, Term};

use crate::ledger::{Request, Settlement};
use crate::machine::codec::Encoded;
use crate::message::reply::Reply;
use crate::proposals::batch::BatchSlot;
use crate::proposals::own_session::Ticket;
use crate::{Cancellation, Committed, ProposalId, ProposeError, SessionId, UnknownCause};

/// The outcome of a proposal.
pub(crate) type ProposalOutcome = Result<Settled, ProposeError>;

/// An answer that must be sent to the peer that has forwarded the proposal.
pub(crate) type PeerReply = (NodeId, raft_net::Answer);

/// The result of passing a proposal to Raft.
pub(crate) enum Proposed {
    Appended {
        first: LogIndex,
        term: Term,
        count: usize,
    },
    Rejected(Rejection),
}

/// A single clock reading, used to compute the latencies of proposals that are answered together.
pub(crate) struct BatchClock {
    now: Instant,
    last: (Instant, Duration),
}

impl BatchClock {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            now,
            last: (now, Duration::ZERO),
        }
    }

    /// The time since `since`. The last result is cached, because the proposals of a batch have the same start time.
    fn since(&mut self, since: Instant) -> Duration {
        if self.last.0 != since {
            self.last = (since, self.now.saturating_duration_since(since));
        }
        self.last.1
    }
}

/// A proposal that has no outcome yet, and its caller.
pub(crate) struct Proposal {
    pub(crate) request: Request,
    /// The command as newer library versions encode it. Set only if the encodings differ and none is chosen yet.
    pub(crate) nested_encoding: Option<Box<Bytes>>,
    /// Whether the proposal still needs an id from the node's own session.
    pub(crate) needs_id: bool,
    /// Tracks the proposal's sequence number as outstanding. Set only if the id comes from the node's own session.
    pub(crate) ticket: Option<Ticket>,
    /// How many copies of the proposal may be in the log of some leader.
    pub(crate) copies: u32,
    pub(crate) waiter: Waiter,
}

/// The caller that waits for an outcome.
pub(crate) struct Waiter {
    pub(crate) to: ReplyTo,
    pub(crate) since: Instant,
    pub(crate) deadline: Instant,
    /// Whether the timeout starts only once a new cluster has formed. True if the caller has not set a timeout.
    pub(crate) timeout_starts_after_formation: bool,
    permit: Permit,
}

pub(crate) enum ReplyTo {
    /// A local caller. This variant and the next four differ only in the kind of request.
    Propose(Reply<Result<Committed, ProposeError>>),
    Batch(BatchSlot),
    Open(Reply<Result<SessionId, ProposeError>>),
    Close(Reply<Result<(), ProposeError>>),
    Cancel(Reply<Result<Cancellation, ProposeError>>),
    /// The node itself, which opens its own session.
    Node(OwnSessionReply),
    /// The peer that has forwarded the proposal, and its request number.
    Peer {
        node: NodeId,
        request: u64,
    },
}

/// A callback that passes the node the id of its own session, or the error from opening it. Can run on any thread.
pub(crate) type OwnSessionReply = Box<dyn FnOnce(Result<SessionId, ProposeError>) + Send>;

impl Waiter {
    pub(crate) fn new(to: ReplyTo, since: Instant, deadline: Instant, permit: Permit) -> Self {
        Self {
            to,
            since,
            deadline,
            timeout_starts_after_formation: false,
            permit,
        }
    }
}

impl Proposal {
    pub(crate) fn new(request: Request, waiter: Waiter) -> Self {
        Self {
            request,
            nested_encoding: None,
            needs_id: false,
            ticket: None,
            copies: 0,
            waiter,
        }
    }

    /// Selects the encoding of the command that matches the library version `library`.
    pub(crate) fn choose_encoding(&mut self, library: u32) {
        if let Some(nested_encoding) = self.nested_encoding.take()
            && let Request::Plain { command } | Request::InSession { command, .. } =
                &mut self.request
        {
            let (first, nested) = (std::mem::take(command), Some(*nested_encoding));
            *command = Encoded { first, nested }.into_version(library);
        }
    }

    /// The proposal's id, or `None` if it does not belong to a session.
    pub(crate) fn id(&self) -> Option<ProposalId> {
        match &self.request {
            Request::InSession { id, .. } => Some(*id),
            Request::Plain { .. } | Request::Open { .. } | Request::Close { .. } => None,
            Request::Cancel { id, .. } => Some(*id),
        }
    }

    /// Whether sending another copy is harmless. If a session is opened twice, the unused one expires.
    pub(crate) fn may_be_sent_again(&self) -> bool {
        !self.is_from_peer() && (self.copies == 0 || !matches!(self.request, Request::Plain { .. }))
    }

    pub(crate) fn is_from_peer(&self) -> bool {
        matches!(self.waiter.to, ReplyTo::Peer { .. })
    }

    /// The size of the encoded request, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.request.encoded_len()
    }

    /// The length of the command in bytes, or 0 if the request has none.
    pub(crate) fn command_len(&self) -> usize {
        match &self.request {
            Request::Plain { command } | Request::InSession { command, .. } => command.len(),
            Request::Open { .. } | Request::Close { .. } | Request::Cancel { .. } => 0,
        }
    }

    pub(crate) fn unknown(&self, cause: UnknownCause) -> ProposeError {
        let id = self.id();
        ProposeError::Unknown { cause, id }
    }

    /// Tells the caller that the outcome is unknown.
    pub(crate) fn answer_unknown(self, cause: UnknownCause, now: Instant) -> Option<PeerReply> {
        let error = self.unknown(cause);
        self.answer(Err(error), now)
    }

    /// Answers with `error` if no copy can be in a log. Otherwise reports an unknown outcome with the given `cause`.
    fn refuse(self, error: ProposeError, cause: UnknownCause, now: Instant) -> Option<PeerReply> {
        match self.copies {
            0 => self.answer(Err(error), now),
            _ => self.answer_unknown(cause, now),
        }
    }

    /// Answers the caller. If the caller is a peer, returns the answer to send to that peer instead.
    pub(crate) fn answer(self, outcome: ProposalOutcome, now: Instant) -> Option<PeerReply> {
        self.answer_at(outcome, &mut BatchClock::new(now))
    }

    /// Like [`answer`](Self::answer), but uses a clock reading that several proposals share.
    pub(crate) fn answer_at(
        self,
        mut outcome: ProposalOutcome,
        clock: &mut BatchClock,
    ) -> Option<PeerReply> {
        let id = self.id();
        let did_nothing = |outcome: &ProposalOutcome| match outcome {
            Ok(settled) => matches!(
                settled.settlement,
                Settlement::BeyondWindow { .. } | Settlement::Malformed
            ),
            Err(error) => matches!(error, ProposeError::TooLarge { .. }),
        };
        if self.copies > 1 && did_nothing(&outcome) {
            // This copy of the proposal had no effect, but another copy may still be applied.
            outcome = Err(self.unknown(UnknownCause::OtherCopy));
        }
        if let Some(metrics) = &self.waiter.permit.budget.metrics {
            metrics.answered(&outcome, clock.since(self.waiter.since));
        }
        if let Some(ticket) = self.ticket
            && !matches!(outcome, Err(ProposeError::Unknown { .. }))
        {
            ticket.done();
        }
        let Waiter { to, permit, .. } = self.waiter;
        // Release the permit before the answer, because the caller may propose again at once.
        drop(permit);
        match to {
            ReplyTo::Propose(answer) => answer.give(outcome.and_then(|s| committed(s, id))),
            ReplyTo::Batch(place) => place.fill(outcome.and_then(|s| committed(s, id))),
            ReplyTo::Open(answer) => answer.give(opened(outcome)),
            ReplyTo::Close(answer) => answer.give(closed(outcome, &self.request)),
            ReplyTo::Cancel(answer) => answer.give(cancelled(outcome, id)),
            ReplyTo::Node(reply) => reply(opened(outcome)),
            ReplyTo::Peer { node, request } => {
                let outcome = to_forward_outcome(outcome);
                return Some((node, raft_net::Answer { request, outcome }));
            }
        }
        None
    }
}
