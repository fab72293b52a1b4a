//! `Node`: the actor that runs a [`Group`] (the node's logic). It reads the clock for the group, and does what needs
//! the actor's context.
//!
//! Invariants:
//! - Each handler turns a message into an [`Event`], and never waits.
//! - A flood of requests does not delay the timers. The mailbox contains only reads, whose number is limited, and
//!   messages from the node's own components, each of which has only a few in flight. Proposals wait in the
//!   [`ProposalQueue`](crate::group::commands::proposals::queue::ProposalQueue).

mod actors;
pub(crate) mod attempt;
pub(crate) mod clocks;
pub(crate) mod counting_receiver;
mod doubtful_settings;
pub(crate) mod first_state;
pub(crate) mod join;
mod list_start;
mod machine_thread;
pub(crate) mod parts;
pub(crate) mod resources;
pub(crate) mod shell;
mod slow_start;
pub(crate) mod spawn;
pub(crate) mod threads;
pub(crate) mod watched_store;
pub(crate) mod write_report;

use std::time::SystemTime;

use actix::prelude::*;
use raft_core::{LogId, NodeId};
use raft_net::{Inbound, Inquiry, PeerEvent, SnapshotArrived, SnapshotSent};

use crate::comparison::{Compare, CompareError, Comparison};
use crate::errors::{NodeEnded, ShortenLogError, SnapshotError};
use crate::group::commands::proposals::queue::ProposalsQueued;
use crate::group::event_loop::event::Event;
use crate::group::event_loop::leader_request::LeaderRequest;
use crate::group::membership::leaving::LeaveResult;
use crate::group::status::report::exchange::ReportCaller;
use crate::group::{Group, Now, StopResult};
use crate::members::{AllowUpgrade, GetVersions, Invite, Leave};
use crate::message::StopNodeActors;
use crate::message::labels::{LabelError, SetLabel};
use crate::message::reply::{DeferredReply, Reply, deferred_reply};
use crate::messages::{AdvertiseUrl, GetReport, GetStatus, ShortenLog, TakeSnapshot};
use crate::node::parts::actor_died_error;
use crate::node::shell::{ContextActions, Shell};
use crate::node::write_report::StorageProgress;
use crate::shared::message::{ComponentFailed, FromDelivery};
use crate::shared::reads::ReadJob;
use crate::{ClusterReport, MembershipError, Shutdown, WaitForEnd};

/// The actor that runs a [`Group`]. See the [module documentation](self).
pub(crate) struct Node {
    pub(crate) group: Group<Shell>,
    /// The timer that implements [`Ports::set_batch_timer`](crate::group::view::ports::Ports::set_batch_timer).
    pub(crate) timer: Option<SpawnHandle>,
}

/// The applier does the same when it ends, but its thread may stop before it has started.
impl Drop for Node {
    fn drop(&mut self) {
        self.group.memory.drop_waiting_callers();
    }
}

/// Asks the node to queue a read and confirm it with Raft.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct QueueRead(pub(crate) ReadJob);

/// Signals that reads are queued. The node sends this message to itself, so it arrives after up to 256 messages that
/// are already in the mailbox.
#[derive(Message)]
#[rtype(result = "()")]
struct ReadsQueued;

/// A [`Leave`] request from the [`Raft`](crate::Raft) handle. The actix system may stop together with the node, before
/// it delivers a handler's response, so the result is sent through a channel.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct LeaveWithChannel(pub(crate) tokio::sync::oneshot::Sender<LeaveResult>);

impl Node {
    fn handle_event(&mut self, event: Event, ctx: &mut Context<Self>) {
        let now = Now::read();
        self.group.handle(now, event);
        self.run_context_actions(ctx);
    }

    /// Performs the actions that the group has requested and that need the actor's context.
    fn run_context_actions(&mut self, ctx: &mut Context<Self>) {
        let ContextActions {
            wake_for_proposals,
            wake_for_reads,
            wake_for_writes,
            batch_timer_change,
            should_stop,
        } = std::mem::take(&mut self.group.ports.pending_actions);

        if wake_for_proposals {
            ctx.notify(ProposalsQueued);
        }
        if wake_for_reads {
            ctx.notify(ReadsQueued);
        }
        if wake_for_writes {
            ctx.notify(StorageProgress);
        }

        if let Some(change) = batch_timer_change {
            if let Some(timer) = self.timer.take() {
                ctx.cancel_future(timer);
            }
            if let Some(delay) = change {
                self.timer = Some(ctx.run_later(delay, |node, ctx| {
                    node.timer = None;
                    node.handle_event(Event::BatchTimerExpired, ctx);
                }));
            }
        }

        if should_stop {
            ctx.stop();
        }
    }

    /// Handles a request that is answered later.
    fn handle_request<R>(
        &mut self,
        fallback: fn() -> R,
        event: impl FnOnce(Reply<R>) -> Event,
        ctx: &mut Context<Self>,
    ) -> DeferredReply<R> {
        let (later, answer) = deferred_reply(fallback);
        self.handle_event(event(answer), ctx);
        later
    }
}

impl Actor for Node {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let interval = self.group.view.config.timer_interval();
        raft_storage::run_periodically(ctx, interval, |node, ctx| {
            node.handle_event(Event::Tick, ctx)
        });
        self.handle_event(Event::Started, ctx);
    }
}

/// Implements handlers that turn messages into events and send no answer.
macro_rules! events {
    ($($message:ty => $event:expr,)*) => {$(
        impl Handler<$message> for Node {
            type Result = ();

            fn handle(&mut self, message: $message, ctx: &mut Self::Context) {
                let event: fn($message) -> Event = $event;
                self.handle_event(event(message), ctx);
            }
        }
    )*};
}

events! {
    Event => |event| event,
    Inbound => Event::FramesReceived,
    PeerEvent => Event::ConnectionChanged,
    SnapshotSent => Event::SnapshotSent,
    Inquiry => Event::InquiryReceived,
    FromDelivery => Event::FromApplier,
    ComponentFailed => |ComponentFailed(failure)| Event::ComponentFailed(failure),
    ProposalsQueued => |_| Event::ProposalsQueued,
    ReadsQueued => |_| Event::ReadsQueued,
    AllowUpgrade => |_| Event::AllowUpgrade,
    AdvertiseUrl => |AdvertiseUrl(url)| Event::UrlAdvertised(url),
}

/// Implements handlers for requests that are answered later. Each has a fallback answer in case the node's actor dies.
macro_rules! requests {
    ($($message:ty => $result:ty, $fallback:expr, $event:expr;)*) => {$(
        impl Handler<$message> for Node {
            type Result = DeferredReply<$result>;

            fn handle(&mut self, message: $message, ctx: &mut Self::Context) -> Self::Result {
                let event: fn($message, Reply<$result>) -> Event = $event;
                self.handle_request($fallback, |answer| event(message, answer), ctx)
            }
        }
    )*};
}

fn node_ended<T>() -> Result<T, MembershipError> {
    Err(MembershipError::NodeEnded)
}

requests! {
    SnapshotArrived => bool, || false, Event::SnapshotArrived;
    TakeSnapshot => Result<LogId, SnapshotError>, || Err(SnapshotError::NodeEnded),
        |_, answer| Event::TakeSnapshot(answer);
    ShortenLog => Result<(), ShortenLogError>, || Err(SnapshotError::NodeEnded.into()), Event::ShortenLog;
    Compare => Result<Comparison, CompareError>, || Err(CompareError::NodeEnded), Event::Compare;
    Invite => Result<NodeId, MembershipError>, node_ended, Event::Invite;
    GetReport => Result<ClusterReport, NodeEnded>, || Err(NodeEnded),
        |request, reply| Event::Report(request, ReportCaller { time: SystemTime::now(), reply });
    Leave => LeaveResult, node_ended, Event::Leave;
    Shutdown => StopResult, actor_died_error, |_, answer| Event::Shutdown(answer);
    WaitForEnd => StopResult, actor_died_error, |_, answer| Event::WaitForEnd(answer);
}

impl<T: 'static, M: LeaderRequest<Result = Result<T, MembershipError>>> Handler<M> for Node {
    type Result = DeferredReply<M::Result>;

    fn handle(&mut self, message: M, ctx: &mut Self::Context) -> Self::Result {
        self.handle_request(node_ended, |reply| message.into_event(reply), ctx)
    }
}

impl Handler<LeaveWithChannel> for Node {
    type Result = ();

    fn handle(&mut self, LeaveWithChannel(caller): LeaveWithChannel, ctx: &mut Self::Context) {
        let answer = Reply::for_caller(caller, node_ended);
        self.handle_event(Event::Leave(Leave::default(), answer), ctx);
    }
}

impl Handler<QueueRead> for Node {
    type Result = ();

    fn handle(&mut self, QueueRead(job): QueueRead, ctx: &mut Self::Context) {
        self.group.queue_read(job);
        self.run_context_actions(ctx);
    }
}

impl Handler<StorageProgress> for Node {
    type Result = ();

    fn handle(&mut self, _: StorageProgress, ctx: &mut Self::Context) {
        self.group.ports.write_report.on_wakeup();
        self.handle_event(Event::WriteCompleted, ctx);
    }
}

impl Handler<GetStatus> for Node {
    type Result = MessageResult<GetStatus>;

    fn handle(&mut self, _: GetStatus, ctx: &mut Self::Context) -> Self::Result {
        // Process completed writes first, so that the status includes them.
        self.handle_event(Event::WriteCompleted, ctx);
        MessageResult(self.group.status())
    }
}

impl Handler<GetVersions> for Node {
    type Result = MessageResult<GetVersions>;

    fn handle(&mut self, _: GetVersions, ctx: &mut Self::Context) -> Self::Result {
        // Handle an event first to refresh the node's published state, so that `GetHealth` reports the same versions as
        // this response.
        self.handle_event(Event::WriteCompleted, ctx);
        MessageResult(self.group.version_status())
    }
}

impl Handler<StopNodeActors> for Node {
    type Result = ();

    fn handle(&mut self, _: StopNodeActors, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

impl Handler<SetLabel> for Node {
    type Result = Result<(), LabelError>;

    fn handle(&mut self, label: SetLabel, _: &mut Self::Context) -> Self::Result {
        self.group.set_label(label)
    }
}
