//! The connection to a peer.

use raft_net::{Frame, FrameEncoder, PeerSender, PeerStats, SendError};

/// A connection to a peer; see [`Ports::Link`](crate::group::view::ports::Ports::Link).
pub(crate) trait Link: Clone {
    /// The address at which the peer is connected, or was dialled last. Empty before the first attempt.
    fn address(&self) -> String;
    fn stats(&self) -> PeerStats;
    /// Measures the round trip now, instead of with the next regular ping.
    fn ping(&self) {}
}

/// How soon a frame is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The frame is sent during this call, unless other frames are queued.
    Immediate,
    /// The frame is batched with the frames that follow shortly after it.
    Batched,
}

/// Why a frame was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendFailure {
    /// There is no connection.
    NotConnected,
    /// The queue of the connection is full.
    QueueFull,
    /// The frame exceeds the length limit.
    TooLarge,
}

impl Link for PeerSender {
    fn address(&self) -> String {
        PeerSender::address(self)
    }

    fn stats(&self) -> PeerStats {
        PeerSender::stats(self)
    }

    fn ping(&self) {
        PeerSender::ping(self);
    }
}

/// Encodes a frame and puts it into the queue of a connection.
pub(crate) fn send_frame(
    encoder: &mut FrameEncoder,
    to: &PeerSender,
    frame: Frame,
    urgency: Urgency,
) -> Result<(), SendFailure> {
    let frame = encoder.encode_for(to, frame).map_err(|error| {
        tracing::error!(peer = %to.peer(), "cannot encode a message: {error}");
        SendFailure::TooLarge
    })?;

    let sent = match urgency {
        Urgency::Immediate => to.try_send_now(frame),
        Urgency::Batched => to.try_send(frame),
    };
    // The connection counts dropped frames itself.
    sent.map_err(|error| match error {
        SendError::TooLarge { .. } => SendFailure::TooLarge,
        SendError::Full { .. } => SendFailure::QueueFull,
        _ => SendFailure::NotConnected,
    })
}
