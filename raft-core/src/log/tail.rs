//! The most recent log entries, kept in memory. They are stored as runs: slices of consecutive entries that arrived
//! together. Each run is one allocation, which is shared when its entries are written, sent and returned as committed.
//!
//! Invariants:
//! - The runs are consecutive and not empty, and the last one ends at the end of the log.
//! - Tails with equal entries are equal, regardless of how the entries are divided into runs.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::{Entry, LogIndex};

#[derive(Clone, Debug, Default)]
pub(super) struct Tail {
    runs: VecDeque<Run>,
    len: usize,
    bytes: usize,
}

/// A run of consecutive entries: the part `allocation[from..to]` of a shared allocation.
#[derive(Clone, Debug)]
struct Run {
    allocation: Arc<[Entry]>,
    from: usize,
    to: usize,
    bytes: usize,
}

impl Run {
    fn entries(&self) -> &[Entry] {
        &self.allocation[self.from..self.to]
    }

    fn first(&self) -> LogIndex {
        self.allocation[self.from].id.index
    }

    fn last(&self) -> LogIndex {
        self.allocation[self.to - 1].id.index
    }

    /// Returns the entries from `from` to `through`.
    fn between(&self, from: LogIndex, through: LogIndex) -> &[Entry] {
        let entries = self.entries();
        let first = self.first().0;
        let start = from.0.saturating_sub(first) as usize;
        let requested_end = through.0.saturating_add(1).saturating_sub(first) as usize;
        let end = requested_end.min(entries.len());
        &entries[start.min(end)..end]
    }
}

fn bytes_of(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::size_bytes).sum()
}

impl Tail {
    /// Returns the number of entries.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the first and the last entry.
    pub(super) fn ends(&self) -> Option<(&Entry, &Entry)> {
        let first = self.runs.front()?;
        let last = self.runs.back()?;
        Some((&first.allocation[first.from], &last.allocation[last.to - 1]))
    }

    /// Returns all entries, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.runs.iter().flat_map(Run::entries)
    }

    /// Appends the entries `all[from..]`.
    pub(super) fn push(&mut self, allocation: Arc<[Entry]>, from: usize) {
        let to = allocation.len();
        let bytes = bytes_of(&allocation[from..]);
        if from < to {
            self.len += to - from;
            self.bytes += bytes;
            self.runs.push_back(Run {
                allocation,
                from,
                to,
                bytes,
            });
        }
    }

    /// Removes the entry at `from` and all later ones.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        while let Some(mut run) = self.runs.pop_back() {
            self.len -= run.entries().len();
            self.bytes -= run.bytes;

            if run.first() < from {
                run.to = run.to.min(run.from + (from.0 - run.first().0) as usize);
                run.bytes = bytes_of(run.entries());
                self.len += run.entries().len();
                self.bytes += run.bytes;
                self.runs.push_back(run);
                return;
            }
        }
    }

    /// Removes all entries up to `through`.
    pub(super) fn forget(&mut self, through: LogIndex) {
        while let Some(mut run) = self.runs.pop_front() {
            self.len -= run.entries().len();
            self.bytes -= run.bytes;

            if run.last() > through {
                run.from += run.between(LogIndex::ZERO, through).len();
                run.bytes = bytes_of(run.entries());
                self.len += run.entries().len();
                self.bytes += run.bytes;
                self.runs.push_front(run);
                return;
            }
        }
    }

    /// Removes the oldest runs of entries while the tail exceeds `bytes_max`. Runs that end after `through` are kept.
    pub(super) fn shrink(&mut self, bytes_max: usize, through: LogIndex) {
        while self.bytes > bytes_max
            && let Some(run) = self.runs.front()
            && run.last() <= through
        {
            self.len -= run.entries().len();
            self.bytes -= run.bytes;
            self.runs.pop_front();
        }
    }

    /// Returns the size in bytes of the entries from `from` to `through`.
    pub(super) fn bytes_between(&self, from: LogIndex, through: LogIndex) -> usize {
        self.runs_from(from)
            .take_while(|run| run.first() <= through)
            .map(|run| {
                if from <= run.first() && run.last() <= through {
                    run.bytes
                } else {
                    bytes_of(run.between(from, through))
                }
            })
            .sum()
    }

    /// Returns the runs of entries, starting with the run that contains index `from`.
    fn runs_from(&self, from: LogIndex) -> impl Iterator<Item = &Run> {
        // Almost always, this is one of the last runs, of tens of thousands.
        let behind = self
            .runs
            .iter()
            .rev()
            .take(4)
            .take_while(|run| run.last() >= from)
            .count();
        let before = match behind {
            4 => self.runs.partition_point(|run| run.last() < from),
            _ => self.runs.len() - behind,
        };
        self.runs.range(before..)
    }

    /// Returns the entries from `from` to `through`. Stops after `entries_max` entries, or after the entry that reaches
    /// `bytes_max`.
    pub(super) fn slice(
        &self,
        from: LogIndex,
        through: LogIndex,
        entries_max: usize,
        bytes_max: usize,
    ) -> Arc<[Entry]> {
        let mut runs = self.runs_from(from).peekable();
        if let Some(run) = runs.peek()
            && run.first() == from
            && run.last() == through
            && run.entries().len() == run.allocation.len()
            && run.allocation.len() <= entries_max
            && run.bytes <= bytes_max
        {
            return Arc::clone(&run.allocation);
        }

        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in runs.flat_map(|run| run.between(from, through)) {
            if entries.len() >= entries_max || bytes >= bytes_max {
                break;
            }
            bytes += entry.size_bytes();
            entries.push(entry.clone());
        }
        Arc::from(entries)
    }
}

impl PartialEq for Tail {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl Eq for Tail {}

impl Hash for Tail {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        for entry in self.iter() {
            entry.hash(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{EntryKind, Term};

    /// A hasher that stores the bytes that it is given, so that tests can compare them.
    #[derive(Default)]
    struct RecordingHasher(Vec<u8>);

    impl Hasher for RecordingHasher {
        fn write(&mut self, bytes: &[u8]) {
            self.0.extend(bytes);
        }

        fn finish(&self) -> u64 {
            self.0.len() as u64
        }
    }

    /// Returns a tail that starts at index 1 and has one entry per byte of `data`, stored in slices of `length`
    /// entries.
    fn tail_from_bytes(data: &'static str, length: usize) -> Tail {
        let entry = |at: usize| {
            let data = Bytes::from_static(&data.as_bytes()[at..=at]);
            let index = LogIndex(at as u64 + 1);
            Entry::new(Term(1), index, EntryKind::Command, data)
        };
        let all: Vec<Entry> = (0..data.len()).map(entry).collect();

        let mut tail = Tail::default();
        for run in all.chunks(length) {
            tail.push(run.into(), 0);
        }
        tail
    }

    #[test]
    fn tails_with_equal_entries_are_equal() {
        let hash = |tail: &Tail| {
            let mut given = RecordingHasher::default();
            tail.hash(&mut given);
            given.0
        };
        let tails = [
            tail_from_bytes("abcd", 4),
            tail_from_bytes("abcd", 3),
            tail_from_bytes("abcx", 4),
            tail_from_bytes("abc", 1),
        ];

        for (other, equal) in tails.iter().zip([true, true, false, false]) {
            assert_eq!(tails[0] == *other, equal);
            assert_eq!(hash(&tails[0]) == hash(other), equal);
        }
    }
}
