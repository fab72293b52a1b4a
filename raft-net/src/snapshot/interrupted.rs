//! Partly received snapshots: those that are being received, and those whose transfer was interrupted.
//!
//! Invariants:
//! - A sink receives each chunk of its offer once, in order and with the right length.
//! - [`Limits`] set how many interrupted transfers are kept, and for how long. There is at most one from each peer.
//! - Sinks are never dropped on the node's thread, because dropping a sink may delete files.
//! - After `close`, nothing is kept.

use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use raft_core::NodeId;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::wire::SnapshotFrame;
use super::{ChunkSink, NotTaken, SnapshotOffer, WhyNotTaken};
use crate::Limits;
use crate::util::lock;

/// A partly received snapshot.
pub(super) struct PartialSnapshot {
    pub(super) sink: Box<dyn ChunkSink>,
    /// The number of the next chunk.
    pub(super) next: u64,
}

impl PartialSnapshot {
    /// Writes the next chunk of `offer`, which must be in `frame`, and returns its length.
    pub(super) fn write_chunk(
        &mut self,
        offer: &SnapshotOffer,
        frame: SnapshotFrame,
    ) -> Result<u64, NotTaken> {
        let SnapshotFrame::Chunk { number, data } = frame else {
            return Err(NotTaken::new(
                WhyNotTaken::Malformed,
                "received another frame instead of a chunk",
            ));
        };

        let next = self.next;
        if number != next {
            let text = format_args!("received chunk {number} instead of chunk {next}");
            return Err(NotTaken::new(WhyNotTaken::OutOfOrder, text));
        }

        let len = data.len();
        let expected = offer.chunk_len(number);
        if len as u64 != expected {
            let text = format_args!("chunk {number} has {len} bytes instead of {expected}");
            return Err(NotTaken::new(WhyNotTaken::WrongLength, text));
        }

        self.sink
            .write(&data)
            .map_err(|error| NotTaken::new(WhyNotTaken::Failed, error))?;
        self.next += 1;
        Ok(expected)
    }
}

struct InterruptedTransfer {
    from: NodeId,
    offer: SnapshotOffer,
    received: PartialSnapshot,
    expires_at: Instant,
}

#[derive(Default)]
struct State {
    /// The interrupted transfers, oldest first.
    transfers: Vec<InterruptedTransfer>,
    is_closed: bool,
}

pub(crate) struct InterruptedTransfers {
    max_transfers: usize,
    timeout: Duration,
    state: Mutex<State>,
    transfer_added: Notify,
}

impl InterruptedTransfers {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            max_transfers: limits.snapshots_kept_max,
            timeout: limits.snapshot_kept_timeout,
            state: Mutex::default(),
            transfer_added: Notify::new(),
        }
    }

    /// Keeps an interrupted transfer. If the limit is reached, the oldest one is discarded. Call this on a transfer's
    /// own thread, because discarding may delete files.
    pub(super) fn keep(&self, from: NodeId, offer: SnapshotOffer, received: PartialSnapshot) {
        let transfer = InterruptedTransfer {
            from,
            offer,
            received,
            expires_at: Instant::now() + self.timeout,
        };

        let mut state = self.lock_state();
        if state.is_closed || self.max_transfers == 0 {
            drop(state);
            return; // This drops the transfer after the lock was released.
        }

        let oldest = if state.transfers.len() >= self.max_transfers {
            Some(state.transfers.remove(0))
        } else {
            None
        };
        state.transfers.push(transfer);
        drop(state);
        drop(oldest);

        self.transfer_added.notify_one();
    }

    /// Removes and returns the data already received for `offer`. If the peer now offers a different snapshot, the old
    /// data is discarded. Call this on the thread of a transfer.
    pub(super) fn take(&self, from: NodeId, offer: &SnapshotOffer) -> Option<PartialSnapshot> {
        let mut state = self.lock_state();
        let at = state
            .transfers
            .iter()
            .position(|transfer| transfer.from == from)?;
        let transfer = state.transfers.remove(at);
        drop(state);

        offer
            .can_resume(&transfer.offer)
            .then_some(transfer.received)
    }

    /// Discards each interrupted transfer when its timeout expires.
    pub(crate) async fn discard_expired(&self) -> Infallible {
        loop {
            let expires_at = self
                .lock_state()
                .transfers
                .first()
                .map(|transfer| transfer.expires_at);
            let Some(expires_at) = expires_at else {
                self.transfer_added.notified().await;
                continue;
            };

            sleep_until(expires_at).await;
            if let Some(expired) = self.take_expired(expires_at) {
                tracing::info!(
                    peer = %expired.from,
                    "discarded a partly received snapshot, because its transfer was not resumed"
                );
                spawn_blocking(move || drop(expired));
            }
        }
    }

    /// Removes the oldest transfer if it expires at or before `expires_at`.
    fn take_expired(&self, expires_at: Instant) -> Option<InterruptedTransfer> {
        let mut state = self.lock_state();
        let oldest = state.transfers.first()?;
        if oldest.expires_at > expires_at {
            return None;
        }
        Some(state.transfers.remove(0))
    }

    /// Discards all transfers. Transfers that are interrupted later are discarded immediately.
    pub(crate) async fn close(&self) {
        let all = {
            let mut state = self.lock_state();
            state.is_closed = true;
            std::mem::take(&mut state.transfers)
        };

        if !all.is_empty() {
            // A panic while a snapshot sink is dropped is ignored.
            let _ = spawn_blocking(move || drop(all)).await;
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}
