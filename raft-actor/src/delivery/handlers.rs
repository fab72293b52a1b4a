//! The message handlers of [`Delivery`].

use super::*;
use crate::GetHealthWarnings;
#[cfg(feature = "simulation")]
use crate::simulation::{Work, tape};

impl Actor for Delivery {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(SWEEP_INTERVAL, |delivery, ctx| {
            delivery.sweep(ctx);
            if delivery.is_orphaned() {
                ctx.stop();
            }
        });
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        for subscription in self.subscriptions.drain(..) {
            subscription.abort();
        }
        if self.thread == Thread::Own {
            Arbiter::current().stop();
        }
    }
}

impl Handler<Stop> for Delivery {
    type Result = ();

    fn handle(&mut self, _: Stop, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

impl Handler<ToDelivery<PeerSender>> for Delivery {
    type Result = ();

    fn handle(&mut self, message: ToDelivery<PeerSender>, ctx: &mut Self::Context) {
        #[cfg(feature = "simulation")]
        tape::applier(self.applier.ports.id, Work::Apply);
        self.applier.handle(message);
        self.run_deferred(ctx);
    }
}

impl Handler<Resume> for Delivery {
    type Result = ();

    fn handle(&mut self, _: Resume, ctx: &mut Self::Context) {
        #[cfg(feature = "simulation")]
        tape::applier(self.applier.ports.id, Work::ApplyMore);
        self.applier.resume();
        self.run_deferred(ctx);
    }
}

impl Handler<Subscribe> for Delivery {
    type Result = Result<crate::Subscription, SubscribeError>;

    fn handle(&mut self, message: Subscribe, ctx: &mut Self::Context) -> Self::Result {
        if self.applier.ended {
            return Err(SubscribeError::NodeEnded);
        }
        let (next, cursor) = match message.from {
            Start::Index(LogIndex::ZERO) => return Err(SubscribeError::IndexZero),
            Start::Index(index) => (index, None),
            Start::Now => (self.applier.applied().next(), None),
            Start::Cursor(name) => {
                let cursor = self.cursors.take(&name)?;
                (cursor.next(), Some(cursor))
            }
        };
        let (first, _) = self.log().begins.get();
        if next < first && message.compacted.is_none() {
            return Err(SubscribeError::Compacted { first });
        }
        let progress = self.applier.ports.progress.subscribe();
        let mut subscription =
            Subscription::new(self.log(), progress, next, message.to, message.compacted);
        (subscription.cursor, subscription.first_request) = (cursor, message.first_request);
        let ending = subscription.ending.clone();
        self.positions.push(Rc::downgrade(&subscription.position));
        let delivery = ctx.address();
        self.subscriptions.retain(|task| !task.is_finished());
        self.subscriptions.push(actix_rt::spawn(async move {
            if let Err(error) = subscription.run().await {
                // The failure ends the node. If `Delivery` has already stopped, the node is ending anyway.
                delivery.do_send(LogReadFailed(error));
            }
        }));
        Ok(crate::Subscription { next, ending })
    }
}

impl Handler<ForgetCursor> for Delivery {
    type Result = ResponseFuture<Result<(), SubscribeError>>;

    fn handle(&mut self, ForgetCursor(name): ForgetCursor, _: &mut Self::Context) -> Self::Result {
        self.cursors.forget(name)
    }
}

/// A subscription could not read the log.
#[derive(Message)]
#[rtype(result = "()")]
struct LogReadFailed(NodeFailure);

impl Handler<LogReadFailed> for Delivery {
    type Result = ();

    fn handle(&mut self, LogReadFailed(failure): LogReadFailed, _: &mut Self::Context) {
        self.applier.fail(failure);
    }
}

impl Handler<Finish> for Delivery {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: Finish, ctx: &mut Self::Context) -> Self::Result {
        self.applier.finish();
        self.run_deferred(ctx);
        for task in self.subscriptions.drain(..) {
            task.abort();
        }
        let kept = self.cursors.save_all().into_actor(self);
        Box::pin(kept.map(|(), _, ctx| ctx.stop()))
    }
}

impl Handler<GetHealthWarnings> for Delivery {
    type Result = MessageResult<GetHealthWarnings>;

    fn handle(&mut self, _: GetHealthWarnings, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.applier.digests.warning().into_iter().collect())
    }
}
