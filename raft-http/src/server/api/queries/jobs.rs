//! Queries that have seen the state machine, and the threads that finish them.
//!
//! Invariant: while a job waits in the queue, a thread is starting for it. So a slow query delays no other.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use raft_actor::{LogIndex, ReadValue};
use raft_net::lock;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::{spawn_blocking, yield_now};

use crate::server::api::panics::panic_message;
use crate::wire::{Code, Json, Problem};

/// After this time, a task that encodes answers lets the server attend to its connections.
const TIME_SLICE: Duration = Duration::from_millis(1);

pub(crate) type Outcome = Result<ReadValue<Json>, Problem>;
/// Passes the outcome of a query to its response. It never waits for the client.
pub(crate) type ReplyFn = Box<dyn FnOnce(Outcome) + Send>;
/// The part of a query that no longer needs the state machine.
pub(super) type FinishFn = Box<dyn FnOnce() -> Result<Json, Problem> + Send>;
/// Passes a job, and the index of the state that it has seen, to the task of its request.
pub(super) type JobSender = oneshot::Sender<(Job, LogIndex)>;

/// A running query.
pub(super) struct Job {
    pub(super) finish: FinishFn,
    pub(super) reply: ReplyFn,
    pub(super) permit: OwnedSemaphorePermit,
    /// Set if the task of the query's request waits to run this job.
    pub(super) request_task: Option<JobSender>,
}

impl Job {
    /// Finishes a query that has seen the state at `index`.
    pub(super) fn run(self, index: LogIndex) {
        let outcome = catch_panic(self.finish).map(|value| ReadValue::new(value, index));
        (self.reply)(outcome);
        drop(self.permit);
    }
}

/// Runs jobs that only encode their answers. A task that serves several requests must not encode, because one slow
/// answer would delay the others. So the job of a single query goes to the task of its request.
pub(super) async fn run_in_task(jobs: Vec<Job>, index: LogIndex) {
    let mut slice_start = Instant::now();

    for mut job in jobs {
        if let Some(request_task) = job.request_task.take() {
            // This fails if the request was dropped.
            let _ = request_task.send((job, index));
            continue;
        }

        job.run(index);
        if slice_start.elapsed() > TIME_SLICE {
            yield_now().await;
            slice_start = Instant::now();
        }
    }
}

/// Runs jobs on threads that may block. Each job holds a permit, which limits the length of this queue.
///
/// Waking a thread costs more than a point read. So a thread runs jobs until none is left, and only one further thread
/// is woken at a time.
#[derive(Default)]
pub(super) struct JobQueue(Mutex<State>);

#[derive(Default)]
struct State {
    jobs: VecDeque<(Job, LogIndex)>,
    /// Has a strong reference while a thread is starting. A flag would stay set if the thread's runtime stopped first.
    starting_thread: Weak<()>,
}

impl JobQueue {
    pub(super) fn push(self: &Arc<Self>, jobs: Vec<Job>, index: LogIndex) {
        let mut state = lock(&self.0);
        state.jobs.extend(jobs.into_iter().map(|job| (job, index)));
        self.start_thread_if_needed(state);
    }

    fn start_thread_if_needed(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.jobs.is_empty() || state.starting_thread.strong_count() > 0 {
            return;
        }

        let starting = Arc::new(());
        state.starting_thread = Arc::downgrade(&starting);
        drop(state);

        let queue = Arc::clone(self);
        spawn_blocking(move || {
            drop(starting);
            queue.run_jobs();
        });
    }

    fn run_jobs(self: &Arc<Self>) {
        let mut state = lock(&self.0);
        while let Some((job, index)) = state.jobs.pop_front() {
            self.start_thread_if_needed(state);
            job.run(index);
            state = lock(&self.0);
        }
    }
}

/// Runs the program's code, so that a panic affects no other query.
pub(super) fn catch_panic<T>(call: impl FnOnce() -> Result<T, Problem>) -> Result<T, Problem> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        let message = panic_message(panic.as_ref());
        let detail = format!("the query panicked: {message}");
        Err(Problem::new(Code::Internal, detail))
    })
}
