//! Rereads the segments of a running node from the disk.
//!
//! Invariants:
//! - Damage is reported if a read would fail, or if the next [replay](super::replay) would reject the folder.
//! - No file stays open between two steps.

use std::fs::File;

use raft_core::LogIndex;

use super::{
    SegmentDatabase, damaged,
    frame::{Header, Position, SECTOR_BYTES},
};
use crate::{
    Damage, StorageError,
    database::{CHECK_STEP_BYTES, CheckResult, Database},
    lock::lock,
    platform::{self, FileExt},
};

impl SegmentDatabase {
    /// Implements [`Database::check`]. The upper half of `position` is the segment, and the lower half is the offset.
    pub(super) fn check_next(&self, first: LogIndex, position: &mut u64) -> CheckResult {
        let index = lock(&self.index);
        let (segment, offset) = match *position {
            0 => (index.newest, 0),
            position => (position >> 32, position & u64::from(u32::MAX)),
        };

        let oldest = index
            .iter_from(first)
            .next()
            .map_or(index.newest, |extent| extent.segment);
        if segment < oldest {
            return Ok(None);
        }
        let Some(&end) = index.ends.get(&segment) else {
            return Ok(None);
        };
        drop(index);

        // The segment and the offset must not both be 0, because the position 0 starts a new pass.
        *position = ((segment - 1) << 32).max(1);
        match self.check_frames(first, Position { segment, offset }, end) {
            Ok(next) => {
                if next < end {
                    *position = segment << 32 | next;
                }
                Ok(Some(next - offset))
            }
            Err(_) if !lock(&self.index).ends.contains_key(&segment) => Ok(Some(0)),
            Err(error) => match &error {
                StorageError::Io { cause, .. } if platform::is_shortage(cause) => {
                    Err((LogIndex::ZERO, error))
                }
                _ => Err((self.isolate_segment(segment), error)),
            },
        }
    }

    /// Checks the frames of one step, and returns the offset after them. The last frame of the segment ends at `end`.
    fn check_frames(
        &self,
        first: LogIndex,
        start: Position,
        end: u64,
    ) -> Result<u64, StorageError> {
        let read_error = |error| self.read_error(start.segment, error);
        let file = File::open(self.files.path(start.segment)).map_err(read_error)?;
        if start.offset == 0 {
            platform::drop_cache(&file);
        }

        let step_end = end.min(start.offset + CHECK_STEP_BYTES);
        let mut bytes = vec![0; (step_end - start.offset) as usize];
        file.read_exact_at(&mut bytes, start.offset)
            .map_err(read_error)?;

        let mut at = start;
        let mut needed_from = None;
        while at.offset < step_end {
            let done = (at.offset - start.offset) as usize;
            let read = bytes.len();
            let header = Header::decode(&bytes[done..], at);
            let len = header.map_or(0, |header| header.frame_len.min(end - at.offset));
            if done + len as usize > read {
                bytes.resize(done + len as usize, 0);
                file.read_exact_at(&mut bytes[read..], step_end)
                    .map_err(read_error)?;
            }

            let mut is_harmful = false;
            // A damaged run does not matter if it is truncated or compacted, unless it hides the runs after it.
            let damaged_run = |run: LogIndex| {
                let found = (self as &dyn Database).run_containing(run.max(first));
                if found.is_err() {
                    is_harmful = true;
                }
            };
            let frame = header.and_then(|header| header.frame(&bytes[done..], damaged_run));

            let next = at.plus(frame.map_or(SECTOR_BYTES, <[u8]>::len));
            if frame.is_none() {
                let first_needed = *needed_from.get_or_insert_with(|| self.needed_from(first));
                is_harmful = next > first_needed;
            }

            if is_harmful {
                let damage = Damage::NoRecord { at: at.offset };
                return Err(damaged(&self.files, at.segment, damage));
            }
            at = next;
        }
        Ok(at.offset)
    }

    /// Returns the position from which all frames are needed. This is the position of the entry at `first` or the
    /// position of the newest copy of all records, whichever is earlier.
    fn needed_from(&self, first: LogIndex) -> Position {
        let index = lock(&self.index);
        let records = Position::start_of(index.newest);
        let Some(extent) = index.iter_from(first).next().cloned() else {
            return records;
        };
        drop(index);

        let mut bytes = Vec::new();
        let mut skipped = 0;
        if self.read_extent(&extent, &mut bytes).is_ok()
            && let Some(Ok((_, value))) = extent.decode_runs(&bytes, first).next()
        {
            skipped = value.as_ptr().addr() - bytes.as_ptr().addr();
        }
        extent.start().plus(skipped).min(records)
    }

    /// Stops appending to a segment, and returns the index through which the log must be compacted to delete the
    /// segment.
    pub(super) fn isolate_segment(&self, segment: u64) -> LogIndex {
        // Wait for a write in progress, which may add entries to the segment.
        let _writer = lock(&self.writer);
        self.files.set_damaged(segment);
        lock(&self.index).last_entry_through(segment)
    }
}
