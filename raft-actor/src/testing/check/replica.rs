//! A node's [`Replica`] without the node, with a temporary folder if it has a database.

use std::path::PathBuf;

use raft_core::{Entry, HardState, LogId, SnapshotMeta, Term};
use raft_storage::{Batch, MemoryDisk, OpenedStore};

use super::NewMachine;
use crate::NodeFailure;
use crate::delivery::{RecoverError, Replica};
use crate::ledger::{EntryOutcome, MachineResponse};
use crate::machine::call_catching_panic;
use crate::machine::snapshot_file::CapturedState;
use crate::testing::create_temporary_folder;

pub(super) struct TestReplica {
    /// This field is declared first, so that the database is closed before its folder is deleted.
    pub(super) replica: Replica,
    folder: Option<Folder>,
}

/// How the transaction of a database ends.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum End {
    Commit,
    Sync,
    Lose,
}

struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        // A failed deletion only leaves files in the system's temporary folder.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A snapshot that was written to a store in memory.
pub(super) struct Snapshot(OpenedStore, LogId);

impl Snapshot {
    pub(super) fn write(state: CapturedState) -> Result<Self, String> {
        let store = open_store(&[])?;
        let last = state.ledger.last_applied();
        let meta = SnapshotMeta {
            last,
            ..SnapshotMeta::default()
        };

        call_catching_panic(|| state.write(store.store.snapshots().as_ref(), &meta))?
            .map_err(|error| error.message)?;
        Ok(Self(store, last))
    }
}

/// Returns a store in memory whose log has `entries`.
fn open_store(entries: &[Entry]) -> Result<OpenedStore, String> {
    let mut opened = MemoryDisk::new()
        .open(None)
        .map_err(|error| error.to_string())?;

    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    let mut batch = Batch::new();
    batch.push(Some(state), None, entries.into());

    opened
        .store
        .write(&batch)
        .map_err(|error| error.to_string())?;
    opened.recovered.last = entries.last().map_or(LogId::ZERO, |entry| entry.id);
    Ok(opened)
}

impl TestReplica {
    pub(super) fn new(new_machine: &NewMachine<'_>) -> Result<Self, String> {
        Self::open(new_machine, None, &[])
    }

    /// Starts again with the same folder, as a node with the log `entries` would.
    pub(super) fn reopen(
        self,
        new_machine: &NewMachine<'_>,
        entries: &[Entry],
    ) -> Result<Self, String> {
        drop(self.replica);
        Self::open(new_machine, self.folder, entries)
    }

    fn open(
        new_machine: &NewMachine<'_>,
        folder: Option<Folder>,
        entries: &[Entry],
    ) -> Result<Self, String> {
        let mut replica = Replica::new(Some(new_machine()));
        // The check must see what a restore loses, and an older cluster starts in this way too.
        replica.keeps_first_value = true;
        let store = open_store(entries)?;
        let mut this = Self { replica, folder };

        let recovered = if this.replica.journal.is_some() {
            let Folder(folder) = this.folder.get_or_insert_with(|| {
                let (_, path) =
                    create_temporary_folder().expect("cannot create a temporary folder");
                Folder(path)
            });
            this.replica.recover_database(&store, Some(folder))
        } else {
            this.replica.recover(&store)
        };

        match recovered {
            Ok(()) => Ok(this),
            Err(RecoverError::MachineStorage(reason) | RecoverError::Snapshot { reason, .. }) => {
                Err(reason)
            }
        }
    }

    /// The number of applied entries.
    pub(super) fn position(&self) -> usize {
        self.replica.last_applied().index.0 as usize
    }

    /// Applies entries as one batch, and returns the response to each command.
    pub(super) fn apply(
        &mut self,
        entries: &[Entry],
        end: End,
    ) -> Result<Vec<Option<MachineResponse>>, String> {
        let mut responses = Vec::new();
        let applied = self
            .replica
            .apply_batch(end == End::Sync, |replica, batch| {
                for entry in entries {
                    responses.push(match replica.apply(entry, batch)? {
                        Some(EntryOutcome::Applied { response, .. }) => Some(response),
                        _ => None,
                    });
                }

                if end == End::Lose {
                    return Err(NodeFailure::PartStopped("the test"));
                }
                Ok(())
            });

        match applied {
            Ok(()) | Err(NodeFailure::PartStopped(_)) => Ok(responses),
            Err(failure) => Err(failure.to_string()),
        }
    }

    pub(super) fn capture(&mut self) -> Result<CapturedState, String> {
        self.replica
            .capture_state()
            .map_err(|failure| failure.to_string())
    }

    pub(super) fn restore(&mut self, Snapshot(opened, last): &Snapshot) -> Result<(), String> {
        self.replica
            .restore(opened.store.snapshots().as_ref(), *last)
    }
}
