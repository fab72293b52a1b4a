//! The caller's side of a [direct read](crate::shared::direct_reads).

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use actix::prelude::*;

use super::actor::queue_read;
use crate::message::reply::DeferredReply;
use crate::{Consistency, Raft, RaftActor, ReadError};

/// Waits until the database is recent enough for a read.
#[derive(Message)]
#[rtype(result = "Result<(), ReadError>")]
struct AwaitDatabase(Consistency);

impl Handler<AwaitDatabase> for RaftActor {
    type Result = DeferredReply<Result<(), ReadError>>;

    fn handle(&mut self, message: AwaitDatabase, _: &mut Self::Context) -> Self::Result {
        let reply = self.read_limiter.direct(message.0, Instant::now());
        queue_read(self, reply)
    }
}

impl Raft {
    /// Returns the `read_handle` of the node's database, once that is recent enough for `consistency`. If this returns
    /// `None`, use [`read`](Self::read) or [`read_stale`](Self::read_stale), which wait or report the cause.
    #[doc(hidden)]
    pub async fn read_handle<T: Any + Send + Sync>(
        &self,
        consistency: Consistency,
    ) -> Result<Option<Arc<T>>, ReadError> {
        if !self.shared.has_database {
            return Ok(None);
        }

        let is_stale = consistency == Consistency::Stale;
        let reads = &self.shared.memory.direct_reads;
        let handle = |sees_own_writes| reads.handle(sees_own_writes)?.downcast().ok();
        if is_stale && let Some(handle) = handle(true) {
            return Ok(Some(handle));
        }

        let waited = self.addr().send(AwaitDatabase(consistency)).await;
        match waited.unwrap_or(Err(ReadError::NodeEnded)) {
            Err(ReadError::TimedOut { .. } | ReadError::Outvoted) if is_stale => {
                reads.stop_waiting_for_own_writes()
            }
            result => result?,
        }
        Ok(handle(false))
    }
}
