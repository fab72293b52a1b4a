//! Opens a data folder. A new folder is created, and an existing one is checked for completeness.
//!
//! A new folder is created in this order, and each step is durable before the next one: the folder and its lock; the
//! mark file, which claims nothing yet; the database; its identity; and finally the first start in the mark file. After
//! a crash between two steps, a restart resumes there. If the mark file records a start, the database must exist.
//!
//! Invariants:
//! - No data is changed in a folder that will be refused. The database is first opened for reading only, and checked.
//! - The mark file determines the kind of store in an existing folder, regardless of the requested kind.
//! - Before a store is returned, the new number of starts is durable in the database and in the mark file.

use std::path::Path;

use raft_core::{LogIndex, NodeId};

use super::{
    FolderStore, SharedDatabase,
    cleanup::{self, CleanupThread},
    content::DatabaseContent,
    crash_point::{self, CrashPoint},
    state::{self, NodeRecords},
};
use crate::folder::outcomes::OutcomesWriter;
use crate::{
    Damage, Identity, OpenError, OpenedStore, StorageError, StoreKind, StoredItem,
    database::{self, Change, Database, OpenMode},
    folder::{
        Folder, check_no_unrelated_file, exists,
        files::WatchedFile,
        limits,
        mark::{self, Mark, MarkRecord},
        space, sync_folder,
    },
    format::records::{FolderOwner, SnapshotPointer},
    snapshot::files::SnapshotFiles,
    store::{check_id_not_zero, check_store_owner, random_incarnation},
};

/// Opens the data folder of `node`. If the folder is missing or empty, it is created with the store `new`. An existing
/// folder keeps its store.
///
/// If the folder does not belong to a node yet, it belongs to `node` from now on. With `None`, the folder is opened for
/// its owner, if it has one: see [`Identity::node`]. Only one process can have it open at a time.
///
/// # Errors
/// Each error contains the folder or file, the reason, and what to do. A folder that has lost synced data is refused
/// and not changed.
pub fn open_folder(
    dir: impl AsRef<Path>,
    node: Option<NodeId>,
    new: StoreKind,
) -> Result<OpenedStore, OpenError> {
    open(dir.as_ref(), node, new, u64::MAX)
}

/// Calls [`open_folder`] with [`StoreKind::RocksDb`].
///
/// Needs the feature `rocksdb`.
///
/// # Errors
/// The same errors as [`open_folder`].
#[cfg(feature = "rocksdb")]
pub fn open_rocksdb(dir: impl AsRef<Path>, node: Option<NodeId>) -> Result<OpenedStore, OpenError> {
    open_folder(dir, node, StoreKind::RocksDb)
}

/// For tests: calls [`open_folder`] with [`StoreKind::Segments`], and limits the size of the segments.
#[doc(hidden)]
pub fn open_small_segments(
    dir: impl AsRef<Path>,
    node: Option<NodeId>,
    segment_bytes: u64,
) -> Result<OpenedStore, OpenError> {
    open(dir.as_ref(), node, StoreKind::Segments, segment_bytes)
}

fn open(
    dir: &Path,
    node: Option<NodeId>,
    new: StoreKind,
    segment_bytes: u64,
) -> Result<OpenedStore, OpenError> {
    check_id_not_zero(node).map_err(StorageError::Refused)?;
    let folder = Folder::open(dir).map_err(OpenError::with_advice)?;
    limits::check_process_limits(dir)?;
    crash_point::crash_if_requested(CrashPoint::FolderCreated)?;

    open_locked(folder, node, new, segment_bytes).map_err(|error| error.in_folder(dir))
}

fn open_locked(
    folder: Folder,
    node: Option<NodeId>,
    new: StoreKind,
    segment_bytes: u64,
) -> Result<OpenedStore, OpenError> {
    let mut mark = open_mark(&folder, node, new)?;
    let record = mark.record();
    check_store_owner(folder.path(), record.owner, node)?;
    has_database(&folder, record)?;
    crash_point::crash_if_requested(CrashPoint::MarkFileCreated)?;

    let purpose = if record.is_fresh() {
        folder.make_database()?;
        OpenMode::Create
    } else {
        OpenMode::WriteExisting
    };
    let (mut db, mut found, owner) = open_checked(&folder, record, purpose)?;
    check_store_owner(folder.path(), owner.node, node)?;

    db.limit_segments(segment_bytes.min(space::max_file_bytes(&folder.database_path())));
    let db = make_writable(db, &found)?;
    crash_point::crash_if_requested(CrashPoint::DatabaseCreated)?;

    let owner = FolderOwner {
        node: owner.node.or(node),
        start_count: owner.start_count + 1,
        ..owner
    };
    increment_start_count(&folder, &mut mark, &*db, &found, owner)?;

    let current = found.records.pointer.as_ref().map(SnapshotPointer::file_id);
    let snapshots = SnapshotFiles::new(folder.path(), found.records.cluster, current);
    cleanup::warn_if_not_deleted(snapshots.remove_others());

    let recovered = found.take_recovered();
    let DatabaseContent {
        mut records,
        outline,
        ..
    } = found;
    records.owner = Some(owner);
    let identity = Identity {
        node: owner.node,
        incarnation: owner.incarnation,
        starts: owner.start_count,
        cluster: records.cluster,
        known: records.last_known_members(),
    };
    let cursors = records.cursors.clone();

    let dir = folder.path();
    let files = [
        dir.to_owned(),
        dir.join(mark::FILE),
        folder.database_path().join("LOCK"),
    ];
    let watched_files = files
        .iter()
        .map(|file| WatchedFile::new(file))
        .collect::<Result<_, _>>()?;
    let snapshot_file = current
        .map(|current| WatchedFile::new(&snapshots.file(current.last)))
        .transpose()?;

    let shared_db = SharedDatabase::new(db, &outline);
    let cleanup = CleanupThread::start(shared_db.clone(), snapshots.clone())?;
    // An earlier process may have compacted the log, and stopped before it freed the disk space.
    cleanup.wake();

    let store = FolderStore {
        shared_db,
        mark,
        hard_state: records.hard_state,
        outline,
        records,
        snapshots,
        cleanup,
        failure: None,
        pending_change: Change::new(),
        outcomes: OutcomesWriter::default(),
        watched_files,
        snapshot_file,
        folder: Some(folder),
    };
    Ok(OpenedStore {
        store: Box::new(store),
        recovered,
        identity,
        cursors,
    })
}

/// Returns whether the folder contains a database. Fails if the mark file shows that the folder cannot be used.
fn has_database(folder: &Folder, record: MarkRecord) -> Result<bool, OpenError> {
    let dir = folder.path().to_owned();
    record.check_enabled(&dir)?;
    record.store.check_usable(&dir, OpenMode::Read)?;

    let exists = record.store.exists_in(&dir)?;
    if !exists && !record.is_fresh() {
        return Err(OpenError::DatabaseMissing {
            dir,
            marked: record.required,
        });
    }
    Ok(exists)
}

/// Increments the number of starts durably, first in the database and then in the mark file.
fn increment_start_count(
    folder: &Folder,
    mark: &mut Mark,
    db: &dyn Database,
    found: &DatabaseContent,
    owner: FolderOwner,
) -> Result<(), StorageError> {
    let mut change = Change::new();
    state::put(&mut change, "identity", &owner);
    let written = db.write(&mut change)?;
    mark.set_frame(written.frame);
    crash_point::crash_if_requested(CrashPoint::IdentityWritten)?;

    // An earlier process may have created files, and stopped before it synced the folder.
    sync_folder(folder.path())?;
    mark.write_both(owner.node, found.durable_state(owner.start_count))
}

/// A database that contains everything that the mark file records as synced, together with its loaded content and its
/// owner.
pub(crate) type CheckedDatabase = (Box<dyn Database>, DatabaseContent, FolderOwner);

/// The checked contents of an existing data folder, as a starting node would see them.
pub(crate) struct FolderView {
    pub(crate) folder: Folder,
    pub(crate) mark: MarkRecord,
    /// The checked database, or `None` if a starting node would have to create the database first.
    pub(crate) database: Option<CheckedDatabase>,
}

/// Reads and checks a data folder as [`open_folder`] does, but without locking or changing it.
pub(crate) fn inspect(dir: &Path) -> Result<FolderView, OpenError> {
    let purpose = OpenMode::for_reading(dir);
    inspect_folder(Folder::unlocked(dir), purpose).map_err(|error| error.in_folder(dir))
}

/// Reads and checks a data folder like [`inspect`], but takes a folder that the caller has already opened and possibly
/// locked.
pub(crate) fn inspect_folder(folder: Folder, purpose: OpenMode) -> Result<FolderView, OpenError> {
    let dir = folder.path();
    check_no_unrelated_file(dir)?;
    let Some(mark) = Mark::read(dir)? else {
        let mark = dir.join(mark::FILE);
        return Err(OpenError::MarkMissing { mark });
    };

    let database = if has_database(&folder, mark)? {
        match open_checked(&folder, mark, purpose) {
            // An error in a new folder means that the creation of the database was interrupted, so treat the
            // database as missing.
            Err(OpenError::Storage(StorageError::Database { .. })) if mark.is_fresh() => None,
            checked => Some(checked?),
        }
    } else {
        None
    };

    Ok(FolderView {
        folder,
        mark,
        database,
    })
}

/// Opens the database, reads all of it, and checks that no data is missing.
pub(crate) fn open_checked(
    folder: &Folder,
    record: MarkRecord,
    purpose: OpenMode,
) -> Result<CheckedDatabase, OpenError> {
    let (db, (found, owner)) = database::open_checked(folder.path(), &record, purpose, |db| {
        let found = DatabaseContent::load(db)?;
        let owner = found.check_owner(folder, db, record)?;
        found.check_no_data_lost(folder, record, owner)?;
        if let Some(pointer) = &found.records.pointer {
            check_snapshot(folder, pointer, purpose)?;
        }
        Ok((found, owner))
    })?;
    Ok((db, found, owner))
}

/// Checks that the snapshot before the start of the log exists and has a valid header and trailer. A node can
/// start with a damaged snapshot if its log still begins at entry 1.
fn check_snapshot(
    folder: &Folder,
    pointer: &SnapshotPointer,
    purpose: OpenMode,
) -> Result<(), OpenError> {
    let is_optional =
        purpose == OpenMode::WriteExisting && pointer.log_start.index == LogIndex::ZERO;
    let error = match folder.snapshot(pointer.file_id()) {
        Ok(_) => return Ok(()),
        Err(StorageError::Damaged {
            damage: Damage::Checksum | Damage::Length | Damage::Unfinished,
            ..
        }) if is_optional => return Ok(()),
        Err(error) => error,
    };

    let file = folder.snapshot_path(pointer.meta.last);
    if !exists(&file).map_err(StorageError::io("access", &file))? || file.is_dir() {
        return Err(OpenError::SnapshotMissing { file });
    }
    Err(error.into())
}

/// Makes a database writable after it was read and checked. Its content must not have changed since the check.
pub(crate) fn make_writable(
    db: Box<dyn Database>,
    found: &DatabaseContent,
) -> Result<Box<dyn Database>, StorageError> {
    let db = db.into_writable()?;

    let start = found.outline.start().index;
    let expected = found.outline.last().index;
    let mut last = start;
    db.for_each_run(expected.max(start.next()), LogIndex::MAX, |run, _| {
        last = run.last_index();
        Ok(true)
    })?;

    let has_same_end = expected == start || last == expected;
    if has_same_end && NodeRecords::load(&*db)? == found.records {
        return Ok(db);
    }
    Err(db.damage_error(StoredItem::Database, Damage::Changed))
}

/// Opens the mark file of a folder, or creates it if the folder is new.
fn open_mark(folder: &Folder, node: Option<NodeId>, new: StoreKind) -> Result<Mark, OpenError> {
    let dir = folder.path();
    if let Some(mark) = Mark::open(dir)? {
        folder.restore_privacy()?;
        return Ok(mark);
    }

    // The mark file is created before the database and the snapshots. If one of them exists, the mark file was lost.
    let database = folder.database_path();
    let has_snapshot = !SnapshotFiles::new(dir, None, None).list()?.is_empty();
    if has_snapshot || exists(&database).map_err(StorageError::io("access", &database))? {
        let mark = dir.join(mark::FILE);
        return Err(OpenError::MarkMissing { mark });
    }

    new.check_usable(dir, OpenMode::Create)?;
    folder.make_private()?;
    let record = MarkRecord::new(node, random_incarnation()?, new);
    Ok(Mark::create(dir, record)?)
}

impl OpenError {
    /// Adds advice to errors of the disk or the operating system.
    fn with_advice(self) -> Self {
        match self {
            Self::Storage(cause @ StorageError::Io { .. }) => Self::Refused { cause },
            error => error,
        }
    }

    /// Adds the path of the data folder and advice for the operator, if the error lacks them.
    pub(crate) fn in_folder(self, dir: &Path) -> Self {
        let dir = dir.to_owned();
        match self {
            // Report a value with a newer format version as `NewerFormat`, not as damage.
            Self::Storage(StorageError::Damaged {
                path,
                damage: Damage::NewerVersion { found, known },
                ..
            }) => Self::NewerFormat { path, found, known },
            Self::Storage(cause @ StorageError::Damaged { .. }) => Self::Damaged { dir, cause },
            Self::Storage(cause) if cause.is_corruption() => Self::Damaged { dir, cause },
            Self::Storage(cause @ StorageError::Database { .. }) => Self::Refused { cause },
            error => error.with_advice(),
        }
    }
}
