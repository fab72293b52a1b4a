//! Runs the reads of a [`Db`](crate::Db) on other threads.
//!
//! Waking a thread costs more than a point read. So a thread runs reads until none is left, and only one further thread
//! is woken at a time.
//!
//! Invariant: while a read is queued, a thread is starting, or [`MAX_READS`] reads are running.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

use crate::pool::MAX_READS;

/// A read whose caller may be gone.
trait Job: Send {
    fn is_cancelled(&self) -> bool;
    fn run(self: Box<Self>);
}

impl<T: Send, F: FnOnce() -> T + Send> Job for (F, oneshot::Sender<std::thread::Result<T>>) {
    fn is_cancelled(&self) -> bool {
        self.1.is_closed()
    }

    fn run(self: Box<Self>) {
        let (read, caller) = *self;
        let _ = caller.send(catch_unwind(AssertUnwindSafe(read)));
    }
}

#[derive(Default)]
pub(super) struct ReadQueue(Mutex<State>);

#[derive(Default)]
struct State {
    jobs: VecDeque<Box<dyn Job>>,
    threads: usize,
    is_thread_starting: bool,
}

impl ReadQueue {
    /// Runs `read` on another thread, and passes on its panic. Returns `None` if that thread has died.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (caller, result) = oneshot::channel();
        {
            let mut state = self.lock();
            // Callers that give up must not fill the memory while long reads occupy all threads.
            if state.jobs.len() == state.jobs.capacity() {
                state.jobs.retain(|job| !job.is_cancelled());
            }
            state.jobs.push_back(Box::new((read, caller)));
            self.start_thread_if_needed(state);
        }

        match result.await.ok()? {
            Ok(value) => Some(value),
            Err(panic) => resume_unwind(panic),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start_thread_if_needed(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if !state.jobs.is_empty() && !state.is_thread_starting && state.threads < MAX_READS {
            state.threads += 1;
            state.is_thread_starting = true;
            drop(state);

            let queue = Arc::clone(self);
            blocking::unblock(move || queue.run_jobs()).detach();
        }
    }

    fn run_jobs(self: &Arc<Self>) {
        let mut state = self.lock();
        state.is_thread_starting = false;

        while let Some(job) = state.jobs.pop_front() {
            self.start_thread_if_needed(state);
            // Dropping an unwanted read or its result runs the caller's code too.
            let _ = catch_unwind(AssertUnwindSafe(|| {
                if !job.is_cancelled() {
                    job.run();
                }
            }));
            state = self.lock();
        }

        state.threads -= 1;
    }
}
