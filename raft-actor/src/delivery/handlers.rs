//! The message handlers of [`Delivery`].

use super::*;
use crate::shared::message::{GetSubscribers, StopApplying};

impl Actor for Delivery {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        raft_storage::run_periodically(ctx, PERIODIC_TASK_INTERVAL, |delivery, ctx| {
            delivery.run_periodic_tasks(ctx);
            if delivery.is_node_gone() {
                ctx.stop();
            }
        });
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        self.subscriptions.end_all();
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

impl Handler<StopApplying> for Delivery {
    type Result = MessageResult<StopApplying>;

    fn handle(&mut self, _: StopApplying, ctx: &mut Self::Context) -> Self::Result {
        self.applier.shut_down();
        self.run_deferred(ctx);
        // Save now too, because an actor that shares this thread can block it until the storage is closed.
        self.cursors.save();

        let last = self.applier.published_progress.deliverable();
        let knows_history_end = self.applier.memory.history_end.get().is_some();
        MessageResult((last, self.subscriptions.of_actors(knows_history_end)))
    }
}

impl Handler<StopDelivery> for Delivery {
    type Result = MessageResult<StopDelivery>;

    fn handle(&mut self, _: StopDelivery, ctx: &mut Self::Context) -> Self::Result {
        self.subscriptions.end_all();
        self.cursors.save();
        ctx.stop();
        MessageResult(self.cursors.running_saves.clone())
    }
}

impl Handler<GetSubscribers> for Delivery {
    type Result = MessageResult<GetSubscribers>;

    fn handle(&mut self, _: GetSubscribers, _: &mut Self::Context) -> Self::Result {
        let applied = self.applier.applied_index();
        let subscribers = self.subscriptions.reports(applied);
        MessageResult((subscribers.collect(), self.applier.database_bytes()))
    }
}
