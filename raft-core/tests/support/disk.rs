//! A simulated disk: writes are pending until they are synced. A crash loses the pending writes, or keeps a prefix of
//! them.

use std::collections::VecDeque;

use raft_core::membership::Configuration;
use raft_core::{
    DurableMessage, Entry, EntryKind, HardState, LogId, LogIndex, NodeId, Persist, ReadFailure,
    Recovered, SnapshotMeta, WriteId,
};

/// The result of a sync: the last write, and the messages that waited for it.
pub(crate) type SyncResult = (WriteId, Vec<(NodeId, DurableMessage)>);

/// The disk of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    /// The durable term and vote.
    pub(crate) hard_state: HardState,
    /// The durable snapshot.
    pub(crate) snapshot: Option<SnapshotMeta>,
    /// The last entry that was removed from the start of the log.
    pub(crate) log_start: LogId,
    /// The durable entries after `log_start`.
    pub(crate) log: Vec<Entry>,
    pending_writes: VecDeque<Persist>,
}

impl Disk {
    /// Starts a write.
    pub(crate) fn write(&mut self, persist: Persist) {
        self.pending_writes.push_back(persist);
    }

    /// Returns the writes that are not durable yet.
    pub(crate) fn pending(&self) -> &VecDeque<Persist> {
        &self.pending_writes
    }

    /// Makes the first `count` pending writes durable, in one batch like a storage. Returns `None` if no write is
    /// pending.
    pub(crate) fn sync(&mut self, count: usize) -> Option<SyncResult> {
        let mut batch: Vec<Persist> = self.take_pending(count);
        for i in 0..batch.len() {
            if let Some(cut) = batch[i].removes_log_from() {
                for earlier in &mut batch[..i] {
                    earlier.then.drop_claims_from(cut);
                }
            }
        }
        let through = batch.last()?.write;
        for persist in &batch {
            self.apply_write(persist);
        }
        let released = batch.into_iter().flat_map(|p| p.then.release()).collect();
        Some((through, released))
    }

    /// Simulates a power failure. The first `keep` pending writes are on the disk, although this was never confirmed.
    /// The others are lost.
    pub(crate) fn crash(&mut self, keep: usize) {
        for persist in self.take_pending(keep) {
            self.apply_write(&persist);
        }
        self.pending_writes.clear();
    }

    /// Returns the state that a node recovers at startup, with the last `tail` entries in memory.
    pub(crate) fn recover(&self, tail: usize) -> Recovered {
        let mut terms: Vec<LogId> = Vec::new();
        for entry in &self.log {
            if terms.last().is_none_or(|run| run.term < entry.id.term) {
                terms.push(entry.id);
            }
        }
        let configurations = self
            .log
            .iter()
            .filter(|e| e.kind == EntryKind::Configuration)
            .map(|entry| {
                let configuration = Configuration::decode(&entry.data).expect("a configuration");
                (entry.id.index, configuration)
            });
        Recovered {
            hard_state: self.hard_state,
            snapshot: self.snapshot.clone(),
            log_start: self.log_start,
            last: self.log.last().map_or(self.log_start, |entry| entry.id),
            terms,
            configurations: configurations.collect(),
            tail: self.log[self.log.len().saturating_sub(tail)..].to_vec(),
            applied: LogIndex::ZERO,
        }
    }

    /// Reads entries as requested by [`raft_core::Effect::Read`]. Only durable ones can be read.
    pub(crate) fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, ReadFailure> {
        if from <= self.log_start.index {
            return Err(ReadFailure::Compacted);
        }
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in self.log.iter().filter(|entry| entry.id.index >= from) {
            if entry.id.index > through || bytes >= bytes_max {
                break;
            }
            bytes += entry.size_bytes();
            entries.push(entry.clone());
        }
        if entries.is_empty() {
            return Err(ReadFailure::Failed(format!("no entry {from}")));
        }
        Ok(entries)
    }

    fn take_pending(&mut self, count: usize) -> Vec<Persist> {
        let count = count.min(self.pending_writes.len());
        self.pending_writes.drain(..count).collect()
    }

    fn apply_write(&mut self, persist: &Persist) {
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(write) = &persist.snapshot {
            let keep =
                |entry: &Entry| !write.replaces_log && entry.id.index > write.log_start.index;
            self.log.retain(keep);
            self.log_start = write.log_start;
            self.snapshot = Some(write.snapshot.clone());
        }
        if let Some(from) = persist.truncate_from {
            self.log.retain(|entry| entry.id.index < from);
        }
        for entry in persist.append.iter() {
            let last = self.log.last().map_or(self.log_start, |entry| entry.id);
            assert_eq!(entry.id.index, last.index.next(), "a gap in the log");
            self.log.push(entry.clone());
        }
    }
}
