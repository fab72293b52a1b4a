//! Creates backups of a data folder, even while its node is running.
//!
//! The files are not copied directly, because the node would have to stop for this. Instead, the database is opened for
//! reading, which shows the state of a single moment, and its content is checked and written into a new database. The
//! mark file of the backup claims what the backup contains.
//!
//! Invariants:
//! - The backup contains everything that was acknowledged before the call.
//! - A backup is written under a temporary name, and is moved to its place once it is complete and durable. No node
//!   starts on an incomplete backup.
//! - The number of starts is 0, because the backup was never started. So peers that remember the node reject the backup
//!   if somebody starts it instead of the original folder. They only remember this while they are running, so never
//!   rely on it.

use std::{
    fs::{self, DirEntry, File},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use raft_core::{ClusterId, LogId, LogIndex, NodeId};

use super::{
    OfflineError, Recovery,
    backup_file::{is_backup_file, unpack},
    consistent::{FolderWithSnapshot, read_folder_with_snapshot},
    export::{ExportFormat, temporary_path, write},
    recover::{Purpose, RestoredCursors},
};
use crate::{
    Damage, OpenError, SnapshotSource as _, StorageError, StoredItem,
    database::{self, Change, Database, OpenMode, segments::FrameId},
    folder::{
        DATABASE, Folder, create_parents, create_private_folder,
        files::{list_folder, private_file_options, remove_file},
        mark::{self, INCOMPLETE_REPAIR, Mark, MarkRecord},
        parent,
        state::{SET_ASIDE_FOLDER, STATE_FOLDER, copy_state},
        store::{
            open::{CheckedDatabase, open_checked},
            state,
        },
        sync_folder,
    },
    format::{
        records::{self, FolderOwner},
        run,
    },
    platform,
    snapshot::files::{SNAPSHOT_FOLDER as SNAPSHOTS, SnapshotFiles},
};

/// The size of each write to the backup.
pub(super) const BATCH_BYTES: usize = 4 << 20;
/// The start of the name of a temporary folder inside the target.
const UNFINISHED_COPY: &str = "unfinished-copy-";

/// A summary of the data in a backup, or in a folder that was converted to the other kind of store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The node to which the folder belongs, or `None` if it does not belong to one yet.
    pub node: Option<NodeId>,
    /// The cluster to which the node belongs.
    pub cluster: Option<ClusterId>,
    /// The number of log entries.
    pub entries: u64,
    /// The last log entry.
    pub last: LogId,
    /// The last entry that the snapshot covers, if there is one.
    pub snapshot: Option<LogId>,
}

impl BackupSummary {
    pub(super) fn from_database((_, found, owner): &CheckedDatabase) -> Self {
        let start = found.outline.start();
        let last = found.outline.last();
        Self {
            node: owner.node,
            cluster: found.records.cluster,
            entries: last.index.0 - start.index.0,
            last,
            snapshot: found.records.pointer.as_ref().map(|p| p.meta.last),
        }
    }
}

/// Copies the data folder `dir` to `to`, which must be missing or empty. The node can be running. The backup has the
/// same store.
///
/// `dir` can also be a file that a [`BackupStream`](super::BackupStream) has written, which is then unpacked.
///
/// # Errors
/// See [`OfflineError`]. A damaged folder is not copied. After an error, there is nothing at `to`.
pub fn backup(dir: &Path, to: &Path) -> Result<BackupSummary, OfflineError> {
    check_backup_target(dir, to)?;
    if is_backup_file(dir) {
        return unpack(dir, to);
    }

    let source = read_folder_with_snapshot(dir)?;
    let mut mark = source.view.mark;
    mark.conversion_id = mark.conversion_id.filter(|id| *id == INCOMPLETE_REPAIR);
    copy_folder(&source, to, mark, |_| 0)
}

/// Creates the data folder `to` from a backup, as [`backup`] does, and makes its node the only voter of a new cluster.
/// The summary has the id of that cluster. The folder has no cursors, because they describe the output on another machine.
///
/// # Errors
/// The errors of [`backup`] and [`Recovery::plan`]. After an error, there is nothing at `to`.
pub fn restore(from: &Path, to: &Path) -> Result<BackupSummary, OfflineError> {
    restore_with(from, to, RestoredCursors::Forget)
}

/// Like [`restore`], but the caller chooses what happens to the cursors. For internal use only.
#[doc(hidden)]
pub fn restore_with(
    from: &Path,
    to: &Path,
    cursors: RestoredCursors,
) -> Result<BackupSummary, OfflineError> {
    check_backup_target(from, to)?;

    // Until it is recovered, the folder would start as a member of the old cluster.
    let temporary = TemporaryFolder::create(to)?;
    let summary = if from.is_dir() {
        backup(from, &temporary.dir)?
    } else {
        unpack(from, &temporary.dir)?
    };
    finish_restore(from, temporary, to, summary, cursors)
}

/// Turns the copy of `from`, which is in `temporary`, into a new cluster. Then moves the copy to `to`.
pub(super) fn finish_restore(
    from: &Path,
    temporary: TemporaryFolder,
    to: &Path,
    mut summary: BackupSummary,
    cursors: RestoredCursors,
) -> Result<BackupSummary, OfflineError> {
    let node = match summary.node {
        Some(node) if summary.cluster.is_some() => node,
        _ => {
            let dir = from.to_owned();
            return Err(OfflineError::NoCluster { dir });
        }
    };

    let recovery = Recovery::plan(&temporary.dir, &[node].into())?;
    recovery.carry_out_as(Purpose::Restore(cursors))?;
    summary.cluster = Some(recovery.cluster);

    temporary.rename_to(to)?;
    Ok(summary)
}

/// Copies a data folder to `to`, and checks the copy. `mark` is the template for the copy's mark file, and determines
/// its kind of store and whether it is disabled. `starts` maps the original's start count to the copy's.
pub(super) fn copy_folder(
    source: &FolderWithSnapshot,
    to: &Path,
    mut mark: MarkRecord,
    starts: impl Fn(u64) -> u64,
) -> Result<BackupSummary, OfflineError> {
    let database @ (_, found, owner) = source.database()?;
    let starts = starts(owner.start_count);
    mark.owner = owner.node;
    mark.required = found.durable_state(starts);

    create_folder(to, mark, |copy, dir| {
        let mut frame = FrameId::default();
        copy_database(database, starts, |change| {
            frame = copy.write(change)?.frame;
            Ok(())
        })
        .map_err(|error| OpenError::from(error).in_folder(source.view.folder.path()))?;

        // A converted folder replaces the original, so it keeps the states that were set aside. A backup, whose number
        // of starts is 0, does not keep them.
        if starts > 0 {
            let aside = source.view.folder.path().join(SET_ASIDE_FOLDER);
            copy_state(&aside, &dir.join(SET_ASIDE_FOLDER))?;
        }

        if let Some(snapshot) = &source.snapshot {
            create_snapshot_file(dir, snapshot.info().meta.last, |file, path| {
                write(snapshot, snapshot.info(), ExportFormat::Framed, file, path)
            })?;
        }
        Ok(frame)
    })
}

/// Creates the data folder `to` with this mark file, and checks it. `fill` receives the empty database and the
/// temporary path of the folder, and returns the last frame that it has written.
pub(super) fn create_folder(
    to: &Path,
    mut mark: MarkRecord,
    fill: impl FnOnce(&dyn Database, &Path) -> Result<FrameId, OfflineError>,
) -> Result<BackupSummary, OfflineError> {
    mark.store.check_usable(to, OpenMode::Create)?;

    let temporary = TemporaryFolder::create(to)?;
    Folder::unlocked(&temporary.dir).make_database()?;
    let empty = MarkRecord::new(None, mark.incarnation, mark.store);
    let copy = database::open(&temporary.dir, &empty, OpenMode::Create)?.into_writable()?;

    mark.frame = fill(&*copy, &temporary.dir)?;
    drop(copy);
    Mark::create(&temporary.dir, mark)?;

    let checked = open_checked(&Folder::unlocked(&temporary.dir), mark, OpenMode::Read);
    let summary = BackupSummary::from_database(&checked.map_err(|error| error.in_folder(to))?);
    temporary.rename_to(to)?;
    Ok(summary)
}

pub(super) fn check_backup_target(dir: &Path, to: &Path) -> Result<(), OfflineError> {
    let is_ignored = |file: &DirEntry| {
        let name = file.file_name();
        is_unfinished_copy(file) || platform::SYSTEM_FILES.iter().any(|it| name == *it)
    };
    if !list_folder(to)?.iter().all(is_ignored) {
        let path = to.to_owned();
        return Err(OfflineError::NotEmpty { path });
    }
    check_outside_data_folders(dir, to)
}

/// Fails if the new file or folder `to` would be inside `dir` or another data folder, whose files it could replace.
pub(super) fn check_outside_data_folders(dir: &Path, to: &Path) -> Result<(), OfflineError> {
    // Missing folders are created later. A `..` after a missing folder could lead anywhere, so such a path is an error.
    let above = std::iter::successors(parent(to), |folder| parent(folder))
        .find(|folder| folder.exists() || folder.file_name().is_none())
        .unwrap_or(Path::new("/"));
    let above = fs::canonicalize(above).map_err(StorageError::io("find", above))?;

    let dir = fs::canonicalize(dir).ok();
    let is_data_folder = |folder: &Path| {
        Some(folder) == dir.as_deref()
            || folder.join(DATABASE).is_dir() && folder.join(mark::FILE).exists()
    };
    if above.ancestors().any(is_data_folder) {
        let path = to.to_owned();
        return Err(OfflineError::Inside { path });
    }
    Ok(())
}

/// Passes the records and the log to `write`, as changes that are never empty. The copy has `start_count` starts.
pub(super) fn copy_database(
    (from, found, owner): &CheckedDatabase,
    start_count: u64,
    mut write: impl FnMut(&mut Change) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let owner = FolderOwner {
        start_count,
        ..*owner
    };
    let mut change = Change::new();
    for (key, value) in from.records()? {
        // Intact records with an unknown name are copied too, because another version of this library may need them.
        if let Err((_, damage)) = records::check_record(&key, &value)
            && damage != Damage::Unknown
        {
            return Err(from.damage_error(StoredItem::Database, damage));
        }
        change.put_record(&key, &value);
    }
    state::put(&mut change, "identity", &owner);

    let first = found.outline.start().index.next();
    let last = found.outline.last().index;
    if first <= last {
        from.for_each_run(first, LogIndex::MAX, |run, value| {
            run::decode(run, &Bytes::copy_from_slice(value), first, |_| true)
                .map_err(from.run_damage_error(run))?;

            if change.size_bytes() >= BATCH_BYTES {
                write(&mut change)?;
                change.clear();
            }
            change.put_encoded_entries(run.first.index, value);
            Ok(true)
        })?;
    }
    write(&mut change)
}

/// Creates the file of the snapshot that ends at `last` in the data folder `to`. `fill` writes its content.
pub(super) fn create_snapshot_file(
    to: &Path,
    last: LogId,
    fill: impl FnOnce(&mut File, &Path) -> Result<u64, StorageError>,
) -> Result<(), StorageError> {
    let folder = to.join(SNAPSHOTS);
    create_private_folder(&folder).map_err(StorageError::io("create", &folder))?;

    let path = SnapshotFiles::new(to, None, None).file(last);
    let mut file = private_file_options()
        .create_new(true)
        .open(&path)
        .map_err(StorageError::io("create", &path))?;

    fill(&mut file, &path)?;
    platform::sync_all(&file, &path).map_err(StorageError::io("sync", &path))?;
    sync_folder(&folder)
}

/// Deletes what an operation has written so far for the file or folder `target`. If the operation is still running in
/// this process, the operation fails.
#[doc(hidden)]
pub fn remove_unfinished(target: &Path) -> Result<(), StorageError> {
    remove_file(&temporary_path(target))?;
    if target.is_file() {
        return Ok(());
    }

    // No process has the id 0, so no running operation uses the temporary name with that id.
    TemporaryFolder::remove_all(target, 0)
}

fn is_unfinished_copy(file: &DirEntry) -> bool {
    let name = file.file_name();
    name.to_string_lossy().starts_with(UNFINISHED_COPY)
}

/// A folder with a temporary name. Dropping this value deletes whatever has not been moved to the target.
pub(super) struct TemporaryFolder {
    pub(super) dir: PathBuf,
    /// Whether the folder is inside the target. An existing target may be a mount point, which cannot be replaced.
    is_inside: bool,
}

impl TemporaryFolder {
    /// Returns the prefix of the name of a temporary folder next to `target`. A process id follows the prefix.
    fn sibling_prefix(target: &Path) -> String {
        let name = target.file_name().unwrap_or_default();
        format!("{}.{UNFINISHED_COPY}", name.to_string_lossy())
    }

    /// Removes the temporary folders that killed processes have left in `target` and next to it.
    pub(super) fn remove_leftovers(target: &Path) -> Result<(), StorageError> {
        Self::remove_all(target, std::process::id())
    }

    /// Removes each temporary folder for `target`, after renaming it to the name that `process` would use.
    fn remove_all(target: &Path, process: u32) -> Result<(), StorageError> {
        // The parent of a mount point may not be readable.
        let siblings = list_folder(parent(target).unwrap_or(target)).unwrap_or_default();
        for (files, prefix) in [
            (siblings, &*Self::sibling_prefix(target)),
            (list_folder(target)?, UNFINISHED_COPY),
        ] {
            let own_name = format!("{prefix}{process}");
            let is_leftover = |file: &DirEntry| {
                let name = file.file_name();
                let process = name.to_str().and_then(|name| name.strip_prefix(prefix));
                process.is_some_and(|id| id.parse::<u32>().is_ok())
            };

            let mut old: Vec<_> = files.into_iter().filter(is_leftover).collect();
            old.sort_by_key(|file| file.file_name() != *own_name);
            for old in old.iter().map(DirEntry::path) {
                // The process that created the folder may still be running. Rename the folder first, so that its
                // creator cannot publish a partly deleted folder.
                let claimed = old.with_file_name(&own_name);
                fs::rename(&old, &claimed)
                    .and_then(|()| fs::remove_dir_all(claimed))
                    .map_err(StorageError::io("remove", &old))?;
            }
        }
        Ok(())
    }

    pub(super) fn create(target: &Path) -> Result<Self, StorageError> {
        let process = std::process::id();
        let is_inside = target.is_dir();
        let dir = if is_inside {
            target.join(format!("{UNFINISHED_COPY}{process}"))
        } else {
            target.with_file_name(format!("{}{process}", Self::sibling_prefix(target)))
        };

        create_parents(target)?;
        Self::remove_leftovers(target)?;
        platform::create_private_folder(&dir).map_err(StorageError::io("create", &dir))?;
        Ok(Self { dir, is_inside })
    }

    pub(super) fn rename_to(self, target: &Path) -> Result<(), OfflineError> {
        // A rename can only replace an empty folder, so it never overwrites an existing database.
        let rename = |from: &Path, to: &Path| match platform::rename_folder(from, to) {
            Ok(()) => Ok(sync_folder(parent(to).unwrap_or(Path::new("/")))?),
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                let path = target.to_owned();
                Err(OfflineError::NotEmpty { path })
            }
            Err(error) => Err(StorageError::io("rename", from)(error).into()),
        };

        if !self.is_inside {
            return rename(&self.dir, target);
        }

        Folder::unlocked(target).make_private()?;
        // A node rejects a database without a mark file, so the mark file is moved last.
        for name in [
            DATABASE,
            SNAPSHOTS,
            STATE_FOLDER,
            SET_ASIDE_FOLDER,
            mark::FILE,
        ] {
            if self.dir.join(name).exists() {
                rename(&self.dir.join(name), &target.join(name))?;
            }
        }
        Ok(())
    }
}

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        // If the deletion fails, the temporary name still shows that the folder is incomplete.
        let _ = fs::remove_dir_all(&self.dir);
    }
}
