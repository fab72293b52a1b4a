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
            self.shared.memory.record_client_read();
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

#[cfg(all(test, feature = "rocksdb"))]
mod tests {
    use test_support::asynchronous::wait_until;

    use super::*;
    use crate::rocks::{Application, Rocks, Transaction};
    use crate::{ApplyError, Config, EntryContext, OnDisk};

    struct Empty;

    impl Application for Empty {
        type Command = ();
        type Response = ();

        fn apply(_: &Transaction<'_>, _: EntryContext, (): ()) -> Result<(), ApplyError> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn stale_reads_slow_down_the_background_work_although_they_send_no_message() {
        let folder = tempfile::tempdir().unwrap();
        let config = Config::at("memory/direct-read:1").lead();
        let machine = OnDisk::<Rocks<Empty>>::new();
        let raft = Raft::start_with(config.data_dir(folder.path()), machine);
        let raft = raft.await.unwrap();
        let read = || Rocks::<Empty>::read(&raft, Consistency::Stale);
        let is_slowed_down = || raft.shared.memory.transfer_rate.limit().is_some();

        // Only the first read can have to wait for the database.
        read().await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        wait_until("full speed", async || !is_slowed_down()).await;

        wait_until("a lower speed", async || {
            read().await.unwrap();
            is_slowed_down()
        })
        .await;
        raft.shutdown().await.unwrap();
    }
}
