//! The writes that are in progress on this node's disk, and the index up to which the log is durable.
//!
//! The storage reports the number of a finished write, and not an index. An index can be written, removed and written
//! again, even with the same term, and the confirmation of the first write must not count for the second.
//!
//! Invariants:
//! - `durable` and the `through` of every unfinished write never exceed the current end of the log, because a
//!   truncation lowers all of them.
//! - `through` never decreases from one write to the next.

use std::collections::VecDeque;

use crate::{LogIndex, WriteId};

/// With this many unfinished writes, the disk is considered stuck. The node then ignores messages that need another
/// write, and its peers resend them later.
pub(crate) const WRITES_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Writes {
    last: WriteId,
    unfinished: VecDeque<Unfinished>,
    durable: LogIndex,
    /// The tick at which the most recent write finished.
    last_finished_tick: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Unfinished {
    write: WriteId,
    /// The index up to which the log is durable when this write is finished.
    through: LogIndex,
    /// The tick at which the write was started.
    started_tick: u64,
}

impl Writes {
    pub(crate) fn new(durable: LogIndex) -> Self {
        Self {
            last: WriteId(0),
            unfinished: VecDeque::new(),
            durable,
            last_finished_tick: 0,
        }
    }

    /// Returns the index up to which the log is durable on this node.
    pub(crate) fn durable(&self) -> LogIndex {
        self.durable
    }

    /// Returns the id that the next write will get.
    pub(crate) fn next(&self) -> WriteId {
        WriteId(self.last.0 + 1)
    }

    /// Starts a write and returns its id. `through` is the last log index after the write; `since` is the current tick.
    pub(crate) fn begin(&mut self, through: LogIndex, since: u64) -> WriteId {
        let write = self.next();
        self.last = write;
        self.unfinished.push_back(Unfinished {
            write,
            through,
            started_tick: since,
        });
        write
    }

    /// Returns whether there are [`WRITES_MAX`] unfinished writes.
    pub(crate) fn is_full(&self) -> bool {
        self.unfinished.len() >= WRITES_MAX
    }

    /// Returns whether no write is in progress.
    pub(crate) fn is_empty(&self) -> bool {
        self.unfinished.is_empty()
    }

    /// Returns the tick since which the disk has had pending writes without finishing any.
    pub(crate) fn stuck_since(&self) -> Option<u64> {
        let oldest = self.unfinished.front()?;
        Some(oldest.started_tick.max(self.last_finished_tick))
    }

    /// Returns whether `write` is durable. The write must already have been started.
    pub(crate) fn is_finished(&self, write: WriteId) -> bool {
        self.unfinished
            .front()
            .is_none_or(|oldest| oldest.write > write)
    }

    /// Handles a log truncation, so that earlier writes no longer confirm entries at or after `from`.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        self.durable = self.durable.min(from.prev());
        for unfinished in &mut self.unfinished {
            unfinished.through = unfinished.through.min(from.prev());
        }
    }

    /// Records that all writes up to `write` are durable as of tick `now`. Returns whether any of them was unfinished.
    pub(crate) fn finish(&mut self, write: WriteId, now: u64) -> bool {
        let mut any = false;
        while let Some(oldest) = self.unfinished.front()
            && oldest.write <= write
        {
            self.durable = self.durable.max(oldest.through);
            self.unfinished.pop_front();
            self.last_finished_tick = now;
            any = true;
        }
        any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_write_confirms_all_earlier_ones() {
        let mut writes = Writes::new(LogIndex(3));
        writes.begin(LogIndex(5), 0);
        let second = writes.begin(LogIndex(9), 0);
        assert_eq!(writes.durable(), LogIndex(3));

        assert!(writes.finish(second, 0));
        assert_eq!(writes.durable(), LogIndex(9));
        assert!(!writes.finish(second, 0));
    }

    /// An entry is written, removed and written again, and the first write's confirmation must not count for the
    /// second. This ABA problem of asynchronous writes also exists in etcd.
    #[test]
    fn confirming_an_overwritten_entry_does_not_confirm_its_replacement() {
        let mut writes = Writes::new(LogIndex(3));
        let first = writes.begin(LogIndex(5), 0);
        writes.truncate(LogIndex(4));
        let second = writes.begin(LogIndex(5), 0);

        writes.finish(first, 0);
        assert_eq!(writes.durable(), LogIndex(3));
        writes.finish(second, 0);
        assert_eq!(writes.durable(), LogIndex(5));
    }

    #[test]
    fn a_truncation_makes_no_entry_durable() {
        let mut writes = Writes::new(LogIndex(3));
        let write = writes.begin(LogIndex(5), 0);
        writes.truncate(LogIndex(9));
        assert_eq!(writes.durable(), LogIndex(3));

        writes.finish(write, 0);
        assert_eq!(writes.durable(), LogIndex(5));
    }

    #[test]
    fn a_disk_that_finishes_writes_is_not_stuck() {
        let mut writes = Writes::new(LogIndex(0));
        let first = writes.begin(LogIndex(1), 5);
        let second = writes.begin(LogIndex(2), 5);
        assert_eq!(writes.stuck_since(), Some(5));

        writes.finish(first, 12);
        assert_eq!(writes.stuck_since(), Some(12));
        assert!(writes.is_finished(first) && !writes.is_finished(second));
    }
}
