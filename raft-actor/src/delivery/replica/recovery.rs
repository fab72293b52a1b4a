//! Decides at the start what happens to a state machine's database: the node continues with it, replaces it, or rejects
//! it.
//!
//! Only [records](super::journal) prove what a database contains, because opening a deleted database creates an empty
//! one.
//!
//! Invariants:
//! - A database is replaced only if there is a full snapshot, or the log begins at entry 1.
//! - A database is rejected and not changed if it is ahead of the log, if its replayed records differ from the log, or
//!   if it is incomplete and has the only copy of the state.

use std::path::Path;

use raft_core::LogId;
use raft_storage::OpenedStore;

use super::replay::{ReplayOutcome, check_not_ahead};
use super::startup::{can_replace_damaged_snapshot, has_whole_log};
use super::{RecoverError, Replica, Stall};
use crate::ledger::Ledger;
use crate::machine::snapshot_file::{self, SnapshotKind};

/// What the operator can do if a rejected database is really damaged, lost or wrong.
#[derive(Clone, Copy)]
enum Remedy {
    /// The snapshot and the log can provide the state again.
    RebuildDatabase,
    /// On this node, only the database has the state.
    ReplaceNode,
}

/// Returns the error for a database that the node does not use.
fn refusal(why: &str, remedy: Remedy) -> RecoverError {
    let remedy = match remedy {
        Remedy::RebuildDatabase => {
            "move `state` out of the data folder, and the node rebuilds the database from its snapshot and log, or from \
             other nodes. Keep the old one until you have checked the result"
        }
        Remedy::ReplaceNode => {
            "replace the node: once `raftctl status` shows a healthy majority without it, move its data folder away and \
             let it join again. Without such a majority, restore a backup"
        }
    };

    RecoverError::MachineStorage(format!(
        "{why}. Nothing was deleted. Check that this is the right data folder, that its volumes are mounted, that \
         nothing else has the database in `state` open, and that this is the right program. Only if the database itself \
         is damaged, lost or wrong, {remedy}"
    ))
}

impl Replica {
    /// Opens the database, and brings the ledger to the same entry. A database that is missing, or whose records do not
    /// reach the snapshot, is replaced.
    ///
    /// If the program is too old for the stored state, this succeeds, and the replica waits for an upgrade. A rebuild
    /// from the log fails instead, and a newer program must repeat it.
    ///
    /// # Errors
    /// The database does not belong to this log, or is the only copy of the state and is incomplete. Or the snapshot
    /// cannot be read, and the log cannot take its place. Or a rebuild gives other responses than before.
    pub(crate) fn recover_database(
        &mut self,
        store: &OpenedStore,
        data_dir: Option<&Path>,
    ) -> Result<(), RecoverError> {
        // A replay begins with the ledger of the snapshot.
        let snapshot = store.recovered.snapshot.as_ref().map(|it| it.last);
        let mut kind = SnapshotKind::Full;
        if let Some(last) = snapshot {
            let opened = match snapshot_file::open(store.store.snapshots().as_ref(), last) {
                Ok(opened) => opened,
                Err(_) if can_replace_damaged_snapshot(store, last) => {
                    return self.recover_without_snapshot(store, data_dir, last);
                }
                Err(reason) => return Err(RecoverError::Snapshot { last, reason }),
            };
            self.ledger = opened.ledger;
            self.snapshot_cluster_id = opened.cluster;
            kind = opened.kind;
        }

        if let Some(journal) = &mut self.journal {
            journal.snapshot_index = self.ledger.last_applied().index;
            journal.kind_at_start = kind;
        }

        // A program that is too old could misread or change the database, so it does not open the database.
        if !self.supported.supports(self.ledger.versions()) {
            self.stall_until_upgrade(Stall::StateNotRestored, self.ledger.versions());
            return Ok(());
        }

        let remedy = if kind == SnapshotKind::Full || has_whole_log(store) {
            Remedy::RebuildDatabase
        } else {
            Remedy::ReplaceNode
        };
        let outcome = self
            .open_and_replay(store, data_dir)
            .map_err(|why| refusal(&why, remedy))?;

        match (outcome, snapshot) {
            (ReplayOutcome::Replayed | ReplayOutcome::Stalled, _) => Ok(()),
            (ReplayOutcome::RecordsMissing, Some(last)) => self.replace_database(store, last, kind),
            // Without a snapshot, the log is complete, and the running node applies it from entry 1.
            (ReplayOutcome::RecordsMissing, None) => {
                self.ledger = Ledger::new();
                self.clear_database().map_err(RecoverError::MachineStorage)
            }
        }
    }

    fn open_and_replay(
        &mut self,
        store: &OpenedStore,
        data_dir: Option<&Path>,
    ) -> Result<ReplayOutcome, String> {
        let log = store.store.reader();
        self.with_database(|replica, disk| {
            let exists = disk.open(data_dir)?;
            if !exists {
                return Ok(ReplayOutcome::RecordsMissing);
            }
            replica.replay(disk, log.as_ref(), store.recovered.last.index)
        })
    }

    /// Rebuilds the state from the log, because the snapshot that ends at `last` is damaged.
    ///
    /// The records before the snapshot may be deleted, so no replay can rebuild the ledger. The node must apply the
    /// commands again, and that replaces even an intact database.
    fn recover_without_snapshot(
        &mut self,
        store: &OpenedStore,
        data_dir: Option<&Path>,
        last: LogId,
    ) -> Result<(), RecoverError> {
        // The rebuild clears the database, which must therefore not be ahead of the log.
        self.with_database(|_, disk| {
            let exists = disk.open(data_dir)?;
            if exists {
                check_not_ahead(disk, store.recovered.last.index)?;
            }
            Ok(())
        })
        .map_err(|why| refusal(&why, Remedy::RebuildDatabase))?;

        self.rebuild(store, last)
    }

    /// Replaces a database that is missing or does not reach the snapshot, which ends at `last`.
    fn replace_database(
        &mut self,
        store: &OpenedStore,
        last: LogId,
        kind: SnapshotKind,
    ) -> Result<(), RecoverError> {
        // A checkpoint has no state, and a damaged snapshot cannot be restored. Only the whole log can replace them.
        let is_checkpoint = kind == SnapshotKind::Checkpoint;
        if (is_checkpoint && has_whole_log(store)) || can_replace_damaged_snapshot(store, last) {
            tracing::warn!(%last, "the database is missing or does not reach the snapshot");
            return self.rebuild_and_compare(store, last);
        }
        if is_checkpoint {
            let why = format!(
                "the database is missing, outdated or from another node, and only it had the state up to entry {last}"
            );
            return Err(refusal(&why, Remedy::ReplaceNode));
        }

        tracing::warn!(%last, "the database is missing or does not reach the snapshot: replacing it with the snapshot");
        self.restore(store.store.snapshots().as_ref(), last)
            .map_err(|reason| RecoverError::Snapshot { last, reason })
    }

    /// Applies the log through `last` again, and continues with the ledger of the snapshot that ends there. That ledger has
    /// the responses that the callers have received, and every later start begins with it.
    ///
    /// # Errors
    /// The commands give other responses than before, so this node's state may differ from that of the other nodes. A node
    /// that does not compare responses accepts this.
    fn rebuild_and_compare(
        &mut self,
        store: &OpenedStore,
        last: LogId,
    ) -> Result<(), RecoverError> {
        let snapshot_ledger = snapshot_file::open(store.store.snapshots().as_ref(), last)
            .map_err(|reason| RecoverError::Snapshot { last, reason })?
            .ledger;

        if !self.compares_responses {
            let journal = self.journal.get_or_insert_default();
            journal.rebuilt_snapshot = Some((last.index, snapshot_ledger.digest()));
        }
        self.rebuild(store, last)?;

        if self.compares_responses && self.ledger.digest() != snapshot_ledger.digest() {
            // The next start would take this database for that of another cluster, even with a corrected program.
            self.clear_database()
                .map_err(RecoverError::MachineStorage)?;
            return Err(RecoverError::MachineStorage(format!(
                "the database was rebuilt from the log, but the commands up to entry {last} gave other \
                 responses than before. Check that this is the right program, and that it is deterministic. If the \
                 difference is harmless, turn the setting `compare_responses` off"
            )));
        }

        self.ledger = snapshot_ledger;
        Ok(())
    }

    pub(super) fn clear_database(&mut self) -> Result<(), String> {
        self.with_database(|replica, disk| {
            disk.clear()?;
            replica.read_deadline(disk)
        })
    }
}
