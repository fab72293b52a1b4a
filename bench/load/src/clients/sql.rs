//! Callers of [`Db`] inside a node's process: plain SQL for keys, and a typed command for TPC-B.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use bench_common::{
    MeasurementWindow, Operation, Puts, Responses, SQL_GET, SQL_PUT, Workload, WrittenValues,
};
use raft_actor::Raft;
use raft_sqlite::Db;

use super::run_closed_loops;
use crate::commands::Commands;
use crate::key_value::{SLOW_KEY, Table};
use crate::tpcb::{Bank, Payment, SQL_BALANCE};

/// Runs the clients until `window` ends.
pub(crate) fn run_with_db(
    raft: Raft,
    workload: Workload,
    commands: &Commands,
    window: MeasurementWindow,
    has_slow_commands: bool,
) -> Result<Responses> {
    match commands {
        Commands::Puts(puts) => {
            run_on_keys(&Db::new(raft), workload, puts, window, has_slow_commands)
        }
        Commands::Payments { accounts } => {
            run_on_accounts(&Db::new(raft), workload, *accounts, window)
        }
        Commands::Transactions(_) => bail!("transactions need --http-client"),
        Commands::Bytes(_) => bail!("a plain log has no database"),
    }
}

fn run_on_accounts(
    db: &Db<Bank>,
    workload: Workload,
    accounts: u64,
    window: MeasurementWindow,
) -> Result<Responses> {
    let db = match workload.operation {
        Operation::StaleRead => &db.stale(),
        _ => db,
    };
    run_closed_loops(workload.concurrency(), window, |_| {
        async move || {
            let payment = Payment::random(accounts);
            let balance = match workload.operation {
                Operation::Propose => db.apply(&payment).await,
                _ => {
                    db.query_row(SQL_BALANCE, [payment.account], |row| row.get(0))
                        .await
                }
            };
            balance.map(|_| 1).map_err(|error| error.to_string())
        }
    })
}

/// Reads the writes back at the end. With `has_slow_commands`, one more client sends commands that each run for a second.
fn run_on_keys(
    db: &Db<Table>,
    workload: Workload,
    puts: &Puts,
    window: MeasurementWindow,
    has_slow_commands: bool,
) -> Result<Responses> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .build()?;

    let slow = db.clone();
    let slow = runtime.spawn(async move {
        while has_slow_commands && std::time::Instant::now() < window.end {
            slow.apply(&(SLOW_KEY.to_owned(), String::new())).await?;
        }
        anyhow::Ok(())
    });

    let written = Arc::new(WrittenValues::default());
    let responses = run_closed_loops(workload.concurrency(), window, |_| {
        let written = Arc::clone(&written);
        let db = match workload.operation {
            Operation::StaleRead => db.stale(),
            _ => db.clone(),
        };
        async move || {
            let (key, value) = puts.next();
            let result = match workload.operation {
                Operation::Propose => {
                    written.record(&key, value);
                    db.execute(SQL_PUT, [&*key, value]).await.map(drop)
                }
                _ => get(&db, &key).await.map(drop),
            };
            result.map(|()| 1).map_err(|error| error.to_string())
        }
    })?;

    runtime.block_on(async {
        slow.await?.context("a slow command has failed")?;
        for key in written.keys() {
            written.check(&key, &get(db, &key).await?)?;
        }
        Ok(responses)
    })
}

async fn get(db: &Db<Table>, key: &str) -> Result<String, raft_sqlite::Error> {
    db.query_row(SQL_GET, [key], |row| row.get(0)).await
}
