//! Databases without replication (`--bare`): the rate that a cluster on the same processors is compared with.
//!
//! Each database has its own thread, and writes batches without syncing them. As in a cluster, a command counts once
//! for all databases: the rate is that of one database, and the CPU time is that of all. With `--db`, a
//! thread instead makes single calls as a program without replication would: a synced write, or a point read.

use std::path::Path;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, bail};
use bench_common::{
    ClientLocation, MeasurementWindow, Operation, Puts, Responses, Row, SQL_GET, SQL_PUT,
    SQL_SCHEMA, UsageSample, Workload, WrittenValues,
};
use raft_sqlite::Connection;
use tempfile::TempDir;

use crate::cluster::Setup;
use crate::commands::PAYLOAD_BYTES;
use crate::key_value::State;

const BATCH_SIZE: u64 = 1_000;
/// The settings with which `raft-sqlite` applies commands. Here the writer itself copies the WAL, at about the same size.
const PRAGMAS: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA journal_size_limit = 33554432;
    PRAGMA wal_autocheckpoint = 4000;
    PRAGMA cache_size = -32768;
    PRAGMA temp_store = FILE;
    PRAGMA foreign_keys = ON;";

enum Database {
    Rocksdb(rocksdb::DB),
    Sqlite(Connection),
}

impl Database {
    fn create(state: State, path: &Path) -> Result<Self> {
        match state {
            State::Rocksdb => {
                let mut options = rocksdb::Options::default();
                options.create_if_missing(true);
                Ok(Self::Rocksdb(rocksdb::DB::open(&options, path)?))
            }
            State::Sqlite => {
                let db = Connection::open(path)?;
                db.execute_batch(PRAGMAS)?;
                db.execute_batch(SQL_SCHEMA)?;
                Ok(Self::Sqlite(db))
            }
            _ => bail!("--bare needs --state rocksdb or --state sqlite"),
        }
    }

    fn write<'a>(&self, puts: impl Iterator<Item = (String, &'a str)>) -> Result<()> {
        match self {
            Self::Rocksdb(db) => {
                let mut batch = rocksdb::WriteBatch::default();
                puts.for_each(|(key, value)| batch.put(key, value));
                Ok(db.write(batch)?)
            }
            Self::Sqlite(db) => {
                let transaction = db.unchecked_transaction()?;
                let mut statement = db.prepare_cached(SQL_PUT)?;
                for put in puts {
                    statement.execute(put)?;
                }
                Ok(transaction.commit()?)
            }
        }
    }

    fn write_until_end(self, puts: &Puts, window: MeasurementWindow) -> Result<Responses> {
        let mut responses = Responses::new()?;
        let mut start = Instant::now();
        while start < window.end {
            self.write((0..BATCH_SIZE).map(|_| puts.next()))?;
            let now = Instant::now();
            responses.record(Ok(BATCH_SIZE), now - start, window.contains(now));
            responses.record_arrival(now, window);
            start = now;
        }
        Ok(responses)
    }

    fn call_until_end(
        self,
        puts: &Puts,
        window: MeasurementWindow,
        operation: Operation,
    ) -> Result<Responses> {
        let Self::Sqlite(db) = self else {
            bail!("--db needs --state sqlite");
        };
        db.pragma_update(None, "synchronous", "FULL")?;
        let get = |key: &str| {
            db.prepare_cached(SQL_GET)?
                .query_row([key], |row| row.get::<_, String>(0))
        };

        let mut responses = Responses::new()?;
        let written = WrittenValues::default();
        let mut start = Instant::now();
        while start < window.end {
            let (key, value) = puts.next();
            if operation == Operation::Propose {
                written.record(&key, value);
                db.prepare_cached(SQL_PUT)?.execute([&*key, value])?;
            } else {
                get(&key)?;
            }

            let now = Instant::now();
            responses.record(Ok(1), now - start, window.contains(now));
            responses.record_arrival(now, window);
            start = now;
        }

        written
            .keys()
            .iter()
            .try_for_each(|key| written.check(key, &get(key)?))?;
        Ok(responses)
    }
}

/// Fills one database for each node of `setup`, and then measures all databases at the same time.
pub(crate) fn measure(setup: &Setup, workload: Workload, data: &Path) -> Result<Row> {
    let folder = TempDir::with_prefix_in("bench-", data)?;
    let keys = setup.keys.context("--bare needs a database")?;
    let payload = if workload.operation == Operation::Propose {
        workload.payload
    } else {
        PAYLOAD_BYTES
    };
    let puts = &Puts::new(keys, payload, workload.compressible);

    let fill = |node: usize| {
        let database = Database::create(setup.state, &folder.path().join(node.to_string()))?;
        for first in (0..keys).step_by(BATCH_SIZE as usize) {
            database.write((first..keys.min(first + BATCH_SIZE)).map(|key| puts.with_key(key)))?;
        }
        Ok(database)
    };

    thread::scope(|scope| {
        let filling = (0..setup.nodes).map(|node| scope.spawn(move || fill(node)));
        let databases = join_all(filling.collect())?.into_iter();

        let window = MeasurementWindow::after_warm_up(workload);
        let writers = databases
            .map(|db| {
                scope.spawn(move || match setup.db {
                    Some(_) => db.call_until_end(puts, window, workload.operation),
                    None => db.write_until_end(puts, window),
                })
            })
            .collect();

        let [start, end] = [window.start, window.end].map(|boundary| {
            thread::sleep(boundary.saturating_duration_since(Instant::now()));
            UsageSample::take(&[std::process::id()])
        });

        let mut all = Responses::new()?;
        for responses in join_all(writers)? {
            all.merge(&responses)?;
        }
        let mut measured = all.summarize(window.end - window.start, None);
        measured.commits /= setup.nodes as u64;
        measured.commits_in_all /= setup.nodes as u64;
        Ok(start?.build_row(&end?, ClientLocation::Leader, workload, measured))
    })
}

fn join_all<T>(threads: Vec<thread::ScopedJoinHandle<'_, Result<T>>>) -> Result<Vec<T>> {
    let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
    results
        .map(|result| result.map_err(|_| anyhow!("a database thread panicked"))?)
        .collect()
}
