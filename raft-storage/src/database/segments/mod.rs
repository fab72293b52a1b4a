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

mod files;
pub(crate) mod frame;
pub(crate) mod index;
pub(crate) mod replay;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{ErrorKind, Read as _},
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_core::LogIndex;

use super::{Change, Database, LogPart, Purpose, Records, Written};
use crate::{
    Damage, StorageError, StoredItem,
    folder::{files::WatchedFile, mark::MarkRecord},
    lock::lock,
    snapshot::random_id,
};
pub(crate) use files::SEGMENT;
use files::SegmentFiles;
use frame::Position;
use index::{Extent, Index};
use replay::Replay;

/// Spare files are only filled with zeros while the average frame is smaller than this. With larger frames, writing
/// the zeros takes more time than it saves.
const SMALL_FRAME_BYTES: u64 = 64 << 10;
/// The maximum number of extents that a scan copies from the index each time it takes the lock.
const EXTENTS_PER_BATCH: usize = 64;

/// Identifies a frame. The mark file records the last durable one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FrameId {
    pub(crate) segment: u64,
    pub(crate) number: u64,
}

/// An open database.
pub(crate) struct Segments {
    files: SegmentFiles,
    index: Mutex<Index>,
    writer: Mutex<Writer>,
    /// The segment for which a spare should be prepared, or 0.
    wanted_spare: AtomicU64,
    damage: Vec<StorageError>,
    /// The last frame, if it is not known to be durable.
    unconfirmed_frame: Option<(Position, Vec<u8>)>,
    /// The segment files of a running node. They are kept open, because the node may delete them.
    open_segments: BTreeMap<u64, File>,
    _read_lock: Option<File>,
}

struct Writer {
    log: u64,
    records: Records,
    /// The number of the last frame. `end` is the position after that frame.
    number: u64,
    end: Position,
    /// The newest segment, or `None` if the database is read-only.
    file: Option<(File, WatchedFile)>,
    /// The length that the newest segment had when it was opened. Frames beyond it extend the file.
    prepared_bytes: u64,
    /// A moving average of the lengths of the frames.
    average_frame_bytes: u64,
    /// The last segment for which a spare was requested.
    requested_spare: u64,
}

impl Writer {
    /// Returns whether small frames are growing the file of a large segment, which would take them very long to fill.
    fn extends_slowly(&self) -> bool {
        self.average_frame_bytes < SMALL_FRAME_BYTES
            && self.end.offset >= self.prepared_bytes.max(files::FIRST_SEGMENT_BYTES)
    }

    fn set_file(&mut self, file: File, path: &Path) -> Result<(), StorageError> {
        self.prepared_bytes = file.metadata().map_or(0, |file| file.len());
        self.file = Some((file, WatchedFile::new(path)?));
        Ok(())
    }
}

/// Returns whether there are segments in `dir`.
pub(super) fn has_segments(dir: &Path) -> Result<bool, StorageError> {
    Ok(!SegmentFiles::new(dir).segments()?.is_empty())
}

impl Segments {
    /// Reads all segments in `dir`. If a node is running, it may be writing the frames after the one that `mark`
    /// records, so invalid data there is not damage.
    pub(super) fn open(
        dir: &Path,
        mark: &MarkRecord,
        purpose: Purpose,
    ) -> Result<Self, StorageError> {
        let files = SegmentFiles::new(dir);
        let is_read_only = matches!(purpose, Purpose::Read | Purpose::ReadInUse);
        let read_lock = is_read_only.then(|| files.lock_for_reading()).flatten();
        let (mut segments, mut open_segments) = (files.segments()?, BTreeMap::new());
        let mut replay = Replay::default();
        if purpose == Purpose::ReadInUse {
            replay.last_complete_frame = Some(mark.frame.number);
            for &segment in &segments {
                let path = files.path(segment);
                match File::open(&path) {
                    Ok(file) => drop(open_segments.insert(segment, file)),
                    // The node has just removed it, and all older ones.
                    Err(error) if error.kind() == ErrorKind::NotFound => open_segments.clear(),
                    Err(error) => return Err(StorageError::io("open", &path)(error)),
                }
            }
            segments = open_segments.keys().copied().collect();
        }
        let mut bytes = Vec::new();
        for segment in segments {
            let path = files.path(segment);
            bytes.clear();
            let read = match open_segments.get(&segment) {
                Some(mut file) => file.read_to_end(&mut bytes),
                None => File::open(&path).and_then(|mut file| file.read_to_end(&mut bytes)),
            };
            read.map_err(StorageError::io("read", &path))?;
            replay.read_segment(segment, &bytes);
        }
        replay.finish(mark.frame, mark.claim.position.index);
        let writer = Writer {
            log: replay
                .log
                .map_or_else(|| random_id().map(|id| id as u64), Ok)?,
            records: replay.records,
            number: replay.number,
            end: replay.end.max(Position::start_of(1)),
            file: None,
            prepared_bytes: 0,
            average_frame_bytes: 0,
            requested_spare: 0,
        };
        let damage = replay.damage.into_iter();
        let damage = damage.map(|(segment, damage)| damaged(&files, segment, damage));
        Ok(Self {
            index: replay.index.into(),
            writer: writer.into(),
            wanted_spare: 0.into(),
            damage: damage.collect(),
            unconfirmed_frame: replay
                .last_frame
                .filter(|_| replay.number > mark.frame.number),
            open_segments,
            _read_lock: read_lock,
            files,
        })
    }

    /// Reads the bytes of an extent into `bytes`.
    fn read(&self, extent: &Extent, bytes: &mut Vec<u8>) -> Result<(), StorageError> {
        let (path, at) = (self.files.path(extent.segment), extent.bytes.start);
        bytes.resize((extent.bytes.end - at) as usize, 0);
        let read = match self.open_segments.get(&extent.segment) {
            Some(file) => file.read_exact_at(bytes, at),
            None => File::open(&path).and_then(|file| file.read_exact_at(bytes, at)),
        };
        read.map_err(|error| match error.kind() {
            ErrorKind::NotFound => damaged(&self.files, extent.segment, Damage::Absent),
            ErrorKind::UnexpectedEof => damaged(&self.files, extent.segment, Damage::Unfinished),
            _ => StorageError::io("read", &path)(error),
        })
    }

    /// Scans one extent, and returns whether the scan continues.
    fn scan_extent(
        &self,
        extent: &Extent,
        (from, through): (LogIndex, LogIndex),
        bytes: &mut Vec<u8>,
        each: &mut dyn FnMut(LogPart<'_>) -> bool,
    ) -> bool {
        if let Err(cause) = self.read(extent, bytes) {
            let (from, through) = (extent.first, Some(extent.last));
            return each(LogPart::Unreadable {
                from,
                through,
                cause,
            });
        }
        extent.runs(bytes, from).all(|run| match run {
            Ok((run, value)) => {
                run.first.index <= through && each(LogPart::Run(run, value)) && run.last() < through
            }
            Err(damage) => each(LogPart::Damaged(damaged(
                &self.files,
                extent.segment,
                damage,
            ))),
        })
    }

    fn write_synced(&self, file: &File, frame: &[u8], at: Position) -> Result<(), StorageError> {
        let failed = |action, error| StorageError::io(action, self.files.path(at.segment))(error);
        let written = file.write_all_at(frame, at.offset);
        written.map_err(|error| failed("write", error))?;
        file.sync_data().map_err(|error| failed("sync", error))
    }

    /// Requests a spare file for the next segment if small frames have filled half of the current segment, or are
    /// growing its file.
    fn request_spare(&self, writer: &mut Writer) -> bool {
        let Position { segment, offset } = writer.end;
        let is_due = writer.requested_spare <= segment
            && writer.average_frame_bytes < SMALL_FRAME_BYTES
            && (offset >= self.files.capacity(segment) / 2 || writer.extends_slowly());
        if is_due {
            writer.requested_spare = segment + 1;
            self.wanted_spare.store(segment + 1, Ordering::Relaxed);
        }
        is_due
    }
}

impl Database for Segments {
    fn path(&self) -> &Path {
        &self.files.dir
    }

    fn damage(&self) -> &[StorageError] {
        &self.damage
    }

    fn records(&self) -> Result<Records, StorageError> {
        Ok(lock(&self.writer).records.clone())
    }

    fn scan(&self, from: LogIndex, through: LogIndex, each: &mut dyn FnMut(LogPart<'_>) -> bool) {
        let (mut next, mut bytes) = (from, Vec::new());
        // The index's truncation count when the scan found its first run. If the count changes later, the log was
        // truncated during the scan.
        let mut truncations_at_start = None;
        loop {
            let index = lock(&self.index);
            let truncations = index.truncations;
            if truncations_at_start.is_some_and(|count| count != truncations) {
                return;
            }
            let extents = index.iter_from(next).take_while(|e| e.first <= through);
            let extents: Vec<Extent> = extents.take(EXTENTS_PER_BATCH).cloned().collect();
            drop(index);
            let mut outdated = false;
            let mut each = |part: LogPart<'_>| {
                // A truncation copies the rest of a run to the newest segment. Its old segment can then be removed.
                let failed = !matches!(part, LogPart::Run(..));
                outdated = failed && lock(&self.index).truncations != truncations;
                !outdated && {
                    truncations_at_start = Some(truncations);
                    each(part)
                }
            };
            let scan = |extent| self.scan_extent(extent, (next, through), &mut bytes, &mut each);
            if extents.iter().all(scan) && extents.len() == EXTENTS_PER_BATCH {
                next = extents[EXTENTS_PER_BATCH - 1].last.next();
            } else if !outdated {
                return;
            }
        }
    }

    fn limit_segments(&mut self, max_bytes: u64) {
        self.files.max_bytes = max_bytes.clamp(1, self.files.max_bytes);
    }

    fn into_writable(mut self: Box<Self>) -> Result<Box<dyn Database>, StorageError> {
        // After a failed sync, the page cache can contain a frame that the disk lacks. Another sync would not write it.
        if let Some((at, frame)) = self.unconfirmed_frame.take() {
            self.write_synced(&self.files.open(at.segment)?, &frame, at)?;
        }
        let segment = lock(&self.writer).end.segment;
        self.files.start_writing(segment)?;
        let file = self.files.open(segment)?;
        lock(&self.writer).set_file(file, &self.files.path(segment))?;
        Ok(self)
    }

    fn write(&self, change: &mut Change) -> Result<Written, StorageError> {
        let writer = &mut *lock(&self.writer);
        let Position { segment, offset } = writer.end;
        let is_full = offset + change.size_bytes() as u64 > self.files.capacity(segment);
        if offset > 0 && (is_full || writer.extends_slowly() && self.files.has_spare()) {
            let file = self.files.begin(segment + 1)?;
            writer.set_file(file, &self.files.path(segment + 1))?;
            writer.end = Position::start_of(segment + 1);
        }
        for item in change.items() {
            replay::apply(&mut writer.records, item);
        }
        let (at, number) = (writer.end, writer.number + 1);
        if at.offset == 0 {
            for (key, value) in &writer.records {
                change.put_record(key, value);
            }
        }
        let frame = frame::encode(change, writer.log, number, at);
        let (file, _) = writer.file.as_ref().ok_or(StorageError::Closed)?;
        self.write_synced(file, frame, at)?;
        lock(&self.index).apply(frame, at);
        (writer.number, writer.end) = (number, at.plus(frame.len()));
        writer.average_frame_bytes = (7 * writer.average_frame_bytes + frame.len() as u64) / 8;
        let segment = at.segment;
        Ok(Written {
            frame: FrameId { segment, number },
            needs_maintenance: self.request_spare(writer),
        })
    }

    fn check(&self) -> Result<(), StorageError> {
        let writer = lock(&self.writer);
        writer.file.iter().try_for_each(|(_, known)| known.check())
    }

    fn drop_before(&self, first: LogIndex) -> Result<(), StorageError> {
        let oldest = lock(&self.index).drop_before(first);
        self.files.remove_before(oldest)
    }

    fn maintain(&self, should_continue: &dyn Fn() -> bool) -> Result<Duration, StorageError> {
        match self.wanted_spare.swap(0, Ordering::Relaxed) {
            0 => {}
            segment => self.files.write_spare(segment, should_continue)?,
        }
        self.files.remove_spares()
    }
}

fn damaged(files: &SegmentFiles, segment: u64, damage: Damage) -> StorageError {
    let (path, item) = (files.path(segment), StoredItem::SEGMENT);
    StorageError::Damaged { path, item, damage }
}

#[cfg(test)]
mod tests;
