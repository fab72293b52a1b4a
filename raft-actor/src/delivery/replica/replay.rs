//! Rebuilds the ledger at the start, from the log and the [records](super::journal) in the state machine's database.
//!
//! The snapshot has the ledger as of its last entry, but the database usually contains later entries. A replay passes
//! these entries to the ledger, and takes their responses from the records.
//!
//! Invariant: a replay does not change the database. The state machine applies nothing, because the database already has
//! the effects.

use std::vec;

use raft_core::{Entry, LogIndex};
use raft_storage::LogReader;

use super::journal::{Batch, BatchRecord, read_records};
use super::{Replica, Stall};
use crate::Fatal;
use crate::ledger::EntryOutcome;
use crate::machine::disk::hook::DiskHook;

/// The maximum number of bytes to read from the log at a time.
pub(super) const MAX_READ_BYTES: usize = 1 << 20;

/// How a replay has ended, if the database does not contradict the log.
#[derive(Clone, Copy)]
pub(super) enum ReplayOutcome {
    /// The ledger has reached the last record, so it matches the database.
    Replayed,
    /// The database contains a version that this program does not support. The ledger is behind the database, and the
    /// replica waits for an upgrade.
    Stalled,
    /// No unbroken sequence of records begins at the snapshot, so the content of the database is unknown. The caller
    /// must replace both the database and the ledger.
    RecordsMissing,
}

/// How the replay of one record has ended.
enum RecordOutcome {
    /// `bytes` is the size of the record's entries and responses.
    Replayed {
        bytes: u64,
    },
    Stalled,
}

impl Replica {
    /// Advances the ledger from the snapshot to the last record. `log_end` is the last entry of the log.
    ///
    /// # Errors
    /// The database is ahead of the log or differs from it, or one of them cannot be read.
    pub(super) fn replay(
        &mut self,
        disk: &mut dyn DiskHook,
        log: &dyn LogReader,
        log_end: LogIndex,
    ) -> Result<ReplayOutcome, Fatal> {
        check_not_ahead(disk, log_end)?;

        let snapshot_index = self.last_applied().index.0;
        let has_snapshot = snapshot_index > 0;
        let mut records = RecordReader::new(snapshot_index);
        let mut entries = EntryReader::new(log, log_end);

        // Only a record that ends exactly at the snapshot proves that the database has the snapshot's state. A database
        // lacks that record, for example, if the node has stopped before it restored a snapshot from the leader.
        let mut next = records.next(disk)?;
        let reaches_snapshot = next
            .as_ref()
            .is_some_and(|first| !has_snapshot || first.last == snapshot_index);
        if !reaches_snapshot {
            return Ok(ReplayOutcome::RecordsMissing);
        }

        let mut replayed_bytes = 0;
        while let Some(record) = next {
            let applied = self.last_applied().index.0;
            let ends_at_snapshot = record.last == applied;
            let continues_ledger = record.first == applied + 1;
            if !ends_at_snapshot && !continues_ledger {
                // Records are deleted only behind a snapshot. So without one, a gap means that the database does not
                // belong to this log.
                if !has_snapshot && !is_from_unfinished_first_state(&record) {
                    return Err(differs_from_log(applied + 1));
                }
                return Ok(ReplayOutcome::RecordsMissing);
            }

            match self.replay_record(record, &mut entries)? {
                RecordOutcome::Replayed { bytes } => replayed_bytes += bytes,
                RecordOutcome::Stalled => return Ok(ReplayOutcome::Stalled),
            }
            next = records.next(disk)?;
        }

        // These bytes count towards the next checkpoint. Otherwise, a node that restarts often might never take one.
        self.journal.get_or_insert_default().new_bytes = replayed_bytes;
        self.read_deadline(disk)?;
        Ok(ReplayOutcome::Replayed)
    }

    /// Advances the ledger to the last entry of `record`, and checks that the record belongs to this log.
    fn replay_record(
        &mut self,
        record: BatchRecord,
        entries: &mut EntryReader<'_>,
    ) -> Result<RecordOutcome, Fatal> {
        // The record also has the results of the timer, so the timer must fire at the same entries as before.
        self.deadline_ms = record.deadline_ms;
        let mut batch = Batch::Replaying(record.results.into_iter());

        let mut bytes = 0;
        let first = self.last_applied().index.0 + 1;
        for index in first..=record.last {
            let entry = entries.next(LogIndex(index))?;
            self.publish_replay(entry.id.index);
            if self.check_switch(&entry) {
                // The database has already passed this switch, so even reads must not use it.
                self.upgrade_stall = Stall::StateNotRestored;
                return Ok(RecordOutcome::Stalled);
            }

            // This fails if the log has more commands than the record has results.
            let outcome = self
                .apply(&entry, &mut batch)
                .map_err(|_| differs_from_log(index))?;
            bytes += (entry.size_bytes() + response_len(outcome)) as u64;
        }

        // A database of another cluster can have the same indexes, so only the digest tells them apart.
        if record.digest != self.ledger.digest() {
            return Err(differs_from_log(record.last));
        }
        Ok(RecordOutcome::Replayed { bytes })
    }
}

/// Fails if the database contains an entry after `log_end`. A node applies only entries that are synced in its log, so
/// such a database belongs to another log, or the log has lost entries.
pub(super) fn check_not_ahead(disk: &dyn DiskHook, log_end: LogIndex) -> Result<(), Fatal> {
    let beyond = read_records(disk, log_end.0 + 1)?;
    match beyond
        .iter()
        .rfind(|it| !is_from_unfinished_first_state(it))
    {
        Some(BatchRecord { last, .. }) => Err(format!(
            "the database contains entry {last}, but the log ends at entry {log_end}"
        )
        .into()),
        None => Ok(()),
    }
}

/// Whether `record` is the empty record of a restored first state, which ends at entry 1.
///
/// A node that creates a cluster restores the first state before it stores its snapshot and log. If it stops in between,
/// the database has this record, although the log is empty. Such a database can be replaced.
fn is_from_unfinished_first_state(record: &BatchRecord) -> bool {
    record.first == 2 && record.last == 1
}

fn differs_from_log(index: u64) -> Fatal {
    format!("at entry {index}, the database differs from the log, as one of another cluster would")
        .into()
}

fn response_len(outcome: Option<EntryOutcome>) -> usize {
    match outcome {
        Some(EntryOutcome::Applied {
            response: Ok(response),
            ..
        }) => response.len(),
        _ => 0,
    }
}

/// Reads the records of a database in the order of their keys, a few at a time.
struct RecordReader {
    next_key: u64,
    buffered: vec::IntoIter<BatchRecord>,
}

impl RecordReader {
    fn new(first_key: u64) -> Self {
        Self {
            next_key: first_key,
            buffered: Vec::new().into_iter(),
        }
    }

    fn next(&mut self, disk: &dyn DiskHook) -> Result<Option<BatchRecord>, Fatal> {
        if self.buffered.len() == 0 {
            self.buffered = read_records(disk, self.next_key)?.into_iter();
        }

        let record = self.buffered.next();
        if let Some(record) = &record {
            self.next_key = record.last.saturating_add(1);
        }
        Ok(record)
    }
}

/// Reads consecutive entries of the log, up to [`MAX_READ_BYTES`] at a time.
struct EntryReader<'a> {
    log: &'a dyn LogReader,
    log_end: LogIndex,
    buffered: vec::IntoIter<Entry>,
}

impl<'a> EntryReader<'a> {
    fn new(log: &'a dyn LogReader, log_end: LogIndex) -> Self {
        Self {
            log,
            log_end,
            buffered: Vec::new().into_iter(),
        }
    }

    /// Returns the entry at `index`, which must follow the entry of the previous call.
    fn next(&mut self, index: LogIndex) -> Result<Entry, Fatal> {
        if self.buffered.len() == 0 {
            let entries = self.log.read(index, self.log_end, MAX_READ_BYTES)?;
            self.buffered = entries.into_iter();
        }
        Ok(self.buffered.next().ok_or("the log has a gap")?)
    }
}
