//! `RaftActor`: the actor to which applications send their requests.
//!
//! The actor protects the [`Node`] from overload: it counts proposals and reads, and refuses those that exceed the
//! limits, so the protocol, its timers and its connections are not delayed.
//!
//! Invariants:
//! - Actix lets the other tasks of the thread run after 256 consecutive messages, so a burst of messages delays those
//!   tasks only briefly.
//! - If the node's actor dies, `RaftActor` detects this, answers all callers, and stops the node's other components.

use std::rc::Rc;
use std::time::{Duration, Instant};

use actix::prelude::*;

use crate::api::handle::SharedState;
use crate::api::proposals::FailureLog;
use crate::api::stop::NodeEnd;
use crate::api::subscriptions::SubscribeLog;
use crate::api::watchers::StatusWatchers;
use crate::comparison::{Compare, CompareError};
use crate::delivery::{Delivery, SystemWatch};
use crate::errors::{NodeEnded, SnapshotError};
use crate::group::StopMode;
use crate::group::commands::proposals::queue::ProposalQueue;
use crate::group::commands::reads::ReadLimiter;
use crate::group::status::observer::PublishedState;
use crate::members::{
    AllowUpgrade, ChangeMembership, GetMembers, GetVersions, Invite, LabelError, SetLabel,
    TransferLeadership, VersionStatus, WatchLabels,
};
use crate::message::reply::DeferredReply;
use crate::messages::{
    AdvertiseUrl, GetHealth, GetReport, GetStatus, ReadIndex, TakeSnapshot, Watch,
};
use crate::metrics::Counter;
use crate::monitoring::{NodeStatus, Phase};
use crate::node::parts::Components;
use crate::node::{Node, QueueRead};
use crate::sessions::Resolve;
use crate::shared::reads::ReadJob;
use crate::{MembershipError, NodeFailure, Read};

/// How often `RaftActor` checks whether the `Node` actor, which runs the protocol, and the watchers are still alive.
pub(super) const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The actor of a node. Start it with [`start`](Self::start), or with [`start_with`](Self::start_with) if you have a
/// state machine, and send it messages.
///
/// This example starts one of three nodes. The [crate's first example](crate) also receives the commands.
///
/// ```
/// use raft_actor::{Config, Propose, RaftActor, Shutdown};
///
/// # #[actix::main]
/// # async fn main() -> anyhow::Result<()> {
/// let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
/// # let nodes = ["memory/actor:1"];
/// let config = Config::at(nodes[0]).cluster(nodes).data_dir("data/1");
/// # let config = config.memory(raft_actor::MemoryDisk::new());
/// let raft = RaftActor::start(config).await?;
///
/// raft.send(Propose::new("hello")).await??;
/// raft.send(Shutdown).await??;
/// # Ok(())
/// # }
/// ```
///
/// | task | message |
/// |---|---|
/// | propose a command | [`Propose`](crate::Propose) |
/// | receive the committed commands as [`Delivered`](crate::Delivered) | [`Subscribe`](crate::Subscribe) |
/// | read the state machine | [`Read`] |
/// | run a task on the leader | [`WatchLeadership`](crate::WatchLeadership) |
/// | change the members | [`ChangeMembership`], [`Leave`](crate::members::Leave) |
/// | monitor the cluster | [`GetReport`], [`GetHealth`] |
/// | stop the node | [`Shutdown`](crate::Shutdown) |
///
/// The module [`messages`](crate::messages) lists further requests. Applications without actix use
/// [`Raft`](crate::Raft) instead, which has methods for these requests.
pub struct RaftActor {
    pub(crate) node: Addr<Node>,
    pub(crate) node_end: NodeEnd,
    pub(crate) system_watch: Option<SystemWatch>,
    pub(crate) delivery: Addr<Delivery>,
    pub(crate) queue: Rc<ProposalQueue>,
    pub(crate) read_limiter: ReadLimiter,
    pub(crate) failure_log: Rc<FailureLog>,
    pub(crate) subscribe_log: Rc<SubscribeLog>,
    pub(crate) leader_task_failures: Counter,
    pub(crate) status_watchers: StatusWatchers,
    pub(crate) components: Components,
    /// The status to report when the node's actor has stopped.
    pub(crate) last_status: NodeStatus,
    pub(crate) published_state: Rc<PublishedState>,
    pub(crate) has_own_thread: bool,
    pub(crate) has_own_system: bool,
    /// Whether the node has a state machine or a limit for the length of its log.
    pub(crate) can_compact: bool,
    pub(crate) shared: SharedState,
}

impl Actor for RaftActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // `ProposalQueue` has limits, so the mailbox needs none. A bounded mailbox would not refuse messages. It would
        // only make senders wait, at the cost of two allocations for every proposal.
        ctx.set_mailbox_capacity(0);

        self.watch_system(ctx);
        raft_storage::run_periodically(ctx, LIVENESS_CHECK_INTERVAL, |actor, _| {
            actor.check_node_alive();
            actor.status_watchers.remove_stopped();
        });
    }
}

impl RaftActor {
    /// Reports a node failure if the node's actor has died. During a shutdown, that actor is expected to stop, and the
    /// [`Shutdown`](crate::Shutdown) handler does the cleanup.
    pub(crate) fn check_node_alive(&mut self) {
        if self.node.connected() || !self.queue.is_open() {
            return;
        }

        let failure = NodeFailure::PartStopped("the node's actor");
        tracing::error!(node = %self.last_status.id, "the node has failed: {failure}");
        self.published_state.publish_failure(failure.clone());
        self.queue.fail(failure);
        drop(self.queue.take_all());

        let parts = self.components.clone();
        actix_rt::spawn(async move {
            if let Err(error) = parts.stop_all(StopMode::Abrupt).await {
                tracing::error!("could not close all parts of the failed node: {error}");
            }
        });
    }
}

/// Passes the read `job`, if there is one, to the node, and returns `reply` unchanged.
pub(super) fn queue_read<R>(actor: &mut RaftActor, (reply, job): (R, Option<ReadJob>)) -> R {
    if let Some(job) = job {
        actor.node.do_send(QueueRead(job));
    }
    reply
}

/// The response to a message that another actor answers.
pub(super) trait ForwardedResponse {
    fn is_error(&self) -> bool {
        false
    }
}

impl<T, E> ForwardedResponse for Result<T, E> {
    fn is_error(&self) -> bool {
        self.is_err()
    }
}

impl ForwardedResponse for () {}
impl ForwardedResponse for bool {}
impl ForwardedResponse for VersionStatus {}

/// Implements the handlers of messages that another actor answers. Each row names a message, the field that holds
/// that actor's address, and the response to send if that actor has stopped.
macro_rules! forward {
    ($($message:ty => $actor:ident, $fallback:expr;)*) => {$(
        impl Handler<$message> for RaftActor {
            type Result = ResponseFuture<<$message as Message>::Result>;

            fn handle(&mut self, message: $message, _: &mut Self::Context) -> Self::Result {
                let sent = self.$actor.send(message);
                let stop_failures = self.shared.memory.stop_failures.clone();
                Box::pin(async move {
                    let response = sent.await.unwrap_or($fallback);
                    if $crate::api::actor::ForwardedResponse::is_error(&response) {
                        stop_failures.record();
                    }
                    response
                })
            }
        }
    )*};
}
pub(crate) use forward;

forward! {
    TakeSnapshot => node, Err(SnapshotError::NodeEnded);
    Invite => node, Err(MembershipError::NodeEnded);
    ChangeMembership => node, Err(MembershipError::NodeEnded);
    TransferLeadership => node, Err(MembershipError::NodeEnded);
    GetMembers => node, Err(MembershipError::NodeEnded);
    SetLabel => node, Err(LabelError::NodeEnded);
    GetReport => node, Err(NodeEnded);
    AdvertiseUrl => node, ();
    Compare => node, Err(CompareError::NodeEnded);
    // If the node's actor has died, all versions in the response are 0.
    GetVersions => node, VersionStatus::default();
}

impl<S: 'static, R: Send + 'static> Handler<Read<S, R>> for RaftActor {
    type Result = DeferredReply<<Read<S, R> as Message>::Result>;

    fn handle(&mut self, message: Read<S, R>, _: &mut Self::Context) -> Self::Result {
        let reply = self.read_limiter.read(message, Instant::now());
        queue_read(self, reply)
    }
}

impl Handler<ReadIndex> for RaftActor {
    type Result = DeferredReply<<ReadIndex as Message>::Result>;

    fn handle(&mut self, message: ReadIndex, _: &mut Self::Context) -> Self::Result {
        let reply = self.read_limiter.read_index(message, Instant::now());
        queue_read(self, reply)
    }
}

impl Handler<Resolve> for RaftActor {
    type Result = DeferredReply<<Resolve as Message>::Result>;

    fn handle(&mut self, message: Resolve, _: &mut Self::Context) -> Self::Result {
        let reply = self.read_limiter.resolve(message, Instant::now());
        queue_read(self, reply)
    }
}

impl Handler<GetStatus> for RaftActor {
    type Result = ResponseFuture<NodeStatus>;

    fn handle(&mut self, message: GetStatus, _: &mut Self::Context) -> Self::Result {
        let sent = self.node.send(message);
        let node_end = self.node_end.clone();
        let mut last = self.last_status.clone();
        Box::pin(async move {
            if let Ok(status) = sent.await {
                return status;
            }

            last.phase = match node_end.await {
                Ok(()) => Phase::ShuttingDown,
                Err(failure) => Phase::Failed(failure),
            };
            last
        })
    }
}

impl Handler<AllowUpgrade> for RaftActor {
    type Result = ();

    fn handle(&mut self, message: AllowUpgrade, _: &mut Self::Context) {
        self.node.do_send(message);
    }
}

impl Handler<Watch> for RaftActor {
    type Result = MessageResult<Watch>;

    fn handle(&mut self, _: Watch, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.published_state.subscribe())
    }
}

impl Handler<WatchLabels> for RaftActor {
    type Result = MessageResult<WatchLabels>;

    fn handle(&mut self, _: WatchLabels, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.published_state.labels.subscribe())
    }
}

impl Handler<GetHealth> for RaftActor {
    type Result = MessageResult<GetHealth>;

    fn handle(&mut self, _: GetHealth, _: &mut Self::Context) -> Self::Result {
        // Check now, because the next periodic liveness check can be up to 100 ms away.
        self.check_node_alive();
        MessageResult(self.published_state.health())
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    /// Makes the node's actor panic, as a bug would.
    #[derive(Message)]
    #[rtype(result = "()")]
    struct PanicRequest;

    impl Handler<PanicRequest> for crate::node::Node {
        type Result = ();

        fn handle(&mut self, _: PanicRequest, _: &mut Self::Context) {
            panic!("as the test wants it");
        }
    }

    impl Handler<PanicRequest> for RaftActor {
        type Result = ();

        fn handle(&mut self, _: PanicRequest, _: &mut Self::Context) {
            self.node.do_send(PanicRequest);
        }
    }

    #[actix::test]
    async fn the_health_of_a_dead_node_is_reported() {
        let config = crate::Config::new(NodeId(1))
            .peers([(NodeId(1), test_support::free_address())])
            .memory(crate::MemoryDisk::new());
        let raft = RaftActor::spawn(config).unwrap();
        let mut views = raft.send(crate::messages::Watch).await.unwrap();
        let is_ready = async || raft.send(GetHealth).await.unwrap().ready;
        test_support::asynchronous::wait_until("readiness", is_ready).await;

        raft.do_send(PanicRequest);
        let failed = |view: &crate::monitoring::NodeView| matches!(view.phase, Phase::Failed(_));
        tokio::time::timeout(test_support::TIMEOUT, views.wait_for(failed))
            .await
            .expect("the failure was not shown")
            .unwrap();

        let health = raft.send(GetHealth).await.unwrap();
        assert!(
            !health.live && !health.ready && health.leader.is_none(),
            "{health:?}"
        );

        raft.send(crate::Shutdown).await.unwrap().unwrap_err();
    }
}
