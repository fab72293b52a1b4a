//! The sizes of applied entries, to the nearest MiB, so that the log behind a snapshot can be limited in bytes.

use std::sync::{Mutex, MutexGuard};

use raft_core::{Entry, LogIndex};
use raft_storage::{LogReader, StorageError};

pub(crate) const MIB: u64 = 1 << 20;

/// The indexes of the entries at which the total size of the log passes each multiple of 1 MiB, in order.
#[derive(Debug, Default)]
pub(crate) struct LogSizes(Mutex<Vec<LogIndex>>);

impl LogSizes {
    fn mib_boundaries(&self) -> MutexGuard<'_, Vec<LogIndex>> {
        raft_net::lock(&self.0)
    }

    /// Adds entries that start at byte `offset` of the log. Returns the offset after the last of them.
    pub(crate) fn add_entries(&self, offset: u64, entries: &[Entry]) -> u64 {
        let mut marks = self.mib_boundaries();
        entries.iter().fold(offset, |start, entry| {
            let end = start + entry.size_bytes() as u64;
            marks.extend((start / MIB..end / MIB).map(|_| entry.id.index));
            end
        })
    }

    /// Reads the entries that were applied before this process started, records their sizes, and returns the
    /// total. Stops silently on a read error, because other readers report a damaged log.
    pub(crate) fn add_from_log(
        &self,
        log: &dyn LogReader,
        mut from: LogIndex,
        through: LogIndex,
    ) -> u64 {
        let (older, mut offset) = (Self::default(), 0);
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
        let mut earlier = marks.iter().rev().filter(|mark| **mark <= last);
        let start = earlier.nth(usize::try_from(bytes / MIB).unwrap_or(usize::MAX));
        start.map_or(u64::MAX, |start| last.0 - start.0)
    }

    /// Forgets the entries up to `start`, which were removed from the log.
    pub(crate) fn remove_through(&self, start: LogIndex) {
        self.mib_boundaries().retain(|mark| *mark > start);
    }
}
