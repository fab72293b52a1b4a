//! Applies the log before the node starts: from entry 1 if the snapshot or the database cannot provide the state, and
//! up to the entry at which the replicas have differed.
//!
//! Invariant: only entries that this node has applied before are applied, because only those are known to be committed.

use raft_core::{LogId, LogIndex};
use raft_storage::{LogReader, OpenedStore};

use super::replay::MAX_READ_BYTES;
use super::{RecoverError, Replica};
use crate::ledger::Ledger;
use crate::machine::snapshot_file;
use crate::machine::stack;

pub(super) fn has_whole_log(store: &OpenedStore) -> bool {
    store.recovered.log_start.index == LogIndex::ZERO
}

/// Whether the snapshot that ends at `last` is damaged, and the log can take its place.
pub(super) fn can_replace_damaged_snapshot(store: &OpenedStore, last: LogId) -> bool {
    let find = || snapshot_file::find_damage(store.store.snapshots().as_ref(), last);
    let damage = has_whole_log(store).then(find).flatten();
    damage
        .inspect(|error| tracing::error!("found damage, so check this disk: {error}"))
        .is_some()
}

impl Replica {
    /// Applies the log through `last`. A database is cleared first; any other state machine must be in its initial state.
    pub(super) fn rebuild(&mut self, store: &OpenedStore, last: LogId) -> Result<(), RecoverError> {
        tracing::warn!(%last, "rebuilding the state from the log, which begins at entry 1");
        self.apply_whole_log(store, last.index).map_err(|why| {
            let reason = format!("the state cannot be rebuilt from the log either: {why}");
            RecoverError::Snapshot { last, reason }
        })
    }

    fn apply_whole_log(&mut self, store: &OpenedStore, last: LogIndex) -> Result<(), String> {
        self.ledger = Ledger::new();
        if let Some(journal) = &mut self.journal {
            journal.snapshot_index = LogIndex::ZERO;
            self.clear_database()?;
        } else {
            self.notify_version()?;
        }
        self.apply_log(store.store.reader().as_ref(), last)??;
        if let Some(journal) = &mut self.journal {
            (journal.snapshot_index, journal.new_bytes) = (last, 0);
        }
        Ok(())
    }

    /// Brings back the state that has differed from the other replicas. The node may be too far behind to learn from a
    /// leader that these entries are committed, and would otherwise set an earlier state aside.
    ///
    /// # Errors
    /// The state machine has failed.
    pub(crate) fn apply_through_difference(&mut self, log: &dyn LogReader) -> Result<(), String> {
        let last = self
            .notes
            .differs_at
            .filter(|it| *it <= self.last_at_start.index);
        if let Some(last) = last.filter(|_| self.has_machine() && !self.is_waiting_for_upgrade())
            && let Err(why) = self.apply_log(log, last)?
        {
            tracing::warn!("cannot apply the log up to entry {last} yet: {why}");
        }
        Ok(())
    }

    /// Applies the log through `last`. After the inner error, the state is intact, but has not reached `last`.
    fn apply_log(
        &mut self,
        log: &dyn LogReader,
        last: LogIndex,
    ) -> Result<Result<(), String>, String> {
        let mut entries = Vec::new().into_iter();
        while self.last_applied().index < last {
            if entries.len() == 0 {
                entries = match log.read(self.last_applied().index.next(), last, MAX_READ_BYTES) {
                    Ok(read) => read.into_iter(),
                    Err(error) => return Ok(Err(error.to_string())),
                };
            }
            // The database must be durable through the checkpoint.
            let sync = entries
                .as_slice()
                .last()
                .is_some_and(|it| it.id.index == last);
            let applied = self.apply_batch(sync, |replica, batch| {
                stack::with_machine_stack(|| {
                    while !batch.is_full()
                        && let Some(entry) = entries.next()
                        && !replica.check_stall(&entry)
                    {
                        replica.apply(&entry, batch)?;
                    }
                    Ok(())
                })
            });
            applied.map_err(|failure| failure.to_string())?;
            if self.is_waiting_for_upgrade() {
                return Ok(Err(
                    "this program does not support the cluster's version".to_owned()
                ));
            }
        }
        Ok(Ok(()))
    }
}
