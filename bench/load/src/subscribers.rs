//! Subscribers that count deliveries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use actix::prelude::*;
use anyhow::{Context as _, Result};
use raft_actor::{DeliveredBatch, RaftActor, Subscribe};

/// Starts `count` subscribers on `arbiter`, from the start of the log. Returns their delivery counters.
pub(crate) async fn start_subscribers(
    raft: &Addr<RaftActor>,
    count: usize,
    arbiter: &ArbiterHandle,
) -> Result<Vec<Arc<AtomicU64>>> {
    let mut counts = Vec::new();
    for _ in 0..count {
        let delivered = Arc::new(AtomicU64::new(0));
        let counter = CountingSubscriber {
            delivered_count: Arc::clone(&delivered),
        };
        let counter = CountingSubscriber::start_in_arbiter(arbiter, |_| counter);
        raft.send(Subscribe::from_start(counter.recipient::<DeliveredBatch>()).until_compacted())
            .await
            .context("the node did not respond")?
            .context("subscribe")?;
        counts.push(delivered);
    }
    Ok(counts)
}

struct CountingSubscriber {
    delivered_count: Arc<AtomicU64>,
}

impl Actor for CountingSubscriber {
    type Context = Context<Self>;
}

impl Handler<DeliveredBatch> for CountingSubscriber {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(batch): DeliveredBatch, _: &mut Self::Context) {
        self.delivered_count
            .fetch_add(batch.len() as u64, Ordering::Relaxed);
    }
}
