//! A single atomic, synced write that combines several [`Persist`](raft_core::Persist)s.
//!
//! Invariants:
//! - Writing a batch has the same result as carrying out everything that was pushed into it, in order.
//! - A store carries out the parts in this order: term and vote; replacement of the log; truncation; the entries, which
//!   follow the remaining ones without a gap; the snapshot and the new start of the log.
//! - Entries that a later push removes are dropped from the batch.

use std::sync::Arc;

use raft_core::{Entry, HardState, LogId, LogIndex, SnapshotMeta, SnapshotWrite};

/// Changes to the log, the term, the vote and the snapshot that a store writes atomically, with one sync.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    hard_state: Option<HardState>,
    /// If a snapshot replaces the whole log, the entry after which the new log starts.
    new_log_start: Option<LogId>,
    truncate_from: Option<LogIndex>,
    /// The slices of appended entries, whose memory is shared with `raft_core`. Each slice is paired with the number of
    /// its entries that later truncations have left.
    appended_slices: Vec<(Arc<[Entry]>, usize)>,
    snapshot: Option<(SnapshotMeta, LogId)>,
}

impl Batch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a snapshot to the end of the batch. The other parts of the same write must be pushed after the snapshot.
    pub fn push_snapshot(&mut self, write: SnapshotWrite) {
        let SnapshotWrite {
            snapshot,
            log_start,
            replaces_log,
        } = write;

        if replaces_log {
            self.appended_slices.clear();
            self.truncate_from = None;
            self.new_log_start = Some(log_start);
        }
        self.snapshot = Some((snapshot, log_start));
    }

    /// Adds a write to the end of the batch. A write consists of the new term and vote, the index from which the log is
    /// truncated, and the entries to append after the truncation.
    pub fn push(
        &mut self,
        hard_state: Option<HardState>,
        truncate_from: Option<LogIndex>,
        append: Arc<[Entry]>,
    ) {
        if let Some(hard_state) = hard_state {
            self.hard_state = Some(hard_state);
        }
        if let Some(from) = truncate_from {
            self.truncate(from);
        }
        if !append.is_empty() {
            let count = append.len();
            self.appended_slices.push((append, count));
        }
    }

    fn truncate(&mut self, from: LogIndex) {
        let begins = self.entries().next().map(|entry| entry.id.index);
        if begins.is_none_or(|first| from <= first) {
            self.appended_slices.clear();
            if self.new_log_start.is_none() {
                // After an earlier truncation in the same batch, there is nothing left to remove at a higher index.
                self.truncate_from = Some(self.truncate_from.map_or(from, |cut| cut.min(from)));
            }
            return;
        }

        for (entries, count) in &mut self.appended_slices {
            *count = entries[..*count].partition_point(|entry| entry.id.index < from);
        }
        self.appended_slices.retain(|(_, count)| *count > 0);
    }

    /// Returns the new term and vote.
    #[must_use]
    pub fn hard_state(&self) -> Option<HardState> {
        self.hard_state
    }

    /// If a snapshot replaces the whole log, returns the entry after which the new log starts.
    #[must_use]
    pub fn replaced(&self) -> Option<LogId> {
        self.new_log_start
    }

    /// Returns the index of the first entry to remove. If the index is past the end of the log, nothing is removed.
    #[must_use]
    pub fn truncate_from(&self) -> Option<LogIndex> {
        self.truncate_from
    }

    /// Returns the entries to append, in order.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.appended_slices
            .iter()
            .flat_map(|(entries, count)| &entries[..*count])
    }

    /// Returns the slices in which the entries arrived, each with the number of its entries that are to be appended.
    pub(crate) fn entry_slices(&self) -> impl Iterator<Item = (&Arc<[Entry]>, usize)> {
        self.appended_slices
            .iter()
            .map(|(entries, count)| (entries, *count))
    }

    /// Returns the new snapshot, and the last entry before the new start of the log.
    #[must_use]
    pub fn snapshot(&self) -> Option<(&SnapshotMeta, LogId)> {
        let (snapshot, log_start) = self.snapshot.as_ref()?;
        Some((snapshot, *log_start))
    }

    /// Returns whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hard_state.is_none()
            && self.truncate_from.is_none()
            && self.appended_slices.is_empty()
            && self.snapshot.is_none()
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{EntryKind, NodeId, Term};

    use super::*;

    fn entries(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Arc<[Entry]> {
        indexes
            .map(|index| {
                Entry::new(
                    Term(term),
                    LogIndex(index),
                    EntryKind::Noop,
                    [].as_slice().into(),
                )
            })
            .collect()
    }

    fn entry_ids(batch: &Batch) -> Vec<(u64, u64)> {
        batch
            .entries()
            .map(|entry| (entry.id.term.0, entry.id.index.0))
            .collect()
    }

    #[test]
    fn a_truncation_within_the_entries_of_the_batch_only_shortens_the_batch() {
        let mut batch = Batch::new();
        batch.push(None, None, entries(1, 5..=7));
        batch.push(None, None, entries(1, 8..=9));
        batch.push(None, Some(LogIndex(7)), entries(2, 7..=7));
        assert_eq!(entry_ids(&batch), [(1, 5), (1, 6), (2, 7)]);
        assert_eq!(batch.truncate_from(), None, "nothing on disk is cut");
    }

    #[test]
    fn a_truncation_before_the_entries_of_the_batch_truncates_the_stored_log() {
        let mut batch = Batch::new();
        batch.push(None, Some(LogIndex(6)), entries(1, 6..=7));
        batch.push(None, Some(LogIndex(4)), entries(2, 4..=4));
        assert_eq!(entry_ids(&batch), [(2, 4)]);
        assert_eq!(batch.truncate_from(), Some(LogIndex(4)));
    }

    #[test]
    fn the_lower_of_two_truncations_applies_to_the_stored_log() {
        let mut batch = Batch::new();
        batch.push(None, Some(LogIndex(3)), entries(1, 3..=3));
        batch.push(None, Some(LogIndex(3)), [].into());
        batch.push(None, Some(LogIndex(5)), [].into());
        assert_eq!(entry_ids(&batch), []);
        assert_eq!(batch.truncate_from(), Some(LogIndex(3)));
    }

    #[test]
    fn a_snapshot_that_replaces_the_log_removes_earlier_entries_of_the_batch() {
        let snapshot = |index, replaces_log| SnapshotWrite {
            snapshot: SnapshotMeta {
                last: LogId::new(Term(1), LogIndex(index)),
                ..SnapshotMeta::default()
            },
            log_start: LogId::new(Term(1), LogIndex(index)),
            replaces_log,
        };

        let mut batch = Batch::new();
        batch.push(None, Some(LogIndex(4)), entries(1, 4..=7));
        batch.push_snapshot(snapshot(20, true));
        batch.push(None, None, entries(1, 21..=23));
        batch.push(None, Some(LogIndex(21)), entries(2, 21..=22));
        batch.push_snapshot(snapshot(21, false));

        assert_eq!(entry_ids(&batch), [(2, 21), (2, 22)]);
        assert_eq!(batch.truncate_from(), None, "there is nothing to cut");
        assert_eq!(batch.replaced(), Some(LogId::new(Term(1), LogIndex(20))));
        let (snapshot, log_start) = batch.snapshot().unwrap();
        assert_eq!((snapshot.last.index.0, log_start.index.0), (21, 21));
    }

    #[test]
    fn the_last_term_and_vote_win() {
        let vote = |term, node: Option<u64>| HardState {
            term: Term(term),
            voted_for: node.map(NodeId),
        };
        let mut batch = Batch::new();
        assert!(batch.is_empty());

        batch.push(Some(vote(3, Some(1))), None, [].into());
        batch.push(None, None, [].into());
        batch.push(Some(vote(4, None)), None, [].into());
        assert_eq!(batch.hard_state(), Some(vote(4, None)));
        assert!(!batch.is_empty());
    }
}
