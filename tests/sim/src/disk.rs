//! One node's log disk. It never loses synced data. A crash loses the pending writes or keeps a prefix of them, and the
//! last record of that prefix may be torn.
//!
//! Invariants:
//! - Writes become durable first in, first out.
//! - The log has no gap after its start, and the term and vote never revert to earlier values.
//! - The result of a sync matches the durable state at that time.

use std::collections::VecDeque;

use raft_core::{
    DurableMessage, HardState, LogId, LogIndex, NodeId, Persist, Recovered, SnapshotMeta,
    SnapshotWrite, Term, WriteId,
};

use crate::log::{Log, drop_outdated_messages};
use crate::violation::{Check, Violation, ensure};

/// The result of one sync.
#[derive(Debug)]
pub(crate) struct SyncResult {
    pub(crate) last_synced_write: WriteId,
    pub(crate) released_messages: Vec<(NodeId, DurableMessage)>,
    /// The number of messages that were dropped because the same batch removed the entries they report.
    pub(crate) dropped_message_count: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: Option<SnapshotMeta>,
    pub(crate) log: Log,
    pending_writes: VecDeque<Persist>,
    /// The write that a crash left incomplete. Its checksum is invalid, so recovery discards it.
    torn_write: Option<WriteId>,
}

impl Disk {
    /// Queues a write after the pending ones.
    pub(crate) fn write(&mut self, persist: Persist) {
        self.pending_writes.push_back(persist);
    }

    pub(crate) fn pending_writes(&self) -> &VecDeque<Persist> {
        &self.pending_writes
    }

    /// Makes the first `count` of the pending writes durable as one batch.
    pub(crate) fn sync(&mut self, count: usize) -> Result<Option<SyncResult>, Violation> {
        let mut batch = self.take_pending_writes(count);
        let Some(through) = batch.last().map(|persist| persist.write) else {
            return Ok(None);
        };
        let message_count =
            |batch: &[Persist]| batch.iter().map(|p| p.then.peek().len()).sum::<usize>();
        let before = message_count(&batch);
        drop_outdated_messages(&mut batch);
        let dropped = before - message_count(&batch);
        for persist in &batch {
            self.apply_write(persist)?;
        }
        let released_messages = batch.into_iter().flat_map(|p| p.then.release()).collect();
        Ok(Some(SyncResult {
            last_synced_write: through,
            released_messages,
            dropped_message_count: dropped,
        }))
    }

    /// Simulates a power failure. The first `keep` pending writes survive without being acknowledged. With `tear`, the
    /// next one is left incomplete.
    pub(crate) fn crash(&mut self, keep: usize, tear: bool) -> Check {
        for persist in self.take_pending_writes(keep) {
            self.apply_write(&persist)?;
        }

        self.torn_write = match self.pending_writes.front() {
            Some(persist) if tear => Some(persist.write),
            _ => None,
        };
        self.pending_writes.clear();
        Ok(())
    }

    /// Discards a torn record at the end of the log, as a restart does. Returns whether there was one.
    pub(crate) fn drop_torn_record(&mut self) -> bool {
        self.torn_write.take().is_some()
    }

    /// Returns the state from which the node restarts, with the last `tail` entries in memory.
    pub(crate) fn recover(&self, applied: LogIndex, tail: usize) -> Recovered {
        let snapshot = self.snapshot.clone();
        self.log.recover(self.hard_state, snapshot, applied, tail)
    }

    pub(crate) fn last_log_id(&self) -> LogId {
        self.log.last()
    }

    /// Returns the term of the durable entry at `index`, or `None` if it is compacted or beyond the end.
    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.id_at(index).map(|id| id.term)
    }

    /// Whether the entry is durable on this disk. Also returns `true` for a compacted index, because snapshots are
    /// checked separately.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        id.index < self.log.start.index || self.term_at(id.index) == Some(id.term)
    }

    /// Returns the last index that the durable snapshot covers, or zero without a snapshot.
    pub(crate) fn snapshot_index(&self) -> LogIndex {
        self.snapshot
            .as_ref()
            .map_or(LogIndex::ZERO, |s| s.last.index)
    }

    fn take_pending_writes(&mut self, count: usize) -> Vec<Persist> {
        let count = count.min(self.pending_writes.len());
        self.pending_writes.drain(..count).collect()
    }

    fn apply_write(&mut self, persist: &Persist) -> Check {
        if let Some(new) = persist.hard_state {
            let old = std::mem::replace(&mut self.hard_state, new);
            let kept = old.term < new.term
                || old.term == new.term
                    && (old.voted_for.is_none() || old.voted_for == new.voted_for);
            ensure!(kept, "vote-once", "{old:?} on disk becomes {new:?}");
        }

        if let Some(write) = &persist.snapshot {
            self.apply_snapshot_write(write)?;
        }

        if let Some(from) = persist.truncate_from {
            let start = self.log.start.index;
            ensure!(
                from > start,
                "log-without-gaps",
                "truncation from {from} in a log that starts after {start}"
            );
            self.log.entries.truncate((from.0 - start.0 - 1) as usize);
        }

        for entry in persist.append.iter() {
            let last = self.last_log_id();
            let fits = entry.id.index == last.index.next() && entry.id.term >= last.term;
            ensure!(
                fits,
                "log-without-gaps",
                "entry {} follows {last}",
                entry.id
            );
            self.log.entries.push_back(entry.clone());
        }
        Ok(())
    }

    fn apply_snapshot_write(&mut self, write: &SnapshotWrite) -> Check {
        let SnapshotWrite {
            snapshot,
            log_start,
            replaces_log,
        } = write;
        let before = self.snapshot_index();
        ensure!(
            snapshot.last.index >= before && log_start.index <= snapshot.last.index,
            "snapshot-never-back",
            "the snapshot moves from {before} to {}, and the log starts after {log_start}",
            snapshot.last
        );
        ensure!(
            *replaces_log || self.contains(*log_start) && self.contains(snapshot.last),
            "snapshot-of-own-log",
            "the log starts after {log_start} and ends at {}",
            self.last_log_id()
        );

        let log = &mut self.log;
        if *replaces_log {
            log.entries.clear();
        }
        log.entries.retain(|entry| entry.id.index > log_start.index);
        if *replaces_log || log_start.index > log.start.index {
            log.start = *log_start;
        }
        self.snapshot = Some(snapshot.clone());
        Ok(())
    }
}
