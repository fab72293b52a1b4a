//! The load generator: clients that propose or read on their own threads, and their results.
//!
//! - [`closed`] closed loop: each client waits for a response before it sends the next request
//! - [`http`] a client of raft-http
//! - [`library`] callers of `raft_http::Client`
//! - [`open`] open loop: proposals are due at a fixed rate, whether or not earlier ones have completed
//! - [`sql`] callers of `Db` inside a node
//! - [`transactions`] merges concurrent puts into one command

mod closed;
mod http;
mod library;
mod open;
mod sql;
mod transactions;

use std::future::Future;
use std::net::SocketAddr;
use std::thread;

use actix::{Addr, MailboxError};
use anyhow::{Result, anyhow};
use bench_common::{MeasurementWindow, Operation, Responses, Workload};
use futures_util::FutureExt as _;
use futures_util::future::Either;
use raft_actor::RaftActor;
use raft_actor::messages::ReadIndex;

use crate::commands::Commands;
pub(crate) use library::run_with_library;
pub(crate) use sql::run_with_db;

/// Runs `workload` on new threads, and blocks until all requests have completed.
pub(crate) fn run_on_threads(
    raft: &Addr<RaftActor>,
    workload: Workload,
    commands: Commands,
    window: MeasurementWindow,
) -> Result<Responses> {
    let raft = raft.clone();
    let send = move || send_request(&raft, workload.operation, &commands);
    if let Some(rate) = workload.rate {
        return open::run_open_loop(send, rate, workload.in_flight, window);
    }
    // A client with several requests in flight is equivalent to several clients with one each.
    run_closed_loops(workload.concurrency(), window, |_| {
        let send = send.clone();
        async move || send().await.map(|()| 1)
    })
}

/// Like [`run_on_threads`], but proposes over HTTP. Each connection carries `batch_size` of the commands in flight.
pub(crate) fn run_over_http(
    server: SocketAddr,
    batch_size: usize,
    workload: Workload,
    commands: &Commands,
    window: MeasurementWindow,
) -> Result<Responses> {
    let in_flight = workload.concurrency();
    run_closed_loops(in_flight.div_ceil(batch_size), window, |number| {
        let size = batch_size.min(in_flight - number * batch_size);
        let mut client = http::HttpClient::new(server, commands.clone(), size);
        async move || client.commit().await.map_err(|error| format!("{error:#}"))
    })
}

/// Spreads `clients` clients over one thread for each core. `new_client` receives the number of a client, from 0.
fn run_closed_loops<C: AsyncFnMut() -> Result<u64, String>>(
    clients: usize,
    window: MeasurementWindow,
    new_client: impl Fn(usize) -> C + Sync,
) -> Result<Responses> {
    let cores = thread::available_parallelism().map_or(2, usize::from);
    let count = cores.min(clients).max(1);
    let run_share = |first| {
        let share = (first..clients).step_by(count).map(&new_client);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(closed::run_closed_loop(share, window))
    };
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for number in 0..count {
            let thread = thread::Builder::new().name(format!("clients-{number}"));
            threads.push(thread.spawn_scoped(scope, move || run_share(number))?);
        }
        let mut all = Responses::new()?;
        for thread in threads {
            let responses = thread
                .join()
                .map_err(|_| anyhow!("a client thread panicked"));
            all.merge(&responses??)?;
        }
        Ok(all)
    })
}

/// Runs a closed loop on the current thread, interleaved with its other tasks.
pub(crate) async fn run_on_this_thread(
    raft: Addr<RaftActor>,
    workload: Workload,
    commands: Commands,
    window: MeasurementWindow,
) -> Result<Responses> {
    let send = async || {
        send_request(&raft, workload.operation, &commands)
            .await
            .map(|()| 1)
    };
    closed::run_closed_loop((0..workload.concurrency()).map(|_| &send), window).await
}

/// Sends a request immediately, and returns a future for its outcome.
fn send_request(
    raft: &Addr<RaftActor>,
    operation: Operation,
    commands: &Commands,
) -> impl Future<Output = Result<(), String>> + Send + use<> {
    match operation {
        Operation::Propose => {
            let sent = commands.next_proposal().map(|proposal| raft.send(proposal));
            Either::Left(async { flatten(sent.map_err(|error| error.to_string())?.await) })
        }
        _ => Either::Right(raft.send(ReadIndex::new()).map(flatten)),
    }
}

fn flatten<T, E: ToString>(response: Result<Result<T, E>, MailboxError>) -> Result<(), String> {
    let response = response.map_err(|error| error.to_string())?;
    response.map(drop).map_err(|error| error.to_string())
}
