//! A log that consists of the slices in which it was written, and shares their memory.
//!
//! Invariants:
//! - The slices are consecutive and not empty.
//! - Entries that were removed from the start are freed in small steps, because freeing a million entries at once takes
//!   half a second.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::{Entry, LogIndex};

#[derive(Default)]
pub(super) struct EntryRuns {
    runs: VecDeque<EntrySlice>,
    /// Slices that were removed from the start of the log, and are not freed yet.
    removed: VecDeque<EntrySlice>,
}

/// The entries `all[from..to]`.
struct EntrySlice {
    all: Arc<[Entry]>,
    from: usize,
    to: usize,
}

impl EntrySlice {
    fn entries(&self) -> &[Entry] {
        &self.all[self.from..self.to]
    }

    fn first(&self) -> LogIndex {
        self.all[self.from].id.index
    }

    fn last(&self) -> LogIndex {
        self.all[self.to - 1].id.index
    }

    /// Returns the position in `all` of the entry at `index`, which must not be after this slice.
    fn position_of(&self, index: LogIndex) -> usize {
        self.from + index.0.saturating_sub(self.first().0) as usize
    }
}

impl EntryRuns {
    /// Appends the first `count` entries of `all`.
    pub(super) fn push(&mut self, all: &Arc<[Entry]>, count: usize) {
        if count > 0 {
            let all = Arc::clone(all);
            self.runs.push_back(EntrySlice {
                all,
                from: 0,
                to: count,
            });
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.runs.iter().flat_map(EntrySlice::entries)
    }

    /// Returns the entries from `from` on.
    pub(super) fn iter_from(&self, from: LogIndex) -> impl Iterator<Item = &Entry> {
        let at = self.runs.partition_point(|run| run.last() < from);
        let runs = self.runs.range(at..);
        runs.flat_map(move |run| &run.all[run.position_of(from)..run.to])
    }

    /// Removes the entry at `from` and all later ones.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        while self.runs.back().is_some_and(|run| from <= run.first()) {
            self.runs.pop_back();
        }
        if let Some(run) = self.runs.back_mut() {
            run.to = run.position_of(from).min(run.to);
        }
    }

    /// Removes all entries up to and including `through`.
    pub(super) fn compact(&mut self, through: LogIndex) {
        let whole = self.runs.partition_point(|run| run.last() <= through);
        self.removed.extend(self.runs.drain(..whole));
        if let Some(run) = self.runs.front_mut() {
            run.from = run.position_of(through.next());
        }
    }

    /// Removes all entries.
    pub(super) fn clear(&mut self) {
        self.removed.append(&mut self.runs);
    }

    /// Frees removed entries, one slice at a time, until at least `count` entries are freed.
    pub(super) fn free(&mut self, count: usize) {
        let mut gone = 0;
        while gone < count
            && let Some(run) = self.removed.pop_front()
        {
            gone += run.entries().len();
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft_core::{EntryKind, Term};

    use super::*;

    fn run(indexes: std::ops::Range<u64>) -> Arc<[Entry]> {
        let entry = |index| Entry::new(Term(1), LogIndex(index), EntryKind::Command, Bytes::new());
        indexes.map(entry).collect()
    }

    fn log() -> EntryRuns {
        let mut log = EntryRuns::default();
        log.push(&run(1..5), 4);
        log.push(&run(5..9), 2);
        log.push(&run(7..8), 0);
        log.push(&run(7..9), 2);
        log
    }

    fn indexes<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<u64> {
        entries.map(|entry| entry.id.index.0).collect()
    }

    #[test]
    fn entries_can_be_read_from_any_index() {
        let log = log();
        assert_eq!(indexes(log.iter()), (1..9).collect::<Vec<_>>());
        for from in 0..12 {
            let expected = (from.max(1)..9).collect::<Vec<_>>();
            assert_eq!(
                indexes(log.iter_from(LogIndex(from))),
                expected,
                "from {from}"
            );
        }
    }

    #[test]
    fn entries_can_be_removed_at_both_ends() {
        for cut in 0..10 {
            for from in 1..12 {
                let mut log = log();
                log.truncate(LogIndex(from));
                log.compact(LogIndex(cut));
                let left = (cut + 1..from.min(9)).collect::<Vec<_>>();
                assert_eq!(
                    indexes(log.iter()),
                    left,
                    "cut {cut}, truncated from {from}"
                );
            }
        }
    }

    #[test]
    fn removed_entries_are_freed_run_by_run() {
        let first = run(1..5);
        let mut log = EntryRuns::default();
        log.push(&first, 4);
        log.push(&run(5..9), 4);
        log.clear();
        assert_eq!(indexes(log.iter()), []);
        assert_eq!(Arc::strong_count(&first), 2);
        log.free(1);
        assert_eq!(Arc::strong_count(&first), 1);
        assert_eq!(log.removed.len(), 1);
        log.free(100);
        assert!(log.removed.is_empty());
    }
}
