//! The subscriptions of a node: how they start, pass on their cursors, and end.
//!
//! Invariants:
//! - The subscription of a stopped actor ends even if the log is idle.
//! - A running actor never loses its cursor to another actor.
//! - If the subscription of a running actor ends by a failure, the node logs a warning. It also does so if the actor of
//!   a cursor stops with unhandled events.

use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_core::{LogIndex, NodeId};
use tokio::task::JoinHandle;

use super::Delivery;
use super::subscriber::SubscriberState;
use super::subscription::Subscription;
use crate::message::Destination;
use crate::message::ending::SubscriptionControl;
use crate::monitoring::{HealthWarning, SubscriberReport};
use crate::shared::warnings::LimitedWarning;
use crate::{ForgetCursor, NodeFailure, Position, Subscribe, SubscribeError, SubscriptionEnd};

/// How long a request waits for a cursor that is in use. An actor that was told to stop, or that sends the request from
/// `stopped`, closes its mailbox only a moment later.
const CURSOR_RELEASE_DELAY: Duration = Duration::from_millis(100);

/// The tasks that serve a node's subscribers.
pub(super) struct Subscriptions {
    tasks: Vec<Task>,
    failure_warning: Rc<LimitedWarning>,
}

struct Task {
    handle: JoinHandle<()>,
    cursor_name: Option<String>,
    /// The reference is weak, because an address keeps its actor running.
    subscriber: Weak<SubscriberState>,
    /// Whether the subscription began before the [end of the history](crate::shared::history_end) was known.
    awaits_history_end: bool,
    failure_warning: Rc<LimitedWarning>,
}

impl Task {
    /// Ends the subscription if `reason` returns a reason for that. Returns whether the subscription continues.
    fn end_if(&self, reason: impl FnOnce(&SubscriberState) -> Option<SubscriptionEnd>) -> bool {
        let Some(subscriber) = self.subscriber.upgrade() else {
            return false;
        };
        let Some(reason) = reason(&subscriber) else {
            return true;
        };

        self.handle.abort();
        subscriber.end(reason);
        if subscriber.was_cursor_interrupted.get() {
            warn_of_end(
                &self.failure_warning,
                &subscriber,
                self.cursor_name.clone(),
                reason,
            );
        }
        false
    }
}

impl Subscriptions {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            tasks: Vec::new(),
            failure_warning: Rc::new(LimitedWarning::new(node)),
        }
    }

    /// Removes the subscriptions that have ended, or whose actors have stopped.
    pub(super) fn remove_abandoned(&mut self) {
        self.tasks.retain(|task| task.end_if(abandonment));
        self.tasks.shrink_to(2 * self.tasks.len());
    }

    /// Moves the positions of workers to the last update that each has handled.
    pub(super) fn record_confirmations(&self) {
        for subscriber in self
            .tasks
            .iter()
            .filter_map(|task| task.subscriber.upgrade())
        {
            subscriber.record_confirmation();
        }
    }

    pub(super) fn end_all(&mut self) {
        for task in self.tasks.drain(..) {
            task.end_if(|_| Some(SubscriptionEnd::NodeEnded));
        }
    }

    /// Ends the subscription with the cursor `name` if it is abandoned, or if it belongs to `successor`, which is the
    /// case after a supervisor's restart. Returns whether the cursor is free.
    fn release_cursor(&mut self, name: &str, successor: Option<&Destination>) -> bool {
        let has_cursor = |task: &Task| task.cursor_name.as_deref() == Some(name);
        let reason = |holder: &SubscriberState| {
            let is_replaced = successor.is_some_and(|to| to.is_same(&holder.destination));
            match abandonment(holder) {
                None if is_replaced => Some(SubscriptionEnd::Cancelled),
                reason => reason,
            }
        };

        self.tasks
            .retain(|task| !has_cursor(task) || task.end_if(reason));
        !self.tasks.iter().any(has_cursor)
    }

    /// Returns the subscriptions that a clean shutdown waits for.
    pub(super) fn of_actors(&self, knows_history_end: bool) -> Vec<SubscriptionControl> {
        self.tasks
            .iter()
            .filter(|task| knows_history_end || !task.awaits_history_end)
            .filter_map(|task| task.subscriber.upgrade())
            .filter(|subscriber| {
                subscriber.control.has_actor() && abandonment(subscriber).is_none()
            })
            .map(|subscriber| subscriber.control.clone())
            .collect()
    }

    pub(super) fn reports(&self, applied: LogIndex) -> impl Iterator<Item = SubscriberReport> {
        self.tasks.iter().filter_map(move |task| {
            let position = task.subscriber.upgrade()?.position();
            Some(SubscriberReport {
                name: task.cursor_name.clone(),
                position,
                lag: applied.0.saturating_sub(position.0),
            })
        })
    }

    /// Returns a warning about the stuck subscriber that is furthest behind.
    pub(super) fn check_stalls(&self, node: NodeId, now: Instant) -> Option<HealthWarning> {
        let stuck = self.tasks.iter().filter_map(|task| {
            let name = task.cursor_name.as_ref()?;
            let subscriber = task.subscriber.upgrade()?;
            let warning = subscriber.check_stall(node, name, now)?;
            Some((subscriber.position(), warning))
        });

        let (_, warning) = stuck.min_by_key(|(position, _)| *position)?;
        Some(warning)
    }

    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }
}

/// Returns why the application no longer needs a subscription, or `None` if it still does.
fn abandonment(subscriber: &SubscriberState) -> Option<SubscriptionEnd> {
    if subscriber.control.cancellation.is_cancelled() {
        Some(SubscriptionEnd::Cancelled)
    } else if !subscriber.destination.is_connected() {
        Some(SubscriptionEnd::SubscriberGone)
    } else {
        None
    }
}

/// Logs the end of a subscription that the application still needs.
fn warn_of_end(
    warning: &LimitedWarning,
    subscriber: &SubscriberState,
    cursor_name: Option<String>,
    end: SubscriptionEnd,
) {
    let cursor = cursor_name.map_or(String::new(), |name| format!(" with the cursor {name:?}"));
    let why = match end {
        SubscriptionEnd::SubscriberGone => {
            "a handler did not finish, because of a panic or because its actor was stopped or restarted".to_owned()
        }
        end => end.to_string(),
    };

    let next = subscriber.position().next();
    warning.log(
        Instant::now(),
        format_args!(
            "a subscription{cursor} has ended, so its actor receives nothing more unless it subscribes again from entry \
             {next}: {why}"
        ),
    );
}

impl Handler<Subscribe> for Delivery {
    type Result = ActorResponse<Self, Result<crate::Subscription, SubscribeError>>;

    fn handle(&mut self, message: Subscribe, ctx: &mut Self::Context) -> Self::Result {
        if self.release_cursor_for(&message) {
            return ActorResponse::reply(self.subscribe(message, ctx));
        }

        let delay = tokio::time::sleep(CURSOR_RELEASE_DELAY).into_actor(self);
        ActorResponse::r#async(delay.map(|(), delivery, ctx| {
            delivery.release_cursor_for(&message);
            delivery.subscribe(message, ctx)
        }))
    }
}

impl Handler<ForgetCursor> for Delivery {
    type Result = ResponseActFuture<Self, Result<(), SubscribeError>>;

    fn handle(&mut self, ForgetCursor(name): ForgetCursor, _: &mut Self::Context) -> Self::Result {
        if self.subscriptions.release_cursor(&name, None) {
            return Box::pin(self.cursors.delete(name).into_actor(self));
        }

        let delay = tokio::time::sleep(CURSOR_RELEASE_DELAY).into_actor(self);
        Box::pin(delay.then(|(), delivery, _| {
            delivery.subscriptions.release_cursor(&name, None);
            delivery.cursors.delete(name).into_actor(delivery)
        }))
    }
}

impl Delivery {
    /// Returns `false` if `message` needs a cursor that stays in use.
    fn release_cursor_for(&mut self, message: &Subscribe) -> bool {
        match &message.start {
            // A node that is ending refuses the message, so the earlier subscription must continue.
            Position::Cursor(name) if !self.applier.has_ended => self
                .subscriptions
                .release_cursor(name, Some(&message.subscriber)),
            _ => true,
        }
    }

    fn subscribe(
        &mut self,
        message: Subscribe,
        ctx: &mut Context<Self>,
    ) -> Result<crate::Subscription, SubscribeError> {
        if self.applier.has_ended {
            return Err(SubscribeError::NodeEnded);
        }

        let history_end = &self.applier.memory.history_end;
        let known_history_end = history_end.get();
        let awaits_history_end = message.start == Position::Now && known_history_end.is_none();

        let (next, cursor, cursor_name) = match message.start {
            Position::Start => (LogIndex(1), None, None),
            Position::Index(LogIndex::ZERO) => return Err(SubscribeError::IndexZero),
            Position::Index(index) => (index, None, None),
            Position::Now => {
                let last = self
                    .applier
                    .applied_index()
                    .max(known_history_end.unwrap_or_default());
                (last.next(), None, None)
            }
            Position::Cursor(name) => {
                let cursor = self.cursors.reserve(&name, message.system)?;
                (cursor.position.get().next(), Some(cursor), Some(name))
            }
        };

        let (first, _) = self.log().log_start.get();
        let wants_updates = matches!(message.subscriber, Destination::Updates(_));
        if next < first && message.compacted.is_none() && !wants_updates {
            return Err(SubscribeError::Compacted { first });
        }

        let ending = message.control;
        let state = SubscriberState::new(message.subscriber, ending.clone(), next, cursor);
        let progress = self.applier.ports.progress.subscribe();
        let mut subscription = Subscription::new(self.log(), progress, &state, message.compacted);
        subscription.first_request_signal = message.first_poll_signal;
        subscription.history_end = awaits_history_end.then(|| history_end.watch());

        let subscriber = Rc::downgrade(&state);
        let name = cursor_name.clone();
        let delivery = ctx.address();
        let warning = Rc::clone(&self.subscriptions.failure_warning);
        let handle = actix_rt::spawn(async move {
            match subscription.run().await {
                Ok(end) if abandonment(&state).is_none() || state.was_cursor_interrupted.get() => {
                    warn_of_end(&warning, &state, name, end)
                }
                Ok(_) => {}
                // The failure ends the node. If `Delivery` has already stopped, the node is ending anyway.
                Err(failure) => delivery.do_send(LogReadFailed(failure)),
            }
        });

        self.subscriptions.tasks.push(Task {
            handle,
            cursor_name,
            subscriber,
            awaits_history_end,
            failure_warning: Rc::clone(&self.subscriptions.failure_warning),
        });
        Ok(crate::Subscription {
            next,
            ending,
            node: None,
        })
    }
}

/// A message that reports that a subscription could not read the log.
#[derive(Message)]
#[rtype(result = "()")]
struct LogReadFailed(NodeFailure);

impl Handler<LogReadFailed> for Delivery {
    type Result = ();

    fn handle(&mut self, LogReadFailed(failure): LogReadFailed, _: &mut Self::Context) {
        self.applier.fail(failure);
    }
}
