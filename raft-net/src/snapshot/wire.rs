//! The frames of a snapshot connection.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{InstallSnapshot, SnapshotMeta};

use super::{NotTaken, SnapshotOffer, WhyNotTaken};
use crate::frame::RawFrame;
use crate::frame::field::{Field, Reader, body, decode_array};
use crate::limits::SNAPSHOT_CHUNK_LEN_MAX;
use crate::{DecodeError, EncodeError, EncodedFrame, FrameEncoder, FrameKind};

/// A frame of a snapshot connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotFrame {
    Offer(SnapshotOffer),
    /// Accepts an offer. `from` is the first chunk that the receiver needs.
    Accept {
        from: u64,
    },
    Chunk {
        number: u64,
        data: Bytes,
    },
    /// Ends the transfer, and reports whether the snapshot was installed.
    Done(Result<(), NotTaken>),
}

body!(SnapshotOffer {
    message,
    id,
    bytes,
    chunk_bytes
});
body!(InstallSnapshot { term, snapshot });
body!(SnapshotMeta {
    last,
    configuration
});

impl Field for Arc<Configuration> {
    const LEN: usize = 1;

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.encode().put(body)
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Arc::new(Configuration::decode(&Bytes::take(body)?)?))
    }
}

/// The result is encoded as a reason number (0 for `Ok`), followed by a text.
impl Field for Result<(), NotTaken> {
    const LEN: usize = 2;

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        match self {
            Ok(()) => (0_u8, String::new()).put(body),
            Err(NotTaken { why, text }) => (why.number(), text.clone()).put(body),
        }
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match <(u8, String)>::take(body)? {
            (0, _) => Ok(()),
            (number, text) => Err(NotTaken::new(WhyNotTaken::from_number(number), text)),
        })
    }
}

impl SnapshotFrame {
    pub(crate) fn encode(&self, encoder: &mut FrameEncoder) -> Result<EncodedFrame, EncodeError> {
        match self {
            Self::Offer(offer) => {
                let invalid = |why: &str| EncodeError::Offer {
                    why: why.to_owned(),
                };
                if !offer.message.is_valid() {
                    return Err(invalid("its message contradicts itself"));
                }
                if !(1..=SNAPSHOT_CHUNK_LEN_MAX).contains(&(offer.chunk_bytes as usize)) {
                    return Err(invalid("its chunks are too long, or empty"));
                }

                encoder.encode_body(FrameKind::SnapshotOffer, offer, 0)
            }
            Self::Accept { from } => encoder.encode_body(FrameKind::SnapshotWanted, &(*from,), 0),
            Self::Chunk { number, data } => {
                let fields = (*number, data.clone());
                encoder.encode_body(FrameKind::SnapshotChunk, &fields, data.len())
            }
            Self::Done(result) => encoder.encode_body(FrameKind::SnapshotDone, result, 0),
        }
    }

    /// Decodes a frame. The caller checks whether an offer is acceptable, and whether a chunk is in order.
    pub(crate) fn decode(frame: &RawFrame) -> Result<Self, DecodeError> {
        let kind = frame.kind;
        let body = &frame.body;
        Ok(match kind {
            FrameKind::SnapshotOffer => Self::Offer(decode_array(kind, body)?),
            FrameKind::SnapshotWanted => {
                let (from,) = decode_array(kind, body)?;
                Self::Accept { from }
            }
            FrameKind::SnapshotChunk => {
                let (number, data) = decode_array(kind, body)?;
                Self::Chunk { number, data }
            }
            FrameKind::SnapshotDone => Self::Done(decode_array(kind, body)?),
            _ => return Err(DecodeError::OutOfPlace { kind }),
        })
    }
}
