//! Measures how long a node with SQLite takes to start when its log has reached the default limit of 1 GiB.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use raft_actor::settings::StoreKind;
use raft_actor::{Config, block_on};
use raft_sqlite::Db;

const LOG_BYTES: usize = 1 << 30;
/// With the statement and its envelope, an entry has about 200 bytes.
const VALUE_BYTES: usize = 100;
const ENTRY_BYTES: usize = 200;
const WRITES_PER_BATCH: usize = 1000;
const TARGET: Duration = Duration::from_secs(5);

/// Returns whether every start has met the target.
pub(crate) fn run() -> Result<bool> {
    let mut is_met = true;
    for store in [StoreKind::RocksDb, StoreKind::Segments] {
        let dir = tempfile::tempdir()?;
        let config = Config::at("memory/restart:1")
            .lead()
            .data_dir(dir.path())
            .store(store);
        block_on(fill(config.clone()))?;
        for _ in 0..3 {
            let began = Instant::now();
            let db = block_on(Db::start(config.clone()))?;
            block_on(db.execute("DELETE FROM items WHERE id < 0", []))?;
            let took = began.elapsed();
            let status = block_on(db.raft().status())?;
            let entries = status.last.index.0 - status.log_start.0;
            println!(
                "{store}: {took:.2?} until the first write, with {entries} entries in the log"
            );
            is_met &= took <= TARGET;
            block_on(db.raft().shutdown())?;
        }
    }
    Ok(is_met)
}

async fn fill(config: Config) -> Result<()> {
    let db = Db::start(config).await?;
    db.execute("CREATE TABLE items (id INTEGER PRIMARY KEY, value)", [])
        .await?;

    let write = |_| {
        let value: String = std::iter::repeat_with(fastrand::alphanumeric)
            .take(VALUE_BYTES)
            .collect();
        db.execute(
            "INSERT OR REPLACE INTO items VALUES (?1, ?2)",
            (fastrand::u16(..10_000), value),
        )
    };

    // A tenth more, so that the limit in bytes has cut the log.
    for _ in 0..(LOG_BYTES + LOG_BYTES / 10) / ENTRY_BYTES / WRITES_PER_BATCH {
        try_join_all((0..WRITES_PER_BATCH).map(write)).await?;
    }
    Ok(db.raft().shutdown().await?)
}
