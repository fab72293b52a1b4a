//! Subscribers that count deliveries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use actix::prelude::*;
use anyhow::{Context as _, Result, bail};
use raft_actor::{DeliveredBatch, RaftActor, Subscribe};
use tokio::sync::oneshot;

const REPLAY_TIMEOUT: Duration = Duration::from_secs(120);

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
            notify_at_count: None,
        };
        let counter = CountingSubscriber::start_in_arbiter(arbiter, |_| counter);
        raft.send(Subscribe::from_start(counter.recipient::<DeliveredBatch>()))
            .await
            .context("the node did not respond")?
            .context("subscribe")?;
        counts.push(delivered);
    }
    Ok(counts)
}

/// Subscribes from the start of the log, and returns the seconds until `deliveries` commands have arrived.
pub(crate) async fn measure_replay(raft: &Addr<RaftActor>, deliveries: u64) -> Result<f64> {
    let (notify, reached) = oneshot::channel();
    let counter = CountingSubscriber {
        delivered_count: Arc::default(),
        notify_at_count: Some((deliveries, notify)),
    };
    let arbiter = Arbiter::new();
    let counter = CountingSubscriber::start_in_arbiter(&arbiter.handle(), |_| counter);
    let start = Instant::now();
    let subscribed = raft
        .send(Subscribe::from_start(counter.recipient::<DeliveredBatch>()))
        .await
        .context("the node did not respond")?
        .context("subscribe")?;
    let reached = tokio::select! {
        reached = reached => reached.context("the subscriber stopped")?,
        ended = subscribed.ended() => bail!("the subscription ended: {ended}"),
        () = tokio::time::sleep(REPLAY_TIMEOUT) => bail!("fewer than {deliveries} deliveries within {REPLAY_TIMEOUT:?}"),
    };
    subscribed.cancel();
    arbiter.stop();
    Ok((reached - start).as_secs_f64())
}

struct CountingSubscriber {
    delivered_count: Arc<AtomicU64>,
    /// The number of deliveries to wait for, and a channel that receives the time at which that number is reached.
    notify_at_count: Option<(u64, oneshot::Sender<Instant>)>,
}

impl Actor for CountingSubscriber {
    type Context = Context<Self>;
}

impl Handler<DeliveredBatch> for CountingSubscriber {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(batch): DeliveredBatch, _: &mut Self::Context) {
        let more = batch.len() as u64;
        let delivered = self.delivered_count.fetch_add(more, Ordering::Relaxed) + more;
        if let Some((_, notify)) = self.notify_at_count.take_if(|(goal, _)| delivered >= *goal) {
            // A send error is ignored, because the waiting task may have timed out.
            let _ = notify.send(Instant::now());
        }
    }
}
