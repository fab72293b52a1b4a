//! A simulated disk. A write is pending until it is synced, and a crash loses the pending writes or keeps a prefix of
//! them.
//!
//! Invariants:
//! - Everything but `pending` is durable: it survives a crash.
//! - `log` follows `log_start` without a gap; the snapshot covers at least `log_start`.
//! - A message that waits for a write is released only by [`Disk::sync`] (but see [`Disk::hasty`]).

use std::collections::VecDeque;

use raft_core::{
    DurableMessage, HardState, LogId, NodeId, Persist, Recovered, SnapshotMeta, WriteId,
};
use sim::{Log, drop_outdated_messages};

/// What a sync made true: its last write, and the messages that waited for it.
pub(crate) type Synced = (WriteId, Vec<(NodeId, DurableMessage)>);

/// One node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    /// Term and vote, durable.
    pub hard_state: HardState,
    /// The snapshot that the log begins behind, or covers.
    pub snapshot: Option<SnapshotMeta>,
    /// The log, durable.
    pub log: Log,
    /// Writes that are not durable yet, the oldest first.
    pub pending: VecDeque<Persist>,
    /// A bug on purpose: messages leave when the write begins, not when it is durable. Only tests turn it
    /// on, to see that the properties catch it.
    pub hasty: bool,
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
    /// Begins a write. A hasty disk hands out at once what the write withholds.
    pub(crate) fn write(&mut self, persist: Persist) -> Vec<(NodeId, DurableMessage)> {
        let early = if self.hasty {
            persist.then.peek().to_vec()
        } else {
            Vec::new()
        };
        self.pending.push_back(persist);
        early
    }

    /// Makes the first `count` pending writes durable, in one batch as a storage does; nothing if none is
    /// pending.
    pub(crate) fn sync(&mut self, count: usize) -> Option<Synced> {
        let mut batch = self.take(count);
        drop_outdated_messages(&mut batch);
        let through = batch.last()?.write;
        for persist in &batch {
            self.apply(persist);
        }
        let released = batch.into_iter().flat_map(|persist| persist.then.release());
        let released = released.filter(|_| !self.hasty).collect();
        Some((through, released))
    }

    /// The power fails: of what was pending the first `keep` writes are found later, though nobody was told;
    /// the rest is gone.
    pub(crate) fn crash(&mut self, keep: usize) {
        for persist in self.take(keep) {
            self.apply(&persist);
        }
        self.pending.clear();
    }

    /// What a start finds. The state machine is the snapshot's: it has no disk of its own.
    pub(crate) fn recover(&self) -> Recovered {
        let (snapshot, applied) = (self.snapshot.clone(), self.snapshot_last().index);
        self.log
            .recover(self.hard_state, snapshot, applied, usize::MAX)
    }

    /// The log as the node sees it: with all that is pending carried out.
    #[must_use]
    pub fn log_with_pending(&self) -> Log {
        let mut log = self.log.clone();
        for persist in &self.pending {
            apply_to_log(&mut log, persist);
        }
        log
    }

    /// The snapshot's last entry.
    #[must_use]
    pub fn snapshot_last(&self) -> LogId {
        self.snapshot.as_ref().map_or(LogId::ZERO, |s| s.last)
    }

    fn take(&mut self, count: usize) -> Vec<Persist> {
        let count = count.min(self.pending.len());
        self.pending.drain(..count).collect()
    }

    fn apply(&mut self, persist: &Persist) {
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(write) = &persist.snapshot {
            self.snapshot = Some(write.snapshot.clone());
        }
        apply_to_log(&mut self.log, persist);
    }
}
