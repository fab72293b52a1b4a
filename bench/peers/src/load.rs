//! Runs the clients of one system in a separate process. They run in a closed loop: each client waits for its commit
//! before it sends the next command.
//!
//! - As in `bench`, a request that is answered during the measurement counts with its whole latency. Errors are also
//!   counted during the warm-up.
//! - There is no timer or task per command. A client that is still waiting ten seconds after the measurement counts as
//!   an error, and is abandoned when the process exits.

use std::future::Future;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bench_common::{ClientLocation, MeasurementWindow, Responses, Row, UsageSample, Workload};
use processes::lock;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

/// How long to wait for outstanding requests after the measurement has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });

/// The number of latency histograms that the clients share. One histogram per client would use too much memory with a
/// thousand clients.
const HISTOGRAM_COUNT: usize = 16;

/// The parameters that the main benchmark process passes to a process that runs clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Job {
    /// The name of the system to measure.
    pub(crate) peer: String,
    /// The folder for the system's data, configuration and logs.
    pub(crate) folder: PathBuf,
    pub(crate) ports: Vec<u16>,
    /// The process ids of the system's servers.
    pub(crate) server_pids: Vec<u32>,
    pub(crate) load: Workload,
    /// The number of keys in a key-value store, or of accounts in TPC-B.
    pub(crate) keys: usize,
    /// Whether an earlier job has written all keys.
    pub(crate) filled: bool,
}

/// A client of the measured system.
pub(crate) trait Client: Send + 'static {
    /// Sends one command, and waits for the response.
    fn commit(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// Runs the clients during the warm-up and the measurement.
pub(crate) async fn run_closed_loop<C: Client>(clients: Vec<C>, job: &Job) -> Result<Row> {
    let shards = (0..HISTOGRAM_COUNT)
        .map(|_| Ok(Arc::new(Mutex::new(Responses::new()?))))
        .collect::<Result<Vec<_>>>()?;
    let mut unfinished = clients.len();
    ensure!(unfinished > 0, "at least one client is required");

    let window = MeasurementWindow::after_warm_up(job.load);
    let mut tasks = JoinSet::new();
    for (client, shard) in clients.into_iter().zip(shards.iter().cycle()) {
        tasks.spawn(run_client(client, window, Arc::clone(shard)));
    }

    tokio::time::sleep_until(window.start.into()).await;
    let pids = [&[std::process::id()], &job.server_pids[..]].concat();
    let start = UsageSample::take(&pids)?;
    tokio::time::sleep_until(window.end.into()).await;
    let end = UsageSample::take(&pids)?;

    // A client that panicked also counts as unfinished.
    let deadline = (window.end + DRAIN_TIMEOUT).into();
    while let Ok(Some(result)) = tokio::time::timeout_at(deadline, tasks.join_next()).await {
        unfinished -= usize::from(result.is_ok());
    }
    let mut all = Responses::new()?;
    for shard in &shards {
        all.merge(&lock(shard))?;
    }
    for _ in 0..unfinished {
        all.record_error(format!("{unfinished} requests were never answered"));
    }
    let measured = all.summarize(window.end - window.start, None);
    let mut row = start.build_row(&end, ClientLocation::Outside, job.load, measured);
    row.processes[0].clients = true;
    // Every system has three nodes. If it has fewer servers, the leader is embedded in this process.
    row.processes[0].leads = job.server_pids.len() < 3;
    Ok(row)
}

async fn run_client(
    mut client: impl Client,
    window: MeasurementWindow,
    responses: Arc<Mutex<Responses>>,
) {
    let mut sent_at = Instant::now();
    loop {
        let outcome = client
            .commit()
            .await
            .map(|()| 1)
            .map_err(|error| format!("{error:#}"));
        let now = Instant::now();
        let failed = outcome.is_err();
        {
            let mut responses = lock(&responses);
            responses.record(outcome, now - sent_at, window.contains(now));
            responses.record_arrival(now, window);
        }
        if now >= window.end {
            return;
        }

        // The next request follows immediately, so the clock need not be read again.
        sent_at = now;
        if failed {
            // Pause after an error, because an immediate retry would probably fail too.
            tokio::time::sleep(Duration::from_millis(10)).await;
            sent_at = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client that responds after 10 ms.
    struct FakeClient {
        request_count: u64,
        /// Maps the number of a request to its result. `None` makes the request hang.
        response_for: fn(u64) -> Option<Result<(), &'static str>>,
    }

    impl Client for FakeClient {
        async fn commit(&mut self) -> Result<()> {
            self.request_count += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
            match (self.response_for)(self.request_count) {
                Some(result) => result.map_err(anyhow::Error::msg),
                None => std::future::pending().await,
            }
        }
    }

    async fn measure(response_for: fn(u64) -> Option<Result<(), &'static str>>) -> Row {
        let job = Job {
            load: Workload::proposals(2, 16, 200),
            ..Job::default()
        };
        let clients = [0, 0].map(|request_count| FakeClient {
            request_count,
            response_for,
        });
        run_closed_loop(clients.into(), &job).await.unwrap()
    }

    #[tokio::test]
    async fn only_responses_during_the_measurement_count() {
        let row = measure(|_| Some(Ok(()))).await;
        // Each of the two clients completes at most 21 requests in 200 ms, and one more after the measurement.
        assert!(row.measured.commits <= 42, "{row}");
        assert!(row.measured.commits < row.measured.commits_in_all);
        assert_eq!((row.measured.errors, row.servers_cpu_us()), (0, None));
    }

    #[tokio::test]
    async fn a_client_continues_after_an_error() {
        let row = measure(|number| Some(if number == 1 { Err("busy") } else { Ok(()) })).await;
        assert!(row.measured.commits_in_all >= 2, "{row}");
        assert_eq!(row.measured.errors, 2);
        assert_eq!(row.measured.first_error.as_deref(), Some("busy"));
    }

    #[tokio::test]
    async fn a_request_without_a_response_is_an_error() {
        let measured = measure(|_| None).await.measured;
        assert_eq!(measured.errors, 2);
        assert_eq!(
            measured.first_error.unwrap(),
            "2 requests were never answered"
        );
    }
}
