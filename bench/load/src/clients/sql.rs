//! Plain SQL inside a node's process, through [`Db`].

use std::sync::Arc;

use anyhow::{Context as _, Result};
use bench_common::{
    MeasurementWindow, Operation, Puts, Responses, SQL_GET, SQL_PUT, Workload, WrittenValues,
};
use raft_sqlite::Db;

use super::run_closed_loops;
use crate::key_value::{SLOW_KEY, Table};

/// Runs the clients until `window` ends, and reads their writes back. With `has_slow_commands`, one more client sends
/// commands that each run for a second.
pub(crate) fn run_with_db(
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
