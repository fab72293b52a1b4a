//! Clients that write at a fixed rate while a job runs, whether earlier writes are answered or not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use raft_http::Client;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use super::nodes::{Example, Nodes};

/// This gives 200 writes a second.
const INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Load {
    is_stopped: Arc<AtomicBool>,
    latencies: JoinHandle<Result<Vec<Duration>>>,
}

impl Load {
    /// Starts writing to the leader.
    pub(super) fn start(nodes: &Nodes) -> Result<Self> {
        let client = nodes.client(nodes.leader()?).clone();
        let is_stopped = Arc::default();
        let writes = write_until(Arc::clone(&is_stopped), client, nodes.example);
        Ok(Self {
            is_stopped,
            latencies: nodes.runtime.spawn(writes),
        })
    }

    /// Waits for the last writes, and returns the 99th percentile of all of them, in milliseconds.
    pub(super) fn stop(self, nodes: &Nodes) -> Result<f64> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut latencies = nodes.runtime.block_on(self.latencies)??;
        latencies.sort_unstable();
        let p99 = latencies.get(latencies.len() * 99 / 100);
        Ok(p99.context("nothing was written")?.as_secs_f64() * 1000.0)
    }
}

async fn write_until(
    is_stopped: Arc<AtomicBool>,
    client: Client,
    example: Example,
) -> Result<Vec<Duration>> {
    let mut ticks = tokio::time::interval(INTERVAL);
    let mut writes = JoinSet::new();
    while !is_stopped.load(Ordering::Relaxed) {
        ticks.tick().await;
        let client = client.clone();
        let began = Instant::now();
        writes.spawn(async move {
            client.propose(example.new_command()?).await?;
            Ok(began.elapsed())
        });
    }
    writes.join_all().await.into_iter().collect()
}
