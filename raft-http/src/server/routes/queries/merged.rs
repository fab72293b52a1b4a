//! A request with several queries, whose outcomes are sent as they become ready.
//!
//! Invariants:
//! - No query starts while the response's [`Backlog`] is full. A client that stalls holds no permit and no pinned state.
//! - The size of an answer is not known in advance, so the answer of a running query may not fit into the backlog. It is
//!   then dropped, and the query runs again when the client has caught up.
//! - An outcome counts towards the server's limit on memory until it is sent. Beyond that limit, it becomes `busy`.
//! - The metrics count each query as a request, so merging hides no error from an alert.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use axum::Extension;
use axum::extract::{MatchedPath, Request};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::stream;
use raft_actor::Consistency;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{client_gone, runner, to_answer};
use crate::server::api::queries::{Backlog, Call, CancelGuard, Outcome, ReplyFn, RunQueries};
use crate::server::node::{Cluster, Node};
use crate::server::protocol::{
    Activity, BYTES_PER_QUERY, Body, Budget, StreamBudget, UNBUFFERED, check_nesting,
    escape_unicode_line_breaks, invalid, out_of_memory,
};
use crate::server::routes::observe::HasOwnMetrics;
use crate::wire::{
    Answer, Code, JSON_LINES, Json, MAX_MERGED_QUERIES, Problem, QueryResult, into_line,
};

/// How long an outcome waits for the others. A write to the socket costs more than a point read.
const MAX_OUTCOME_DELAY: Duration = Duration::from_millis(1);
/// Short lines are joined into chunks of up to this size.
const CHUNK_BYTES: usize = 16 << 10;

pub(super) async fn answer(
    node: Node,
    budget: &Budget,
    consistency: Consistency,
    activity: Option<Activity>,
    request: Request,
) -> Result<Response, Problem> {
    let started = Instant::now();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let mut body = Body::receive(request, budget, true).await?;
    let runner = runner(&node)?;

    // The body is kept to repeat a query, and each query has a copy of its text.
    let count = split_lines(body.text()?)?.len();
    body.count_also(budget, body.bytes.len() + count * BYTES_PER_QUERY)?;
    let body = Arc::new(body);
    let queries = split_lines(body.text()?)?;

    // These channels hold at most one item for each query, and the budget limits the size of the lines.
    let (line_sender, line_receiver) = mpsc::unbounded_channel();
    let (postponed_sender, postponed) = mpsc::unbounded_channel();
    let (finished, guard) = oneshot::channel();
    let backlog = Arc::<Backlog>::default();
    let writer = Arc::new(Writer {
        node: node.clone(),
        cluster: node.cluster().await?.clone(),
        route,
        started,
        unanswered: AtomicUsize::new(queries.len()),
        budget: StreamBudget::new(budget.clone()),
        backlog: Arc::clone(&backlog),
        lines: line_sender,
        postponed: postponed_sender,
        _guard: guard,
    });

    let mut calls = Vec::with_capacity(queries.len());
    for (number, text) in queries.into_iter().enumerate() {
        let writer = Arc::clone(&writer);
        let reply: ReplyFn = Box::new(move |outcome| writer.write(number, outcome));
        match parse_line(text) {
            Ok(query) => calls.push(Call { query, reply }),
            Err(problem) => reply(Err(problem)),
        }
    }

    let request = MergedRequest {
        node,
        runner,
        body: Arc::clone(&body),
        backlog: Arc::clone(&backlog),
    };
    let mut task = JoinSet::new();
    task.spawn(request.run(calls, consistency, postponed));

    let chunks = Chunks {
        lines: line_receiver,
        ready: VecDeque::new(),
        backlog,
        finished,
        _request: body,
        _task: task,
    };
    Ok(chunks.into_response(activity))
}

/// What the task of a request needs to run its queries.
struct MergedRequest {
    node: Node,
    runner: Arc<dyn RunQueries>,
    body: Arc<Body>,
    backlog: Arc<Backlog>,
}

/// A query whose answer was dropped, because its client is behind.
struct Postponed {
    number: usize,
    /// The size of the dropped answer.
    bytes: usize,
    writer: Arc<Writer>,
}

impl MergedRequest {
    /// Returns when all queries have their outcomes. Dropping the future cancels them.
    async fn run(
        self,
        calls: Vec<Call>,
        consistency: Consistency,
        mut postponed: mpsc::UnboundedReceiver<Postponed>,
    ) -> Option<CancelGuard> {
        let backlog = Some(Arc::clone(&self.backlog));
        let guard = self.submit(calls, consistency, backlog).await;

        // One query is repeated at a time, so that its answer fits.
        while let Some(query) = postponed.recv().await {
            self.backlog.wait_for_room(query.bytes).await;
            self.repeat(query).await;
        }
        guard
    }

    fn submit(
        &self,
        calls: Vec<Call>,
        consistency: Consistency,
        backlog: Option<Arc<Backlog>>,
    ) -> impl Future<Output = Option<CancelGuard>> {
        let runner = Arc::clone(&self.runner);
        let is_strict = self.node.api.is_strict;
        runner.submit(&self.node.raft, calls, consistency, is_strict, backlog)
    }

    async fn repeat(&self, Postponed { number, writer, .. }: Postponed) {
        let lines = self.body.text().and_then(split_lines);
        let query = match lines.and_then(|lines| parse_line(lines[number])) {
            Ok(query) => query,
            Err(problem) => return writer.write(number, Err(problem)),
        };

        let (done, finished) = oneshot::channel();
        let reply = Box::new(move |outcome| {
            writer.write(number, outcome);
            let _ = done.send(());
        });

        // The first run was confirmed, and the node's state has only become newer since.
        let calls = vec![Call { query, reply }];
        let _guard = self.submit(calls, Consistency::Stale, None).await;
        let _ = finished.await;
    }
}

/// Returns the lines that are not blank.
fn split_lines(text: &str) -> Result<Vec<&str>, Problem> {
    let lines = text.lines().filter(|line| !line.trim_ascii().is_empty());
    match lines.clone().count() {
        0 => Err(invalid("the body has no query: send one in each line")),
        1..=MAX_MERGED_QUERIES => Ok(lines.collect()),
        count => Err(Problem::new(
            Code::TooLarge,
            format_args!("the request has {count} queries, but the limit is {MAX_MERGED_QUERIES}"),
        )),
    }
}

fn parse_line(line: &str) -> Result<Json, Problem> {
    serde_json::from_str(check_nesting(line)?)
        .map_err(|error| invalid(format_args!("the query is invalid: {error}")))
}

/// Turns outcomes into lines. It is dropped when the last query has its outcome, or was cancelled.
struct Writer {
    node: Node,
    cluster: Cluster,
    route: Option<MatchedPath>,
    started: Instant,
    unanswered: AtomicUsize,
    budget: StreamBudget,
    backlog: Arc<Backlog>,
    lines: mpsc::UnboundedSender<Line>,
    postponed: mpsc::UnboundedSender<Postponed>,
    _guard: oneshot::Receiver<()>,
}

impl Writer {
    fn write(self: Arc<Self>, number: usize, outcome: Outcome) {
        if self.lines.is_closed() {
            return;
        }

        let status = outcome.as_ref().err().map_or(200, |problem| problem.status);
        let answer = outcome.map(|read| to_answer(&self.cluster, read));
        let is_answer = answer.is_ok();
        let encoded = encode(number, answer);

        // An error does not count: its query may not have been confirmed, so it cannot be repeated as a stale read.
        let backlog_bytes = if is_answer { encoded.len() } else { 0 };
        if is_answer && !self.backlog.try_add(backlog_bytes) {
            let _ = self.postponed.send(Postponed {
                number,
                bytes: backlog_bytes,
                writer: Arc::clone(&self),
            });
            return;
        }

        let line = match self.budget.count(encoded) {
            Some(bytes) => {
                self.record(status);
                Line::Encoded {
                    bytes,
                    backlog_bytes,
                }
            }
            None => {
                self.backlog.remove(backlog_bytes);
                self.record(Code::Busy.status());
                Line::Dropped { number }
            }
        };

        self.unanswered.fetch_sub(1, Relaxed);
        let _ = self.lines.send(line);
    }

    fn record(&self, status: u16) {
        let route = self.route.as_ref().map_or("other", MatchedPath::as_str);
        self.node
            .metrics
            .record_request("POST", route, status, self.started.elapsed());
    }
}

impl Drop for Writer {
    /// Counts the cancelled queries like a single query whose client has gone.
    fn drop(&mut self) {
        for _ in 0..self.unanswered.load(Relaxed) {
            self.record(Code::Busy.status());
        }
    }
}

enum Line {
    Encoded {
        bytes: Bytes,
        /// How much the line counts in the [`Backlog`].
        backlog_bytes: usize,
    },
    /// There is no memory for the outcome of this query, so even the error is encoded only when it is sent.
    Dropped { number: usize },
}

fn encode(number: usize, outcome: Result<Answer, Problem>) -> Vec<u8> {
    let mut line = QueryResult {
        query: number,
        result: None,
        error: None,
    };
    match outcome {
        Ok(answer) => line.result = Some(answer),
        Err(problem) => line.error = Some(problem),
    }

    // Wire types contain nothing that JSON cannot represent.
    let mut json = serde_json::to_vec(&line).unwrap_or_default();
    escape_unicode_line_breaks(&mut json, 0);
    into_line(json)
}

/// The body of the response. Dropping it cancels the remaining queries.
struct Chunks {
    lines: mpsc::UnboundedReceiver<Line>,
    /// The lines that are sent without further delay.
    ready: VecDeque<Line>,
    /// Counts both `lines` and `ready`.
    backlog: Arc<Backlog>,
    /// Closes when the [`Writer`] drops its guard.
    finished: oneshot::Sender<()>,
    /// Makes the queries count towards the limit on memory.
    _request: Arc<Body>,
    /// Runs the queries, and then keeps their guard as its result.
    _task: JoinSet<Option<CancelGuard>>,
}

impl Chunks {
    fn into_response(self, activity: Option<Activity>) -> Response {
        let chunks = stream::try_unfold(self, move |mut chunks| {
            let activity = activity.clone();
            async move {
                tokio::select! {
                    biased;
                    next = chunks.next() => Ok(next.map(|chunk| (chunk, chunks))),
                    problem = client_gone(activity.as_ref()) => Err(problem),
                }
            }
        });

        let content_type = [("content-type", JSON_LINES)];
        let body = axum::body::Body::from_stream(chunks);
        (content_type, UNBUFFERED, Extension(HasOwnMetrics), body).into_response()
    }

    async fn next(&mut self) -> Option<Bytes> {
        if self.ready.is_empty() {
            self.ready.push_back(self.lines.recv().await?);
            let _ = timeout(MAX_OUTCOME_DELAY, self.finished.closed()).await;
            while let Ok(line) = self.lines.try_recv() {
                self.ready.push_back(line);
            }
        }

        let mut chunk = Vec::new();
        while let Some(line) = self.ready.pop_front() {
            let (bytes, backlog_bytes) = match &line {
                Line::Encoded {
                    bytes,
                    backlog_bytes,
                } => (bytes.clone(), *backlog_bytes),
                Line::Dropped { number } => (encode(*number, Err(out_of_memory())).into(), 0),
            };

            let fits = chunk.len() + bytes.len() <= CHUNK_BYTES;
            if !fits && !chunk.is_empty() {
                self.ready.push_front(line);
                break;
            }

            self.backlog.remove(backlog_bytes);
            if !fits {
                // A copy of a long line would not count towards the limit on memory.
                return Some(bytes);
            }
            chunk.extend_from_slice(&bytes);
        }
        Some(chunk.into())
    }
}
