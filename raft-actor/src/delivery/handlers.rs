//! The message handlers of [`Delivery`].

use super::*;
use crate::shared::message::GetSubscribers;
use crate::{GetHealthWarnings, SubscriberReport};

impl Actor for Delivery {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(PERIODIC_TASK_INTERVAL, |delivery, ctx| {
            delivery.run_periodic_tasks(ctx);
            if delivery.is_node_gone() {
                ctx.stop();
            }
        });
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        for subscription in self.subscription_tasks.drain(..) {
            subscription.abort();
        }
        if self.thread == Thread::Dedicated {
            Arbiter::current().stop();
        }
    }
}

impl Handler<StopNodeActors> for Delivery {
    type Result = ();

    fn handle(&mut self, _: StopNodeActors, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

impl Handler<ToDelivery<PeerSender>> for Delivery {
    type Result = ();

    fn handle(&mut self, message: ToDelivery<PeerSender>, ctx: &mut Self::Context) {
        self.applier.handle(message);
        self.run_deferred(ctx);
    }
}

impl Handler<ResumeApplying> for Delivery {
    type Result = ();

    fn handle(&mut self, _: ResumeApplying, ctx: &mut Self::Context) {
        self.applier.resume();
        self.run_deferred(ctx);
    }
}

impl Handler<Subscribe> for Delivery {
    type Result = Result<crate::Subscription, SubscribeError>;

    fn handle(&mut self, message: Subscribe, ctx: &mut Self::Context) -> Self::Result {
        if self.applier.has_ended {
            return Err(SubscribeError::NodeEnded);
        }
        let name = match &message.start {
            Position::Cursor(name) => Some(name.clone()),
            _ => None,
        };
        let (next, cursor) = match message.start {
            Position::Start => (LogIndex(1), None),
            Position::Index(LogIndex::ZERO) => return Err(SubscribeError::IndexZero),
            Position::Index(index) => (index, None),
            Position::Now => (self.applier.applied_index().next(), None),
            Position::Cursor(name) => {
                let cursor = self.cursors.reserve(&name)?;
                (cursor.next_index(), Some(cursor))
            }
        };
        let (first, _) = self.log().log_start.get();
        let wants_updates = matches!(message.subscriber, Destination::Updates(_));
        if next < first && message.compacted.is_none() && !wants_updates {
            return Err(SubscribeError::Compacted { first });
        }
        let progress = self.applier.ports.progress.subscribe();
        let mut subscription = Subscription::new(
            self.log(),
            progress,
            next,
            message.subscriber,
            message.compacted,
        );
        (subscription.cursor, subscription.first_request_signal) =
            (cursor, message.first_poll_signal);
        let ending = subscription.end_signal.clone();
        self.positions
            .push((name, Rc::downgrade(&subscription.position)));
        let delivery = ctx.address();
        self.subscription_tasks.retain(|task| !task.is_finished());
        self.subscription_tasks.push(actix_rt::spawn(async move {
            if let Err(error) = subscription.run().await {
                // The failure ends the node. If `Delivery` has already stopped, the node is ending anyway.
                delivery.do_send(LogReadFailed(error));
            }
        }));
        Ok(crate::Subscription {
            next,
            ending,
            node: None,
        })
    }
}

impl Handler<ForgetCursor> for Delivery {
    type Result = ResponseFuture<Result<(), SubscribeError>>;

    fn handle(&mut self, ForgetCursor(name): ForgetCursor, _: &mut Self::Context) -> Self::Result {
        self.cursors.delete(name)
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

impl Handler<StopDelivery> for Delivery {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: StopDelivery, ctx: &mut Self::Context) -> Self::Result {
        self.applier.shut_down();
        self.run_deferred(ctx);
        for task in self.subscription_tasks.drain(..) {
            task.abort();
        }
        let kept = self.cursors.save_all().into_actor(self);
        Box::pin(kept.map(|(), _, ctx| ctx.stop()))
    }
}

impl Handler<GetHealthWarnings> for Delivery {
    type Result = MessageResult<GetHealthWarnings>;

    fn handle(&mut self, _: GetHealthWarnings, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.applier.warnings())
    }
}

impl Handler<GetSubscribers> for Delivery {
    type Result = MessageResult<GetSubscribers>;

    fn handle(&mut self, _: GetSubscribers, _: &mut Self::Context) -> Self::Result {
        let applied = self.applier.applied_index();
        let subscribers = self.positions.iter().filter_map(|(name, position)| {
            let (name, position) = (name.clone(), position.upgrade()?.get());
            let lag = applied.0.saturating_sub(position.0);
            Some(SubscriberReport {
                name,
                position,
                lag,
            })
        });
        let warnings = self.applier.warnings();
        MessageResult((
            warnings,
            subscribers.collect(),
            self.applier.database_bytes(),
        ))
    }
}
