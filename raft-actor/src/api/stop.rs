//! The requests that stop a node, or wait for its end.
//!
//! Invariants:
//! - After `System::stop`, the node ends by itself. But `RaftActor` answers until it receives [`Shutdown`] or has no
//!   address left, so that `main` can still learn the result.
//! - The node's actor has only one [`WaitForEnd`] to answer, however many callers wait or have given up.

use actix::prelude::*;
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, Shared};

use super::actor::LIVENESS_CHECK_INTERVAL;
use crate::group::{StopMode, StopResult};
use crate::members::Leave;
use crate::message::StopNodeActors;
use crate::message::reply::CancellableWait;
use crate::messages::GetStatus;
use crate::monitoring::Phase;
use crate::node::parts::actor_died_error;
use crate::node::{LeaveWithChannel, Node};
use crate::{MembershipError, RaftActor, Shutdown, WaitForEnd};

/// The result with which the node ends. It stays available after the node's actor has stopped.
pub(crate) type NodeEnd = Shared<LocalBoxFuture<'static, StopResult>>;

pub(super) fn wait_for_end(node: &Addr<Node>) -> NodeEnd {
    node.send(WaitForEnd)
        .map(|response| response.unwrap_or_else(|_| actor_died_error()))
        .boxed_local()
        .shared()
}

impl RaftActor {
    /// Refuses further proposals, and returns a future that stops the node. This actor keeps running.
    fn shut_down(&self) -> impl Future<Output = StopResult> + use<> {
        self.shared.memory.stop_failures.begin_ending();
        let has_pending_commands = self.shared.unconfirmed.close();
        if !has_pending_commands {
            self.queue.close();
        }

        let unconfirmed = self.shared.unconfirmed.clone();
        let node = self.node.clone();
        let node_end = self.node_end.clone();
        let components = self.components.clone();
        async move {
            // A drain timeout is ignored here, because the check below reports any commands that are still pending.
            let _ = unconfirmed.drain().await;

            match node.send(Shutdown).await {
                Ok(result) => result?,
                // The node's actor has stopped. If it has died, some of its components may still be running.
                Err(_) => {
                    components.stop_all(StopMode::Abrupt).await?;
                    node_end.await?;
                }
            }
            unconfirmed.check_all_committed()
        }
    }

    /// Sends this actor [`SystemStopped`] when its actix system has stopped.
    pub(super) fn watch_system(&mut self, ctx: &Context<Self>) {
        let Some(watch) = self.system_watch.take() else {
            return;
        };

        let actor = ctx.address();
        actix_rt::spawn(async move {
            watch.wait_for_stop().await;
            actor.do_send(SystemStopped);
        });
    }

    /// Tells the watchers that the node has ended, and stops this actor when no more requests can arrive.
    fn clean_up_after_end(&mut self, ctx: &mut Context<Self>) {
        self.published_state = self.published_state.without_watchers();
        if !ctx.connected() {
            ctx.notify(StopActors);
        }
    }
}

impl Handler<Shutdown> for RaftActor {
    type Result = ResponseFuture<StopResult>;

    fn handle(&mut self, _: Shutdown, ctx: &mut Self::Context) -> Self::Result {
        let shutdown = self.shut_down();
        let actor = ctx.address();
        Box::pin(async move {
            let result = shutdown.await;
            actor.do_send(StopActors);
            result
        })
    }
}

/// Reports a call of `System::stop`, such as the one that actix-web makes after a signal.
#[derive(Message)]
#[rtype(result = "()")]
struct SystemStopped;

impl Handler<SystemStopped> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: SystemStopped, ctx: &mut Self::Context) {
        tracing::info!(node = %self.last_status.id, "stopping, because the actix system has stopped");

        let status = self.node.send(GetStatus).into_actor(self);
        ctx.spawn(status.map(|status, actor, _| {
            if let Ok(status) = status {
                actor.last_status = status;
            }
        }));

        let shutdown = self.shut_down().into_actor(self);
        // The stop has ended actors that a handler may need, which is like a failed request.
        self.shared.memory.stop_failures.record();
        ctx.spawn(shutdown.map(|_, actor, ctx| {
            // The actor of a failed node would keep running, and it has an address of this actor.
            actor.node.do_send(StopNodeActors);
            raft_storage::run_periodically(ctx, LIVENESS_CHECK_INTERVAL, Self::clean_up_after_end);
        }));
    }
}

impl Handler<WaitForEnd> for RaftActor {
    type Result = CancellableWait<StopResult>;

    fn handle(&mut self, _: WaitForEnd, _: &mut Self::Context) -> Self::Result {
        let node_end = self.node_end.clone();
        let unconfirmed = self.shared.unconfirmed.clone();
        CancellableWait::new(async move {
            node_end.await?;
            unconfirmed.check_all_committed()
        })
    }
}

impl Handler<Leave> for RaftActor {
    type Result = ResponseFuture<<Leave as Message>::Result>;

    fn handle(&mut self, message: Leave, ctx: &mut Self::Context) -> Self::Result {
        let node = self.node.clone();
        let unconfirmed = self.shared.unconfirmed.clone();
        let actor = ctx.address();

        Box::pin(async move {
            let left = match unconfirmed.drain_before_leaving().await {
                Ok(()) => node
                    .send(message)
                    .await
                    .unwrap_or(Err(MembershipError::NodeEnded)),
                Err(error) => Err(error),
            };

            match &left {
                Ok(()) => actor.do_send(StopActors),
                Err(error) => unconfirmed.reopen_after_failed_leave(error),
            }
            left
        })
    }
}

impl Handler<LeaveWithChannel> for RaftActor {
    type Result = ();

    fn handle(&mut self, message: LeaveWithChannel, _: &mut Self::Context) {
        let node = self.node.clone();
        let unconfirmed = self.shared.unconfirmed.clone();
        let mut views = self.published_state.subscribe();

        actix_rt::spawn(async move {
            match unconfirmed.drain_before_leaving().await {
                Ok(()) => drop(node.send(message).await),
                Err(error) => drop(message.0.send(Err(error))),
            }

            // If the node did not leave the cluster, accept commands again. This task does so because the caller may
            // have stopped waiting.
            let has_stayed = views
                .wait_for(|view| view.phase != Phase::Leaving)
                .await
                .is_ok_and(|view| matches!(view.phase, Phase::Running | Phase::Forming { .. }));
            if has_stayed {
                unconfirmed.reopen();
            }
        });
    }
}

/// A message that stops the actors of a node that has ended. It also stops their thread, unless the application shares
/// that thread.
#[derive(Message)]
#[rtype(result = "()")]
struct StopActors;

impl Handler<StopActors> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: StopActors, ctx: &mut Self::Context) {
        ctx.stop();
        if self.has_own_thread {
            Arbiter::current().stop();
        } else {
            self.node.do_send(StopNodeActors);
            self.delivery.do_send(StopNodeActors);
        }
    }
}
