//! The answers to merged queries that wait for their client.
//!
//! The backlog counts an answer until the body of the response returns it. It cannot wait until the answer is dropped,
//! because a program's own server may collect the whole body first.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::Notify;

/// The limit of a backlog, so that a slow client leaves memory for the others. A larger answer fits if it is alone.
const MAX_BYTES: usize = 8 << 20;
/// From this size on, no further query starts. The rest of the limit is for the queries that are still running.
const FULL_BYTES: usize = MAX_BYTES / 2;

/// The size of one response's waiting answers.
#[derive(Default)]
pub(crate) struct Backlog {
    bytes: AtomicUsize,
    has_shrunk: Notify,
}

impl Backlog {
    /// Counts an answer of this size, unless it does not fit.
    pub(crate) fn try_add(&self, bytes: usize) -> bool {
        let add = |waiting| fits(waiting, bytes).then_some(waiting + bytes);
        self.bytes.try_update(SeqCst, SeqCst, add).is_ok()
    }

    pub(crate) fn remove(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, SeqCst);
        self.has_shrunk.notify_one();
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.load(SeqCst) >= FULL_BYTES
    }

    /// Waits until the backlog is not full, and an answer of this size fits. Only the task of the request calls this.
    pub(crate) async fn wait_for_room(&self, bytes: usize) {
        while self.is_full() || !fits(self.bytes.load(SeqCst), bytes) {
            self.has_shrunk.notified().await;
        }
    }
}

fn fits(waiting: usize, bytes: usize) -> bool {
    waiting == 0 || waiting + bytes <= MAX_BYTES
}
