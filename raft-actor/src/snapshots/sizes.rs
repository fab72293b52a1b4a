//! The sizes of applied entries, to the nearest MiB, so that the log behind a snapshot can be limited in bytes.

use std::sync::{Mutex, MutexGuard};

use raft_core::{Entry, LogIndex};
use raft_storage::LogReader;

pub(crate) const MIB: u64 = 1 << 20;

/// For each MiB of the log, in order, the entry that completes it.
#[derive(Debug, Default)]
pub(crate) struct LogSizes(Mutex<Vec<LogIndex>>);

impl LogSizes {
    fn marks(&self) -> MutexGuard<'_, Vec<LogIndex>> {
        raft_net::lock(&self.0)
    }

    /// Adds entries that start at byte `offset` of the log. Returns the offset after the last of them.
    pub(crate) fn add(&self, offset: u64, entries: &[Entry]) -> u64 {
        let mut marks = self.marks();
        entries.iter().fold(offset, |start, entry| {
            let end = start + entry.size_bytes() as u64;
            marks.extend((start / MIB..end / MIB).map(|_| entry.id.index));
            end
        })
    }

    /// Adds the entries that were applied before this process started. Stops silently on a read error, because other
    /// readers report a damaged log.
    pub(crate) fn measure(&self, log: &dyn LogReader, mut from: LogIndex, through: LogIndex) {
        let mut offset = 0;
        while let Ok(entries) = log.read(from, through, MIB as usize)
            && let Some(last) = entries.last()
        {
            (offset, from) = (self.add(offset, &entries), last.id.index.next());
        }
    }

    /// How many entries up to `last` fit into `bytes`, or `u64::MAX` if all do.
    pub(crate) fn entries_within(&self, last: LogIndex, bytes: u64) -> u64 {
        let marks = self.marks();
        let mut earlier = marks.iter().rev().filter(|mark| **mark <= last);
        let start = earlier.nth(usize::try_from(bytes / MIB).unwrap_or(usize::MAX));
        start.map_or(u64::MAX, |start| last.0 - start.0)
    }

    /// Forgets the entries up to `start`, which were removed from the log.
    pub(crate) fn forget(&self, start: LogIndex) {
        self.marks().retain(|mark| *mark > start);
    }
}
