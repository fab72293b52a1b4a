//! The task that sends the calls in the [`Queue`], in one batch at a time or in two.
//!
//! With one batch, encoding, parsing, syncing, applying and answering take turns. So the task *pipelines* many calls: it
//! sends the next batch before the previous one is answered.
//!
//! Invariants:
//! - Answers are recorded in the order of their batches.
//! - Once a batch has left calls without an outcome, no further batch follows it. The next attempt begins with those calls.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use http::Response;
use hyper::body::Incoming;
use tokio::task::JoinHandle;
use tokio::time::{sleep_until, timeout};

use super::attempts::Attempts;
use super::endpoint::Connection;
use super::queue::{BatchEnd, CHECK_INTERVAL, MAX_COMMANDS, Queue, SentBatch, Signals};
use super::session::{BatchOutcomes, SessionState, batch_outcomes, batch_request, send_batch};
use super::{Client, ClientError, lock};
use crate::wire::{Batch, Effect};

const MAX_BATCHES_IN_FLIGHT: usize = 2;

/// Makes attempts until the queue is empty, or another task has replaced this one.
pub(super) async fn run(client: Client, signals: Arc<Signals>) {
    let sender = Sender { client, signals };
    let mut attempts = Attempts::new(&sender.client);

    while sender
        .queue()
        .is_some_and(|mut queue| queue.begin_attempt())
    {
        // New calls share this attempt, so its timeout must not keep growing during an outage.
        let max_timeout = sender.client.shared.attempt_timeout.saturating_mul(8);
        attempts.timeout = attempts.timeout.min(max_timeout);

        let attempt_and_pause = async {
            match sender.attempt(&mut attempts).await {
                Some(BatchEnd::Failed) => attempts.advance().await,
                _ => false,
            }
        };
        let is_retry = tokio::select! {
            biased;
            () = sender.wait_until_unwanted() => false,
            is_retry = attempt_and_pause => is_retry,
        };

        if !is_retry {
            sender.collect_calls().await;
            attempts = Attempts::new(&sender.client);
        }
    }
}

struct Sender {
    client: Client,
    signals: Arc<Signals>,
}

/// A response whose body has not been received yet.
type Opened = Result<(Connection, Response<Incoming>), ClientError>;

/// A pipelined batch. Its request has its own task, so that it leaves while the previous answer is being handled.
struct InFlight {
    sent: SentBatch,
    request: JoinHandle<Opened>,
}

impl InFlight {
    /// Sends a batch. The wait for its response has no timeout yet, because the previous batch must be answered first.
    fn send(attempts: &Attempts, (sent, batch): (SentBatch, Batch)) -> Self {
        let mut attempts = attempts.clone();
        let request =
            tokio::spawn(async move { attempts.open(&batch_request(&batch)?, true).await });
        Self { sent, request }
    }

    /// Waits until the response begins.
    async fn opened(&mut self) -> Opened {
        let ended = (&mut self.request).await;
        ended.unwrap_or_else(|error| Err(ClientError::temporary(error, Effect::Unknown)))
    }

    async fn receive(&self, attempts: &mut Attempts, opened: Opened) -> BatchOutcomes {
        let (connection, response) = opened?;
        let results = attempts.parse(connection, response).await?;
        batch_outcomes(attempts, results, self.sent.len())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.request.abort();
    }
}

impl Sender {
    /// Locks the queue. Returns `None` if another task has replaced this one.
    fn queue(&self) -> Option<MutexGuard<'_, Queue>> {
        let queue = lock(&self.client.shared.queue);
        queue.is_served_by(&self.signals).then_some(queue)
    }

    /// Waits until no call needs the current attempt. Meanwhile, it shows the callers that this task is running.
    async fn wait_until_unwanted(&self) {
        let queue = &self.client.shared.queue;
        while !lock(queue).is_attempt_unwanted() {
            lock(queue).record_task_activity();
            let _ = timeout(CHECK_INTERVAL, self.signals.attempt_unwanted.notified()).await;
        }
    }

    /// Lets the callers that have just received an outcome make their next call. Otherwise, they would miss the next
    /// batch. This never waits for a timer.
    async fn collect_calls(&self) {
        let mut before = 0;
        loop {
            let count = lock(&self.client.shared.queue).len();
            if count <= before || count >= MAX_COMMANDS {
                return;
            }

            before = count;
            tokio::task::yield_now().await;
        }
    }

    /// Sends the oldest calls to one node. Returns `None` if there is nothing to do for this task.
    async fn attempt(&self, attempts: &mut Attempts) -> Option<BatchEnd> {
        let session = self.queue()?.session_of_oldest_call();
        let session = match self.prepare(attempts, session).await {
            Ok(session) => session,
            Err(error) => {
                self.queue()?.fail_all(&error);
                return error.is_temporary().then_some(BatchEnd::Failed);
            }
        };

        let first = self.queue()?.next_pipelined_batch(&session, None);
        if let Some(first) = first {
            let first = InFlight::send(attempts, first);
            return self.run_pipeline(attempts, &session, first).await;
        }

        let (sent, batch) = self.queue()?.next_batch(&session)?;
        let outcomes = send_batch(attempts, batch).await;
        Some(self.queue()?.record_outcomes(&session, &sent, outcomes))
    }

    /// Opens a connection, and a session unless one is given. A call that times out meanwhile has certainly had no effect.
    async fn prepare(
        &self,
        attempts: &mut Attempts,
        session: Option<Arc<Mutex<SessionState>>>,
    ) -> Result<Arc<Mutex<SessionState>>, ClientError> {
        let session = match session {
            Some(session) => session,
            None => self.client.own_session(attempts, false).await?,
        };

        let connection = attempts.connect().await?;
        attempts.endpoint().release(connection);
        Ok(session)
    }

    /// Keeps two batches in flight, as long as there are enough calls and each batch is answered completely.
    async fn run_pipeline(
        &self,
        attempts: &mut Attempts,
        session: &Arc<Mutex<SessionState>>,
        first: InFlight,
    ) -> Option<BatchEnd> {
        self.queue()?.wait_for(&first.sent);
        let mut in_flight = VecDeque::from([first]);
        let mut deadline = attempts.limit();
        let mut may_continue = true;

        loop {
            let newest = in_flight.back()?;
            let has_room = may_continue && in_flight.len() < MAX_BATCHES_IN_FLIGHT;
            if has_room
                && let Some(next) = self
                    .queue()?
                    .next_pipelined_batch(session, Some(&newest.sent))
            {
                in_flight.push_back(InFlight::send(attempts, next));
                continue;
            }

            let oldest = in_flight.front_mut()?;
            let opened = tokio::select! {
                biased;
                opened = oldest.opened() => opened,
                () = sleep_until(deadline) => Err(attempts.timed_out(Effect::Unknown)),
                () = self.signals.enough_calls.notified(), if has_room => {
                    self.collect_calls().await;
                    continue;
                }
            };

            let outcomes = oldest.receive(attempts, opened).await;
            let end = self
                .queue()?
                .record_outcomes(session, &oldest.sent, outcomes);
            in_flight.pop_front();
            match end {
                // The next batch would probably fail too, so its calls are repeated without waiting for its answer.
                BatchEnd::Failed | BatchEnd::Refused => return Some(end),
                // Only the answer to the next batch can show that it had no effect, for example in an expired session.
                BatchEnd::Incomplete => may_continue = false,
                BatchEnd::Complete => {}
            }

            let Some(next) = in_flight.front() else {
                return Some(end);
            };
            self.queue()?.wait_for(&next.sent);
            attempts.forget_failures();
            may_continue &= attempts.is_at_current_node();
            deadline = attempts.limit();
            self.collect_calls().await;
        }
    }
}
