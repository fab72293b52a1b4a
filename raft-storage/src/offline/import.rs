//! Imports a snapshot into the folder of a stopped node, as if the leader had sent it.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use raft_core::{HardState, LogId, LogIndex, SnapshotWrite, Term};

use super::{OfflineError, consistent::read_stopped};
use crate::{
    Batch, Damage, MetadataUpdate, OpenError, SnapshotInfo, SnapshotSource as _, Snapshots,
    StorageError, StoreKind,
    folder::state::set_state_aside,
    notes::{COPY, OUTVOTED, TIE},
    open_folder,
    snapshot::{format, reader::SnapshotReader},
};

/// A checked plan for importing a snapshot into a data folder. Creating the plan does not change the folder.
#[derive(Clone, Debug)]
pub struct Import {
    dir: PathBuf,
    file: PathBuf,
    /// The description of the snapshot.
    pub info: SnapshotInfo,
    /// Whether the import keeps the entries after the snapshot, or replaces the whole log.
    pub effect: ImportEffect,
    /// The node's new term, if the snapshot has a higher term than the node. The node has no vote in the new term.
    pub raises_term: Option<Term>,
    /// The owner of the folder when the import was planned. This field and the next two detect later changes of the
    /// folder.
    owner: Option<raft_core::NodeId>,
    hard_state: HardState,
    last: LogId,
    is_disputed: bool,
}

/// What an import does to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportEffect {
    /// The log contains the last entry that the snapshot covers. The import keeps the entries after that entry.
    Begins {
        /// The number of log entries that remain after the snapshot.
        keeps: u64,
    },
    /// The log does not contain the snapshot's last entry. The log is deleted, and a new one starts after the snapshot.
    Replaces {
        /// The last entry of the log that the import deletes.
        last: LogId,
    },
}

impl Import {
    /// Checks the folder and the whole file, and returns what an import would do.
    ///
    /// # Errors
    /// See [`OfflineError`]. For example, the snapshot belongs to another cluster, is damaged, or is not newer than
    /// that of the folder. Returns [`OpenError::Locked`] while the node is running.
    pub fn plan(dir: &Path, file: &Path) -> Result<Self, OfflineError> {
        let view = read_stopped(dir)?;
        view.mark.check_enabled(dir)?;
        let Some((_, found, owner)) = &view.database else {
            let dir = dir.to_owned();
            return Err(OfflineError::Empty { dir });
        };

        let info = read_whole_snapshot(file)?;

        // Another cluster can have different entries with the same indexes and terms.
        let dir = dir.to_owned();
        let file = file.to_owned();
        let Some(theirs) = info.cluster else {
            return Err(OfflineError::SnapshotOfNone { file });
        };
        let Some(ours) = found.records.cluster else {
            return Err(OfflineError::NoCluster { dir });
        };
        if ours != theirs {
            return Err(OfflineError::OtherCluster {
                file,
                theirs,
                dir,
                ours,
            });
        }

        // The log may be compacted up to the folder's snapshot, so an older snapshot could lose entries.
        let last = info.meta.last;
        let covered = found.outline.snapshot_last();
        if last.index <= covered.index {
            return Err(OfflineError::NotNewer {
                file,
                theirs: last,
                dir,
                ours: covered,
            });
        }

        // The later entries continue the snapshot only if the log has the snapshot's last entry (§7).
        let log_last = found.outline.last();
        let effect = if found.outline.id_at(last.index) == Some(last) {
            let keeps = log_last.index.0 - last.index.0;
            ImportEffect::Begins { keeps }
        } else {
            ImportEffect::Replaces { last: log_last }
        };

        let hard_state = found.hard_state();
        Ok(Self {
            dir,
            file,
            effect,
            raises_term: (hard_state.term < last.term).then_some(last.term),
            info,
            owner: owner.node,
            hard_state,
            last: log_last,
            is_disputed: [OUTVOTED, TIE]
                .iter()
                .any(|note| found.records.cursors.contains_key(*note)),
        })
    }

    /// Carries out the import. The file is copied durably into the folder, and then a single write records the snapshot
    /// and updates the log. After a crash, the folder has either its old snapshot and log or the new ones.
    ///
    /// In comparisons of the replicas, the node's state then counts as a copy of another node's state. A database that
    /// has differed from other replicas moves to `set-aside`.
    ///
    /// The folder is opened in the same way as by its node, which increments the number of starts. This is harmless,
    /// because that number only has to increase.
    ///
    /// # Errors
    /// The errors of [`plan`](Self::plan). [`OfflineError::Moving`] if the folder has changed since the plan, and
    /// [`OfflineError::SnapshotReplaced`] if the file has.
    pub fn carry_out(&self) -> Result<(), OfflineError> {
        let opened = open_folder(&self.dir, self.owner, StoreKind::default())?;
        let mut store = opened.store;

        // The operator has agreed to the plan. If the node has run since, the import could delete other entries.
        let is_unchanged = opened.recovered.last == self.last
            && opened.recovered.hard_state == self.hard_state
            && opened.identity.cluster == self.info.cluster;
        if !is_unchanged {
            return Err(OfflineError::Moving {
                dir: self.dir.clone(),
                tries: 1,
            });
        }

        self.copy_file(store.snapshots().as_ref())?;

        // The note comes first, so that the imported state has no vote in comparisons, even after a crash.
        let last = self.info.meta.last.index;
        store.record(&note_update(COPY, Some(last)))?;
        store.write(&self.to_batch())?;

        // The node could otherwise continue with a database that has differed. An outvoted node keeps its note until that
        // database is gone. The note `TIE` remains, because only a comparison can show that the replicas agree again.
        if self.is_disputed {
            set_state_aside(&self.dir, last)?;
            store.record(&note_update(OUTVOTED, None))?;
        }
        store.close()?;
        Ok(())
    }

    /// Copies the snapshot into the folder. Until a write records the copy, it has no effect.
    fn copy_file(&self, snapshots: &dyn Snapshots) -> Result<(), OfflineError> {
        let unreadable = |error| import_error(&self.file, error);
        let source = SnapshotReader::open(&self.file).map_err(unreadable)?;

        // The copy gets the planned index, which would be wrong for the state of another snapshot.
        if *source.info() != self.info {
            let file = self.file.clone();
            return Err(OfflineError::SnapshotReplaced { file });
        }

        let mut sink = snapshots.create(&self.info.meta)?;
        for number in 0..self.info.chunks() {
            sink.write(&source.read_chunk(number).map_err(unreadable)?)?;
        }
        sink.finish()?;
        Ok(())
    }

    /// Returns the write that records the snapshot, updates the log and raises the term.
    fn to_batch(&self) -> Batch {
        let mut batch = Batch::new();
        batch.push_snapshot(SnapshotWrite {
            snapshot: self.info.meta.clone(),
            log_start: self.info.meta.last,
            replaces_log: matches!(self.effect, ImportEffect::Replaces { .. }),
        });

        let raised = self.raises_term.map(|term| HardState {
            term,
            voted_for: None,
        });
        batch.push(raised, None, [].into());
        batch
    }
}

/// Checks that `file` is an intact snapshot with a state, and returns its description.
fn read_whole_snapshot(file: &Path) -> Result<SnapshotInfo, OfflineError> {
    let unreadable = |error| import_error(file, error);
    let source = SnapshotReader::open(file).map_err(unreadable)?;
    if source.is_checkpoint {
        let path = file.to_owned();
        return Err(OfflineError::Checkpoint { path });
    }

    for number in 0..source.info().chunks() {
        source.read_chunk(number).map_err(unreadable)?;
    }
    Ok(source.info().clone())
}

/// Returns the update that sets the note `name` to `index`, or deletes it.
fn note_update(name: &str, index: Option<LogIndex>) -> MetadataUpdate {
    MetadataUpdate {
        cursors: [(name.to_owned(), index)].into(),
        ..MetadataUpdate::default()
    }
}

/// Returns why an exported file cannot be imported, with advice that fits such a file.
pub(super) fn import_error(file: &Path, error: StorageError) -> OfflineError {
    let StorageError::Damaged { item, damage, .. } = error else {
        return error.into();
    };

    let path = file.to_owned();
    if let Damage::NewerVersion { found, known } = damage {
        return OpenError::NewerFormat { path, found, known }.into();
    }

    let mut start = [0; format::MAGIC.len()];
    let read = File::open(file).and_then(|mut file| file.read_exact(&mut start));
    if read.is_ok() && start == *format::MAGIC {
        return OfflineError::SnapshotDamaged {
            file: path,
            item,
            damage,
        };
    }
    OfflineError::NotASnapshot { file: path }
}
