//! Queries that have seen the state machine, and the threads that finish them.
//!
//! Invariant: while a job waits, a thread is starting for it. So a slow query delays no other.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};
use std::vec;

use raft_actor::{LogIndex, ReadValue};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;

use crate::wire::{Code, Json, Problem};

pub(super) type Outcome = Result<ReadValue<Json>, Problem>;
/// Passes the outcome of a query to its response. It never waits for the client.
pub(super) type ReplyFn = Box<dyn FnOnce(Outcome) + Send>;
/// The part of a query that no longer needs the state machine.
pub(super) type FinishFn = Box<dyn FnOnce() -> Result<Json, Problem> + Send>;

/// A running query.
pub(super) struct Job {
    pub(super) finish: FinishFn,
    pub(super) reply: ReplyFn,
    pub(super) permit: OwnedSemaphorePermit,
}

impl Job {
    /// Finishes a query that has seen the state at `index`.
    pub(super) fn run(self, index: LogIndex) {
        let outcome = catch_panic(self.finish).map(|value| ReadValue { value, index });
        (self.reply)(outcome);
        drop(self.permit);
    }
}

/// Runs `jobs` on threads that may block.
pub(super) fn run_on_threads(jobs: Vec<Job>, index: LogIndex) {
    if !jobs.is_empty() {
        start_thread(Arc::new(Mutex::new(jobs.into_iter())), index);
    }
}

/// Waking a thread costs more than a point read. So a thread runs jobs until none is left, and wakes only one further
/// thread.
fn start_thread(jobs: Arc<Mutex<vec::IntoIter<Job>>>, index: LogIndex) {
    spawn_blocking(move || {
        let lock = || jobs.lock().unwrap_or_else(PoisonError::into_inner);

        let mut next = lock().next();
        if lock().len() > 0 {
            start_thread(Arc::clone(&jobs), index);
        }

        while let Some(job) = next {
            job.run(index);
            next = lock().next();
        }
    });
}

/// Runs the program's code, so that a panic affects no other query.
pub(super) fn catch_panic<T>(call: impl FnOnce() -> Result<T, Problem>) -> Result<T, Problem> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        let message = panic
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| panic.downcast_ref().map(String::as_str))
            .unwrap_or("without a message");
        let detail = format!("the query panicked: {message}");
        Err(Problem::new(Code::Internal, detail))
    })
}
