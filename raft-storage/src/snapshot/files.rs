//! Snapshots as files, in a folder of their own next to the database.
//!
//! Invariants:
//! - A file with the name of a snapshot is complete and durable: it was written under a temporary name, synced and
//!   renamed, and then the folder was synced.
//! - A file is only deleted once a durable write refers to a newer one. When a node starts, it deletes all snapshot
//!   files that the database does not refer to.

use std::{
    collections::BTreeSet,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use raft_core::{ClusterId, LogId, LogIndex, SnapshotMeta, Term};

use super::{
    SnapshotInfo, SnapshotSink, SnapshotSource, Snapshots, random_id, reader::SnapshotReader,
    writer::SnapshotWriter,
};
use crate::folder::{
    files::{list_folder, remove_file},
    sync_folder,
};
use crate::format::checksummed::{VERSION_1, VERSION_4};
use crate::{Batch, InvalidWrite, OpenError, StorageError, StoreState, lock::lock, platform};

/// The name of the subfolder of the data folder that contains the snapshot files.
pub(crate) const SNAPSHOT_FOLDER: &str = "snapshots";

const COMPLETE_SUFFIX: &str = ".snap";
pub(crate) const PARTIAL_SUFFIX: &str = ".part";

/// The values by which the database identifies a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotFileId {
    pub(crate) last: LogId,
    pub(crate) snapshot_id: u128,
    pub(crate) size_bytes: u64,
}

/// Stores [`Snapshots`] as files with checksums, in the subfolder `snapshots`. Clones share the same snapshots.
///
/// A custom store calls [`load`](Self::load) when it is opened, [`before_write`](Self::before_write) and
/// [`after_write`](Self::after_write) around its writes, and [`close`](Self::close) when it is closed.
#[derive(Clone, Debug)]
pub struct SnapshotFiles {
    pub(super) dir: PathBuf,
    state: Arc<Mutex<SnapshotFilesState>>,
}

#[derive(Debug, Default)]
pub(super) struct SnapshotFilesState {
    pub(super) is_closed: bool,
    cluster: Option<ClusterId>,
    /// The snapshot to which the database refers.
    current: Option<SnapshotFileId>,
    /// The last entry of the snapshot that a write in progress will refer to. That snapshot must not be deleted.
    reserved: Option<LogId>,
    /// The snapshot that was finished last.
    pub(super) newest: Option<SnapshotFileId>,
}

impl SnapshotFilesState {
    /// Returns whether the database refers to this snapshot, or is about to.
    pub(super) fn is_needed(&self, last: LogId) -> bool {
        self.reserved == Some(last) || self.current.is_some_and(|current| current.last == last)
    }
}

impl SnapshotFiles {
    /// Returns the snapshots in `data_dir`, and deletes all except the one to which `state` refers. The folder must
    /// exist, and no other store may use it.
    ///
    /// # Errors
    /// [`SnapshotMissing`](OpenError::SnapshotMissing), or an error of the snapshot file or the operating system.
    pub fn load(data_dir: impl AsRef<Path>, state: &StoreState) -> Result<Self, OpenError> {
        let files = Self::new(data_dir.as_ref(), state.cluster, None);
        if let Some(SnapshotMeta { last, .. }) = state.snapshot {
            let current = files.reserve(last).map_err(|error| match error {
                StorageError::Refused(_) => OpenError::SnapshotMissing {
                    file: files.file(last),
                },
                error => error.into(),
            })?;
            files.set_current(current);
        }

        files.remove_others()?;
        Ok(files)
    }

    /// Checks the snapshot to which `batch` refers, if there is one, and protects it from deletion.
    ///
    /// # Errors
    /// [`Refused`](StorageError::Refused) if it does not exist, or an error of its file.
    pub fn before_write(&self, batch: &Batch) -> Result<(), StorageError> {
        if let Some((meta, _)) = batch.snapshot() {
            self.reserve(meta.last)?;
        }
        Ok(())
    }

    /// Deletes the snapshots that `state` no longer needs, and remembers the cluster id for new snapshots. Call this
    /// whenever a changed state is durable, including after a [`MetadataUpdate`](crate::MetadataUpdate).
    ///
    /// # Errors
    /// An error of the snapshot file or the operating system.
    pub fn after_write(&self, state: &StoreState) -> Result<(), StorageError> {
        self.set_cluster(state.cluster);

        let current = self.state().current.map(|current| current.last);
        match &state.snapshot {
            Some(meta) if current != Some(meta.last) => {
                self.set_current(self.reserve(meta.last)?);
                self.remove_older()
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn new(
        data_dir: &Path,
        cluster: Option<ClusterId>,
        current: Option<SnapshotFileId>,
    ) -> Self {
        let state = SnapshotFilesState {
            cluster,
            current,
            ..SnapshotFilesState::default()
        };
        Self {
            dir: data_dir.join(SNAPSHOT_FOLDER),
            state: Arc::new(state.into()),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, SnapshotFilesState> {
        lock(&self.state)
    }

    /// Sets the cluster id that is written into snapshots created from now on.
    pub(crate) fn set_cluster(&self, cluster: Option<ClusterId>) {
        self.state().cluster = cluster;
    }

    /// Closes the snapshot files. After this call, no snapshot can be created, finished or opened.
    pub fn close(&self) {
        self.state().is_closed = true;
    }

    pub(super) fn check_open(&self) -> Result<(), StorageError> {
        if self.state().is_closed {
            return Err(StorageError::Closed);
        }
        Ok(())
    }

    pub(crate) fn file(&self, last: LogId) -> PathBuf {
        self.dir.join(format!(
            "{:020}-{}{COMPLETE_SUFFIX}",
            last.index.0, last.term.0
        ))
    }

    /// Reserves the snapshot that ends at `last` for a write that will refer to it. From now on, it is not deleted.
    pub(crate) fn reserve(&self, last: LogId) -> Result<SnapshotFileId, StorageError> {
        self.state().reserved = Some(last);

        let file = self.file(last);
        if !file.is_file() {
            return Err(StorageError::Refused(InvalidWrite::SnapshotAbsent { last }));
        }

        // Do not check a new file here, because an error would stop the node. The file's readers find any damage, and
        // start a repair.
        if let Some(newest) = self.state().newest.filter(|newest| newest.last == last) {
            return Ok(newest);
        }

        let source = SnapshotReader::open(&file)?;
        let current = source.file_id(last);
        source.check_matches(&current)?;
        Ok(current)
    }

    /// Remembers that a durable write has made `current` the snapshot to which the database refers.
    pub(crate) fn set_current(&self, current: SnapshotFileId) {
        let mut state = self.state();
        state.current = Some(current);
        state.reserved = None;
    }

    /// Deletes all snapshots that are older than the one to which the database refers.
    pub(crate) fn remove_older(&self) -> Result<(), StorageError> {
        let current = self.state().current.map(|current| current.last);
        self.remove_where(|last| match (last, current) {
            (Some(last), Some(current)) => last != current && last.index <= current.index,
            _ => false,
        })
    }

    /// Deletes all snapshots except the one to which the database refers. Call this only on startup, when no snapshot
    /// is being written.
    pub(crate) fn remove_others(&self) -> Result<(), StorageError> {
        let current = self.state().current.map(|current| current.last);
        self.remove_where(|last| last.is_none() || last != current)
    }

    /// Deletes the snapshot files for which `should_remove` returns true. The argument of `should_remove` is the last
    /// entry of a complete snapshot, or `None` for an incomplete one. Continues after an error, and returns the first
    /// error.
    fn remove_where(
        &self,
        should_remove: impl Fn(Option<LogId>) -> bool,
    ) -> Result<(), StorageError> {
        let mut result = Ok(());
        for file in list_folder(&self.dir)? {
            let name = file.file_name().to_string_lossy().into_owned();
            let part = name.contains(PARTIAL_SUFFIX);
            let last = parse_name(&name);
            if (part || last.is_some()) && should_remove(last) {
                let removed = remove_file(&file.path());
                result = result.and(removed);
            }
        }
        result
    }

    /// Returns the last entries of all complete snapshots, in order.
    pub(crate) fn list(&self) -> Result<BTreeSet<LogId>, StorageError> {
        let snapshots = list_folder(&self.dir)?
            .into_iter()
            .filter_map(|file| parse_name(&file.file_name().to_string_lossy()))
            .collect();
        Ok(snapshots)
    }

    fn create_file(
        &self,
        meta: &SnapshotMeta,
        version: u8,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.check_open()?;
        self.create_folder()?;

        let info = SnapshotInfo {
            meta: meta.clone(),
            cluster: self.state().cluster,
            id: random_id()?,
            bytes: 0,
        };
        let writer = SnapshotWriter::create(self.clone(), info, version)?;
        Ok(Box::new(writer))
    }

    fn create_folder(&self) -> Result<(), StorageError> {
        match platform::create_private_folder(&self.dir) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(StorageError::io("create", &self.dir)(error))
            }
            // The process that created the folder may have been killed before it synced the parent folder.
            _ => sync_folder(self.dir.parent().unwrap_or(Path::new("."))),
        }
    }
}

/// Parses the name of a snapshot file into the last entry that the snapshot covers. Returns `None` for any other file
/// name.
fn parse_name(name: &str) -> Option<LogId> {
    let (index, term) = name.strip_suffix(COMPLETE_SUFFIX)?.split_once('-')?;
    Some(LogId::new(
        Term(term.parse().ok()?),
        LogIndex(index.parse().ok()?),
    ))
}

impl Snapshots for SnapshotFiles {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.create_file(meta, VERSION_1)
    }

    fn create_checkpoint(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.create_file(meta, VERSION_4)
    }

    fn open(&self, last: LogId) -> Result<Box<dyn SnapshotSource>, StorageError> {
        self.check_open()?;
        let source = SnapshotReader::open(&self.file(last)).map_err(|error| match error {
            StorageError::Io { cause, .. } if cause.kind() == ErrorKind::NotFound => {
                StorageError::NoSnapshot { last }
            }
            error => error,
        })?;

        let expected = match self.state().current {
            Some(current) if current.last == last => current,
            _ => source.file_id(last),
        };
        source.check_matches(&expected)?;
        Ok(Box::new(source))
    }

    fn remove(&self, last: LogId) -> Result<(), StorageError> {
        let state = self.state();
        if state.is_closed || state.is_needed(last) {
            return Ok(());
        }
        remove_file(&self.file(last))
    }
}
