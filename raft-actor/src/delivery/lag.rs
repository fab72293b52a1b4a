//! What waits to be applied: the bytes of committed entries in memory, and the proposals in the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use raft_core::{Commit, Entry, LogIndex};

use super::waiting::SharedProposals;
use crate::snapshots::sizes::{LogSizes, MIB};

/// Shared by the node, which hands over entries, and the [`Applier`](crate::delivery::Applier), which applies them.
pub(crate) struct Lag {
    pub(super) proposals: SharedProposals,
    bytes: AtomicUsize,
    bytes_max: usize,
    /// The bytes of entries that were applied since the start.
    applied: AtomicU64,
    pub(crate) sizes: LogSizes,
}

fn bytes(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::size_bytes).sum()
}

impl Lag {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            proposals: SharedProposals::default(),
            bytes: AtomicUsize::new(0),
            bytes_max,
            applied: AtomicU64::new(0),
            sizes: LogSizes::default(),
        }
    }

    /// Whether the limit is reached, so that further entries must be read from the log when they are applied.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Acquire) >= self.bytes_max
    }

    pub(crate) fn add_pending(&self, entries: &[Entry]) {
        self.bytes.fetch_add(bytes(entries), Ordering::AcqRel);
    }

    pub(crate) fn applied(&self, entries: &[Entry]) {
        let bytes = bytes(entries);
        self.bytes.fetch_sub(bytes, Ordering::AcqRel);
        let before = self.applied.fetch_add(bytes as u64, Ordering::AcqRel);
        if before % MIB + bytes as u64 >= MIB {
            self.sizes.add(before, entries);
        }
    }
}

/// Decides for the group which committed entries wait in memory, and which are read from the log when they are applied
/// because too many wait.
pub(crate) struct Backlog {
    lag: Arc<Lag>,
    /// Committed entries up to this index were not kept in memory, and must be read from the log.
    from_log: LogIndex,
}

impl Backlog {
    pub(crate) fn new(lag: Arc<Lag>) -> Self {
        let from_log = LogIndex::ZERO;
        Self { lag, from_log }
    }

    /// Counts committed entries. If the memory limit is reached, removes them from `commit` instead.
    pub(crate) fn add(&mut self, commit: &mut Commit) {
        if self.lag.is_full() {
            commit.entries = [].into();
            self.from_log = commit.through;
        } else {
            self.lag.add_pending(&commit.entries);
        }
    }

    pub(crate) fn proposals(&self) -> &SharedProposals {
        &self.lag.proposals
    }

    /// Whether too many committed entries wait to be applied.
    pub(crate) fn is_full(&self, applied: LogIndex) -> bool {
        self.lag.is_full() || self.from_log > applied
    }

    pub(crate) fn sizes(&self) -> &LogSizes {
        &self.lag.sizes
    }

    /// The bytes of the committed entries that wait in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.lag.bytes.load(Ordering::Acquire)
    }

    /// The bytes of entries that were applied since the start.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.lag.applied.load(Ordering::Acquire)
    }
}
