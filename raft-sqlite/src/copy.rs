//! Copies of the database as ordinary SQLite files: snapshots, backups and first states.
//!
//! Invariant: a copy is made by SQLite, so it includes the WAL, and is checked for damage before anything uses it.
//! It has [checksums](checksum) if its original has them, except for a first state.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use raft_actor::{BackgroundSync, Damage, Fatal, SqliteLeftover};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, ErrorCode, OpenFlags};
use tempfile::NamedTempFile;

use crate::pool::Pool;
use crate::stack::OwnedConnection;
use crate::{
    Error, Migration, checksum, damage, ffi, guard, migration, risks, rules, schema, stack,
};

pub(crate) type Setup = fn(&Connection) -> rusqlite::Result<()>;

const FILE_HEADER: &[u8; 16] = b"SQLite format 3\0";
const PAGES_PER_STEP: i32 = 256;
/// With the 8 KiB of [`io::copy`], the system calls would take longer than the copying.
const BUFFER_BYTES: usize = 256 << 10;

/// Makes a connection keep seeing the current state.
pub(crate) fn pin(db: OwnedConnection) -> rusqlite::Result<OwnedConnection> {
    stack::run(|| db.execute_batch("BEGIN; SELECT 1 FROM sqlite_schema LIMIT 0"))?;
    Ok(db)
}

/// A temporary file with all pages of a database.
struct Copy {
    /// The connection is declared first, so that it is closed before the file is deleted.
    db: OwnedConnection,
    file: NamedTempFile,
    has_checksums: bool,
    /// Whether a page had a wrong checksum, which it keeps in the copy.
    has_damaged_page: bool,
    has_passed_check: bool,
}

impl Copy {
    /// Copies the database of `pinned`. With checksums, that connection must not be used again.
    fn new(pinned: &Connection, folder: &Path, has_checksums: bool) -> Result<Self, Fatal> {
        let file = NamedTempFile::new_in(folder)?;
        let checks = ffi::Checks {
            has_checksums,
            frames: None,
        };
        let mut db = ffi::open_as(file.path(), OpenFlags::SQLITE_OPEN_READ_WRITE, checks)?;
        // With exclusive locking, SQLite creates no further files, even if the source uses a WAL.
        db.execute_batch(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF",
        )?;

        let page_bytes: u32 = pinned.pragma_query_value(None, "page_size", |row| row.get(0))?;
        let step_bytes = u64::from(page_bytes) * u64::from(PAGES_PER_STEP.cast_unsigned());
        let mut sync = BackgroundSync::default();
        let after_step = || sync.record_written(file.as_file(), step_bytes);

        // Only the check of the copy shows whether a damaged page is in use.
        let copy = || copy_pages(pinned, &mut db, after_step);
        let (copied, has_damaged_page) = if has_checksums {
            ffi::copy_damaged_pages(copy)
        } else {
            (copy(), false)
        };
        copied?;
        sync.finish()?;

        // The copied pages say that the file uses a WAL. A connection must read the file before it can change the
        // journal mode. The check must then read each page from the file, and not from the cache.
        db.execute_batch(
            "SELECT 1 FROM sqlite_schema LIMIT 0; PRAGMA journal_mode = OFF; PRAGMA shrink_memory",
        )?;
        Ok(Self {
            db,
            file,
            has_checksums,
            has_damaged_page,
            has_passed_check: false,
        })
    }

    /// Copies the database of a node.
    fn of_node(pinned: OwnedConnection, pool: &Pool, folder: &Path) -> Result<Self, Fatal> {
        Self::new(&pinned, folder, pool.has_checksums)
    }

    /// Checks the copy. Returns the error for any damage that it has, and fails if the check cannot run.
    fn find_damage(&mut self, setup: Setup) -> Result<Option<Fatal>, Fatal> {
        setup(&self.db)?;
        match damage::check(&self.db).map_err(damage::classify) {
            Ok(()) => {
                self.has_passed_check = true;
                Ok(None)
            }
            Err(finding) if Damage::of(&*finding).is_some() => Ok(Some(finding)),
            Err(error) => Err(error),
        }
    }

    /// Removes what belongs to one cluster, and closes the copy.
    fn without_cluster_data(self) -> Result<NamedTempFile, Fatal> {
        let sql = "PRAGMA secure_delete = ON; DROP TABLE IF EXISTS raft_records; DROP TABLE IF EXISTS raft_meta";
        self.db.execute_batch(sql)?;
        self.close()
    }

    fn close(self) -> Result<NamedTempFile, Fatal> {
        self.db.close()?;

        if !self.has_checksums {
            checksum::mark_as_absent(self.file.as_file())?;
        } else if self.has_damaged_page && self.has_passed_check {
            // The damaged pages are not in use, so their content means nothing.
            checksum::write_all(self.file.as_file(), || Ok(()))?;
        }
        Ok(self.file)
    }
}

/// Replaces all pages of `to` in one transaction, and calls `between_steps` after every [`PAGES_PER_STEP`] pages.
pub(crate) fn copy_pages(
    from: &Connection,
    to: &mut Connection,
    mut between_steps: impl FnMut() -> io::Result<()>,
) -> Result<(), Fatal> {
    let backup = Backup::new(from, to)?;
    loop {
        match backup.step(PAGES_PER_STEP)? {
            StepResult::Done => return Ok(()),
            StepResult::More => between_steps()?,
            _ => return Err("the database is locked".into()),
        }
    }
}

/// Writes a copy. If the copy is damaged, this writes it completely and then reports the damage, so that the node can
/// still use the snapshot if no node is intact.
pub(crate) fn write_snapshot(
    pinned: OwnedConnection,
    pool: &Pool,
    to: &mut dyn Write,
) -> io::Result<()> {
    let checked = Copy::of_node(pinned, pool, &pool.temporary_folder).and_then(|mut copy| {
        let finding = copy.find_damage(pool.setup)?;
        // The receiver does not need the records, and no check would find a changed byte in them. After a finding, the
        // copy stays unchanged, because a write could add to the damage.
        if finding.is_none() {
            copy.db.execute_batch("DELETE FROM raft_records")?;
        }
        Ok((copy.close()?, finding))
    });
    let (file, finding) = checked.map_err(|error| io::Error::other(damage::classify(error)))?;

    io::copy(
        &mut BufReader::with_capacity(BUFFER_BYTES, file.reopen()?),
        to,
    )?;
    match finding {
        Some(finding) => Err(io::Error::other(finding)),
        None => Ok(()),
    }
}

/// Returns a checked copy of the database, without what belongs to its cluster.
pub(crate) fn prepare_export(pool: &Pool) -> Result<NamedTempFile, Fatal> {
    let mut copy = Copy::of_node(pool.connect_pinned()?, pool, &pool.temporary_folder)?;
    if let Some(finding) = copy.find_damage(pool.setup)? {
        return Err(finding);
    }
    copy.without_cluster_data()
}

pub(crate) fn restore(file: &Path, from: &mut dyn Read) -> Result<(), Fatal> {
    let mut header = [0; FILE_HEADER.len()];
    if from.read_exact(&mut header).is_err() || header != *FILE_HEADER {
        return Err("it is not a SQLite database".into());
    }

    io::copy(
        &mut header.as_slice().chain(from),
        &mut File::create_new(file)?,
    )?;

    // A snapshot of an earlier version has no checksums, whatever its reserved bytes contain.
    if rules::are_at_least(rules::VERSION_4) && checksum::is_in_snapshot(&File::open(file)?)? {
        checksum::turn_on(file)?;
    }

    // SQLite compares the length of the file with its header when it reads the schema.
    let db = ffi::open(file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    Ok(db.execute_batch("SELECT 1 FROM sqlite_schema LIMIT 0")?)
}

/// Writes a backup of the current state, unless the database is damaged and `tolerates_damage` is false.
pub(crate) fn write_backup(
    pool: &Pool,
    file: &Path,
    tolerates_damage: bool,
) -> Result<(), BackupError> {
    let mut is_damaged = false;
    let mut report = |error: &Fatal| {
        if pool.record_damage(Damage::of(&**error), error) {
            is_damaged = true;
        }
    };

    let written = write_new_file(file, |folder| {
        let (finding, copy) = pool
            .connect_pinned()
            .map_err(Fatal::from)
            .and_then(|pinned| Copy::of_node(pinned, pool, folder))
            .and_then(|mut copy| Ok((copy.find_damage(pool.setup)?, copy)))
            .map_err(damage::classify)
            .inspect_err(&mut report)?;
        let Some(finding) = finding else {
            return copy.without_cluster_data();
        };

        report(&finding);
        if !tolerates_damage {
            return Err(finding);
        }

        let file = file.display();
        tracing::warn!(
            "the backup {file} contains damage, because no intact node is known: {finding}"
        );
        copy.close()
    });

    written.map_err(|error| BackupError { error, is_damaged })
}

pub(crate) struct BackupError {
    pub(crate) error: Error,
    pub(crate) is_damaged: bool,
}

/// Creates `file` completely and durably, or not at all.
fn write_new_file(
    file: &Path,
    write: impl FnOnce(&Path) -> Result<NamedTempFile, Fatal>,
) -> Result<(), Error> {
    let create = || -> Result<(), Fatal> {
        let file = std::path::absolute(file)?;
        let folder = match file.parent() {
            Some(folder) if !file.exists() => folder,
            _ => return Err("it already exists: choose a new name".into()),
        };
        SqliteLeftover::check(&file)?;

        fs::create_dir_all(folder)?;
        let temporary = write(folder)?;
        temporary.as_file().sync_all()?;
        temporary
            .persist_noclobber(&file)
            .map_err(io::Error::from)?;

        // Windows cannot open a folder as a file.
        if let Ok(folder) = File::open(folder) {
            folder.sync_all()?;
        }
        Ok(())
    };
    create().map_err(|error| Error::file(file, error))
}

/// Copies an existing database to a new `file` for `Config::first_state`, and notes in the copy that the database
/// already has the migrations in `applied`, which can be empty. If the program has no migrations, or a known tool has
/// recorded them, `Config::first_state` can name the database itself.
///
/// # Errors
/// The database cannot be read, is damaged or cannot be replicated, or `file` cannot be written. `file` must not exist,
/// and neither must a WAL or a journal for it.
pub fn write_first_state(
    database: impl AsRef<Path>,
    file: impl AsRef<Path>,
    applied: &[Migration],
) -> Result<(), Error> {
    let database = database.as_ref();
    write_new_file(file.as_ref(), |folder| {
        stack::run(|| prepare_first_state(database, None, folder, Some(applied)))
            .map_err(|error| format!("cannot copy {}: {error}", database.display()).into())
    })
}

/// Copies an existing database into `folder`, and checks that it can be replicated. The indexes can only be checked
/// with the application's `setup`. `applied` is `None` unless the program has said which migrations the database has.
pub(crate) fn prepare_first_state(
    database: &Path,
    setup: Option<Setup>,
    folder: &Path,
    applied: Option<&[Migration]>,
) -> Result<NamedTempFile, Fatal> {
    // Every page size is a multiple of 512. SQLite would accept an empty file, and fill an incomplete page with zeros.
    let len = fs::metadata(database)?.len();
    if len == 0 || !len.is_multiple_of(512) {
        return Err("it is empty, truncated or not a SQLite database".into());
    }

    let checked = copy_existing(database, folder).and_then(|mut copy| {
        match setup {
            // All nodes get this file, so an index that does not match its table would stop all of them.
            Some(setup) => {
                if let Some(finding) = copy.find_damage(setup)? {
                    return Err(finding);
                }
            }
            None => damage::check_pages(&copy.db)?,
        }
        Ok(copy)
    });
    // This is not the node's own database, so the error must not have the type that reports damage.
    let copy = checked.map_err(|error| match damage::classify(error) {
        error if Damage::of(&*error).is_none() => error,
        error => format!("it is truncated, damaged or not a SQLite database: {error}").into(),
    })?;

    let db = &copy.db;
    let page_size: u32 = db.query_row("PRAGMA page_size", [], |row| row.get(0))?;
    if !len.is_multiple_of(page_size.into()) {
        return Err("it is truncated".into());
    }

    for table in schema::tables(db)? {
        let sql = format!(
            "SELECT 1 FROM {} WHERE _rowid_ = {}",
            schema::quote(&table),
            i64::MAX
        );
        // The statement is not valid for a table without rowids.
        if let Ok(mut select) = db.prepare(&sql)
            && select.exists([])?
        {
            return Err(format!("in the table {table}, {}", guard::HIGHEST_ROWID).into());
        }
    }

    schema::check_no_automerge(db)?;
    risks::delete_samples(db)?;

    match applied {
        Some(applied) => record_applied(db, applied)?,
        None => migration::mark_if_unknown(db)?,
    }
    copy.without_cluster_data()
}

fn record_applied(db: &Connection, applied: &[Migration]) -> rusqlite::Result<()> {
    db.execute_batch(&format!(
        "DROP TABLE IF EXISTS {}",
        migration::UNKNOWN_MIGRATIONS
    ))?;
    if !applied.is_empty() {
        db.execute_batch("DROP TABLE IF EXISTS raft_migrations")?;
    }

    migration::create_table(db)?;
    applied
        .iter()
        .try_for_each(|migration| migration::record(db, &migration.proposed(true)))
}

fn copy_existing(database: &Path, folder: &Path) -> Result<Copy, Fatal> {
    let error = match ffi::open(database, OpenFlags::SQLITE_OPEN_READ_ONLY).and_then(pin) {
        Ok(pinned) => return Copy::new(&pinned, folder, false),
        Err(error) => error,
    };
    if !matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::ReadOnly | ErrorCode::CannotOpen)
    ) {
        return Err(error.into());
    }

    // SQLite must write to recover a WAL or a journal. If SQLite cannot write, for example on a read-only volume, it
    // works on copies of the files.
    let database = fs::canonicalize(database)?;
    let scratch = tempfile::tempdir_in(folder)?;
    for suffix in ["", "-wal", "-journal"] {
        let mut from = database.clone().into_os_string();
        from.push(suffix);
        if Path::new(&from).try_exists()? {
            let to = scratch.path().join(format!("db{suffix}"));
            io::copy(&mut File::open(from)?, &mut File::create(to)?)?;
        }
    }

    let db = ffi::open(
        &scratch.path().join("db"),
        OpenFlags::SQLITE_OPEN_READ_WRITE,
    )?;
    Copy::new(&db, folder, false)
}
