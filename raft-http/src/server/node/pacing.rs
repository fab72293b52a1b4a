//! Lets the commands of concurrent requests reach the node together.
//!
//! Reading a request takes longer than the node needs to accept it. Without this, the node would sync and replicate a
//! few commands at a time, and spend more time on that than the server does on HTTP.
//!
//! Invariant: a command waits only while the server is busy with further requests, and never for a timer.

use std::mem::DropGuard;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::Notify;

/// The most commands that the first one waits for.
const MAX_GROUP: usize = 256;

#[derive(Default)]
pub(crate) struct Pacing {
    waiting: AtomicUsize,
    /// Counts the commands that have arrived or were answered. While it changes, the server is busy.
    activity: AtomicUsize,
    released: Notify,
}

impl Pacing {
    /// Runs `propose` when the server has no other commands to read or to answer.
    pub(crate) async fn run<T>(&self, propose: impl Future<Output = T>) -> T {
        self.activity.fetch_add(1, SeqCst);
        self.wait().await;
        let outcome = propose.await;
        self.activity.fetch_add(1, SeqCst);
        outcome
    }

    async fn wait(&self) {
        // This comes first, so that a release after the count is not missed.
        let released = self.released.notified();
        if self.waiting.fetch_add(1, SeqCst) > 0 {
            released.await;
            return;
        }

        // The group must also be released if its first request is dropped.
        let _release = DropGuard::new(self, |pacing| {
            pacing.waiting.store(0, SeqCst);
            pacing.released.notify_waiters();
        });

        for _ in 0..MAX_GROUP {
            let before = self.activity.load(SeqCst);
            tokio::task::yield_now().await;
            if self.activity.load(SeqCst) == before || self.waiting.load(SeqCst) >= MAX_GROUP {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn commands_wait_for_the_first_one_even_if_it_is_dropped() {
        let pacing = Pacing::default();
        assert_eq!(pacing.run(async { 7 }).await, 7);

        let mut first = Box::pin(pacing.run(async {}));
        let mut second = Box::pin(pacing.run(async {}));
        assert_eq!(first.as_mut().now_or_never(), None);
        assert_eq!(second.as_mut().now_or_never(), None);
        assert_eq!(first.as_mut().now_or_never(), None);

        drop(first);
        assert_eq!(second.now_or_never(), Some(()));
    }
}
