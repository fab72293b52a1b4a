//! The handshake with which every connection between peers begins.
//!
//! ```text
//! dialling node                        accepting node
//!    │ Hello, UrgentHello                 │
//!    │ or SnapshotHello ────────────────▶ │ validates the introduction, and draws a random number
//!    │ ◀────────────────Welcome or Refuse │
//!    │ validates the introduction         │
//!    │ Confirm ─────────────────────────▶ │ validates again, and registers the connection
//!    │ other frames, or Refuse ─────────▶ │
//! ```
//!
//! `Confirm` echoes the random nonce from the `Welcome`. A replayed session contains an old nonce, so it is refused
//! before it can replace an existing connection.
//!
//! The kind of the first frame determines the purpose of the connection, because an older version refuses an unknown
//! kind. If the purpose were a field, an older version would ignore it and assume that this is the main connection.
//!
//! Invariants:
//! - No other frame is read or written before the handshake is complete.
//! - During the handshake, a node buffers at most [`Limits::handshake_frame_len_max`] bytes from the other side.
//! - The callers set a deadline.

mod abilities;
mod introduction;

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub use abilities::Abilities;
pub(crate) use introduction::{Address, Extra, HandshakeInfo};

use crate::frame::RawFrame;
use crate::frame::field::decode_array;
use crate::{
    DecodeError, DisconnectReason, EncodeError, EncodedFrame, FrameDecoder, FrameEncoder,
    FrameKind, Limits, Refusal,
};

/// The maximum number of bytes per read during a handshake.
const MAX_READ_LEN: usize = 512;

/// Why a handshake failed.
#[derive(Debug)]
pub(crate) enum HandshakeError {
    /// One of the two sides refused the other.
    Refused(Refusal),
    /// The other side sent data that is not a handshake.
    Malformed(DecodeError),
    /// The connection ended.
    Ended(DisconnectReason),
}

impl HandshakeError {
    /// Converts this error to a refusal. If the connection ended without a refusal, returns the disconnect reason.
    pub(crate) fn into_refusal(self) -> Result<Refusal, DisconnectReason> {
        match self {
            Self::Refused(refusal) => Ok(refusal),
            Self::Malformed(error) => Ok(Refusal::malformed(&error)),
            Self::Ended(reason) => Err(reason),
        }
    }
}

impl<E: Into<DisconnectReason>> From<E> for HandshakeError {
    fn from(error: E) -> Self {
        match error.into() {
            DisconnectReason::Malformed(error) => Self::Malformed(error),
            // With TLS, a refused certificate is reported as a connection error.
            DisconnectReason::Refused(refusal) => Self::Refused(refusal),
            reason => Self::Ended(reason),
        }
    }
}

/// Waits for the next frame of a handshake.
pub(crate) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    decoder: &mut FrameDecoder,
) -> Result<RawFrame, DisconnectReason> {
    loop {
        if let Some(frame) = decoder.next_raw()? {
            return Ok(frame);
        }

        decoder.buffer_mut().reserve(MAX_READ_LEN);
        let mut piece = decoder.buffer_mut().limit(MAX_READ_LEN);
        if stream.read_buf(&mut piece).await? == 0 {
            return Err(DisconnectReason::Closed);
        }
    }
}

/// Waits for the answer to a hello.
pub(crate) async fn read_welcome(
    stream: &mut (impl AsyncRead + Unpin),
    decoder: &mut FrameDecoder,
) -> Result<HandshakeInfo, HandshakeError> {
    let frame = read_frame(stream, decoder).await?;
    match frame.kind {
        FrameKind::Welcome => Ok(HandshakeInfo::decode(&frame)?),
        FrameKind::Refuse => Err(HandshakeError::Refused(Refusal::decode(&frame)?)),
        kind => Err(DecodeError::OutOfPlace { kind }.into()),
    }
}

/// Waits for the result of `check`, but fails if the other side gives up first. Otherwise, a process that has exited
/// meanwhile could be recorded as the peer's newest process.
pub(crate) async fn while_connected<T>(
    stream: &mut (impl AsyncRead + Unpin),
    decoder: &mut FrameDecoder,
    check: impl Future<Output = T>,
) -> Result<T, HandshakeError> {
    let frame = tokio::select! {
        biased;
        result = check => return Ok(result),
        frame = read_frame(stream, decoder) => frame?,
    };

    match frame.kind {
        FrameKind::Refuse => Err(HandshakeError::Refused(Refusal::decode(&frame)?)),
        kind => Err(DecodeError::OutOfPlace { kind }.into()),
    }
}

/// Echoes the nonce of a `Welcome`.
pub(crate) async fn send_confirm(
    stream: &mut (impl AsyncWrite + Unpin),
    nonce: u64,
    limits: &Limits,
) -> Result<(), DisconnectReason> {
    let frame = FrameEncoder::new(limits).encode_body(FrameKind::Confirm, &(nonce,), 0);
    write_frame(stream, frame).await
}

/// Waits until the other side has echoed `nonce`.
pub(crate) async fn read_confirm(
    stream: &mut (impl AsyncRead + Unpin),
    decoder: &mut FrameDecoder,
    nonce: u64,
) -> Result<(), HandshakeError> {
    let frame = read_frame(stream, decoder).await?;
    let kind = frame.kind;
    if kind != FrameKind::Confirm {
        return Err(DecodeError::OutOfPlace { kind }.into());
    }

    let (returned,): (u64,) = decode_array(kind, &frame.body)?;
    if returned != nonce {
        return Err(HandshakeError::Refused(Refusal::Replayed));
    }
    Ok(())
}

/// Writes a frame of a handshake.
pub(crate) async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    frame: Result<EncodedFrame, EncodeError>,
) -> Result<(), DisconnectReason> {
    let frame = frame.map_err(|error| DisconnectReason::Io(std::io::Error::other(error)))?;
    stream.write_all(frame.as_bytes()).await?;
    Ok(stream.flush().await?)
}
