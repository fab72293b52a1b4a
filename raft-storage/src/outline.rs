//! The summary that a store keeps of its log: the start, the first entry of each term, the end, and the last entry that
//! the snapshot covers.
//!
//! Invariants:
//! - The log contains the entries after `start`, and `last_compacted <= snapshot_last <= last_entry`. So the
//!   last entry that the snapshot covers is either in the log or equal to `start`.
//! - `term_starts` contains the first entry of each term in the log. Both terms and indexes increase.
//! - `last` has the term of the last item of `term_starts`. If the log is empty, `last` is
//!   `start`, and `term_starts` is empty.

use raft_core::{HardState, LogId, LogIndex, Term};

use crate::{Batch, InvalidWrite};

/// A summary of a log: its bounds, the first entry of each term, and the last entry that the snapshot covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSummary {
    start: LogId,
    term_starts: Vec<LogId>,
    last: LogId,
    snapshot_last: LogId,
}

impl LogSummary {
    /// Creates the summary of an empty log that starts after `start`, with a snapshot that ends at `covered`.
    pub(crate) fn new(start: LogId, covered: LogId) -> Self {
        Self {
            start,
            term_starts: Vec::new(),
            last: start,
            snapshot_last: covered,
        }
    }

    /// Returns the last entry that was removed from the start of the log.
    pub(crate) fn start(&self) -> LogId {
        self.start
    }

    /// Returns the last entry that the snapshot covers.
    pub(crate) fn snapshot_last(&self) -> LogId {
        self.snapshot_last
    }

    pub(crate) fn term_starts(&self) -> &[LogId] {
        &self.term_starts
    }

    pub(crate) fn last(&self) -> LogId {
        self.last
    }

    /// Returns the id of the entry at `index`, or `None` if that entry is neither in the log nor the last compacted
    /// entry.
    pub(crate) fn id_at(&self, index: LogIndex) -> Option<LogId> {
        if index == self.start.index {
            return Some(self.start);
        }
        if index < self.start.index || index > self.last.index {
            return None;
        }

        let after = self
            .term_starts
            .partition_point(|first| first.index <= index);
        let term = self.term_starts.get(after.checked_sub(1)?)?.term;
        Some(LogId::new(term, index))
    }

    /// Returns whether the log contains the entry, or did so before it was compacted.
    pub(crate) fn contains_or_compacted(&self, id: LogId) -> bool {
        id.index < self.start.index || self.id_at(id.index) == Some(id)
    }

    /// Returns the last entry that remains if the log is truncated at `from`.
    pub(crate) fn last_entry_before(&self, from: LogIndex) -> LogId {
        if from > self.last.index {
            return self.last;
        }
        self.id_at(from.prev()).unwrap_or(self.start)
    }

    /// Removes the entry at `from` and all later ones, without further checks.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        self.last = self.last_entry_before(from);
        self.term_starts
            .retain(|first| first.index <= self.last.index);
    }

    /// Appends consecutive entries of the same term.
    pub(crate) fn append(&mut self, first: LogId, last: LogIndex) {
        if self.term_starts.is_empty() || first.term != self.last.term {
            self.term_starts.push(first);
        }
        self.last = LogId::new(first.term, last);
    }

    /// Removes all entries up to and including `start`, which must be in the log.
    fn compact(&mut self, start: LogId) {
        let after = self
            .term_starts
            .partition_point(|first| first.index <= start.index);
        if let Some(of_start) = after.checked_sub(1) {
            let next_term_start = match self.term_starts.get(after) {
                Some(next) => next.index,
                None => self.last.index.next(),
            };

            self.term_starts.drain(..of_start);
            if next_term_start == start.index.next() {
                self.term_starts.remove(0);
            } else {
                self.term_starts[0].index = start.index.next();
            }
        }

        self.start = start;
    }

    /// Returns the summary of the log after `batch` is applied. Fails if the batch contradicts the log, or the `stored`
    /// term and vote.
    pub(crate) fn after_batch(
        &self,
        stored: HardState,
        batch: &Batch,
    ) -> Result<Self, InvalidWrite> {
        if let Some(to) = batch.hard_state() {
            let changes_vote = to.term == stored.term
                && stored.voted_for.is_some()
                && to.voted_for != stored.voted_for;
            if to.term < stored.term || changes_vote {
                return Err(InvalidWrite::HardStateBack { from: stored, to });
            }
        }

        let mut outline = match batch.replaced() {
            Some(start) => Self::new(start, start),
            None => self.clone(),
        };
        if let Some(from) = batch.truncate_from() {
            if from <= outline.snapshot_last.index {
                let covered = outline.snapshot_last;
                return Err(InvalidWrite::CutOfCovered { from, covered });
            }
            outline.truncate(from);
        }

        for entry in batch.entries() {
            let last = outline.last;
            let follows = entry.id.index == last.index.next()
                && entry.id.term >= last.term
                && entry.id.term > Term(0);
            if !follows {
                return Err(InvalidWrite::Gap {
                    found: entry.id,
                    last,
                });
            }
            outline.append(entry.id, entry.id.index);
        }

        if let Some((snapshot, log_start)) = batch.snapshot() {
            let last = snapshot.last;
            if last.index <= self.snapshot_last.index {
                let stored = self.snapshot_last;
                return Err(InvalidWrite::SnapshotBack { last, stored });
            }

            for named in [log_start, last] {
                let held = outline.id_at(named.index) == Some(named);
                if !held || named.index > last.index {
                    return Err(InvalidWrite::SnapshotOutside {
                        missing: named,
                        start: outline.start,
                        end: outline.last,
                    });
                }
            }

            outline.compact(log_start);
            outline.snapshot_last = last;
        }

        Ok(outline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), LogIndex(index))
    }

    fn sample_summary() -> LogSummary {
        let mut outline = LogSummary::default();
        outline.append(log_id(1, 1), LogIndex(3));
        outline.append(log_id(1, 4), LogIndex(4));
        outline.append(log_id(3, 5), LogIndex(9));
        outline
    }

    #[test]
    fn appends_in_the_same_term_share_one_term_start() {
        assert_eq!(sample_summary().term_starts(), [log_id(1, 1), log_id(3, 5)]);
        assert_eq!(sample_summary().last(), log_id(3, 9));
    }

    #[test]
    fn id_at_returns_the_term_of_every_index() {
        let outline = sample_summary();
        assert_eq!(outline.id_at(LogIndex(0)), Some(LogId::ZERO));
        assert_eq!(outline.id_at(LogIndex(4)), Some(log_id(1, 4)));
        assert_eq!(outline.id_at(LogIndex(5)), Some(log_id(3, 5)));
        assert_eq!(outline.id_at(LogIndex(10)), None);
    }

    #[test]
    fn a_truncation_removes_whole_terms() {
        let mut outline = sample_summary();
        outline.truncate(LogIndex(20));
        assert_eq!(outline.last(), log_id(3, 9));
        outline.truncate(LogIndex(5));
        assert_eq!(
            (outline.last(), outline.term_starts()),
            (log_id(1, 4), &[log_id(1, 1)][..])
        );
        outline.truncate(LogIndex(0));
        assert_eq!(outline, LogSummary::default());
    }

    #[test]
    fn a_compaction_keeps_the_terms_of_the_remaining_entries() {
        let compacted = |start| {
            let mut outline = sample_summary();
            outline.compact(start);
            assert_eq!(outline.id_at(start.index), Some(start));
            assert_eq!(outline.id_at(start.index.prev()), None);
            assert_eq!(outline.last(), log_id(3, 9));
            outline.term_starts().to_vec()
        };

        assert_eq!(compacted(log_id(1, 2)), [log_id(1, 3), log_id(3, 5)]);
        assert_eq!(compacted(log_id(1, 4)), [log_id(3, 5)]);
        assert_eq!(compacted(log_id(3, 5)), [log_id(3, 6)]);
        assert_eq!(compacted(log_id(3, 9)), []);
    }
}
