//! The actor that reads old entries, on a thread of its own, so that reads do not delay writes.
//!
//! Invariant: the actor changes no data, so it can be stopped and restarted at any time.

use std::sync::Arc;

use actix::prelude::*;
use raft_core::{Entry, LogIndex};

use crate::{LogReader, StorageError};

/// The actor that reads entries which are no longer in memory. It ends, together with its thread, when its last address
/// is dropped and all requests are answered.
pub struct LogReads {
    reader: Arc<dyn LogReader>,
    /// Whether the last handled message was a [`Wake`], so that all requests before it are answered.
    is_drained: bool,
    has_own_thread: bool,
}

impl LogReads {
    /// Starts the actor on a thread of its own. This needs a running actor system.
    #[must_use]
    pub fn start(reader: Arc<dyn LogReader>) -> Addr<Self> {
        let thread = actix_rt::Arbiter::builder().name(|_, _| "raft-log-read".into());
        Self::start_on(&thread.build().handle(), reader)
    }

    /// Starts the actor on `thread`, which ends when the actor stops.
    #[doc(hidden)]
    #[must_use]
    pub fn start_on(thread: &ArbiterHandle, reader: Arc<dyn LogReader>) -> Addr<Self> {
        Self::start_in_arbiter(thread, |_| Self::new(reader, true))
    }

    /// Starts the actor on this thread, for simulations.
    #[doc(hidden)]
    #[must_use]
    pub fn start_on_current_thread(reader: Arc<dyn LogReader>) -> Addr<Self> {
        Actor::start(Self::new(reader, false))
    }

    fn new(reader: Arc<dyn LogReader>, has_own_thread: bool) -> Self {
        Self {
            reader,
            is_drained: false,
            has_own_thread,
        }
    }
}

impl Actor for LogReads {
    type Context = Context<Self>;

    fn stopping(&mut self, ctx: &mut Self::Context) -> Running {
        if self.is_drained {
            return Running::Stop;
        }

        // Actix calls this while the mailbox may still have requests: it handles 256 messages at a time, and requests can
        // arrive just before the last address is dropped.
        ctx.address().do_send(Wake);
        Running::Continue
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        if self.has_own_thread {
            Arbiter::current().stop();
        }
    }
}

/// A message without content that makes actix poll the actor again, and marks the end of its requests.
#[derive(Message)]
#[rtype(result = "()")]
struct Wake;

impl Handler<Wake> for LogReads {
    type Result = ();

    fn handle(&mut self, _: Wake, _: &mut Self::Context) {
        self.is_drained = true;
    }
}

/// Requests entries. The response is that of [`LogReader::read`]. The sender has to limit the number of requests in
/// progress.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<Vec<Entry>, StorageError>")]
pub struct ReadEntries {
    /// The index of the first entry to read.
    pub from: LogIndex,
    /// The index of the last entry to read.
    pub through: LogIndex,
    /// The size limit of the read, in bytes. The read stops after the entry with which the total [`Entry::size_bytes`]
    /// reaches the limit.
    pub bytes_max: usize,
}

impl Handler<ReadEntries> for LogReads {
    type Result = Result<Vec<Entry>, StorageError>;

    fn handle(&mut self, read: ReadEntries, _: &mut Self::Context) -> Self::Result {
        self.is_drained = false;
        self.reader.read(read.from, read.through, read.bytes_max)
    }
}
