//! The progress of a snapshot that this node is receiving.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use raft_net::lock;

/// The latest transfer of a snapshot to this node. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SnapshotProgress(Arc<Mutex<Option<Arc<Transfer>>>>);

pub(crate) struct Transfer {
    began: Instant,
    received_bytes: AtomicU64,
    total_bytes: u64,
}

impl Transfer {
    pub(crate) fn add(&self, bytes: u64) {
        self.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl SnapshotProgress {
    /// Records a new transfer, which lasts until the result is dropped.
    pub(crate) fn begin(&self, total_bytes: u64, began: Instant) -> Arc<Transfer> {
        let transfer = Arc::new(Transfer {
            began,
            received_bytes: AtomicU64::new(0),
            total_bytes,
        });
        *lock(&self.0) = Some(Arc::clone(&transfer));
        transfer
    }

    /// Returns the received and the total bytes, as long as the transfer's sink exists.
    pub(crate) fn bytes(&self) -> Option<(u64, u64)> {
        let latest = lock(&self.0);
        let transfer = latest
            .as_ref()
            .filter(|transfer| Arc::strong_count(transfer) > 1)?;
        let received_bytes = transfer.received_bytes.load(Ordering::Relaxed);
        Some((received_bytes, transfer.total_bytes))
    }

    pub(crate) fn began(&self) -> Option<Instant> {
        lock(&self.0).as_ref().map(|transfer| transfer.began)
    }
}
