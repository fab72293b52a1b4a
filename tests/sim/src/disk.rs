//! One node's log disk. It never loses synced data. A crash loses the pending writes or keeps a prefix of them, and the
//! last record of that prefix may be torn.
//!
//! Invariants:
//! - Writes become durable first in, first out.
//! - The log has no gap after its start; term and vote never go back.
//! - The result of a sync matches the durable state at that time.

use std::collections::VecDeque;

use raft_core::{
    DurableMessage, HardState, LogId, LogIndex, NodeId, Persist, Recovered, SnapshotMeta,
    SnapshotWrite, Term, WriteId,
};

use crate::broken::{Broken, Check, hold};
use crate::log::{Log, drop_outdated_messages};

/// What one sync made true.
#[derive(Debug)]
pub(crate) struct Synced {
    pub(crate) through: WriteId,
    pub(crate) released: Vec<(NodeId, DurableMessage)>,
    /// Messages that the same batch made untrue.
    pub(crate) dropped: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: Option<SnapshotMeta>,
    pub(crate) log: Log,
    pending: VecDeque<Persist>,
    /// A record of which a crash left a part: its checksum does not hold, so that it is no record.
    torn: Option<WriteId>,
}

impl Disk {
    /// Takes a write in, behind those that wait.
    pub(crate) fn write(&mut self, persist: Persist) {
        self.pending.push_back(persist);
    }

    pub(crate) fn pending(&self) -> &VecDeque<Persist> {
        &self.pending
    }

    /// Makes the first `count` of the pending writes durable as one batch.
    pub(crate) fn sync(&mut self, count: usize) -> Result<Option<Synced>, Broken> {
        let mut batch = self.take(count);
        let Some(through) = batch.last().map(|persist| persist.write) else {
            return Ok(None);
        };
        let waiting = |batch: &[Persist]| batch.iter().map(|p| p.then.peek().len()).sum::<usize>();
        let before = waiting(&batch);
        drop_outdated_messages(&mut batch);
        let dropped = before - waiting(&batch);
        for persist in &batch {
            self.apply(persist)?;
        }
        let released = batch.into_iter().flat_map(|p| p.then.release()).collect();
        Ok(Some(Synced {
            through,
            released,
            dropped,
        }))
    }

    /// The power fails: the first `keep` of the pending writes are found later, though nobody was told; if
    /// `tear`, a part of the next one as well.
    pub(crate) fn crash(&mut self, keep: usize, tear: bool) -> Check {
        for persist in self.take(keep) {
            self.apply(&persist)?;
        }
        self.torn = self.pending.front().filter(|_| tear).map(|p| p.write);
        self.pending.clear();
        Ok(())
    }

    /// What a start reads first: whether there is a torn record at the end. It is cut off.
    pub(crate) fn drop_torn_record(&mut self) -> bool {
        self.torn.take().is_some()
    }

    /// What a start finds, with the last `tail` entries in memory.
    pub(crate) fn recover(&self, applied: LogIndex, tail: usize) -> Recovered {
        let snapshot = self.snapshot.clone();
        self.log.recover(self.hard_state, snapshot, applied, tail)
    }

    pub(crate) fn last(&self) -> LogId {
        self.log.last()
    }

    /// The durable entry's term; none if it is compacted, or not there.
    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.id_at(index).map(|id| id.term)
    }

    /// Whether the entry is durable here, or covered by the snapshot: that this is right, the check of
    /// snapshots shows.
    pub(crate) fn holds(&self, id: LogId) -> bool {
        id.index < self.log.start.index || self.term_at(id.index) == Some(id.term)
    }

    /// The last position that is durable in some way.
    pub(crate) fn snapshot_index(&self) -> LogIndex {
        self.snapshot
            .as_ref()
            .map_or(LogIndex::ZERO, |s| s.last.index)
    }

    fn take(&mut self, count: usize) -> Vec<Persist> {
        let count = count.min(self.pending.len());
        self.pending.drain(..count).collect()
    }

    fn apply(&mut self, persist: &Persist) -> Check {
        if let Some(new) = persist.hard_state {
            let old = std::mem::replace(&mut self.hard_state, new);
            let kept = old.term < new.term
                || old.term == new.term
                    && (old.voted_for.is_none() || old.voted_for == new.voted_for);
            hold!(kept, "vote-once", "{old:?} on disk becomes {new:?}");
        }
        if let Some(write) = &persist.snapshot {
            self.replace_start(write)?;
        }
        if let Some(from) = persist.truncate_from {
            let start = self.log.start.index;
            hold!(
                from > start,
                "log-without-gaps",
                "truncation from {from} in a log that starts after {start}"
            );
            self.log.entries.truncate((from.0 - start.0 - 1) as usize);
        }
        for entry in persist.append.iter() {
            let last = self.last();
            let fits = entry.id.index == last.index.next() && entry.id.term >= last.term;
            hold!(
                fits,
                "log-without-gaps",
                "entry {} follows {last}",
                entry.id
            );
            self.log.entries.push_back(entry.clone());
        }
        Ok(())
    }

    fn replace_start(&mut self, write: &SnapshotWrite) -> Check {
        let SnapshotWrite {
            snapshot,
            log_start,
            replaces_log,
        } = write;
        let before = self.snapshot_index();
        hold!(
            snapshot.last.index >= before && log_start.index <= snapshot.last.index,
            "snapshot-never-back",
            "the snapshot moves from {before} to {}, and the log starts after {log_start}",
            snapshot.last
        );
        hold!(
            *replaces_log || self.holds(*log_start) && self.holds(snapshot.last),
            "snapshot-of-own-log",
            "the log starts after {log_start} and ends at {}",
            self.last()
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
