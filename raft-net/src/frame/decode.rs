//! Decodes frames from bytes.
//!
//! Invariants:
//! - The result does not depend on how the bytes are split into reads.
//! - Memory is reserved for received bytes, not for announced lengths. A decoded frame needs at most 48 bytes per
//!   received byte, plus 32 KiB.
//! - Payloads share the memory of the frame. Only short frames are copied, so that their payloads do not keep a much
//!   larger buffer alive.
//! - After an error, the rest of the stream cannot be read.

use bytes::{Buf, Bytes, BytesMut};

use super::header::{HEADER_LEN, Header};
use super::{Frame, FrameKind};
use crate::limits::MAX_COPIED_LEN;
use crate::{DecodeError, Limits};

/// A frame with a valid header and checksum. Its body is not decoded yet.
#[derive(Debug)]
pub(crate) struct RawFrame {
    pub(crate) kind: FrameKind,
    pub(crate) body: Bytes,
}

impl RawFrame {
    /// The length of the encoded frame.
    pub(crate) fn frame_len(&self) -> usize {
        HEADER_LEN + self.body.len()
    }
}

/// Decodes frames from a byte stream. The bytes can be split at any position.
#[derive(Debug)]
pub struct FrameDecoder {
    frame_len_max: usize,
    buffer: BytesMut,
}

impl FrameDecoder {
    /// Creates a decoder for an established connection.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self {
            frame_len_max: limits.frame_len_max,
            buffer: BytesMut::new(),
        }
    }

    /// Creates a decoder for a handshake, in which frames are shorter.
    pub(crate) fn for_handshake(limits: &Limits) -> Self {
        Self {
            frame_len_max: limits.handshake_frame_len_max,
            buffer: BytesMut::new(),
        }
    }

    /// Changes the maximum length of the following frames.
    pub(crate) fn set_frame_len_max(&mut self, frame_len_max: usize) {
        self.frame_len_max = frame_len_max;
    }

    /// Appends received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The buffer for received bytes, for reading into it directly.
    pub(crate) fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns the next frame, or `None` if it has not arrived completely.
    ///
    /// # Errors
    /// The bytes are damaged, or do not follow the protocol. The rest of the stream cannot be read.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, DecodeError> {
        self.next_raw()?
            .map(|raw| Frame::take(raw.kind, &raw.body))
            .transpose()
    }

    /// Like [`next_frame`](Self::next_frame), but does not decode the body.
    pub(crate) fn next_raw(&mut self) -> Result<Option<RawFrame>, DecodeError> {
        let Some(header) = Header::parse(&self.buffer, self.frame_len_max)? else {
            return Ok(None);
        };
        let frame_len = HEADER_LEN + header.body_len;
        if self.buffer.len() < frame_len {
            return Ok(None);
        }
        header.verify_checksum(&self.buffer[..frame_len])?;

        let body = if frame_len <= MAX_COPIED_LEN {
            let body = Bytes::copy_from_slice(&self.buffer[HEADER_LEN..frame_len]);
            self.buffer.advance(frame_len);
            body
        } else {
            self.buffer.split_to(frame_len).freeze().slice(HEADER_LEN..)
        };

        Ok(Some(RawFrame {
            kind: header.kind,
            body,
        }))
    }
}
