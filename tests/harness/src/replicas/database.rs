//! A state machine in SQLite or RocksDB, for the commands that the tests of databases use.
//!
//! Both databases have one table of keys and values. A mark appends its log index to its row, so the row shows when and
//! how often the mark was applied.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use actix::Addr;
use anyhow::{Result, anyhow};
use examples::rocks::{self, Rocks};
use examples::sqlite::{self, Sqlite};
use raft_actor::{
    ApplyError, Consistency, DiskStateMachine, EntryContext, Fatal, OnDisk, RaftActor, Read,
    Record, SnapshotWriter,
};
use rusqlite::{Connection, OptionalExtension as _};

use super::machine::{Command, ExactlyOnceCheck, FnvHasher, Response, generate_chunk};
use super::program::{Database, ReplicaArgs, start_node};
use super::protocol::{Reply, Request};

const COUNTER_KEY: &str = "counter";
const MARK_PREFIX: &str = "mark/";

type Rows = BTreeMap<String, Vec<u8>>;
type Outcome = Result<Result<Response, ApplyError>, Fatal>;

/// Starts a node whose state is in `database`.
pub(super) async fn start(arguments: &ReplicaArgs, database: Database) -> Result<Addr<RaftActor>> {
    let ignores_sync = arguments.ignore_sync;
    match database {
        Database::Sqlite => start_node(arguments, on_disk::<Sqlite<Items>>(ignores_sync)).await,
        Database::Rocksdb => start_node(arguments, on_disk::<Rocks<Items>>(ignores_sync)).await,
    }
}

/// Answers a request that reads the state. Returns `None` for other requests.
pub(super) async fn read(
    raft: &Addr<RaftActor>,
    database: Database,
    request: &Request,
) -> Option<Result<Reply>> {
    let consistency = match request {
        Request::Counter { stale: false } => Consistency::Linearizable,
        Request::Counter { .. } | Request::BulkHash | Request::Marks { .. } => Consistency::Stale,
        _ => return None,
    };
    let rows = match database {
        Database::Sqlite => read_rows(raft, consistency, sqlite_rows).await,
        Database::Rocksdb => read_rows(raft, consistency, rocks_rows).await,
    };
    Some(rows.map(|rows| match request {
        Request::Counter { .. } => Reply::Value(decode_counter(rows.get(COUNTER_KEY))),
        Request::Marks { below } => {
            let counts = rows.iter().filter_map(|(key, indexes)| {
                let number = key.strip_prefix(MARK_PREFIX)?.parse().ok()?;
                Some((number, (indexes.len() / size_of::<u64>()) as u64))
            });
            Reply::Marks(ExactlyOnceCheck::new(&counts.collect(), *below))
        }
        _ => {
            let mut hash = FnvHasher::default();
            for (key, value) in &rows {
                hash.update(key.as_bytes());
                hash.update(value);
            }
            Reply::Value(hash.0)
        }
    }))
}

async fn read_rows<M: DiskStateMachine>(
    raft: &Addr<RaftActor>,
    consistency: Consistency,
    rows: fn(&M) -> Result<Rows, Fatal>,
) -> Result<Rows> {
    let read = Read::new(move |machine: &SyncSwitch<M>| rows(&machine.inner));
    let rows = raft.send(read.consistency(consistency)).await??.value;
    rows.map_err(|error| anyhow!(error))
}

fn decode_counter(value: Option<&Vec<u8>>) -> u64 {
    let bytes = value.and_then(|value| value.first_chunk());
    bytes.map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn apply(
    get: impl Fn(&str) -> Result<Option<Vec<u8>>, Fatal>,
    put: impl Fn(&str, &[u8]) -> Result<(), Fatal>,
    at: EntryContext,
    command: Command,
) -> Outcome {
    match command {
        Command::Add(amount) => {
            let sum = decode_counter(get(COUNTER_KEY)?.as_ref()).wrapping_add(amount);
            put(COUNTER_KEY, &sum.to_be_bytes())?;
            return Ok(Ok(Response::Sum(sum)));
        }
        Command::Mark(number) => {
            let key = format!("{MARK_PREFIX}{number}");
            let mut indexes = get(&key)?.unwrap_or_default();
            indexes.extend(at.index.0.to_be_bytes());
            put(&key, &indexes)?;
        }
        Command::Fill { chunks, seed } => {
            for n in 0..chunks {
                put(&format!("chunk/{n}"), &generate_chunk(seed, n))?;
            }
        }
        Command::Note(_) => {}
        Command::Write { .. } | Command::Cas { .. } => {
            return Ok(Err(ApplyError::new("a database has no registers")));
        }
    }
    Ok(Ok(Response::Done))
}

/// The application, for both databases.
struct Items;

impl sqlite::Application for Items {
    type Command = Command;
    type Response = Response;

    const SCHEMA: &'static str =
        "CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, value BLOB NOT NULL)";

    fn apply(db: &Connection, at: EntryContext, command: Command) -> Outcome {
        let get = |key: &str| {
            let mut select = db.prepare_cached("SELECT value FROM items WHERE key = ?1")?;
            Ok(select.query_row([key], |row| row.get(0)).optional()?)
        };
        let put = |key: &str, value: &[u8]| {
            let mut insert = db.prepare_cached("INSERT OR REPLACE INTO items VALUES (?1, ?2)")?;
            insert.execute((key, value))?;
            Ok(())
        };
        apply(get, put, at, command)
    }
}

fn sqlite_rows(machine: &Sqlite<Items>) -> Result<Rows, Fatal> {
    let mut select = machine.connection().prepare("SELECT * FROM items")?;
    let rows = select.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

impl rocks::Application for Items {
    type Command = Command;
    type Response = Response;

    fn apply(tx: &rocks::Transaction<'_>, at: EntryContext, command: Command) -> Outcome {
        let put = |key: &str, value: &[u8]| Ok(tx.put(key, value)?);
        apply(|key| Ok(tx.get(key)?), put, at, command)
    }
}

fn rocks_rows(machine: &Rocks<Items>) -> Result<Rows, Fatal> {
    let mut rows = Rows::new();
    for row in machine.database().iterator(rocksdb::IteratorMode::Start) {
        let (key, value) = row?;
        rows.insert(String::from_utf8(key.into())?, value.into());
    }
    Ok(rows)
}

/// A state machine that can be made to ignore `sync`, to show that the power losses detect this fault.
struct SyncSwitch<M> {
    inner: M,
    ignores_sync: bool,
}

fn on_disk<M: DiskStateMachine>(ignores_sync: bool) -> OnDisk<SyncSwitch<M>> {
    OnDisk::with(move |folder: &Path| {
        Ok(SyncSwitch {
            ignores_sync,
            ..SyncSwitch::open(folder)?
        })
    })
}

impl<M: DiskStateMachine> DiskStateMachine for SyncSwitch<M> {
    type Command = M::Command;
    type Response = M::Response;
    type Transaction<'a> = M::Transaction<'a>;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        Ok(Self {
            inner: M::open(folder)?,
            ignores_sync: false,
        })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        self.inner.records(from)
    }

    fn begin(&mut self, sync: bool) -> Result<Self::Transaction<'_>, Fatal> {
        self.inner.begin(sync && !self.ignores_sync)
    }

    fn apply(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
        command: M::Command,
    ) -> Result<Result<M::Response, ApplyError>, Fatal> {
        M::apply(tx, at, command)
    }

    fn commit(tx: Self::Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        M::commit(tx, record)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        self.inner.snapshot()
    }

    fn restore(empty: &Path, version: u32, from: &mut dyn io::Read) -> Result<(), Fatal> {
        M::restore(empty, version, from)
    }
}
