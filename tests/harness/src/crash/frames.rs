//! Locates the last frame of a segment, without using the store's own reader.
//!
//! A frame starts at a multiple of 512 bytes, and is padded with zeros. Its header is big-endian, and has the frame's
//! number at byte 12, its length at 20, and at 32 a checksum of the segment's number, the offset and the header.

use std::ops::Range;

/// The last frame of segment `number`, without its padding.
pub(super) fn last_range(bytes: &[u8], number: u64) -> Option<Range<usize>> {
    let frame_at = |at: usize| {
        let header = bytes.get(at..at + 36)?;
        let place = [number, at as u64].map(u64::to_be_bytes).concat();
        let sum = crc32c::crc32c_append(crc32c::crc32c(&place), &header[..32]);
        let length = u64::from_be_bytes(*header[20..].first_chunk()?) as usize;
        (header[32..] == sum.to_be_bytes()).then(|| at..at + length)
    };
    let last = std::iter::successors(frame_at(0), |frame| frame_at(frame.end)).last()?;
    let used = bytes.get(last.clone())?.iter().rposition(|at| *at != 0)?;
    Some(last.start..last.start + used + 1)
}
