//! Requests about the applied log: subscribing to it, reading it without a subscription, and waiting for a subscriber
//! or a condition.
//!
//! Invariant: the wait for a subscriber runs on the node's thread. So the caller needs no timer, and the wait ends even
//! if the subscriber or the state machine is blocked.

use std::future::ready;
use std::rc::Rc;
use std::time::Instant;

use actix::dev::{MessageResponse, OneshotSender};
use actix::prelude::*;
use raft_core::{LogIndex, NodeId};

use super::actor::forward;
use crate::delivery::{SaveCursors, WaitFor};
use crate::errors::NodeEnded;
use crate::message::catch_up::CatchUp;
use crate::message::reply::CancellableWait;
use crate::messages::{GetCursors, ReadIndex};
use crate::shared::warnings::LimitedWarning;
use crate::subscriptions::{CatchUpError, GetAppliedLog};
use crate::{
    ForgetCursor, Position, RaftActor, ReadError, Subscribe, SubscribeError, Subscription,
    SubscriptionEnd,
};

forward! {
    GetAppliedLog => delivery, Err(NodeEnded);
    SaveCursors => delivery, ();
    GetCursors => delivery, Err(NodeEnded);
    ForgetCursor => delivery, Err(SubscribeError::NodeEnded);
}

type Answer = Result<Subscription, SubscribeError>;

/// Logs the `Subscribe` requests that fail. Warnings and errors have separate limits, so a warning hides no error.
pub(crate) struct SubscribeLog {
    awaited: LimitedWarning,
    not_awaited: LimitedWarning,
}

impl SubscribeLog {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            awaited: LimitedWarning::new(node),
            not_awaited: LimitedWarning::new(node),
        }
    }

    fn log(&self, error: &SubscribeError, is_awaited: bool) {
        let now = Instant::now();
        if is_awaited {
            self.awaited
                .log(now, format_args!("an actor could not subscribe: {error}"));
        } else {
            self.not_awaited
                .log_error(now, format_args!("an actor could not subscribe: {error}"));
        }
    }
}

/// The response to [`Subscribe`], whose failure is logged.
pub struct SubscribeReply {
    answer: ResponseFuture<Answer>,
    /// `None` for a stream, whose caller cannot overlook the error.
    log: Option<Rc<SubscribeLog>>,
}

impl MessageResponse<RaftActor, Subscribe> for SubscribeReply {
    fn handle(self, _: &mut Context<RaftActor>, caller: Option<OneshotSender<Answer>>) {
        actix_rt::spawn(async move {
            let answer = self.answer.await;
            let caller = caller.filter(|caller| !caller.is_closed());
            if let Err(error) = &answer
                && let Some(log) = self.log
            {
                log.log(error, caller.is_some());
            }

            if let Some(caller) = caller {
                let _ = caller.send(answer);
            }
        });
    }
}

impl RaftActor {
    /// Passes `message` to the delivery actor at once, so that the subscription starts before any later proposal.
    fn start_subscription(&self, mut message: Subscribe) -> ResponseFuture<Answer> {
        if self.can_compact && !message.handles_compaction() {
            return Box::pin(ready(Err(SubscribeError::CompactionNotHandled)));
        }

        if message.start == Position::Now {
            self.shared.memory.history_end.hold_proposals_until_known();
        }
        // A subscriber outside of actix can still depend on the actors in the node's system.
        if message.system.is_none() && !self.has_own_system {
            message.system = System::try_current();
        }

        let sent = self.delivery.send(message);
        Box::pin(async { sent.await.unwrap_or(Err(SubscribeError::NodeEnded)) })
    }
}

impl Handler<Subscribe> for RaftActor {
    type Result = SubscribeReply;

    fn handle(&mut self, message: Subscribe, ctx: &mut Self::Context) -> Self::Result {
        let log = message
            .control
            .has_actor()
            .then(|| Rc::clone(&self.subscribe_log));
        let started = self.start_subscription(message);
        let node = ctx.address().downgrade();
        let stop_failures = self.shared.memory.stop_failures.clone();

        let answer = Box::pin(async move {
            let mut subscription = started.await.inspect_err(|_| stop_failures.record())?;
            subscription.node = Some(node.recipient());
            Ok(subscription)
        });
        SubscribeReply { answer, log }
    }
}

impl Handler<WaitFor> for RaftActor {
    type Result = ();

    fn handle(&mut self, waiter: WaitFor, _: &mut Self::Context) {
        self.delivery.do_send(waiter);
    }
}

impl Handler<CatchUp> for RaftActor {
    type Result = CancellableWait<Result<LogIndex, CatchUpError>>;

    fn handle(&mut self, CatchUp(control): CatchUp, ctx: &mut Self::Context) -> Self::Result {
        let read_index = ctx.address().send(ReadIndex::new());
        let timeout = self.read_limiter.timeout;

        CancellableWait::new(async move {
            let needed = match read_index.await {
                Ok(Err(ReadError::NodeEnded)) | Err(_) => {
                    return Err(SubscriptionEnd::NodeEnded.into());
                }
                Ok(read_index) => read_index?,
            };

            let mut position = control.watch_handled().ok_or(ReadError::Busy)?;
            loop {
                let handled = *position.borrow_and_update();
                if handled >= needed {
                    return Ok(needed);
                }

                if tokio::time::timeout(timeout, position.changed())
                    .await
                    .is_err()
                {
                    return Err(CatchUpError::Stalled {
                        handled,
                        needed,
                        waited: timeout,
                    });
                }
            }
        })
    }
}
