//! The actor that writes the log, usually on a thread of its own.
//!
//! The actor blocks during a sync. Writes that arrive in the meantime wait in its mailbox and become the next batch.
//! This is a group commit without a timer. A batch ends when the mailbox is empty, when the batch is large enough, or
//! after the 256 messages that actix handles in a row.
//!
//! Invariants:
//! - [`WithheldMessages::release`](raft_core::WithheldMessages::release) is called in one place, after the sync.
//! - Writes are carried out and confirmed in order. A [`WriteResult`] also confirms all earlier writes.
//! - A failure is reported once. After a failure, nothing is written, confirmed or released. No supervisor restarts
//!   the actor. To continue, open the store again.
//!
//! Limits: `raft_core` limits the number and size of the writes that wait here.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use actix::{
    Actor, ActorContext, Addr, Arbiter, AsyncContext, Context, Handler, Message, Recipient,
};
use raft_core::{DurableMessage, NodeId, Persist, WithheldMessages, WriteId};

use crate::{Batch, LogStore, MetadataUpdate, StorageError};

/// A batch with this many bytes of entries is written even if more writes are waiting.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// How often [`LogStore::settle`] is called to sync the data that no acknowledgement depends on.
const PERIODIC_SYNC_INTERVAL: Duration = Duration::from_millis(500);

/// Writes that take longer than this are logged. The value is the usual minimum election timeout.
const SLOW_WRITE_THRESHOLD: Duration = Duration::from_millis(500);

/// The actor that writes the log. Send it a [`Write`] with `do_send`: if the future of a `send` is dropped, the message
/// is withdrawn, which must not happen to a vote.
pub struct LogStorage {
    /// The log store, or `None` after it was closed.
    store: Option<Box<dyn LogStore>>,
    listener: Box<dyn WriteListener>,
    pending_writes: PendingWrites,
    /// Whether a [`Flush`] has been sent and not handled yet.
    flush_scheduled: bool,
    last_periodic_sync: Instant,
    failure: Option<StorageError>,
    /// Whether the last attempt has succeeded, so that a lasting failure is logged once.
    has_saved_outcomes: bool,
    has_own_thread: bool,
}

/// A handle to a running [`LogStorage`] actor.
#[derive(Clone, Debug)]
pub struct LogStorageHandle {
    /// The address that accepts [`Write`], [`MetadataUpdate`] and [`Close`].
    pub addr: Addr<LogStorage>,
}

/// Asks the actor to make these writes durable, in order. The result is reported to the [`WriteListener`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Write(pub Vec<Persist>);

/// Receives the result of each write after its sync, on the writing thread. The next batch waits until the listener
/// returns. Every recipient of [`WriteResult`] is a listener.
pub trait WriteListener: Send {
    /// Receives the result of a write. After an error, no further results are delivered.
    fn hear(&mut self, result: WriteResult);

    /// Returns whether the listener still needs write results. If not, the storage actor stops.
    fn is_there(&self) -> bool;
}

impl WriteListener for Recipient<WriteResult> {
    fn hear(&mut self, result: WriteResult) {
        self.do_send(result);
    }

    fn is_there(&self) -> bool {
        self.connected()
    }
}

/// Reports which writes are durable, or why a write failed.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct WriteResult(pub Result<DurableWrites, StorageError>);

/// All writes up to and including `through` are durable.
#[derive(Clone, Debug)]
pub struct DurableWrites {
    /// The id of the last durable write, to be passed to [`Input::Persisted`](raft_core::Input::Persisted).
    pub through: WriteId,
    /// The Raft messages that were waiting for these writes and can be sent now, in order, each with its destination
    /// node.
    pub messages: Vec<(NodeId, DurableMessage)>,
}

/// Writes all pending data, closes the store, and stops the actor and its thread. Once the response arrives, even if
/// it is an error, the data folder can be opened again. A [`MailboxError`](actix::MailboxError) means that the actor
/// had already stopped. The folder can be opened in that case, too.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<(), StorageError>")]
pub struct Close;

/// Tells the actor to write the pending batch. The actor sends this to itself as a notification, which can overtake
/// messages in the mailbox.
#[derive(Message)]
#[rtype(result = "()")]
struct Flush;

/// The writes that wait for the next sync.
#[derive(Default)]
struct PendingWrites {
    batch: Batch,
    last_write_id: Option<WriteId>,
    withheld_messages: Vec<WithheldMessages>,
    entry_bytes: usize,
}

impl PendingWrites {
    fn push(&mut self, persist: Persist) {
        if let Some(from) = persist.removes_log_from() {
            for withheld in &mut self.withheld_messages {
                withheld.drop_claims_from(from);
            }
        }

        self.entry_bytes += persist
            .append
            .iter()
            .map(raft_core::Entry::size_bytes)
            .sum::<usize>();
        if let Some(write) = persist.snapshot {
            self.batch.push_snapshot(*write);
        }
        self.batch
            .push(persist.hard_state, persist.truncate_from, persist.append);

        self.last_write_id = Some(persist.write);
        self.withheld_messages.push(persist.then);
    }
}

impl LogStorage {
    /// Starts the actor on a thread of its own. It reports the result of every write to `listener`. This needs a
    /// running actor system.
    ///
    /// The actor stops after a [`Close`], when its last address is dropped, when the listener no longer needs results,
    /// or when the actor system stops. In each case, the store is closed properly. Pending writes are carried out
    /// first, unless the actor system stops. In that case, the listener receives [`StorageError::Ended`].
    #[must_use]
    pub fn start(
        store: Box<dyn LogStore>,
        listener: impl WriteListener + 'static,
    ) -> LogStorageHandle {
        let thread = actix_rt::Arbiter::builder().name(|_, _| "raft-log-write".into());
        Self::start_on(&thread.build().handle(), store, listener)
    }

    /// Starts the actor on `thread`, which ends when the actor stops.
    #[doc(hidden)]
    #[must_use]
    pub fn start_on(
        thread: &actix::ArbiterHandle,
        store: Box<dyn LogStore>,
        listener: impl WriteListener + 'static,
    ) -> LogStorageHandle {
        let addr = Self::start_in_arbiter(thread, |_| Self::new(store, Box::new(listener), true));
        LogStorageHandle { addr }
    }

    /// Starts the actor on this thread, which is blocked during each sync. This is faster if there are only a few
    /// writers, because no other thread has to be woken. It is also meant for simulations, in which virtual time must
    /// not pass while another thread works.
    #[must_use]
    pub fn start_on_current_thread(
        store: Box<dyn LogStore>,
        listener: impl WriteListener + 'static,
    ) -> LogStorageHandle {
        let addr = Self::new(store, Box::new(listener), false).start();
        LogStorageHandle { addr }
    }

    fn new(
        store: Box<dyn LogStore>,
        listener: Box<dyn WriteListener>,
        has_own_thread: bool,
    ) -> Self {
        Self {
            store: Some(store),
            listener,
            pending_writes: PendingWrites::default(),
            flush_scheduled: false,
            last_periodic_sync: Instant::now(),
            failure: None,
            has_saved_outcomes: true,
            has_own_thread,
        }
    }

    /// Makes all waiting writes durable, and then releases the messages that depend on them.
    fn flush(&mut self, ctx: &mut Context<Self>) {
        let pending = std::mem::take(&mut self.pending_writes);
        let Some(through) = pending.last_write_id else {
            return;
        };

        let began = Instant::now();
        // Run the periodic sync here if it is overdue. Under load, its timer can be delayed by 256 messages, each of
        // which can be a full batch.
        if began >= self.last_periodic_sync + PERIODIC_SYNC_INTERVAL {
            self.run_periodic_sync();
        }

        let written = self.call_store(|store| store.write(&pending.batch));
        if written.is_err() {
            return;
        }

        let took = began.elapsed();
        if took >= SLOW_WRITE_THRESHOLD {
            // The node itself warns about a slow write while the write is in progress. It cannot do so if this actor
            // blocks the node's thread, so the warning is logged here in that case.
            if self.has_own_thread {
                tracing::debug!(?took, "a write of the log took long");
            } else {
                tracing::warn!(
                    ?took,
                    "a write of the log took long: the disk is slow, or the process was paused"
                );
            }
        }

        let messages = pending
            .withheld_messages
            .into_iter()
            .flat_map(WithheldMessages::release)
            .collect();
        self.notify_listener(Ok(DurableWrites { through, messages }));
        self.stop_if_unneeded(ctx);
    }

    fn run_periodic_sync(&mut self) {
        self.last_periodic_sync = Instant::now();
        let _ = self.call_store(|store| store.settle());
    }

    /// Calls the store. The first error or panic is reported, and the store is not called again after that.
    fn call_store(
        &mut self,
        call: impl FnOnce(&mut dyn LogStore) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        let Some(store) = &mut self.store else {
            return Err(StorageError::Closed);
        };

        let result = catch_panic(|| call(store.as_mut()));
        if let Err(error) = &result {
            tracing::error!(%error, "the log can no longer be written");
            self.failure = Some(error.clone());
            self.notify_listener(Err(error.clone()));
        }
        result
    }

    fn notify_listener(&mut self, result: Result<DurableWrites, StorageError>) {
        self.listener.hear(WriteResult(result));
    }

    /// Closes and drops the store.
    fn close(&mut self) -> Result<(), StorageError> {
        let Some(mut store) = self.store.take() else {
            return Err(StorageError::Closed);
        };

        let closed = catch_panic(|| store.close());
        let dropped = catch_panic(|| {
            drop(store);
            Ok(())
        });

        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        if let Err(error) = &closed {
            tracing::warn!(%error, "the store did not close cleanly");
        }
        closed.and(dropped)
    }

    /// Stops the actor if the listener no longer needs results, or if the actor's last address was dropped. Actix does
    /// not stop an actor that has a timer when its last address is dropped.
    fn stop_if_unneeded(&mut self, ctx: &mut Context<Self>) {
        if !self.listener.is_there() || !ctx.connected() {
            // The mailbox may still contain writes, which must be handled before the actor stops.
            ctx.address().do_send(Close);
        }
    }
}

/// Converts a panic into an error.
fn catch_panic(call: impl FnOnce() -> Result<(), StorageError>) -> Result<(), StorageError> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        let message = panic_message(panic.as_ref());
        Err(StorageError::Panicked(message.to_owned()))
    })
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("without a message")
}

impl Actor for LogStorage {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        super::run_periodically(ctx, PERIODIC_SYNC_INTERVAL, |actor, ctx| {
            actor.run_periodic_sync();
            actor.stop_if_unneeded(ctx);
        });
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        // The actor stopped without a `Close` message, so writes may be left in the mailbox. Report this to the
        // listener.
        if self.store.is_some() && self.failure.is_none() {
            self.notify_listener(Err(StorageError::Ended));
        }

        let _ = self.close();
        if self.has_own_thread {
            Arbiter::current().stop();
        }
    }
}

impl Drop for LogStorage {
    /// Reports an error to the listener if the actor panics or its thread ends, so that the node does not mistake the
    /// missing results for a slow disk.
    fn drop(&mut self) {
        if self.store.is_some() && self.failure.is_none() {
            self.notify_listener(Err(StorageError::Ended));
        }
    }
}

impl Handler<Write> for LogStorage {
    type Result = ();

    fn handle(&mut self, Write(persists): Write, ctx: &mut Self::Context) {
        if self.failure.is_some() {
            return;
        }

        for persist in persists {
            self.pending_writes.push(persist);
        }

        if self.pending_writes.entry_bytes >= MAX_BATCH_BYTES {
            self.flush(ctx);
        } else if !self.flush_scheduled {
            self.flush_scheduled = true;
            ctx.notify(Flush);
        }
    }
}

impl Handler<Flush> for LogStorage {
    type Result = ();

    fn handle(&mut self, _: Flush, ctx: &mut Self::Context) {
        self.flush_scheduled = false;
        self.flush(ctx);
    }
}

impl Handler<MetadataUpdate> for LogStorage {
    type Result = Result<(), StorageError>;

    fn handle(&mut self, record: MetadataUpdate, ctx: &mut Self::Context) -> Self::Result {
        self.flush(ctx);
        self.call_store(|store| store.record(&record))
    }
}

/// Calls [`LogStore::save_outcomes`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
#[non_exhaustive]
pub struct SaveOutcomes(Vec<u8>);

impl From<Vec<u8>> for SaveOutcomes {
    fn from(outcomes: Vec<u8>) -> Self {
        Self(outcomes)
    }
}

impl Handler<SaveOutcomes> for LogStorage {
    type Result = ();

    fn handle(&mut self, SaveOutcomes(outcomes): SaveOutcomes, _: &mut Self::Context) {
        if self.failure.is_some() {
            return;
        }
        let Some(store) = &mut self.store else {
            return;
        };

        let saved = catch_panic(|| store.save_outcomes(&outcomes));
        if let Err(error) = &saved
            && self.has_saved_outcomes
        {
            tracing::warn!(%error, "the next start cannot check the newest commands for changed results");
        }
        self.has_saved_outcomes = saved.is_ok();
    }
}

impl Handler<Close> for LogStorage {
    type Result = Result<(), StorageError>;

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) -> Self::Result {
        self.flush(ctx);
        let result = self.close();
        ctx.stop();
        result
    }
}

#[cfg(test)]
mod tests;
