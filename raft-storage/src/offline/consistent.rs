//! Reads a data folder that may be in use, as it was at a single moment.
//!
//! A running node may delete files while they are being opened, which looks like damage. So a failed read is retried.
//!
//! RocksDB finds the table files of a database in its manifest, and the log files in the folder. In between, a running
//! node may have written the content of a log file into a table file that is not in this manifest yet, and deleted the
//! log file. The data would then have a gap or end early. So a result is only accepted if all log files that existed
//! before the read still exist afterwards.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use raft_core::{Entry, Incarnation, LogIndex};

use super::OfflineError;
use crate::{
    OpenError, StorageError, StoreKind,
    database::{self, Database, OpenMode, segments::SEGMENT_EXTENSION},
    folder::{
        DATABASE, Folder, FolderUse, exists, folder_use, is_in_use,
        mark::{self, Mark, MarkRecord},
        store::content::for_each_entry,
        store::open::{CheckedDatabase, FolderView, inspect_folder, open_checked},
    },
    notes::OUTVOTED,
    platform::open_files_limit,
    snapshot::reader::SnapshotReader,
};

const MAX_READ_ATTEMPTS: usize = 8;
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The number of files that are opened in addition to the table files or segments of a running node.
const EXTRA_OPEN_FILES: u64 = 48;

/// Checks that `dir` contains data of a node, and that this process can open enough files to read it.
pub(super) fn check_is_data_folder(dir: &Path) -> Result<(), OfflineError> {
    for name in [mark::FILE, DATABASE] {
        let found = exists(&dir.join(name))
            .map_err(StorageError::io("access", dir))
            .map_err(|cause| OfflineError::Inaccessible { cause })?;
        if found {
            return check_open_file_limit(dir, 1);
        }
    }

    let dir = dir.to_owned();
    Err(OfflineError::NotADataFolder { dir })
}

/// Repeats the read `once` until it has seen a consistent state and `is_acceptable` returns true for its result. If no
/// node uses the folder, an unacceptable result is returned without a retry.
pub(super) fn read_consistently<T>(
    dir: &Path,
    mut once: impl FnMut() -> T,
    is_acceptable: impl Fn(&T) -> bool,
) -> Result<T, OfflineError> {
    let mut wait = FIRST_RETRY_DELAY;
    for tried in 1..=MAX_READ_ATTEMPTS {
        let used_before = is_in_use(dir);
        let logs = files(dir, "log");
        let result = once();
        let moved = !logs.iter().all(|log| log.exists());
        let used = used_before || is_in_use(dir);

        // If no node is using the folder, its problems are permanent. Otherwise, a concurrent write may be the cause.
        if !moved && (is_acceptable(&result) || !used || tried == MAX_READ_ATTEMPTS) {
            return Ok(result);
        }

        thread::sleep(wait);
        wait *= 2;
    }

    Err(OfflineError::Moving {
        dir: dir.to_owned(),
        tries: MAX_READ_ATTEMPTS,
    })
}

/// Reads and checks a data folder in the same way as a starting node, but also accepts one that is
/// [retired](MarkRecord::is_retired).
pub(super) fn inspect_data(folder: Folder, purpose: OpenMode) -> Result<FolderView, OpenError> {
    let dir = folder.path().to_owned();
    let view = match Mark::read(&dir) {
        Ok(Some(mark)) if mark.is_retired() => {
            open_checked(&folder, mark, purpose).map(|database| FolderView {
                folder,
                mark,
                database: Some(database),
            })
        }
        _ => inspect_folder(folder, purpose),
    };
    view.map_err(|error| error.in_folder(&dir))
}

fn inspect(dir: &Path) -> Result<FolderView, OpenError> {
    let purpose = OpenMode::for_reading(dir);
    inspect_data(Folder::unlocked(dir), purpose)
}

/// Calls [`inspect_data`] for a folder that may be in use.
pub(super) fn read_folder(dir: &Path) -> Result<FolderView, OfflineError> {
    check_is_data_folder(dir)?;
    Ok(read_consistently(dir, || inspect(dir), Result::is_ok)??)
}

/// Like [`read_folder`], but fails while a node uses the folder.
pub(super) fn read_stopped(dir: &Path) -> Result<FolderView, OfflineError> {
    check_is_stopped(dir)?;
    read_folder(dir)
}

/// Checks that `dir` is a data folder that no node uses.
pub(super) fn check_is_stopped(dir: &Path) -> Result<(), OfflineError> {
    check_is_data_folder(dir)?;
    if folder_use(dir)? != FolderUse::Free {
        let dir = dir.to_owned();
        return Err(OpenError::Locked { dir }.into());
    }
    Ok(())
}

/// The contents of a data folder at a single moment, with its snapshot file. That file is open, so it can be read even
/// if a running node deletes it.
pub(super) struct FolderWithSnapshot {
    pub(super) view: FolderView,
    pub(super) snapshot: Option<Arc<SnapshotReader>>,
}

impl FolderWithSnapshot {
    /// Fails if the snapshot is a checkpoint, because a copy would then lack the state.
    pub(super) fn with_whole_state(self) -> Result<Self, OfflineError> {
        if self.snapshot.as_ref().is_some_and(|it| it.is_checkpoint) {
            let path = self.view.folder.path().to_owned();
            return Err(OfflineError::Checkpoint { path });
        }
        Ok(self)
    }

    pub(super) fn database(&self) -> Result<&CheckedDatabase, OfflineError> {
        let dir = self.view.folder.path().to_owned();
        self.view
            .database
            .as_ref()
            .ok_or(OfflineError::Empty { dir })
    }
}

/// Reads a folder like [`inspect`], and opens the snapshot to which its database refers. Fails if the node is outvoted.
pub(super) fn read_folder_with_snapshot(dir: &Path) -> Result<FolderWithSnapshot, OfflineError> {
    check_is_data_folder(dir)?;

    let once = || {
        let view = inspect(dir)?;
        let snapshot =
            open_snapshot(&view).map_err(|error| OpenError::from(error).in_folder(dir))?;
        Ok::<_, OpenError>(FolderWithSnapshot { view, snapshot })
    };
    let source = read_consistently(dir, once, Result::is_ok)??;

    if let Some((_, found, _)) = &source.view.database
        && let Some(&index) = found.records.cursors.get(OUTVOTED)
    {
        let dir = dir.to_owned();
        return Err(OfflineError::Outvoted { dir, index });
    }
    source.with_whole_state()
}

/// Opens the snapshot to which the database refers.
pub(super) fn open_snapshot(
    view: &FolderView,
) -> Result<Option<Arc<SnapshotReader>>, StorageError> {
    view.database
        .as_ref()
        .and_then(|(_, found, _)| found.records.pointer.as_ref())
        .map(|pointer| view.folder.snapshot(pointer.file_id()))
        .transpose()
}

/// Opens the database of a folder, if there is one, even if a node would refuse the folder. If the mark file cannot be
/// read, the kind of store is inferred from the files.
pub(super) fn open_unchecked(dir: &Path) -> Result<Option<Box<dyn Database>>, OpenError> {
    let mut purpose = OpenMode::for_reading(dir);
    let mut mark = Mark::read(dir).ok().flatten();
    for store in [StoreKind::RocksDb, StoreKind::Segments] {
        if mark.is_none() && store.exists_in(dir)? {
            purpose = OpenMode::Read;
            mark = Some(MarkRecord::new(None, Incarnation(0), store));
        }
    }

    match mark {
        Some(mark) if mark.store.exists_in(dir)? => database::open(dir, &mark, purpose).map(Some),
        _ => Ok(None),
    }
}

/// Returns the files of the database with this extension.
pub(super) fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let Ok(files) = fs::read_dir(dir.join(DATABASE)) else {
        return Vec::new();
    };
    files
        .filter_map(|file| Some(file.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|kind| kind == extension))
        .collect()
}

/// Checks that this process can open enough files to read the folder. If a node is running, all table files or segments
/// must be open at once, because the node may delete any of them. Otherwise, a few open files are enough.
/// The limit must be `factor` times their number.
pub(super) fn check_open_file_limit(dir: &Path, factor: u64) -> Result<(), OfflineError> {
    let tables = if is_in_use(dir) {
        (files(dir, "sst").len() + files(dir, SEGMENT_EXTENSION).len()) as u64
    } else {
        0
    };
    let needed = tables * factor + EXTRA_OPEN_FILES;
    let limit = open_files_limit();
    if needed <= limit {
        return Ok(());
    }

    let dir = dir.to_owned();
    Err(OfflineError::TooFewFiles { dir, needed, limit })
}

/// A range of log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRange {
    /// The index of the first entry. If the log lacks this entry, the range starts with the first entry in the log.
    pub from: LogIndex,
    /// The index of the last entry. If the log lacks this entry, the range ends at the end of the log.
    pub through: LogIndex,
}

/// Calls `each` with the entries in `range`, in order, until it returns false. Only a few entries are in memory at a
/// time.
///
/// # Errors
/// See [`OfflineError`]. If an entry is damaged, the error follows after all entries before it.
pub fn entries(
    dir: &Path,
    range: EntryRange,
    each: impl FnMut(Entry) -> bool,
) -> Result<(), OfflineError> {
    let Some((db, found, _)) = read_folder(dir)?.database else {
        return Ok(());
    };

    let first = range.from.max(found.outline.start().index.next());
    if first > range.through.min(found.outline.last().index) {
        return Ok(());
    }

    for_each_entry(&*db, first, range.through, each)
        .map_err(|error| OpenError::from(error).in_folder(dir).into())
}
