//! One subscriber: the messages that it has not finished, and its position.
//!
//! The subscription's task shares this state with [`Delivery`](super::Delivery), which can therefore end a subscription
//! without waiting for the task.
//!
//! Invariants:
//! - Messages enter the actor's mailbox in log order, also if the mailbox is full.
//! - A cursor passes an event only when the handler's results for this event and for all earlier ones are ready.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Instant;

use actix::{MailboxError, Message, Recipient};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, MaybeDone, maybe_done};
use raft_core::{LogIndex, NodeId};

use super::cursor_watch::LostSubscriber;
use super::cursors::Cursor;
use super::records::{UpdateRecord, to_update_batch};
use super::stall_watch::Work;
use crate::message::ending::SubscriptionControl;
use crate::message::{Destination, Subscriber};
use crate::monitoring::HealthWarning;
use crate::{Delivered, DeliveredBatch, SubscriptionEnd};

/// See the [module](self).
pub(crate) struct SubscriberState {
    pub(super) destination: Destination,
    pub(super) control: SubscriptionControl,
    /// The last entry that the subscriber has handled.
    position: Cell<LogIndex>,
    /// Released when the subscription ends.
    cursor: RefCell<Option<Rc<Cursor>>>,
    /// The requests of one batch, oldest first.
    unfinished: RefCell<VecDeque<Request>>,
    /// Whether the subscription had a cursor, and its actor has stopped before it had handled all its messages.
    pub(super) was_cursor_interrupted: Cell<bool>,
}

/// A message whose result the node waits for. Actix skips the message if its request is dropped.
struct Request {
    result: MaybeDone<LocalBoxFuture<'static, Result<(), MailboxError>>>,
    /// The entry of the message's first event.
    first: LogIndex,
    /// The subscriber's position once the result is ready.
    position: LogIndex,
}

impl SubscriberState {
    /// Creates the state of a subscriber that starts at the entry `next`.
    pub(crate) fn new(
        destination: Destination,
        control: SubscriptionControl,
        next: LogIndex,
        cursor: Option<Rc<Cursor>>,
    ) -> Rc<Self> {
        if let Some(cursor) = &cursor {
            cursor.lost_subscriber.take();
        }

        control.set_handled(next.prev());
        Rc::new(Self {
            destination,
            control,
            position: Cell::new(next.prev()),
            cursor: RefCell::new(cursor),
            unfinished: RefCell::default(),
            was_cursor_interrupted: Cell::new(false),
        })
    }

    pub(super) fn has_cursor(&self) -> bool {
        self.cursor.borrow().is_some()
    }

    /// Waits until the subscription may send its first batch; see [`Cursor::next_attempt`].
    pub(super) async fn pace_first_batch(&self) {
        let due = self
            .cursor
            .borrow()
            .as_ref()
            .and_then(|it| it.next_attempt());
        if let Some(due) = due {
            tokio::time::sleep_until(due).await;
        }

        if let Some(cursor) = &*self.cursor.borrow() {
            cursor.record_attempt();
        }
    }

    pub(super) fn position(&self) -> LogIndex {
        self.position.get()
    }

    pub(super) fn set_position(&self, position: LogIndex) {
        self.position.set(position);
        self.control.set_handled(position);
        if let Some(cursor) = &*self.cursor.borrow() {
            cursor.position.set(position);
        }
    }

    /// Moves the position into the current batch, if the reader of a stream has confirmed a part of it.
    pub(super) fn record_confirmation(&self) {
        let confirmed = self.control.confirmed();
        if confirmed > self.position() {
            self.set_position(confirmed);
        }
    }

    /// Sends the events of the entries up to `last`. An empty batch counts as handled at once.
    pub(super) fn send_batch(
        &self,
        events: Arc<Vec<Delivered>>,
        records: Option<Arc<[UpdateRecord]>>,
        last: LogIndex,
    ) {
        match &self.destination {
            Destination::Updates(to) => match records {
                Some(records) if !records.is_empty() => {
                    let first = records[0].at.index;
                    self.send(to, to_update_batch(records, events), first, last);
                }
                _ => self.set_position(last),
            },
            Destination::Commands(_) if events.is_empty() => self.set_position(last),
            Destination::Commands(Subscriber::Batched(to)) => {
                let first = events[0].index;
                self.send(to, DeliveredBatch(events), first, last);
            }
            Destination::Commands(Subscriber::Single(to)) => {
                let count = events.len();
                let has_cursor = self.has_cursor();
                for (number, event) in (1..).zip(Arc::unwrap_or_clone(events)) {
                    let index = event.index;
                    if number == count {
                        self.send(to, event, index, last);
                    } else if has_cursor {
                        // The cursor stays one event behind, because the handler may call `ctx.stop` or `ctx.wait`.
                        self.send(to, event, index, index.prev());
                    } else {
                        // This is cheaper than a request, and the last event's request still limits the mailbox.
                        to.do_send(event);
                    }
                }
            }
        }
    }

    /// Puts a message, whose events begin at the entry `first`, into the mailbox of `to`. When it is handled, the
    /// subscriber is at `position`.
    pub(super) fn send<M>(&self, to: &Recipient<M>, message: M, first: LogIndex, position: LogIndex)
    where
        M: Message<Result = ()> + Send + 'static,
    {
        let mut result = maybe_done(to.send(message).boxed_local());
        // If the mailbox is full, actix adds the message at the first poll. Later messages could overtake it until then.
        let _ = (&mut result).now_or_never();
        self.unfinished.borrow_mut().push_back(Request {
            result,
            first,
            position,
        });
    }

    pub(super) fn has_unfinished(&self) -> bool {
        !self.unfinished.borrow().is_empty()
    }

    /// Returns a warning if this subscriber's cursor, `name`, has been [stuck](super::stall_watch) for too long.
    pub(super) fn check_stall(
        &self,
        node: NodeId,
        name: &str,
        now: Instant,
    ) -> Option<HealthWarning> {
        let cursor = self.cursor.borrow();
        let cursor = cursor.as_ref()?;
        let position = self.position();

        // Without confirmations, the position of a stream moves only at the end of a batch.
        let received = self.control.received();
        let left_over = cursor
            .unhandled_event
            .get()
            .filter(|event| *event > position);
        let work = left_over.or(self.first_unfinished()).map(|event| Work {
            event: event.max(received),
            progress: position.next().max(received),
        });
        cursor.stall_watch.borrow_mut().check(node, name, work, now)
    }

    /// Returns the first event whose handler has not finished.
    fn first_unfinished(&self) -> Option<LogIndex> {
        let unfinished = self.unfinished.borrow();
        unfinished.front().map(|request| request.first)
    }

    /// Advances the position until all messages are handled. Fails if a handler's result will never be ready.
    pub(super) fn wait_until_handled(&self) -> impl Future<Output = Result<(), SubscriptionEnd>> {
        poll_fn(|cx| {
            let mut unfinished = self.unfinished.borrow_mut();
            while let Some(request) = unfinished.front_mut() {
                ready!(request.result.poll_unpin(cx));
                if !matches!(Pin::new(&mut request.result).output_mut(), Some(Ok(()))) {
                    return Poll::Ready(Err(SubscriptionEnd::SubscriberGone));
                }

                self.set_position(request.position);
                unfinished.pop_front();
            }
            Poll::Ready(Ok(()))
        })
    }

    /// Records what the subscriber has handled by now, withdraws its other requests, and releases its cursor. The
    /// subscription's task must not continue afterwards. Only the first `reason` is kept.
    pub(super) fn end(&self, reason: SubscriptionEnd) {
        let _ = tokio::task::unconstrained(self.wait_until_handled()).now_or_never();
        self.record_confirmation();

        if reason == SubscriptionEnd::SubscriberGone && self.has_cursor() && self.has_unfinished() {
            self.was_cursor_interrupted.set(true);
        }
        if matches!(
            reason,
            SubscriptionEnd::SubscriberGone | SubscriptionEnd::Compacted { .. }
        ) {
            self.report_loss_to_cursor();
        }

        if let Some(cursor) = &*self.cursor.borrow() {
            cursor.unhandled_event.set(self.first_unfinished());
        }

        // Oldest first, an actor on another thread could skip one event and still handle the next.
        for request in self.unfinished.take().into_iter().rev() {
            drop(request);
        }
        self.cursor.take();
        self.control.set_end_reason(reason);
    }

    fn report_loss_to_cursor(&self) {
        let Some(cursor) = &*self.cursor.borrow() else {
            return;
        };

        let next = self.first_unfinished().unwrap_or(self.position().next());
        let wants_updates = matches!(self.destination, Destination::Updates(_));
        let lost = LostSubscriber::new(self.control.cancellation.clone(), wants_updates, next);
        cursor.lost_subscriber.replace(Some(lost));
    }
}
