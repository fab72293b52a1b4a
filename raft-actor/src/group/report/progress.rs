//! Counts the bytes of a snapshot that this node is receiving, for reports.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::{ChunkSink, SnapshotOffer, SnapshotReceiver, lock};

/// The latest transfer of a snapshot to this node. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SnapshotProgress(Arc<Mutex<Option<Arc<Transfer>>>>);

struct Transfer {
    began: Instant,
    received_bytes: AtomicU64,
    total_bytes: u64,
}

impl SnapshotProgress {
    /// Returns the received and the total bytes, as long as the transfer's sink exists.
    pub(super) fn bytes(&self) -> Option<(u64, u64)> {
        let latest = lock(&self.0);
        let it = latest.as_ref().filter(|it| Arc::strong_count(it) > 1)?;
        Some((it.received_bytes.load(Ordering::Relaxed), it.total_bytes))
    }

    pub(super) fn began(&self) -> Option<Instant> {
        lock(&self.0).as_ref().map(|transfer| transfer.began)
    }
}

/// Passes snapshots on to a receiver, and records their progress.
pub(crate) struct CountingReceiver(
    pub(crate) Arc<dyn SnapshotReceiver>,
    pub(crate) SnapshotProgress,
);

impl SnapshotReceiver for CountingReceiver {
    fn begin(&self, from: NodeId, offer: &SnapshotOffer) -> Result<Box<dyn ChunkSink>, String> {
        let Self(receiver, SnapshotProgress(latest)) = self;
        let sink = receiver.begin(from, offer)?;
        let transfer = Arc::new(Transfer {
            began: Instant::now(),
            received_bytes: AtomicU64::new(0),
            total_bytes: offer.bytes,
        });
        *lock(latest) = Some(Arc::clone(&transfer));
        Ok(Box::new(CountingSink(sink, transfer)))
    }
}

struct CountingSink(Box<dyn ChunkSink>, Arc<Transfer>);

impl ChunkSink for CountingSink {
    fn write(&mut self, chunk: &Bytes) -> Result<(), String> {
        let Self(sink, transfer) = self;
        let bytes = chunk.len() as u64;
        transfer.received_bytes.fetch_add(bytes, Ordering::Relaxed);
        sink.write(chunk)
    }

    fn finish(self: Box<Self>) -> Result<(), String> {
        self.0.finish()
    }
}
