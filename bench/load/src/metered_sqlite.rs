//! A state machine that appends each command to a SQLite table, and records what the database's methods cost.
//!
//! The counters belong to the process, which runs only one such node.

use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use actix::Addr;
use anyhow::Result;
use futures_util::future::try_join_all;
use processes::CommandGenerator;
use raft_actor::{
    ApplyError, DiskStateMachine, EntryContext, Fatal, Propose, RaftActor, Record, SnapshotWriter,
};
use raft_sqlite::{Application, Connection, Context, Error, Sqlite, rusqlite};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Three million rows of this size make a database of slightly more than 1 GiB.
const ROW_BYTES: usize = 350;
const CLIENTS: u64 = 1_000;
/// The size of SQLite's page cache. It is so small that even the smallest measured database fills it.
const CACHE_KIB: u64 = 2_000;
const SCHEMA: &str =
    "CREATE TABLE IF NOT EXISTS items (id INTEGER PRIMARY KEY, value BLOB NOT NULL)";

static SNAPSHOTS: AtomicU64 = AtomicU64::new(0);
static DATABASE_NS: AtomicU64 = AtomicU64::new(0);
static BEFORE_OPEN_NS: AtomicU64 = AtomicU64::new(0);

/// What this process has used since it started. All times are CPU times.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// The number of calls of `snapshot`.
    pub(crate) snapshots: u64,
    /// The time inside the database's methods.
    pub(crate) database: Duration,
    /// The time of all threads outside the database's methods.
    pub(crate) library: Duration,
    /// The part of `library` before the database was opened.
    pub(crate) before_open: Duration,
    /// The peak of the resident memory without SQLite's page cache, in KiB.
    pub(crate) peak_kib: u64,
}

impl Usage {
    pub(crate) fn read() -> Result<Self> {
        let database = DATABASE_NS.load(Relaxed);
        let peak_kib = bench_common::read_proc_field("/proc/self/status", "VmHWM:")?;
        Ok(Self {
            snapshots: SNAPSHOTS.load(Relaxed),
            database: Duration::from_nanos(database),
            library: Duration::from_nanos(read_ns(ClockId::ProcessCPUTime) - database),
            before_open: Duration::from_nanos(BEFORE_OPEN_NS.load(Relaxed)),
            peak_kib: peak_kib.saturating_sub(CACHE_KIB),
        })
    }
}

fn read_ns(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Calls `method`, and counts its CPU time as the database's.
fn metered<T>(method: impl FnOnce() -> T) -> T {
    let start = read_ns(ClockId::ThreadCPUTime);
    let result = method();
    DATABASE_NS.fetch_add(read_ns(ClockId::ThreadCPUTime) - start, Relaxed);
    result
}

/// Proposes `count` rows of random bytes, and waits until this node has applied them.
pub(crate) async fn propose_rows(raft: &Addr<RaftActor>, count: u64) -> Result<()> {
    thread_local!(static ROWS: CommandGenerator = CommandGenerator::new(ROW_BYTES, false));
    let clients = (0..CLIENTS).map(async |client| {
        for _ in (client..count).step_by(CLIENTS as usize) {
            let row = ROWS.with(CommandGenerator::next);
            let proposal = Propose::of(&serde_bytes::Bytes::new(&row))?;
            raft.send(proposal).await??;
        }
        anyhow::Ok(())
    });
    // With tokio's cooperative scheduling budget, most clients would be polled without making progress.
    tokio::task::unconstrained(try_join_all(clients)).await?;
    Ok(())
}

pub(crate) struct Rows;

impl Application for Rows {
    type Command = ByteBuf;
    type Response = i64;

    fn apply(db: &Connection, _: Context, row: &ByteBuf) -> Result<i64, Error> {
        let mut insert = db.prepare_cached("INSERT INTO items (value) VALUES (?1)")?;
        Ok(insert.insert([row.as_slice()])?)
    }

    fn setup(db: &Connection) -> rusqlite::Result<()> {
        db.pragma_update(None, "cache_size", -CACHE_KIB.cast_signed())
    }
}

/// See the [module documentation](self).
pub(crate) struct MeteredSqlite(Sqlite<Rows>);

impl DiskStateMachine for MeteredSqlite {
    type Command = ByteBuf;
    type Response = i64;
    type Transaction<'a> = <Sqlite<Rows> as DiskStateMachine>::Transaction<'a>;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        BEFORE_OPEN_NS.store(read_ns(ClockId::ProcessCPUTime), Relaxed);
        metered(|| {
            let machine = Sqlite::open(folder)?;
            // `open` takes no options, so the initial schema is created here.
            Connection::open(folder.join("db"))?.execute_batch(SCHEMA)?;
            Ok(Self(machine))
        })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        metered(|| self.0.records(from))
    }

    fn begin(&mut self, sync: bool) -> Result<Self::Transaction<'_>, Fatal> {
        metered(|| self.0.begin(sync))
    }

    fn apply(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
        row: ByteBuf,
    ) -> Result<Result<i64, ApplyError>, Fatal> {
        metered(|| Sqlite::<Rows>::apply(tx, at, row))
    }

    fn commit(tx: Self::Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        metered(|| Sqlite::<Rows>::commit(tx, record))
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        SNAPSHOTS.fetch_add(1, Relaxed);
        self.0.snapshot()
    }

    fn restore(empty: &Path, version: u32, from: &mut dyn Read) -> Result<(), Fatal> {
        Sqlite::<Rows>::restore(empty, version, from)
    }

    fn snapshot_space(database_bytes: u64) -> u64 {
        Sqlite::<Rows>::snapshot_space(database_bytes)
    }

    fn check_files(&self) -> io::Result<()> {
        self.0.check_files()
    }

    fn first_state(&self, file: &Path) -> Result<SnapshotWriter, Fatal> {
        self.0.first_state(file)
    }

    fn apply_prefix(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
        prefix: &[u8],
        has_command: bool,
    ) -> Result<Result<Vec<u8>, ApplyError>, Fatal> {
        metered(|| Sqlite::<Rows>::apply_prefix(tx, at, prefix, has_command))
    }

    fn set_version(&mut self, version: u32) {
        self.0.set_version(version);
    }
}
