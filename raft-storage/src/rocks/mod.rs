//! The log store on RocksDB, with the mark file and the snapshots next to it.
//!
//! Invariants:
//! - A write is a single synced batch for both column families. It contains the term, the vote, the truncation, the
//!   entries, and the snapshot with the new start of the log.
//! - Before the batch is written, the mark file no longer claims anything that the batch removes. After the batch, and
//!   before the write is confirmed, the term and the vote are also synced in the mark file.
//! - A run is truncated by writing it again in the same batch. So the log always consists of runs without gaps.
//! - Entries at the start of the log are hidden by a pointer, without tombstones. Because keys only increase, the table
//!   files do not overlap, and old ones are deleted as a whole ([`cleanup`]).
//! - The database is behind a lock that readers share. When the store is closed, the database is closed for all of
//!   them.

mod cleanup;
mod content;
pub(crate) mod crash_point;
mod db;
pub mod offline;
mod open;
mod options;
mod presence;
mod read;
mod state;
mod tables;

use std::sync::Arc;

use raft_core::{Entry, HardState, LogId, LogIndex, SnapshotMeta, Term};
use rocksdb::WriteBatch;

use crate::{
    Batch, DurableState, LogReader, LogStore, MetadataUpdate, Snapshots, StorageError, StoredItem,
    folder::{
        Folder,
        mark::{self, Mark},
    },
    format::{
        records::{FolderOwner, SnapshotPointer},
        run,
    },
    outline::LogOutline,
    snapshot::files::SnapshotFiles,
};
use cleanup::CleanupThread;
use crash_point::CrashPoint;
use db::Database;
pub use open::open_rocksdb;
use presence::KnownFile;
use read::SharedDatabase;
use state::NodeRecords;

/// The space in a batch for everything but the entries: their keys and tables, and the other records.
const ROWS_BYTES: usize = 4 << 10;

/// The open store.
struct RocksStore {
    shared: Arc<SharedDatabase>,
    mark: Mark,
    hard_state: HardState,
    outline: LogOutline,
    /// The records in the database. The term, the vote and the snapshot are those from when the store was opened.
    state: NodeRecords,
    snapshots: SnapshotFiles,
    cleanup: CleanupThread,
    /// The reason why nothing more is written. During a write, this is an error that says that the write was
    /// interrupted.
    failure: Option<StorageError>,
    /// The value that is being written. It is kept so that its memory is used again.
    value: Vec<u8>,
    /// The folder, and files that stay in it as long as the store is open.
    known_files: Vec<KnownFile>,
    /// The snapshot to which the database refers.
    snapshot_file: Option<KnownFile>,
    /// Released last, after the database and the mark file were closed.
    folder: Option<Folder>,
}

impl RocksStore {
    /// Runs a call that writes. If it fails or panics, no further call is run.
    fn run_write(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if let Some(cause) = &self.failure {
            return Err(cause.clone());
        }
        self.failure = Some(StorageError::Panicked("inside the store".to_owned()));
        // A deleted folder can cause all kinds of errors.
        let result = call(self).map_err(|error| self.check_files().err().unwrap_or(error));
        self.failure = result.clone().err();
        result
    }

    fn check_files(&self) -> Result<(), StorageError> {
        let mut files = self.known_files.iter().chain(&self.snapshot_file);
        files.try_for_each(KnownFile::check)
    }

    fn try_write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        let after = self.outline.after(self.hard_state, batch);
        let after = after.map_err(StorageError::Refused)?;
        if batch.is_empty() {
            return Ok(());
        }
        let file = match batch.snapshot() {
            Some((SnapshotMeta { last, .. }, _)) => Some(self.snapshots.name(*last)?),
            None => None,
        };
        let shared = self.shared.clone();
        let guard = shared.lock();
        let db = guard.as_ref().ok_or(StorageError::Closed)?;

        // Otherwise, the buffer of the batch would grow step by step, and copy its content each time.
        let bytes: usize = batch.entries().map(Entry::size_bytes).sum();
        let mut rows = WriteBatch::with_capacity_bytes(bytes + ROWS_BYTES);
        if let Some(hard_state) = batch.hard_state() {
            state::put_hard_state(db, &mut rows, hard_state);
        }
        let records_changed = self.remove_entries(db, &mut rows, batch)?;
        self.append_entries(db, &mut rows, batch);
        if let (Some((meta, log_start)), Some(file)) = (batch.snapshot(), &file) {
            let pointer = SnapshotPointer {
                meta: meta.clone(),
                log_start,
                id: file.id,
                bytes: file.bytes,
                first_run: first_run(db, batch, &after, log_start)?,
            };
            state::put_pointer(db, &mut rows, &pointer);
        }
        if batch.replaced().is_some() {
            self.shared.announce_replacement(self.outline.last().index);
        }
        db.write(rows)?;
        if let Some((_, log_start)) = batch.snapshot() {
            self.shared.set_start(log_start.index);
        }
        crash_point::reached(CrashPoint::BatchWritten)?;

        self.outline = after;
        self.update_mark(batch, records_changed)?;
        if let Some(file) = file {
            self.snapshot_file = Some(KnownFile::new(&self.snapshots.file(file.last))?);
            self.snapshots.set_named(file);
            self.cleanup.wake();
        }
        Ok(())
    }

    /// Removes the entries that the batch replaces or truncates. Before that, the mark file stops claiming them.
    /// Returns whether other records have changed, too.
    fn remove_entries(
        &mut self,
        db: &Database,
        rows: &mut WriteBatch,
        batch: &Batch,
    ) -> Result<bool, StorageError> {
        let last = self.outline.last().index;
        let records_changed;
        if let Some(start) = batch.replaced() {
            // A snapshot that replaces the log comes from the recovered cluster, and contains its configuration.
            let none = LogId::new(start.term, LogIndex::ZERO);
            records_changed = self.lower_forced(db, rows, none);
            db.delete_runs_through(rows, last);
            self.mark.lower_position(LogId::ZERO)?;
        } else if let Some(from) = batch.truncate_from().filter(|from| *from <= last) {
            let remaining = self.outline.last_below(from);
            records_changed = self.lower_forced(db, rows, remaining);
            self.truncate(db, rows, from)?;
            self.mark.lower_position(remaining)?;
        } else {
            return Ok(false);
        }
        crash_point::reached(CrashPoint::MarkLowered)?;
        Ok(records_changed)
    }

    fn append_entries(&mut self, db: &Database, rows: &mut WriteBatch, batch: &Batch) {
        let mut before = self.before_entries(batch);
        run::split(batch.entries(), |run| {
            let key = run::encode(before, run, &mut self.value);
            before = run[0].id.term;
            db.put_run(rows, key, &self.value);
        });
    }

    /// Records in the mark file what the batch has made durable.
    fn update_mark(&mut self, batch: &Batch, records_changed: bool) -> Result<(), StorageError> {
        let before = self.hard_state;
        self.hard_state = batch.hard_state().unwrap_or(before);
        if self.hard_state == before && batch.replaced().is_none() {
            self.mark.write_position(self.outline.last())?;
            self.mark.settle_if_due()?;
        } else {
            self.mark.write_synced(DurableState {
                hard_state: self.hard_state,
                position: self.outline.last(),
                ..self.mark.record().claim
            })?;
        }
        if records_changed {
            self.mark.write_records(self.state.records)?;
        }
        Ok(())
    }

    /// Returns the term of the entry before those in the batch.
    fn before_entries(&self, batch: &Batch) -> Term {
        match (batch.replaced(), batch.truncate_from()) {
            (Some(start), _) => start.term,
            (None, Some(from)) => self.outline.last_below(from).term,
            (None, None) => self.outline.last().term,
        }
    }

    /// Adapts an operator's configuration to a log that is truncated after `last`. This configuration replaces all
    /// others up to the end that the log had at that time. Entries that replace a part of this log come from the
    /// recovered cluster, and count like any others. Returns whether the record has changed.
    fn lower_forced(&mut self, db: &Database, rows: &mut WriteBatch, last: LogId) -> bool {
        let Some(forced) = self
            .state
            .forced
            .as_mut()
            .filter(|f| f.through > last.index)
        else {
            return false;
        };
        forced.through = last.index;
        state::put_forced(db, rows, forced);
        self.state.records += 1;
        state::put_records(db, rows, &self.state);
        true
    }

    /// Removes the entries from `from` on. The keys are deleted one by one, because there are only a few. A range
    /// tombstone would slow down every later read.
    fn truncate(
        &mut self,
        db: &Database,
        rows: &mut WriteBatch,
        from: LogIndex,
    ) -> Result<(), StorageError> {
        let mut runs = db.runs(LogIndex(u64::MAX));
        let mut at = runs.seek(from)?;
        if at.is_none() {
            at = runs.seek_to_first()?;
        }
        while let Some(found) = at {
            let (run, value) = (found.run, found.to_bytes());
            if run.first.index >= from {
                db.delete_run(rows, run.first.index);
            } else if run.last() >= from {
                let mut kept: Vec<Entry> = Vec::new();
                let decoded = run::decode(run, &value, run.first.index, |entry| {
                    let keep = entry.id.index < from;
                    kept.extend(keep.then_some(entry));
                    keep
                });
                decoded.map_err(|damage| db.damaged(StoredItem::Run(run.first.index), damage))?;
                let kept: Vec<_> = kept.iter().collect();
                let key = run::encode(run.term_before, &kept, &mut self.value);
                db.put_run(rows, key, &self.value);
            }
            at = runs.next()?;
        }
        Ok(())
    }

    /// Returns whether the node has never taken part in a cluster. At most, it has an id from a list of peers, and has
    /// not voted with it.
    fn is_unused(&self) -> bool {
        self.state.known().is_none()
            && self.state.cluster.is_none()
            && self.hard_state == HardState::default()
            && self.outline == LogOutline::default()
    }

    fn try_record(&mut self, record: &MetadataUpdate) -> Result<(), StorageError> {
        let owner = self.state.owner;
        let node = owner.and_then(|owner| owner.node);
        let bound = node.filter(|_| !self.is_unused());
        let checked = record.check(bound, self.state.cluster);
        checked.map_err(StorageError::Refused)?;
        let given = record.node.filter(|asked| node != Some(*asked));
        let cursors = record.cursors_over(&self.state.cursors);
        let mut state = NodeRecords {
            cursors: cursors.map_err(StorageError::Refused)?,
            records: self.state.records + 1,
            ..self.state.clone()
        };
        let guard = self.shared.lock();
        let db = guard.as_ref().ok_or(StorageError::Closed)?;
        if given.is_some() && node.is_some() {
            // The mark file loses the old id first, because a mark file without an id is completed at the next start,
            // and one with another id is refused.
            self.mark.write_both(None, self.mark.record().claim)?;
            crash_point::reached(CrashPoint::MarkLowered)?;
        }
        let mut rows = WriteBatch::default();
        if let (Some(owner), Some(_)) = (owner, given) {
            let owner = FolderOwner {
                node: given,
                ..owner
            };
            state::put_owner(db, &mut rows, owner);
            state.owner = Some(owner);
        }
        if let Some(known) = &record.known {
            state::put_known(db, &mut rows, &mut state, known);
        }
        if let Some(cluster) = record.cluster {
            state::put_cluster(db, &mut rows, cluster);
            state.cluster = Some(cluster);
        }
        for (name, at) in &record.cursors {
            state::put_cursor(db, &mut rows, name, *at);
        }
        state::put_records(db, &mut rows, &state);
        db.write(rows)?;
        drop(guard);
        crash_point::reached(CrashPoint::BatchWritten)?;
        if given.is_some() {
            crash_point::reached(CrashPoint::NodeWritten)?;
            let records = state.records;
            let claim = self.mark.record().claim;
            self.mark
                .write_both(given, DurableState { records, ..claim })?;
        } else {
            self.mark.write_records(state.records)?;
        }
        if record.known.is_some() || record.cluster.is_some() {
            // The node reports these to its peers, so a later loss of this write must be detected. For a cursor, the
            // loss of the last second may go unnoticed.
            self.mark.settle()?;
        }
        self.snapshots.set_cluster(state.cluster);
        self.state = state;
        Ok(())
    }
}

/// Returns the start of the run that contains the first entry after a batch, if the log starts after `start`. Earlier
/// runs do not belong to the log. If the batch also changes entries, the runs in the database may be outdated. Then
/// this returns 0, which excludes no run.
fn first_run(
    db: &Database,
    batch: &Batch,
    after: &LogOutline,
    start: LogId,
) -> Result<LogIndex, StorageError> {
    let first = start.index.next();
    if batch.replaced() == Some(start) || after.last() == start {
        return Ok(first);
    }
    let changes = batch.replaced().or(batch.truncate_from().map(|_| start));
    if changes.is_some() || batch.entries().next().is_some() {
        return Ok(LogIndex::ZERO);
    }
    let holder = db.runs(first).seek(first)?.map(|found| found.run);
    let holder = holder.filter(|run| run.last() >= first);
    Ok(holder.map_or(first, |run| run.first.index))
}

impl LogStore for RocksStore {
    fn write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        self.run_write(|store| store.try_write(batch))
    }

    fn record(&mut self, record: &MetadataUpdate) -> Result<(), StorageError> {
        self.run_write(|store| store.try_record(record))
    }

    fn settle(&mut self) -> Result<(), StorageError> {
        self.run_write(|store| {
            store.check_files()?;
            if let Some(db) = store.shared.lock().as_ref() {
                db.check_background()?;
            }
            store.mark.settle()
        })
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.shared.clone()
    }

    fn snapshots(&self) -> Arc<dyn Snapshots> {
        Arc::new(self.snapshots.clone())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        let result = self.run_write(|store| {
            let mark::MarkRecord { node, claim, .. } = store.mark.record();
            store.mark.write_both(node, claim)?;
            store.check_files()
        });
        self.failure = Some(StorageError::Closed);
        self.snapshots.close();
        self.cleanup.stop();
        self.shared.close();
        self.folder = None;
        result
    }
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        // A caller that needs the result calls `close` itself.
        let _ = self.close();
    }
}

#[cfg(test)]
mod tests;
