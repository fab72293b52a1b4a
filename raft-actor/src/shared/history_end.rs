//! Where the history ends for this process: the first read index that the node obtains after its start.
//!
//! A node that has just started applies old commands again, and then those that it has missed. Neither its applied index
//! nor the end of its log tells them from new commands. So a subscription [from now](crate::Subscribe::from_now) begins
//! after this index, and waits for it if necessary.
//!
//! Invariants:
//! - The index is set once, and the node is not ready before.
//! - While a subscription waits for the index, the node sends no proposal. So the subscription covers all later ones.
//! - Every linearizable read reflects the index. So the subscription covers every change after a later read.

use std::sync::atomic::{AtomicBool, Ordering};

use raft_core::LogIndex;
use tokio::sync::watch;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct HistoryEnd {
    index: watch::Sender<Option<LogIndex>>,
    /// Only the node's thread uses this flag.
    has_waiting_subscription: AtomicBool,
}

impl HistoryEnd {
    pub(crate) fn get(&self) -> Option<LogIndex> {
        *self.index.borrow()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<LogIndex>> {
        self.index.subscribe()
    }

    /// Records a read index. Returns the index that its reads must reflect.
    pub(crate) fn record_read_index(&self, read_index: LogIndex) -> LogIndex {
        // Answers from different leaders can overtake each other.
        if let Some(end) = self.get() {
            return read_index.max(end);
        }

        self.index.send_replace(Some(read_index));
        self.has_waiting_subscription
            .store(false, Ordering::Relaxed);
        read_index
    }

    /// Records that a subscription begins now.
    pub(crate) fn hold_proposals_until_known(&self) {
        self.has_waiting_subscription
            .store(self.get().is_none(), Ordering::Relaxed);
    }

    pub(crate) fn holds_proposals(&self) -> bool {
        self.has_waiting_subscription.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_read_reflects_less_than_the_first_read_index() {
        let end = HistoryEnd::default();
        let reflected = [5, 3, 8].map(|index| end.record_read_index(LogIndex(index)).0);
        assert_eq!(reflected, [5, 5, 8]);
        assert_eq!(end.get(), Some(LogIndex(5)));
    }
}
