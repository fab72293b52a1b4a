//! The index of the segments, which exists only in memory. It maps ranges of entries to ranges of bytes.
//!
//! Invariants:
//! - The extents are in the order of the log, which is also the order of the files.
//! - An extent contains about [`EXTENT_BYTES`], unless its segment ends, the log was truncated there, or a frame is
//!   missing. So the size of the index does not depend on the number of entries.
//! - Deleted runs of entries are always at the end of their extent, after the extent's last valid entry.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use raft_core::LogIndex;

use super::frame::{self, Position};
use crate::{Damage, database::Item, format::run};

/// The target size of an extent, the byte range of a segment that one index element covers. Entries that are stored at
/// least this far into an extent start a new extent.
const EXTENT_BYTES: u64 = 128 << 10;

/// A byte range of one segment file that holds consecutive log entries. The range can also contain other items, frame
/// headers and padding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) first: LogIndex,
    pub(crate) last: LogIndex,
    pub(crate) segment: u64,
    pub(crate) bytes: Range<u64>,
}

impl Extent {
    pub(crate) fn start(&self) -> Position {
        Position {
            segment: self.segment,
            offset: self.bytes.start,
        }
    }

    /// Decodes the stored runs of entries in this extent that contain `from` or later indexes. A damaged run yields its
    /// offset. `bytes` is the content of the extent.
    pub(crate) fn decode_runs<'b>(
        &self,
        bytes: &'b [u8],
        from: LogIndex,
    ) -> impl Iterator<Item = Result<(run::Run, &'b [u8]), Damage>> {
        let mut items = frame::items(bytes, self.bytes.start);
        let mut next = self.first;
        let mut at = self.bytes.start;
        let last = self.last;

        std::iter::from_fn(move || {
            while next <= last {
                let found = items.find_map(|(item, range)| match item {
                    Item::PutRun { first, value } => Some((first, value, range)),
                    _ => None,
                });
                let Some((first, value, range)) = found.filter(|(first, ..)| *first == next) else {
                    // Yield nothing after this error.
                    next = last.next();
                    return Some(Err(Damage::NoRecord { at }));
                };

                let run_last = run::unchecked_last(first, value);
                next = run_last.next();
                at = range.end;
                if run_last >= from {
                    return Some(match run::decode_header(first, value) {
                        Ok(run) => Ok((run, value)),
                        Err(newer @ Damage::NewerVersion { .. }) => Err(newer),
                        Err(_) => Err(Damage::NoRecord { at: range.start }),
                    });
                }
            }
            None
        })
    }
}

/// Maps log indexes to positions in the segments.
#[derive(Debug, Default)]
pub(crate) struct SegmentIndex {
    extents: VecDeque<Extent>,
    /// Whether the last extent cannot grow, because it ends with deleted entries, or a missing frame follows it.
    pub(super) last_is_closed: bool,
    /// Maps the number of each segment to the offset after its last frame. Dropped segments are left out.
    pub(super) ends: BTreeMap<u64, u64>,
    /// The number of times that the log was truncated.
    pub(crate) truncation_count: u64,
    /// The number of the newest segment file that contains a durable frame.
    pub(crate) newest: u64,
}

impl SegmentIndex {
    /// Updates the index with the appends and truncations in a durable frame that is stored at `at`.
    pub(crate) fn apply_frame(&mut self, frame: &[u8], at: Position) {
        self.newest = at.segment;
        self.ends.insert(at.segment, at.plus(frame.len()).offset);

        for (item, bytes) in frame::items(frame, at.offset) {
            match item {
                Item::PutRun { first, value } => self.push(Extent {
                    first,
                    last: run::unchecked_last(first, value),
                    segment: at.segment,
                    bytes,
                }),
                Item::DeleteRuns { from, .. } => self.truncate(from),
                _ => {}
            }
        }
    }

    fn push(&mut self, run: Extent) {
        self.truncate(run.first);

        match self.extents.back_mut() {
            Some(extent)
                if !self.last_is_closed
                    && extent.segment == run.segment
                    && extent.last.next() == run.first
                    && run.bytes.start - extent.bytes.start < EXTENT_BYTES =>
            {
                extent.last = run.last;
                extent.bytes.end = run.bytes.end;
            }
            _ => self.extents.push_back(run),
        }
        self.last_is_closed = false;
    }

    pub(super) fn truncate(&mut self, from: LogIndex) {
        if self.extents.back().is_none_or(|extent| extent.last < from) {
            return;
        }

        let kept = self.extents.partition_point(|extent| extent.first < from);
        self.extents.truncate(kept);
        if let Some(extent) = self.extents.back_mut() {
            extent.last = extent.last.min(from.prev());
        }

        self.last_is_closed = true;
        self.truncation_count += 1;
    }

    /// Returns the extents that contain `from` or later entries.
    pub(crate) fn iter_from(&self, from: LogIndex) -> impl Iterator<Item = &Extent> {
        let before = self.extents.partition_point(|extent| extent.last < from);
        self.extents.range(before..)
    }

    /// Returns the last entry that is stored in `segment` or before it, or 0.
    pub(super) fn last_entry_through(&self, segment: u64) -> LogIndex {
        let count = self.extents.partition_point(|e| e.segment <= segment);
        self.extents
            .range(..count)
            .next_back()
            .map_or(LogIndex::ZERO, |extent| extent.last)
    }

    /// Forgets the extents that end before `first`, and returns the oldest segment that is still needed.
    pub(crate) fn drop_before(&mut self, first: LogIndex) -> u64 {
        let before = self.extents.partition_point(|extent| extent.last < first);
        self.extents.drain(..before);
        self.extents.shrink_to(2 * self.extents.len());

        let oldest = self.extents.front().map_or(self.newest, |e| e.segment);
        self.ends = self.ends.split_off(&oldest);
        oldest
    }

    #[cfg(test)]
    pub(super) fn size_bytes(&self) -> usize {
        self.extents.capacity() * size_of::<Extent>()
    }
}
