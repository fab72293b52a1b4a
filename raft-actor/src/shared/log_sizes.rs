//! The sizes and ages of applied entries, to the nearest MiB, so that the log behind a snapshot can be limited by both.

use std::sync::{Mutex, MutexGuard};

use raft_core::{Entry, LogIndex};
use raft_storage::{LogReader, StorageError};

use crate::ledger::timestamp_ms;

pub(crate) const MIB: u64 = 1 << 20;

/// An entry at which the total size of the log passes a multiple of 1 MiB.
#[derive(Clone, Copy, Debug)]
struct Mark {
    index: LogIndex,
    /// The entries of Raft itself have no time.
    log_time_ms: Option<u64>,
}

/// The marks of the log, in order.
#[derive(Debug, Default)]
pub(crate) struct LogSizes(Mutex<Vec<Mark>>);

impl LogSizes {
    fn mib_boundaries(&self) -> MutexGuard<'_, Vec<Mark>> {
        raft_net::lock(&self.0)
    }

    /// Adds entries that start at byte `offset` of the log. Returns the offset after the last of them.
    pub(crate) fn add_entries(&self, mut offset: u64, entries: &[Entry]) -> u64 {
        let mut marks = self.mib_boundaries();
        for entry in entries {
            let end = offset + entry.size_bytes() as u64;
            marks.extend((offset / MIB..end / MIB).map(|_| Mark {
                index: entry.id.index,
                log_time_ms: timestamp_ms(entry),
            }));
            offset = end;
        }
        offset
    }

    /// Reads the entries that were applied before this process started, records their sizes, and returns the
    /// total. Stops silently on a read error, because other readers report a damaged log.
    pub(crate) fn add_from_log(
        &self,
        log: &dyn LogReader,
        mut from: LogIndex,
        through: LogIndex,
    ) -> u64 {
        let older = Self::default();
        let mut offset = 0;
        loop {
            match log.read(from, through, MIB as usize) {
                Ok(entries) if !entries.is_empty() => {
                    offset = older.add_entries(offset, &entries);
                    from.0 += entries.len() as u64;
                }
                Err(StorageError::Compacted { first }) if first > from => from = first,
                _ => break,
            }
        }

        self.mib_boundaries()
            .splice(..0, older.mib_boundaries().drain(..));
        offset
    }

    /// How many entries up to `last` fit into `bytes`, or `u64::MAX` if all do.
    pub(crate) fn entries_within(&self, last: LogIndex, bytes: u64) -> u64 {
        let marks = self.mib_boundaries();
        let count = usize::try_from(bytes / MIB).unwrap_or(usize::MAX);
        marks
            .iter()
            .rev()
            .filter(|mark| mark.index <= last)
            .nth(count)
            .map_or(u64::MAX, |start| last.0 - start.index.0)
    }

    /// How many entries up to `last` include all that are newer than `log_time_ms`, or `u64::MAX` if all may be newer.
    pub(crate) fn entries_since(&self, last: LogIndex, log_time_ms: u64) -> u64 {
        self.mib_boundaries()
            .iter()
            .rfind(|mark| mark.log_time_ms.is_some_and(|ms| ms < log_time_ms))
            .map_or(u64::MAX, |start| last.0.saturating_sub(start.index.0))
    }

    /// The log time at which the newest `bytes` of the log begin, or `None` if the log is shorter.
    pub(crate) fn time_within(&self, bytes: u64) -> Option<u64> {
        let marks = self.mib_boundaries();
        let count = usize::try_from(bytes / MIB).ok()?.max(2);
        let start = marks.len().checked_sub(count)?;
        marks[start].log_time_ms
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.mib_boundaries().len() as u64 * MIB
    }

    /// Forgets the entries up to `start`, which were removed from the log.
    pub(crate) fn remove_through(&self, start: LogIndex) {
        self.mib_boundaries().retain(|mark| mark.index > start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mark_with_an_earlier_time_ends_the_recent_entries() {
        let mark = |(index, log_time_ms)| Mark {
            index: LogIndex(index),
            log_time_ms,
        };
        let marks = [
            (10, Some(100)),
            (20, Some(200)),
            (30, None),
            (40, Some(400)),
        ];
        let sizes = LogSizes(Mutex::new(marks.map(mark).into()));
        let since = |ms| sizes.entries_since(LogIndex(50), ms);
        assert_eq!([100, 200, 300, 500].map(since), [u64::MAX, 40, 30, 10]);

        sizes.remove_through(LogIndex(20));
        assert_eq!((sizes.total_bytes(), since(300)), (2 * MIB, u64::MAX));
    }
}
