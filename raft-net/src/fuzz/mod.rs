//! The targets of `make fuzz`. Each function accepts any bytes, and panics if an invariant is violated.
//!
//! They are in this crate because they need private items. `make fuzz` begins with the inputs in `tests/fuzz/corpus`,
//! which contain every input that has ever failed.

mod frames;
mod handshake;

pub use crate::snapshot::fuzz::snapshot_chunk;
pub use frames::{frame_pieces, message};
pub use handshake::handshake;

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};

use crate::FrameKind;
use crate::frame::RawFrame;
use crate::frame::header::{CRC_OFFSET, HEADER_LEN, Header, checksum};

/// The fuzzer's input, from which a target reads its choices.
pub(crate) struct FuzzInput<'a>(pub(crate) &'a [u8]);

impl<'a> FuzzInput<'a> {
    pub(crate) fn next_byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*byte)
    }

    /// Reads a number that is usually small, and sometimes near the limits of 63 and 64 bits.
    pub(crate) fn next_number(&mut self) -> Option<u64> {
        Some(match self.next_byte()? {
            255 => u64::MAX,
            254 => 1 << 63,
            253 => (1 << 63) - 1,
            small => u64::from(small),
        })
    }

    /// Reads a number from the input, and returns the frame kind with that number.
    pub(crate) fn next_kind(&mut self) -> Option<FrameKind> {
        let number = self.next_byte()?;
        let mut kinds = FrameKind::ALL.iter().copied();
        kinds.find(|kind| *kind as u8 == number)
    }

    /// Reads a byte string with a two-byte length prefix. If the input is too short, returns all remaining bytes.
    pub(crate) fn next_bytes(&mut self) -> Option<&'a [u8]> {
        let len = usize::from(u16::from_be_bytes([self.next_byte()?, self.next_byte()?]));
        let (bytes, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        Some(bytes)
    }
}

/// Corrects the checksum of each complete frame, because a fuzzer cannot guess valid checksums.
fn fix_checksums(stream: &mut [u8]) {
    let mut rest = stream;
    while let Some(len) = rest.get(16..CRC_OFFSET) {
        let body_len = u32::from_be_bytes(len.try_into().unwrap_or_default()) as usize;
        let Some((frame, behind)) = rest.split_at_mut_checked(HEADER_LEN + body_len) else {
            return;
        };
        let crc = checksum(frame);
        frame[CRC_OFFSET..HEADER_LEN].copy_from_slice(&crc.to_be_bytes());
        rest = behind;
    }
}

/// Encodes a frame with the given kind and body.
pub(crate) fn encode_frame(kind: FrameKind, body: &[u8]) -> Vec<u8> {
    let mut frame = vec![0; HEADER_LEN];
    frame.extend_from_slice(body);
    Header::write(&mut frame, kind);
    frame
}

/// Returns a [`RawFrame`] with the given kind and body.
fn raw_frame(kind: FrameKind, body: &[u8]) -> RawFrame {
    RawFrame {
        kind,
        body: Bytes::copy_from_slice(body),
    }
}

/// A fake connection that returns `bytes` in pieces, cycling through `lengths` for the piece sizes.
struct FragmentedStream<'a> {
    bytes: &'a [u8],
    lengths: &'a [u8],
    next_length_index: usize,
}

impl<'a> FragmentedStream<'a> {
    fn new(bytes: &'a [u8], lengths: &'a [u8]) -> Self {
        Self {
            bytes,
            lengths,
            next_length_index: 0,
        }
    }

    /// Returns the next piece of at most `max` bytes, or an empty slice at the end of the stream.
    fn next_piece(&mut self, max: usize) -> &'a [u8] {
        let length = self
            .lengths
            .get(self.next_length_index % self.lengths.len().max(1));
        self.next_length_index += 1;
        let length = length.map_or(1, |length| usize::from(*length).max(1));
        let (piece, rest) = self.bytes.split_at(length.min(max).min(self.bytes.len()));
        self.bytes = rest;
        piece
    }
}

impl AsyncRead for FragmentedStream<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let piece = self.next_piece(buffer.remaining());
        buffer.put_slice(piece);
        Poll::Ready(Ok(()))
    }
}
