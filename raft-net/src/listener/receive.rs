//! Receives the frames of an established connection, and delivers them in batches.
//!
//! Invariants:
//! - The recipient's mailbox holds at most one batch per connection. The next batch is read after that one is handled.
//! - The buffer grows with the received data, not with announced lengths.
//! - When the peer closes the connection, the frames that have arrived are still delivered.

use std::io;
use std::pin::{Pin, pin};
use std::time::Instant;

use tokio::io::AsyncReadExt;
use tokio::time::{Sleep, sleep};

use super::connection::Connection;
use crate::frame::field::decode_array;
use crate::frame::outgoing::{InProcessFrame, InProcessReceiver};
use crate::handshake::HandshakeInfo;
use crate::local::Registration;
use crate::transport::socket::write_two_buffers;
use crate::transport::stream::Stream;
use crate::{
    DisconnectReason, Frame, FrameDecoder, FrameEncoder, FrameKind, Inbound, Limits, Refusal,
};

/// The initial number of bytes reserved for reading. The amount grows as long as reads fill the buffer. Payloads share
/// the buffer, so more memory is reserved only when the buffer is almost full, not for each read.
const MIN_READ_LEN: usize = 8 << 10;
const MAX_READ_LEN: usize = 256 << 10;
/// More memory is reserved when fewer than this many bytes are free in the buffer.
const MIN_FREE_LEN: usize = 2 << 10;

/// Frames that were decoded together.
#[derive(Default)]
struct Batch {
    frames: Vec<Frame>,
    /// The number of the last ping. A peer sends no new ping until the previous one has been answered.
    last_ping: Option<u64>,
}

impl Connection<'_> {
    /// Delivers frames and answers pings until the connection ends.
    pub(super) async fn receive_frames(
        &self,
        stream: &mut Stream,
        decoder: &mut FrameDecoder,
        theirs: &HandshakeInfo,
        registration: &Registration,
    ) -> Result<(), DisconnectReason> {
        let limits = &self.acceptor.limits;
        let mut encoder = FrameEncoder::new(limits);
        let mut in_process = match stream {
            Stream::InProcess(pipe) => pipe.take_receiver(),
            Stream::Plain(_) | Stream::Tls(_) => None,
        };
        let mut read_len = MIN_READ_LEN;
        // The timer is not reset for each read. When it fires, the time since the last received data is checked.
        let mut idle = pin!(sleep(limits.idle_timeout));

        loop {
            self.deliver_decoded(stream, decoder, &mut encoder, theirs, registration)
                .await?;

            let buffer = decoder.buffer_mut();
            if buffer.capacity() - buffer.len() < MIN_FREE_LEN {
                buffer.reserve(read_len);
            }
            let room = buffer.capacity() - buffer.len();

            let mut since = Instant::now();
            let read = loop {
                tokio::select! {
                    biased;
                    // The stream is polled first, so that a flood of in-process frames cannot delay pings.
                    read = stream.read_buf(buffer) => break read?,
                    Some(first) = next_in_process_frame(&mut in_process) => {
                        let frames = self.collect_in_process_batch(first, &mut in_process);
                        self.deliver_batch(theirs, frames).await?;
                        since = Instant::now();
                    }
                    () = &mut idle => check_idle(idle.as_mut(), since, limits)?,
                }
            };

            if read == 0 {
                while let Some(receiver) = &mut in_process
                    && let Ok(first) = receiver.try_recv()
                {
                    let frames = self.collect_in_process_batch(first, &mut in_process);
                    self.deliver_batch(theirs, frames).await?;
                }
                return Err(DisconnectReason::Closed);
            }

            if read == room {
                read_len = (read_len * 2).min(MAX_READ_LEN);
            } else if read < read_len / 8 {
                read_len = (read_len / 2).max(MIN_READ_LEN);
            }
        }
    }

    /// Delivers all frames that were received completely.
    async fn deliver_decoded(
        &self,
        stream: &mut Stream,
        decoder: &mut FrameDecoder,
        encoder: &mut FrameEncoder,
        theirs: &HandshakeInfo,
        registration: &Registration,
    ) -> Result<(), DisconnectReason> {
        loop {
            let mut batch = Batch::default();
            let decoded = self.decode_batch(decoder, &mut batch);
            let answered = match batch.last_ping {
                Some(ping) => {
                    registration.record_ping();
                    self.answer_ping(stream, encoder, ping).await
                }
                None => Ok(()),
            };

            // The frames decoded so far are valid, so they are delivered even if the next frame is invalid or the pong
            // was not sent.
            self.deliver_batch(theirs, batch.frames).await?;
            answered?;

            let has_more = decoded?;
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Sends a pong. It is not an error if the peer has closed the connection: its last frames may still be unread, and
    /// the read loop reports the close after delivering them.
    async fn answer_ping(
        &self,
        stream: &mut Stream,
        encoder: &mut FrameEncoder,
        ping: u64,
    ) -> Result<(), DisconnectReason> {
        let pong = encoder
            .encode_body(FrameKind::Pong, &(ping,), 0)
            .map_err(io::Error::other)?;

        let stall_timeout = self.acceptor.limits.stall_timeout;
        match write_two_buffers(stream, pong.as_bytes(), &[], stall_timeout).await {
            Err(reason) if !reason.is_reset() => Err(reason),
            _ => Ok(()),
        }
    }

    /// Delivers a batch, and waits until it was handled.
    async fn deliver_batch(
        &self,
        theirs: &HandshakeInfo,
        frames: Vec<Frame>,
    ) -> Result<(), DisconnectReason> {
        if frames.is_empty() {
            return Ok(());
        }

        let inbound = Inbound {
            from: theirs.from,
            starts: theirs.start_count,
            frames,
        };
        self.acceptor
            .frame_recipient
            .send(inbound)
            .await
            .map_err(|_| DisconnectReason::ReceiverGone)
    }

    /// Decodes received frames into `batch`, up to the batch limits. Returns whether the decoder may hold more frames.
    fn decode_batch(
        &self,
        decoder: &mut FrameDecoder,
        batch: &mut Batch,
    ) -> Result<bool, DisconnectReason> {
        #[cfg(test)]
        self.panic_if_requested();

        let limits = &self.acceptor.limits;
        let mut bytes = 0;
        let mut ping_bytes = 0;
        let mut decode = || {
            while batch.frames.len() < limits.batch_frames_max
                && bytes + ping_bytes < limits.batch_bytes_max
            {
                let Some(raw) = decoder.next_raw()? else {
                    return Ok(false);
                };

                match raw.kind {
                    FrameKind::Refuse => {
                        return Err(DisconnectReason::Refused(Refusal::decode(&raw)?));
                    }
                    FrameKind::Ping => {
                        let (number,) = decode_array(raw.kind, &raw.body)?;
                        batch.last_ping = Some(number);
                        ping_bytes += raw.frame_len();
                    }
                    _ => {
                        bytes += raw.frame_len();
                        batch.frames.push(Frame::take(raw.kind, &raw.body)?);
                    }
                }
            }
            Ok(true)
        };

        let decoded = decode();
        if !batch.frames.is_empty() {
            self.record_batch_stats(batch.frames.len(), bytes);
        }
        decoded
    }

    /// Takes frames from a peer in this process, up to the limits of a batch.
    fn collect_in_process_batch(
        &self,
        first: InProcessFrame,
        more: &mut Option<InProcessReceiver>,
    ) -> Vec<Frame> {
        #[cfg(test)]
        self.panic_if_requested();

        let limits = &self.acceptor.limits;
        let mut frames = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(frame) = next {
            bytes += frame.len;
            frames.push(frame.receive());

            if frames.len() >= limits.batch_frames_max || bytes >= limits.batch_bytes_max {
                break;
            }
            next = more.as_mut().and_then(|more| more.try_recv().ok());
        }

        self.record_batch_stats(frames.len(), bytes);
        frames
    }

    fn record_batch_stats(&self, frames: usize, bytes: usize) {
        let mut stats = self.acceptor.stats();
        stats.batches += 1;
        stats.frames += frames as u64;
        stats.bytes += bytes as u64;
    }

    #[cfg(test)]
    fn panic_if_requested(&self) {
        use crate::local::Purpose;
        if matches!(self.established_peer.get(), Some((_, Purpose::Main))) {
            crate::tests::panic_if_requested(crate::tests::PanicPoint::Read);
        }
    }
}

/// Fails if nothing has arrived since `since` for the idle timeout. Otherwise, sets the timer again.
fn check_idle(
    timer: Pin<&mut Sleep>,
    since: Instant,
    limits: &Limits,
) -> Result<(), DisconnectReason> {
    if since.elapsed() >= limits.idle_timeout {
        return Err(DisconnectReason::Idle(limits.idle_timeout));
    }
    timer.reset((since + limits.idle_timeout).into());
    Ok(())
}

/// Waits for the next frame from a peer in this process. Returns `None` at once if the peer is in another process.
async fn next_in_process_frame(receiver: &mut Option<InProcessReceiver>) -> Option<InProcessFrame> {
    match receiver {
        Some(receiver) => receiver.recv().await,
        None => None,
    }
}
