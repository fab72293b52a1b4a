//! The running calls of [`Client::propose`], and the task that sends them in batches.
//!
//! Invariants:
//! - One request is in flight, and it contains the oldest calls. A second one would be faster, but could overtake it.
//! - All that is known about a call is in the queue. So any caller can replace the task if the task's runtime has
//!   stopped.
//! - A call leaves the queue when it has an outcome, times out or is dropped. Its sequence number then counts as done.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::attempts::Attempts;
use super::session::{Proposal, Reserved, SessionState, is_repeat, send_batch};
use super::{Client, ClientError, Command, lock};
use crate::wire::{Applied, Batch, Code, Effect};

const MAX_COMMANDS: usize = 1024;
/// The intended limit for the total size of a batch's responses. The cluster stores only twice this many bytes of
/// responses.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// The size that responses are assumed to have before the first one has arrived.
const FIRST_RESPONSE_BYTES: usize = 1 << 20;
/// The size limit for a batch. Nodes accept 6 MiB, but many proxies accept only 1 MiB. A larger command is sent alone.
const MAX_BYTES: usize = 1_000_000;
/// How often the task records that it is running, and how often callers check that it is.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

type Outcome = Result<Applied, ClientError>;

#[derive(Default)]
pub(super) struct Queue {
    calls: BTreeMap<u64, Call>,
    next_key: u64,
    /// The current attempt serves the calls whose keys are lower than this key.
    attempt_end: u64,
    /// Wakes the task. Only the task keeps a strong reference, so this field also shows whether the task still exists.
    task: Weak<Notify>,
    task_seen: Option<Instant>,
    /// The size of the largest response in the last batch.
    response_bytes: Option<usize>,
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

/// Removes a call from the queue if its future is dropped.
struct Waiting<'a>(&'a Mutex<Queue>, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut queue = lock(self.0);
        queue.calls.remove(&self.1);
        if let Some(task) = queue.task.upgrade()
            && queue.is_attempt_unwanted()
        {
            task.notify_one();
        }
    }
}

impl Queue {
    fn is_attempt_unwanted(&self) -> bool {
        self.calls.range(..self.attempt_end).next().is_none()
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
            tokio::spawn(run(client.with_timeout(Duration::MAX), task));
        }
    }

    /// Returns the oldest calls that fit into a request of `session`, and their keys.
    fn next_batch(&mut self, session: &Arc<Mutex<SessionState>>) -> (Vec<u64>, Batch) {
        let max_commands = self
            .calls
            .values()
            .next()
            .map_or(0, |call| call.max_commands);
        let fitting = MAX_RESPONSE_BYTES / self.response_bytes.unwrap_or(FIRST_RESPONSE_BYTES);
        let limit = max_commands.min(fitting.max(1));

        let mut keys = Vec::new();
        let mut batch = Batch::default();
        let mut bytes = 0;
        let mut state = lock(session);
        for (&key, call) in self.calls.iter_mut().take(limit) {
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
                // An earlier task has not recorded the outcome of its request.
                call.proposal.may_be_applied = true;
                call.proposal.is_number_new = false;
            }
            call.is_in_flight = true;

            batch.commands.push(call.proposal.with_id(&state));
            keys.push(key);
            self.attempt_end = key + 1;
        }

        batch.done_below = state.outstanding.first().copied();
        (keys, batch)
    }

    fn finish_closed(&mut self) {
        let closed: Vec<_> = self
            .calls
            .range(..self.attempt_end)
            .filter(|(_, call)| !call.proposal.is_open())
            .map(|(key, _)| *key)
            .collect();

        for key in closed {
            if let Some(call) = self.calls.remove(&key) {
                call.finish();
            }
        }
    }
}

pub(super) async fn propose(client: &Client, command: Command) -> Outcome {
    let proposal = Proposal::new(command);
    // Reject an oversized command here, because merely encoding it would delay the other calls.
    ClientError::check_body_size(proposal.size())?;

    let mut attempts = Attempts::new(client);
    let (reply, mut outcome) = oneshot::channel();
    let waiting = {
        let mut queue = lock(&client.shared.queue);
        let key = queue.next_key;
        queue.next_key += 1;
        let call = Call {
            proposal,
            reserved: None,
            is_in_flight: false,
            may_renew: true,
            max_commands: MAX_COMMANDS,
            forgotten: None,
            reply,
        };
        queue.calls.insert(key, call);
        Waiting(&client.shared.queue, key)
    };

    loop {
        if Instant::now() < attempts.deadline {
            lock(waiting.0).ensure_task(client);
        } else if let Some(mut call) = lock(waiting.0).calls.remove(&waiting.1) {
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

/// Makes attempts until the queue is empty, or another task has replaced this one.
async fn run(client: Client, task: Arc<Notify>) {
    let queue = &client.shared.queue;
    let me = Arc::downgrade(&task);
    let mut attempts = Attempts::new(&client);

    loop {
        {
            let mut queue = lock(queue);
            if !queue.task.ptr_eq(&me) {
                return;
            } else if queue.calls.is_empty() {
                queue.task = Weak::new();
                return;
            }
            queue.attempt_end = queue.next_key;
            queue.task_seen = Some(Instant::now());
        }

        // New calls share this attempt, so its timeout must not keep growing during an outage.
        attempts.timeout = attempts
            .timeout
            .min(client.shared.attempt_timeout.saturating_mul(8));

        let unwanted = async {
            while !lock(queue).is_attempt_unwanted() {
                lock(queue).task_seen = Some(Instant::now());
                let _ = timeout(CHECK_INTERVAL, task.notified()).await;
            }
        };
        let attempt_and_pause = async {
            match attempt(&client, &mut attempts, &me).await {
                Some(true) => attempts.advance().await,
                Some(false) | None => false,
            }
        };
        let is_retry = tokio::select! {
            biased;
            () = unwanted => false,
            is_retry = attempt_and_pause => is_retry,
        };

        if !is_retry {
            collect_calls(queue).await;
            attempts = Attempts::new(&client);
        }
    }
}

/// Lets the callers that have just received an outcome make their next call. Otherwise, they would miss the next batch,
/// and two groups of callers would take turns. This never waits for a timer.
async fn collect_calls(queue: &Mutex<Queue>) {
    let mut before = 0;
    loop {
        let count = lock(queue).calls.len();
        if count <= before || count >= MAX_COMMANDS {
            return;
        }

        before = count;
        tokio::task::yield_now().await;
    }
}

/// Sends one batch. Returns whether another node should be tried, or `None` if there is nothing to do for this task.
async fn attempt(client: &Client, attempts: &mut Attempts, me: &Weak<Notify>) -> Option<bool> {
    let queue = || {
        let queue = lock(&client.shared.queue);
        queue.task.ptr_eq(me).then_some(queue)
    };
    let session = queue()?
        .calls
        .values()
        .next()?
        .reserved
        .as_ref()
        .map(|Reserved(session, _)| Arc::clone(session));

    // A call that times out before there is a connection has certainly had no effect.
    let prepared = async {
        let session = match session {
            Some(session) => session,
            None => client.own_session(attempts, false).await?,
        };
        let connection = attempts.connect().await?;
        attempts.endpoint().release(connection);
        Ok::<_, ClientError>(session)
    };
    let session = match prepared.await {
        Ok(session) => session,
        Err(error) => {
            let mut queue = queue()?;
            for call in queue.calls.values_mut() {
                call.fail(error.clone());
            }
            queue.attempt_end = queue.next_key;
            queue.finish_closed();
            return Some(error.is_temporary());
        }
    };

    let (keys, batch) = queue()?.next_batch(&session);
    if keys.is_empty() {
        return None;
    }

    let started = Instant::now();
    let outcomes = send_batch(attempts, batch).await;

    // One command can make a node or a proxy reject the whole request. Halving the batch finds that command.
    let is_refusal = |error: &ClientError| {
        matches!(error.code(), None | Some(Code::Invalid | Code::TooLarge))
            && !error.is_temporary()
            && error.effect() == Effect::None
    };
    let must_split = keys.len() > 1 && outcomes.as_ref().is_err_and(is_refusal);
    let outcomes = outcomes.unwrap_or_else(|error| vec![Err(error); keys.len()]);

    let mut queue = queue()?;
    let size = |applied: &Applied| {
        let bytes = applied
            .response_base64
            .as_ref()
            .map_or(0, |bytes| bytes.0.len());
        applied.response.as_str().len() + bytes
    };
    if let Some(largest) = outcomes.iter().flatten().map(size).max() {
        queue.response_bytes = Some(largest);
    }

    let mut has_failed = false;
    let mut fitting = None;
    for (position, (key, outcome)) in keys.iter().zip(outcomes).enumerate() {
        let Some(call) = queue.calls.get_mut(key) else {
            continue;
        };
        call.is_in_flight = false;

        let proposal = &mut call.proposal;
        let code = outcome.as_ref().err().and_then(ClientError::code);
        let is_reused = proposal.is_number_new && is_repeat(&outcome);
        if must_split {
            call.max_commands = keys.len() / 2;
        } else if code == Some(Code::ResponseForgotten) && position > 0 && !is_reused {
            proposal.may_be_applied = true;
            proposal.is_number_new = false;
            call.forgotten = outcome.err();
            call.max_commands = *fitting.get_or_insert(position);
        } else {
            // Servers of earlier releases always reject a batch beyond their limits of pending proposals.
            if code == Some(Code::Busy) {
                call.max_commands = keys.len().div_ceil(2);
            }

            proposal.settle(&session, outcome, started.elapsed());
            has_failed |= proposal.is_open();

            if proposal.needs_new_session() && call.may_renew {
                call.may_renew = false;
                proposal.outcome = None;
                call.reserved = None;
            }
        }
    }

    queue.finish_closed();
    Some(has_failed)
}
