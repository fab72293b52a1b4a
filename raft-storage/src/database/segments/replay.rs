//! Reads the segments on startup to rebuild the records and the index, and to find the end of the log.
//!
//! Each sync writes one frame, so only the last frame can be incomplete. A missing or invalid frame marks the end of
//! the log if the mark file does not require it and no frame with a higher number follows. Otherwise, the log is
//! damaged.
//!
//! Damage is harmless if the node does not need the bytes:
//! - A durable frame in which only the data of a run is damaged is replayed. Reading that run fails.
//! - Missing frames do not matter if the log begins after them, and a later segment begins with a durable copy of the
//!   records.
//!
//! Invariants:
//! - Every item is replayed in order, even one before the start of the log, because it may delete later entries.
//! - The replay continues after damage, so that all damage can be reported.
//! - Memory is never allocated based on a length that was read from a file.

use raft_core::LogIndex;

use super::{
    FrameId,
    frame::{self, Header, Position, SECTOR_BYTES},
    index::SegmentIndex,
};
use crate::{
    Damage,
    database::{Item, OpenMode, Records},
    folder::mark::MarkRecord,
    format::{
        checksummed::VERSION_3,
        records::{self, SnapshotPointer},
    },
};

/// The state that is rebuilt from the segments read so far.
#[derive(Debug, Default)]
pub(crate) struct ReplayState {
    /// The random id that distinguishes this log from the logs of other folders, taken from the first frame.
    pub(crate) log_uid: Option<u64>,
    pub(crate) records: Records,
    pub(crate) index: SegmentIndex,
    /// The number of the last frame that was written completely, or 0.
    pub(crate) last_frame_number: u64,
    /// The expected position of the next frame, unless that frame starts a new segment.
    pub(crate) end_position: Position,
    /// The position and the bytes of the last intact frame.
    pub(crate) last_frame: Option<(Position, Vec<u8>)>,
    /// The damage that was found, each with the number of its segment.
    pub(crate) damage: Vec<(u64, Damage)>,
    /// If a running node is writing to the segments, the number of the last frame that is known to be complete. Later
    /// frames are used up to the first gap.
    pub(crate) live_writer_frame: Option<u64>,
    /// The number of the last frame that is replayed even if one of its runs is damaged. In a later frame, a damaged
    /// run can be the result of an incomplete write.
    pub(crate) last_durable_frame: u64,
    /// The damage that [`finish`](Self::finish) has found to be harmless.
    pub(crate) harmless_damage: Vec<(u64, Damage)>,
    /// The first index of the last run, if that run is damaged.
    damaged_last_run: Option<LogIndex>,
    gaps: Vec<Gap>,
    segment_numbers: Vec<u64>,
}

/// One or more missing or damaged frames that are followed by a later frame.
#[derive(Debug)]
struct Gap {
    /// The position of the gap's report in [`ReplayState::damage`].
    report: usize,
    end: Position,
    /// The number of the next frame that begins a segment, and so contains all records.
    records_frame: Option<u64>,
}

impl ReplayState {
    /// Prepares the replay of a folder with the mark file `mark`.
    pub(super) fn new(mark: &MarkRecord, purpose: OpenMode) -> Self {
        let mut replay = Self::default();

        // While a snapshot replaces the log, the mark file claims no entry. The mark file then cannot prove that no
        // entry is missing.
        if mark.required.position.index > LogIndex::ZERO {
            replay.last_durable_frame = mark.frame.frame_number;
        }
        if purpose == OpenMode::ReadWhileInUse {
            replay.live_writer_frame = Some(mark.frame.frame_number);
        }
        replay
    }

    /// Replays the frames in `bytes`, the content of the next segment file.
    pub(crate) fn read_segment(&mut self, segment: u64, bytes: &[u8]) {
        if self.segment_numbers.is_empty() {
            self.end_position = Position::start_of(segment);
        }
        self.segment_numbers.push(segment);

        let mut offset = 0;
        let mut last_frame = None;
        while offset < bytes.len() {
            let at = Position::start_of(segment).plus(offset);
            let rest = &bytes[offset..];
            if let Some(header) = Header::decode(rest, at)
                && let Some(frame) = self.read_frame(header, rest, at)
            {
                offset += frame.len();
                last_frame = Some((at, frame));
            } else {
                offset += SECTOR_BYTES;
            }
        }

        if let Some((at, frame)) = last_frame {
            self.last_frame = Some((at, frame.to_vec()));
        }
    }

    /// Replays the frame that begins with `header`, and returns its bytes. Returns `None` if the frame is skipped, because
    /// it is incomplete, old or from another log, or follows a gap that a running node may have filled since.
    fn read_frame<'b>(&mut self, header: Header, rest: &'b [u8], at: Position) -> Option<&'b [u8]> {
        let log_uid = *self.log_uid.get_or_insert(header.log_uid);
        if header.log_uid != log_uid {
            // The header belongs to another log. At the start of a file, this means that the file is from another
            // folder. At a later offset, the header could just be part of an old command.
            if at.offset == 0 {
                self.damage.push((at.segment, Damage::NoRecord { at: 0 }));
            }
            return None;
        }

        // Frame numbers only increase, and the number after this one must not overflow.
        let is_new = (self.last_frame_number + 1..u64::MAX).contains(&header.frame_number);
        if !is_new {
            return None;
        }

        if !self.follows_last_frame(header.frame_number, at) {
            // A running node may have written the missing frame after this process has read its place.
            let may_be_in_progress = self
                .live_writer_frame
                .is_some_and(|last| last <= self.last_frame_number);
            if may_be_in_progress {
                return None;
            }
            self.record_gap(at);
        }

        // The writer started this frame, so the previous frame must have been synced. The log therefore reaches this
        // position even if the rest of this frame is incomplete.
        self.last_frame_number = header.frame_number - 1;
        self.end_position = at;
        if header.format_version > VERSION_3 {
            self.report_newer_version(at, header.format_version);
        }

        // Unless the frame is known to be durable, a damaged run can be an interrupted write, which has no effect at all.
        let mut damaged_run = None;
        let frame = header.frame(rest, |first| damaged_run = Some(first))?;
        if damaged_run.is_some() && header.frame_number > self.last_durable_frame {
            return None;
        }

        self.apply_frame(frame, header.frame_number, at, damaged_run);
        Some(frame)
    }

    /// Whether a frame has both the number and the position that come after the last frame.
    fn follows_last_frame(&self, frame_number: u64, at: Position) -> bool {
        // The oldest segment can begin with any frame number.
        let is_oldest = self.last_frame_number == 0 && at == self.end_position;
        let has_next_number = frame_number == self.last_frame_number + 1 || is_oldest;

        let begins_next_segment = self.end_position.offset > 0 && at == self.next_segment_start();
        has_next_number && (at == self.end_position || begins_next_segment)
    }

    /// Reports the frames before `end` as damaged. [`finish`](Self::finish) decides whether the node needs them.
    fn record_gap(&mut self, end: Position) {
        self.gaps.push(Gap {
            report: self.damage.len(),
            end,
            records_frame: None,
        });
        self.report_gap(end);
        self.index.last_is_closed = true;
    }

    /// Applies the items of a complete frame. `damaged_run` is the first index of a run whose data is damaged.
    fn apply_frame(
        &mut self,
        frame: &[u8],
        frame_number: u64,
        at: Position,
        damaged_run: Option<LogIndex>,
    ) {
        // The first frame of a segment has all records, so it replaces those that the earlier gaps may have changed.
        if at.offset == 0 {
            self.records.clear();
            for gap in &mut self.gaps {
                gap.records_frame.get_or_insert(frame_number);
            }
        }

        for (item, _) in frame::items(frame, at.offset) {
            match item {
                Item::Unknown => self.report_newer_version(at, VERSION_3 + 1),
                Item::PutRun { first, .. } => {
                    self.damaged_last_run = damaged_run.filter(|run| *run == first)
                }
                _ => {}
            }
            apply_to_records(&mut self.records, item);
        }

        self.index.apply_frame(frame, at);
        self.last_frame_number = frame_number;
        self.end_position = at.plus(frame.len());
    }

    /// After all segments were read, checks that nothing is missing at the start or the end of the log. `frame` and
    /// `entry` are the last frame and the last entry that the mark file records as durable.
    pub(crate) fn finish(&mut self, frame: FrameId, entry: LogIndex) {
        if self.last_frame_number < frame.frame_number {
            self.report_gap(Position {
                segment: frame.segment,
                offset: u64::MAX,
            });
        }

        // Without this record, the start of the log is unknown. Loading the records reports that damage.
        let Ok(pointer) = records::find::<SnapshotPointer>(&self.records, "snapshot") else {
            return;
        };
        let first = pointer.unwrap_or_default().log_start.index.next();
        if self
            .damaged_last_run
            .is_some_and(|run| run.max(entry) < first)
        {
            // The damaged run is compacted, although its count of entries may wrongly say that it reaches into the log.
            self.index.truncate(first);
        }

        let found = self.index.iter_from(first).next();
        let lacks_first_entry = match found {
            Some(extent) => extent.first > first,
            None => entry >= first,
        };
        if lacks_first_entry {
            if self.damage.is_empty()
                && let Some(&oldest) = self.segment_numbers.first()
                && oldest > 1
            {
                self.damage.push((oldest - 1, Damage::Absent));
            }
            return;
        }

        let log_start = found.map(|extent| extent.start());
        self.reclassify_harmless_gaps(log_start);
    }

    /// Moves the reports of harmless gaps to `harmless_damage`. A gap is harmless if it ends before `log_start`, the
    /// position of the first entry, and a later durable frame contains all records.
    fn reclassify_harmless_gaps(&mut self, log_start: Option<Position>) {
        // In reverse order, removing a report does not move the reports of the remaining gaps.
        for gap in self.gaps.iter().rev() {
            let has_records = gap
                .records_frame
                .is_some_and(|n| n <= self.last_durable_frame);
            if has_records && log_start.is_none_or(|start| start > gap.end) {
                let report = self.damage.remove(gap.report);
                self.harmless_damage.insert(0, report);
            }
        }
    }

    fn next_segment_start(&self) -> Position {
        Position::start_of(self.end_position.segment.saturating_add(1))
    }

    /// Reports the next frame as missing, because a frame with a higher number exists at `later`.
    fn report_gap(&mut self, later: Position) {
        let next = self.next_segment_start();
        let lost = if self.end_position.offset > 0 && later > next {
            next
        } else {
            self.end_position
        };

        let damage = if self.segment_numbers.contains(&lost.segment) {
            Damage::NoRecord { at: lost.offset }
        } else {
            Damage::Absent
        };
        self.damage.push((lost.segment, damage));
    }

    fn report_newer_version(&mut self, at: Position, found: u8) {
        let damage = Damage::NewerVersion {
            found,
            known: VERSION_3,
        };
        self.damage.push((at.segment, damage));
    }
}

/// Applies an item to `records`, if it sets or deletes a record.
pub(super) fn apply_to_records(records: &mut Records, item: Item<'_>) {
    match item {
        Item::PutRecord { key, value } => {
            records.insert(key.to_vec(), value.to_vec());
        }
        Item::DeleteRecord { key } => {
            records.remove(key);
        }
        _ => {}
    }
}
