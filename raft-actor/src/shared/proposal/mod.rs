//! Proposals from the moment they are accepted until their caller is answered.
//!
//! Invariants:
//! - Every proposal holds a [`Permit`] from a [`Budget`] until it is answered, so no queue of proposals needs a limit
//!   of its own. When the budget is used up, callers receive `Busy`.
//! - Every proposal has a deadline. When it passes, whichever component holds the proposal answers the caller.
//! - A command without an id has at most one copy in the logs. A proposal with an id can be sent repeatedly. The caller
//!   is told that the proposal was not applied only if no copy was ever sent, or if the ledger of proposal outcomes
//!   confirms this.
//! - An outcome that this node has found in its ledger is never reported as unknown; see [`local_outcome`].

pub(crate) mod batch;
mod budget;
pub(crate) mod local_outcome;
pub(crate) mod outcome;
pub(crate) mod peer_answers;
pub(crate) mod sequences;

pub(crate) use budget::{Budget, Permit};
pub(crate) use outcome::{Settled, node_ended, to_committed};
use outcome::{to_cancel_result, to_closed, to_forward_outcome, to_opened};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::{LogIndex, NodeId, Rejection, Term};

use crate::errors::UnknownCause;
use crate::ledger::{EntryOutcome, Request};
use crate::machine::codec::Encoded;
use crate::message::OnBusy;
use crate::message::reply::Reply;
use crate::sessions::{Cancellation, ProposalId, SessionId};
use crate::shared::proposal::batch::BatchReply;
use crate::shared::proposal::local_outcome::Watch;
use crate::shared::proposal::sequences::SequenceTracker;
use crate::{ApplyError, Committed, ProposeError};

/// The outcome of a proposal.
pub(crate) type ProposalOutcome = Result<Settled, ProposeError>;

/// An answer that must be sent to the peer that has forwarded the proposal.
pub(crate) type PeerReply = (NodeId, raft_net::Answer);

/// An answer with this bit in its request number precedes the real answer, and says that the proposal was a duplicate.
/// `Answer` has no field for that, because the format of a frame never changes.
pub(crate) const DUPLICATE_BIT: u64 = 1 << 63;

/// The result of passing a proposal to Raft.
pub(crate) enum Proposed {
    Appended {
        first_index: LogIndex,
        term: Term,
        entry_count: usize,
    },
    Rejected(Rejection),
}

/// A single clock reading, used to compute the latencies of proposals that are answered together.
pub(crate) struct BatchClock {
    now: Instant,
    cached_elapsed: (Instant, Duration),
}

impl BatchClock {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            now,
            cached_elapsed: (now, Duration::ZERO),
        }
    }

    /// The time since `since`. The last result is cached, because the proposals of a batch have the same start time.
    fn elapsed_since(&mut self, since: Instant) -> Duration {
        if self.cached_elapsed.0 != since {
            self.cached_elapsed = (since, self.now.saturating_duration_since(since));
        }
        self.cached_elapsed.1
    }
}

/// A proposal that has no outcome yet, and its caller.
pub(crate) struct Proposal {
    pub(crate) request: Request,
    /// The command in the encoding that distinguishes `Some(None)` from `None`. Set only if it differs from the plain
    /// encoding and neither has been chosen yet.
    pub(crate) nested_encoding: Option<Box<Bytes>>,
    pub(crate) variant_check: VariantCheck,
    /// Whether the proposal still needs an id from the node's own session.
    pub(crate) needs_id: bool,
    /// Tracks the proposal's sequence number as outstanding. Set only if the id comes from the node's own session.
    pub(crate) ticket: Option<SequenceTracker>,
    /// How many copies of the proposal may be in the log of some leader.
    pub(crate) copy_count: u32,
    /// The place in the order in which this node has accepted its proposals. 0 for the proposals of peers.
    pub(crate) position: u64,
    pub(crate) on_busy: OnBusy,
    /// Whether the ledger already had an outcome for the id when the latest copy was applied.
    pub(crate) is_duplicate: bool,
    /// See [`Propose::report_repeat`](crate::Propose::report_repeat).
    pub(crate) repeat_flag: Option<Arc<AtomicBool>>,
    /// Receives the outcome from this node's ledger.
    pub(crate) watch: Option<Arc<Watch>>,
    pub(crate) waiter: Waiter,
}

/// The caller that waits for an outcome.
pub(crate) struct Waiter {
    pub(crate) to: ReplyTo,
    pub(crate) start: Instant,
    pub(crate) deadline: Instant,
    /// Whether the timeout starts only once a new cluster has formed. True if the caller has not set a timeout.
    pub(crate) timeout_starts_after_formation: bool,
    permit: Permit,
}

pub(crate) enum ReplyTo {
    /// A local caller that has proposed a single command.
    Propose(Reply<Result<Committed, ProposeError>>),
    Batch(BatchReply),
    Open(Reply<Result<SessionId, ProposeError>>),
    Close(Reply<Result<(), ProposeError>>),
    Cancel(Reply<Result<Cancellation, ProposeError>>),
    /// The node itself, which is opening the session that gives ids to its proposals.
    OwnSession(OwnSessionReply),
    /// The peer that has forwarded the proposal, and its request number.
    Peer {
        node: NodeId,
        request: u64,
    },
}

/// A callback that passes the node the id of its own session, or the error from opening it. Can run on any thread.
pub(crate) type OwnSessionReply = Box<dyn FnOnce(Result<SessionId, ProposeError>) + Send>;

/// The result of checking the [variant](crate::machine::variants) of a command on this node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum VariantCheck {
    Pending,
    Done,
    /// The command was made invalid, because this member's program lacks its variant.
    LackedBy(NodeId),
}

impl VariantCheck {
    /// Names the member in the refusal of a command that was made invalid.
    fn explain(
        self,
        mut result: Result<Committed, ProposeError>,
    ) -> Result<Committed, ProposeError> {
        if let Self::LackedBy(member) = self
            && let Err(ProposeError::Refused { reason, .. }) = &mut result
            && *reason == ApplyError::unknown_command()
        {
            reason.lacked_by = Some(member);
        }
        result
    }
}

impl Waiter {
    pub(crate) fn new(to: ReplyTo, start: Instant, deadline: Instant, permit: Permit) -> Self {
        Self {
            to,
            start,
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
            variant_check: VariantCheck::Pending,
            needs_id: false,
            ticket: None,
            copy_count: 0,
            position: 0,
            on_busy: OnBusy::Fail,
            is_duplicate: false,
            repeat_flag: None,
            watch: None,
            waiter,
        }
    }

    /// Selects the encoding of the command that matches the library version `library`.
    pub(crate) fn choose_encoding(&mut self, library: u32) {
        if let Some(nested_encoding) = self.nested_encoding.take()
            && let Request::Plain { command } | Request::InSession { command, .. } =
                &mut self.request
        {
            let encoded = Encoded {
                first: std::mem::take(command),
                nested: Some(*nested_encoding),
            };
            *command = encoded.into_version(library);
        }
    }

    /// The proposal's id, or `None` if it does not belong to a session.
    pub(crate) fn id(&self) -> Option<ProposalId> {
        match &self.request {
            Request::InSession { id, .. } => Some(*id),
            Request::Plain { .. } | Request::OpenSession { .. } | Request::Close { .. } => None,
            Request::Cancel { id, .. } => Some(*id),
        }
    }

    /// Whether it is harmless to send the proposal again. Opening a session twice is harmless, because the unused
    /// session expires.
    pub(crate) fn may_be_sent_again(&self) -> bool {
        !self.is_from_peer()
            && (self.copy_count == 0 || !matches!(self.request, Request::Plain { .. }))
    }

    /// Whether a proposal that was forwarded or appended must be answered now.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.waiter.deadline <= now || self.is_settled_locally(true, now)
    }

    pub(crate) fn is_from_peer(&self) -> bool {
        matches!(self.waiter.to, ReplyTo::Peer { .. })
    }

    /// The size of the encoded request, in bytes.
    pub(crate) fn encoded_len(&self) -> usize {
        self.request.encoded_len()
    }

    /// The length of the command in bytes, or 0 if the request has none.
    pub(crate) fn command_len(&self) -> usize {
        match &self.request {
            Request::Plain { command } | Request::InSession { command, .. } => command.len(),
            Request::OpenSession { .. } | Request::Close { .. } | Request::Cancel { .. } => 0,
        }
    }

    pub(crate) fn unknown_outcome_error(&self, cause: UnknownCause) -> ProposeError {
        ProposeError::Unknown {
            cause,
            id: self.id(),
        }
    }

    /// Tells the caller that the outcome is unknown, unless it was found in this node's ledger.
    pub(crate) fn answer_unknown(self, cause: UnknownCause, now: Instant) -> Option<PeerReply> {
        let error = self.unknown_outcome_error(cause);
        self.answer(Err(error), now)
    }

    /// Answers with `error` if no copy of the proposal can be in any node's log. Otherwise reports an unknown outcome
    /// with the given `cause`.
    pub(crate) fn refuse(
        self,
        error: ProposeError,
        cause: UnknownCause,
        now: Instant,
    ) -> Option<PeerReply> {
        match self.copy_count {
            0 => self.answer(Err(error), now),
            _ => self.answer_unknown(cause, now),
        }
    }

    /// Answers the caller. If the caller is a peer, returns the answer to send to that peer instead.
    pub(crate) fn answer(self, outcome: ProposalOutcome, now: Instant) -> Option<PeerReply> {
        self.answer_with_clock(outcome, &mut BatchClock::new(now))
    }

    /// Like [`answer`](Self::answer), but uses a clock reading that several proposals share.
    pub(crate) fn answer_with_clock(
        mut self,
        outcome: ProposalOutcome,
        clock: &mut BatchClock,
    ) -> Option<PeerReply> {
        let id = self.id();
        let outcome = self.final_outcome(outcome);

        if outcome.is_err() {
            self.waiter.permit.budget.stop_failures.record();
        }
        if let Some(metrics) = &self.waiter.permit.budget.metrics {
            let outcome = outcome.as_ref().map(|settled| &settled.outcome);
            metrics.record_outcome(outcome, clock.elapsed_since(self.waiter.start));
        }

        // After an unknown outcome, the caller can retry with the same id. So the ledger must keep that id's outcome.
        if let Some(ticket) = self.ticket
            && !matches!(outcome, Err(ProposeError::Unknown { .. }))
        {
            ticket.mark_done();
        }

        let Waiter { to, permit, .. } = self.waiter;
        // Release the permit before the answer, because the caller may propose again at once.
        drop(permit);

        match to {
            ReplyTo::Propose(answer) => {
                let result = outcome.and_then(|settled| to_committed(settled, id));
                answer.send(self.variant_check.explain(result));
            }
            ReplyTo::Batch(place) => {
                let result = outcome.and_then(|settled| to_committed(settled, id));
                place.fill(self.variant_check.explain(result));
            }
            ReplyTo::Open(answer) => answer.send(to_opened(outcome)),
            ReplyTo::Close(answer) => answer.send(to_closed(outcome, &self.request)),
            ReplyTo::Cancel(answer) => answer.send(to_cancel_result(outcome, id)),
            ReplyTo::OwnSession(reply) => reply(to_opened(outcome)),
            ReplyTo::Peer { node, request } => {
                let outcome = to_forward_outcome(outcome);
                return Some((node, raft_net::Answer { request, outcome }));
            }
        }
        None
    }

    /// Turns the outcome of one copy of this proposal into the outcome for the caller.
    #[inline]
    fn final_outcome(&mut self, mut outcome: ProposalOutcome) -> ProposalOutcome {
        if self.copy_count > 1 && says_nothing_about_other_copies(&outcome) {
            outcome = Err(self.unknown_outcome_error(UnknownCause::OtherCopy));
        }

        // This node's ledger can know the outcome although the leader's answer is missing.
        if let Err(ProposeError::Unknown { .. }) = outcome
            && let Some(watch) = &self.watch
            && let Some((settled, is_duplicate)) = watch.outcome()
        {
            outcome = Ok(settled);
            self.is_duplicate |= is_duplicate;
        }

        // With several copies, a duplicate can come from this node's own resend, and so proves nothing.
        if self.copy_count != 1 {
            return outcome;
        }

        let is_acknowledged = outcome
            .as_ref()
            .is_ok_and(|settled| settled.outcome == EntryOutcome::AlreadyAcknowledged);
        if self.ticket.is_some() && (self.is_duplicate || is_acknowledged) {
            // A client has used this sequence number of this node's session through another node. So the outcome
            // belongs to that client's command.
            return Err(ProposeError::Superseded);
        }

        if let Some(flag) = &self.repeat_flag {
            flag.store(self.is_duplicate, Ordering::Release);
        }
        outcome
    }
}

/// Whether one copy of a proposal had no effect, for a reason that need not apply to another copy.
fn says_nothing_about_other_copies(outcome: &ProposalOutcome) -> bool {
    match outcome {
        Ok(settled) => matches!(
            settled.outcome,
            EntryOutcome::SequenceTooHigh { .. } | EntryOutcome::Malformed
        ),
        Err(error) => matches!(error, ProposeError::TooLarge { .. }),
    }
}
