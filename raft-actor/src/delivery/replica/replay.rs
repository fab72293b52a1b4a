//! Checks a state machine's database at the start, and rebuilds the ledger from its [records](super::journal).
//!
//! Only records prove what a database contains, because opening a deleted database creates an empty one. The digest in
//! a record shows whether the database belongs to another cluster.
//!
//! Invariants:
//! - The state machine applies nothing during a replay: the database already has the effects.
//! - A database that the node rejects is not changed.

use std::path::Path;

use raft_core::LogIndex;
use raft_storage::{LogReader, OpenedStore};

use super::journal::{Batch, BatchRecord, read_records};
use super::{RecoverError, Replica, Stall};
use crate::Fatal;
use crate::delivery::replica::startup::{can_replace_damaged_snapshot, has_whole_log};
use crate::ledger::{EntryOutcome, Ledger};
use crate::machine::disk::hook::DiskHook;
use crate::machine::snapshot_file::{self, SnapshotKind};

/// The maximum number of bytes to read from the log at a time.
pub(super) const MAX_READ_BYTES: usize = 1 << 20;

/// Returns the error for a database that the node does not use.
fn refusal(why: &str, can_rebuild: bool) -> RecoverError {
    let remedy = if can_rebuild {
        "move `state` out of the data folder, and the node rebuilds the database from its snapshot and log, or from \
         other nodes. Keep the old one until you have checked the result"
    } else {
        "replace the node: once `raftctl status` shows a healthy majority without it, move its data folder away and \
         let it join again. Without such a majority, restore a backup"
    };

    RecoverError::MachineStorage(format!(
        "{why}. Nothing was deleted. Check that this is the right data folder, that its volumes are mounted, that \
         nothing else has the database in `state` open, and that this is the right program. Only if the database itself \
         is damaged, lost or wrong, {remedy}"
    ))
}

/// Whether `record` is the record without entries that remains if a founding with a first state is interrupted.
fn is_founding(record: &BatchRecord) -> bool {
    record.first == 2 && record.last == 1
}

fn check_not_ahead(disk: &dyn DiskHook, log_end: LogIndex) -> Result<(), Fatal> {
    let beyond = read_records(disk, log_end.0 + 1)?;
    match beyond.iter().rfind(|it| !is_founding(it)) {
        Some(BatchRecord { last, .. }) => Err(format!(
            "the database contains entry {last}, but the log ends at entry {log_end}"
        )
        .into()),
        None => Ok(()),
    }
}

impl Replica {
    /// Continues with the database if its records reach the snapshot. Otherwise rebuilds it, if that is possible.
    ///
    /// # Errors
    /// The database does not belong to this log, or is the only copy of the state and is incomplete.
    pub(crate) fn recover_database(
        &mut self,
        store: &OpenedStore,
        data_dir: Option<&Path>,
    ) -> Result<(), RecoverError> {
        let snapshots = store.store.snapshots();
        let snapshot = store.recovered.snapshot.as_ref().map(|it| it.last);
        let mut kind = SnapshotKind::Full;
        if let Some(last) = snapshot {
            let opened = match snapshot_file::open(snapshots.as_ref(), last) {
                Ok(opened) => opened,
                // The records do not reach back to entry 1. So to rebuild the ledger, the node must also rebuild the
                // database.
                Err(_) if can_replace_damaged_snapshot(store, last) => {
                    self.with_database(|_, disk| {
                        if disk.open(data_dir)? {
                            check_not_ahead(disk, store.recovered.last.index)?;
                        }
                        Ok(())
                    })
                    .map_err(|why| refusal(&why, true))?;
                    return self.rebuild(store, last);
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
        if !self.supported.supports(self.ledger.versions()) {
            self.stall_until_upgrade(Stall::StateNotRestored, self.ledger.versions());
            return Ok(());
        }

        let refuse =
            |why: String| refusal(&why, kind == SnapshotKind::Full || has_whole_log(store));
        let log = store.store.reader();
        let log_end = store.recovered.last.index;
        let digest = self.ledger.digest();
        let is_complete = self
            .with_database(|replica, disk| {
                Ok(disk.open(data_dir)? && replica.replay(disk, log.as_ref(), log_end)?)
            })
            .map_err(refuse)?;
        if is_complete {
            return Ok(());
        }

        let Some(last) = snapshot else {
            self.ledger = Ledger::new();
            return self.clear_database().map_err(RecoverError::MachineStorage);
        };

        let is_checkpoint = kind == SnapshotKind::Checkpoint;
        if (is_checkpoint && has_whole_log(store)) || can_replace_damaged_snapshot(store, last) {
            tracing::warn!(%last, "the database is missing or does not reach the snapshot");
            self.rebuild(store, last)?;
            if self.ledger.digest() != digest {
                return Err(RecoverError::MachineStorage(format!(
                    "the database was rebuilt from the log, but the commands up to entry {last} gave other \
                     responses than before. Check that this is the right program, and that it is deterministic"
                )));
            }
            Ok(())
        } else if is_checkpoint {
            Err(refuse(format!(
                "the database is missing, outdated or from another node, and only it had the state up to entry {last}"
            )))
        } else {
            tracing::warn!(%last, "the database is missing or does not reach the snapshot: replacing it with the snapshot");
            self.restore(snapshots.as_ref(), last)
                .map_err(|reason| RecoverError::Snapshot { last, reason })
        }
    }

    pub(super) fn clear_database(&mut self) -> Result<(), String> {
        self.with_database(|replica, disk| {
            disk.clear()?;
            replica.read_deadline(disk)
        })
    }

    /// Advances the ledger to the last record. Returns `false` if records are missing.
    fn replay(
        &mut self,
        disk: &mut dyn DiskHook,
        log: &dyn LogReader,
        log_end: LogIndex,
    ) -> Result<bool, Fatal> {
        check_not_ahead(disk, log_end)?;
        let foreign = |last| {
            format!(
                "at entry {last}, the database differs from the log, as one of another cluster would"
            )
        };

        let mut from = self.last_applied().index.0;
        let mut is_connected = false;
        let has_snapshot = from > 0;
        let mut entries = Vec::new().into_iter();
        let mut bytes = 0;
        loop {
            let records = read_records(disk, from)?;
            if records.is_empty() {
                break;
            }

            for record in records {
                let applied = self.last_applied().index.0;
                let follows = record.first == applied + 1 && (is_connected || applied == 0);
                if !follows && record.last != applied {
                    // Without a snapshot, no record was ever deleted.
                    let is_possible = has_snapshot || is_founding(&record);
                    return if is_possible {
                        Ok(false)
                    } else {
                        Err(foreign(applied + 1).into())
                    };
                }

                from = record.last + 1;
                is_connected = true;
                self.deadline_ms = record.deadline_ms;

                let mut batch = Batch::Replaying(record.results.into_iter());
                for index in applied + 1..=record.last {
                    if entries.len() == 0 {
                        entries = log
                            .read(LogIndex(index), log_end, MAX_READ_BYTES)?
                            .into_iter();
                    }
                    let entry = entries.next().ok_or("the log has a gap")?;
                    if self.check_switch(&entry) {
                        self.upgrade_stall = Stall::StateNotRestored;
                        return Ok(true);
                    }

                    let outcome = self.apply(&entry, &mut batch).map_err(|_| foreign(index))?;
                    bytes += entry.size_bytes() as u64;
                    if let Some(EntryOutcome::Applied {
                        response: Ok(response),
                        ..
                    }) = outcome
                    {
                        bytes += response.len() as u64;
                    }
                }

                if record.digest != self.ledger.digest() {
                    return Err(foreign(record.last).into());
                }
            }
        }

        if is_connected {
            self.journal.get_or_insert_default().new_bytes = bytes;
            self.read_deadline(disk)?;
        }
        Ok(is_connected)
    }
}
