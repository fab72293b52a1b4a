//! The handlers of messages that become proposals.
//!
//! Invariant: the failure of a command is logged if it was sent with `do_send`, or if its caller no longer waits.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use actix::dev::{MessageResponse, OneshotSender};
use actix::prelude::*;
use raft_core::NodeId;
use tokio::sync::oneshot;

use crate::group::commands::proposals::queue::{ProposalsQueued, QueuedReply};
use crate::message::OnBusy;
use crate::message::reply::{Caller, DeferredReply, Observer};
use crate::messages::ProposeBatch;
use crate::sessions::{Cancel, CloseSession};
use crate::shared::warnings::LimitedWarning;
use crate::{Committed, OpenSession, Propose, ProposeError, RaftActor};

type Outcome = Result<Committed, ProposeError>;

/// Receives the outcomes of the proposals that have no caller, and logs the failures.
pub(crate) struct FailureLog {
    single: Arc<Observer<Outcome>>,
    batch: Arc<Observer<Vec<Outcome>>>,
}

impl FailureLog {
    pub(crate) fn new(node: NodeId) -> Self {
        // Refusals by the state machine can be routine. They have their own limit, so that they hide no lost command.
        let refused = LimitedWarning::new(node);
        let failed = LimitedWarning::new(node);
        let log = Arc::new(move |outcome: Outcome| {
            let (warning, error) = match outcome {
                Ok(_)
                | Err(
                    ProposeError::ResponseForgotten { .. }
                    | ProposeError::ResponseNotEncoded { .. },
                ) => return,
                Err(error @ ProposeError::Refused { .. }) => (&refused, error),
                Err(error) => (&failed, error),
            };

            // The text is quoted, because the reason of a refusal can contain a user's input.
            let error = error.to_string();
            warning.log(
                Instant::now(),
                format_args!(
                    "a proposal whose caller has gone or that was sent with `do_send` has failed, and is not \
                     retried: {error:?}"
                ),
            );
        });

        let log_each = Arc::clone(&log);
        Self {
            single: Observer::new(move |outcome| log(outcome)),
            batch: Observer::new(move |all: Vec<_>| all.into_iter().for_each(&*log_each)),
        }
    }
}

/// A reply that goes to the [`FailureLog`] if its message has no caller.
pub struct LoggedReply<R>(pub(super) R, Rc<FailureLog>);

impl<A: Actor> MessageResponse<A, Propose> for LoggedReply<QueuedReply> {
    fn handle(self, _: &mut A::Context, caller: Option<OneshotSender<Outcome>>) {
        self.0.enqueue(Caller::or_observer(caller, &self.1.single));
    }
}

impl<A: Actor> MessageResponse<A, ProposeBatch> for LoggedReply<DeferredReply<Vec<Outcome>>> {
    fn handle(self, _: &mut A::Context, caller: Option<OneshotSender<Vec<Outcome>>>) {
        self.0
            .attach_caller(Caller::or_observer(caller, &self.1.batch));
    }
}

/// Returns `reply` unchanged. If `must_notify` is set, first tells the node that proposals are queued.
fn notify_node_of_proposal<R>(actor: &mut RaftActor, (reply, must_notify): (R, bool)) -> R {
    if must_notify {
        actor.node.do_send(ProposalsQueued);
    }
    reply
}

impl Handler<Propose> for RaftActor {
    type Result = LoggedReply<QueuedReply>;

    fn handle(&mut self, mut message: Propose, _: &mut Self::Context) -> Self::Result {
        if self.shared.has_database {
            message.escape_prefix();
        }

        let queued = self.queue.propose(message, Instant::now);
        let reply = notify_node_of_proposal(self, queued);
        LoggedReply(reply, Rc::clone(&self.failure_log))
    }
}

impl Handler<ProposeBatch> for RaftActor {
    type Result = LoggedReply<DeferredReply<Vec<Outcome>>>;

    fn handle(&mut self, mut batch: ProposeBatch, _: &mut Self::Context) -> Self::Result {
        if self.shared.has_database {
            batch.0.iter_mut().for_each(Propose::escape_prefix);
        }

        let queued = self.queue.propose_batch(batch, Instant::now);
        let reply = notify_node_of_proposal(self, queued);
        LoggedReply(reply, Rc::clone(&self.failure_log))
    }
}

/// The request of [`Raft::queue_batch`](crate::Raft::queue_batch). It is answered at once, with a channel for the
/// outcomes.
#[derive(Message)]
#[rtype(result = "Result<oneshot::Receiver<Vec<Outcome>>, ProposeError>")]
pub(super) struct QueueBatch(pub(super) Vec<Propose>);

impl Handler<QueueBatch> for RaftActor {
    type Result = Result<oneshot::Receiver<Vec<Outcome>>, ProposeError>;

    fn handle(&mut self, QueueBatch(mut batch): QueueBatch, _: &mut Self::Context) -> Self::Result {
        for propose in &mut batch {
            propose.on_busy = OnBusy::Wait;
            if self.shared.has_database {
                propose.escape_prefix();
            }
        }
        self.queue.check_room_for_batch(&batch)?;

        let queued = self.queue.queue_batch(batch, Instant::now);
        let reply = notify_node_of_proposal(self, queued);

        let (caller, outcomes) = oneshot::channel();
        reply.attach_caller(Caller::or_observer(Some(caller), &self.failure_log.batch));
        Ok(outcomes)
    }
}

/// Implements the handlers of the messages about sessions. Each row names a message and the queue method to call.
macro_rules! proposals {
    ($($message:ty => $method:ident;)*) => {$(
        impl Handler<$message> for RaftActor {
            type Result = DeferredReply<<$message as Message>::Result>;

            fn handle(&mut self, message: $message, _: &mut Self::Context) -> Self::Result {
                let reply = self.queue.$method(message, Instant::now);
                notify_node_of_proposal(self, reply)
            }
        }
    )*};
}

proposals! {
    OpenSession => open_session;
    CloseSession => close_session;
    Cancel => cancel;
}
