//! Finds the entry that was the last one in a log before the log was damaged.
//!
//! The last intact run does not show the end of the log, because a lost write may have appended or truncated entries.
//! The mark file records the end after each write, but a crash can leave the mark file a few writes behind.

use std::{fs, path::Path};

use raft_core::LogId;

use super::sources::Source;
use crate::{
    StorageError, StoreKind,
    database::{
        Item,
        segments::{
            SEGMENT_EXTENSION,
            frame::{self, Header, Position, SECTOR_BYTES},
        },
    },
    folder::mark::MarkRecord,
    format::run,
    offline::consistent::files,
};

/// Returns the last entry that the log of `dir` had before the damage, or `None` if that entry is not certain.
pub(super) fn last_entry(
    dir: &Path,
    mark: MarkRecord,
    own: &Source,
) -> Result<Option<LogId>, StorageError> {
    let marked = mark.required.position;
    let found = own.last();
    let last = match mark.store {
        StoreKind::Segments => follow_later_frames(dir, mark)?,
        // A lost truncation leaves a log that is long enough, but has other entries.
        StoreKind::RocksDb if own.ends_with_damage || !own.has(marked) => None,
        StoreKind::RocksDb => Some(found),
    };

    // The mark file claims no entry while a snapshot is about to replace the log.
    if last == Some(LogId::ZERO) && found != LogId::ZERO {
        return Ok(None);
    }
    Ok(last)
}

/// Reads the frames after the frame that the mark file names. Returns the resulting end of the log, if all these frames
/// are intact.
fn follow_later_frames(dir: &Path, mark: MarkRecord) -> Result<Option<LogId>, StorageError> {
    let mut last = Some(mark.required.position);
    let mut next = mark.frame.frame_number + 1;

    let mut paths = files(dir, SEGMENT_EXTENSION);
    paths.sort();
    for path in paths {
        let number = path.file_stem().and_then(|it| it.to_str()?.parse().ok());
        let Some(segment) = number.filter(|number| *number >= mark.frame.segment) else {
            continue;
        };

        let bytes = fs::read(&path).map_err(StorageError::io("read", &path))?;
        for offset in (0..bytes.len()).step_by(SECTOR_BYTES) {
            let at = Position::start_of(segment).plus(offset);
            let rest = &bytes[offset..];
            let Some(header) = Header::decode(rest, at).filter(|it| it.frame_number >= next) else {
                continue;
            };

            // The replay ignores a frame beyond the mark file even if only one of its runs is damaged. The frame's
            // records would then be lost.
            let mut is_intact = header.frame_number == next;
            let Some(frame) = header.frame(rest, |_| is_intact = false) else {
                return Ok(None);
            };
            if !is_intact {
                return Ok(None);
            }

            next += 1;
            for (item, _) in frame::items(frame, at.offset) {
                last = match item {
                    Item::PutRun { first, value } => run::decode_header(first, value)
                        .ok()
                        .map(|run| LogId::new(run.first.term, run.last_index())),
                    Item::DeleteRuns { from, .. } => last.filter(|last| last.index < from),
                    _ => last,
                };
            }
        }
    }
    Ok(last)
}
