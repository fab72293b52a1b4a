//! A state machine that appends each command to a SQLite table, and records what the database's methods cost.
//!
//! The counters belong to the process, which runs only one such node.

use std::io::Read;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use actix::Addr;
use anyhow::Result;
use examples::sqlite::{Application, Sqlite};
use futures_util::future::try_join_all;
use processes::CommandGenerator;
use raft_actor::{
    ApplyError, DiskStateMachine, EntryContext, Fatal, Propose, RaftActor, Record, SnapshotWriter,
};
use rusqlite::{Connection, Transaction};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Three million rows of this size make a database of slightly more than 1 GiB.
const ROW_BYTES: usize = 350;
const CLIENTS: u64 = 1_000;
/// The size of SQLite's page cache. It is the default, and [`Rows::SCHEMA`] sets it.
const CACHE_KIB: u64 = 2_000;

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

struct Rows;

impl Application for Rows {
    type Command = ByteBuf;
    type Response = i64;

    const SCHEMA: &'static str = "PRAGMA cache_size = -2000;
        CREATE TABLE IF NOT EXISTS items (id INTEGER PRIMARY KEY, value BLOB NOT NULL)";

    fn apply(
        db: &Connection,
        _: EntryContext,
        row: ByteBuf,
    ) -> Result<Result<i64, ApplyError>, Fatal> {
        let mut insert = db.prepare_cached("INSERT INTO items (value) VALUES (?1)")?;
        Ok(Ok(insert.insert([row.as_slice()])?))
    }
}

/// See the [module documentation](self).
pub(crate) struct MeteredSqlite(Sqlite<Rows>);

impl DiskStateMachine for MeteredSqlite {
    type Command = ByteBuf;
    type Response = i64;
    type Transaction<'a> = Transaction<'a>;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        BEFORE_OPEN_NS.store(read_ns(ClockId::ProcessCPUTime), Relaxed);
        metered(|| Sqlite::open(folder)).map(Self)
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        metered(|| self.0.records(from))
    }

    fn begin(&mut self, sync: bool) -> Result<Transaction<'_>, Fatal> {
        metered(|| self.0.begin(sync))
    }

    fn apply(
        tx: &mut Transaction<'_>,
        at: EntryContext,
        row: ByteBuf,
    ) -> Result<Result<i64, ApplyError>, Fatal> {
        metered(|| Sqlite::<Rows>::apply(tx, at, row))
    }

    fn commit(tx: Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        metered(|| Sqlite::<Rows>::commit(tx, record))
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        SNAPSHOTS.fetch_add(1, Relaxed);
        self.0.snapshot()
    }

    fn restore(empty: &Path, version: u32, from: &mut dyn Read) -> Result<(), Fatal> {
        Sqlite::<Rows>::restore(empty, version, from)
    }
}
