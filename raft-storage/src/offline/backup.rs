//! Backups of a data folder. Its node can be running.
//!
//! The files are not copied directly, because the node would have to stop for this. Instead, the database is opened for
//! reading, which shows the state of a single moment, and its content is checked and written into a new database. The
//! mark file of the backup claims what the backup contains.
//!
//! Invariants:
//! - The backup contains everything that was acknowledged before the call.
//! - A backup is written under a temporary name, and is renamed once it is complete and durable.
//! - The number of starts is 0, because the backup was never started. So peers that remember the node refuse the backup
//!   if somebody starts it instead of the original folder. They only remember this while they are running, so never
//!   rely on it.

use std::{
    fs::{self, DirBuilder},
    io::ErrorKind,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use raft_core::{ClusterId, LogId, LogIndex, NodeId};

use super::{
    OfflineError,
    consistent::{FolderSnapshot, view_with_snapshot},
    export::{ExportFormat, write},
};
use crate::{
    Damage, OpenError, SnapshotSource as _, StorageError, StoredItem,
    database::{self, Change, Database, Purpose, segments::FrameId},
    folder::{
        DATABASE, Folder,
        files::{list_folder, private_file},
        make_private_folder,
        mark::{self, Mark, MarkRecord},
        parent,
        store::{
            content::DatabaseContent,
            open::{CheckedDatabase, open_checked},
            state,
        },
        sync_folder,
    },
    format::{
        records::{self, FolderOwner},
        run,
    },
    snapshot::{
        files::{FOLDER as SNAPSHOTS, SnapshotFiles},
        reader::SnapshotReader,
    },
};

/// The size of each write to the backup.
const BATCH_BYTES: usize = 4 << 20;

/// The content of a backup, or of a converted folder.
#[derive(Clone, Debug, PartialEq, Eq)]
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
        let (start, last) = (found.outline.start(), found.outline.last());
        Self {
            node: owner.node,
            cluster: found.state.cluster,
            entries: last.index.0 - start.index.0,
            last,
            snapshot: found.state.pointer.as_ref().map(|p| p.meta.last),
        }
    }
}

/// Copies the data folder `dir` to `to`, which must be missing or empty. The node can be running. The backup has the
/// same store.
///
/// # Errors
/// See [`OfflineError`]. A damaged folder is not copied. After an error, there is nothing at `to`.
pub fn backup(dir: &Path, to: &Path) -> Result<BackupSummary, OfflineError> {
    check_target(dir, to)?;
    let source = view_with_snapshot(dir)?;
    let mark = source.view.mark;
    copy_folder(&source, to, mark, |_| 0)
}

/// Copies a folder to `to`, and checks the copy. `mark` determines the copy's kind of store and whether the copy is
/// disabled. `starts` maps the original's number of starts to the copy's.
pub(super) fn copy_folder(
    FolderSnapshot { view, snapshot }: &FolderSnapshot,
    to: &Path,
    mut mark: MarkRecord,
    starts: impl Fn(u64) -> u64,
) -> Result<BackupSummary, OfflineError> {
    let dir = view.folder.path();
    let Some((db, found, owner)) = &view.content else {
        let dir = dir.to_owned();
        return Err(OfflineError::Empty { dir });
    };
    let starts = starts(owner.starts);
    let temporary = TemporaryFolder::create(to)?;
    Folder::unlocked(&temporary.dir).make_database()?;
    let empty = MarkRecord::new(None, owner.incarnation, mark.store);
    let copy = database::open(&temporary.dir, &empty, Purpose::Create)?.into_writable()?;
    let copied = copy_database(&**db, found, FolderOwner { starts, ..*owner }, &*copy);
    mark.frame = copied.map_err(|error| OpenError::from(error).in_folder(dir))?;
    drop(copy);
    if let Some(source) = snapshot {
        copy_snapshot(source, &temporary.dir)?;
    }
    mark.node = owner.node;
    mark.claim = found.claim(starts);
    Mark::create(&temporary.dir, mark)?;
    let checked = open_checked(&Folder::unlocked(&temporary.dir), mark, Purpose::Read);
    let summary = BackupSummary::from_database(&checked.map_err(|error| error.in_folder(to))?);
    temporary.finish(to)?;
    Ok(summary)
}

pub(super) fn check_target(dir: &Path, to: &Path) -> Result<(), OfflineError> {
    if !list_folder(to)?.is_empty() {
        let path = to.to_owned();
        return Err(OfflineError::NotEmpty { path });
    }
    check_outside(dir, to)
}

/// Fails if the new file or folder `to` would be inside `dir` or another data folder, whose files it could replace.
pub(super) fn check_outside(dir: &Path, to: &Path) -> Result<(), OfflineError> {
    let above = parent(to).unwrap_or(Path::new("/"));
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

/// Copies the database, and returns the last frame that was written to the copy.
fn copy_database(
    from: &dyn Database,
    found: &DatabaseContent,
    owner: FolderOwner,
    to: &dyn Database,
) -> Result<FrameId, StorageError> {
    let mut change = Change::new();
    for (key, value) in from.records()? {
        // Records that only other versions know are copied, too, if they are intact.
        if let Err((_, damage)) = records::check(&key, &value)
            && damage != Damage::Unknown
        {
            return Err(from.damaged(StoredItem::Database, damage));
        }
        change.put_record(&key, &value);
    }
    state::put(&mut change, "identity", &owner);
    let (first, last) = (
        found.outline.start().index.next(),
        found.outline.last().index,
    );
    if first <= last {
        from.runs(first, LogIndex::MAX, |run, value| {
            let decoded = run::decode(run, &Bytes::copy_from_slice(value), first, |_| true);
            decoded.map_err(from.damaged_run(run))?;
            if change.size_bytes() >= BATCH_BYTES {
                to.write(&mut change)?;
                change.clear();
            }
            change.put_run(run.first.index, value);
            Ok(true)
        })?;
    }
    Ok(to.write(&mut change)?.frame)
}

fn copy_snapshot(source: &SnapshotReader, to: &Path) -> Result<(), StorageError> {
    let folder = to.join(SNAPSHOTS);
    make_private_folder(&folder).map_err(StorageError::io("create", &folder))?;
    let info = source.info();
    let path = SnapshotFiles::new(to, info.cluster, None).file(info.meta.last);
    let file = private_file().create_new(true).open(&path);
    let mut file = file.map_err(StorageError::io("create", &path))?;
    write(source, info, ExportFormat::Framed, &mut file, &path)?;
    file.sync_all().map_err(StorageError::io("sync", &path))?;
    sync_folder(&folder)
}

/// A folder with a temporary name. It is deleted when this is dropped.
struct TemporaryFolder {
    dir: PathBuf,
    kept: bool,
}

impl TemporaryFolder {
    fn create(target: &Path) -> Result<Self, StorageError> {
        let mut name = target.file_name().unwrap_or_default().to_owned();
        name.push(format!(".temporary-{}", std::process::id()));
        let dir = target.with_file_name(name);
        if dir.exists() {
            // The folder was left behind by a killed process that had the same process id.
            fs::remove_dir_all(&dir).map_err(StorageError::io("remove", &dir))?;
        }
        let created = DirBuilder::new().mode(0o700).create(&dir);
        created.map_err(StorageError::io("create", &dir))?;
        Ok(Self { dir, kept: false })
    }

    fn finish(mut self, target: &Path) -> Result<(), OfflineError> {
        // A rename can only replace an empty folder.
        match fs::rename(&self.dir, target) {
            Ok(()) => self.kept = true,
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                let path = target.to_owned();
                return Err(OfflineError::NotEmpty { path });
            }
            Err(error) => return Err(StorageError::io("rename", &self.dir)(error).into()),
        }
        sync_folder(parent(target).unwrap_or(Path::new("/")))?;
        Ok(())
    }
}

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        if !self.kept {
            // If this fails, the name shows that the folder is incomplete.
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}
