//! Merges concurrent puts into commands, by the same rules as `bench/peers` merges them into etcd's transactions.

use std::sync::Arc;

use anyhow::Result;
use bench_common::Workload;
use raft_http::{Client, Command};
use tokio::sync::{Semaphore, mpsc, oneshot};

/// etcd's default limits for a transaction.
const MAX_PUTS: usize = 128;
const MAX_BYTES: usize = 1 << 20;

type Put = (String, String);
type Call = (Put, oneshot::Sender<Result<(), String>>);

/// Clones share their commands.
#[derive(Clone)]
pub(super) struct MergingClient(mpsc::Sender<Call>);

impl MergingClient {
    pub(super) fn new(client: Client, workload: Workload) -> Self {
        let callers = workload.concurrency();
        let (calls, mut queue) = mpsc::channel(callers);
        let size = (MAX_BYTES / workload.payload.max(1)).clamp(1, MAX_PUTS);
        // Full commands can carry the puts of all callers at once. A higher limit would make them smaller.
        let in_flight = Arc::new(Semaphore::new(callers.div_ceil(size).max(2)));

        tokio::spawn(async move {
            while let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await {
                // Let the callers that have just received a response add their next puts.
                tokio::task::yield_now().await;
                let mut calls = Vec::new();
                if queue.recv_many(&mut calls, size).await == 0 {
                    return;
                }

                let client = client.clone();
                tokio::spawn(async move {
                    answer_calls(&client, calls).await;
                    drop(permit);
                });
            }
        });
        Self(calls)
    }

    pub(super) async fn put(&self, put: Put) -> Result<()> {
        let (caller, outcome) = oneshot::channel();
        self.0.send((put, caller)).await?;
        outcome.await?.map_err(anyhow::Error::msg)
    }
}

async fn answer_calls(client: &Client, calls: Vec<Call>) {
    let (puts, callers): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
    let outcome = propose(client, &puts).await;
    let outcome = outcome.map_err(|error| error.to_string());
    for caller in callers {
        let _ = caller.send(outcome.clone());
    }
}

/// Sends one command in a request of its own, as each of etcd's transactions has.
async fn propose(client: &Client, puts: &[Put]) -> Result<()> {
    for outcome in client.propose_batch([Command::of(puts)?]).await {
        outcome?;
    }
    Ok(())
}
