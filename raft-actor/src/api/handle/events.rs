//! `Events`: a subscription as a stream. [`Updates`](crate::Updates) is built from the same parts.
//!
//! An actor receives the batches of the subscription and forwards them to the stream. A batch counts as handled when
//! the application asks for the first event after that batch, so the application controls the rate of delivery.
//!
//! Invariants:
//! - At most one batch is in transit between the subscription and the application.
//! - A batch that is dropped before the application asks for more does not count as handled. Only `finish` can move a
//!   cursor into a batch, and never between the events of one entry. `close` cannot, because asking for an event does
//!   not show that the earlier ones are handled: an adapter of the stream or of `recv` may read ahead.
//! - The stream ends with a reason when the subscription or the system ends.

use std::future::{Future, pending, poll_fn};
use std::iter::{empty, once};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as Polling, Poll, ready};

use actix::prelude::*;
use futures_util::Stream;
use raft_core::LogIndex;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::DropGuard;

use super::Raft;
use crate::message::Position;
use crate::message::update::BatchIter;
use crate::{
    Compacted, Delivered, DeliveredBatch, SnapshotReader, Subscribe, SubscribeError, Subscription,
    SubscriptionEnd, Update, UpdateBatch,
};

/// An event of a subscription, returned by [`Events::recv`].
#[derive(Debug)]
pub enum Event {
    /// A committed command.
    Delivered(Delivered),
    /// A snapshot that replaces commands which were removed from the log. [`SnapshotReader::into_state`] returns the
    /// state that they have produced. Delivery continues after the last entry that the snapshot covers.
    Snapshot(SnapshotReader),
    /// The next commands were removed from the log, so they are skipped. No snapshot can replace them, because the node
    /// has no state machine.
    Gap {
        /// The index of the first missing entry.
        from: LogIndex,
        /// The index of the first entry that is still in the log. Delivery continues there.
        first: LogIndex,
    },
}

/// A subscription to committed commands, in log order. [`Raft::subscribe`] returns it. Most programs use
/// [`Updates`](crate::Updates) instead.
///
/// Receive events with [`recv`](Self::recv), or use this value as a [`Stream`] of `Result<Event, SubscriptionEnd>`,
/// which ends after its first error.
///
/// The node delivers events in batches, and a batch counts as handled once you have received all of its events and ask
/// for another event. With [`Position::Cursor`], a batch has up to 512 events or 256 KiB. Without a cursor, a batch has
/// up to 16,384 events or 4 MiB. Batches can be smaller if there are many subscriptions; see [`Subscribe`].
///
/// If you stop in the middle of a batch, the next subscription with the same cursor receives the whole batch again. So a
/// worker that takes only a few events at a time must end with [`finish`](Self::finish), or it may never advance.
///
/// At most one batch is in memory, and a slow application does not delay the node or other subscribers. Dropping this
/// value ends the subscription. The node keeps running as long as this value exists.
pub struct Events(BatchReceiver<Event>);

/// An item of a [`BatchReceiver`].
pub(super) trait Indexed {
    /// Returns the index of the item's entry, or of the last entry that the item replaces.
    fn index(&self) -> LogIndex;
}

impl Indexed for Event {
    fn index(&self) -> LogIndex {
        match self {
            Self::Delivered(delivered) => delivered.index,
            Self::Snapshot(snapshot) => snapshot.last().index,
            Self::Gap { first, .. } => first.prev(),
        }
    }
}

impl Indexed for Update {
    fn index(&self) -> LogIndex {
        Self::index(self)
    }
}

/// The application's end of a subscription whose events have the type `T`.
pub(super) struct BatchReceiver<T> {
    pub(super) subscription: Subscription,
    _cancel_on_drop: DropGuard,
    batches: mpsc::Receiver<Batch<T>>,
    current_batch: Option<Batch<T>>,
    /// The entry of the last event that the application has received. The first event of a batch is returned at once, so
    /// this is in the current batch, if there is one.
    last_received: LogIndex,
    /// The entry of the last event in the batches that count as handled. The node learns of it only a moment later.
    handled: LogIndex,
    has_cursor: bool,
    /// This sender is dropped to signal that the application has asked for the first event. A node with many
    /// subscriptions reads no entries for this subscription until then.
    first_request_signal: Option<oneshot::Sender<()>>,
    end_reason_future: Option<Pin<Box<dyn Future<Output = SubscriptionEnd> + Send + Sync>>>,
    end_reason: Option<SubscriptionEnd>,
    /// Whether the stream has already returned the error that ends it.
    has_returned_end: bool,
    _raft: Raft,
}

/// A batch of events that the application has not finished reading.
struct Batch<T> {
    events: BatchIter<T>,
    /// Signalled when the application asks for the first event after this batch. If this sender is dropped instead, the
    /// events do not count as handled.
    handled: oneshot::Sender<()>,
}

impl Events {
    pub(super) async fn subscribe(raft: &Raft, from: Position) -> Result<Self, SubscribeError> {
        let subscribe = |relay: Addr<BatchRelay<Event>>| {
            let to = relay.clone().recipient::<DeliveredBatch>();
            Subscribe::starting_at(from, to).or_compacted(relay.recipient())
        };
        BatchReceiver::subscribe(raft, subscribe).await.map(Self)
    }

    /// Returns the log index at which the subscription starts. All commands from there on are delivered.
    #[must_use]
    pub fn first(&self) -> LogIndex {
        self.0.subscription.next
    }

    /// Waits for the next event. If the returned future is dropped, no event is lost.
    ///
    /// # Errors
    /// [`SubscriptionEnd`], the reason why the subscription has ended. Each further call returns the same error.
    pub async fn recv(&mut self) -> Result<Event, SubscriptionEnd> {
        poll_fn(|cx| self.0.poll_recv(cx)).await
    }

    /// Returns a handle with which other tasks can wait until this subscriber has
    /// [caught up](Subscription::caught_up). An event counts as handled when you ask for the next one.
    #[must_use]
    pub fn subscription(&self) -> Subscription {
        self.0.subscription.clone()
    }

    /// Ends the subscription and waits until its cursor is free for another subscription. The events of the current
    /// batch arrive again, even those that you have received. If you have handled them, call [`finish`](Self::finish).
    pub async fn close(self) {
        self.0.close().await;
    }

    /// Like [`close`](Self::close), but the cursor moves past all events that you have received. Call it only if you
    /// have handled them all, including those that an adapter has read ahead.
    pub async fn finish(self) {
        self.0.finish().await;
    }

    /// Ends the subscription. All further calls to `recv` return `end` as their error.
    pub(super) fn end_with(&mut self, end: SubscriptionEnd) {
        self.0.end_with(end);
    }
}

impl<T: Indexed + Send + Sync + 'static> BatchReceiver<T> {
    /// Starts a relay, and sends the message that `subscribe` creates for it.
    pub(super) async fn subscribe(
        raft: &Raft,
        subscribe: impl FnOnce(Addr<BatchRelay<T>>) -> Subscribe,
    ) -> Result<Self, SubscribeError> {
        let (sender, batches) = mpsc::channel(1);
        let relay = BatchRelay::start_in_arbiter(&raft.system.arbiter, |_| BatchRelay(sender));

        let mut subscribe = subscribe(relay);
        let has_cursor = matches!(subscribe.start, Position::Cursor(_));
        let (first_request, requested) = oneshot::channel();
        subscribe.first_poll_signal = Some(requested);
        subscribe.control.set_has_actor(false);
        // A thread remembers its system after the end, but the code that continues there is no longer part of it.
        subscribe.system = subscribe.system.filter(|system| system.arbiter().alive());

        // The guard exists before the answer, because the caller may stop waiting after the subscription has started.
        let cancel_on_drop = subscribe.control.cancellation.clone().drop_guard();
        let subscription = raft
            .addr()
            .send(subscribe)
            .await
            .unwrap_or(Err(SubscribeError::NodeEnded))?;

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
            _raft: raft.clone(),
        })
    }

    pub(super) async fn close(self) {
        if self.has_cursor && self.current_batch.is_some() {
            tracing::info!(
                "a stream was closed before its batch was handled, so its cursor repeats that batch: if you have handled \
                 the events that you have received, call `finish` instead of `close`"
            );
        }

        self.subscription.ending.close_at(self.handled);
        self.subscription.ended().await;
    }

    pub(super) async fn finish(mut self) {
        let mut handled = self.handled;
        if let Some(batch) = &mut self.current_batch {
            // A timer and a command can share an entry, which counts only if both were received.
            let last = self.last_received;
            let is_incomplete = batch.events.next().is_some_and(|next| next.index() == last);
            handled = if is_incomplete { last.prev() } else { last };
        }

        self.subscription.ending.close_at(handled);
        self.subscription.ended().await;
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
    ) -> Poll<Option<Result<T, SubscriptionEnd>>> {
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

    pub(super) fn poll_recv(&mut self, cx: &mut Polling<'_>) -> Poll<Result<T, SubscriptionEnd>> {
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
    fn next_in_batch(&mut self) -> Option<T> {
        let batch = self.current_batch.as_mut()?;
        let Some(event) = batch.events.next() else {
            self.handled = self.last_received;
            let _ = self.current_batch.take()?.handled.send(());
            return None;
        };
        self.last_received = event.index();

        // Free the batch's memory now, because the application may not ask for another event for a long time.
        if batch.events.len() == 0 {
            batch.events = Box::new(empty());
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

impl Stream for Events {
    type Item = Result<Event, SubscriptionEnd>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Polling<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx)
    }
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events")
            .field("subscribed", &self.0.subscription)
            .finish_non_exhaustive()
    }
}

/// An actor that forwards batches to a [`BatchReceiver`].
pub(super) struct BatchRelay<T>(mpsc::Sender<Batch<T>>);

impl<T: 'static> Actor for BatchRelay<T> {
    type Context = Context<Self>;
}

impl<T: 'static> BatchRelay<T> {
    /// Forwards a batch. The future completes when the batch is handled, and never completes if the batch is dropped.
    fn forward(&self, events: BatchIter<T>) -> ResponseActFuture<Self, ()> {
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

impl Handler<UpdateBatch> for BatchRelay<Update> {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, batch: UpdateBatch, _: &mut Self::Context) -> Self::Result {
        self.forward(batch.0)
    }
}

impl Handler<DeliveredBatch> for BatchRelay<Event> {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(
        &mut self,
        DeliveredBatch(events): DeliveredBatch,
        _: &mut Self::Context,
    ) -> Self::Result {
        let events: BatchIter<Event> = match Arc::try_unwrap(events) {
            Ok(events) => Box::new(events.into_iter().map(Event::Delivered)),
            // Clone the events lazily from the shared batch: with short commands, a copy of the list for each
            // subscriber would be larger than the commands.
            Err(shared) => {
                Box::new((0..shared.len()).map(move |at| Event::Delivered(shared[at].clone())))
            }
        };
        self.forward(events)
    }
}

impl Handler<Compacted> for BatchRelay<Event> {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, compacted: Compacted, _: &mut Self::Context) -> Self::Result {
        let event = match compacted {
            Compacted::Snapshot(snapshot) => Event::Snapshot(snapshot),
            Compacted::Gap { from, first } => Event::Gap { from, first },
        };
        self.forward(Box::new(once(event)))
    }
}
