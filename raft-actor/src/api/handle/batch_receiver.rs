//! The application's end of a subscription that is read as a stream, through [`Updates`](crate::Updates).
//!
//! An actor receives the batches of the subscription and forwards them to the stream. A batch counts as handled when
//! the application asks for the first event after that batch, so the application controls the rate of delivery.
//!
//! Invariants:
//! - At most one batch is in transit between the subscription and the application.
//! - A batch that is dropped before the application asks for more does not count as handled. Only `confirm_received`
//!   can move a cursor into a batch, and never between the events of one entry. `close` cannot, because asking for an
//!   event does not show that the earlier ones are handled: an adapter of the stream may read ahead.
//! - The stream ends with a reason when the subscription or the system ends.

use std::future::{Future, pending};
use std::iter::{Peekable, empty};
use std::pin::Pin;
use std::task::{Context as Polling, Poll, ready};

use actix::prelude::*;
use raft_core::LogIndex;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::DropGuard;

use super::Raft;
use crate::delivery::SaveCursors;
use crate::message::Position;
use crate::message::update::BatchIter;
use crate::{Subscribe, SubscribeError, Subscription, SubscriptionEnd, Update, UpdateBatch};

/// The application's end of a subscription. See the [module](self).
pub(super) struct BatchReceiver {
    pub(super) subscription: Subscription,
    _cancel_on_drop: DropGuard,
    batches: mpsc::Receiver<Batch>,
    current_batch: Option<Batch>,
    /// The entry of the last event that the application has received. The first event of a batch is returned at once, so
    /// this is in the current batch, if there is one.
    last_received: LogIndex,
    /// The entry of the last event that counts as handled. The node learns of it only a moment later.
    handled: LogIndex,
    has_cursor: bool,
    /// This sender is dropped to signal that the application has asked for the first event. A node with many
    /// subscriptions reads no entries for this subscription until then.
    first_request_signal: Option<oneshot::Sender<()>>,
    end_reason_future: Option<Pin<Box<dyn Future<Output = SubscriptionEnd> + Send + Sync>>>,
    end_reason: Option<SubscriptionEnd>,
    /// Whether the stream has already returned the error that ends it.
    has_returned_end: bool,
    raft: Raft,
}

/// A batch of events that the application has not finished reading.
struct Batch {
    events: Peekable<BatchIter>,
    /// Signalled when the application asks for the first event after this batch. If this sender is dropped instead, the
    /// events do not count as handled.
    handled: oneshot::Sender<()>,
}

impl BatchReceiver {
    /// Starts a relay, and subscribes it.
    pub(super) async fn subscribe(raft: &Raft, from: Position) -> Result<Self, SubscribeError> {
        let (sender, batches) = mpsc::channel(1);
        let relay = BatchRelay::start_in_arbiter(&raft.system.arbiter, |_| BatchRelay(sender));

        let mut subscribe = Subscribe::updates(from, relay.recipient());
        let has_cursor = matches!(subscribe.start, Position::Cursor(_));
        let (first_request, requested) = oneshot::channel();
        subscribe.first_poll_signal = Some(requested);
        subscribe.control.set_has_actor(false);
        // A thread remembers its system after the end, but the code that continues there is no longer part of it.
        subscribe.system = subscribe.system.filter(|system| system.arbiter().alive());

        // The guard exists before the answer, because the caller may stop waiting after the subscription has started.
        let cancel_on_drop = subscribe.control.cancellation.clone().drop_guard();
        let subscription = raft.request(subscribe, SubscribeError::NodeEnded).await?;

        Ok(Self {
            subscription,
            _cancel_on_drop: cancel_on_drop,
            batches,
            current_batch: None,
            last_received: LogIndex::ZERO,
            handled: LogIndex::ZERO,
            has_cursor,
            first_request_signal: Some(first_request),
            end_reason_future: None,
            end_reason: None,
            has_returned_end: false,
            raft: raft.clone(),
        })
    }

    /// Whether the application has received events that a cursor would repeat.
    pub(super) fn has_unconfirmed_events(&self) -> bool {
        self.has_cursor && self.current_batch.is_some()
    }

    /// Records that the application has handled all events that it has received.
    pub(super) fn confirm_received(&mut self) {
        if let Some(batch) = &mut self.current_batch {
            // A timer and a command can share an entry, which counts only if both were received.
            let last = self.last_received;
            let is_incomplete = batch.events.peek().is_some_and(|next| next.index() == last);
            self.handled = if is_incomplete { last.prev() } else { last };
        }
        self.subscription.ending.confirm(self.handled);
    }

    /// Ends the subscription, and waits until its cursor is free and saved.
    pub(super) async fn close(self) {
        self.subscription.ending.confirm(self.handled);
        self.subscription.cancel();
        self.subscription.ended().await;

        if self.has_cursor {
            let _ = self.raft.addr().send(SaveCursors).await;
        }
    }

    pub(super) async fn finish(mut self) {
        self.confirm_received();
        self.close().await;
    }

    /// Drops the current batch if the subscription has ended, because its events can no longer move the cursor. Returns
    /// whether it has ended.
    pub(super) fn drop_batch_if_ended(&mut self) -> bool {
        let has_ended = self.subscription.ending.has_ended();
        if has_ended {
            self.current_batch = None;
        }
        has_ended
    }

    pub(super) fn end_with(&mut self, end: SubscriptionEnd) {
        self.subscription.cancel();
        self.current_batch = None;
        self.end_reason = Some(end);
    }

    /// Like `poll_recv`, but returns `None` after the first error.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Polling<'_>,
    ) -> Poll<Option<Result<Update, SubscriptionEnd>>> {
        if self.has_returned_end {
            return Poll::Ready(None);
        }

        // An actor polls its streams until it stops, so a shutdown can wait for it. A caller of `recv` may never ask
        // for another event.
        self.subscription
            .ending
            .set_has_actor(System::is_registered());

        let next = ready!(self.poll_recv(cx));
        self.has_returned_end = next.is_err();
        Poll::Ready(Some(next))
    }

    pub(super) fn poll_recv(
        &mut self,
        cx: &mut Polling<'_>,
    ) -> Poll<Result<Update, SubscriptionEnd>> {
        if let Some(end) = self.end_reason {
            return Poll::Ready(Err(end));
        }

        self.first_request_signal = None;
        loop {
            if let Some(event) = self.next_in_batch() {
                return Poll::Ready(Ok(event));
            }

            if let Some(batch) = ready!(self.batches.poll_recv(cx)) {
                self.current_batch = Some(batch);
                continue;
            }

            let end = ready!(self.poll_end_reason(cx));
            self.end_reason = Some(end);
            return Poll::Ready(Err(end));
        }
    }

    /// Returns the next event of the current batch. If there is none, the application has handled that batch.
    fn next_in_batch(&mut self) -> Option<Update> {
        let batch = self.current_batch.as_mut()?;
        let Some(event) = batch.events.next() else {
            self.handled = self.last_received;
            let _ = self.current_batch.take()?.handled.send(());
            return None;
        };
        self.last_received = event.index();
        if self.has_cursor {
            self.subscription.ending.set_received(self.last_received);
        }

        // Free the batch's memory now, because the application may not ask for another event for a long time.
        if batch.events.len() == 0 {
            batch.events = (Box::new(empty()) as BatchIter).peekable();
        }
        Some(event)
    }

    /// Waits for the reason why the subscription has ended. No reason is sent if the actix system's thread has exited.
    fn poll_end_reason(&mut self, cx: &mut Polling<'_>) -> Poll<SubscriptionEnd> {
        let ending = &self.subscription.ending;
        let wait = self.end_reason_future.get_or_insert_with(|| {
            let ending = ending.clone();
            let was_cancelled = ending.cancellation.is_cancelled();
            ending.cancel();

            Box::pin(async move {
                match ending.wait_for_end().await {
                    SubscriptionEnd::Cancelled if was_cancelled => SubscriptionEnd::Cancelled,
                    // Both reasons mean that the node has ended: either this method cancelled the subscription, or the
                    // relay actor stopped with the actix system.
                    SubscriptionEnd::Cancelled | SubscriptionEnd::SubscriberGone => {
                        SubscriptionEnd::NodeEnded
                    }
                    end => end,
                }
            })
        });
        wait.as_mut().poll(cx)
    }
}

impl std::fmt::Debug for BatchReceiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.subscription.fmt(f)
    }
}

/// An actor that forwards batches to a [`BatchReceiver`].
struct BatchRelay(mpsc::Sender<Batch>);

impl Actor for BatchRelay {
    type Context = Context<Self>;
}

impl Handler<UpdateBatch> for BatchRelay {
    type Result = ResponseActFuture<Self, ()>;

    /// Forwards a batch. The future completes when the batch is handled, and never completes if the batch is dropped.
    fn handle(&mut self, UpdateBatch(events): UpdateBatch, _: &mut Self::Context) -> Self::Result {
        let events = events.peekable();
        let (handled, wait) = oneshot::channel();
        let to = self.0.clone();
        let handing =
            async move { to.send(Batch { events, handled }).await.is_ok() && wait.await.is_ok() };

        Box::pin(handing.into_actor(self).then(|handled, relay, ctx| {
            if !handled {
                ctx.stop();
            }
            let done = async move {
                if !handled {
                    pending::<()>().await;
                }
            };
            done.into_actor(relay)
        }))
    }
}
