//! The handle with which a node sends frames to a peer.

use std::sync::Arc;

use raft_core::NodeId;
use tokio_util::sync::CancellationToken;

use super::queue::Queue;
use crate::{Outgoing, PeerStats};

/// Why a frame was not sent. It was dropped and counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// There is no connection to the peer.
    #[error("node {peer} is not connected")]
    NotConnected {
        /// The id of the peer.
        peer: NodeId,
    },
    /// The queue is full.
    #[error("the queue to node {peer} is full: {frames} frames, {bytes} bytes")]
    Full {
        /// The id of the peer.
        peer: NodeId,
        /// The number of frames in the queue.
        frames: usize,
        /// The total size of the frames in the queue, in bytes.
        bytes: usize,
    },
    /// The frame exceeds the maximum frame length, or the byte limit of the whole queue.
    #[error("a frame of {len} bytes is too long for the queue to node {peer}: the limit is {max}")]
    TooLarge {
        /// The id of the peer.
        peer: NodeId,
        /// The length of the frame, in bytes.
        len: usize,
        /// The maximum allowed length of the frame, in bytes.
        max: usize,
    },
}

/// Sends frames to a peer. Clones share the connections, which are closed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct PeerSender(Arc<PeerQueues>);

#[derive(Debug)]
struct PeerQueues {
    main: Arc<Queue>,
    urgent: Arc<Queue>,
    stop_token: CancellationToken,
    ended_token: CancellationToken,
}

impl Drop for PeerQueues {
    fn drop(&mut self) {
        self.stop_token.cancel();
    }
}

impl PeerSender {
    /// Creates a sender. Cancelling `stop` closes the connections, and `ended` is cancelled when they have closed.
    pub(super) fn new(
        main: Arc<Queue>,
        urgent: Arc<Queue>,
        stop: CancellationToken,
        ended: CancellationToken,
    ) -> Self {
        Self(Arc::new(PeerQueues {
            main,
            urgent,
            stop_token: stop,
            ended_token: ended,
        }))
    }

    /// The id of the peer.
    #[must_use]
    pub fn peer(&self) -> NodeId {
        self.0.main.peer()
    }

    /// The address of the current or the last attempt to connect, or an empty string before the first one.
    #[must_use]
    pub fn address(&self) -> String {
        self.0.main.address()
    }

    /// Adds `frame` to the peer's queue. [Urgent](crate::FrameKind::is_urgent) frames use the urgent connection, if it
    /// exists and the peer responds on it. Frames on the same connection keep their order. Delivery is not confirmed.
    ///
    /// For a peer in the same process, the frame must come from [`encode_for`](crate::FrameEncoder::encode_for). For a
    /// peer that runs an older version, the frame must be of a kind that the peer knows. Otherwise, the frame is
    /// dropped as if there were no connection.
    ///
    /// # Errors
    /// The frame was dropped.
    pub fn try_send(&self, frame: impl Into<Outgoing>) -> Result<(), SendError> {
        self.send(frame.into(), false)
    }

    /// Like [`try_send`](Self::try_send), but writes the frame to the socket on this thread if no other frame is
    /// waiting. This never blocks. Call it from another thread to avoid waking up the connection's thread. With TLS,
    /// this is the same as [`try_send`](Self::try_send).
    ///
    /// Frames that follow each other closely are better sent with [`try_send`](Self::try_send), which writes them
    /// together.
    ///
    /// # Errors
    /// The frame was dropped.
    pub fn try_send_now(&self, frame: impl Into<Outgoing>) -> Result<(), SendError> {
        self.send(frame.into(), true)
    }

    fn send(&self, frame: Outgoing, write_directly: bool) -> Result<(), SendError> {
        let PeerQueues { main, urgent, .. } = &*self.0;
        if frame.kind.is_urgent() {
            let state = urgent.lock_state();
            if urgent.is_responsive(&state) {
                return urgent.send(state, frame, write_directly);
            }
        }

        main.send(main.lock_state(), frame, write_directly)
    }

    /// Whether the peer is in this process, so that its frames are not encoded.
    pub(crate) fn is_in_process(&self) -> bool {
        self.0.main.is_in_process()
    }

    /// Whether the main connection exists.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.0.main.stats().connected
    }

    /// Returns the statistics of the connections.
    #[must_use]
    pub fn stats(&self) -> PeerStats {
        let main = self.0.main.stats();
        let urgent = self.0.urgent.stats();

        PeerStats {
            urgent_connected: urgent.connected,
            queued_frames: main.queued_frames + urgent.queued_frames,
            queued_bytes: main.queued_bytes + urgent.queued_bytes,
            queued_frames_max: main.queued_frames_max.max(urgent.queued_frames_max),
            queued_bytes_max: main.queued_bytes_max.max(urgent.queued_bytes_max),
            frames: main.frames + urgent.frames,
            bytes: main.bytes + urgent.bytes,
            writes: main.writes + urgent.writes,
            urgent_frames: urgent.frames,
            round_trip: urgent.round_trip.or(main.round_trip),
            urgent_connects: urgent.connects,
            dropped_full: main.dropped_full + urgent.dropped_full,
            dropped_not_connected: main.dropped_not_connected + urgent.dropped_not_connected,
            dropped_too_large: main.dropped_too_large + urgent.dropped_too_large,
            dropped_lost: main.dropped_lost + urgent.dropped_lost,
            ..main
        }
    }

    /// Measures the [round trip](PeerStats::round_trip) on the urgent connection now, unless a ping is unanswered.
    pub fn ping(&self) {
        self.0.urgent.ping_request.notify_one();
    }

    /// Returns the number of pings sent on the main or the urgent connection, whichever number is lower.
    #[cfg(test)]
    pub(crate) fn ping_count(&self) -> u64 {
        self.0.main.ping_count().min(self.0.urgent.ping_count())
    }

    #[cfg(test)]
    pub(crate) fn urgent_ping_count(&self) -> u64 {
        self.0.urgent.ping_count()
    }

    /// Closes the connections and stops reconnecting. No event follows.
    pub fn stop(&self) {
        self.0.stop_token.cancel();
    }

    /// Waits until the connections have ended after [`stop`](Self::stop).
    pub async fn stopped(&self) {
        self.0.ended_token.cancelled().await;
    }
}
