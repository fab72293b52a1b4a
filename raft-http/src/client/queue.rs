//! The running calls of [`Client::propose`], how they are divided into batches, and what an answer means for them.
//!
//! Invariants:
//! - The batches in flight contain the oldest calls. A second batch names the first as its predecessor, so it cannot
//!   overtake it.
//! - Calls that are repeated are sent in a batch that has no successor.
//! - A command above [`MAX_BYTES`] is in flight alone.
//! - All that is known about a call is in the queue. So any caller can replace the task if the task's runtime has
//!   stopped.
//! - A call leaves the queue when it has an outcome, times out or is dropped. Its sequence number then counts as done.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::attempts::Attempts;
use super::session::{
    BatchOutcomes, MIN_SESSION_TIMEOUT, Proposal, Reserved, SessionState, is_repeat,
};
use super::{Client, ClientError, Command, lock, sender};
use crate::wire::{Applied, Batch, Code, Effect};

/// The limit for the commands of all batches in flight.
pub(super) const MAX_COMMANDS: usize = 1024;
/// The fewest calls for which a second request is worth its CPU time.
const MIN_PIPELINED_COMMANDS: usize = 128;
/// How long the client has only one batch in flight after a batch has failed.
const PIPELINING_PAUSE: Duration = Duration::from_secs(10);
/// A batch that takes longer than this prolongs the pause. A node may refuse the successor of such a batch.
const SLOW_BATCH_TIME: Duration = Duration::from_millis(500);
/// The intended limit for the total size of the responses of all batches in flight. The cluster stores only twice this
/// many bytes of responses.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// The size that responses are assumed to have before the first one has arrived.
const FIRST_RESPONSE_BYTES: usize = 1 << 20;
/// The size limit for a batch. Nodes accept 6 MiB, but many proxies accept only 1 MiB. A larger command is sent alone.
const MAX_BYTES: usize = 1_000_000;
/// How often the task records that it is running, and how often callers check that it is.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

type Outcome = Result<Applied, ClientError>;

#[derive(Default)]
pub(super) struct Queue {
    calls: BTreeMap<u64, Call>,
    next_key: u64,
    /// The task waits for an answer for the calls whose keys are lower than this key.
    attempt_end: u64,
    /// Only the task keeps a strong reference, so this field also shows whether the task still exists.
    task: Weak<Signals>,
    task_seen: Option<Instant>,
    /// The size of the largest response in the last batch.
    response_bytes: Option<usize>,
    /// When the last answer with an applied command arrived.
    applied_at: Option<Instant>,
    /// Until this time, only one batch is in flight.
    single_batches_until: Option<Instant>,
}

/// The events that wake the task.
#[derive(Default)]
pub(super) struct Signals {
    /// All calls of the current attempt may have left the queue.
    pub(super) attempt_unwanted: Notify,
    /// There may be enough new calls for a second batch.
    pub(super) enough_calls: Notify,
}

/// A batch that has been taken from the queue, and whose outcomes must be [recorded](Queue::record_outcomes).
pub(super) struct SentBatch {
    keys: Vec<u64>,
    last_sequence: u64,
    /// Whether the request has the field `after`.
    is_pipelined: bool,
    sent_at: Instant,
}

impl SentBatch {
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the lowest key of the calls after this batch.
    fn end(&self) -> u64 {
        self.keys.last().map_or(0, |key| key + 1)
    }
}

/// What is left to do after the answer to a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchEnd {
    /// Each call of the batch has its outcome.
    Complete,
    /// Some calls must be sent again, although the node works.
    Incomplete,
    /// The whole request was refused, and its calls must be sent in another form.
    Refused,
    /// Some calls must be sent to another node.
    Failed,
}

struct Call {
    proposal: Proposal,
    reserved: Option<Reserved>,
    is_in_flight: bool,
    may_renew: bool,
    /// The maximum number of commands in a batch that starts with this call.
    max_commands: usize,
    /// The error from an attempt in which the command was applied, but its response did not fit into the batch.
    forgotten: Option<ClientError>,
    reply: oneshot::Sender<Outcome>,
}

impl Call {
    /// Records an error that says nothing about the command itself.
    fn fail(&mut self, error: ClientError) {
        self.proposal.may_be_applied |= self.is_in_flight;
        self.proposal.fail(error);
    }

    fn finish(self) {
        drop(self.reserved);
        let outcome = self
            .proposal
            .into_outcome()
            .map_err(|error| self.forgotten.unwrap_or(error));
        let _ = self.reply.send(outcome);
    }
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn is_attempt_unwanted(&self) -> bool {
        self.calls.range(..self.attempt_end).next().is_none()
    }

    /// Adds a call, and returns its key.
    fn push(&mut self, call: Call) -> u64 {
        let key = self.next_key;
        self.next_key += 1;
        self.calls.insert(key, call);

        let new_calls = self.next_key - self.attempt_end;
        if new_calls.is_multiple_of(MIN_PIPELINED_COMMANDS as u64)
            && let Some(task) = self.task.upgrade()
        {
            task.enough_calls.notify_one();
        }
        key
    }

    /// Removes a call whose future has ended or was dropped.
    fn remove(&mut self, key: u64) {
        self.calls.remove(&key);
        if let Some(task) = self.task.upgrade()
            && self.is_attempt_unwanted()
        {
            task.attempt_unwanted.notify_one();
        }
    }

    /// Starts a task, unless one is running. The runtime of the previous task may have ended, or may have stopped
    /// running its tasks.
    fn ensure_task(&mut self, client: &Client) {
        let patience = client.shared.attempt_timeout.max(5 * CHECK_INTERVAL);
        if self.task.strong_count() == 0 || self.task_seen.is_none_or(|at| at.elapsed() > patience)
        {
            let task = Arc::default();
            self.task = Arc::downgrade(&task);
            self.task_seen = Some(Instant::now());
            tokio::spawn(sender::run(client.with_timeout(Duration::MAX), task));
        }
    }

    /// Whether `task` is still the task of this queue.
    pub(super) fn is_served_by(&self, task: &Arc<Signals>) -> bool {
        std::ptr::eq(self.task.as_ptr(), Arc::as_ptr(task))
    }

    pub(super) fn record_task_activity(&mut self) {
        self.task_seen = Some(Instant::now());
    }

    /// Begins an attempt for all calls. Returns `false` if there are none, in which case the task must end.
    pub(super) fn begin_attempt(&mut self) -> bool {
        if self.calls.is_empty() {
            self.task = Weak::new();
            return false;
        }

        self.attempt_end = self.next_key;
        self.record_task_activity();
        true
    }

    /// Narrows the attempt to the oldest batch in flight, so that the task gives it up when none of its calls is left.
    pub(super) fn wait_for(&mut self, oldest: &SentBatch) {
        self.attempt_end = oldest.end();
    }

    /// Returns the session in which the oldest call has been sent, if any.
    pub(super) fn session_of_oldest_call(&self) -> Option<Arc<Mutex<SessionState>>> {
        let Reserved(session, _) = self.calls.values().next()?.reserved.as_ref()?;
        Some(Arc::clone(session))
    }

    /// Records an error that has prevented any request.
    pub(super) fn fail_all(&mut self, error: &ClientError) {
        for call in self.calls.values_mut() {
            call.fail(error.clone());
        }
        self.attempt_end = self.next_key;
        self.finish_closed();
    }

    /// Returns how many commands may be in flight, judging by the size of recent responses.
    fn max_in_flight(&self) -> usize {
        let response_bytes = self.response_bytes.unwrap_or(FIRST_RESPONSE_BYTES);
        (MAX_RESPONSE_BYTES / response_bytes).clamp(1, MAX_COMMANDS)
    }

    /// Takes the oldest calls that fit into a request of `session`, for a batch that is in flight alone.
    pub(super) fn next_batch(
        &mut self,
        session: &Arc<Mutex<SessionState>>,
    ) -> Option<(SentBatch, Batch)> {
        let oldest = self.calls.values().next()?;
        let limit = oldest.max_commands.min(self.max_in_flight());
        let (sent, batch) = self.take_batch(session, 0, limit, None)?;
        self.wait_for(&sent);
        Some((sent, batch))
    }

    fn is_paused_at(&self, time: Instant) -> bool {
        self.single_batches_until.is_some_and(|until| time < until)
    }

    fn may_pipeline(&self) -> bool {
        // A call whose batch is refused or given up may have been applied, so it could not move to a new session.
        let is_session_alive = self
            .applied_at
            .is_some_and(|at| at.elapsed() < MIN_SESSION_TIMEOUT);
        is_session_alive && !self.is_paused_at(Instant::now())
    }

    /// Takes a batch that can have a successor, unless one batch at a time is better. `previous` is the batch in flight.
    pub(super) fn next_pipelined_batch(
        &mut self,
        session: &Arc<Mutex<SessionState>>,
        previous: Option<&SentBatch>,
    ) -> Option<(SentBatch, Batch)> {
        if !self.may_pipeline() {
            return None;
        }

        // Callers that wait for their outcomes return together. A batch with all of them would leave none for the next.
        let half = self.calls.len().min(self.max_in_flight()).div_ceil(2);
        let in_flight = previous.map_or(0, SentBatch::len);
        let room = self.max_in_flight().saturating_sub(in_flight);
        let limit = half.min(room);

        // If a proxy refuses a large command, the other batch is given up, and the effect of its calls becomes unknown.
        let first_key = previous.map_or(0, SentBatch::end);
        let (_, first) = self.calls.range(first_key..).next()?;
        if first.proposal.size() > MAX_BYTES {
            return None;
        }

        let new_calls = self
            .calls
            .range(first_key..)
            .take(limit)
            .take_while(|(_, call)| call.reserved.is_none());
        if new_calls.take(MIN_PIPELINED_COMMANDS).count() < MIN_PIPELINED_COMMANDS {
            return None;
        }

        let after = previous.map_or(0, |previous| previous.last_sequence);
        self.take_batch(session, first_key, limit, Some(after))
    }

    /// Takes up to `limit` calls from `first_key` on, as far as they fit into a request of `session`.
    fn take_batch(
        &mut self,
        session: &Arc<Mutex<SessionState>>,
        first_key: u64,
        limit: usize,
        after: Option<u64>,
    ) -> Option<(SentBatch, Batch)> {
        let mut keys = Vec::new();
        let mut commands = Vec::new();
        let mut last_sequence = None;
        let mut bytes = 0;
        let mut state = lock(session);
        for (&key, call) in self.calls.range_mut(first_key..).take(limit) {
            bytes += call.proposal.size();
            let is_of_session = match &call.reserved {
                Some(Reserved(reserved_in, _)) => Arc::ptr_eq(reserved_in, session),
                None => state.is_usable(),
            };
            if !is_of_session || (bytes > MAX_BYTES && !keys.is_empty()) {
                break;
            }

            if call.reserved.is_none() {
                let sequence = call.proposal.number(&mut state);
                call.reserved = Some(Reserved(Arc::clone(session), vec![sequence]));
            }

            if call.is_in_flight {
                // An earlier request with this call was given up before its outcome was recorded.
                call.proposal.may_be_applied = true;
                call.proposal.is_number_new = false;
            }
            call.is_in_flight = true;

            commands.push(call.proposal.with_id(&state));
            last_sequence = Some(call.proposal.sequence());
            keys.push(key);
        }

        let sent = SentBatch {
            keys,
            last_sequence: last_sequence?,
            is_pipelined: after.is_some(),
            sent_at: Instant::now(),
        };
        let batch = Batch {
            done_below: state.outstanding.first().copied(),
            after,
            commands,
        };
        Some((sent, batch))
    }

    /// Records the answer to a batch, and finishes the calls that have their outcome.
    pub(super) fn record_outcomes(
        &mut self,
        session: &Mutex<SessionState>,
        sent: &SentBatch,
        outcomes: BatchOutcomes,
    ) -> BatchEnd {
        let count = sent.len();
        let can_change_request = count > 1 || sent.is_pipelined;
        let end = match outcomes {
            Err(error) if can_change_request && is_refusal(&error) => self.record_refusal(sent),
            Err(error) => self.settle_calls(session, sent, vec![Err(error); count]),
            Ok(outcomes) => self.settle_calls(session, sent, outcomes),
        };

        let is_still_slow =
            self.is_paused_at(sent.sent_at) && sent.sent_at.elapsed() > SLOW_BATCH_TIME;
        if end == BatchEnd::Failed || is_still_slow {
            self.pause_pipelining();
        }

        self.finish_closed();
        end
    }

    fn pause_pipelining(&mut self) {
        self.single_batches_until = Some(Instant::now() + PIPELINING_PAUSE);
    }

    /// Prepares the calls of a batch for another attempt, after a node or a proxy has refused the whole request.
    fn record_refusal(&mut self, sent: &SentBatch) -> BatchEnd {
        self.pause_pipelining();

        for key in &sent.keys {
            let Some(call) = self.calls.get_mut(key) else {
                continue;
            };
            call.is_in_flight = false;

            if !sent.is_pipelined {
                // One command can be the cause, and halving the batch finds that command.
                call.max_commands = sent.len() / 2;
            }
        }
        BatchEnd::Refused
    }

    fn settle_calls(
        &mut self,
        session: &Mutex<SessionState>,
        sent: &SentBatch,
        outcomes: Vec<Outcome>,
    ) -> BatchEnd {
        if let Some(largest) = outcomes.iter().flatten().map(response_size).max() {
            self.response_bytes = Some(largest);
            self.applied_at = Some(Instant::now());
        }

        let elapsed = sent.sent_at.elapsed();
        let mut has_failed = false;
        let mut is_complete = true;
        let mut fitting = None;
        for (position, (key, outcome)) in sent.keys.iter().zip(outcomes).enumerate() {
            let Some(call) = self.calls.get_mut(key) else {
                continue;
            };
            call.is_in_flight = false;

            let proposal = &mut call.proposal;
            let code = outcome.as_ref().err().and_then(ClientError::code);
            let is_reused = proposal.is_number_new && is_repeat(&outcome);
            if code == Some(Code::ResponseForgotten) && position > 0 && !is_reused {
                proposal.may_be_applied = true;
                proposal.is_number_new = false;
                call.forgotten = outcome.err();
                call.max_commands = *fitting.get_or_insert(position);
            } else {
                // A smaller batch may fit into the node's limits of pending proposals.
                if code == Some(Code::Busy) && !sent.is_pipelined {
                    call.max_commands = sent.len().div_ceil(2);
                }

                proposal.settle(session, outcome, elapsed);
                has_failed |= proposal.is_open();

                if proposal.needs_new_session() && call.may_renew {
                    call.may_renew = false;
                    proposal.outcome = None;
                    call.reserved = None;
                }
            }
            is_complete &= !call.proposal.is_open();
        }

        if has_failed {
            BatchEnd::Failed
        } else if is_complete {
            BatchEnd::Complete
        } else {
            BatchEnd::Incomplete
        }
    }

    fn finish_closed(&mut self) {
        let is_closed = |_: &u64, call: &mut Call| !call.proposal.is_open();
        for (_, call) in self.calls.extract_if(..self.attempt_end, is_closed) {
            call.finish();
        }
    }
}

/// Whether a node or a proxy has refused a whole request for its content.
fn is_refusal(error: &ClientError) -> bool {
    matches!(error.code(), None | Some(Code::Invalid | Code::TooLarge))
        && !error.is_temporary()
        && error.effect() == Effect::None
}

fn response_size(applied: &Applied) -> usize {
    let bytes = applied
        .response_base64
        .as_ref()
        .map_or(0, |bytes| bytes.0.len());
    applied.response.as_str().len() + bytes
}

pub(super) async fn propose(client: &Client, command: Command) -> Outcome {
    let proposal = Proposal::new(command);
    // Reject an oversized command here, because merely encoding it would delay the other calls.
    ClientError::check_body_size(proposal.size())?;

    let mut attempts = Attempts::new(client);
    let (reply, mut outcome) = oneshot::channel();
    let queue = &client.shared.queue;
    let key = lock(queue).push(Call {
        proposal,
        reserved: None,
        is_in_flight: false,
        may_renew: true,
        max_commands: MAX_COMMANDS,
        forgotten: None,
        reply,
    });
    let _remove = DropGuard::new(key, |key| lock(queue).remove(key));

    loop {
        if Instant::now() < attempts.deadline {
            lock(queue).ensure_task(client);
        } else if let Some(mut call) = lock(queue).calls.remove(&key) {
            if call.is_in_flight || call.proposal.outcome.is_none() {
                call.fail(attempts.timed_out(Effect::None));
            }
            call.finish();
            attempts.skip_node();
        }

        let check = attempts.deadline.min(Instant::now() + CHECK_INTERVAL);
        if let Ok(outcome) = timeout_at(check, &mut outcome).await {
            return outcome.unwrap_or_else(|_| {
                Err(ClientError::permanent("the outcome was lost").with_effect(Effect::Unknown))
            });
        }
    }
}
