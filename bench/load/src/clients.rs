//! The load generator: clients that propose or read on their own threads, and their results.
//!
//! - [`closed`] closed loop: each client waits for a response before it sends the next request
//! - [`open`] open loop: proposals are due at a fixed rate, whether or not earlier ones have completed

mod closed;
mod open;

use std::future::Future;
use std::thread;

use actix::{Addr, MailboxError};
use anyhow::{Result, anyhow};
use bench_common::{MeasurementWindow, Operation, Responses, Workload};
use futures_util::FutureExt as _;
use futures_util::future::Either;
use processes::CommandGenerator;
use raft_actor::{Propose, RaftActor, ReadIndex};

/// Runs `workload` on new threads, and blocks until all requests have completed.
pub(crate) fn run_on_threads(
    raft: &Addr<RaftActor>,
    workload: Workload,
    commands: CommandGenerator,
    window: MeasurementWindow,
) -> Result<Responses> {
    let raft = raft.clone();
    let send = move || send_request(&raft, workload.operation, &commands);
    if let Some(rate) = workload.rate {
        return open::run_open_loop(send, rate, workload.in_flight, window);
    }
    // A client with several requests in flight is equivalent to several clients with one each.
    let clients = workload.concurrency();
    let cores = thread::available_parallelism().map_or(2, usize::from);
    let count = cores.min(clients).max(1);
    let mut threads = Vec::new();
    for number in 0..count {
        let share = clients / count + usize::from(number < clients % count);
        let send = send.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()?;
        let thread = thread::Builder::new().name(format!("clients-{number}"));
        threads.push(
            thread.spawn(move || runtime.block_on(closed::run_closed_loop(send, share, window)))?,
        );
    }
    let mut all = Responses::new()?;
    for thread in threads {
        let responses = thread
            .join()
            .map_err(|_| anyhow!("a client thread panicked"));
        all.merge(&responses??)?;
    }
    Ok(all)
}

/// Runs a closed loop on the current thread, interleaved with its other tasks.
pub(crate) async fn run_on_this_thread(
    raft: Addr<RaftActor>,
    workload: Workload,
    commands: CommandGenerator,
    window: MeasurementWindow,
) -> Result<Responses> {
    let send = || send_request(&raft, workload.operation, &commands);
    closed::run_closed_loop(send, workload.concurrency(), window).await
}

/// Sends a request immediately, and returns a future for its outcome.
fn send_request(
    raft: &Addr<RaftActor>,
    operation: Operation,
    commands: &CommandGenerator,
) -> impl Future<Output = Result<(), String>> + Send + use<> {
    match operation {
        Operation::Propose => Either::Left(raft.send(Propose::new(commands.next())).map(flatten)),
        Operation::Read => Either::Right(raft.send(ReadIndex::new()).map(flatten)),
    }
}

fn flatten<T, E: ToString>(response: Result<Result<T, E>, MailboxError>) -> Result<(), String> {
    let response = response.map_err(|error| error.to_string())?;
    response.map(drop).map_err(|error| error.to_string())
}
