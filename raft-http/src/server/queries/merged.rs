//! A request with several queries, whose outcomes are sent as they become ready.
//!
//! Invariants:
//! - The queries run whether or not the client reads. So a client that stalls holds no permit and no pinned state.
//! - An outcome counts towards the limits on the memory of its response and of the server until it is sent. Beyond either
//!   limit, it becomes `busy`.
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

use super::group::Call;
use super::jobs::Outcome;
use super::runner::AnyCancelGuard;
use super::{client_gone, runner, to_answer};
use crate::server::budget::{StreamBudget, out_of_memory};
use crate::server::connection::Activity;
use crate::server::node::{Cluster, Node, Shared};
use crate::server::observe::HasOwnMetrics;
use crate::server::request::{Body, check_nesting, invalid};
use crate::server::response::{UNBUFFERED, escape_unicode_line_breaks};
use crate::wire::{
    Answer, Code, JSON_LINES, Json, MAX_MERGED_QUERIES, Problem, QueryResult, into_line,
};

/// How long an outcome waits for the others. A write to the socket costs more than a point read.
const MAX_OUTCOME_DELAY: Duration = Duration::from_millis(1);
/// Short lines are joined into chunks of up to this size.
const CHUNK_BYTES: usize = 16 << 10;

pub(super) async fn answer(
    node: Node,
    shared: Arc<Shared>,
    consistency: Consistency,
    activity: Option<Activity>,
    request: Request,
) -> Result<Response, Problem> {
    let started = Instant::now();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let body = Body::receive(request, &shared, true).await?;
    let runner = runner(&node)?;
    let queries = split_lines(body.text()?)?;

    // This channel gets at most one line for each query, and the budget limits their size.
    let (line_sender, line_receiver) = mpsc::unbounded_channel();
    let (finished, guard) = oneshot::channel();
    let writer = Arc::new(Writer {
        node: node.clone(),
        cluster: node.cluster().await?.clone(),
        route,
        started,
        unanswered: AtomicUsize::new(queries.len()),
        budget: StreamBudget::new(shared),
        lines: line_sender,
        _guard: guard,
    });

    let mut calls = Vec::with_capacity(queries.len());
    for (number, text) in queries.into_iter().enumerate() {
        let writer = Arc::clone(&writer);
        let reply = Box::new(move |outcome| writer.write(number, outcome));
        match parse_line(text) {
            Ok(query) => calls.push(Call { query, reply }),
            Err(problem) => reply(Err(problem)),
        }
    }

    let mut task = JoinSet::new();
    task.spawn(async move { runner.submit(&node, calls, consistency).await });

    let chunks = Chunks {
        lines: line_receiver,
        ready: VecDeque::new(),
        finished,
        _request: body,
        _task: task,
    };
    Ok(chunks.into_response(activity))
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
    lines: mpsc::UnboundedSender<Line>,
    _guard: oneshot::Receiver<()>,
}

impl Writer {
    fn write(&self, number: usize, outcome: Outcome) {
        if self.lines.is_closed() {
            return;
        }

        let status = outcome.as_ref().err().map_or(200, |problem| problem.status);
        let answer = outcome.map(|read| to_answer(&self.cluster, read));
        let line = match self.budget.count(encode(number, answer)) {
            Some(bytes) => {
                self.record(status);
                Line::Encoded(bytes)
            }
            None => {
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
    Encoded(Bytes),
    /// There is no memory for the outcome of this query, so even the error is encoded only when it is sent.
    Dropped {
        number: usize,
    },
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
    /// Closes when the [`Writer`] drops its guard.
    finished: oneshot::Sender<()>,
    /// Makes the queries count towards the limit on memory.
    _request: Body,
    /// Starts the queries, and then keeps their guard as its result.
    _task: JoinSet<AnyCancelGuard>,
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
            let bytes = match line {
                Line::Encoded(bytes) => bytes,
                Line::Dropped { number } => encode(number, Err(out_of_memory())).into(),
            };

            if chunk.len() + bytes.len() <= CHUNK_BYTES {
                chunk.extend_from_slice(&bytes);
            } else if chunk.is_empty() {
                // A copy of a long line would not count towards the limit on memory.
                return Some(bytes);
            } else {
                self.ready.push_front(Line::Encoded(bytes));
                break;
            }
        }
        Some(chunk.into())
    }
}
