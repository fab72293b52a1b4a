//! The answers to merged queries that wait for their client.
//!
//! The backlog counts an answer until the body of the response returns it. It cannot wait until the answer is dropped,
//! because a program's own server may collect the whole body first.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::Notify;

/// From this size on, the backlog is full, so that a slow client leaves memory for the others.
const MAX_BYTES: usize = 8 << 20;

/// The size of one response's waiting answers.
#[derive(Default)]
pub(in crate::server) struct Backlog {
    bytes: AtomicUsize,
    has_room: Notify,
}

impl Backlog {
    pub(super) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, SeqCst);
    }

    pub(super) fn remove(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, SeqCst);
        if before >= MAX_BYTES && before - bytes < MAX_BYTES {
            self.has_room.notify_one();
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.load(SeqCst) >= MAX_BYTES
    }

    /// Waits until the backlog is not full. Only the task of the request calls this.
    pub(super) async fn wait_for_room(&self) {
        while self.is_full() {
            self.has_room.notified().await;
        }
    }
}
