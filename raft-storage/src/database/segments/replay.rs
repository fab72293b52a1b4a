//! Reads the segments on startup to rebuild the records and the index, and to find the end of the log.
//!
//! Each sync writes one frame, so only the last frame can be incomplete. A missing or invalid frame marks the end of
//! the log if the mark file does not require it and no frame with a higher number follows. Otherwise, the log is
//! damaged.
//!
//! Invariants:
//! - Every item is replayed in order, even one before the start of the log, because it may delete later entries.
//! - The replay continues after damage, so that all damage can be reported.
//! - Memory is never allocated based on a length that was read from a file.

use raft_core::LogIndex;

use super::{
    FrameId,
    frame::{self, Header, Position, SECTOR},
    index::Index,
};
use crate::{
    Damage,
    database::{Item, Records},
    format::{
        checksummed::VERSION_3,
        records::{self, SnapshotPointer},
    },
};

/// The state that is rebuilt from the segments read so far.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// The id of the log, from its first frame.
    pub(crate) log: Option<u64>,
    pub(crate) records: Records,
    pub(crate) index: Index,
    /// The number of the last frame that was written completely, or 0.
    pub(crate) number: u64,
    /// The expected position of the next frame, unless that frame starts a new segment.
    pub(crate) end: Position,
    /// The last intact frame.
    pub(crate) last_frame: Option<(Position, Vec<u8>)>,
    /// The damage that was found, each with the number of its segment.
    pub(crate) damage: Vec<(u64, Damage)>,
    /// If a node is writing, the last frame that is known to be complete. Later frames are used up to the first gap.
    pub(crate) last_complete_frame: Option<u64>,
    segments: Vec<u64>,
}

impl Replay {
    /// Reads the next segment.
    pub(crate) fn read_segment(&mut self, segment: u64, bytes: &[u8]) {
        if self.segments.is_empty() {
            self.end = Position::start_of(segment);
        }
        self.segments.push(segment);
        let (mut offset, mut last_frame) = (0, None);
        while offset < bytes.len() {
            let (at, rest) = (Position::start_of(segment).plus(offset), &bytes[offset..]);
            let header = Header::decode(rest, at);
            let frame = header.and_then(|header| self.read_frame(header, rest, at));
            offset += frame.map_or(SECTOR, <[u8]>::len);
            last_frame = frame.map(|frame| (at, frame)).or(last_frame);
        }
        if let Some((at, frame)) = last_frame {
            self.last_frame = Some((at, frame.to_vec()));
        }
    }

    /// Handles a header, and returns its frame if it is intact.
    fn read_frame<'b>(&mut self, header: Header, rest: &'b [u8], at: Position) -> Option<&'b [u8]> {
        if header.log != *self.log.get_or_insert(header.log) {
            // This file is from another folder. Later in a file, such a header could just be part of an old command.
            let foreign = (at.segment, Damage::NoRecord { at: 0 });
            self.damage.extend((at.offset == 0).then_some(foreign));
            return None;
        }
        if !(self.number + 1..u64::MAX).contains(&header.number) {
            return None;
        }
        // The oldest segment can begin with any frame number.
        let is_next = header.number == self.number + 1 || self.number == 0 && at == self.end;
        let begins_segment = self.end.offset > 0 && at == self.next_segment();
        if !is_next || at != self.end && !begins_segment {
            if self
                .last_complete_frame
                .is_some_and(|last| last <= self.number)
            {
                return None;
            }
            self.report_gap(at);
        }
        // The writer started this frame, so the previous frame must have been synced.
        (self.number, self.end) = (header.number - 1, at);
        if header.version > VERSION_3 {
            self.report_newer(at, header.version);
        }
        let frame = header.intact_frame(rest)?;
        for (item, _) in frame::items(frame, at.offset) {
            if item == Item::Unknown {
                self.report_newer(at, VERSION_3 + 1);
            }
            apply(&mut self.records, item);
        }
        self.index.apply(frame, at);
        (self.number, self.end) = (header.number, at.plus(frame.len()));
        Some(frame)
    }

    /// Checks both ends of the log after all segments were read. The mark file requires `frame` and `entry` to exist.
    pub(crate) fn finish(&mut self, frame: FrameId, entry: LogIndex) {
        if self.number < frame.number {
            let (segment, offset) = (frame.segment, u64::MAX);
            self.report_gap(Position { segment, offset });
        }
        let pointer = records::find::<SnapshotPointer>(&self.records, "snapshot");
        if let (Ok(pointer), [], [oldest @ 2..=u64::MAX, ..]) =
            (pointer, &self.damage[..], &self.segments[..])
        {
            let first = pointer.unwrap_or_default().log_start.index.next();
            let found = self.index.iter_from(first).next();
            if found.map_or(entry >= first, |extent| extent.first > first) {
                self.damage.push((oldest - 1, Damage::Absent));
            }
        }
    }

    fn next_segment(&self) -> Position {
        Position::start_of(self.end.segment.saturating_add(1))
    }

    /// Reports the next frame as missing, because a frame with a higher number exists at `later`.
    fn report_gap(&mut self, later: Position) {
        let next = self.next_segment();
        let lost = match self.end.offset > 0 && later > next {
            true => next,
            false => self.end,
        };
        self.damage
            .push(match self.segments.contains(&lost.segment) {
                true => (lost.segment, Damage::NoRecord { at: lost.offset }),
                false => (lost.segment, Damage::Absent),
            });
    }

    fn report_newer(&mut self, at: Position, found: u8) {
        let known = VERSION_3;
        let damage = Damage::NewerVersion { found, known };
        self.damage.push((at.segment, damage));
    }
}

/// Applies an item to `records`, if it sets or deletes a record.
pub(super) fn apply(records: &mut Records, item: Item<'_>) {
    match item {
        Item::Record { key, value } => drop(records.insert(key.to_vec(), value.to_vec())),
        Item::DeleteRecord { key } => drop(records.remove(key)),
        _ => {}
    }
}
