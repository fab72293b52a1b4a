//! Statistics about the connections to a peer.

use std::time::Duration;

/// Statistics about the connections to another node, since this node was started.
///
/// There are two connections to each node, if possible: an urgent one for votes and heartbeats, and a main one for
/// everything else. A frame is one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct PeerStats {
    /// Whether the main connection exists.
    pub connected: bool,
    /// Whether the urgent connection exists. If not, votes and heartbeats use the main one.
    pub urgent_connected: bool,
    /// The number of frames that wait to be sent or are being sent, on both connections.
    pub queued_frames: usize,
    /// The total size of the queued frames, in bytes.
    pub queued_bytes: usize,
    /// The highest number of frames that have waited on one connection.
    pub queued_frames_max: usize,
    /// The highest number of bytes that have waited on one connection.
    pub queued_bytes_max: usize,
    /// The number of frames sent. Pings are not counted, here and in the following fields.
    pub frames: u64,
    /// The number of bytes sent.
    pub bytes: u64,
    /// The number of write calls to the operating system.
    pub writes: u64,
    /// The number of frames sent on the urgent connection.
    pub urgent_frames: u64,
    /// The round trip time, or `None` before the first measurement. It is measured on the urgent connection if there is
    /// one, because no long frames delay a ping there.
    pub round_trip: Option<RoundTrip>,
    /// The number of attempts to connect, including failed ones.
    pub dials: u64,
    /// The number of successful attempts to connect. All but the first are reconnects.
    pub connects: u64,
    /// How often the urgent connection was established.
    pub urgent_connects: u64,
    /// The number of attempts to connect that one of the two nodes refused.
    pub refusals: u64,
    /// The number of frames that were dropped because the queue was full.
    pub dropped_full: u64,
    /// The number of frames that were dropped because there was no connection.
    pub dropped_not_connected: u64,
    /// The number of frames that were dropped because they were too large.
    pub dropped_too_large: u64,
    /// The number of frames that were waiting when the connection was lost. Frames that were already sent may be lost,
    /// too.
    pub dropped_lost: u64,
}

/// The time that another node takes to answer a ping, on the current connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct RoundTrip {
    /// The time for the last answered ping. If the current ping has been waiting for longer, the time since it was
    /// sent.
    pub last: Duration,
    /// An exponential moving average, in which each new measurement has a weight of 1/8.
    pub smoothed: Duration,
}

impl RoundTrip {
    /// Returns the round trip times `before`, updated with a new measurement.
    pub(super) fn with_sample(before: Option<Self>, took: Duration) -> Self {
        let smoothed = before.map_or(took, |before| (before.smoothed * 7 + took) / 8);
        Self {
            last: took,
            smoothed,
        }
    }
}
