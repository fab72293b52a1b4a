//! Requests about the applied log: reading it without a subscription, and waiting for a subscriber.
//!
//! Invariant: the wait for a subscriber runs on the node's thread. So the caller needs no timer, and the wait ends even
//! if the subscriber or the state machine is blocked.

use actix::prelude::*;
use raft_core::LogIndex;

use super::actor::forward;
use crate::message::catch_up::CatchUp;
use crate::{
    AppliedLog, CatchUpError, GetAppliedLog, NodeEnded, Raft, RaftActor, ReadError, ReadIndex,
    SubscriptionEnd,
};

impl Raft {
    /// Returns a reader for the entries that this node has applied.
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn applied_log(&self) -> Result<AppliedLog, NodeEnded> {
        let sent = self.addr().send(GetAppliedLog).await;
        sent.unwrap_or(Err(NodeEnded))
    }
}

forward! {
    GetAppliedLog => delivery, Err(NodeEnded);
}

impl Handler<CatchUp> for RaftActor {
    type Result = ResponseFuture<Result<LogIndex, CatchUpError>>;

    fn handle(&mut self, CatchUp(control): CatchUp, ctx: &mut Self::Context) -> Self::Result {
        let read_index = ctx.address().send(ReadIndex::new());
        let timeout = self.read_limiter.timeout;
        Box::pin(async move {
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
