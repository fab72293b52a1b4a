//! Callers of [`raft_http::Client`]. They share one client, as the tasks of a server would, or have one each.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use anyhow::Result;
use bench_common::{MeasurementWindow, Operation, Responses, Workload};
use raft_http::{Client, Command};

use super::closed::PAUSE_AFTER_ERROR;
use super::transactions::MergingClient;
use crate::commands::Commands;
use crate::protocol::HttpClients;
use crate::tpcb::Payment;

/// Runs one task for each caller until `window` ends. All tasks run on the current thread.
pub(crate) fn run_with_library(
    server: SocketAddr,
    clients: HttpClients,
    workload: Workload,
    commands: &Commands,
    window: MeasurementWindow,
) -> Result<Responses> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    runtime.block_on(async {
        let shared = Client::new([server])?;
        let merging = MergingClient::new(shared.clone(), workload);
        let responses = Arc::new(Mutex::new(Responses::new()?));
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..workload.concurrency() {
            let client = match clients {
                HttpClients::Unmerged => Client::new([server])?,
                _ => shared.clone(),
            };
            tasks.spawn(call(
                client,
                merging.clone(),
                workload.operation,
                commands.clone(),
                window,
                Arc::clone(&responses),
            ));
        }
        tasks.join_all().await;

        let mut all = Responses::new()?;
        all.merge(&responses.lock().unwrap_or_else(PoisonError::into_inner))?;
        Ok(all)
    })
}

async fn send(
    client: &Client,
    merging: &MergingClient,
    operation: Operation,
    commands: &Commands,
) -> Result<()> {
    match (commands, operation) {
        (Commands::Bytes(bytes), _) => drop(client.propose(bytes.next()).await?),
        (Commands::Puts(puts), Operation::Propose) => {
            client.propose(Command::of(&puts.next())?).await?;
        }
        (Commands::Transactions(puts), _) => {
            let (key, value) = puts.next();
            merging.put((key, value.to_owned())).await?;
        }
        (Commands::Payments { accounts }, Operation::Propose) => {
            client
                .propose(Command::of(&Payment::random(*accounts))?)
                .await?;
        }
        (Commands::Payments { accounts }, _) => {
            let answer = client.query(&Payment::random(*accounts).account).await?;
            answer.value.parse::<i64>()?;
        }
        (Commands::Puts(puts), _) => {
            client
                .query(&puts.next().0)
                .await?
                .value
                .parse::<String>()?;
        }
    }
    Ok(())
}

async fn call(
    client: Client,
    merging: MergingClient,
    operation: Operation,
    commands: Commands,
    window: MeasurementWindow,
    responses: Arc<Mutex<Responses>>,
) {
    loop {
        let sent_at = Instant::now();
        if sent_at >= window.end {
            return;
        }
        let outcome = send(&client, &merging, operation, &commands).await;
        let now = Instant::now();
        let failed = outcome.is_err();
        let outcome = outcome.map(|()| 1).map_err(|error| error.to_string());
        {
            let mut responses = responses.lock().unwrap_or_else(PoisonError::into_inner);
            responses.record(outcome, now - sent_at, window.contains(now));
            responses.record_arrival(now, window);
        }
        if failed {
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}
