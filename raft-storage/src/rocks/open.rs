//! Opening a data folder: it is created, or checked for completeness.
//!
//! A new folder is created in this order, and each step is durable before the next one: the folder and its lock; the
//! mark file, which claims nothing yet; the database; its identity; and finally the first start in the mark file. After
//! a crash between two steps, the next start continues. If the mark file has recorded a start, the database must exist.
//!
//! Invariants:
//! - Nothing is written to a folder that will be refused. RocksDB's recovery removes what it cannot read. So the
//!   database is first opened for reading only, and checked, and only then opened for writing.
//! - When a store is returned, this start is recorded durably in the database and in the mark file.

use std::path::{Path, PathBuf};

use raft_core::NodeId;
use rocksdb::WriteBatch;

use super::{
    RocksStore, SharedDatabase,
    cleanup::CleanupThread,
    content::{DatabaseContent, wrong_node},
    db::Database,
    presence::KnownFile,
    state,
};
use crate::{
    Damage, DurableState, Identity, OpenError, OpenedStore, StorageError,
    folder::{
        Folder, exists, is_in_use, limits,
        manifest::{self, TornManifest},
        mark::{self, Mark, MarkRecord},
        sync_folder, unrelated_file,
    },
    format::records::{FolderOwner, SnapshotPointer},
    rocks::crash_point::{self, CrashPoint},
    snapshot::{files::SnapshotFiles, reader::SnapshotReader},
    store::{check_id, random_incarnation},
};

/// A temporary folder within the data folder. The first release deletes it under this name, too.
const LINKS: &str = "judge";

/// Opens the data folder of `node`. If the folder is missing or empty, it is created. If it does not belong to a node
/// yet, it belongs to `node` from now on. With `None`, the folder is opened for its owner, if it has one: see
/// [`Identity::node`]. Only one process can have it open at a time.
///
/// # Errors
/// Each error contains the folder or file, the reason, and what to do. A folder that has lost synced data is refused
/// and not changed.
pub fn open_rocksdb(dir: impl AsRef<Path>, node: Option<NodeId>) -> Result<OpenedStore, OpenError> {
    check_id(node).map_err(StorageError::Refused)?;
    let folder = Folder::open(dir.as_ref()).map_err(OpenError::or_refused)?;
    limits::check(folder.path())?;
    crash_point::reached(CrashPoint::FolderMade)?;
    let opened = open_folder(folder, node);
    opened.map_err(|error| error.in_folder(dir.as_ref()))
}

fn open_folder(folder: Folder, node: Option<NodeId>) -> Result<OpenedStore, OpenError> {
    let mut mark = open_mark(&folder, node)?;
    let (db, mut found, owner) = open_database(&folder, mark.record(), node)?;
    crash_point::reached(CrashPoint::DatabaseMade)?;
    let owner = FolderOwner {
        node: owner.node.or(node),
        starts: owner.starts + 1,
        ..owner
    };
    record_start(&folder, &mut mark, &db, &found, owner)?;

    let named = found.state.pointer.as_ref().map(SnapshotPointer::named);
    let snapshots = SnapshotFiles::new(folder.path(), found.state.cluster, named);
    snapshots.remove_others()?;
    let recovered = found.recovered();
    let DatabaseContent {
        mut state, outline, ..
    } = found;
    state.owner = Some(owner);
    let identity = Identity {
        node: owner.node,
        incarnation: owner.incarnation,
        starts: owner.starts,
        cluster: state.cluster,
        known: state.known(),
    };
    let cursors = state.cursors.clone();
    let dir = folder.path();
    let files = [
        dir.to_owned(),
        dir.join(mark::FILE),
        folder.database().join("LOCK"),
    ];
    let known_files = files.iter().map(|file| KnownFile::new(file));
    let known_files = known_files.collect::<Result<_, _>>()?;
    let snapshot_file = named.map(|named| KnownFile::new(&snapshots.file(named.last)));
    let snapshot_file = snapshot_file.transpose()?;
    let shared = SharedDatabase::new(db, outline.start().index);
    let cleanup = CleanupThread::start(shared.clone(), snapshots.clone())?;
    // An earlier start may have hidden entries, and ended before it freed their space.
    cleanup.wake();
    let store = RocksStore {
        shared,
        mark,
        hard_state: state.hard_state,
        outline,
        state,
        snapshots,
        cleanup,
        failure: None,
        value: Vec::new(),
        known_files,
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

/// Opens the database for writing, after it was checked or, in a new folder, created.
fn open_database(
    folder: &Folder,
    record: MarkRecord,
    node: Option<NodeId>,
) -> Result<(Database, DatabaseContent, FolderOwner), OpenError> {
    check_node(folder, record.node, node)?;
    // If no start was recorded and nothing was claimed, missing parts can be created. (A backup was never started
    // either, but its mark file claims something.)
    let fresh = record.claim == DurableState::default();
    if !fresh && !folder.has_database()? {
        let (dir, marked) = (folder.path().to_owned(), record.claim);
        return Err(OpenError::DatabaseMissing { dir, marked });
    }
    crash_point::reached(CrashPoint::MarkMade)?;
    if fresh {
        folder.make_database()?;
        let db = Database::open(&folder.database(), true)?;
        let (found, owner) = check_content(folder, &db, record)?;
        check_node(folder, owner.node, node)?;
        return Ok((db, found, owner));
    }
    let links = folder.path().join(LINKS);
    manifest::remove(&links).map_err(StorageError::io("remove", &links))?;
    let checked = check_read_only(folder, record, links, false)?;
    check_node(folder, checked.owner.node, node)?;
    if let Some(torn) = checked.torn {
        tracing::warn!(
            folder = %folder.path().display(),
            "removed an incomplete record, as left by a power loss, from the end of the database's list of files"
        );
        torn.truncate()?;
    }
    drop(checked.db);
    let db = reopen(folder, &checked.found)?;
    Ok((db, checked.found, checked.owner))
}

/// Records the start durably, first in the database and then in the mark file.
fn record_start(
    folder: &Folder,
    mark: &mut Mark,
    db: &Database,
    found: &DatabaseContent,
    owner: FolderOwner,
) -> Result<(), StorageError> {
    let mut rows = WriteBatch::default();
    state::put_owner(db, &mut rows, owner);
    db.write(rows)?;
    crash_point::reached(CrashPoint::IdentityWritten)?;
    // An earlier start may have created files, and ended before it synced the folder.
    sync_folder(folder.path())?;
    let claim = DurableState {
        starts: owner.starts,
        records: found.state.records,
        hard_state: found.hard_state(),
        position: found.outline.last(),
    };
    mark.write_both(owner.node, claim)
}

/// A database that was read, and contains everything that it must.
struct CheckedDatabase {
    db: Database,
    found: DatabaseContent,
    owner: FolderOwner,
    /// The database's list of files, if a power failure has damaged its end.
    torn: Option<TornManifest>,
}

/// Reads and checks a database without changing it. If its list of files is incomplete or damaged, this is done with
/// the intact part of the list, in the temporary folder `links`.
fn check_read_only(
    folder: &Folder,
    record: MarkRecord,
    links: PathBuf,
    written: bool,
) -> Result<CheckedDatabase, OpenError> {
    let damage = match Database::open_read_only(&folder.database(), written) {
        Ok(db) => {
            let (found, owner) = check_content(folder, &db, record)?;
            return Ok(CheckedDatabase {
                db,
                found,
                owner,
                torn: None,
            });
        }
        Err(error @ StorageError::Damaged { .. }) => error,
        Err(error) => return Err(error.into()),
    };
    let Some(torn) = TornManifest::find(&folder.database(), links)? else {
        return Err(damage.into());
    };
    // If the disk is full or too many files are open, the folder is not damaged.
    let failed = |error| StorageError::io("repair the list of files in", folder.path())(error);
    let linked = torn.link().map_err(failed)?;
    let db = match Database::open_read_only(linked, written) {
        Ok(db) => db,
        Err(other) if other.is_corruption() => return Err(damage.into()),
        Err(other) => return Err(other.into()),
    };
    match check_content(folder, &db, record) {
        Ok((found, owner)) => Ok(CheckedDatabase {
            db,
            found,
            owner,
            torn: Some(torn),
        }),
        // The database needs files that only the damaged end of the list names. So the damaged list is reported, and
        // not the error found here, whose path can be in the temporary folder.
        Err(OpenError::LogLost { .. } | OpenError::SnapshotMissing { .. }) => Err(damage.into()),
        Err(OpenError::Storage(StorageError::Damaged { .. })) => Err(damage.into()),
        Err(OpenError::Storage(error)) if error.is_corruption() => Err(damage.into()),
        Err(refused) => Err(refused),
    }
}

/// What a node would find in an existing data folder.
pub(super) struct FolderView {
    pub(super) folder: Folder,
    /// `None` if the node would have to create the database first.
    pub(super) content: Option<(Database, DatabaseContent, FolderOwner)>,
}

/// Reads and checks a data folder as [`open_rocksdb`] does, but without locking or changing it.
pub(super) fn inspect(dir: &Path) -> Result<FolderView, OpenError> {
    let written = is_in_use(dir);
    inspect_folder(Folder::unlocked(dir), written).map_err(|error| error.in_folder(dir))
}

/// Does the same for a folder that may be locked already. `written` is whether a node may be writing to it.
pub(super) fn inspect_folder(folder: Folder, written: bool) -> Result<FolderView, OpenError> {
    let dir = folder.path();
    if let Some(found) = unrelated_file(dir).map_err(StorageError::io("list", dir))? {
        let dir = dir.to_owned();
        return Err(OpenError::NotEmpty { dir, found });
    }
    let Some(record) = Mark::read(dir)? else {
        let mark = dir.join(mark::FILE);
        return Err(OpenError::MarkMissing { mark });
    };
    let fresh = record.claim == DurableState::default();
    if !folder.has_database()? {
        if fresh {
            let content = None;
            return Ok(FolderView { folder, content });
        }
        let (dir, marked) = (dir.to_owned(), record.claim);
        return Err(OpenError::DatabaseMissing { dir, marked });
    }
    let links = std::env::temp_dir().join(format!("raft-links-{}", random_incarnation()?.0));
    let content = match check_read_only(&folder, record, links, written) {
        Ok(checked) => Some((checked.db, checked.found, checked.owner)),
        // The creation of the database was interrupted.
        Err(OpenError::Storage(StorageError::Database { .. })) if fresh => None,
        Err(error) => return Err(error),
    };
    Ok(FolderView { folder, content })
}

/// Reads the whole database, and checks that it contains everything that it must.
pub(super) fn check_content(
    folder: &Folder,
    db: &Database,
    record: MarkRecord,
) -> Result<(DatabaseContent, FolderOwner), OpenError> {
    let found = DatabaseContent::load(db)?;
    let owner = found.check_owner(folder, db, record)?;
    found.check_claim(folder, record, owner)?;
    if let Some(pointer) = &found.state.pointer {
        check_snapshot(folder, pointer)?;
    }
    Ok((found, owner))
}

/// Checks that the snapshot before the start of the log exists and has a valid header and trailer.
fn check_snapshot(folder: &Folder, pointer: &SnapshotPointer) -> Result<(), OpenError> {
    let files = SnapshotFiles::new(folder.path(), None, None);
    let file = files.file(pointer.meta.last);
    if !exists(&file).map_err(StorageError::io("access", &file))? || file.is_dir() {
        return Err(OpenError::SnapshotMissing { file });
    }
    Ok(SnapshotReader::open(&file)?.check_matches(&pointer.named())?)
}

/// Opens a database for writing that was read and checked before. Its content must not have changed since.
pub(super) fn reopen(folder: &Folder, found: &DatabaseContent) -> Result<Database, OpenError> {
    let db = Database::open(&folder.database(), false)?;
    let last = db.last_run()?.map(|run| run.last());
    let same_end =
        found.outline.last() == found.outline.start() || last == Some(found.outline.last().index);
    if same_end && state::NodeRecords::load(&db)? == found.state {
        return Ok(db);
    }
    let item = crate::StoredItem::Database;
    Err(db.damaged(item, Damage::Changed).into())
}

/// Checks that a folder belongs to the requested node, if it has an owner.
fn check_node(
    folder: &Folder,
    belongs_to: Option<NodeId>,
    asked: Option<NodeId>,
) -> Result<(), OpenError> {
    match (belongs_to, asked) {
        (Some(belongs_to), Some(asked)) if belongs_to != asked => {
            Err(wrong_node(folder, belongs_to, asked))
        }
        _ => Ok(()),
    }
}

/// Opens the mark file of a folder, or creates it if the folder is new.
fn open_mark(folder: &Folder, node: Option<NodeId>) -> Result<Mark, OpenError> {
    let dir = folder.path();
    if let Some(mark) = Mark::open(dir)? {
        folder.keep_private()?;
        return Ok(mark);
    }
    // The mark file is created before the database. If there is only a database, the mark file was lost.
    let database = folder.database();
    if exists(&database).map_err(StorageError::io("access", &database))? {
        let mark = dir.join(mark::FILE);
        return Err(OpenError::MarkMissing { mark });
    }
    folder.make_private()?;
    Ok(Mark::create(dir, node, random_incarnation()?)?)
}

impl OpenError {
    /// Adds advice to errors of the disk or the operating system.
    fn or_refused(self) -> Self {
        match self {
            Self::Storage(cause @ StorageError::Io { .. }) => Self::Refused { cause },
            error => error,
        }
    }

    /// Adds the folder and advice to errors that lack them.
    pub(super) fn in_folder(self, dir: &Path) -> Self {
        let dir = dir.to_owned();
        match self {
            // A value with a newer version is not damaged.
            Self::Storage(StorageError::Damaged {
                path,
                damage: Damage::NewerVersion { found, known },
                ..
            }) => Self::NewerFormat { path, found, known },
            Self::Storage(cause @ StorageError::Damaged { .. }) => Self::Damaged { dir, cause },
            Self::Storage(cause @ StorageError::Database { .. }) => {
                if cause.is_corruption() {
                    Self::Damaged { dir, cause }
                } else {
                    Self::Refused { cause }
                }
            }
            error => error.or_refused(),
        }
    }
}
