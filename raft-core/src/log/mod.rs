//! The Raft log. Recent entries are kept in memory; for older entries, only the terms are kept.
//!
//! Invariants:
//! - The log contains the entries after `start`, the last entry that was replaced by a snapshot.
//! - `tail` contains consecutive entries up to `last`. Earlier ones are only on disk.
//! - `terms` contains the first entry of each term in the log, in order. Both indexes and terms strictly increase.
//! - The tail drops entries only if they are durable and were returned as committed.

mod configurations;
mod tail;
mod writes;

use std::sync::Arc;

use crate::{Entry, LogId, LogIndex, Term};

pub(crate) use configurations::Configurations;
use tail::Tail;
pub(crate) use writes::Writes;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    start: LogId,
    terms: Vec<LogId>,
    tail: Tail,
    last: LogId,
}

impl Log {
    pub(crate) fn new(start: LogId, last: LogId, terms: Vec<LogId>, entries: Vec<Entry>) -> Self {
        let mut tail = Tail::default();
        tail.push(entries.into(), 0);
        Self {
            start,
            terms,
            tail,
            last,
        }
    }

    /// Returns the id of the last compacted entry, which directly precedes the log.
    pub(crate) fn start(&self) -> LogId {
        self.start
    }

    /// Returns the id of the last entry.
    pub(crate) fn last(&self) -> LogId {
        self.last
    }

    /// Returns the index of the first entry in memory. If there is none, this is the index after the last entry.
    pub(crate) fn tail_first(&self) -> LogIndex {
        LogIndex(self.last.index.0 + 1 - self.tail.len() as u64)
    }

    /// Returns the term of the entry at `index`, or `None` before `start` and after the last entry.
    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        if index > self.last.index {
            return None;
        }

        if let Some(run) = self.terms.last()
            && run.index <= index
        {
            return Some(run.term);
        }

        let run = self.terms.partition_point(|first| first.index <= index);
        run.checked_sub(1).map(|run| self.terms[run].term)
    }

    /// Returns whether this log contains the entry `id`, and therefore all entries before it.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Returns the last entry at or before `index` whose term is at most `term`, or `start` if there is none. This is
    /// used to skip conflicts: if another log has `term` at `index` and this log does not, the logs cannot match
    /// anywhere between the returned entry and `index`.
    pub(crate) fn last_at_most(&self, index: LogIndex, term: Term) -> LogId {
        let runs = self
            .terms
            .partition_point(|first| first.index <= index && first.term <= term);
        let Some(run) = runs.checked_sub(1) else {
            return self.start;
        };

        let end = self
            .terms
            .get(runs)
            .map_or(self.last.index, |next| next.index.prev());
        LogId::new(self.terms[run].term, end.min(index))
    }

    /// Appends the entries `run[from..]`.
    pub(crate) fn push(&mut self, run: Arc<[Entry]>, from: usize) {
        for entry in &run[from..] {
            debug_assert_eq!(entry.id.index, self.last.index.next());
            debug_assert!(entry.id.term >= self.last.term);
            if entry.id.term > self.last.term || self.terms.is_empty() {
                self.terms.push(entry.id);
            }
            self.last = entry.id;
        }
        self.tail.push(run, from);
    }

    /// Removes the entry at `from` and all later ones.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        self.tail.truncate(from);

        let index = from.prev().min(self.last.index);
        let term = self.term_at(index).unwrap_or_default();
        self.terms
            .truncate(self.terms.partition_point(|first| first.index < from));
        self.last = LogId::new(term, index);
    }

    /// Removes all entries up to `through`, because a snapshot covers them.
    pub(crate) fn compact(&mut self, through: LogIndex) {
        let Some(term) = self.term_at(through) else {
            return;
        };
        self.tail.forget(through);

        let behind = self.terms.partition_point(|first| first.index <= through);
        self.terms.drain(..behind.saturating_sub(1));

        let next = self
            .terms
            .get(1)
            .map_or(self.last.index, |run| run.index.prev());
        if let Some(run) = self.terms.first_mut() {
            run.index = through.next();
            if next <= through {
                self.terms.remove(0);
            }
        }

        self.start = LogId::new(term, through);
    }

    /// Replaces the whole log with a snapshot that ends with `last`.
    pub(crate) fn reset(&mut self, last: LogId) {
        *self = Self::new(last, last, Vec::new(), Vec::new());
    }

    /// Returns the entries from `from` to `through`, which must be in memory. Stops after `entries_max` entries, or
    /// after the entry that reaches `bytes_max`.
    pub(crate) fn slice(
        &self,
        from: LogIndex,
        through: LogIndex,
        entries_max: usize,
        bytes_max: usize,
    ) -> Arc<[Entry]> {
        debug_assert!(from >= self.tail_first() && through <= self.last.index);
        self.tail.slice(from, through, entries_max, bytes_max)
    }

    /// Evicts the oldest entries from memory while the in-memory entries exceed `bytes_max`. Entries after `through`
    /// are kept.
    pub(crate) fn shrink(&mut self, bytes_max: usize, through: LogIndex) {
        self.tail.shrink(bytes_max, through);
    }

    /// Returns the size in bytes of the in-memory entries after `after`, up to and including `through`.
    pub(crate) fn tail_bytes_between(&self, after: LogIndex, through: LogIndex) -> usize {
        self.tail.bytes_between(after.next(), through)
    }

    /// Checks the invariants that the module documentation lists, and describes the first violation.
    pub(crate) fn check(&self) -> Result<(), String> {
        let is_increasing = self
            .terms
            .windows(2)
            .all(|pair| pair[0].index < pair[1].index && pair[0].term < pair[1].term);
        let follows_start = self.terms.first().is_none_or(|first| {
            first.index == self.start.index.next() && first.term >= self.start.term
        });
        if !is_increasing || !follows_start {
            return Err(format!(
                "the terms in the log are out of order: {:?}",
                self.terms
            ));
        }

        let last_run = self.terms.last().copied().unwrap_or(self.start);
        let is_log_empty = self.start.index == self.last.index;
        if last_run.term != self.last.term
            || last_run.index > self.last.index
            || self.terms.is_empty() != is_log_empty
        {
            return Err(format!(
                "the last entry {} does not have the last term of the log",
                self.last
            ));
        }

        if let Some((first, last)) = self.tail.ends() {
            for (entry, index) in [(first, self.tail_first()), (last, self.last.index)] {
                let expected = self.term_at(index).map(|term| LogId::new(term, index));
                if Some(entry.id) != expected {
                    return Err(format!(
                        "found entry {} where entry {index} should be",
                        entry.id
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::EntryKind;

    fn push_entry(log: &mut Log, term: u64, index: u64) {
        let data = Bytes::from_static(b"x");
        let entry = Entry::new(Term(term), LogIndex(index), EntryKind::Command, data);
        log.push([entry].into(), 0);
        log.check().unwrap();
    }

    /// Returns a log that starts at index 1 and has one entry for each item of `terms`.
    fn log_with_terms(terms: &[u64]) -> Log {
        let mut log = Log::new(LogId::ZERO, LogId::ZERO, Vec::new(), Vec::new());
        for (term, index) in terms.iter().zip(1..) {
            push_entry(&mut log, *term, index);
        }
        log
    }

    /// Returns a copy of `log` whose entries are stored in slices of the given lengths. The copy must behave like the
    /// original.
    fn split_into_slices(log: &Log, lengths: &[usize]) -> Log {
        let all = log.slice(log.tail_first(), log.last().index, usize::MAX, usize::MAX);
        let mut other = Log::new(LogId::ZERO, LogId::ZERO, Vec::new(), Vec::new());
        let mut from = 0;
        for length in lengths {
            let to = (from + length).min(all.len());
            // The entries before `from` are in the shared allocation, but are not appended to the log.
            other.push(Arc::from(&all[..to]), from);
            from = to;
        }
        other
    }

    #[test]
    fn splitting_entries_into_slices_does_not_change_the_log() {
        let whole = log_with_terms(&[1, 1, 3, 3, 4, 4, 4]);
        for lengths in [&[7][..], &[3, 4], &[1, 5, 1], &[2, 2, 2, 1]] {
            for at in 1..=7 {
                let mut a = whole.clone();
                let mut b = split_into_slices(&whole, lengths);
                assert_eq!(a, b);

                let bytes = |log: &Log| log.tail_bytes_between(LogIndex(at - 1), LogIndex(6));
                assert_eq!(bytes(&a), bytes(&b));
                let slice = |log: &Log| log.slice(LogIndex(at), LogIndex(7), 3, 70);
                assert_eq!(slice(&a), slice(&b));

                a.truncate(LogIndex(at + 1));
                b.truncate(LogIndex(at + 1));
                b.check().unwrap();
                assert_eq!(a, b);

                a.compact(LogIndex(at / 2));
                b.compact(LogIndex(at / 2));
                b.check().unwrap();
                assert_eq!(a, b);

                // The log tracks its memory use exactly, so a limit of exactly this size evicts no entry.
                let first = b.tail_first();
                let last = b.last().index;
                let bytes = a.tail_bytes_between(first.prev(), last);
                b.shrink(bytes, last);
                assert_eq!(b.tail_first(), first);
            }
        }
    }

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), LogIndex(index))
    }

    #[test]
    fn terms_are_known_at_every_position() {
        let log = log_with_terms(&[1, 1, 3, 3, 4]);
        let terms: Vec<_> = (0..=6)
            .map(|i| log.term_at(LogIndex(i)).map(|t| t.0))
            .collect();
        assert_eq!(
            terms,
            [Some(0), Some(1), Some(1), Some(3), Some(3), Some(4), None]
        );
    }

    #[test]
    fn truncation_shortens_the_terms_and_the_tail() {
        for (from, last) in [
            (6, log_id(4, 5)),
            (5, log_id(3, 4)),
            (4, log_id(3, 3)),
            (3, log_id(1, 2)),
            (1, LogId::ZERO),
        ] {
            let mut log = log_with_terms(&[1, 1, 3, 3, 4]);
            log.truncate(LogIndex(from));
            log.check().unwrap();
            assert_eq!(log.last(), last, "cut at {from}");
            assert_eq!(log.tail_first(), LogIndex(1));
        }
    }

    #[test]
    fn truncation_below_the_tail_leaves_an_empty_tail() {
        let mut log = log_with_terms(&[1, 1, 3, 3, 4]);
        log.shrink(0, LogIndex(4));
        assert_eq!(log.tail_first(), LogIndex(5));

        log.truncate(LogIndex(2));
        log.check().unwrap();
        assert_eq!((log.last(), log.tail_first()), (log_id(1, 1), LogIndex(2)));
    }

    #[test]
    fn compaction_moves_the_start_and_keeps_the_rest() {
        for through in 0..=5 {
            let mut log = log_with_terms(&[1, 1, 3, 3, 4]);
            let terms: Vec<_> = (0..=6).map(|i| log.term_at(LogIndex(i))).collect();

            log.compact(LogIndex(through));
            log.check().unwrap();
            assert_eq!(log.start().index, LogIndex(through));
            assert_eq!(log.tail_first(), LogIndex(through + 1));
            for i in 0..=6 {
                let known = if i >= through {
                    terms[i as usize]
                } else {
                    None
                };
                assert_eq!(log.term_at(LogIndex(i)), known, "{i} behind {through}");
            }

            push_entry(&mut log, 4, 6);
            log.check().unwrap();
            log.truncate(LogIndex(through + 1));
            log.check().unwrap();
            assert_eq!(log.last(), log.start());
        }

        let mut log = log_with_terms(&[1, 1]);
        log.reset(log_id(7, 30));
        log.check().unwrap();
        push_entry(&mut log, 7, 31);
        log.check().unwrap();
        assert_eq!(
            (log.last_at_most(LogIndex(40), Term(6)), log.last()),
            (log_id(7, 30), log_id(7, 31))
        );
    }

    #[test]
    fn conflict_hints_skip_whole_terms() {
        let log = log_with_terms(&[1, 1, 3, 3, 4]);
        for (index, term, expected) in [
            (9, 9, log_id(4, 5)),
            (5, 3, log_id(3, 4)),
            (5, 2, log_id(1, 2)),
            (3, 3, log_id(3, 3)),
            (1, 7, log_id(1, 1)),
            (5, 0, LogId::ZERO),
            (0, 5, LogId::ZERO),
        ] {
            assert_eq!(log.last_at_most(LogIndex(index), Term(term)), expected);
        }
    }

    #[test]
    fn entries_are_evicted_only_down_to_the_memory_limit() {
        let mut log = log_with_terms(&[1, 1, 1, 1, 1]);
        let each = log.tail_bytes_between(LogIndex(0), LogIndex(1));
        for (bytes_max, first) in [(5 * each, 1), (5 * each - 1, 2), (2 * each, 4)] {
            log.shrink(bytes_max, LogIndex(5));
            assert_eq!(log.tail_first(), LogIndex(first));
        }

        log.shrink(0, LogIndex(4));
        assert_eq!(log.tail_first(), LogIndex(5));
    }

    #[test]
    fn slices_respect_both_limits_but_have_at_least_one_entry() {
        let log = log_with_terms(&[1, 1, 1, 1, 1]);
        let len = |entries, bytes| log.slice(LogIndex(2), LogIndex(5), entries, bytes).len();
        assert_eq!(
            (len(9, 9999), len(2, 9999), len(9, 34), len(9, 1)),
            (4, 2, 2, 1)
        );
    }
}
