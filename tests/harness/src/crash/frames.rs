//! Locates the last frame of a segment, without using the store's own reader.
//!
//! A frame starts at a multiple of 512 bytes, and is padded with zeros. Its big-endian header has the frame number at
//! byte 12, the length at byte 20, and a checksum at byte 32. The checksum covers the segment number, the offset
//! and the header.

use std::ops::Range;

/// Returns the byte range of the last frame in `bytes`, the contents of segment `number`. The padding is excluded.
pub(super) fn last_frame_range(bytes: &[u8], number: u64) -> Option<Range<usize>> {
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
