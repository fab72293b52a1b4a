//! The log store of a data folder: a [database](crate::database) of either kind, with the mark file and the snapshots
//! next to it.
//!
//! Invariants:
//! - A write is a single change of the database. It contains the term, the vote, the truncation, the entries, and the
//!   snapshot with the new start of the log.
//! - Before the change is written, the mark file stops claiming the entries that the change removes. After the change,
//!   and before the write is confirmed, the term and the vote are also synced in the mark file.
//! - A run of entries is truncated by rewriting it in the same change. So the log always consists of runs without gaps.
//! - A compaction only moves the stored start of the log. The disk space is freed later ([`cleanup`]).
//! - The database is behind a lock that readers share. When the store is closed, the database is closed for all of
//!   them.

mod cleanup;
pub(crate) mod content;
pub(crate) mod crash_point;
pub(crate) mod open;
mod read;
pub(crate) mod state;

use std::sync::Arc;

use raft_core::{Entry, HardState, LogId, LogIndex, NodeId, SnapshotMeta, Term};

use super::{
    Folder,
    files::WatchedFile,
    mark::{self, Mark},
    outcomes,
};
use crate::{
    Batch, Damage, DurableState, LogReader, LogStore, MetadataUpdate, Snapshots, StorageError,
    StoredItem,
    database::{Change, Database},
    format::{records::SnapshotPointer, run},
    outline::LogSummary,
    snapshot::files::SnapshotFiles,
};
use cleanup::CleanupThread;
use crash_point::CrashPoint;
use read::SharedDatabase;
use state::NodeRecords;

/// The log store of an open data folder.
struct FolderStore {
    shared_db: Arc<SharedDatabase>,
    mark: Mark,
    hard_state: HardState,
    outline: LogSummary,
    /// An in-memory copy of the database's records. The term, the vote and the snapshot in this copy are not updated
    /// after the store was opened.
    records: NodeRecords,
    snapshots: SnapshotFiles,
    cleanup: CleanupThread,
    /// The error that has disabled further writes. While a write is in progress, this holds an error saying that the
    /// write was interrupted.
    failure: Option<StorageError>,
    /// The database change that is being built. It is kept between writes, so that its buffer is reused.
    pending_change: Change,
    outcomes: outcomes::OutcomesWriter,
    /// The folder itself, and the files that must stay in it while the store is open.
    watched_files: Vec<WatchedFile>,
    /// The snapshot to which the database refers.
    snapshot_file: Option<WatchedFile>,
    /// The locked data folder. Its lock is released last, after the database and the mark file were closed.
    folder: Option<Folder>,
}

impl FolderStore {
    /// Runs a write operation. If it fails or panics, all later operations are refused.
    fn run_write(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if let Some(cause) = &self.failure {
            return Err(cause.clone());
        }

        self.failure = Some(StorageError::Panicked("inside the store".to_owned()));
        // If the folder or one of its files was deleted, report that instead of the error, because a deletion can cause
        // all kinds of errors.
        let result = call(self).map_err(|error| match self.check_files() {
            Ok(()) => error,
            Err(deleted) => deleted,
        });
        self.failure = result.clone().err();
        result
    }

    fn check_files(&self) -> Result<(), StorageError> {
        self.watched_files
            .iter()
            .chain(&self.snapshot_file)
            .try_for_each(WatchedFile::check)
    }

    fn try_write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        let after = self
            .outline
            .after_batch(self.hard_state, batch)
            .map_err(StorageError::Refused)?;
        if batch.is_empty() {
            return Ok(());
        }

        if batch.entries().any(run::needs_format_5) {
            self.mark.raise_to_format_5()?;
        }

        let file = match batch.snapshot() {
            Some((SnapshotMeta { last, .. }, _)) => Some(self.snapshots.reserve(*last)?),
            None => None,
        };
        let shared = self.shared_db.clone();
        let guard = shared.read_lock();
        let db = guard.as_deref().ok_or(StorageError::Closed)?;

        if let Some(hard_state) = batch.hard_state() {
            state::put(&mut self.pending_change, "hard_state", &hard_state);
        }
        let records_changed = self.remove_entries(db, batch)?;
        self.append_entries(batch);
        if let Some((meta, log_start)) = batch.snapshot()
            && let Some(file) = &file
        {
            let pointer = SnapshotPointer {
                meta: meta.clone(),
                log_start,
                snapshot_id: file.snapshot_id,
                size_bytes: file.size_bytes,
                first_run_index: first_run_index(db, batch, &after, log_start),
            };
            state::put(&mut self.pending_change, "snapshot", &pointer);
        }

        if batch.replaced().is_some() {
            self.shared_db
                .announce_replacement(self.outline.last().index);
        }
        self.write_change(db)?;
        self.shared_db.publish_log_bounds(&after);
        crash_point::crash_if_requested(CrashPoint::BatchWritten)?;

        self.outline = after;
        self.update_mark(batch, records_changed)?;
        if let Some(file) = file {
            self.snapshot_file = Some(WatchedFile::new(&self.snapshots.file(file.last))?);
            self.snapshots.set_current(file);
            self.cleanup.wake();
        }
        Ok(())
    }

    fn write_change(&mut self, db: &dyn Database) -> Result<(), StorageError> {
        let written = db.write(&mut self.pending_change)?;
        self.pending_change.clear();

        self.mark.set_frame(written.frame);
        if written.needs_maintenance {
            self.cleanup.wake();
        }
        Ok(())
    }

    /// Removes the entries that the batch replaces or truncates, after lowering the position in the mark file.
    /// Returns whether other records have changed, too.
    fn remove_entries(&mut self, db: &dyn Database, batch: &Batch) -> Result<bool, StorageError> {
        let last = self.outline.last().index;
        let remaining = if batch.replaced().is_some() {
            self.pending_change.delete_entries(LogIndex::ZERO, last);
            // A snapshot that replaces the log ends any configuration that an operator forced in a recovery: the
            // snapshot comes from the recovered cluster, and contains that cluster's configuration.
            LogId::ZERO
        } else if let Some(from) = batch.truncate_from()
            && from <= last
        {
            self.truncate(db, from)?;
            self.outline.last_entry_before(from)
        } else {
            return Ok(false);
        };

        self.mark.lower_position(remaining)?;
        crash_point::crash_if_requested(CrashPoint::MarkPositionLowered)?;
        Ok(self.truncate_forced_configuration(remaining))
    }

    fn append_entries(&mut self, batch: &Batch) {
        let mut before = self.term_before_entries(batch);
        run::split_into_runs(batch.entries(), |run| {
            self.pending_change.put_entries(before, run);
            before = run[0].id.term;
        });
    }

    /// Records in the mark file what the batch has made durable.
    fn update_mark(&mut self, batch: &Batch, records_changed: bool) -> Result<(), StorageError> {
        let before = self.hard_state;
        self.hard_state = batch.hard_state().unwrap_or(before);

        if self.hard_state == before && batch.replaced().is_none() {
            self.mark.write_position(self.outline.last())?;
        } else {
            self.mark.write_synced(DurableState {
                hard_state: self.hard_state,
                position: self.outline.last(),
                ..self.mark.record().required
            })?;
        }

        if records_changed {
            self.mark.write_records(self.records.revision)?;
        }
        Ok(())
    }

    /// Returns the term of the entry that precedes the first entry of the batch.
    fn term_before_entries(&self, batch: &Batch) -> Term {
        match (batch.replaced(), batch.truncate_from()) {
            (Some(start), _) => start.term,
            (None, Some(from)) => self.outline.last_entry_before(from).term,
            (None, None) => self.outline.last().term,
        }
    }

    /// Adjusts the forced configuration when the log is truncated after `last`. A forced configuration overrides all
    /// configurations up to the index where the log ended when it was forced. Entries that later replace a part of that
    /// range come from the recovered cluster, and must not be overridden. Returns whether the record has changed.
    fn truncate_forced_configuration(&mut self, last: LogId) -> bool {
        let Some(forced) = &mut self.records.forced else {
            return false;
        };
        if forced.through <= last.index {
            return false;
        }

        forced.through = last.index;
        state::put(&mut self.pending_change, "forced", forced);
        self.records.count_change(&mut self.pending_change);
        true
    }

    /// Removes the entry at `from` and all later entries. `from` must be in the log.
    fn truncate(&mut self, db: &dyn Database, from: LogIndex) -> Result<(), StorageError> {
        let last = self.outline.last().index;
        let Some((run, value)) = db.run_containing(from)? else {
            return Err(db.damage_error(StoredItem::Entry(from), Damage::Absent));
        };
        self.pending_change.delete_entries(run.first.index, last);

        let mut kept: Vec<Entry> = Vec::new();
        run::decode(run, &value, run.first.index, |entry| {
            let keep = entry.id.index < from;
            if keep {
                kept.push(entry);
            }
            keep
        })
        .map_err(db.run_damage_error(run))?;

        if !kept.is_empty() {
            let kept: Vec<_> = kept.iter().collect();
            self.pending_change.put_entries(run.term_before, &kept);
        }
        Ok(())
    }

    /// Returns whether the node has never taken part in a cluster. The node may have an id from a list of peers, but
    /// has never voted with that id.
    fn is_unused(&self) -> bool {
        self.records.last_known_members().is_none()
            && self.records.cluster.is_none()
            && self.hard_state == HardState::default()
            && self.outline == LogSummary::default()
    }

    /// Stores `update` with one synced write, and then records that write in the mark file.
    fn try_update_metadata(&mut self, update: &MetadataUpdate) -> Result<(), StorageError> {
        // Nothing depends on the id of an unused folder, so only such a folder can get another one.
        let old_id = self.records.owner.and_then(|owner| owner.node);
        let fixed_id = if self.is_unused() { None } else { old_id };
        update
            .check_allowed(fixed_id, self.records.cluster)
            .map_err(StorageError::Refused)?;
        let cursors = update
            .updated_cursors(&self.records.cursors)
            .map_err(StorageError::Refused)?;
        let new_id = update.node.filter(|id| old_id != Some(*id));

        let shared = self.shared_db.clone();
        let guard = shared.read_lock();
        let db = guard.as_deref().ok_or(StorageError::Closed)?;

        if new_id.is_some() && old_id.is_some() {
            // Remove the old id from the mark file first. After a crash, a restart fills in a missing id, but refuses
            // a mark file whose id differs from the database's.
            self.mark.write_both(None, self.mark.record().required)?;
            crash_point::crash_if_requested(CrashPoint::MarkPositionLowered)?;
        }

        let mut records = NodeRecords {
            cursors,
            ..self.records.clone()
        };
        put_metadata(update, new_id, &mut records, &mut self.pending_change);
        self.write_change(db)?;
        drop(guard);
        crash_point::crash_if_requested(CrashPoint::BatchWritten)?;

        self.mark_metadata(update, new_id, records.revision)?;
        self.snapshots.set_cluster(records.cluster);
        self.records = records;
        Ok(())
    }

    /// Records in the mark file that the records are durable up to `revision`, which includes `update`.
    fn mark_metadata(
        &mut self,
        update: &MetadataUpdate,
        new_id: Option<NodeId>,
        revision: u64,
    ) -> Result<(), StorageError> {
        if new_id.is_some() {
            crash_point::crash_if_requested(CrashPoint::OwnerWritten)?;
            let claim = DurableState {
                records: revision,
                ..self.mark.record().required
            };
            self.mark.write_both(new_id, claim)?;
        } else {
            self.mark.write_records(revision)?;
        }

        if update.known.is_some() || update.cluster.is_some() {
            // Sync the mark file at once: the node reports the members and the cluster id to its peers, so a later loss
            // of this write must be detected. For a cursor, losing the updates of the last second may go unnoticed.
            self.mark.sync_if_dirty()?;
        }
        Ok(())
    }
}

/// Adds `update` to `change`, and to `records`, which must already have the updated cursors. `new_id` is the node's id if
/// the update changes it.
fn put_metadata(
    update: &MetadataUpdate,
    new_id: Option<NodeId>,
    records: &mut NodeRecords,
    change: &mut Change,
) {
    if let Some(owner) = &mut records.owner
        && new_id.is_some()
    {
        owner.node = new_id;
        state::put(change, "identity", owner);
    }
    if let Some(known) = &update.known {
        records.set_known_members(change, known);
    }
    if let Some(cluster) = update.cluster {
        state::put(change, "cluster", &cluster);
        records.cluster = Some(cluster);
    }
    for (name, at) in &update.cursors {
        state::put_cursor(change, name, *at);
    }

    records.count_change(change);
}

/// Returns the first index of the run that will contain the first log entry once `batch` has moved the start of the log
/// to `start`. Earlier runs do not belong to the log. If the batch also changes entries, the runs in the database may
/// be outdated. In that case, or if the run is unreadable, this returns 0, which excludes no run.
fn first_run_index(db: &dyn Database, batch: &Batch, after: &LogSummary, start: LogId) -> LogIndex {
    let first = start.index.next();
    if batch.replaced() == Some(start) || after.last() == start {
        return first;
    }

    let removes_entries = batch.replaced().is_some() || batch.truncate_from().is_some();
    if removes_entries || batch.entries().next().is_some() {
        return LogIndex::ZERO;
    }

    match db.run_containing(first) {
        Ok(Some((run, _))) => run.first.index,
        Ok(None) => first,
        Err(_) => LogIndex::ZERO,
    }
}

impl LogStore for FolderStore {
    fn write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        self.run_write(|store| store.try_write(batch))
    }

    fn record(&mut self, record: &MetadataUpdate) -> Result<(), StorageError> {
        self.run_write(|store| store.try_update_metadata(record))
    }

    fn settle(&mut self) -> Result<(), StorageError> {
        self.run_write(|store| {
            store.check_files()?;

            let shared = store.shared_db.clone();
            if let Some(db) = shared.read_lock().as_deref() {
                db.check_health()?;
                if db.needs_write() {
                    store.write_change(db)?;
                    store.mark.write_position(store.outline.last())?;
                }
            }

            store.mark.sync_if_dirty()
        })
    }

    fn save_outcomes(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let Some(folder) = &self.folder else {
            return Ok(());
        };
        let Some(cluster) = self.records.cluster else {
            return Ok(());
        };

        self.outcomes
            .save(folder.path(), cluster, bytes)
            .map_err(StorageError::io("save the outcomes in", folder.path()))
    }

    fn load_outcomes(&self) -> Option<Vec<u8>> {
        outcomes::load(self.folder.as_ref()?.path(), self.records.cluster?)
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.shared_db.clone()
    }

    fn snapshots(&self) -> Arc<dyn Snapshots> {
        Arc::new(self.snapshots.clone())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        let result = self.run_write(|store| {
            let mark::MarkRecord {
                owner, required, ..
            } = store.mark.record();
            store.mark.write_both(owner, required)?;
            store.check_files()
        });

        self.failure = Some(StorageError::Closed);
        self.snapshots.close();
        self.cleanup.stop();
        self.shared_db.close();

        // Close RocksDB's lock file now. Closing it later would release the lock of a store that has reopened the folder.
        self.watched_files.clear();
        self.snapshot_file = None;
        self.folder = None;
        result
    }
}

impl Drop for FolderStore {
    fn drop(&mut self) {
        // Errors are ignored here. A caller that needs the result calls `close` before dropping the store.
        let _ = self.close();
    }
}

#[cfg(test)]
mod tests;
