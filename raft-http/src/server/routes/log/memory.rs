//! Limits the memory of all readers of the log together. Any reader may stall, and a command can have megabytes.
//!
//! Invariants:
//! - Only a few reads run at a time, and those of live readers do not wait for those of readers that are behind.
//! - A chunk that is longer than one piece counts towards [`MAX_HELD_BYTES`] until it is sent. A connection receives
//!   copies of single pieces, so it keeps no chunk alive.
//! - Short commands never wait for memory. While a long one does, stalled readers lose their chunks and responses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc};
use tokio::time::timeout;

const MAX_HELD_BYTES: usize = 32 << 20;
const PIECE_BYTES: usize = 16 << 10;
/// The size of a read. The entry that reaches it is still included.
const READ_BYTES: usize = 256 << 10;
/// The size of a read while half of [`MAX_HELD_BYTES`] is in use. Its chunk usually fits into one piece.
const SMALL_READ_BYTES: usize = 3 << 10;
/// The maximum number of running reads of live readers, and of other readers.
const MAX_READS: usize = 4;
/// A reader counts as stalled if it accepts no piece for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// What the readers of one server share.
pub(super) struct Memory {
    budget: Arc<Semaphore>,
    live_reads: Semaphore,
    other_reads: Semaphore,
}

/// Memory for one chunk.
pub(super) type Reservation = OwnedSemaphorePermit;

/// A page, or complete events.
pub(super) struct Chunk {
    bytes: Bytes,
    permit: Option<Reservation>,
}

impl Chunk {
    /// Creates a chunk that does not count towards the limit.
    pub(super) fn short(bytes: impl Into<Bytes>) -> Self {
        Self {
            bytes: bytes.into(),
            permit: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }
}

impl Memory {
    pub(super) fn new() -> Self {
        Self {
            budget: Arc::new(Semaphore::new(MAX_HELD_BYTES)),
            live_reads: Semaphore::new(MAX_READS),
            other_reads: Semaphore::new(MAX_READS),
        }
    }

    /// Waits until another read may run, and returns its size. Keep the permit until the entries are encoded.
    pub(super) async fn begin_read(&self, is_live: bool) -> (Option<SemaphorePermit<'_>>, usize) {
        let reads = if is_live {
            &self.live_reads
        } else {
            &self.other_reads
        };
        let turn = reads.acquire().await.ok();

        let has_room = self.budget.available_permits() > MAX_HELD_BYTES / 2;
        let max_bytes = if has_room {
            READ_BYTES
        } else {
            SMALL_READ_BYTES
        };
        (turn, max_bytes)
    }

    /// Waits until there is room for a chunk of `size` bytes.
    pub(super) async fn reserve(&self, size: u32) -> Option<Reservation> {
        Arc::clone(&self.budget).acquire_many_owned(size).await.ok()
    }

    /// Counts `bytes` towards the limit. If there is no room, they are dropped, and the error is the size to reserve.
    pub(super) fn hold(
        &self,
        mut bytes: Vec<u8>,
        reserved: Option<Reservation>,
    ) -> Result<Chunk, u32> {
        if bytes.len() <= PIECE_BYTES {
            return Ok(Chunk::short(bytes));
        }

        let size = bytes.len().min(MAX_HELD_BYTES) as u32;
        let permit = match reserved.filter(|permit| permit.num_permits() >= size as usize) {
            Some(permit) => permit,
            None => Arc::clone(&self.budget)
                .try_acquire_many_owned(size)
                .map_err(|_| size)?,
        };

        bytes.shrink_to_fit();
        Ok(Chunk {
            bytes: bytes.into(),
            permit: Some(permit),
        })
    }
}

/// The sender of a response's body. Its methods return `None` if the response cannot continue.
pub(super) struct Output(mpsc::Sender<Bytes>);

impl Output {
    pub(super) fn new() -> (Self, impl Stream<Item = Bytes>) {
        let (sender, mut pieces) = mpsc::channel(1);
        (
            Self(sender),
            stream::poll_fn(move |cx| pieces.poll_recv(cx)),
        )
    }

    /// Waits until the connection has taken the last piece.
    pub(super) async fn wait_for_room(&self) -> Option<()> {
        self.0.reserve().await.ok().map(drop)
    }

    pub(super) async fn closed(&self) {
        self.0.closed().await;
    }

    /// Sends `chunk`. If this fails, the client sees a page that is too short or an incomplete event, and discards it.
    pub(super) async fn send(&self, chunk: Chunk) -> Option<()> {
        // A semaphore gives free permits to its first waiter, so none are available while a reader waits.
        let is_wanted = |permit: &Reservation| permit.semaphore().available_permits() == 0;
        for piece in chunk.bytes.chunks(PIECE_BYTES) {
            let room = loop {
                match timeout(STALL_TIMEOUT, self.0.reserve()).await {
                    Ok(room) => break room.ok()?,
                    Err(_) if chunk.permit.as_ref().is_some_and(is_wanted) => return None,
                    Err(_) => {}
                }
            };
            room.send(Bytes::copy_from_slice(piece));
        }
        Some(())
    }
}
