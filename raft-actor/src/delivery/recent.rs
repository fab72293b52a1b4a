//! The most recently committed entries, kept in memory for subscribers that are not lagging.
//!
//! Invariants:
//! - The entries have no gaps and end at the applied index. Older ones are read from the log.
//! - Entries that were committed together are stored together, as a *run*. Runs are shared with the rest of the node,
//!   so entries are neither copied nor counted one by one. The newest run is always kept; older runs are dropped when
//!   the size limit is exceeded.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use raft_core::{Entry, LogIndex};

#[derive(Debug)]
pub(crate) struct RecentEntries {
    runs: VecDeque<EntryRun>,
    total_bytes: usize,
    max_bytes: usize,
}

/// A non-empty range of entries that were committed together.
#[derive(Debug)]
struct EntryRun {
    entries: Arc<[Entry]>,
    range: Range<usize>,
    size_bytes: usize,
}

impl EntryRun {
    fn entries(&self) -> &[Entry] {
        &self.entries[self.range.clone()]
    }

    fn first(&self) -> LogIndex {
        self.entries[self.range.start].id.index
    }

    fn last(&self) -> LogIndex {
        self.entries[self.range.end - 1].id.index
    }
}

impl RecentEntries {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            runs: VecDeque::new(),
            total_bytes: 0,
            max_bytes,
        }
    }

    /// The index of the first entry in memory.
    pub(crate) fn first(&self) -> Option<LogIndex> {
        self.runs.front().map(EntryRun::first)
    }

    /// Removes all entries.
    pub(crate) fn clear(&mut self) {
        self.runs.clear();
        self.total_bytes = 0;
    }

    /// Adds `entries[part]`, which must end at the applied index.
    pub(crate) fn extend(&mut self, entries: &Arc<[Entry]>, range: Range<usize>) {
        if range.is_empty() {
            return;
        }

        let bytes = entries[range.clone()].iter().map(Entry::size_bytes).sum();
        let run = EntryRun {
            entries: Arc::clone(entries),
            range,
            size_bytes: bytes,
        };
        if let Some(last) = self.runs.back()
            && last.last().next() != run.first()
        {
            self.clear();
        }

        self.total_bytes += bytes;
        self.runs.push_back(run);
        while self.total_bytes > self.max_bytes
            && self.runs.len() > 1
            && let Some(run) = self.runs.pop_front()
        {
            self.total_bytes -= run.size_bytes;
        }
    }

    /// Passes the entries `from..=through` to `consume`. Stops after `max_count` entries, or after the entry that
    /// reaches `max_bytes`. Passes nothing if the entry at `from` is not in memory.
    pub(crate) fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        max_count: usize,
        max_bytes: usize,
        mut consume: impl FnMut(&Entry),
    ) {
        // Subscribers almost always read the newest group of entries, so check that group before searching tens of
        // thousands of older ones.
        let at = match self.runs.back() {
            Some(last) if last.first() <= from && from <= last.last() => self.runs.len() - 1,
            _ => self.runs.partition_point(|run| run.last() < from),
        };
        if self.runs.get(at).is_none_or(|run| run.first() > from) {
            return;
        }

        let entries = self
            .runs
            .range(at..)
            .flat_map(EntryRun::entries)
            .skip_while(|entry| entry.id.index < from)
            .take(max_count);
        let mut bytes = 0;
        for entry in entries {
            if entry.id.index > through || bytes >= max_bytes {
                break;
            }
            bytes += entry.size_bytes();
            consume(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft_core::{EntryKind, Term};

    use super::*;

    fn entries_between(from: u64, through: u64) -> Arc<[Entry]> {
        let entry = |i| Entry::new(Term(1), LogIndex(i), EntryKind::Command, Bytes::from("x"));
        (from..=through).map(entry).collect()
    }

    fn read_indexes(recent: &RecentEntries, from: u64, through: u64) -> Vec<u64> {
        let mut indexes = Vec::new();
        recent.read(
            LogIndex(from),
            LogIndex(through),
            100,
            usize::MAX,
            |entry| {
                indexes.push(entry.id.index.0);
            },
        );
        indexes
    }

    #[test]
    fn old_entries_are_dropped_first() {
        let mut recent = RecentEntries::new(4 * entries_between(1, 1)[0].size_bytes());
        recent.extend(&entries_between(1, 2), 0..2);
        recent.extend(&entries_between(3, 4), 0..2);
        let long = entries_between(1, 6);
        recent.extend(&long, 4..5);
        recent.extend(&long, 5..6);
        recent.extend(&long, 6..6);
        assert_eq!(read_indexes(&recent, 2, 6), [0u64; 0]);
        assert_eq!(read_indexes(&recent, 3, 6), [3, 4, 5, 6]);
        assert_eq!(read_indexes(&recent, 4, 5), [4, 5]);
        assert_eq!(read_indexes(&recent, 7, 9), [0u64; 0]);

        // The most recently added entries are kept even if they exceed the size limit.
        recent.extend(&entries_between(7, 20), 0..14);
        assert_eq!(read_indexes(&recent, 6, 20), [0u64; 0]);
        assert_eq!(read_indexes(&recent, 19, 20), [19, 20]);
    }

    #[test]
    fn reads_respect_their_limits() {
        let mut recent = RecentEntries::new(1 << 20);
        recent.extend(&entries_between(1, 3), 0..3);
        recent.extend(&entries_between(4, 6), 0..3);

        let size = entries_between(1, 1)[0].size_bytes();
        for (count, bytes, expected) in [
            (3, usize::MAX, &[2, 3, 4][..]),
            (9, 2 * size, &[2, 3]),
            (9, 2 * size + 1, &[2, 3, 4]),
            (0, usize::MAX, &[]),
        ] {
            let mut indexes = Vec::new();
            recent.read(LogIndex(2), LogIndex(6), count, bytes, |entry| {
                indexes.push(entry.id.index.0);
            });
            assert_eq!(indexes, expected, "{count} {bytes}");
        }
    }

    #[test]
    fn a_gap_removes_all_earlier_entries() {
        let mut recent = RecentEntries::new(1 << 20);
        recent.extend(&entries_between(1, 3), 0..3);
        recent.extend(&entries_between(7, 8), 0..2);
        assert_eq!(read_indexes(&recent, 3, 8), [0u64; 0]);
        assert_eq!(read_indexes(&recent, 7, 8), [7, 8]);
    }
}
