//! The header of every frame. `WIRE.md` has a table of its fields.
//!
//! Invariants:
//! - The header is checked before memory is reserved for the body.
//! - The layout is the same in every protocol version, so that nodes of any two versions understand each other's
//!   refusals.

use bytes::Buf;

use super::FrameKind;
use crate::DecodeError;

/// The length of a header, in bytes.
pub(crate) const HEADER_LEN: usize = 24;
/// The protocol version in the header of handshake frames.
pub(crate) const HANDSHAKE_VERSION: u8 = 0;
/// The oldest protocol version that this release supports.
pub(crate) const MIN_VERSION: u8 = 1;
/// The newest protocol version that this release supports.
pub(crate) const MAX_VERSION: u8 = 1;

const MAGIC: [u8; 4] = *b"rAFt";
const KIND_OFFSET: usize = 5;
/// The offset of the checksum.
pub(crate) const CRC_OFFSET: usize = 20;

/// A frame header that has been parsed and validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: FrameKind,
    pub(crate) body_len: usize,
    crc: u32,
}

impl Header {
    /// Reads the header at the beginning of `bytes`, or returns `None` if it is incomplete. An incomplete header is
    /// still an error if its bytes are already invalid.
    pub(crate) fn parse(bytes: &[u8], frame_len_max: usize) -> Result<Option<Self>, DecodeError> {
        let received = bytes.len().min(MAGIC.len());
        if bytes[..received] != MAGIC[..received] {
            return Err(DecodeError::Magic);
        }
        let Some(mut header) = bytes.get(MAGIC.len()..HEADER_LEN) else {
            return Ok(None);
        };

        let found = header.get_u8();
        let number = header.get_u8();
        let kind = FrameKind::from_number(number).ok_or(DecodeError::Kind { number })?;
        let expected = kind.version();
        if found != expected {
            return Err(DecodeError::Version { found, expected });
        }

        let flags = header.get_u16();
        if flags != 0 {
            return Err(DecodeError::Flags { flags });
        }

        let group = header.get_u64();
        if group != 0 {
            return Err(DecodeError::Group { group });
        }

        let announced = header.get_u32();
        let body_len = usize::try_from(announced).unwrap_or(usize::MAX);
        if body_len > frame_len_max.saturating_sub(HEADER_LEN) {
            return Err(DecodeError::TooLong {
                len: u64::from(announced) + HEADER_LEN as u64,
                max: frame_len_max,
            });
        }

        Ok(Some(Self {
            kind,
            body_len,
            crc: header.get_u32(),
        }))
    }

    /// Checks whether `frame`, the header with its body, has the right checksum.
    pub(crate) fn verify_checksum(&self, frame: &[u8]) -> Result<(), DecodeError> {
        let found = checksum(frame);
        let expected = self.crc;
        if found != expected {
            return Err(DecodeError::Checksum { found, expected });
        }
        Ok(())
    }

    /// Writes the header into the first [`HEADER_LEN`] bytes of `frame`. The rest of `frame` is the body, which must be
    /// shorter than 4 GiB.
    pub(crate) fn write(frame: &mut [u8], kind: FrameKind) {
        let body_len = u32::try_from(frame.len() - HEADER_LEN).unwrap_or(u32::MAX);
        frame[..4].copy_from_slice(&MAGIC);
        frame[4] = kind.version();
        frame[KIND_OFFSET] = kind as u8;
        frame[6..16].fill(0);
        frame[16..CRC_OFFSET].copy_from_slice(&body_len.to_be_bytes());

        let crc = checksum(frame);
        frame[CRC_OFFSET..HEADER_LEN].copy_from_slice(&crc.to_be_bytes());
    }
}

/// Calculates the checksum of `frame`, the header with its body.
pub(crate) fn checksum(frame: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&frame[..CRC_OFFSET]), &frame[HEADER_LEN..])
}
