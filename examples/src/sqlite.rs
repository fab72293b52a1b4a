//! SQLite as a state machine. Copy this file unchanged, and implement [`Application`]; `bin/bank.rs` shows how.
//!
//! It needs the crates `raft-actor`, `rusqlite` (with the features `backup` and `cache`), `serde` and `tempfile`.
//!
//! - The database is the file `db` in the node's state folder. The table `raft_records` belongs to the library.
//! - In WAL mode, a power cut loses only the newest transactions, and readers do not delay the writer.
//! - Each command runs in a savepoint, so a refusal changes nothing.
//! - A snapshot is a database file. Each has its own temporary copy, because its writer can outlive the machine.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use raft_actor::{
    ApplyError, DiskStateMachine, EntryContext, Fatal, Record, SnapshotWriter, damaged_database,
};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags, Transaction};
use serde::Serialize;
use serde::de::DeserializeOwned;

const DATABASE: &str = "db";
/// The folder for the copies that snapshots need.
const COPIES: &str = "copies";

/// `fullfsync` is for macOS. The size limit shrinks the WAL after a long query has made it grow.
const SETUP: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON;
    PRAGMA journal_size_limit = 67108864;
    PRAGMA wal_autocheckpoint = 4000;
    PRAGMA cache_size = -32768;
    CREATE TABLE IF NOT EXISTS raft_records (key INTEGER PRIMARY KEY, value BLOB NOT NULL);";

/// The tables and commands of an application. Its methods run inside a transaction, which they must not end.
///
/// They must be deterministic: do not use `random()`, the time of day, or the order of rows without `ORDER BY`.
///
/// Commands share a transaction. So the schema must have no deferred constraint, `ON CONFLICT ROLLBACK` or
/// `RAISE(ROLLBACK)`: a command that triggers one would stop every node.
pub trait Application: 'static {
    /// The commands that clients propose.
    type Command: Serialize + DeserializeOwned;
    /// The response to a command.
    type Response: Serialize + DeserializeOwned;

    /// Statements that run whenever the database is opened, such as `CREATE TABLE IF NOT EXISTS`. They must not change
    /// rows. Change existing tables in [`version_changed`](Self::version_changed).
    const SCHEMA: &'static str;

    /// Applies a command. The inner error refuses it, and undoes its changes.
    ///
    /// # Errors
    /// The outer error stops this node. A violated constraint would stop every node, so turn it into a refusal.
    fn apply(
        db: &Connection,
        at: EntryContext,
        command: Self::Command,
    ) -> Result<Result<Self::Response, ApplyError>, Fatal>;

    /// Returns the log time of the next timer.
    ///
    /// # Errors
    /// An error stops this node.
    fn next_deadline(_db: &Connection) -> Result<Option<u64>, Fatal> {
        Ok(None)
    }

    /// Handles the timers that are due.
    ///
    /// # Errors
    /// An error stops this node.
    fn on_deadline(_db: &Connection, _at: EntryContext) -> Result<(), Fatal> {
        Ok(())
    }

    /// Returns the highest version that this program supports.
    #[must_use]
    fn supported_version() -> u32 {
        0
    }

    /// Called when the cluster switches versions, but not at a restart. Store the version if you need it.
    ///
    /// # Errors
    /// An error stops this node.
    fn version_changed(_db: &Connection, _from: u32, _to: u32) -> Result<(), Fatal> {
        Ok(())
    }
}

/// The state machine of the application `A`. Start a node with `OnDisk::<Sqlite<A>>::new()`.
#[derive(Debug)]
pub struct Sqlite<A> {
    db: Connection,
    folder: PathBuf,
    /// Whether SQLite currently syncs each commit.
    syncs: bool,
    application: PhantomData<fn() -> A>,
}

impl<A> Sqlite<A> {
    /// Returns the connection, for short queries inside a read. Never write with it.
    pub fn connection(&self) -> &Connection {
        &self.db
    }

    /// Returns a read-only connection that keeps seeing the current state, for a long query on another thread. The WAL
    /// grows until it is dropped.
    ///
    /// # Errors
    /// The error of SQLite.
    pub fn pin(&self) -> rusqlite::Result<Connection> {
        open_pinned(&self.folder.join(DATABASE))
    }
}

impl<A: Application> DiskStateMachine for Sqlite<A> {
    type Command = A::Command;
    type Response = A::Response;
    type Transaction<'a> = Transaction<'a>;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        let copies = folder.join(COPIES);
        // If a copy cannot be deleted now, the next start tries again.
        let _ = fs::remove_dir_all(&copies);
        fs::create_dir_all(&copies)?;
        let db = Connection::open(folder.join(DATABASE))?;
        db.set_prepared_statement_cache_capacity(128);
        db.execute_batch(SETUP)?;
        db.execute_batch(A::SCHEMA)?;
        Ok(Self {
            db,
            folder: folder.into(),
            syncs: true,
            application: PhantomData,
        })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        let sql = "SELECT value FROM raft_records WHERE key >= ?1 ORDER BY key LIMIT 16";
        let mut select = self.db.prepare_cached(sql)?;
        let values = select.query_map([i64::try_from(from)?], |row| row.get(0))?;
        Ok(values.collect::<Result<_, _>>()?)
    }

    fn begin(&mut self, sync: bool) -> Result<Transaction<'_>, Fatal> {
        if sync != self.syncs {
            let level = if sync { "FULL" } else { "NORMAL" };
            self.db.pragma_update(None, "synchronous", level)?;
            self.syncs = sync;
        }
        Ok(self.db.transaction()?)
    }

    fn apply(
        tx: &mut Transaction<'_>,
        at: EntryContext,
        command: A::Command,
    ) -> Result<Result<A::Response, ApplyError>, Fatal> {
        // `Transaction::savepoint` would compile these statements for each command.
        tx.prepare_cached("SAVEPOINT raft_command")?.execute([])?;
        let outcome = A::apply(tx, at, command)?;
        if outcome.is_err() {
            tx.prepare_cached("ROLLBACK TO raft_command")?.execute([])?;
        }
        tx.prepare_cached("RELEASE raft_command")?.execute([])?;
        Ok(outcome)
    }

    fn commit(tx: Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        tx.prepare_cached("INSERT OR REPLACE INTO raft_records VALUES (?1, ?2)")?
            .execute((i64::try_from(record.key)?, &record.value))?;
        for key in &record.obsolete {
            tx.prepare_cached("DELETE FROM raft_records WHERE key = ?1")?
                .execute([i64::try_from(*key)?])?;
        }
        Ok(tx.commit()?)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        let (pinned, copies) = (self.pin()?, self.folder.join(COPIES));
        Ok(Box::new(move |to| write_copy(pinned, &copies, to)))
    }

    fn check_files(&self) -> io::Result<()> {
        for file in ["db", "db-wal"].map(|name| self.folder.join(name)) {
            if !file.try_exists()? {
                return Err(damaged_database(format!("{} was deleted", file.display())));
            }
        }
        Ok(())
    }

    fn restore(empty: &Path, _version: u32, from: &mut dyn Read) -> Result<(), Fatal> {
        match io::copy(from, &mut File::create_new(empty.join(DATABASE))?)? {
            0 => Err("the file is empty".into()),
            _ => Ok(()),
        }
    }

    fn next_deadline(tx: &mut Transaction<'_>) -> Result<Option<u64>, Fatal> {
        A::next_deadline(tx)
    }

    fn on_deadline(tx: &mut Transaction<'_>, at: EntryContext) -> Result<(), Fatal> {
        A::on_deadline(tx, at)
    }

    fn supported_version() -> u32 {
        A::supported_version()
    }

    fn version_changed(tx: &mut Transaction<'_>, from: u32, to: u32) -> Result<(), Fatal> {
        A::version_changed(tx, from, to)
    }
}

/// Copies an existing database, with the transactions in its WAL, to a new `file` for `Config::first_state`. The copy
/// has no records, even if the database comes from a node.
///
/// # Errors
/// The database cannot be read, or `file` exists or cannot be written.
pub fn write_first_state(database: &Path, file: &Path) -> Result<(), Fatal> {
    let pinned = open_pinned(database)?;
    let folder = file.parent().ok_or("the file has no name")?;
    let temporary = tempfile::NamedTempFile::new_in(folder)?;
    let copy = copy_to(&pinned, temporary.path())?;
    copy.execute_batch("DROP TABLE IF EXISTS raft_records")?;
    copy.close().map_err(|(_, error)| error)?;
    temporary.as_file().sync_all()?;
    temporary.persist_noclobber(file).map_err(io::Error::from)?;
    Ok(())
}

fn open_pinned(database: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let db = Connection::open_with_flags(database, flags)?;
    db.execute_batch("BEGIN")?;
    // `BEGIN` alone pins nothing: a transaction sees the state at its first read.
    db.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    Ok(db)
}

fn write_copy(pinned: Connection, copies: &Path, to: &mut dyn Write) -> io::Result<()> {
    // Dropping the folder deletes it, also after an error.
    let folder = tempfile::tempdir_in(copies)?;
    let file = folder.path().join(DATABASE);
    let copy = copy_to(&pinned, &file).map_err(io::Error::other)?;
    drop(pinned);
    match copy.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0)) {
        Ok(result) if result == "ok" => drop(copy),
        Ok(problem) => return Err(damaged_database(problem)),
        Err(error) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::DatabaseCorrupt) => {
            return Err(damaged_database(error));
        }
        Err(error) => return Err(io::Error::other(error)),
    }
    io::copy(&mut File::open(file)?, to)?;
    Ok(())
}

/// Copies all pages to `file`, without syncing it, and returns the connection to the copy.
fn copy_to(pinned: &Connection, file: &Path) -> Result<Connection, Fatal> {
    let mut copy = Connection::open(file)?;
    copy.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
    let step = Backup::new(pinned, &mut copy)?.step(-1)?;
    match step {
        StepResult::Done => Ok(copy),
        _ => Err("the database is locked".into()),
    }
}
