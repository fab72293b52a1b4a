//! The database of a data folder: either RocksDB or segment files. The rest of the folder is the same for both,
//! so the checks, the snapshots and the offline tools exist only once.
//!
//! A database stores a few records by key. It stores the log as runs of consecutive entries, keyed by their first
//! index. It does not validate the log: those rules are in [`folder::store`](crate::folder::store).
//!
//! Invariants:
//! - A [`Change`] is atomic, and durable when [`Database::write`] returns.
//! - Opening an existing database changes nothing, until [`Database::into_writable`] is called.
//! - RocksDB is only opened for writing if its syncs reach the medium.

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
    platform::rocksdb_syncs_fully,
};
pub(crate) use change::{Change, Item};
use segments::{FrameId, SegmentDatabase};

/// How a data folder stores the log. Both stores give the same guarantees, and the nodes of a cluster can use different
/// ones.
///
/// The default is RocksDB if the feature `rocksdb` is enabled, and segments otherwise. On Apple systems, the default is
/// RocksDB only if it was also [compiled to sync fully](OpenError::RocksDbCannotSync). The names for parsing and
/// display are `rocksdb` and `segments`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StoreKind {
    /// A RocksDB database. It needs the feature `rocksdb`, and a C++ compiler to build it.
    RocksDb,
    /// Files to which the log is appended. This store is written in Rust, and is part of every build.
    Segments,
}

impl Default for StoreKind {
    fn default() -> Self {
        if cfg!(feature = "rocksdb") && rocksdb_syncs_fully() {
            Self::RocksDb
        } else {
            Self::Segments
        }
    }
}

impl StoreKind {
    /// Fails if this build cannot open this kind of store for `purpose`. `dir` is the data folder named in the error.
    pub(crate) fn check_usable(self, dir: &Path, purpose: OpenMode) -> Result<(), OpenError> {
        let dir = dir.to_owned();
        match self {
            Self::RocksDb if cfg!(not(feature = "rocksdb")) => Err(OpenError::NoRocksDb { dir }),
            Self::RocksDb if purpose.is_for_writing() && !rocksdb_syncs_fully() => {
                Err(OpenError::RocksDbCannotSync { dir })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the data folder `dir` contains a database of this kind.
    pub(crate) fn exists_in(self, dir: &Path) -> Result<bool, StorageError> {
        let database = dir.join(DATABASE);
        match self {
            Self::RocksDb => {
                // RocksDB creates the file `CURRENT` last, so its presence shows that the database was created
                // completely.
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
        [Self::RocksDb, Self::Segments]
            .into_iter()
            .find(|kind| kind.to_string().eq_ignore_ascii_case(text))
            .ok_or_else(|| format!("{text:?} is not a store: use rocksdb or segments"))
    }
}

/// About how many bytes one call of [`Database::check`] reads.
const CHECK_STEP_BYTES: u64 = 4 << 20;

/// The result of [`LogReader::check`](crate::LogReader::check).
pub(crate) type CheckResult = Result<Option<u64>, (LogIndex, StorageError)>;

/// The encoded values of a database's records (its data other than log entries), by key.
pub(crate) type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// One result of a log scan: consecutive entries, a damaged value, or an unreadable range.
pub(crate) enum ScanItem<'v> {
    /// Consecutive entries stored as one value with a valid checksum: their decoded header, and the encoded value.
    Entries(Run, &'v [u8]),
    /// A stored value that is damaged. The error says where the value is.
    Damaged(StorageError),
    /// A range of the log that the database cannot read.
    Unreadable {
        /// The index of the first unreadable entry.
        from: LogIndex,
        /// The last index of the range, or `None` if nothing after the range can be read.
        through: Option<LogIndex>,
        /// The error of the failed read.
        cause: StorageError,
    },
}

/// What a successful database write reports to the log store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Written {
    /// The id of the segment frame that contains the write. The mark file stores this id, so that a loss of the frame
    /// is detected. Always zero for RocksDB.
    pub(crate) frame: FrameId,
    /// Whether [`Database::maintain`] has work to do.
    pub(crate) needs_maintenance: bool,
}

/// An open database. One thread writes to it, one thread does its background maintenance, and any number of threads
/// read it.
pub(crate) trait Database: Send + Sync {
    /// Returns the folder of the database.
    fn path(&self) -> &Path;

    /// Returns the damage that was found when the database was opened. The data after the damage can still be read.
    fn damage(&self) -> &[StorageError] {
        &[]
    }

    /// Returns the harmless damage that was found when the database was opened. Damage is harmless if the node does not
    /// need the damaged data.
    fn harmless_damage(&self) -> &[StorageError] {
        &[]
    }

    /// Implements [`LogReader::check`](crate::LogReader::check) for a log that begins at `first`. A pass goes from the
    /// newest file to the oldest, so that it ends even if the log grows faster than it is read.
    fn check(&self, first: LogIndex, position: &mut u64) -> CheckResult;

    /// Stops using the file that contains the entry at `index`, and returns the index of the file's last entry. That
    /// index can be beyond the end of the log.
    fn isolate_damage(&self, index: LogIndex) -> LogIndex;

    /// Returns whether the records must be copied out of a damaged file. Any write copies them, even an empty write.
    fn needs_write(&self) -> bool {
        false
    }

    /// Returns all records, that is, all stored values other than log entries.
    fn records(&self) -> Result<Records, StorageError>;

    /// Calls `each` with the runs of entries and the damaged ranges between `from` and `through`, until `each` returns
    /// false. The first and the last run can also contain entries outside this range. The scan sees the log as it was
    /// at a single moment, but may end early if the log is truncated in the meantime.
    fn scan(&self, from: LogIndex, through: LogIndex, each: &mut dyn FnMut(ScanItem<'_>) -> bool);

    /// Lowers the maximum size of new segment files, for tests.
    fn limit_segments(&mut self, _max_bytes: u64) {}

    /// Syncs the data that was read when the database was opened, and removes the remains of an interrupted write. The
    /// folder must be locked.
    fn into_writable(self: Box<Self>) -> Result<Box<dyn Database>, StorageError>;

    /// Writes the change atomically, and returns once it is synced. Do not call this again after an error.
    fn write(&self, change: &mut Change) -> Result<Written, StorageError>;

    /// Returns an error for a failure that no write would notice, such as a failed background compaction or a deleted
    /// file.
    fn check_health(&self) -> Result<(), StorageError>;

    /// Deletes the files that only contain runs of entries that end before `first`. This need not be durable: the runs
    /// are already unreachable, and after a crash, the next call frees them.
    fn drop_before(&self, first: LogIndex) -> Result<(), StorageError>;

    /// Does background work until `should_continue` returns false. Returns the delay until the next call.
    fn maintain(&self, should_continue: &dyn Fn() -> bool) -> Result<Duration, StorageError>;
}

impl dyn Database + '_ {
    pub(crate) fn damage_error(&self, item: StoredItem, damage: Damage) -> StorageError {
        let path = self.path().to_owned();
        StorageError::Damaged { path, item, damage }
    }

    /// Calls `each` with the stored runs of entries, like [`Database::scan`], but stops at the first error and returns
    /// it.
    pub(crate) fn for_each_run(
        &self,
        from: LogIndex,
        through: LogIndex,
        mut each: impl FnMut(Run, &[u8]) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        let mut should_continue = Ok(true);
        self.scan(from, through, &mut |part| {
            should_continue = match part {
                ScanItem::Entries(run, value) => each(run, value),
                ScanItem::Damaged(cause) | ScanItem::Unreadable { cause, .. } => Err(cause),
            };
            matches!(should_continue, Ok(true))
        });
        should_continue.map(drop)
    }

    /// Returns the header and the encoded value of the run (consecutive entries stored as one value) that contains
    /// `index`.
    pub(crate) fn run_containing(
        &self,
        index: LogIndex,
    ) -> Result<Option<(Run, Bytes)>, StorageError> {
        let mut found = None;
        self.for_each_run(index, index, |run, value| {
            found = Some((run, Bytes::copy_from_slice(value)));
            Ok(false)
        })?;
        Ok(found)
    }

    /// Returns a function for `map_err` that adds the position of `run` to a [`Damage`].
    pub(crate) fn run_damage_error(&self, run: Run) -> impl Fn(Damage) -> StorageError {
        move |damage| self.damage_error(StoredItem::Run(run.first.index), damage)
    }
}

/// How a database is opened: for writing or for reading, and whether a node may be using it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenMode {
    /// Open for writing, and create the database if it is missing or incomplete.
    Create,
    /// Open an existing database for writing.
    WriteExisting,
    /// Open for reading, while no node uses the database.
    Read,
    /// Open for reading, while a node may write to the database. All files are opened up front, so that they stay
    /// readable if the node deletes them.
    ReadWhileInUse,
}

impl OpenMode {
    fn is_for_writing(self) -> bool {
        matches!(self, Self::Create | Self::WriteExisting)
    }

    /// Returns the mode for reading the data folder `dir` without locking it, which depends on whether a node is using
    /// it.
    pub(crate) fn for_reading(dir: &Path) -> Self {
        if crate::folder::is_in_use(dir) {
            Self::ReadWhileInUse
        } else {
            Self::Read
        }
    }
}

/// Opens the database of the data folder `dir`, even if the database is damaged. `mark` is the content of the folder's
/// mark file, which records how much the database must contain.
pub(crate) fn open(
    dir: &Path,
    mark: &MarkRecord,
    purpose: OpenMode,
) -> Result<Box<dyn Database>, OpenError> {
    mark.store.check_usable(dir, purpose)?;

    let path = dir.join(DATABASE);
    Ok(match mark.store {
        #[cfg(feature = "rocksdb")]
        StoreKind::RocksDb => Box::new(rocks::RocksDb::open(&path, purpose)?),
        _ => Box::new(SegmentDatabase::open(&path, mark, purpose)?),
    })
}

/// Like [`open`], but fails if the database is damaged, or if `check` fails.
pub(crate) fn open_checked<T>(
    dir: &Path,
    mark: &MarkRecord,
    purpose: OpenMode,
    check: impl Fn(&dyn Database) -> Result<T, OpenError>,
) -> Result<(Box<dyn Database>, T), OpenError> {
    #[cfg(feature = "rocksdb")]
    if mark.store == StoreKind::RocksDb {
        mark.store.check_usable(dir, purpose)?;
        return rocks::open_checked(dir, purpose, check);
    }

    let db = open(dir, mark, purpose)?;
    if let Some(damage) = db.damage().first() {
        return Err(damage.clone().into());
    }

    let checked = check(&*db)?;
    Ok((db, checked))
}
