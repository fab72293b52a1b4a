//! Segments: a database of numbered files to which changes are appended.
//!
//! Each change is one [frame], written with one call and one sync. Deleting entries is an item of a frame, too, so no
//! file is ever shortened. The records and the [index] are kept in memory. On startup, all segments are
//! [replayed](replay) to rebuild them. A compaction removes the oldest [files].
//!
//! Invariants:
//! - Frames are numbered without gaps, and a frame is only begun when the one before it is durable.
//! - The first frame of a segment contains all records, so that older segments are only needed for their entries.
//! - Readers only see a frame once it is durable.
//! - Only the newest segment stays open, except in a process that reads the folder of a running node.

mod check;
mod files;
pub(crate) mod frame;
pub(crate) mod index;
pub(crate) mod replay;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, ErrorKind, Read as _},
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_core::LogIndex;

use super::{Change, CheckResult, Database, OpenMode, Records, ScanItem, Written};
use crate::{
    Damage, StorageError, StoredItem,
    folder::{files::WatchedFile, mark::MarkRecord},
    lock::lock,
    platform::{self, FileExt},
    snapshot::random_id,
};
pub(crate) use files::SEGMENT_EXTENSION;
use files::SegmentFiles;
use frame::Position;
use index::{Extent, SegmentIndex};
use replay::ReplayState;

/// A zero-filled file is only prepared for the next segment while the average frame is smaller than this. With larger
/// frames, writing the zeros takes more time than it saves.
const SMALL_FRAME_BYTES: u64 = 64 << 10;
/// The maximum number of extents that a scan copies from the index each time it takes the lock.
const EXTENTS_PER_BATCH: usize = 64;

/// Identifies a frame (one atomic write to a segment file). The mark file records the id of the last durable frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FrameId {
    pub(crate) segment: u64,
    pub(crate) frame_number: u64,
}

/// An open database that stores the log in append-only segment files.
pub(crate) struct SegmentDatabase {
    files: SegmentFiles,
    index: Mutex<SegmentIndex>,
    writer: Mutex<WriterState>,
    /// The number of the future segment for which the maintenance thread should prepare a zero-filled file, or 0 for
    /// none.
    segment_to_prepare: AtomicU64,
    replay_errors: Vec<StorageError>,
    harmless_errors: Vec<StorageError>,
    /// The position and the bytes of the last frame found on startup, if that frame is not known to be durable.
    unconfirmed_frame: Option<(Position, Vec<u8>)>,
    /// When this process reads the folder of a running node: the open segment files, by number. They are kept open,
    /// because the node may delete them.
    open_segments: BTreeMap<u64, File>,
    _read_lock: Option<File>,
}

struct WriterState {
    log_uid: u64,
    records: Records,
    /// The sequence number of the last frame that was written. `end_position` is the position after that frame.
    last_frame_number: u64,
    end_position: Position,
    /// The open file of the newest segment, or `None` if the database is read-only.
    file: Option<(File, WatchedFile)>,
    /// The length that the newest segment had when it was opened. Frames beyond it extend the file.
    preallocated_bytes: u64,
    /// A moving average of the lengths of the frames.
    average_frame_bytes: u64,
    /// The number of the last segment for which the writer has asked for a zero-filled file to be prepared.
    last_requested_segment: u64,
}

impl WriterState {
    /// Returns whether small frames are being appended beyond the preallocated end of a large segment file. Such
    /// appends are slower than overwrites, and would take very long to fill the segment.
    fn is_growing_by_small_frames(&self) -> bool {
        self.average_frame_bytes < SMALL_FRAME_BYTES
            && self.end_position.offset >= self.preallocated_bytes.max(files::FIRST_SEGMENT_BYTES)
    }

    fn set_file(&mut self, file: File, path: &Path) -> Result<(), StorageError> {
        self.preallocated_bytes = file.metadata().map_or(0, |file| file.len());
        self.file = Some((file, WatchedFile::new(path)?));
        Ok(())
    }
}

/// Returns whether there are segments in `dir`.
pub(super) fn has_segments(dir: &Path) -> Result<bool, StorageError> {
    Ok(!SegmentFiles::new(dir).list_segments()?.is_empty())
}

/// Opens the `segments` of a running node, which can delete them at any time. Returns the newest ones that still exist.
fn open_remaining(
    files: &SegmentFiles,
    segments: &BTreeSet<u64>,
) -> Result<BTreeMap<u64, File>, StorageError> {
    let mut opened = BTreeMap::new();
    for &segment in segments {
        let path = files.path(segment);
        match File::open(&path) {
            Ok(file) => {
                opened.insert(segment, file);
            }
            // The node has just removed this segment, and all older segments. Keeping those would leave a gap.
            Err(error) if error.kind() == ErrorKind::NotFound => opened.clear(),
            Err(error) => return Err(StorageError::io("open", &path)(error)),
        }
    }
    Ok(opened)
}

/// Replaces `bytes` with the content of the file at `path`, which is read through `kept_open` if that is given.
fn read_whole_file(
    path: &Path,
    kept_open: Option<&File>,
    bytes: &mut Vec<u8>,
) -> Result<(), StorageError> {
    bytes.clear();
    let read = match kept_open {
        Some(mut file) => file.read_to_end(bytes),
        None => File::open(path).and_then(|mut file| file.read_to_end(bytes)),
    };
    read.map_err(StorageError::io("read", path))?;
    Ok(())
}

impl SegmentDatabase {
    /// Opens the database by replaying all segment files in `dir`. A running node may still be writing the frames after
    /// the last frame that `mark` records as durable, so in that case, invalid data there does not count as damage.
    ///
    /// Damage is not an error here. The caller finds it in [`Database::damage`].
    pub(super) fn open(
        dir: &Path,
        mark: &MarkRecord,
        purpose: OpenMode,
    ) -> Result<Self, StorageError> {
        let files = SegmentFiles::new(dir);
        let read_lock = if purpose.is_for_writing() {
            None
        } else {
            files.lock_for_reading()
        };

        let mut segments = files.list_segments()?;
        let mut open_segments = BTreeMap::new();
        if purpose == OpenMode::ReadWhileInUse {
            open_segments = open_remaining(&files, &segments)?;
            segments = open_segments.keys().copied().collect();
        }

        let mut replay = ReplayState::new(mark, purpose);
        let mut bytes = Vec::new();
        for segment in segments {
            let kept_open = open_segments.get(&segment);
            read_whole_file(&files.path(segment), kept_open, &mut bytes)?;
            replay.read_segment(segment, &bytes);
        }
        replay.finish(mark.frame, mark.required.position.index);

        // Only a log without any frame has no id yet.
        let log_uid = match replay.log_uid {
            Some(log_uid) => log_uid,
            None => random_id()? as u64,
        };
        let writer = WriterState {
            log_uid,
            records: replay.records,
            last_frame_number: replay.last_frame_number,
            end_position: replay.end_position.max(Position::start_of(1)),
            file: None,
            preallocated_bytes: 0,
            average_frame_bytes: 0,
            last_requested_segment: 0,
        };

        // The sync of a frame that the mark file does not record may have failed, so `into_writable` writes it again.
        let unconfirmed_frame = if replay.last_frame_number > mark.frame.frame_number {
            replay.last_frame
        } else {
            None
        };
        let error = |(segment, damage)| damaged(&files, segment, damage);
        Ok(Self {
            index: replay.index.into(),
            writer: writer.into(),
            segment_to_prepare: 0.into(),
            replay_errors: replay.damage.into_iter().map(error).collect(),
            harmless_errors: replay.harmless_damage.into_iter().map(error).collect(),
            unconfirmed_frame,
            open_segments,
            _read_lock: read_lock,
            files,
        })
    }

    /// Reads the bytes of an extent into `bytes`.
    fn read_extent(&self, extent: &Extent, bytes: &mut Vec<u8>) -> Result<(), StorageError> {
        let path = self.files.path(extent.segment);
        let at = extent.bytes.start;
        bytes.resize((extent.bytes.end - at) as usize, 0);

        let read = match self.open_segments.get(&extent.segment) {
            Some(file) => file.read_exact_at(bytes, at),
            None => platform::retry_open(|| File::open(&path))
                .and_then(|file| file.read_exact_at(bytes, at)),
        };
        read.map_err(|error| self.read_error(extent.segment, error))
    }

    fn read_error(&self, segment: u64, error: io::Error) -> StorageError {
        match error.kind() {
            ErrorKind::NotFound => damaged(&self.files, segment, Damage::Absent),
            ErrorKind::UnexpectedEof => damaged(&self.files, segment, Damage::Unfinished),
            _ => StorageError::io("read", self.files.path(segment))(error),
        }
    }

    /// Reads the byte range `extent`, and passes its runs of entries to `each`. Returns whether the scan should
    /// continue.
    fn scan_extent(
        &self,
        extent: &Extent,
        (from, through): (LogIndex, LogIndex),
        bytes: &mut Vec<u8>,
        each: &mut dyn FnMut(ScanItem<'_>) -> bool,
    ) -> bool {
        if let Err(cause) = self.read_extent(extent, bytes) {
            return each(ScanItem::Unreadable {
                from: extent.first,
                through: Some(extent.last),
                cause,
            });
        }

        for run in extent.decode_runs(bytes, from) {
            let should_continue = match run {
                Ok((run, value)) => {
                    run.first.index <= through
                        && each(ScanItem::Entries(run, value))
                        && run.last_index() < through
                }
                Err(damage) => {
                    let error = damaged(&self.files, extent.segment, damage);
                    each(ScanItem::Damaged(error))
                }
            };
            if !should_continue {
                return false;
            }
        }
        true
    }

    fn write_synced(
        file: &File,
        path: &Path,
        frame: &[u8],
        at: Position,
    ) -> Result<(), StorageError> {
        file.write_all_at(frame, at.offset)
            .map_err(StorageError::io("write", path))?;
        platform::sync_data(file, path).map_err(StorageError::io("sync", path))
    }

    /// Asks for a zero-filled file to be prepared for the next segment, if small frames have filled half of the current
    /// segment or are extending its file. Returns whether a file was requested.
    fn request_spare_if_due(&self, writer: &mut WriterState) -> bool {
        let Position { segment, offset } = writer.end_position;
        let is_due = writer.last_requested_segment <= segment
            && writer.average_frame_bytes < SMALL_FRAME_BYTES
            && (offset >= self.files.capacity(segment) / 2 || writer.is_growing_by_small_frames());
        if is_due {
            writer.last_requested_segment = segment + 1;
            self.segment_to_prepare
                .store(segment + 1, Ordering::Relaxed);
        }
        is_due
    }
}

impl Database for SegmentDatabase {
    fn path(&self) -> &Path {
        &self.files.dir
    }

    fn damage(&self) -> &[StorageError] {
        &self.replay_errors
    }

    fn harmless_damage(&self) -> &[StorageError] {
        &self.harmless_errors
    }

    fn check(&self, first: LogIndex, position: &mut u64) -> CheckResult {
        self.check_next(first, position)
    }

    fn isolate_damage(&self, index: LogIndex) -> LogIndex {
        let extent = lock(&self.index).iter_from(index).next().cloned();
        match extent {
            Some(extent) if extent.first <= index => self.isolate_segment(extent.segment),
            _ => index,
        }
    }

    fn needs_write(&self) -> bool {
        self.files
            .is_damaged(lock(&self.writer).end_position.segment)
    }

    fn records(&self) -> Result<Records, StorageError> {
        Ok(lock(&self.writer).records.clone())
    }

    fn scan(&self, from: LogIndex, through: LogIndex, each: &mut dyn FnMut(ScanItem<'_>) -> bool) {
        let mut next = from;
        let mut bytes = Vec::new();
        // The index's truncation count when the scan found its first run. If the count changes later, the log was
        // truncated during the scan.
        let mut truncations_at_start = None;

        loop {
            let index = lock(&self.index);
            let truncations = index.truncation_count;
            if truncations_at_start.is_some_and(|count| count != truncations) {
                return;
            }

            let extents: Vec<Extent> = index
                .iter_from(next)
                .take_while(|extent| extent.first <= through)
                .take(EXTENTS_PER_BATCH)
                .cloned()
                .collect();
            drop(index);

            let mut outdated = false;
            let mut each = |part: ScanItem<'_>| {
                // A failed read is not damage if the log was truncated meanwhile: a truncation copies the remaining
                // entries of a run to the newest segment, and their old segment can then be removed.
                let failed = !matches!(part, ScanItem::Entries(..));
                outdated = failed && lock(&self.index).truncation_count != truncations;
                if outdated {
                    return false;
                }

                truncations_at_start = Some(truncations);
                each(part)
            };

            let mut should_continue = true;
            for extent in &extents {
                should_continue = self.scan_extent(extent, (next, through), &mut bytes, &mut each);
                if !should_continue {
                    break;
                }
            }

            if should_continue && extents.len() == EXTENTS_PER_BATCH {
                next = extents[EXTENTS_PER_BATCH - 1].last.next();
            } else if !outdated {
                return;
            }
        }
    }

    fn limit_segments(&mut self, max_bytes: u64) {
        self.files.max_segment_bytes = max_bytes.clamp(1, self.files.max_segment_bytes);
    }

    fn into_writable(mut self: Box<Self>) -> Result<Box<dyn Database>, StorageError> {
        // Write the last frame again. After a failed sync, the page cache can contain a frame that the disk lacks, and
        // another sync alone would not write that frame.
        if let Some((at, frame)) = self.unconfirmed_frame.take() {
            let path = self.files.path(at.segment);
            Self::write_synced(&self.files.open(at.segment)?, &path, &frame, at)?;
        }

        let segment = lock(&self.writer).end_position.segment;
        self.files.start_writing(segment)?;
        let file = self.files.open(segment)?;
        lock(&self.writer).set_file(file, &self.files.path(segment))?;
        Ok(self)
    }

    fn write(&self, change: &mut Change) -> Result<Written, StorageError> {
        let writer = &mut *lock(&self.writer);
        let Position { segment, offset } = writer.end_position;
        let is_full = offset + change.size_bytes() as u64 > self.files.capacity(segment);
        let is_damaged = self.files.is_damaged(segment);
        let prefers_spare = || writer.is_growing_by_small_frames() && self.files.has_spare_file();
        if offset > 0 && (is_full || is_damaged || prefers_spare()) {
            let file = self.files.open_new_segment(segment + 1)?;
            writer.set_file(file, &self.files.path(segment + 1))?;
            writer.end_position = Position::start_of(segment + 1);
        }

        for item in change.items() {
            replay::apply_to_records(&mut writer.records, item);
        }

        let at = writer.end_position;
        let frame_number = writer.last_frame_number + 1;
        if at.offset == 0 {
            for (key, value) in &writer.records {
                change.put_record(key, value);
            }
        }

        let frame = frame::encode(change, writer.log_uid, frame_number, at);
        let (file, watched) = writer.file.as_ref().ok_or(StorageError::Closed)?;
        Self::write_synced(file, watched.path(), frame, at)?;

        lock(&self.index).apply_frame(frame, at);
        writer.last_frame_number = frame_number;
        writer.end_position = at.plus(frame.len());
        writer.average_frame_bytes = (7 * writer.average_frame_bytes + frame.len() as u64) / 8;

        let requested_spare = self.request_spare_if_due(writer);
        Ok(Written {
            frame: FrameId {
                segment: at.segment,
                frame_number,
            },
            needs_maintenance: requested_spare || is_damaged,
        })
    }

    fn check_health(&self) -> Result<(), StorageError> {
        let writer = lock(&self.writer);
        match &writer.file {
            Some((_, watched)) => watched.check(),
            None => Ok(()),
        }
    }

    fn drop_before(&self, first: LogIndex) -> Result<(), StorageError> {
        let oldest = lock(&self.index).drop_before(first);
        self.files.remove_before(oldest)
    }

    fn maintain(&self, should_continue: &dyn Fn() -> bool) -> Result<Duration, StorageError> {
        let segment = self.segment_to_prepare.swap(0, Ordering::Relaxed);
        if segment != 0 {
            self.files.create_spare_file(segment, should_continue)?;
        }
        self.files.remove_excess_spares()
    }
}

fn damaged(files: &SegmentFiles, segment: u64, damage: Damage) -> StorageError {
    StorageError::Damaged {
        path: files.path(segment),
        item: StoredItem::SEGMENT,
        damage,
    }
}

#[cfg(test)]
mod tests;
