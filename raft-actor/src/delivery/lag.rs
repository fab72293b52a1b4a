//! Tracks the apply backlog: the size of the committed entries in memory, and the proposals that are in the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use raft_core::{Commit, Entry, LogIndex};

use super::waiting::SharedProposals;
use crate::snapshots::sizes::{LogSizes, MIB};

/// The backlog counters. The node adds entries, and the [`Applier`](crate::delivery::Applier) removes applied ones.
pub(crate) struct Lag {
    pub(super) proposals: SharedProposals,
    bytes: AtomicUsize,
    max_bytes: usize,
    /// The total size of the entries applied since the node started, in bytes.
    applied: AtomicU64,
    pub(crate) sizes: LogSizes,
}

fn bytes(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::size_bytes).sum()
}

impl Lag {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            proposals: SharedProposals::default(),
            bytes: AtomicUsize::new(0),
            max_bytes,
            applied: AtomicU64::new(0),
            sizes: LogSizes::default(),
        }
    }

    /// Whether the memory limit is reached. If so, further entries must be read from the log when they are applied.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Acquire) >= self.max_bytes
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

/// Decides which committed entries are kept in memory until they are applied. When the backlog is too large, further
/// entries are read back from the log instead.
pub(crate) struct Backlog {
    lag: Arc<Lag>,
    /// Committed entries up to this index were not kept in memory, and must be read from the log.
    on_disk_through: LogIndex,
}

impl Backlog {
    pub(crate) fn new(lag: Arc<Lag>) -> Self {
        let on_disk_through = LogIndex::ZERO;
        Self {
            lag,
            on_disk_through,
        }
    }

    /// Adds the entries of `commit` to the backlog. If the memory limit is reached, removes them from `commit` instead.
    pub(crate) fn add(&mut self, commit: &mut Commit) {
        if self.lag.is_full() {
            commit.entries = [].into();
            self.on_disk_through = commit.through;
        } else {
            self.lag.add_pending(&commit.entries);
        }
    }

    pub(crate) fn proposals(&self) -> &SharedProposals {
        &self.lag.proposals
    }

    /// Whether too many committed entries wait to be applied.
    pub(crate) fn is_full(&self, applied: LogIndex) -> bool {
        self.lag.is_full() || self.on_disk_through > applied
    }

    pub(crate) fn sizes(&self) -> &LogSizes {
        &self.lag.sizes
    }

    /// The total size of the unapplied committed entries in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.lag.bytes.load(Ordering::Acquire)
    }

    /// The total size of the entries applied since the node started, in bytes.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.lag.applied.load(Ordering::Acquire)
    }
}
