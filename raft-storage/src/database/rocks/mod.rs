//! The RocksDB database. The runs of log entries are in one column family, and the other records in a second one.
//!
//! Invariants:
//! - A change is a single synced batch for both column families.
//! - Runs before the start of the log get no tombstones. Because keys only increase, the table files do not overlap,
//!   and old ones are deleted as a whole.
//! - RocksDB's recovery removes what it cannot read. So an existing database is first opened for reading only.
//! - RocksDB only reads its MANIFEST after [`manifest::check_readable`] has accepted it.
//!
//! RocksDB opens its own files, and does not retry. If it finds no free file descriptor for a new write-ahead log or
//! table file, the store fails.

mod check;
pub(crate) mod exit;
pub(crate) mod failed_open;
mod messages;
mod options;
mod scan;
pub(crate) mod stall;
mod tables;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_core::LogIndex;
use rocksdb::{ColumnFamily, DB, IteratorMode, Options, WriteBatch, WriteOptions};

use super::{
    Change, CheckResult, Database, Item, OpenMode, Records, ScanItem, Written,
    manifest::{self, TornManifest},
};
use crate::{
    OpenError, StorageError,
    folder::{DATABASE, space::max_file_bytes},
    format::run,
    snapshot::random_id,
};
use exit::{ExitGuard, GuardedDb};
use failed_open::open_or_clean_up;
use messages::LastError;
use options::{LOG, STATE};

const BACKGROUND_ERRORS_PROPERTY: &str = "rocksdb.background-errors";
/// The name of the temporary subfolder in which a database with a torn MANIFEST is checked. Do not change the name,
/// because the first release deletes the folder by this name.
const MANIFEST_REPAIR_FOLDER: &str = "judge";
/// How often small table files are merged. Such files appear at each restart, and also while a node often writes
/// records other than log entries.
const MERGE_INTERVAL: Duration = Duration::from_secs(60);

/// An open RocksDB database that holds the log and the node's other records.
pub(crate) struct RocksDb {
    db: GuardedDb<DB>,
    path: PathBuf,
    /// A read-only database shows the data as it was when it was opened.
    is_writable: bool,
    /// The MANIFEST, if a power failure has damaged its end.
    torn_manifest: Option<TornManifest>,
    /// Table files that begin before this index are not merged. These files can be damaged, and merging a damaged file
    /// would make the database fail.
    merge_from: AtomicU64,
    last_error: Arc<LastError>,
}

/// Opens the database of the data folder `dir`, and runs `check` on it. If the end of the MANIFEST is incomplete or
/// damaged, a temporary copy of the database with only the intact part of the MANIFEST is opened and checked instead.
pub(super) fn open_checked<T>(
    dir: &Path,
    purpose: OpenMode,
    check: impl Fn(&dyn Database) -> Result<T, OpenError>,
) -> Result<(Box<dyn Database>, T), OpenError> {
    let path = dir.join(DATABASE);
    let links = match purpose {
        OpenMode::Create | OpenMode::WriteExisting => dir.join(MANIFEST_REPAIR_FOLDER),
        _ => std::env::temp_dir().join(format!("raft-links-{}", random_id()?)),
    };
    manifest::remove_links_dir(&links).map_err(StorageError::io("remove", &links))?;

    let damage = match RocksDb::open(&path, purpose) {
        Ok(db) => {
            let checked = check(&db)?;
            return Ok((Box::new(db), checked));
        }
        Err(error @ StorageError::Damaged { .. }) => error,
        Err(error) => return Err(error.into()),
    };

    let torn_manifest = match TornManifest::find(&path, links)? {
        Some(torn_manifest) if purpose != OpenMode::Create => torn_manifest,
        _ => return Err(damage.into()),
    };

    // Report a failure here as an I/O error: a full disk or too many open files do not mean that the folder is damaged.
    let linked = torn_manifest
        .link_files()
        .map_err(StorageError::io("repair the list of files in", dir))?;
    let opened = RocksDb::open(linked, purpose)
        .map_err(OpenError::from)
        .and_then(|db| Ok((check(&db)?, db)));

    match opened {
        Ok((checked, db)) => {
            let db = RocksDb {
                path,
                torn_manifest: Some(torn_manifest),
                ..db
            };
            Ok((Box::new(db), checked))
        }
        // The database needs files that are only listed in the damaged end of the MANIFEST. Report the damaged MANIFEST
        // instead of this error, whose path may point into the temporary folder.
        Err(OpenError::LogLost { .. } | OpenError::SnapshotMissing { .. }) => Err(damage.into()),
        Err(OpenError::Storage(StorageError::Damaged { .. })) => Err(damage.into()),
        Err(OpenError::Storage(error)) if error.is_corruption() => Err(damage.into()),
        Err(refused) => Err(refused),
    }
}

impl RocksDb {
    /// Opens the database in `path`. While a node writes to it, this can fail, because the node may delete a file that
    /// is about to be read.
    pub(super) fn open(path: &Path, purpose: OpenMode) -> Result<Self, StorageError> {
        if purpose == OpenMode::Create {
            return Self::open_writable(path, true);
        }

        let guard = ExitGuard::acquire();
        let families = options::column_families(&existing_families(path)?, u64::MAX);
        let options = options::read_only_options(purpose == OpenMode::ReadWhileInUse);
        let db = DB::open_cf_descriptors_read_only(&options, path, families, false);
        Self::from_db(path, db, &guard, false)
    }

    /// Opens the database for writing. If `fresh` is set, a missing database is created.
    fn open_writable(path: &Path, fresh: bool) -> Result<Self, StorageError> {
        let guard = ExitGuard::acquire();
        let families = options::column_families(&existing_families(path)?, max_file_bytes(path));
        let last_error = Arc::<LastError>::default();
        let mut options = options::database_options(fresh);
        options.set_info_logger(Arc::clone(&last_error).logger());

        let db = open_or_clean_up(path, || DB::open_cf_descriptors(&options, path, families));
        Ok(Self {
            last_error,
            ..Self::from_db(path, db, &guard, true)?
        })
    }

    fn from_db(
        path: &Path,
        db: Result<DB, rocksdb::Error>,
        guard: &ExitGuard,
        is_writable: bool,
    ) -> Result<Self, StorageError> {
        let db = db.map_err(database_error(path, "be opened"))?;
        Ok(Self {
            db: GuardedDb::new(db, guard),
            path: path.to_owned(),
            is_writable,
            torn_manifest: None,
            merge_from: 0.into(),
            last_error: Arc::default(),
        })
    }

    fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).expect("opened with it")
    }

    /// Adds deletions to the batch for all runs of entries that start at `from` or later.
    fn delete_entries(
        &self,
        batch: &mut WriteBatch,
        from: LogIndex,
        last: LogIndex,
    ) -> Result<(), StorageError> {
        let log = self.family(LOG);
        if from == LogIndex::ZERO {
            batch.delete_range_cf(log, run::key(from), options::upper_bound(last));
            return Ok(());
        }

        // Delete the keys one by one. A truncation affects only a few keys, and a range tombstone would slow down every
        // later read.
        (self as &dyn Database).for_each_run(from, last, |run, _| {
            batch.delete_cf(log, run::key(run.first.index));
            Ok(true)
        })
    }

    fn batch_of(&self, change: &Change) -> Result<WriteBatch, StorageError> {
        let log = self.family(LOG);
        let state = self.family(STATE);

        // Allocate the batch's buffer up front. Otherwise, it would grow step by step, and copy its content each time.
        let mut batch = WriteBatch::with_capacity_bytes(change.size_bytes() + 1024);
        for item in change.items() {
            match item {
                Item::PutRecord { key, value } => batch.put_cf(state, key, value),
                Item::DeleteRecord { key } => batch.delete_cf(state, key),
                Item::PutRun { first, value } => batch.put_cf(log, run::key(first), value),
                Item::DeleteRuns { from, last } => self.delete_entries(&mut batch, from, last)?,
                Item::Unknown => unreachable!("a change has no method that adds one"),
            }
        }
        Ok(batch)
    }
}

impl Database for RocksDb {
    fn path(&self) -> &Path {
        &self.path
    }

    fn records(&self) -> Result<Records, StorageError> {
        self.db
            .iterator_cf(self.family(STATE), IteratorMode::Start)
            .map(|row| row.map(|(key, value)| (key.into(), value.into())))
            .collect::<Result<_, _>>()
            .map_err(database_error(&self.path, "read"))
    }

    fn scan(&self, from: LogIndex, through: LogIndex, each: &mut dyn FnMut(ScanItem<'_>) -> bool) {
        scan::scan(self, from, through, each);
    }

    fn check(&self, first: LogIndex, position: &mut u64) -> CheckResult {
        self.check_next(first, position)
    }

    fn isolate_damage(&self, index: LogIndex) -> LogIndex {
        self.isolate_table(index)
    }

    fn into_writable(self: Box<Self>) -> Result<Box<dyn Database>, StorageError> {
        if self.is_writable {
            return Ok(self);
        }

        if let Some(torn_manifest) = &self.torn_manifest {
            tracing::warn!(
                folder = %self.path.display(),
                "removed an incomplete record, as left by a power loss, from the end of the log store's list of files"
            );
            torn_manifest.truncate()?;
        }

        let path = self.path.clone();
        drop(self);
        Ok(Box::new(Self::open_writable(&path, false)?))
    }

    fn write(&self, change: &mut Change) -> Result<Written, StorageError> {
        if !self.is_writable {
            return Err(StorageError::Closed);
        }

        let failed = database_error(&self.path, "write");
        stall::write_batch(
            &self.db,
            options::write_options(),
            || self.batch_of(change),
            failed,
        )?;
        Ok(Written::default())
    }

    /// Checks whether a flush or a compaction has failed in the background. No other call reports such a failure if
    /// RocksDB retries successfully, or while nothing is written.
    fn check_health(&self) -> Result<(), StorageError> {
        let errors = self
            .db
            .property_int_value(BACKGROUND_ERRORS_PROPERTY)
            .map_err(database_error(&self.path, "report its errors"))?
            .unwrap_or(0);
        if errors == 0 {
            return Ok(());
        }

        // Until RocksDB has recovered, every write returns the cause of the background error.
        let action = "flush or compact in the background";
        let failed = database_error(&self.path, action);
        let empty = || Ok(WriteBatch::default());
        stall::write_batch(&self.db, WriteOptions::default(), empty, failed)?;

        let cause = self.last_error.wait();
        let cause = cause.unwrap_or_else(|| format!("{errors} errors"));
        Err(StorageError::Database {
            action,
            path: self.path.clone(),
            cause: Arc::new(std::io::Error::other(cause)),
        })
    }

    fn drop_before(&self, first: LogIndex) -> Result<(), StorageError> {
        // The run that contains the entry at `first` can start before that entry, and must be kept.
        self.merge_from.fetch_max(first.0, Ordering::Relaxed);
        let kept = match (self as &dyn Database).run_containing(first) {
            Ok(Some((run, _))) => run.first.index,
            Ok(None) => first,
            Err(_) => scan::earliest_run_start(self, first),
        };

        let from = run::key(LogIndex::ZERO);
        let last = run::key(kept.prev());
        self.db
            .delete_file_in_range_cf(self.family(LOG), from, last)
            .map_err(database_error(&self.path, "delete old files"))
    }

    fn maintain(&self, should_continue: &dyn Fn() -> bool) -> Result<Duration, StorageError> {
        self.merge_small_tables(should_continue)?;
        Ok(MERGE_INTERVAL)
    }
}

/// Returns the names of the column families of the database in `path`. This runs before a database is opened, and
/// validates the MANIFEST before RocksDB reads it.
fn existing_families(path: &Path) -> Result<Vec<String>, StorageError> {
    if !path.join("CURRENT").exists() {
        return Ok(Vec::new());
    }

    manifest::check_readable(path)?;
    DB::list_cf(&Options::default(), path).map_err(database_error(path, "be listed"))
}

fn database_error(
    path: &Path,
    action: &'static str,
) -> impl FnOnce(rocksdb::Error) -> StorageError {
    move |cause| StorageError::Database {
        action,
        path: path.to_owned(),
        cause: Arc::new(cause),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_write_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        let rocks = RocksDb::open(dir.path(), OpenMode::Create).unwrap();
        for _ in 0..3 {
            let mut change = Change::new();
            change.put_record(b"key", b"value");
            rocks.write(&mut change).unwrap();
        }

        let stats = rocks.db.property_value("rocksdb.dbstats").unwrap().unwrap();
        assert!(stats.contains("WAL: 3 writes, 3 syncs"), "{stats}");
    }
}
