//! The frames of a segment. A frame contains the items of one [`Change`].
//!
//! A frame begins at a multiple of 512 bytes, and is padded with zeros to the next one. Its header is:
//!
//! ```text
//! 0       format version: 3
//! 1..4    zeros
//! 4..12   random id of the log
//! 12..20  number of the frame
//! 20..28  length, with the header and the padding
//! 28..32  crc32c of the items
//! 32..36  crc32c of the number of the segment, the offset of the frame, and the bytes above
//! ```
//!
//! Invariants:
//! - A header is only valid at the position for which it was written. So the old content of a reused file is never
//!   valid, and neither is a command that contains a copy of a frame.
//! - A run of entries has its own checksum, so that it can be read without the rest of its frame. The checksum of the
//!   items covers the run's checksum instead of the run's data. A frame is intact if all these checksums match.

use std::ops::Range;

use bytes::Buf;
use crc32c::{crc32c, crc32c_append};
use raft_core::LogIndex;

use crate::{
    database::{Change, Item},
    format::{
        checksummed::{self, VERSION_3},
        run,
    },
};

/// Frames begin at multiples of this sector size, so that a write never changes a sector that contains an earlier
/// frame.
pub(crate) const SECTOR_BYTES: usize = 512;
pub(crate) const HEADER_LEN: usize = 36;

/// A segment number and a byte offset in that segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

impl Position {
    pub(crate) fn start_of(segment: u64) -> Self {
        Self { segment, offset: 0 }
    }

    pub(crate) fn plus(self, bytes: usize) -> Self {
        let offset = self.offset + bytes as u64;
        Self { offset, ..self }
    }
}

/// The header of a frame, the unit in which one atomic change is written to a segment file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) format_version: u8,
    pub(crate) log_uid: u64,
    pub(crate) frame_number: u64,
    pub(crate) frame_len: u64,
    items_checksum: u32,
}

impl Header {
    /// Decodes the frame header at the start of `bytes`. Returns `None` unless the header was written for the position
    /// `at`.
    pub(crate) fn decode(bytes: &[u8], at: Position) -> Option<Self> {
        let header = bytes.first_chunk::<HEADER_LEN>()?;
        let ([version @ VERSION_3..=u8::MAX, 0, 0, 0], mut rest) = header.split_at(4) else {
            return None;
        };

        let decoded = Self {
            format_version: *version,
            log_uid: rest.get_u64(),
            frame_number: rest.get_u64(),
            frame_len: rest.get_u64(),
            items_checksum: rest.get_u32(),
        };
        let is_intact = rest.get_u32() == header_checksum(header, at);
        is_intact.then_some(decoded)
    }

    /// Returns the frame at the start of `bytes`, if it is intact except for the data of its runs. Calls `damaged_run`
    /// with the first index of each damaged run.
    pub(crate) fn frame<'b>(
        &self,
        bytes: &'b [u8],
        mut damaged_run: impl FnMut(LogIndex),
    ) -> Option<&'b [u8]> {
        let frame = bytes.get(..usize::try_from(self.frame_len).ok()?)?;
        let (sum, padding) = items_checksum(frame.get(HEADER_LEN..)?, |first, value| {
            if !checksummed::is_intact(&run::key(first), value) {
                damaged_run(first);
            }
        });

        let unpadded_len = frame.len() - padding.len();
        let padded = frame.len() == unpadded_len.next_multiple_of(SECTOR_BYTES)
            && padding.iter().all(|byte| *byte == 0);
        (sum == self.items_checksum && padded).then_some(frame)
    }
}

/// Pads the buffer of `change`, fills in its frame header, and returns the finished frame. `log` is the id of the log,
/// `number` is the frame's sequence number, and `at` is the position where the frame will be written.
pub(crate) fn encode(change: &mut Change, log: u64, number: u64, at: Position) -> &[u8] {
    let frame = &mut change.bytes;
    frame.resize(frame.len().next_multiple_of(SECTOR_BYTES), 0);
    write_header(frame, log, number, at);
    frame
}

/// Fills in the header of a frame that contains its items and its padding.
pub(crate) fn write_header(frame: &mut [u8], log: u64, number: u64, at: Position) {
    let len = frame.len();
    let (sum, _) = items_checksum(&frame[HEADER_LEN..], |_, _| {});

    frame[..4].copy_from_slice(&[VERSION_3, 0, 0, 0]);
    frame[4..12].copy_from_slice(&log.to_be_bytes());
    frame[12..20].copy_from_slice(&number.to_be_bytes());
    frame[20..28].copy_from_slice(&(len as u64).to_be_bytes());
    frame[28..32].copy_from_slice(&sum.to_be_bytes());

    let sum = header_checksum(frame, at);
    frame[32..HEADER_LEN].copy_from_slice(&sum.to_be_bytes());
}

fn header_checksum(header: &[u8], at: Position) -> u32 {
    let position = u128::from(at.segment) << 64 | u128::from(at.offset);
    crc32c_append(crc32c(&position.to_be_bytes()), &header[..32])
}

/// Returns the checksum of the items at the start of `rest`, and the remaining bytes. Calls `each_run` with the first
/// index and the value of each run of entries.
fn items_checksum(mut rest: &[u8], mut each_run: impl FnMut(LogIndex, &[u8])) -> (u32, &[u8]) {
    let mut sum = 0;
    while let Some((item, len)) = Item::decode(rest) {
        let mut covered = len;
        if let Item::PutRun { first, value } = item {
            each_run(first, value);
            covered -= value.len().saturating_sub(checksummed::HEADER_LEN);
        }
        sum = crc32c_append(sum, &rest[..covered]);
        rest = &rest[len..];
    }
    (sum, rest)
}

/// Returns the items in `bytes`, with their offsets in the segment. The bytes begin with a frame or an item at
/// `offset`, and can span several frames. Nothing is checked: the items end early if the bytes are damaged.
pub(crate) fn items(bytes: &[u8], offset: u64) -> impl Iterator<Item = (Item<'_>, Range<u64>)> {
    let mut at = offset;
    std::iter::from_fn(move || {
        loop {
            let rest = bytes.get((at - offset) as usize..)?;
            match *rest.first()? {
                0 => at = (at + 1).next_multiple_of(SECTOR_BYTES as u64),
                VERSION_3 => at += HEADER_LEN as u64,
                _ => {
                    let (item, len) = Item::decode(rest)?;
                    let start = at;
                    at += len as u64;
                    return Some((item, start..at));
                }
            }
        }
    })
}
