//! A connection that this node opens to a peer: it sends frames and pings, and receives only pongs or a refusal.
//!
//! There are two links to each peer. The urgent link is connected only while the main link is, so its state is not
//! reported to the node. If the urgent link is down or unresponsive, urgent frames use the main link.
//!
//! Invariants:
//! - At most one ping is unanswered. If no pong arrives within [`Limits::idle_timeout`], the connection is closed.
//!   Only pings detect a peer that hangs, because its kernel still accepts writes.
//! - The connection is read continuously, so that a disconnect is noticed at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::queue::{OpenQueueGuard, PingAction, Queue};
use crate::dial::{Connection, ConnectionError, connect_peer};
use crate::frame::field::decode_array;
use crate::handshake::read_frame;
use crate::local::{Purpose, Registration};
use crate::transport::close::CloseHandle;
use crate::transport::socket::write_two_buffers;
use crate::util::random_u64;
use crate::{
    DecodeError, DisconnectReason, EncodedFrame, FrameDecoder, FrameEncoder, FrameKind, Limits,
    LocalNode, Refusal,
};

/// If a connection lasted at least this long, the node reconnects without a delay when it is lost.
pub(super) const MIN_STABLE_DURATION: Duration = Duration::from_secs(1);
/// Frames of up to this many bytes are copied into one write buffer. Longer frames are written without copying.
const MAX_COPIED_LEN: usize = 16 << 10;
/// The size in bytes of the buffer into which short frames are copied.
const MAX_BUFFER_LEN: usize = 64 << 10;

/// One of the two outgoing links to a peer (main or urgent). A link exists whether or not it is currently connected.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) purpose: Purpose,
    pub(super) peer: NodeId,
    pub(super) local: LocalNode,
    pub(super) limits: Limits,
    pub(super) queue: Arc<Queue>,
}

impl Link {
    /// Connects to `address`, and completes the handshake.
    pub(super) async fn connect(
        &self,
        address: &str,
        closer: &CloseHandle,
    ) -> Result<Connection, ConnectionError> {
        connect_peer(
            self.peer,
            address,
            self.purpose,
            &self.local,
            &self.limits,
            closer,
        )
        .await
    }

    /// Lets the queue accept frames until the returned guard is dropped.
    pub(super) fn open_queue(&self, connection: &Connection) -> OpenQueueGuard<'_> {
        let version_max = connection.registration.peer_max_version;
        self.queue.open(connection.stream.fast_path(), version_max)
    }

    /// Sends the frames in the queue until the connection ends.
    pub(super) async fn send_until_closed(&self, connection: &mut Connection) -> DisconnectReason {
        let (mut read, mut write) = tokio::io::split(&mut connection.stream);
        tokio::select! {
            // Reading has priority: if the process was paused, a pong may have arrived before the timeout.
            biased;
            reason = self.read_pongs(&mut read, &mut connection.decoder, &connection.registration) => reason,
            reason = self.write_frames(&mut write) => reason,
        }
    }

    /// Reads pongs until the connection ends.
    async fn read_pongs(
        &self,
        read: &mut (impl AsyncRead + Unpin),
        decoder: &mut FrameDecoder,
        registration: &Registration,
    ) -> DisconnectReason {
        loop {
            let frame = match read_frame(read, decoder).await {
                Ok(frame) => frame,
                Err(reason) => return reason,
            };

            let kind = frame.kind;
            match kind {
                FrameKind::Pong => {
                    let number = match decode_array(kind, &frame.body) {
                        Ok((number,)) => number,
                        Err(error) => return DisconnectReason::Malformed(error),
                    };
                    if !self.queue.handle_pong(number) {
                        return DisconnectReason::Malformed(DecodeError::OutOfPlace { kind });
                    }
                    registration.record_ping();
                }
                FrameKind::Refuse => {
                    return match Refusal::decode(&frame) {
                        Ok(refusal) => DisconnectReason::Refused(refusal),
                        Err(error) => DisconnectReason::Malformed(error),
                    };
                }
                _ => return DisconnectReason::Malformed(DecodeError::OutOfPlace { kind }),
            }
        }
    }

    /// Writes frames and pings until a write fails.
    async fn write_frames(&self, write: &mut (impl AsyncWrite + Unpin)) -> DisconnectReason {
        let mut batch = VecDeque::new();
        let mut buffer = Vec::new();
        let mut encoder = FrameEncoder::new(&self.limits);
        let mut ticks = tokio::time::interval(self.limits.ping_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            let written = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    batch.extend(self.queue.begin_writing().await);
                    if let Err(reason) = self.write_batch(write, &mut batch, &mut buffer).await {
                        return reason;
                    }
                    self.send_ping(write, &mut encoder).await
                }
                () = self.queue.ping_request.notified() => {
                    ticks.reset_immediately();
                    continue;
                }
                () = self.queue.take_frames(&mut batch) => {
                    self.write_batch(write, &mut batch, &mut buffer).await
                }
            };

            if let Err(reason) = written {
                return reason;
            }
            self.queue.end_writing();
        }
    }

    async fn send_ping(
        &self,
        write: &mut (impl AsyncWrite + Unpin),
        encoder: &mut FrameEncoder,
    ) -> Result<(), DisconnectReason> {
        match self.queue.next_ping_action() {
            PingAction::Send(number) => {
                let ping = encoder
                    .encode_body(FrameKind::Ping, &(number,), 0)
                    .map_err(std::io::Error::other)?;
                write_two_buffers(write, ping.as_bytes(), &[], self.limits.stall_timeout).await?;
                Ok(())
            }
            PingAction::Unanswered(since) if since >= self.limits.idle_timeout => {
                Err(DisconnectReason::Idle(self.limits.idle_timeout))
            }
            PingAction::Unanswered(_) => Ok(()),
        }
    }

    /// Writes all frames of `batch` with as few system calls as possible.
    async fn write_batch(
        &self,
        write: &mut (impl AsyncWrite + Unpin),
        batch: &mut VecDeque<EncodedFrame>,
        buffer: &mut Vec<u8>,
    ) -> Result<(), DisconnectReason> {
        let stall = self.limits.stall_timeout;
        let mut copied = 0;
        while let Some(frame) = batch.pop_front() {
            #[cfg(test)]
            crate::tests::panic_if_requested(crate::tests::PanicPoint::Write);

            let is_short = frame.len() <= MAX_COPIED_LEN;
            if is_short {
                buffer.extend_from_slice(frame.as_bytes());
                copied += 1;
            }

            let next = batch.front().map_or(MAX_BUFFER_LEN, EncodedFrame::len);
            let next_fits = next <= MAX_COPIED_LEN && buffer.len() + next <= MAX_BUFFER_LEN;
            // A long frame is written in the same call as the buffered short frames before it.
            let next_is_long = next > MAX_COPIED_LEN && !batch.is_empty();
            if is_short && (next_fits || next_is_long) {
                continue;
            }

            let long: &[u8] = if is_short { &[] } else { frame.as_bytes() };
            let writes = write_two_buffers(write, buffer, long, stall).await?;

            let frames = if is_short { copied } else { copied + 1 };
            self.queue
                .record_batch_stats(frames, buffer.len() + long.len(), writes);
            buffer.clear();
            copied = 0;
        }
        Ok(())
    }
}

/// Keeps the urgent link to a peer connected until this future is dropped. The peer is already connected at `address`.
pub(super) async fn keep_connected(link: Link, address: String, stop: CancellationToken) {
    let mut backoff = Backoff::new(&link.limits);
    loop {
        let closer = CloseHandle::child_of(&stop);
        let outcome = match link.connect(&address, &closer).await {
            Ok(mut connection) => {
                tracing::debug!(%address, "opened the connection for votes and heartbeats");
                let _open = link.open_queue(&connection);

                let since = Instant::now();
                let (Ok(reason) | Err(reason)) =
                    closer.run(link.send_until_closed(&mut connection)).await;
                if since.elapsed() > MIN_STABLE_DURATION {
                    backoff.reset();
                }
                ConnectionError::Lost(reason)
            }
            Err(outcome) => outcome,
        };

        // A failure of the urgent link is not reported. If the peer is gone, the main link reports that.
        tracing::debug!(
            ?outcome,
            "the connection for votes and heartbeats is closed"
        );
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// The delay before the next attempt to connect.
///
/// The delay is random, so that nodes that have lost the same peer do not connect to it at the same time. Its upper
/// limit doubles with each failure, up to [`Limits::backoff_max`].
#[derive(Debug)]
pub(crate) struct Backoff {
    min_delay: Duration,
    max_delay: Duration,
    current_limit: Duration,
}

impl Backoff {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            min_delay: limits.backoff_min,
            max_delay: limits.backoff_max.max(limits.backoff_min),
            current_limit: limits.backoff_min,
        }
    }

    /// Returns the delay before the next attempt.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let upper = self.current_limit;
        self.current_limit = upper.saturating_mul(2).min(self.max_delay);

        let nanos = u64::try_from(upper.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(random_u64() % nanos.saturating_add(1).max(1))
    }

    /// Resets the delay to its minimum. Called after a stable connection.
    pub(crate) fn reset(&mut self) {
        self.current_limit = self.min_delay;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_limit_doubles_up_to_the_maximum() {
        let limits = Limits {
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(50),
            ..Limits::default()
        };
        let mut backoff = Backoff::new(&limits);
        for upper in [20, 40, 50, 50] {
            assert!(backoff.next_delay() <= Duration::from_millis(upper));
        }
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(20));
    }
}
