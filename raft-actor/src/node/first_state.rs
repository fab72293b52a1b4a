//! Founds a cluster with existing data. The data becomes a snapshot that ends at the first entry, so every node that
//! joins receives the data.
//!
//! Invariants:
//! - The members are stored last. Until then, the folder belongs to no cluster, and the next start with `lead` completes
//!   the founding.
//! - A *mark* beside the file prevents a second import, which would silently replace a lost folder with old data. It is
//!   written after the members, because an interrupted start must read the file again.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::membership::Configuration;
use raft_core::{ClusterId, Entry, EntryKind, HardState, LogId, SnapshotMeta, SnapshotWrite};
use raft_storage::Batch;
use raft_storage::offline::FileKind;

use super::spawn::{PreparedNode, random_cluster_id};
use crate::config::Store;
use crate::config::wording::SettingSyntax;
use crate::ledger::Ledger;
use crate::machine::TaskSpawner;
use crate::machine::snapshot_file::FIRST_ENTRY;
use crate::machine::snapshot_file::{CapturedMachine, CapturedState, SnapshotKind};
use crate::machine::stack::DropOnLargeStack;
use crate::members::ClusterFormation;
use crate::{NodeFailure, SnapshotCheck, SnapshotWriter, StartError};

const MARK_SUFFIX: &str = ".imported";

impl PreparedNode {
    /// Fails if a new node has a first state but does not start with `lead`, because the cluster would never get that
    /// state.
    pub(super) fn check_no_first_state(&self) -> Result<(), StartError> {
        let has_first_state =
            self.config.first_state.is_some() || self.store.recovered.snapshot.is_some();
        if has_first_state && self.store.identity.known.is_none() {
            return Err(StartError::FirstState(format!(
                "the settings or the data folder have one, but only `lead` can use it. Start the first node \
                 with {}, and let the others join without `first_state`",
                SettingSyntax::current().format_lead()
            )));
        }
        Ok(())
    }

    /// Warns if a member ignores a first state that it has not imported in its current form. The folder may be left over from a trial.
    pub(super) fn warn_of_unused_first_state(&self) {
        if let Some(path) = &self.config.first_state
            && self.store.identity.known.is_some()
            && path.exists()
            && !self
                .import_mark()
                .is_some_and(|mark| is_unchanged_since(path, &mark))
        {
            tracing::warn!(
                "ignoring the first state {}, because the data folder already belongs to a cluster. If that folder is only \
                 left over from a trial, stop the node and move the folder away",
                path.display()
            );
        }
    }

    /// A cluster with a first state never has entry 1 in its log.
    fn may_have_first_state(&self) -> bool {
        self.store.recovered.log_start.index >= FIRST_ENTRY.index
    }

    /// Returns the path of the first state's mark. Tests import one file many times, so a node in memory has none.
    fn import_mark(&self) -> Option<PathBuf> {
        let address = self.config.advertised_address().unwrap_or_default();
        if raft_net::is_within_process(&address) || matches!(self.config.store, Store::Memory(_)) {
            return None;
        }

        let mut path = self.config.first_state.clone()?.into_os_string();
        path.push(MARK_SUFFIX);
        Some(path.into())
    }

    /// Called at every start of a member, so a start that was interrupted before the mark also gets one.
    pub(super) fn mark_first_state_as_imported(&self) {
        let has_file = self.config.first_state.as_deref().is_some_and(Path::exists);
        if let Some(mark) = self.import_mark()
            && has_file
            && self.may_have_first_state()
            && !mark.exists()
            && let Err(error) = create_mark(&mark)
        {
            tracing::warn!(
                "cannot create {}: {error}. So remove the setting `first_state`, or a start without the data folder imports \
                 the old data again",
                mark.display()
            );
        }
    }

    /// Makes the first state, if there is one, the snapshot and the state of this node. Returns the id of the cluster
    /// that this snapshot belongs to. The caller then stores the `members`.
    ///
    /// # Errors
    /// The state machine cannot read the first state, or a write fails. The next start reads the file again, unless
    /// the failed write has reached the log.
    pub(super) fn store_first_state(
        &mut self,
        members: &Configuration,
    ) -> Result<Option<ClusterId>, StartError> {
        // An earlier start has stored the snapshot, but not the members. This start has already restored that snapshot.
        if self.store.recovered.snapshot.is_some() {
            tracing::warn!(
                "completing an interrupted cluster creation with the first state that is already in the data folder"
            );
            return Ok(self.replica.snapshot_cluster_id);
        }
        let Some(path) = self.config.first_state.clone() else {
            return Ok(self.replica.snapshot_cluster_id);
        };

        if let Some(mark) = self.import_mark().filter(|mark| mark.exists()) {
            return Err(StartError::FirstState(format!(
                "{} was imported before, and lacks all later writes. If this node has run before, its data folder is missing: \
                 check the volume, or restore a backup. To import the file again, as after a trial, delete {}",
                path.display(),
                mark.display()
            )));
        }

        let advice = advice_for_file(&path, self.replica.has_machine());
        let failed = |why| StartError::FirstState(format!("{}: {why}{advice}", path.display()));
        if !self.replica.has_machine() {
            return Err(failed("this program has no state machine".to_owned()));
        }

        let writer = self.replica.first_state(&path).map_err(failed)?;
        let cluster = random_cluster_id()?;
        let snapshot = SnapshotMeta {
            last: FIRST_ENTRY,
            configuration: Arc::new(members.clone()),
        };
        let snapshots = self.store.store.snapshots();
        self.state_after_first_entry(cluster, members, writer)
            .write(snapshots.as_ref(), &snapshot)
            .map_err(|error| failed(error.message))?;

        // Restore the snapshot before the log refers to it. Otherwise, a file that the state machine rejects would
        // prevent every later start.
        self.replica
            .restore(snapshots.as_ref(), FIRST_ENTRY)
            .map_err(failed)?;
        self.begin_log_after(snapshot)?;

        tracing::info!(%cluster, "formed a new cluster with the state in {}", path.display());
        Ok(Some(cluster))
    }

    /// Returns the state of a new cluster that has applied only its first entry, with the data that `writer` writes.
    fn state_after_first_entry(
        &self,
        cluster: ClusterId,
        members: &Configuration,
        writer: SnapshotWriter,
    ) -> CapturedState {
        let formation = ClusterFormation {
            cluster,
            members: members.folders(),
        };
        let LogId { term, index } = FIRST_ENTRY;
        let entry = Entry::new(term, index, EntryKind::Birth, formation.encode());

        // The data is meant for this program, so the cluster uses this program's versions from the start.
        let versions = self.replica.progress().supported;
        CapturedState {
            kind: SnapshotKind::Full,
            cluster: Some(cluster),
            ledger: Ledger::after_first_entry(&entry, versions),
            machine: Some(CapturedMachine {
                writer: DropOnLargeStack(Some(writer)),
                check: SnapshotCheck::none(),
            }),
            tasks: TaskSpawner::default(),
            tolerated_damage: None,
        }
    }

    /// Records `snapshot` as the start of the empty log, and raises the term to that of its last entry, in one write.
    fn begin_log_after(&mut self, snapshot: SnapshotMeta) -> Result<(), NodeFailure> {
        let last = snapshot.last;
        let hard_state = HardState {
            term: last.term,
            voted_for: None,
        };

        // Raft starts from these values, which were read before this write.
        let recovered = &mut self.store.recovered;
        recovered.hard_state = hard_state;
        recovered.snapshot = Some(snapshot.clone());
        recovered.log_start = last;
        recovered.last = last;

        let mut batch = Batch::new();
        batch.push_snapshot(SnapshotWrite {
            snapshot,
            log_start: last,
            replaces_log: true,
        });
        batch.push(Some(hard_state), None, [].into());
        Ok(self.store.store.write(&batch)?)
    }
}

fn is_unchanged_since(file: &Path, mark: &Path) -> bool {
    let modified = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
    // SQLite writes to its WAL first.
    let mut wal = file.as_os_str().to_owned();
    wal.push("-wal");
    modified(file).max(modified(wal.as_ref())) <= modified(mark)
}

fn create_mark(mark: &Path) -> io::Result<()> {
    File::create(mark)?.sync_all()?;
    mark.parent()
        .map_or(Ok(()), raft_storage::platform::sync_folder)
}

/// Returns the end of an error message if `path` is a kind of file that is easy to mistake for a first state.
fn advice_for_file(path: &Path, has_machine: bool) -> &'static str {
    match FileKind::of(path) {
        Some(FileKind::Backup) => {
            ". This file is a backup: run `raftctl restore FILE DIR`, and start a node on DIR"
        }
        Some(FileKind::Snapshot) if has_machine => {
            ". This file is a snapshot: run `raftctl extract FILE STATE`, and use STATE instead"
        }
        _ => "",
    }
}
