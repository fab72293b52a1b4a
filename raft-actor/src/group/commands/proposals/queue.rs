//! The queue of local proposals. Proposals are validated and counted here, and the node takes them in batches.
//!
//! [`RaftActor`](crate::RaftActor) fills the queue and the node drains it. Both run on the same thread.
//!
//! Invariants:
//! - Each proposal holds a permit, so the [`Budget`] limits the queue. Once the budget is full, callers receive `Busy`.
//! - While the queue is not empty, a [`ProposalsQueued`] is on its way to the node, unless the queue is shorter than
//!   the node [has requested](ProposalQueue::notify_at_len). In that case, the node checks the queue without a message.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::Message;

use crate::config::MAX_TIMEOUT;
use crate::ledger::Request;
use crate::message::reply::{Caller, DeferredReply, Reply, deferred_reply};
use crate::message::{IdSource, OnBusy};
use crate::messages::ProposeBatch;
use crate::sessions::{Cancel, Cancellation, CloseSession, SessionId};
use crate::shared::proposal::batch::replies;
use crate::shared::proposal::{Budget, Permit, Proposal, ReplyTo, Waiter, node_ended};
use crate::shared::stop_failures::StopFailures;
use crate::{Committed, NodeFailure, OpenSession, Propose, ProposeError, metrics};

/// The shortest idle timeout that a session can have.
const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_SESSION_TIMEOUT: Duration = Duration::from_hours(366 * 24);

/// Notifies the node that the proposal queue has reached the requested length. At most one of these messages is in the
/// node's mailbox.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct ProposalsQueued;

/// The queue of local proposals, from which the node takes them in batches. See the [module documentation](self).
pub(crate) struct ProposalQueue {
    max_command_bytes: usize,
    default_timeout: Duration,
    session_timeout: Duration,
    budget: Arc<Budget>,
    queued: RefCell<Vec<Proposal>>,
    /// When the first queued proposal arrived. All queued proposals share this time, because reading the clock costs as
    /// much as all other work of queueing a proposal.
    batch_started_at: Cell<Instant>,
    /// The length of the last batch, used to estimate the length of the next batch.
    last_batch_len: Cell<usize>,
    /// The [position](Proposal::position) of the last accepted proposal.
    last_position: Cell<u64>,
    is_notification_pending: Cell<bool>,
    /// The queue length at which the node is notified.
    notify_at_len: Cell<usize>,
    /// Whether too many committed entries wait to be applied.
    is_apply_lagging: Cell<bool>,
    admission: RefCell<AdmissionState>,
}

/// Whether new proposals are accepted.
#[derive(Clone, Debug)]
enum AdmissionState {
    Open,
    ShuttingDown,
    Failed(NodeFailure),
}

/// The reply for the caller, and whether the node must be notified of the queued request.
type Queued<R> = (DeferredReply<R>, bool);

/// A proposal that is queued as soon as its caller is known. Actix provides the caller only when the handler has
/// returned.
pub struct QueuedReply(Result<(Rc<ProposalQueue>, Propose, Permit), ProposeError>);

impl QueuedReply {
    /// Whether the proposal was refused because the node has no room for it.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self.0, Err(ProposeError::Busy))
    }

    /// Queues the proposal. Its outcome will be sent to `caller`.
    pub(crate) fn enqueue(self, caller: impl Into<Caller<Result<Committed, ProposeError>>>) {
        match self.0 {
            Ok((queue, message, permit)) => {
                let answer = Reply::for_caller(caller, node_ended);
                queue.push(queue.new_proposal(message, ReplyTo::Propose(answer), permit));
            }
            Err(error) => caller.into().send(Err(error)),
        }
    }
}

impl ProposalQueue {
    pub(crate) fn new(
        config: &crate::Config,
        registry: &metrics::Registry,
        stop_failures: StopFailures,
        now: Instant,
    ) -> Self {
        Self {
            max_command_bytes: config.max_command_bytes,
            default_timeout: config.propose_timeout,
            session_timeout: config.session_timeout,
            budget: Budget::recording(
                config.max_pending_proposals,
                config.max_pending_proposal_bytes,
                Some(metrics::ProposalMetrics::new(registry)),
                stop_failures,
            ),
            queued: RefCell::default(),
            batch_started_at: Cell::new(now),
            last_batch_len: Cell::new(0),
            last_position: Cell::new(0),
            is_notification_pending: Cell::new(false),
            notify_at_len: Cell::new(1),
            is_apply_lagging: Cell::new(false),
            admission: RefCell::new(AdmissionState::Open),
        }
    }

    /// Accepts or refuses a proposal. `now` reads the clock, and is called only for the first proposal of a batch.
    pub(crate) fn propose(
        self: &Rc<Self>,
        message: Propose,
        now: impl FnOnce() -> Instant,
    ) -> (QueuedReply, bool) {
        match self.check_and_reserve(&message) {
            Ok(permit) => {
                self.note_batch_start(now);
                let queue = Rc::clone(self);
                let reply = QueuedReply(Ok((queue, message, permit)));
                // Add 1 to the queue length, because the proposal is queued right after this call.
                (reply, self.must_notify(self.len() + 1))
            }
            Err(error) => {
                self.budget.record_refusal(&error);
                (QueuedReply(Err(error)), false)
            }
        }
    }

    /// Accepts or refuses the batch as a whole. Only invalid proposals are refused individually.
    pub(crate) fn propose_batch(
        &self,
        ProposeBatch(messages): ProposeBatch,
        now: impl FnOnce() -> Instant,
    ) -> Queued<Vec<Result<Committed, ProposeError>>> {
        match self.check_room_for_batch(&messages) {
            Ok(()) => self.queue_batch(messages, now),
            Err(error) => {
                let outcomes = vec![Err(error); messages.len()];
                (DeferredReply::ready(outcomes), false)
            }
        }
    }

    /// Fails if a batch must be refused as a whole, and counts that refusal.
    pub(crate) fn check_room_for_batch(&self, messages: &[Propose]) -> Result<(), ProposeError> {
        let bytes = messages.iter().map(|message| message.command.len()).sum();
        let error = match self.check_accepting(OnBusy::Fail) {
            Ok(()) if self.budget.has_room(messages.len(), bytes) => return Ok(()),
            Ok(()) => ProposeError::Busy,
            Err(error) => error,
        };

        for _ in messages {
            self.budget.record_refusal(&error);
        }
        Err(error)
    }

    /// Queues a batch for which [there is room](Self::check_room_for_batch).
    pub(crate) fn queue_batch(
        &self,
        messages: Vec<Propose>,
        now: impl FnOnce() -> Instant,
    ) -> Queued<Vec<Result<Committed, ProposeError>>> {
        self.note_batch_start(now);
        let (reply, answer) = deferred_reply(Vec::new);
        let slots = replies(messages.len(), answer);
        for (message, place) in messages.into_iter().zip(slots) {
            match self.check_and_reserve(&message) {
                Ok(permit) => self.push(self.new_proposal(message, ReplyTo::Batch(place), permit)),
                Err(error) => {
                    self.budget.record_refusal(&error);
                    place.fill(Err(error));
                }
            }
        }

        (reply, self.must_notify(self.len()))
    }

    pub(crate) fn open_session(
        &self,
        message: OpenSession,
        now: impl FnOnce() -> Instant,
    ) -> Queued<Result<SessionId, ProposeError>> {
        let timeout = message.timeout.unwrap_or(self.session_timeout);
        let request = Request::OpenSession {
            timeout_ms: clamped_session_timeout_ms(timeout),
        };
        self.queue_request(request, ReplyTo::Open, now)
    }

    pub(crate) fn close_session(
        &self,
        CloseSession(session): CloseSession,
        now: impl FnOnce() -> Instant,
    ) -> Queued<Result<(), ProposeError>> {
        self.queue_request(Request::Close { session }, ReplyTo::Close, now)
    }

    pub(crate) fn cancel(
        &self,
        Cancel(id): Cancel,
        now: impl FnOnce() -> Instant,
    ) -> Queued<Result<Cancellation, ProposeError>> {
        if id.sequence == 0 {
            return self.refuse(ProposeError::SequenceZero);
        }

        let request = Request::Cancel {
            id,
            lowest_pending: 0,
        };
        self.queue_request(request, ReplyTo::Cancel, now)
    }

    fn queue_request<R>(
        &self,
        request: Request,
        to: impl FnOnce(Reply<Result<R, ProposeError>>) -> ReplyTo,
        now: impl FnOnce() -> Instant,
    ) -> Queued<Result<R, ProposeError>> {
        let permit = match self.reserve_permit(request.encoded_len(), OnBusy::Fail) {
            Ok(permit) => permit,
            Err(error) => return self.refuse(error),
        };

        self.note_batch_start(now);
        let (reply, answer) = deferred_reply(node_ended);
        let waiter = self.new_waiter(self.batch_started_at.get(), to(answer), None, permit);
        self.push(self.accept(request, waiter));
        (reply, self.must_notify(self.len()))
    }

    fn refuse<R>(&self, error: ProposeError) -> Queued<Result<R, ProposeError>> {
        self.budget.record_refusal(&error);
        (DeferredReply::ready(Err(error)), false)
    }

    /// Creates the proposal that opens the node's own session. The queue's limits do not apply to it.
    pub(super) fn own_session_proposal(&self, to: ReplyTo, now: Instant) -> Option<Proposal> {
        let request = Request::OpenSession {
            timeout_ms: clamped_session_timeout_ms(self.session_timeout),
        };
        let permit = Budget::new(1, usize::MAX).try_reserve(0)?;
        let waiter = self.new_waiter(now, to, None, permit);
        Some(self.accept(request, waiter))
    }

    /// Checks a proposal, and reserves room for it.
    fn check_and_reserve(&self, message: &Propose) -> Result<Permit, ProposeError> {
        let len = message.command.len();
        let max = self.max_command_bytes;
        if len > max {
            return Err(ProposeError::TooLarge { len, max });
        }

        match message.id_source {
            IdSource::Client { id, .. } if id.sequence == 0 => Err(ProposeError::SequenceZero),
            _ => self.reserve_permit(len, message.on_busy),
        }
    }

    fn check_accepting(&self, on_busy: OnBusy) -> Result<(), ProposeError> {
        match &*self.admission.borrow() {
            AdmissionState::ShuttingDown => Err(ProposeError::ShuttingDown),
            AdmissionState::Failed(failure) => Err(ProposeError::Failed(failure.clone())),
            AdmissionState::Open if self.is_lagging() && on_busy == OnBusy::Fail => {
                Err(ProposeError::Busy)
            }
            AdmissionState::Open => Ok(()),
        }
    }

    /// Whether pending proposals use more than half of their limit, in number or in bytes.
    pub(crate) fn is_half_full(&self) -> bool {
        !self
            .budget
            .has_room(self.budget.count(), self.budget.bytes())
    }

    fn reserve_permit(&self, bytes: usize, on_busy: OnBusy) -> Result<Permit, ProposeError> {
        self.check_accepting(on_busy)?;
        self.budget.try_reserve(bytes).ok_or(ProposeError::Busy)
    }

    /// Reads the clock for the first proposal of a batch. Later proposals in the batch reuse that time.
    fn note_batch_start(&self, now: impl FnOnce() -> Instant) {
        if self.queued.borrow().is_empty() {
            self.batch_started_at.set(now());
        }
    }

    fn new_waiter(
        &self,
        since: Instant,
        to: ReplyTo,
        timeout: Option<Duration>,
        permit: Permit,
    ) -> Waiter {
        let deadline = since + timeout.unwrap_or(self.default_timeout).min(MAX_TIMEOUT);
        let mut waiter = Waiter::new(to, since, deadline, permit);
        waiter.timeout_starts_after_formation = timeout.is_none();
        waiter
    }

    /// Creates the next proposal in the order of acceptance.
    fn accept(&self, request: Request, waiter: Waiter) -> Proposal {
        let mut proposal = Proposal::new(request, waiter);
        proposal.position = self.last_position.get() + 1;
        self.last_position.set(proposal.position);
        proposal
    }

    fn new_proposal(&self, message: Propose, to: ReplyTo, permit: Permit) -> Proposal {
        let Propose {
            command,
            nested_encoding,
            has_prefix: _,
            timeout,
            id_source,
            on_busy,
            repeat_flag,
        } = message;
        let request = match id_source {
            IdSource::Client { id, done_below } => Request::InSession {
                id,
                lowest_pending: done_below,
                command,
            },
            IdSource::OwnSession | IdSource::NoId => Request::Plain { command },
        };

        let waiter = self.new_waiter(self.batch_started_at.get(), to, timeout, permit);
        let mut proposal = self.accept(request, waiter);
        proposal.needs_id = id_source == IdSource::OwnSession;
        proposal.nested_encoding = nested_encoding;
        proposal.on_busy = on_busy;
        proposal.repeat_flag = repeat_flag;
        proposal
    }

    fn push(&self, proposal: Proposal) {
        let mut queued = self.queued.borrow_mut();
        if queued.capacity() == 0 {
            queued.reserve(self.last_batch_len.get().max(4));
        }
        queued.push(proposal);
    }

    /// Whether the node must be notified at this queue length. Returns true only once for each notification.
    fn must_notify(&self, queued_len: usize) -> bool {
        if queued_len < self.notify_at_len.get() || self.is_notification_pending.get() {
            return false;
        }

        self.is_notification_pending.set(true);
        true
    }

    /// Delays notifying the node until the queue holds `count` proposals. The setting lasts until a batch is taken.
    pub(super) fn notify_at_len(&self, count: usize) {
        self.notify_at_len.set(count);
    }

    pub(crate) fn len(&self) -> usize {
        self.queued.borrow().len()
    }

    /// Accepts proposals again, after [`close`](Self::close).
    pub(crate) fn reopen(&self) {
        let mut admission = self.admission.borrow_mut();
        if matches!(*admission, AdmissionState::ShuttingDown) {
            *admission = AdmissionState::Open;
        }
    }

    /// Records that the node has received the pending notification, so that another one can be sent.
    pub(crate) fn on_notification_received(&self) {
        self.is_notification_pending.set(false);
    }

    /// Removes and returns all queued proposals.
    pub(crate) fn take_all(&self) -> Vec<Proposal> {
        self.notify_at_len.set(1);
        let queued = self.queued.take();
        if !queued.is_empty() {
            self.last_batch_len.set(queued.len());
        }
        queued
    }

    /// How many proposals of this process wait for their outcome, in this queue or elsewhere.
    pub(crate) fn waiting_count(&self) -> usize {
        self.budget.count()
    }

    /// The total size of the commands that are waiting for their outcome, in bytes.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.budget.bytes()
    }

    /// Sets whether too many committed entries wait to be applied. If so, proposals are refused, unless they
    /// [wait](OnBusy::Wait).
    pub(crate) fn set_lagging(&self, lagging: bool) {
        self.is_apply_lagging.set(lagging);
    }

    pub(crate) fn is_lagging(&self) -> bool {
        self.is_apply_lagging.get()
    }

    /// Whether proposals are accepted, which is the case unless the node is shutting down or has failed.
    pub(crate) fn is_open(&self) -> bool {
        matches!(*self.admission.borrow(), AdmissionState::Open)
    }

    /// Refuses proposals from now on, because the node is being shut down.
    pub(crate) fn close(&self) {
        let mut admission = self.admission.borrow_mut();
        if matches!(*admission, AdmissionState::Open) {
            *admission = AdmissionState::ShuttingDown;
        }
    }

    /// Refuses proposals from now on, because the node has failed. Only the first failure is kept.
    pub(crate) fn fail(&self, failure: NodeFailure) {
        self.budget.stop_failures.begin_ending();
        let mut admission = self.admission.borrow_mut();
        if !matches!(*admission, AdmissionState::Failed(_)) {
            *admission = AdmissionState::Failed(failure);
        }
    }
}

fn clamped_session_timeout_ms(timeout: Duration) -> u64 {
    let timeout = timeout.clamp(MIN_SESSION_TIMEOUT, MAX_SESSION_TIMEOUT);
    u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
