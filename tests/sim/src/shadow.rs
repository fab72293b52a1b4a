//! A copy of a node's log, built from its effects. Each step is checked against this copy instead of the state that the
//! node reports.
//!
//! Invariant: the copy equals the contents of the node's disk once all pending writes are durable.

use std::collections::VecDeque;

use raft_core::membership::Configuration;
use raft_core::{Entry, EntryKind, LogId, LogIndex, SnapshotMeta, SnapshotWrite, Term};

use crate::disk::Disk;

#[derive(Clone, Debug)]
pub(crate) struct ShadowLog {
    last_compacted: LogId,
    entry_terms: VecDeque<Term>,
    entry_sizes: VecDeque<usize>,
    /// The configuration in the snapshot, or the initial configuration if there is no snapshot, with its log index.
    /// Truncating the log cannot remove it.
    base_configuration: (LogIndex, Configuration),
    configurations: Vec<(LogIndex, Configuration)>,
}

impl ShadowLog {
    pub(crate) fn from_disk(disk: &Disk, initial: &Configuration) -> Self {
        let base = match &disk.snapshot {
            Some(snapshot) => (
                snapshot.last.index,
                Configuration::clone(&snapshot.configuration),
            ),
            None => (LogIndex::ZERO, initial.clone()),
        };
        let mut shadow = Self {
            last_compacted: disk.log.start,
            entry_terms: VecDeque::new(),
            entry_sizes: VecDeque::new(),
            base_configuration: base,
            configurations: Vec::new(),
        };
        for entry in &disk.log.entries {
            shadow.push(entry);
        }
        shadow
    }

    pub(crate) fn last_compacted(&self) -> LogId {
        self.last_compacted
    }

    pub(crate) fn last(&self) -> LogId {
        let index = LogIndex(self.last_compacted.index.0 + self.entry_terms.len() as u64);
        self.id_at(index).unwrap_or(self.last_compacted)
    }

    /// Returns the id of the entry at `index`, or `None` if it is compacted or beyond the end.
    pub(crate) fn id_at(&self, index: LogIndex) -> Option<LogId> {
        if index == self.last_compacted.index {
            return Some(self.last_compacted);
        }
        let at = index.0.checked_sub(self.last_compacted.index.0 + 1)?;
        self.entry_terms
            .get(at as usize)
            .map(|term| LogId::new(*term, index))
    }

    /// Returns the total size of the entries of `term` between `after` and `end`, both exclusive.
    pub(crate) fn bytes_in_term(&self, term: Term, after: LogIndex, end: LogIndex) -> usize {
        let at = |index: u64| {
            (index.saturating_sub(self.last_compacted.index.0) as usize).min(self.entry_sizes.len())
        };
        let range = at(after.0)..at(end.0.saturating_sub(1)).max(at(after.0));
        let entries = self
            .entry_terms
            .range(range.clone())
            .zip(self.entry_sizes.range(range));
        entries
            .filter(|(of, _)| **of == term)
            .map(|(_, bytes)| bytes)
            .sum()
    }

    pub(crate) fn push(&mut self, entry: &Entry) {
        self.entry_terms.push_back(entry.id.term);
        self.entry_sizes.push_back(entry.size_bytes());
        if entry.kind == EntryKind::Configuration && entry.id.index > self.base_configuration.0 {
            let configuration = Configuration::decode(&entry.data).unwrap();
            self.configurations.push((entry.id.index, configuration));
        }
    }

    /// Removes the entries at index `from` and above. Returns whether a configuration entry was among them.
    pub(crate) fn truncate(&mut self, from: LogIndex) -> bool {
        let kept = from.0.saturating_sub(self.last_compacted.index.0 + 1) as usize;
        self.entry_terms.truncate(kept);
        self.entry_sizes.truncate(kept);
        let before = self.configurations.len();
        self.configurations.retain(|(at, _)| *at < from);
        self.configurations.len() < before
    }

    pub(crate) fn apply_snapshot_write(&mut self, write: &SnapshotWrite) {
        let SnapshotWrite {
            snapshot,
            log_start,
            replaces_log,
        } = write;
        if *replaces_log {
            self.entry_terms.clear();
            self.entry_sizes.clear();
            self.configurations.clear();
            self.last_compacted = *log_start;
        }
        while self.last_compacted.index < log_start.index {
            let Some(term) = self.entry_terms.pop_front() else {
                break;
            };
            self.entry_sizes.pop_front();
            self.last_compacted = LogId::new(term, self.last_compacted.index.next());
        }
        let SnapshotMeta {
            last,
            configuration,
        } = snapshot;
        self.configurations.retain(|(at, _)| *at > last.index);
        self.base_configuration = (last.index, Configuration::clone(configuration));
    }

    /// The configuration in effect: the last one in the log (paper §6).
    pub(crate) fn configuration(&self) -> &Configuration {
        self.configurations
            .last()
            .map_or(&self.base_configuration.1, |(_, c)| c)
    }
}
