//! The database of a data folder: either RocksDB or segment files. The rest of the folder is the same for both.
//!
//! A database stores a few records by key. It stores the log as runs of consecutive entries, keyed by their first
//! index. It does not validate the log: those rules are in [`folder::store`](crate::folder::store).
//!
//! Invariants:
//! - A [`Change`] is atomic, and durable when [`Database::write`] returns.
//! - Opening an existing database changes nothing, until [`Database::into_writable`] is called.

mod change;
#[cfg(any(feature = "rocksdb", feature = "fuzzing"))]
#[cfg_attr(not(feature = "rocksdb"), allow(dead_code))]
pub(crate) mod manifest;
#[cfg(feature = "rocksdb")]
pub(crate) mod rocks;
pub(crate) mod segments;

use std::{collections::BTreeMap, fmt, path::Path, str::FromStr, time::Duration};

use bytes::Bytes;
use raft_core::LogIndex;

use crate::{
    Damage, OpenError, StorageError, StoredItem,
    folder::{DATABASE, exists, mark::MarkRecord},
    format::run::Run,
};
pub(crate) use change::{Change, Item};
use segments::{FrameId, Segments};

/// How a data folder stores the log. Both stores give the same guarantees, and the nodes of a cluster can use different
/// ones.
///
/// The default is RocksDB if the feature `rocksdb` is enabled, and segments otherwise. The names for parsing and
/// display are `rocksdb` and `segments`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StoreKind {
    /// A RocksDB database. It needs the feature `rocksdb`, and a C++ compiler to build it.
    #[cfg_attr(feature = "rocksdb", default)]
    RocksDb,
    /// Files to which the log is appended. This store is written in Rust, and is part of every build.
    #[cfg_attr(not(feature = "rocksdb"), default)]
    Segments,
}

impl StoreKind {
    /// Fails if this build does not include this kind of store. `dir` is the data folder named in the error.
    pub(crate) fn check_available(self, dir: &Path) -> Result<(), OpenError> {
        if self == Self::RocksDb && cfg!(not(feature = "rocksdb")) {
            let dir = dir.to_owned();
            return Err(OpenError::NoRocksDb { dir });
        }
        Ok(())
    }

    /// Returns whether the data folder `dir` contains a database of this kind.
    pub(crate) fn exists_in(self, dir: &Path) -> Result<bool, StorageError> {
        let database = dir.join(DATABASE);
        match self {
            Self::RocksDb => {
                // RocksDB creates this file last.
                let current = database.join("CURRENT");
                exists(&current).map_err(StorageError::io("access", &current))
            }
            Self::Segments => segments::has_segments(&database),
        }
    }
}

impl fmt::Display for StoreKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::RocksDb => "rocksdb",
            Self::Segments => "segments",
        })
    }
}

impl FromStr for StoreKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_named = |kind: &Self| kind.to_string().eq_ignore_ascii_case(text);
        let kind = [Self::RocksDb, Self::Segments].into_iter().find(is_named);
        kind.ok_or_else(|| format!("{text:?} is not a store: use rocksdb or segments"))
    }
}

/// The values of the records, by their keys.
pub(crate) type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// A part of the log, as returned by a scan.
pub(crate) enum LogPart<'v> {
    /// A run of entries with a valid header and checksum, and its encoded bytes.
    Run(Run, &'v [u8]),
    /// A damaged value. The error contains its position.
    Damaged(StorageError),
    /// A range of the log that the database cannot read.
    Unreadable {
        /// The first entry of the range.
        from: LogIndex,
        /// The last index of the range, or `None` if nothing after the range can be read.
        through: Option<LogIndex>,
        /// The error of the failed read.
        cause: StorageError,
    },
}

/// The result of a write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Written {
    /// The frame that was written, to be recorded in the mark file. Always zero for RocksDB.
    pub(crate) frame: FrameId,
    /// Whether [`Database::maintain`] has work to do.
    pub(crate) needs_maintenance: bool,
}

/// An open database. One thread writes it, one maintains it, and any number read it.
pub(crate) trait Database: Send + Sync {
    /// Returns the folder of the database.
    fn path(&self) -> &Path;

    /// Returns the damage that was found when the database was opened. The data after the damage can still be read.
    fn damage(&self) -> &[StorageError] {
        &[]
    }

    /// Returns all records.
    fn records(&self) -> Result<Records, StorageError>;

    /// Calls `each` with the parts of the log between `from` and `through`, until `each` returns false. The first and
    /// the last run can also contain entries outside this range. The scan sees the log as it was at a single moment,
    /// but may end early if the log is truncated in the meantime.
    fn scan(&self, from: LogIndex, through: LogIndex, each: &mut dyn FnMut(LogPart<'_>) -> bool);

    /// Makes new segments smaller than usual, for tests.
    fn limit_segments(&mut self, _max_bytes: u64) {}

    /// Syncs the data that was read when the database was opened, and removes the remains of an interrupted write. The
    /// folder must be locked.
    fn into_writable(self: Box<Self>) -> Result<Box<dyn Database>, StorageError>;

    /// Writes the change atomically, and returns once it is synced. Do not call this again after an error.
    fn write(&self, change: &mut Change) -> Result<Written, StorageError>;

    /// Reports failures that no write would notice.
    fn check(&self) -> Result<(), StorageError>;

    /// Deletes the files that only contain runs of entries that end before `first`. This need not be durable: the runs
    /// are already unreachable, and after a crash, the next call frees them.
    fn drop_before(&self, first: LogIndex) -> Result<(), StorageError>;

    /// Does background work until `should_continue` returns false. Returns the delay until the next call.
    fn maintain(&self, should_continue: &dyn Fn() -> bool) -> Result<Duration, StorageError>;
}

impl dyn Database + '_ {
    pub(crate) fn damaged(&self, item: StoredItem, damage: Damage) -> StorageError {
        let path = self.path().to_owned();
        StorageError::Damaged { path, item, damage }
    }

    /// Like [`Database::scan`], but ends with the first error.
    pub(crate) fn runs(
        &self,
        from: LogIndex,
        through: LogIndex,
        mut each: impl FnMut(Run, &[u8]) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        let mut should_continue = Ok(true);
        self.scan(from, through, &mut |part| {
            should_continue = match part {
                LogPart::Run(run, value) => each(run, value),
                LogPart::Damaged(cause) | LogPart::Unreadable { cause, .. } => Err(cause),
            };
            matches!(should_continue, Ok(true))
        });
        should_continue.map(drop)
    }

    /// Returns the run that contains the entry at `index`, and its value.
    pub(crate) fn run_containing(
        &self,
        index: LogIndex,
    ) -> Result<Option<(Run, Bytes)>, StorageError> {
        let mut found = None;
        self.runs(index, index, |run, value| {
            found = Some((run, Bytes::copy_from_slice(value)));
            Ok(false)
        })?;
        Ok(found)
    }

    /// Returns a function for `map_err` that adds the position of `run` to a [`Damage`].
    pub(crate) fn damaged_run(&self, run: Run) -> impl Fn(Damage) -> StorageError {
        move |damage| self.damaged(StoredItem::Run(run.first.index), damage)
    }
}

/// The reason for opening a database, which determines the access mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// For writing. The database is created if it is missing or incomplete.
    Create,
    /// For writing an existing database.
    Start,
    /// For reading, while no node uses the database.
    Read,
    /// For reading, while a node may write to the database. All files are opened up front, so that they stay readable
    /// if the node deletes them.
    ReadInUse,
}

impl Purpose {
    /// Returns the `Purpose` to use for reading the data folder `dir` without locking it.
    pub(crate) fn for_reading(dir: &Path) -> Self {
        match crate::folder::is_in_use(dir) {
            true => Self::ReadInUse,
            false => Self::Read,
        }
    }
}

/// Opens the database of the data folder `dir`, even if the database is damaged. `mark` is the folder's mark record.
pub(crate) fn open(
    dir: &Path,
    mark: &MarkRecord,
    purpose: Purpose,
) -> Result<Box<dyn Database>, OpenError> {
    mark.store.check_available(dir)?;
    let path = dir.join(DATABASE);
    Ok(match mark.store {
        #[cfg(feature = "rocksdb")]
        StoreKind::RocksDb => Box::new(rocks::RocksDb::open(&path, purpose)?),
        _ => Box::new(Segments::open(&path, mark, purpose)?),
    })
}

/// Like [`open`], but fails if the database is damaged, or if `check` fails.
pub(crate) fn open_checked<T>(
    dir: &Path,
    mark: &MarkRecord,
    purpose: Purpose,
    check: impl Fn(&dyn Database) -> Result<T, OpenError>,
) -> Result<(Box<dyn Database>, T), OpenError> {
    #[cfg(feature = "rocksdb")]
    if mark.store == StoreKind::RocksDb {
        return rocks::open_checked(dir, purpose, check);
    }
    let db = open(dir, mark, purpose)?;
    if let Some(damage) = db.damage().first() {
        return Err(damage.clone().into());
    }
    let checked = check(&*db)?;
    Ok((db, checked))
}
