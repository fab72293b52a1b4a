//! Requests about the applied log: subscribing to it, reading it without a subscription, and waiting for a subscriber.
//!
//! Invariant: the wait for a subscriber runs on the node's thread. So the caller needs no timer, and the wait ends even
//! if the subscriber or the state machine is blocked.

use std::rc::Rc;
use std::time::Instant;

use actix::prelude::*;
use raft_core::LogIndex;

use super::actor::forward;
use crate::message::catch_up::CatchUp;
use crate::message::reply::CancellableWait;
use crate::{
    CatchUpError, ForgetCursor, GetAppliedLog, NodeEnded, RaftActor, ReadError, ReadIndex,
    Subscribe, SubscribeError, SubscriptionEnd,
};

forward! {
    GetAppliedLog => delivery, Err(NodeEnded);
    ForgetCursor => delivery, Err(SubscribeError::NodeEnded);
}

impl Handler<Subscribe> for RaftActor {
    type Result = ResponseFuture<<Subscribe as Message>::Result>;

    fn handle(&mut self, mut message: Subscribe, ctx: &mut Self::Context) -> Self::Result {
        // A subscriber outside of actix can still depend on the actors in the node's system.
        if message.system.is_none() && !self.has_own_system {
            message.system = System::try_current();
        }

        // A caller that asks for a stream cannot overlook the error.
        let warning = message
            .control
            .has_actor()
            .then(|| Rc::clone(&self.subscribe_warning));
        let sent = self.delivery.send(message);
        let node = ctx.address().downgrade();
        let stop_failures = self.memory.stop_failures.clone();

        Box::pin(async move {
            let answer = sent.await.unwrap_or(Err(SubscribeError::NodeEnded));
            if let Err(error) = &answer
                && let Some(warning) = warning
            {
                warning.log(
                    Instant::now(),
                    format_args!("an actor could not subscribe: {error}"),
                );
            }

            let mut subscription = answer.inspect_err(|_| stop_failures.record())?;
            subscription.node = Some(node.recipient());
            Ok(subscription)
        })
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
