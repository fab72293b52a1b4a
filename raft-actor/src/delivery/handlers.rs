//! The message handlers of [`Delivery`].

use std::rc::Rc;

use actix::prelude::*;
use raft_core::LogIndex;

use super::*;
use crate::GetHealthWarnings;
use crate::snapshots::LogBegins;

impl Actor for Delivery {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(SWEEP, |delivery, ctx| {
            delivery.sweep(ctx);
            if delivery.is_left_alone() {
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

/// Messages that are for the applier.
macro_rules! applied {
    ($($message:ty => $call:expr,)*) => {$(
        impl Handler<$message> for Delivery {
            type Result = ();

            fn handle(&mut self, message: $message, ctx: &mut Self::Context) {
                #[cfg(feature = "simulation")]
                {
                    use crate::simulation::{Work, tape};
                    let is_more = std::any::TypeId::of::<$message>() == std::any::TypeId::of::<GoOn>();
                    let work = if is_more { Work::ApplyMore } else { Work::Apply };
                    tape::applier(self.applier.ports.id, work);
                }
                let call: fn(&mut Applier<Actors>, $message) = $call;
                self.apply(ctx, |applier| call(applier, message));
            }
        }
    )*};
}

applied! {
    Apply => Applier::commit,
    GoOn => |applier, _| applier.resume(),
    LeadershipChanged => Applier::leads,
    PeersChanged => |applier, PeersChanged { senders, voters }| applier.set_peers(senders, voters),
    LogBegins => Applier::log_begins,
    PeerDigest => Applier::heard_digest,
    CaptureState => |applier, _| applier.capture(),
    ReadsReady => Applier::read,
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
        let ending = Ending::default();
        self.log().subscriptions.update(|count| count + 1);
        let subscription = Subscription {
            to: message.to,
            compacted: message.compacted,
            next,
            replays_through: self.applier.applied().max(self.log().at_start),
            cursor,
            progress: self.applier.ports.progress.subscribe(),
            log: Rc::clone(self.log()),
            ending: ending.clone(),
            handed: None,
            permit: None,
            has_handled: false,
            first_request: message.first_request,
            stands_at: Rc::new(Cell::new(next.prev())),
        };
        self.positions.push(Rc::downgrade(&subscription.stands_at));
        let delivery = ctx.address();
        self.subscriptions.retain(|task| !task.is_finished());
        self.subscriptions.push(actix_rt::spawn(async move {
            if let Err(error) = subscription.run().await {
                // This ends the node. If `Delivery` has stopped, the node is already ending.
                delivery.do_send(Unreadable(error));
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
struct Unreadable(NodeFailure);

impl Handler<Unreadable> for Delivery {
    type Result = ();

    fn handle(&mut self, Unreadable(failure): Unreadable, _: &mut Self::Context) {
        self.applier.fail(failure);
    }
}

impl Handler<Finish> for Delivery {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: Finish, ctx: &mut Self::Context) -> Self::Result {
        self.apply(ctx, Applier::finish);
        for task in self.subscriptions.drain(..) {
            task.abort();
        }
        let kept = self.cursors.keep_all().into_actor(self);
        Box::pin(kept.map(|(), _, ctx| ctx.stop()))
    }
}

impl Handler<GetHealthWarnings> for Delivery {
    type Result = MessageResult<GetHealthWarnings>;

    fn handle(&mut self, _: GetHealthWarnings, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.applier.digests.warning().into_iter().collect())
    }
}
