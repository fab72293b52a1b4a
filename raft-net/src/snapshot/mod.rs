//! Sending and receiving snapshots, each on its own connection (paper §7).
//!
//! ```text
//! sender (dials)                    receiver
//!    │ handshake ───────────────────── │
//!    │ SnapshotOffer ────────────────▶ │ checks the offer
//!    │ ◀───────────── SnapshotWanted   │ names the first chunk: 0, or where an earlier transfer was interrupted
//!    │ SnapshotChunk, … ─────────────▶ │ writes each chunk to disk before it reads the next one
//!    │ ◀──────────────── SnapshotDone  │ installed; or, at any time, why not
//! ```
//!
//! Invariants:
//! - Each transfer has its own thread for its file, its checksums and its socket. The node's thread only gets a message
//!   at the end.
//! - Each side has at most a few chunks in memory. If the receiver's disk is slow, the buffers of the operating system
//!   fill up, and the sender waits.
//! - Chunks arrive in order and with the length from the offer, and nothing follows the last one. Otherwise, the
//!   transfer fails, and what was received is discarded.
//! - Waiting for the other side has a timeout ([`Limits`](crate::Limits)). Waiting for the local disk has none.
//! - The sending node gets exactly one report when a transfer ends. The receiving node is notified only of complete and
//!   synced snapshots. It can be notified more than once, and the sender may not learn of the success.
//! - If the connection was interrupted, the receiver keeps what it has received for a while, and the transfer is
//!   resumed when the same node offers the same file again.

#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod interrupted;
mod rate;
mod receive;
mod send;
pub(crate) mod wire;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::Builder;
use std::{fmt, io};

use actix::Message;
use bytes::Bytes;
use raft_core::{InstallSnapshot, NodeId};
use tracing::Instrument;

use crate::limits::SNAPSHOT_CHUNK_LEN_MAX;

pub use rate::TransferRate;
pub use receive::ReceptionStats;
pub(crate) use receive::{IncomingSnapshot, IncomingTransfers};
pub use send::{SnapshotProgress, SnapshotSender, SnapshotSent, SnapshotTransfer, TransferError};

/// The offer of a snapshot to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The entries that the snapshot replaces, and the term of the leader that has offered it.
    pub message: InstallSnapshot,
    /// The id of the sender's file. A transfer is resumed only with the same file.
    pub id: u128,
    /// The length of the file, in bytes.
    pub bytes: u64,
    /// The length of each chunk except for the last one, in bytes: from 1 to
    /// [`SNAPSHOT_CHUNK_LEN_MAX`](crate::SNAPSHOT_CHUNK_LEN_MAX).
    pub chunk_bytes: u32,
}

impl SnapshotOffer {
    /// Returns the number of chunks.
    #[must_use]
    pub fn chunks(&self) -> u64 {
        self.bytes.div_ceil(u64::from(self.chunk_bytes).max(1))
    }

    /// The length of the chunk with this number.
    fn chunk_len(&self, number: u64) -> u64 {
        let chunk_bytes = u64::from(self.chunk_bytes);
        let before = number.saturating_mul(chunk_bytes);
        self.bytes.saturating_sub(before).min(chunk_bytes)
    }

    /// Checks the offer for a receiver that accepts at most `bytes_max` bytes.
    fn check(&self, bytes_max: u64) -> Result<(), NotTaken> {
        if !self.message.is_valid() {
            let text = "its message contradicts itself";
            return Err(NotTaken::new(WhyNotTaken::Unsound, text));
        }

        let chunk_bytes = self.chunk_bytes;
        let max = SNAPSHOT_CHUNK_LEN_MAX;
        if !(1..=max).contains(&(chunk_bytes as usize)) {
            let text = format_args!("its chunks have {chunk_bytes} bytes instead of 1 to {max}");
            return Err(NotTaken::new(WhyNotTaken::Unsound, text));
        }

        let bytes = self.bytes;
        if bytes > bytes_max {
            let text = format_args!("it has {bytes} bytes, but the limit is {bytes_max}");
            return Err(NotTaken::new(WhyNotTaken::TooLarge, text));
        }
        Ok(())
    }

    /// Whether both offers describe the same file with the same chunk size. The terms can differ.
    fn can_resume(&self, earlier: &Self) -> bool {
        self.id == earlier.id
            && self.bytes == earlier.bytes
            && self.chunk_bytes == earlier.chunk_bytes
            && self.message.snapshot == earlier.message.snapshot
    }
}

/// Reads the chunks of a snapshot. It is called on the thread of the transfer, and can block.
pub trait ChunkSource: Send + 'static {
    /// Returns the chunk with this number.
    ///
    /// # Errors
    /// The chunk cannot be read. This ends the transfer.
    fn chunk(&mut self, number: u64) -> Result<Bytes, String>;
}

/// Writes the chunks of a snapshot. It is called on the thread of the transfer, and can block. If it is dropped without
/// [`finish`](Self::finish), it must delete everything.
pub trait ChunkSink: Send + 'static {
    /// Writes the next chunk. Each chunk is written once, and in order.
    ///
    /// # Errors
    /// The chunk cannot be written. This ends the transfer, and the sender gets the reason.
    fn write(&mut self, chunk: &Bytes) -> Result<(), String>;

    /// Verifies and syncs the snapshot, after all chunks were written.
    ///
    /// # Errors
    /// The snapshot is damaged or cannot be synced. Then everything must be deleted, and the sender gets the reason.
    fn finish(self: Box<Self>) -> Result<(), String>;
}

/// Creates the sinks that store snapshots from other nodes.
pub trait SnapshotReceiver: Send + Sync + 'static {
    /// Creates a sink for a valid offer from `from`. It is called on the thread of the transfer, and can block. An
    /// interrupted transfer continues with the sink that it had.
    ///
    /// # Errors
    /// The snapshot cannot be received. The sender gets the reason ([`WhyNotTaken::Failed`]).
    fn begin(&self, from: NodeId, offer: &SnapshotOffer) -> Result<Box<dyn ChunkSink>, String>;
}

/// A snapshot was received, verified and synced. The node replies whether it has installed the snapshot, and the reply
/// is passed on to the sender. If the node does not install the snapshot, it must delete the file.
#[derive(Clone, Debug, Message)]
#[rtype(result = "bool")]
pub struct SnapshotArrived {
    /// The id of the node that sent the snapshot.
    pub from: NodeId,
    /// The number of times the sender has started with its data folder.
    pub starts: u64,
    /// The entries that the snapshot replaces, and the term of the leader that has offered it.
    pub message: InstallSnapshot,
}

/// Why a receiver has rejected a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}: {text}")]
pub struct NotTaken {
    /// The kind of rejection. It is encoded as a number on the wire.
    pub why: WhyNotTaken,
    /// An explanation of the reason, for log lines and error messages.
    pub text: String,
}

impl NotTaken {
    fn new(why: WhyNotTaken, text: impl fmt::Display) -> Self {
        let text = crate::refusal::sanitize_text(&text.to_string());
        Self { why, text }
    }
}

macro_rules! rejection_reasons {
    ($($(#[doc = $doc:literal])* $name:ident = $number:literal, $name_text:literal, $text:literal;)*) => {
        /// Why a receiver has rejected a snapshot. Nodes send the number, which never changes its meaning.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
        #[non_exhaustive]
        pub enum WhyNotTaken {
            $($(#[doc = $doc])* #[error($text)] $name,)*
            /// A reason that this version does not know. The field holds the number of the reason.
            #[error("rejected for the unknown reason {0}")]
            Other(u8),
        }

        impl WhyNotTaken {
            /// Returns the number of the reason.
            #[must_use]
            pub fn number(self) -> u8 {
                match self {
                    $(Self::$name => $number,)*
                    Self::Other(number) => number,
                }
            }

            /// Returns a short name for the reason with this number, for metrics.
            #[must_use]
            pub fn name_of(number: u8) -> &'static str {
                match number {
                    $($number => $name_text,)*
                    _ => "other",
                }
            }

            fn from_number(number: u8) -> Self {
                match number {
                    $($number => Self::$name,)*
                    number => Self::Other(number),
                }
            }
        }
    };
}

rejection_reasons! {
    /// The snapshot was received, but not installed: the node has the entries already, or follows another leader.
    Unwanted = 1, "unwanted", "the node does not need it";
    /// The receiver has reached its limit of concurrent snapshot transfers.
    Busy = 2, "busy", "too many snapshots are being received";
    /// The receiver could not store or install the snapshot.
    Failed = 3, "failed", "it could not be stored";
    /// The offer is invalid: a correct leader would never send it.
    Unsound = 4, "unsound", "the offer is invalid";
    /// The snapshot exceeds the receiver's limit.
    TooLarge = 5, "too_large", "it is too large";
    /// A chunk arrived out of order.
    OutOfOrder = 6, "out_of_order", "a chunk is out of order";
    /// A chunk does not have the length from the offer.
    WrongLength = 7, "wrong_length", "a chunk has the wrong length";
    /// The sender sent more data after the last chunk.
    Trailing = 8, "trailing", "unexpected data after the last chunk";
    /// The receiver got an invalid frame, or one that does not belong to a snapshot.
    Malformed = 9, "malformed", "malformed";
    /// The offer or a chunk did not arrive in time.
    Slow = 10, "slow", "the transfer is too slow";
}

/// Runs `work` on a new thread with a tokio runtime, and then calls `done` with the result, or `None` if `work` has
/// panicked. By then, everything that `work` owned was dropped. The operating system shows the first 15 bytes of
/// `name`.
///
/// A transfer takes long, reads or writes files, and computes checksums. On its own thread, it delays neither the node
/// nor its heartbeats.
///
/// # Errors
/// The thread cannot be started. Then `done` is not called.
fn spawn_transfer<F: Future>(
    name: String,
    work: impl FnOnce() -> F + Send + 'static,
    done: impl FnOnce(Option<io::Result<F::Output>>) + Send + 'static,
) -> io::Result<()> {
    let span = tracing::Span::current();
    Builder::new().name(name).spawn(move || {
        let result = catch_unwind(AssertUnwindSafe(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            Ok(runtime.block_on(async { work().instrument(span).await }))
        }));
        done(result.ok());
    })?;
    Ok(())
}
