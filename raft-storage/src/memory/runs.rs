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
pub(super) struct SlicedLog {
    slices: VecDeque<EntrySlice>,
    /// Slices that were removed from the start of the log, and are not freed yet.
    slices_to_free: VecDeque<EntrySlice>,
}

/// The range `shared_entries[start..end]` of a shared slice of entries.
struct EntrySlice {
    shared_entries: Arc<[Entry]>,
    start: usize,
    end: usize,
}

impl EntrySlice {
    fn entries(&self) -> &[Entry] {
        &self.shared_entries[self.start..self.end]
    }

    fn first(&self) -> LogIndex {
        self.shared_entries[self.start].id.index
    }

    fn last_index(&self) -> LogIndex {
        self.shared_entries[self.end - 1].id.index
    }

    /// Returns the position in `shared_entries` of the entry with the log index `index`, which must not be after this
    /// slice.
    fn position_of(&self, index: LogIndex) -> usize {
        self.start + index.0.saturating_sub(self.first().0) as usize
    }
}

impl SlicedLog {
    /// Appends the first `count` entries of `all`.
    pub(super) fn push(&mut self, all: &Arc<[Entry]>, count: usize) {
        if count > 0 {
            self.slices.push_back(EntrySlice {
                shared_entries: Arc::clone(all),
                start: 0,
                end: count,
            });
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.slices.iter().flat_map(EntrySlice::entries)
    }

    /// Returns the entries whose index is `from` or higher.
    pub(super) fn iter_from(&self, from: LogIndex) -> impl Iterator<Item = &Entry> {
        let at = self.slices.partition_point(|run| run.last_index() < from);
        self.slices
            .range(at..)
            .flat_map(move |run| &run.shared_entries[run.position_of(from)..run.end])
    }

    /// Removes the entry at `from` and all later ones.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        while self.slices.back().is_some_and(|run| from <= run.first()) {
            self.slices.pop_back();
        }
        if let Some(run) = self.slices.back_mut() {
            run.end = run.position_of(from).min(run.end);
        }
    }

    /// Removes all entries up to and including `through`.
    pub(super) fn compact(&mut self, through: LogIndex) {
        let whole = self
            .slices
            .partition_point(|run| run.last_index() <= through);
        self.slices_to_free.extend(self.slices.drain(..whole));
        if let Some(run) = self.slices.front_mut() {
            run.start = run.position_of(through.next());
        }
    }

    /// Removes all entries.
    pub(super) fn clear(&mut self) {
        self.slices_to_free.append(&mut self.slices);
    }

    /// Frees removed entries, one slice at a time, until at least `count` entries are freed.
    pub(super) fn free_removed(&mut self, count: usize) {
        let mut gone = 0;
        while gone < count
            && let Some(run) = self.slices_to_free.pop_front()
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

    fn entry_slice(indexes: std::ops::Range<u64>) -> Arc<[Entry]> {
        let entry = |index| Entry::new(Term(1), LogIndex(index), EntryKind::Command, Bytes::new());
        indexes.map(entry).collect()
    }

    fn sample_log() -> SlicedLog {
        let mut log = SlicedLog::default();
        log.push(&entry_slice(1..5), 4);
        log.push(&entry_slice(5..9), 2);
        log.push(&entry_slice(7..8), 0);
        log.push(&entry_slice(7..9), 2);
        log
    }

    fn indexes<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<u64> {
        entries.map(|entry| entry.id.index.0).collect()
    }

    #[test]
    fn entries_can_be_read_from_any_index() {
        let log = sample_log();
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
                let mut log = sample_log();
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
    fn removed_entries_are_freed_slice_by_slice() {
        let first = entry_slice(1..5);
        let mut log = SlicedLog::default();
        log.push(&first, 4);
        log.push(&entry_slice(5..9), 4);

        log.clear();
        assert!(indexes(log.iter()).is_empty());
        assert_eq!(Arc::strong_count(&first), 2);

        log.free_removed(1);
        assert_eq!(Arc::strong_count(&first), 1);
        assert_eq!(log.slices_to_free.len(), 1);

        log.free_removed(100);
        assert!(log.slices_to_free.is_empty());
    }
}
