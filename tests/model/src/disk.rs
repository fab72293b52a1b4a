//! A simulated disk. A write is pending until it is synced, and a crash loses the pending writes or keeps a prefix of
//! them.
//!
//! Invariants:
//! - Everything but `pending_writes` is durable: it survives a crash.
//! - `log` follows `log_start` without a gap; the snapshot covers at least `log_start`.
//! - A message that waits for a write is released only by [`Disk::sync`] (but see [`Disk::sends_before_sync`]).

use std::collections::VecDeque;

use raft_core::{
    DurableMessage, HardState, LogId, NodeId, Persist, Recovered, SnapshotMeta, WriteId,
};
use sim::{Log, drop_outdated_messages};

/// The result of a sync: the id of its last write, and the messages that may now be sent.
pub(crate) type SyncResult = (WriteId, Vec<(NodeId, DurableMessage)>);

/// One node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    /// The durable term and vote.
    pub hard_state: HardState,
    /// The latest durable snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// The durable log entries.
    pub log: Log,
    /// The writes that are not durable yet, oldest first.
    pub pending_writes: VecDeque<Persist>,
    /// Injects a bug: messages are sent when a write begins instead of when it is durable. Tests use it to show that
    /// the checker finds the bug.
    pub sends_before_sync: bool,
}

/// Applies the changes of `persist` to `log`.
fn apply_to_log(log: &mut Log, persist: &Persist) {
    if let Some(write) = &persist.snapshot {
        if write.replaces_log {
            log.entries.clear();
        }
        let start = write.log_start;
        log.entries.retain(|entry| entry.id.index > start.index);
        log.start = start;
    }
    if let Some(from) = persist.truncate_from {
        log.entries.retain(|entry| entry.id.index < from);
    }
    for entry in persist.append.iter() {
        assert_eq!(entry.id.index, log.last().index.next(), "a gap in the log");
        log.entries.push_back(entry.clone());
    }
}

impl Disk {
    /// Queues a write, and returns the messages to send at once. There are none unless the bug
    /// [`Disk::sends_before_sync`] is injected.
    pub(crate) fn write(&mut self, persist: Persist) -> Vec<(NodeId, DurableMessage)> {
        let early = if self.sends_before_sync {
            persist.then.peek().to_vec()
        } else {
            Vec::new()
        };
        self.pending_writes.push_back(persist);
        early
    }

    /// Makes the first `count` pending writes durable in one batch. Returns `None` if no write is pending.
    pub(crate) fn sync(&mut self, count: usize) -> Option<SyncResult> {
        let mut batch = self.take_pending_writes(count);
        drop_outdated_messages(&mut batch);
        let through = batch.last()?.write;
        for persist in &batch {
            self.apply_write(persist);
        }

        let released = if self.sends_before_sync {
            Vec::new()
        } else {
            batch
                .into_iter()
                .flat_map(|persist| persist.then.release())
                .collect()
        };
        Some((through, released))
    }

    /// Simulates a power failure. The first `keep` pending writes survive without being acknowledged, and the rest are
    /// lost.
    pub(crate) fn crash(&mut self, keep: usize) {
        for persist in self.take_pending_writes(keep) {
            self.apply_write(&persist);
        }
        self.pending_writes.clear();
    }

    /// Returns the state from which the node restarts. The state machine is restored from the snapshot.
    pub(crate) fn recover(&self) -> Recovered {
        let snapshot = self.snapshot.clone();
        let applied = self.snapshot_last_id().index;
        self.log
            .recover(self.hard_state, snapshot, applied, usize::MAX)
    }

    /// Returns the log as the node sees it, including pending writes.
    #[must_use]
    pub fn log_with_pending(&self) -> Log {
        let mut log = self.log.clone();
        for persist in &self.pending_writes {
            apply_to_log(&mut log, persist);
        }
        log
    }

    /// Returns the id of the last entry that the snapshot covers, or the zero id if there is no snapshot.
    #[must_use]
    pub fn snapshot_last_id(&self) -> LogId {
        self.snapshot.as_ref().map_or(LogId::ZERO, |s| s.last)
    }

    fn take_pending_writes(&mut self, count: usize) -> Vec<Persist> {
        let count = count.min(self.pending_writes.len());
        self.pending_writes.drain(..count).collect()
    }

    fn apply_write(&mut self, persist: &Persist) {
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(write) = &persist.snapshot {
            self.snapshot = Some(write.snapshot.clone());
        }
        apply_to_log(&mut self.log, persist);
    }
}
