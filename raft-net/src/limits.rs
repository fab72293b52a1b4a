//! All limits of this crate.
//!
//! Invariant: no limit can be disabled. Reaching a limit causes an error, or is counted or logged, as documented on
//! each field.

use std::time::Duration;

/// The maximum number of entries, forwarded proposals or answers per frame. Larger frames are not encoded or decoded.
///
/// It limits the memory that a frame with many empty items needs.
pub const ITEMS_MAX: usize = 4096;

/// The maximum number of items to preallocate memory for, because the announced length of a list may be wrong.
pub(crate) const MAX_RESERVED_ITEMS: usize = 512;

/// Payloads are copied out of frames of up to this many bytes. Payloads of longer frames share the read buffer and keep
/// it allocated. So a payload retains at most 16 times the length of its frame.
pub(crate) const MAX_COPIED_LEN: usize = 16 << 10;

/// The longest chunk of a snapshot, in bytes. [`Limits::frame_len_max`] does not apply to snapshots.
pub const SNAPSHOT_CHUNK_LEN_MAX: usize = 1 << 20;

/// The maximum frame length on a snapshot connection, in bytes. An offer with its member list is far shorter.
pub(crate) const MAX_SNAPSHOT_FRAME_LEN: usize = SNAPSHOT_CHUNK_LEN_MAX + FRAME_OVERHEAD_LEN;

/// The longest frame with one item, not counting its payload, in bytes. Each further item adds up to 32 bytes.
pub(crate) const FRAME_OVERHEAD_LEN: usize = 128;

/// The maximum frame length on an urgent connection, in bytes.
pub(crate) const MAX_URGENT_FRAME_LEN: usize = 128;

/// The limits of listeners and connections.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The longest frame, including its header, in bytes. A longer one is not encoded
    /// ([`EncodeError::TooLong`](crate::EncodeError::TooLong)). A receiver closes the connection as soon as it has read
    /// the header. The value must be the same on all nodes of a cluster.
    pub frame_len_max: usize,
    /// The longest frame of a handshake, in bytes. It limits the memory that an unknown host can use, and the list of
    /// members in a handshake ([`EncodeError::IntroductionTooLong`](crate::EncodeError::IntroductionTooLong)).
    pub handshake_frame_len_max: usize,
    /// The maximum number of frames per peer that are queued or being written. When the limit is reached,
    /// [`PeerSender::try_send`](crate::PeerSender::try_send) returns [`SendError::Full`](crate::SendError::Full).
    pub queue_frames_max: usize,
    /// The maximum total size of the frames that are queued for a peer or being written, in bytes.
    pub queue_bytes_max: usize,
    /// The maximum number of frames queued on an urgent connection. Urgent frames are shorter than 128 bytes.
    pub urgent_frames_max: usize,
    /// The timeout for the lookup of a name, and for connecting to each of its addresses.
    pub connect_timeout: Duration,
    /// The timeout for a handshake. When it expires, the accepting node refuses the connection
    /// ([`Refusal::Slow`](crate::Refusal::Slow)), and the connecting node closes it.
    pub handshake_timeout: Duration,
    /// How often the connecting node sends a ping, unless the last ping is unanswered. The handshake of a restarted
    /// peer can wait for three intervals, so `handshake_timeout` must be longer than three intervals.
    pub ping_interval: Duration,
    /// How long an accepting node waits for data, and a connecting node for the answer to a ping. Then the connection
    /// is closed ([`DisconnectReason::Idle`](crate::DisconnectReason::Idle)). It must be much longer than
    /// `ping_interval`, and long enough to transfer what the buffers of the operating system contain.
    pub idle_timeout: Duration,
    /// The connection is closed if writing makes no progress, or the other host acknowledges nothing, for this long.
    pub stall_timeout: Duration,
    /// The maximum number of concurrent handshakes. At the limit, the oldest handshake from the address with the most
    /// handshakes is closed. A flood from a peer's own address, or from many addresses, can therefore keep that peer
    /// from connecting.
    pub handshakes_max: usize,
    /// The maximum number of accepted connections. At the limit, a new connection evicts one that is still in its
    /// handshake. If all connections are established, the new one is refused.
    pub connections_max: usize,
    /// The maximum number of accepted connections from one address. If all nodes run on the same host, each of them
    /// accepts three connections from every other node.
    pub connections_per_address_max: usize,
    /// The maximum number of frames in an [`Inbound`](crate::Inbound). Further frames wait until that batch is handled.
    pub batch_frames_max: usize,
    /// The maximum encoded size of the frames in a batch, in bytes. A single frame can exceed this limit.
    pub batch_bytes_max: usize,
    /// The longest random delay before the second attempt to connect. It doubles with each further attempt.
    pub backoff_min: Duration,
    /// The maximum delay between attempts to connect.
    pub backoff_max: Duration,
    /// The largest snapshot that this node receives, in bytes. Larger ones are refused
    /// ([`WhyNotTaken::TooLarge`](crate::WhyNotTaken::TooLarge)).
    pub snapshot_bytes_max: u64,
    /// The timeout for each chunk of a snapshot, and for the answer to a snapshot offer. When it expires, the transfer
    /// is interrupted, and can be resumed later.
    pub snapshot_chunk_timeout: Duration,
    /// How long the sender of a snapshot waits until the receiver has synced and installed it. The receiver can still
    /// install it later.
    pub snapshot_finish_timeout: Duration,
    /// The maximum number of snapshots that this node receives at the same time, with at most one per peer. Further
    /// ones are refused ([`WhyNotTaken::Busy`](crate::WhyNotTaken::Busy)).
    pub snapshots_received_max: usize,
    /// The maximum number of interrupted transfers whose data is kept, with at most one per peer. At the limit, the
    /// oldest is discarded.
    pub snapshots_kept_max: usize,
    /// How long the data of an interrupted transfer is kept.
    pub snapshot_kept_timeout: Duration,
}

impl Limits {
    /// Returns the length of the longest payload that always fits a frame, in bytes.
    ///
    /// Several entries fit if the sum of their [`size_bytes`](raft_core::Entry::size_bytes) does not exceed this value.
    #[must_use]
    pub fn payload_len_max(&self) -> usize {
        self.frame_len_max.saturating_sub(FRAME_OVERHEAD_LEN)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            frame_len_max: 8 << 20,
            handshake_frame_len_max: 4 << 10,
            queue_frames_max: 16 << 10,
            queue_bytes_max: 32 << 20,
            urgent_frames_max: 256,
            connect_timeout: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(4),
            ping_interval: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(10),
            handshakes_max: 64,
            connections_max: 1024,
            connections_per_address_max: 64,
            batch_frames_max: 512,
            batch_bytes_max: 256 << 10,
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            snapshot_bytes_max: 1 << 40,
            snapshot_chunk_timeout: Duration::from_secs(30),
            snapshot_finish_timeout: Duration::from_secs(120),
            snapshots_received_max: 2,
            snapshots_kept_max: 2,
            snapshot_kept_timeout: Duration::from_secs(300),
        }
    }
}
