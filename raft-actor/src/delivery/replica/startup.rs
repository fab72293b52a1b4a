//! Recovers the replica before the node starts. This applies the log from entry 1 if the snapshot or the database cannot
//! provide the state, and then up to the end of the stored [outcomes](super::outcomes), or the entry at which the replicas
//! have differed.
//!
//! Invariant: only entries that this node has applied before are applied, because only those are known to be committed.

use std::sync::atomic::Ordering;

use raft_core::{Entry, LogId, LogIndex, Recovered, Term};
use raft_storage::{LogReader, OpenedStore};

use super::outcomes::{Outcomes, StoredOutcomes};
use super::replay::MAX_READ_BYTES;
use super::{RecoverError, Replica};
use crate::ledger::Ledger;
use crate::machine::snapshot_file;
use crate::machine::stack;
use crate::shared::integrity::{Integrity, Notes};
use crate::shared::message::RecoveredState;
use crate::{Config, NodeFailure, StartError};

/// The maximum number of entries in one transaction of a replay. If a refused command rolls back the whole transaction,
/// as SQLite's `RAISE(ROLLBACK)` does, the database must repeat the earlier commands.
const MAX_BATCH_ENTRIES: usize = 100;

/// Why the log could not be applied up to the requested entry.
#[derive(Debug, thiserror::Error)]
enum ApplyLogError {
    /// The next entry cannot be read, or needs a newer program. The state is intact.
    #[error("{0}")]
    Blocked(String),
    /// The state machine has failed, so the state must not be used.
    #[error("{0}")]
    MachineFailed(NodeFailure),
}

pub(super) fn has_whole_log(store: &OpenedStore) -> bool {
    store.recovered.log_start.index == LogIndex::ZERO
}

/// Whether the snapshot that ends at `last` is damaged, and the log can take its place.
pub(super) fn can_replace_damaged_snapshot(store: &OpenedStore, last: LogId) -> bool {
    if !has_whole_log(store) {
        return false;
    }

    let damage = snapshot_file::find_damage(store.store.snapshots().as_ref(), last);
    if let Some(error) = &damage {
        tracing::error!("found damage, so check this disk: {error}");
    }
    damage.is_some()
}

impl Replica {
    /// Adopts the node's notes and applies what they require, just before the node starts.
    pub(crate) fn prepare_to_run(
        &mut self,
        opened: &OpenedStore,
    ) -> Result<RecoveredState, NodeFailure> {
        self.integrity.adopt(Notes::of(&opened.cursors));
        self.last_at_start = opened.recovered.last;

        self.apply_known_entries(opened.store.reader().as_ref())?;
        self.set_log_start(opened.recovered.log_start.index.next());

        Ok(RecoveredState {
            progress: self.progress(),
            cluster: self.snapshot_cluster_id,
            has_machine: self.has_machine(),
            variants: self.variants,
            has_fingerprints: self.has_fingerprints(),
            kind_on_disk: self.journal.as_ref().map(|journal| journal.kind_at_start),
            snapshot_space: self.snapshot_space(),
        })
    }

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

        self.apply_log(store.store.reader().as_ref(), last)
            .map_err(|error| error.to_string())?;
        self.replayed_bytes = 0;
        if let Some(journal) = &mut self.journal {
            journal.snapshot_index = last;
            journal.new_bytes = 0;
        }
        Ok(())
    }

    /// Applies the log up to the end of the stored outcomes, so that a program that changes them does not start. After a
    /// difference, it also reaches that entry. The node may be too far behind to learn from a leader that these entries are
    /// committed, and would otherwise set an earlier state aside.
    ///
    /// # Errors
    /// The state machine has failed, or has changed an outcome.
    fn apply_known_entries(&mut self, log: &dyn LogReader) -> Result<(), NodeFailure> {
        let differs_at = self.integrity.difference().map(|it| it.index);
        let Some(last) = differs_at.max(self.outcomes.earlier_end()) else {
            return Ok(());
        };
        if last > self.last_at_start.index || !self.has_machine() || self.is_waiting_for_upgrade() {
            return Ok(());
        }

        match self.apply_log(log, last) {
            Ok(()) => Ok(()),
            Err(ApplyLogError::Blocked(why)) => {
                tracing::warn!("cannot apply the log up to entry {last} yet: {why}");
                Ok(())
            }
            Err(ApplyLogError::MachineFailed(why)) => Err(why),
        }
    }

    /// Applies the log through `last`, and writes the state machine's data.
    ///
    /// # Errors
    /// The log cannot be read, or the state machine has failed or is too old.
    #[cfg(feature = "cli")]
    pub(crate) fn export(
        &mut self,
        log: &dyn LogReader,
        last: LogIndex,
        to: &mut dyn std::io::Write,
    ) -> Result<(), crate::Fatal> {
        if self.is_waiting_for_upgrade() {
            return Err("this program does not support the version of the state".into());
        }
        self.apply_log(log, last)?;

        let written = self.call_machine(|machine| {
            stack::with_large_stack(|| {
                let write = match machine.disk_hook().and_then(|disk| disk.export()) {
                    Some(exported) => exported?,
                    None => machine.snapshot(),
                };
                Ok(write(to)?)
            })
        });
        written?.unwrap_or(Ok(()))
    }

    /// Applies the log through `last`. If that succeeds, a database has synced all of these entries.
    fn apply_log(&mut self, log: &dyn LogReader, last: LogIndex) -> Result<(), ApplyLogError> {
        let mut entries = Vec::new().into_iter();
        while self.last_applied().index < last {
            let applied = self.last_applied().index;
            if entries.len() == 0 {
                entries = log
                    .read(applied.next(), last, MAX_READ_BYTES)
                    .map_err(|error| ApplyLogError::Blocked(error.to_string()))?
                    .into_iter();
            }

            // The database must be durable through the checkpoint, so each batch that can be the last one is synced.
            let sync = last.0 - applied.0 <= MAX_BATCH_ENTRIES as u64;
            self.apply_entries(entries.by_ref().take(MAX_BATCH_ENTRIES), sync)
                .map_err(ApplyLogError::MachineFailed)?;

            if self.is_waiting_for_upgrade() {
                let why = "this program is too old for the log".to_owned();
                return Err(ApplyLogError::Blocked(why));
            }
        }
        Ok(())
    }

    pub(super) fn publish_replay(&self, index: LogIndex) {
        self.replayed_index.store(index.0, Ordering::Relaxed);
    }

    /// Applies `entries` as one batch. It ends early if its record is full, or at an entry that needs a newer program.
    fn apply_entries(
        &mut self,
        mut entries: impl Iterator<Item = Entry>,
        sync: bool,
    ) -> Result<(), NodeFailure> {
        self.apply_batch(sync, |replica, batch| {
            stack::with_machine_stack(|| {
                while !batch.is_full()
                    && let Some(entry) = entries.next()
                    && !replica.check_stall(&entry)
                {
                    replica.publish_replay(entry.id.index);
                    replica.apply(&entry, batch)?;
                    replica.replayed_bytes += entry.size_bytes() as u64;
                }
                Ok(())
            })
        })
    }
}

/// Recovers the state of a new replica from the snapshot or from the state machine's own storage. A node does this before it
/// founds or joins a cluster, so that a node that cannot start replaces no member.
///
/// # Errors
/// The state cannot be restored, or does not match the log.
pub(crate) fn recover_replica(
    mut replica: Replica,
    opened: &OpenedStore,
    config: &Config,
) -> Result<Replica, StartError> {
    replica.compares_responses = config.compare_responses;

    let earlier = load_outcomes(opened);
    let has_new_doubt = earlier.as_ref().is_some_and(|it| it.has_new_doubt);
    replica.integrity.set_new_doubt(has_new_doubt);
    replica.outcomes = Outcomes::new(
        earlier,
        replica.supported.machine,
        &config.accept_changed_history,
    );

    let result = match replica.journal {
        Some(_) => replica.recover_database(opened, config.data_folder()),
        None => replica.recover(opened),
    };
    result.map_err(|error| match error {
        RecoverError::MachineStorage(why) => StartError::PersistedState(why),
        RecoverError::Snapshot { last, reason: why } => StartError::Restore { last, why },
    })?;

    let recovered = &opened.recovered;
    let applied = replica.last_applied();
    if term_at(recovered, applied.index) == Some(applied.term) {
        replica.outcomes.resume_after(applied.index);
        return Ok(replica);
    }

    let log = match recovered.last {
        LogId::ZERO => "the data folder has no log".to_owned(),
        last => format!("the log, which ends at entry {last}, does not"),
    };
    Err(StartError::PersistedState(format!(
        "it includes entry {applied}, but {log}. Check that this is the right data folder, and that its volume is \
         mounted. If so, delete the state machine's own database or files, and the node rebuilds them from the \
         cluster's data. Keep a copy unless another node has that data"
    )))
}

/// Returns the stored outcomes, if they are about this log and can be relied on.
fn load_outcomes(opened: &OpenedStore) -> Option<StoredOutcomes> {
    // A replica that has differed is repaired by computing its state again.
    if Integrity::of(&opened.cursors).has_disputed_responses() {
        return None;
    }

    let outcomes = StoredOutcomes::decode(&opened.store.load_outcomes()?)?;
    let last = outcomes.last;
    (term_at(&opened.recovered, last.index) == Some(last.term)).then_some(outcomes)
}

/// Returns the term of the entry at `index`, if the log contains that index.
fn term_at(recovered: &Recovered, index: LogIndex) -> Option<Term> {
    if index > recovered.last.index || index < recovered.log_start.index {
        return None;
    }

    std::iter::once(&recovered.log_start)
        .chain(&recovered.terms)
        .rfind(|run| run.index <= index)
        .map(|run| run.term)
}
