//! Encodes frames as bytes.
//!
//! Invariants:
//! - What is encoded here can be decoded by the receiver: both sides check the same limits.
//! - A frame for several peers is encoded once.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::{AppendEntries, Message, OpenMessage};

use super::field::{Field, encode_array};
use super::header::{HEADER_LEN, Header};
use super::{Frame, FrameKind, Outgoing};
use crate::limits::{FRAME_OVERHEAD_LEN, ITEMS_MAX, Limits, MAX_SNAPSHOT_FRAME_LEN};
use crate::{EncodeError, ForwardOutcome, INQUIRY_ANSWER_LEN_MAX, PeerSender};

/// Frames of up to this many bytes are encoded into a reused buffer, and then copied to an exactly sized allocation.
const MAX_SCRATCH_BUFFER_LEN: usize = 8 << 10;
/// The maximum encoded size in bytes of an entry, a proposal or an answer, excluding its payload.
const ITEM_OVERHEAD_LEN: usize = 40;

/// An encoded frame. Clones share its memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedFrame {
    kind: FrameKind,
    bytes: Bytes,
}

impl EncodedFrame {
    /// The length of the frame, in bytes.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a frame has a header")]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn kind(&self) -> FrameKind {
        self.kind
    }

    /// Returns the part of the frame that remains after its first `written` bytes.
    pub(crate) fn remainder(&self, written: usize) -> Self {
        Self {
            kind: self.kind,
            bytes: self.bytes.slice(written..),
        }
    }

    /// Returns the encoded frame: its header followed by its body.
    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.bytes
    }
}

/// A summary of a frame's contents, used to estimate the frame's length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameSummary {
    pub(crate) kind: FrameKind,
    /// The number of entries, proposals or answers, or 1 in other frames.
    item_count: usize,
    /// The total length of the items' payloads, in bytes.
    payload_len: usize,
}

impl FrameSummary {
    fn from_frame(frame: &Frame) -> Self {
        let (item_count, payload_len) = match frame {
            Frame::Raft(Message::Open(OpenMessage::AppendEntries(message))) => {
                let lengths = message.entries.iter().map(|entry| entry.data.len());
                (message.entries.len(), lengths.sum())
            }
            Frame::Forward(proposals) => {
                let lengths = proposals.iter().map(|proposal| proposal.data.len());
                (proposals.len(), lengths.sum())
            }
            Frame::Answers(answers) => {
                let lengths = answers.iter().map(|answer| match &answer.outcome {
                    ForwardOutcome::Committed { response, .. } => response.len(),
                    ForwardOutcome::Refused { reason, .. } => reason.len(),
                    _ => 0,
                });
                (answers.len(), lengths.sum())
            }
            Frame::Manage { data, .. } | Frame::Managed { data, .. } => (1, data.len()),
            Frame::Raft(_) | Frame::Digest { .. } => (1, 0),
        };

        Self {
            kind: frame.kind(),
            item_count,
            payload_len,
        }
    }

    /// Returns a tight upper bound on the length of the frame, in bytes.
    pub(crate) fn max_encoded_len(&self) -> usize {
        HEADER_LEN + self.payload_len + (self.item_count + 1) * ITEM_OVERHEAD_LEN
    }
}

/// Fails if the receiver would reject the frame. Receivers in the same process have the same limits.
pub(crate) fn check(frame: &Frame, frame_len_max: usize) -> Result<FrameSummary, EncodeError> {
    let content = FrameSummary::from_frame(frame);
    let items = content.item_count;
    if items > ITEMS_MAX {
        return Err(EncodeError::TooManyItems { items });
    }

    check_frame_len(content.payload_len + HEADER_LEN, frame_len_max)?;
    frame.check_fields()?;
    Ok(content)
}

fn check_frame_len(len: usize, max: usize) -> Result<(), EncodeError> {
    if len > max {
        return Err(EncodeError::TooLong { len, max });
    }
    Ok(())
}

/// Encodes frames. The encoder reuses its buffer, and caches the last encoded `AppendEntries`.
#[derive(Debug)]
pub struct FrameEncoder {
    frame_len_max: usize,
    scratch_buffer: Vec<u8>,
    last_append: Option<(AppendEntries, EncodedFrame)>,
}

impl FrameEncoder {
    /// Creates an encoder that enforces the frame length limit in `limits`.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self::with_max_frame_len(limits.frame_len_max.min(u32::MAX as usize))
    }

    /// Creates an encoder for inquiries (single requests between nodes that need not be peers).
    pub(crate) fn for_inquiries() -> Self {
        Self::with_max_frame_len(INQUIRY_ANSWER_LEN_MAX + FRAME_OVERHEAD_LEN)
    }

    /// Creates an encoder for a snapshot connection.
    pub(crate) fn for_snapshots() -> Self {
        Self::with_max_frame_len(MAX_SNAPSHOT_FRAME_LEN)
    }

    fn with_max_frame_len(frame_len_max: usize) -> Self {
        Self {
            frame_len_max,
            scratch_buffer: Vec::new(),
            last_append: None,
        }
    }

    /// Encodes `frame`.
    ///
    /// If `frame` is the same `AppendEntries` as the previous one and shares its entries, the cached encoding is
    /// returned. So a leader encodes entries only once for all followers that need them.
    ///
    /// # Errors
    /// The receiver would reject the frame.
    pub fn encode(&mut self, frame: &Frame) -> Result<EncodedFrame, EncodeError> {
        let Frame::Raft(Message::Open(OpenMessage::AppendEntries(message))) = frame else {
            return self.encode_uncached(frame);
        };

        if let Some((last, encoded)) = &self.last_append
            && Arc::ptr_eq(&last.entries, &message.entries)
            && last.term == message.term
            && last.prev == message.prev
            && last.commit == message.commit
        {
            return Ok(encoded.clone());
        }

        let encoded = self.encode_uncached(frame)?;
        self.last_append = Some((message.clone(), encoded.clone()));
        Ok(encoded)
    }

    fn encode_uncached(&mut self, frame: &Frame) -> Result<EncodedFrame, EncodeError> {
        let content = check(frame, self.frame_len_max)?;
        self.write_frame(content, |body| frame.put(body))
    }

    /// Encodes `frame` for one peer. If the peer is in this process, the frame is left unencoded.
    ///
    /// # Errors
    /// The same as for [`encode`](Self::encode), even if the peer is in this process.
    pub fn encode_for(&mut self, to: &PeerSender, frame: Frame) -> Result<Outgoing, EncodeError> {
        if !to.is_in_process() {
            return Ok(self.encode(&frame)?.into());
        }

        let content = check(&frame, self.frame_len_max)?;
        Ok(Outgoing::within_process(frame, content, self.frame_len_max))
    }

    /// Encodes a frame that has no [`Frame`] variant: a handshake frame, a ping, or a part of a snapshot. `payload_len`
    /// is the length of the large fields, in bytes.
    pub(crate) fn encode_body(
        &mut self,
        kind: FrameKind,
        fields: &impl Field,
        payload_len: usize,
    ) -> Result<EncodedFrame, EncodeError> {
        fields.check(kind)?;

        let content = FrameSummary {
            kind,
            item_count: 1,
            payload_len,
        };
        self.write_frame(content, |body| encode_array(fields, body))
    }

    fn write_frame(
        &mut self,
        content: FrameSummary,
        put: impl FnOnce(&mut Vec<u8>) -> Result<(), EncodeError>,
    ) -> Result<EncodedFrame, EncodeError> {
        let kind = content.kind;
        let len_max = content.max_encoded_len();
        let write = |frame: &mut Vec<u8>| {
            frame.clear();
            frame.resize(HEADER_LEN, 0);
            put(frame)?;
            Header::write(frame, kind);
            Ok::<_, EncodeError>(())
        };

        let bytes = if len_max <= MAX_SCRATCH_BUFFER_LEN {
            write(&mut self.scratch_buffer)?;
            Bytes::copy_from_slice(&self.scratch_buffer)
        } else {
            let mut frame = Vec::with_capacity(len_max);
            write(&mut frame)?;
            Bytes::from(frame)
        };

        check_frame_len(bytes.len(), self.frame_len_max)?;
        Ok(EncodedFrame { kind, bytes })
    }
}
