//! The calls of [`Client::query`], and the decision which of them share a request. `merged.rs` sends such a request.
//!
//! Invariants:
//! - A call joins only a request that has not been sent. Otherwise, its answer could lack an acknowledged command.
//! - Only a first attempt is merged. The call keeps its own timeout, and makes its own further attempts.
//! - Only calls on the same runtime share a request, because a runtime may stop when its own calls have ended.

mod merged;

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{timeout, timeout_at};

use super::attempts::{Attempts, Request};
use super::{Client, ClientError, lock};
use crate::wire::{Answer, Effect, MAX_MERGED_QUERIES};

pub(super) const PATH: &str = "/v1/queries";
/// While this many requests are in flight, further calls wait and are merged.
const MAX_IN_FLIGHT: usize = 2;
/// The longest time that a call waits to be sent, because the requests in flight may be slow.
const MAX_SEND_DELAY: Duration = Duration::from_millis(1);
/// The size limit for a merged request. A server accepts this much even if it is short of memory.
const MAX_BYTES: usize = 16 << 10;

type Outcome = Result<Answer, ClientError>;

pub(super) struct Queries {
    in_flight: Semaphore,
    unsent: Mutex<Vec<Unsent>>,
}

/// A request that calls can join until its task closes `calls`.
struct Unsent {
    runtime: runtime::Id,
    node: usize,
    count: usize,
    bytes: usize,
    calls: mpsc::UnboundedSender<Call>,
}

/// A call that has joined a request. If this value is dropped, the call sends a request of its own.
struct Call {
    query: Bytes,
    reply: oneshot::Sender<Outcome>,
}

impl Queries {
    pub(super) fn new() -> Self {
        Self {
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            unsent: Mutex::default(),
        }
    }

    /// Adds `call` to a request for the node of `attempts`, and starts a new request if none has room.
    fn join(&self, attempts: &Attempts, mut call: Call) {
        let runtime = runtime::Handle::current().id();
        let bytes = call.query.len() + 1;
        let mut unsent = lock(&self.unsent);
        unsent.retain(|request| !request.calls.is_closed() && request.count < MAX_MERGED_QUERIES);

        let suitable = unsent.iter_mut().rfind(|request| {
            request.runtime == runtime
                && request.node == attempts.node
                && request.bytes + bytes <= MAX_BYTES
        });
        if let Some(request) = suitable {
            request.count += 1;
            request.bytes += bytes;
            match request.calls.send(call) {
                Ok(()) => return,
                Err(too_late) => call = too_late.0,
            }
        }

        // `count` and `bytes` limit this channel. A call that does not fit starts another request.
        let (sender, receiver) = mpsc::unbounded_channel();
        unsent.push(Unsent {
            runtime,
            node: attempts.node,
            count: 1,
            bytes,
            calls: sender,
        });
        tokio::spawn(collect_and_send(
            attempts.without_deadline(),
            call,
            receiver,
        ));
    }
}

pub(super) async fn query(client: &Client, request: &Request) -> Outcome {
    let mut attempts = Attempts::new(client);
    let outcome = first_attempt(&client.shared.queries, &mut attempts, request).await;
    attempts.repeat_after(outcome, request).await
}

async fn first_attempt(queries: &Queries, attempts: &mut Attempts, request: &Request) -> Outcome {
    if let Ok(_permit) = queries.in_flight.try_acquire() {
        return attempts.send(request).await;
    }

    let query = request.body.clone().unwrap_or_default();
    if query.len() > MAX_BYTES / 2 || !attempts.endpoint().may_merge_queries() {
        return attempts.send(request).await;
    }

    let (reply, outcome) = oneshot::channel();
    queries.join(attempts, Call { query, reply });
    match timeout_at(attempts.limit(), outcome).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => attempts.send(request).await,
        Err(_) => Err(attempts.timed_out(Effect::None)),
    }
}

/// Waits for the turn of a request, and sends it with all calls that have joined meanwhile.
async fn collect_and_send(
    attempts: Attempts,
    first: Call,
    mut others: mpsc::UnboundedReceiver<Call>,
) {
    let client = attempts.client.clone();
    let _permit = timeout(MAX_SEND_DELAY, client.shared.queries.in_flight.acquire()).await;

    let mut calls = vec![first];
    others.close();
    while let Some(call) = others.recv().await {
        calls.push(call);
    }

    calls.retain(|call| !call.reply.is_closed());
    if calls.len() > 1 {
        merged::send(attempts, calls).await;
    }
}
