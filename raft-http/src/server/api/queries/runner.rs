//! Confirms the queries of a [group](super::group), and starts them within the limit of running queries.
//!
//! One read confirms all queries of a group, and starts those for which permits are free. The others wait for permits,
//! and start in stale reads: the state is then at least as new as the first read required.
//!
//! Invariants:
//! - No query counts as running while it waits for its confirmation.
//! - A group has one read at a time, so it counts once towards the node's limit of pending reads.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use raft_actor::{Consistency, Fatal, QueryContext, Raft, Read, ReadError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use super::backlog::Backlog;
use super::group::{Call, CancelGuard, Group, Groups, Queries};
use super::jobs::{FinishFn, Job, JobQueue, catch_panic, run_in_task};
use crate::server::api::strict;
use crate::wire::{Code, Json, Problem};

/// The maximum number of running queries. A query counts as running while it has a pinned state, or while its answer
/// does not yet count towards the memory limit.
const MAX_RUNNING_QUERIES: usize = 16;
/// The maximum number of requests that wait for their confirmation, including those whose clients have gone. It leaves
/// a part of the node's 10,000 pending reads to stale queries and to the program.
const MAX_UNCONFIRMED_REQUESTS: usize = 8000;
/// The pause before a query tries again to pin a state, for example while SQLite restarts its WAL.
const PIN_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// After this time, a read starts no further query, because commands and the queries that have started wait for it.
const MAX_READ_TIME: Duration = Duration::from_millis(1);
/// The same limit for a shared group. It equals the node's time slice for reads, because a group gets only one read in each
/// slice while commands wait to be applied.
const MAX_SHARED_READ_TIME: Duration = Duration::from_millis(5);

/// A [`Runner`] without the program's types.
pub(crate) trait RunQueries: Send + Sync {
    /// Starts the queries of a request, or passes them to the task of a shared group. Each of `calls` receives its outcome,
    /// unless the future or its result is dropped first. No further query starts while `backlog` is full. The result is
    /// `None` if all queries have failed.
    fn submit(
        self: Arc<Self>,
        raft: &Arc<Raft>,
        calls: Vec<Call>,
        consistency: Consistency,
        is_strict: bool,
        backlog: Option<Arc<Backlog>>,
    ) -> BoxFuture<'_, Option<CancelGuard>>;
}

enum Start {
    Running(FinishFn),
    /// The database cannot pin a state now.
    Retry(Json),
}

/// Receives the state machine, the query, the log time in milliseconds, and the query's client.
type StartFn<S> = dyn Fn(&S, Json, u64, &Weak<()>) -> Result<Start, Problem> + Send + Sync;

/// Runs queries on the state machine `S`.
///
/// A query waits as text, because its parsed form can be a hundred times as large.
pub(crate) struct Runner<S> {
    /// Checks that a text is a query, and with `true` also that it has no unknown field.
    validate: fn(&Json, bool) -> Result<(), Problem>,
    start: Box<StartFn<S>>,
    /// Only queries that may block need other threads.
    queue: Option<Arc<JobQueue>>,
    permits: Arc<Semaphore>,
    unconfirmed: Arc<Semaphore>,
    groups: Arc<Groups>,
}

/// The result of one read.
#[derive(Default)]
struct Started {
    jobs: Vec<Job>,
    unused_permits: Vec<OwnedSemaphorePermit>,
    must_pause: bool,
}

impl<S: 'static> Runner<S> {
    /// Creates the runner of [`Api::queries`](crate::Api::queries).
    pub(crate) fn new<Q: DeserializeOwned, A: Serialize + Send + 'static>(
        answer: impl Fn(&S, Q) -> A + Send + Sync + 'static,
    ) -> Self {
        let start = move |machine: &S, query: Json, _, _: &Weak<()>| {
            let value = answer(machine, parse_query(&query, false)?);
            Ok(Start::Running(Box::new(move || answer_to_json(&value))))
        };

        Self::with_start::<Q>(Box::new(start), None)
    }

    /// Creates the runner of [`Api::blocking_queries`](crate::Api::blocking_queries).
    pub(crate) fn blocking<P: Send + 'static, Q: DeserializeOwned, A: Serialize>(
        pin: impl Fn(&S) -> Result<P, Fatal> + Send + Sync + 'static,
        answer: impl Fn(P, Q, u64) -> Result<A, Fatal> + Send + Sync + 'static,
    ) -> Self {
        let answer = Arc::new(answer);
        let start = move |machine: &S, query: Json, now_ms, client: &Weak<()>| {
            let pinned = match QueryContext::enter(Weak::clone(client), || pin(machine)) {
                Some(pinned) => pinned.map_err(query_failed)?,
                None => return Ok(Start::Retry(query)),
            };

            let answer = Arc::clone(&answer);
            Ok(Start::Running(Box::new(move || {
                let query = parse_query(&query, false)?;
                let value = answer(pinned, query, now_ms).map_err(query_failed)?;
                answer_to_json(&value)
            })))
        };

        Self::with_start::<Q>(Box::new(start), Some(Arc::default()))
    }

    fn with_start<Q: DeserializeOwned>(
        start: Box<StartFn<S>>,
        queue: Option<Arc<JobQueue>>,
    ) -> Self {
        Self {
            validate: validate_query::<Q>,
            start,
            queue,
            permits: Arc::new(Semaphore::new(MAX_RUNNING_QUERIES)),
            unconfirmed: Arc::new(Semaphore::new(MAX_UNCONFIRMED_REQUESTS)),
            groups: Arc::default(),
        }
    }

    /// Validates the queries of a request, and counts the request as unconfirmed. Each query that is not returned has received
    /// an error.
    fn accept(
        &self,
        calls: Vec<Call>,
        consistency: Consistency,
        is_strict: bool,
    ) -> Option<Queries> {
        let mut valid = Vec::with_capacity(calls.len());
        for Call { query, reply } in calls {
            match catch_panic(|| (self.validate)(&query, is_strict)) {
                Ok(()) => valid.push(Call { query, reply }),
                Err(problem) => reply(Err(problem)),
            }
        }
        if valid.is_empty() {
            return None;
        }

        match self.count_unconfirmed(consistency) {
            Ok(unconfirmed) => Some(Queries {
                calls: valid,
                consistency,
                unconfirmed,
                request_task: None,
            }),
            Err(problem) => {
                fail_all(valid, &problem);
                None
            }
        }
    }

    /// Returns when all queries of `group` have started or failed.
    async fn run(
        self: Arc<Self>,
        raft: Arc<Raft>,
        group: Arc<Group>,
        backlog: Option<Arc<Backlog>>,
    ) {
        // The queries of other requests must not wait for this request's client.
        let backlog = if group.is_shared { None } else { backlog };
        if let Err(problem) = self.start_all(&raft, &group, backlog.as_deref()).await {
            let remaining = std::mem::take(&mut *group.calls());
            fail_all(remaining.into_iter().map(|waiting| waiting.call), &problem);
        }
    }

    /// Starts all queries. An error applies to those that are still waiting.
    async fn start_all(
        self: &Arc<Self>,
        raft: &Raft,
        group: &Arc<Group>,
        backlog: Option<&Backlog>,
    ) -> Result<(), Problem> {
        let mut permits = self
            .read(raft, group, group.consistency, Vec::new())
            .await?;
        let mut waiting_since = Instant::now();
        let mut acquiring = FuturesUnordered::new();

        while !group.calls().is_empty() {
            if let Some(backlog) = backlog
                && backlog.is_full()
            {
                // The client may never read again, so its permits go to other requests.
                permits.clear();
                acquiring.clear();
                backlog.wait_for_room(0).await;
                waiting_since = Instant::now();
            }

            // A read ends after one slow query, so a request can wait for others even though permits are free.
            let time_left = raft
                .propose_timeout()
                .saturating_sub(waiting_since.elapsed());
            if group.is_shared && time_left.is_zero() {
                return Err(Problem::new(
                    Code::Busy,
                    "the query could not start in time, because the state machine is busy: try again later",
                ));
            }

            // Each single query has a place in the semaphore's queue, so that later requests do not overtake it. Merged
            // queries have several places: with one, they would wait much longer than single queries.
            let mut wanted = group.calls().len();
            if !group.is_shared {
                wanted = wanted.min(MAX_RUNNING_QUERIES);
            }
            while permits.len() + acquiring.len() < wanted {
                acquiring.push(Arc::clone(&self.permits).acquire_owned());
            }

            if permits.is_empty() {
                let Ok(Some(Ok(permit))) = timeout(time_left, acquiring.next()).await else {
                    let detail = format!("{MAX_RUNNING_QUERIES} queries are already running");
                    return Err(Problem::new(Code::Busy, detail));
                };
                permits.push(permit);

                // The requests that have just received their jobs free further permits, which one read can then use.
                if group.is_shared {
                    let_queued_tasks_run().await;
                }
            }
            while let Some(Some(Ok(permit))) = acquiring.next().now_or_never() {
                permits.push(permit);
            }

            permits = self.read(raft, group, Consistency::Stale, permits).await?;
        }
        Ok(())
    }

    /// Starts queries in one read of the state machine. Returns the permits that it has not used.
    async fn read(
        self: &Arc<Self>,
        raft: &Raft,
        group: &Arc<Group>,
        consistency: Consistency,
        permits: Vec<OwnedSemaphorePermit>,
    ) -> Result<Vec<OwnedSemaphorePermit>, Problem> {
        let unconfirmed = group.take_unconfirmed();
        let runner = Arc::clone(self);
        // The node keeps a read until its timeout, but must not keep the queries of a client that has gone.
        let weak_group = Arc::downgrade(group);
        let read = Read::with_time(move |machine, now_ms| {
            drop(unconfirmed);
            match weak_group.upgrade() {
                Some(group) => runner.start_some(machine, now_ms, &group, permits),
                None => Started::default(),
            }
        });

        let sent = raft.addr().send(read.consistency(consistency)).await;
        let done = sent.unwrap_or(Err(ReadError::NodeEnded))?;
        let started = done.value;

        if let Some(queue) = &self.queue {
            queue.push(started.jobs, done.index);
        } else {
            run_in_task(started.jobs, done.index).await;
        }

        if started.must_pause {
            sleep(PIN_RETRY_INTERVAL).await;
        }
        Ok(started.unused_permits)
    }

    fn count_unconfirmed(
        &self,
        consistency: Consistency,
    ) -> Result<Option<OwnedSemaphorePermit>, Problem> {
        if consistency == Consistency::Stale {
            return Ok(None);
        }

        let permit = Arc::clone(&self.unconfirmed).try_acquire_owned();
        permit.map(Some).map_err(|_| {
            let detail = format!(
                "{MAX_UNCONFIRMED_REQUESTS} requests with queries are waiting for the leader"
            );
            Problem::new(Code::Busy, detail)
        })
    }

    /// Starts a query for each of `permits`, and for each permit that is free. This runs between two commands.
    fn start_some(
        &self,
        machine: &S,
        now_ms: u64,
        group: &Group,
        mut permits: Vec<OwnedSemaphorePermit>,
    ) -> Started {
        let began = Instant::now();
        let max_time = if group.is_shared {
            MAX_SHARED_READ_TIME
        } else {
            MAX_READ_TIME
        };
        let free_permit = || Arc::clone(&self.permits).try_acquire_owned().ok();
        let mut started = Started::default();

        while let Some(permit) = permits.pop().or_else(free_permit)
            && let Some(mut waiting) = group.next_call()
        {
            let query = waiting.call.query;
            match catch_panic(|| (self.start)(machine, query, now_ms, &waiting.client)) {
                Ok(Start::Running(finish)) => started.jobs.push(Job {
                    finish,
                    reply: waiting.call.reply,
                    permit,
                    request_task: waiting.request_task,
                }),
                Ok(Start::Retry(query)) => {
                    waiting.call.query = query;
                    group.calls().push_front(waiting);
                    permits.push(permit);
                    started.must_pause = true;
                }
                Err(problem) => (waiting.call.reply)(Err(problem)),
            }

            if started.must_pause || began.elapsed() > max_time {
                break;
            }
        }

        started.unused_permits = permits;
        started
    }
}

impl<S: 'static> RunQueries for Runner<S> {
    fn submit(
        self: Arc<Self>,
        raft: &Arc<Raft>,
        calls: Vec<Call>,
        consistency: Consistency,
        is_strict: bool,
        backlog: Option<Arc<Backlog>>,
    ) -> BoxFuture<'_, Option<CancelGuard>> {
        Box::pin(async move {
            let mut queries = self.accept(calls, consistency, is_strict)?;
            let mut own_job = None;
            if queries.calls.len() == 1 && self.queue.is_none() {
                let (sender, receiver) = oneshot::channel();
                queries.request_task = Some(sender);
                own_job = Some(receiver);
            }

            let run = |group| Arc::clone(&self).run(Arc::clone(raft), group, backlog);
            let guard = self.groups.join(queries, run).await;

            // A query that has failed has no job.
            if let Some(own_job) = own_job
                && let Ok((job, index)) = own_job.await
            {
                job.run(index);
            }
            Some(guard)
        })
    }
}

/// Moves this task to the end of its thread's queue. Unlike tokio's `yield_now`, this does not wait for new requests, and
/// another thread can resume the task.
async fn let_queued_tasks_run() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if has_yielded {
            return Poll::Ready(());
        }

        has_yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn fail_all(calls: impl IntoIterator<Item = Call>, problem: &Problem) {
    for call in calls {
        (call.reply)(Err(problem.clone()));
    }
}

fn validate_query<Q: DeserializeOwned>(query: &Json, is_strict: bool) -> Result<(), Problem> {
    parse_query::<Q>(query, is_strict).map(drop)
}

fn parse_query<Q: DeserializeOwned>(query: &Json, is_strict: bool) -> Result<Q, Problem> {
    let parsed = if is_strict {
        strict::parse(query)
    } else {
        query.parse().map_err(|error| error.to_string())
    };
    parsed.map_err(|why| Problem::new(Code::Invalid, format_args!("the query is invalid: {why}")))
}

fn answer_to_json(answer: &impl Serialize) -> Result<Json, Problem> {
    let failed = |why| Problem::new(Code::Internal, format!("the answer is not JSON: {why}"));
    Json::new(answer).map_err(failed)
}

fn query_failed(why: Fatal) -> Problem {
    Problem::new(Code::Internal, format_args!("the query failed: {why}"))
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    fn single_query() -> Queries {
        Queries {
            calls: vec![Call {
                query: Json::default(),
                reply: Box::new(drop),
            }],
            consistency: Consistency::Stale,
            unconfirmed: None,
            request_task: None,
        }
    }

    /// Returns how many of two single queries start in the first read of their group.
    async fn started_in_one_read(runner: &Runner<()>) -> usize {
        let (sender, mut groups) = mpsc::unbounded_channel();
        let report = |group| {
            sender.send(group).unwrap();
            async {}
        };

        let _lone = runner.groups.join(single_query(), |_| async {}).await;
        let _first = runner.groups.join(single_query(), report).await;
        let _second = runner.groups.join(single_query(), report).await;

        let group = groups.recv().await.unwrap();
        assert_eq!(group.calls().len(), 2);
        runner.start_some(&(), 0, &group, Vec::new()).jobs.len()
    }

    #[tokio::test]
    async fn a_shared_read_continues_after_the_limit_of_one_request() {
        let runner = Runner::new(|(): &(), ()| std::thread::sleep(MAX_READ_TIME));

        // On a busy machine, the first query can exceed both limits.
        for _ in 0..1000 {
            if started_in_one_read(&runner).await == 2 {
                return;
            }
        }
        panic!("each read has started only one query");
    }

    #[tokio::test]
    async fn a_shared_read_ends_after_a_slow_query() {
        let runner = Runner::new(|(): &(), ()| std::thread::sleep(2 * MAX_SHARED_READ_TIME));
        assert_eq!(started_in_one_read(&runner).await, 1);
    }
}
