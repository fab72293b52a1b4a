//! Reads the snapshot and the entries of a data folder or a backup file. The caller interprets both.

use std::{path::Path, sync::Arc};

use raft_core::{Entry, LogIndex};

use super::{
    OfflineError,
    backup::TemporaryFolder,
    backup_file::unpack,
    consistent::{open_snapshot, read_folder},
};
use crate::{
    SnapshotSource,
    folder::store::{content::for_each_entry, open::FolderView},
    snapshot::reader::SnapshotReader,
};

/// A log and its snapshot, at a single moment.
pub struct LogSource {
    view: FolderView,
    snapshot: Option<Arc<SnapshotReader>>,
    /// The last field, so that the folder is deleted after its files are closed.
    _unpacked: Option<TemporaryFolder>,
}

impl LogSource {
    /// Opens the data folder `from`. If `target` is set, `from` can also be a backup file, which is unpacked into the
    /// temporary folder for `target`.
    ///
    /// # Errors
    /// See [`OfflineError`].
    pub fn open(from: &Path, target: Option<&Path>) -> Result<Self, OfflineError> {
        let mut folder = from.to_owned();
        let mut unpacked = None;
        if let Some(target) = target
            && from.is_file()
        {
            let temporary = TemporaryFolder::create(target)?;
            folder = temporary.dir.join("backup");
            unpack(from, &folder)?;
            unpacked = Some(temporary);
        }

        let view = read_folder(&folder)?;
        Ok(Self {
            snapshot: open_snapshot(&view).ok().flatten(),
            view,
            _unpacked: unpacked,
        })
    }

    /// The snapshot, if there is one that can be opened.
    #[must_use]
    pub fn snapshot(&self) -> Option<&dyn SnapshotSource> {
        self.snapshot.as_deref().map(|it| it as _)
    }

    /// The index of the last entry.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        match &self.view.database {
            Some((_, found, _)) => found.outline.last().index,
            None => LogIndex::ZERO,
        }
    }

    /// Calls `each` with the entries from the index `from` on, until it returns false.
    ///
    /// # Errors
    /// An entry cannot be read.
    pub fn entries(
        &self,
        from: LogIndex,
        each: impl FnMut(Entry) -> bool,
    ) -> Result<(), OfflineError> {
        let Some((db, found, _)) = &self.view.database else {
            return Ok(());
        };

        let first = from.max(found.outline.start().index.next());
        if first <= found.outline.last().index {
            for_each_entry(&**db, first, LogIndex::MAX, each)?;
        }
        Ok(())
    }
}

impl std::fmt::Debug for LogSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("LogSource")
            .field(&self.view.folder.path())
            .finish()
    }
}
