//! The time of day of stored entries, for tools that read a log without its node.

use std::io::{self, Read};

use raft_core::{Entry, LogIndex};

use crate::ledger::time_of_day::ClockReading;
use crate::ledger::{ApplyStep, Ledger};
use crate::machine::snapshot_file;

/// Computes the times of day as a node does: from the ledger in the snapshot, and the entries after it.
#[derive(Debug)]
pub struct LogTimes(Ledger);

impl Default for LogTimes {
    /// Starts at a log without a snapshot.
    fn default() -> Self {
        Self(Ledger::new())
    }
}

impl LogTimes {
    /// Starts at the snapshot with this content.
    ///
    /// # Errors
    /// `content` has failed, is incomplete or has an unknown format.
    pub fn from_snapshot(content: &mut dyn Read) -> io::Result<Self> {
        snapshot_file::read_start(content).map(|(ledger, ..)| Self(ledger))
    }

    /// The index of the entry that [`push`](Self::push) expects.
    #[must_use]
    pub fn next_index(&self) -> LogIndex {
        self.0.last_applied().index.next()
    }

    /// Adds the next entry. Returns `false` for any other entry.
    pub fn push(&mut self, entry: &Entry) -> bool {
        match self.0.begin_entry(entry) {
            Ok(ApplyStep::Run { .. }) => self.0.record_response(Ok(bytes::Bytes::new())).is_ok(),
            step => step.is_ok(),
        }
    }

    /// Returns the time of day of an entry that the snapshot covers or that was added, if it has one.
    #[must_use]
    pub fn unix_time_ms(&self, entry: &Entry) -> Option<u64> {
        let index = entry.id.index;
        if index >= self.next_index() {
            return None;
        }

        let log_time_ms = self.0.log_time_at(index, Self::timestamp_ms(entry)?);
        self.0.unix_time_at(index, log_time_ms)
    }

    /// Returns the log time that is stored in an entry. The entries of Raft itself have none.
    #[must_use]
    pub fn timestamp_ms(entry: &Entry) -> Option<u64> {
        crate::ledger::timestamp_ms(entry)
    }

    /// Returns the leader's system clock, if the data of a command entry has it.
    #[must_use]
    pub fn clock_ms(data: &[u8]) -> Option<u64> {
        Some(ClockReading::parse(data)?.unix_time_ms)
    }
}
