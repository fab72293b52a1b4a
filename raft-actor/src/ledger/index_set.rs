//! A set of log indexes, such as those of the commands that were skipped. It lets a replay deliver the same events.
//!
//! Invariant: the ranges are in ascending order, are not adjacent, and begin at `first_tracked` or later. There are
//! never more ranges than log entries, because compacting the log also removes the ranges.

use std::collections::VecDeque;

use raft_core::LogIndex;

#[derive(Clone, Debug)]
pub(super) struct IndexSet {
    /// The first index that is still tracked.
    pub(super) first_tracked: LogIndex,
    /// The first and last index of each range of consecutive indexes.
    pub(super) ranges: VecDeque<(LogIndex, LogIndex)>,
}

impl IndexSet {
    pub(super) fn new() -> Self {
        Self {
            first_tracked: LogIndex(1),
            ranges: VecDeque::new(),
        }
    }

    /// Adds `index`, which must be higher than all indexes added before.
    pub(super) fn push(&mut self, index: LogIndex) {
        if index < self.first_tracked {
            return;
        }

        match self.ranges.back_mut() {
            Some((_, last)) if last.next() == index => *last = index,
            _ => self.ranges.push_back((index, index)),
        }
    }

    pub(super) fn contains(&self, index: LogIndex) -> bool {
        let behind = self.ranges.partition_point(|(_, last)| *last < index);
        self.ranges
            .get(behind)
            .is_some_and(|(first, _)| *first <= index)
    }

    /// Stops tracking the entries before `first`.
    pub(super) fn forget_before(&mut self, first: LogIndex) {
        self.first_tracked = self.first_tracked.max(first);

        while let Some((_, last)) = self.ranges.front()
            && *last < self.first_tracked
        {
            self.ranges.pop_front();
        }
        if let Some((range_first, _)) = self.ranges.front_mut() {
            *range_first = self.first_tracked.max(*range_first);
        }
    }
}
