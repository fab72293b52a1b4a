//! Lets a subscriber cancel its subscription, and lets the node report how far the subscriber is and why the
//! subscription has ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft_core::LogIndex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::SubscriptionEnd;

/// The maximum number of callers that wait until one subscriber has caught up.
const MAX_WAITERS: usize = 10_000;

/// Cancels a subscription, and reports how it has ended. Shared by the subscription's task and the application.
#[derive(Clone, Debug)]
pub(crate) struct SubscriptionControl {
    pub(crate) cancellation: CancellationToken,
    end_reason: Arc<watch::Sender<Option<SubscriptionEnd>>>,
    /// The last entry that the subscriber has handled.
    handled: watch::Sender<LogIndex>,
    /// Notified when a caller begins to wait for `handled`.
    pub(crate) new_waiter: Arc<Notify>,
    has_actor: Arc<AtomicBool>,
    /// The last entry that the reader of a stream has confirmed, or 0. The node reads it periodically, and at the end.
    confirmed: Arc<AtomicU64>,
    /// The entry of the last event that the reader of a stream with a cursor has received, or 0.
    received: Arc<AtomicU64>,
}

impl SubscriptionControl {
    pub(crate) fn new() -> Self {
        Self {
            cancellation: CancellationToken::new(),
            end_reason: Arc::new(watch::Sender::new(None)),
            handled: watch::Sender::new(LogIndex::ZERO),
            new_waiter: Arc::default(),
            has_actor: Arc::new(AtomicBool::new(true)),
            confirmed: Arc::default(),
            received: Arc::default(),
        }
    }

    /// Whether an actor of the application receives the events, either as messages or from a stream.
    pub(crate) fn has_actor(&self) -> bool {
        self.has_actor.load(Ordering::Acquire)
    }

    pub(crate) fn set_has_actor(&self, has_actor: bool) {
        self.has_actor.store(has_actor, Ordering::Release);
    }

    /// Waits until the subscriber has handled the entry `last`, or the subscription has ended.
    pub(crate) async fn wait_until_handled(&self, last: LogIndex) {
        let mut handled = self.handled.subscribe();
        self.new_waiter.notify_one();
        tokio::select! {
            _ = handled.wait_for(|handled| *handled >= last) => {}
            _ = self.wait_for_end() => {}
        }
    }

    pub(crate) fn set_handled(&self, through: LogIndex) {
        // Notifying has a cost even without receivers. A later receiver reads the value before it waits.
        self.handled.send_if_modified(|handled| {
            *handled = through;
            self.handled.receiver_count() > 0
        });
    }

    /// Returns `None` if [`MAX_WAITERS`] callers are already waiting.
    pub(crate) fn watch_handled(&self) -> Option<watch::Receiver<LogIndex>> {
        self.new_waiter.notify_one();
        (self.handled.receiver_count() < MAX_WAITERS).then(|| self.handled.subscribe())
    }

    pub(crate) fn cancel(&self) {
        self.cancellation.cancel();
    }

    /// Records that the reader of a stream has handled the entries up to `handled`, which may be in the middle of a batch.
    pub(crate) fn confirm(&self, handled: LogIndex) {
        self.confirmed.store(handled.0, Ordering::Release);
    }

    pub(crate) fn confirmed(&self) -> LogIndex {
        LogIndex(self.confirmed.load(Ordering::Acquire))
    }

    pub(crate) fn set_received(&self, index: LogIndex) {
        self.received.store(index.0, Ordering::Relaxed);
    }

    pub(crate) fn received(&self) -> LogIndex {
        LogIndex(self.received.load(Ordering::Relaxed))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.end_reason.borrow().is_some()
    }

    pub(crate) async fn wait_for_end(&self) -> SubscriptionEnd {
        let mut receiver = self.end_reason.subscribe();
        match receiver.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(end)) => *end,
            _ => SubscriptionEnd::NodeEnded,
        }
    }

    pub(crate) fn set_end_reason(&self, end: SubscriptionEnd) {
        self.end_reason.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            *current = Some(end);
            true
        });
    }
}
