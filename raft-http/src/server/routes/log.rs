//! The route that reads the log, as pages or as a stream of events.
//!
//! A reader fetches entries only when its connection has room. A subscription would keep a command in memory for each
//! stalled client. A named cursor would exist on only one node, and advance before the client has handled the events.
//!
//! Invariants:
//! - A position that a client receives never lies beyond a command that the client wants and has not received.
//! - A position that is ahead of this node stays as it is, and the request waits for the node.
//! - A request ends when the node stops, or has had no leader or has lagged for [`NOT_READY_TIMEOUT`].

mod memory;
mod reader;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use http::HeaderMap;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE};
use raft_actor::errors::NodeEnded;
use raft_actor::monitoring::NotReady;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use utoipa_axum::routes;

use super::Routes;
use crate::server::node::Node;
use crate::server::protocol::{JSON, Query, events, header, wants_events};
use crate::wire::{Code, LogEntry, LogPage, Problem, Progress};
use memory::{Chunk, Memory, Output};
use reader::Reader;

const DEFAULT_LIMIT: usize = 1000;
const MAX_LIMIT: usize = 10_000;
const MAX_WAIT_SECONDS: u64 = 60;
/// Less than the idle timeouts of proxies.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// More than an election takes with the default settings.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a request that waits checks the health of its node.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(utoipa::OpenApi)]
#[openapi(components(schemas(Progress)))]
struct EventSchemas;

pub(super) fn routes() -> Routes {
    Routes::with_openapi(<EventSchemas as utoipa::OpenApi>::openapi())
        .routes(routes!(read_log))
        .layer(Extension(Arc::new(Memory::new())))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct LogOptions {
    /// A position; `start`, the default; `now`, for commands that are not acknowledged yet; or `last:N`, for the last N
    /// entries that the node still has, including internal ones.
    #[param(nullable = false)]
    after: Option<String>,
    /// The maximum number of commands in a page. The default is 1,000. A page also ends after about 256 KiB of the log,
    /// and earlier if the server has many slow readers.
    #[param(nullable = false, minimum = 1, maximum = 10_000)]
    limit: Option<usize>,
    /// How many seconds a page waits for a command, if there is none.
    #[serde(default)]
    #[param(maximum = 60)]
    wait: u64,
    /// Return every command as `command_base64`.
    #[serde(default)]
    bytes: bool,
    /// Also return the commands that the state machine has refused, with the field `refused`.
    #[serde(default)]
    refused: bool,
    /// Like the header `Last-Event-ID`, for libraries that cannot send it.
    #[serde(rename = "lastEventId")]
    #[param(nullable = false)]
    last_event_id: Option<String>,
    /// A token that has only the permission `read`, for `EventSource`, which cannot send headers. Proxies may log the
    /// token.
    #[serde(rename = "access_token")]
    #[param(nullable = false)]
    _access_token: Option<String>,
}

/// Read the log
///
/// Refused commands are left out, unless you ask for them.
///
/// Returns a page, or with `Accept: text/event-stream` a stream. Its events are `command` (a `LogEntry`), `progress` (a
/// `Progress`, at once and every 10 s) and finally `end` (a `Problem`). Their ids are positions, which are valid on
/// every node. A stream reports problems with the status 503 as `end`, so that `EventSource` reconnects.
///
/// After `compacted`, run a query and continue after the position of its answer.
///
/// Timers send no event. A stream ends after 3 s in which its node has no leader or lags behind. To continue, send the
/// last id in the header `Last-Event-ID`, or in the parameter `lastEventId` or `after`.
///
/// `EventSource` cannot send the header `Authorization`, so this route also accepts the parameter `access_token`. Proxies
/// log URLs, so `read` must be that token's only permission.
#[utoipa::path(
    get,
    path = "/v1/log",
    params(
        LogOptions,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "A position. It overrides `after`."),
        ("Raft-Refused" = Option<bool>, Header, nullable = false, description = "Has the same effect as `refused`."),
    ),
    responses((
        status = 200,
        description = "The next commands",
        content((LogPage = "application/json"), ("text/event-stream")),
    )),
)]
async fn read_log(
    node: Result<Node, Problem>,
    Extension(memory): Extension<Arc<Memory>>,
    Query(mut options): Query<LogOptions>,
    headers: HeaderMap,
) -> Response {
    let is_stream = wants_events(&headers);
    let respond = async {
        let limit = options.limit.unwrap_or(DEFAULT_LIMIT);
        if !(1..=MAX_LIMIT).contains(&limit) || options.wait > MAX_WAIT_SECONDS {
            let detail = format_args!(
                "`limit` must be from 1 to {MAX_LIMIT}, and `wait` at most {MAX_WAIT_SECONDS} seconds"
            );
            return Err(Problem::new(Code::Invalid, detail));
        }

        // The clients of the last release send this header instead of the parameter.
        if let Some(text) = header(&headers, "raft-refused")? {
            let invalid = |_| Problem::new(Code::Invalid, "`Raft-Refused` must be true or false");
            options.refused |= text.parse::<bool>().map_err(invalid)?;
        }

        let last_event = header(&headers, "last-event-id")?
            .into_iter()
            .chain(options.last_event_id.as_deref())
            .find(|id| !id.is_empty());
        let after = last_event.or(options.after.as_deref()).unwrap_or("start");

        let node = node?;
        let read = async {
            let reader = Reader::open(node.clone(), memory, after, &options).await?;
            if is_stream {
                Ok(stream(reader))
            } else {
                page(reader, limit, Duration::from_secs(options.wait)).await
            }
        };
        tokio::select! {
            biased;
            response = read => response,
            problem = interrupted(node.clone()) => Err(problem),
        }
    };

    match respond.await {
        Ok(response) => response,
        Err(problem) if is_stream => events::refuse(problem),
        Err(problem) => problem.into_response(),
    }
}

/// Waits until the node fails to receive or apply new entries in time. The node's readers should then use another node.
async fn interrupted(node: Node) -> Problem {
    let not_ready = async {
        let mut since = None;
        loop {
            let health = node.raft.health().await.ok()?;
            let trouble = match health.why {
                Some(
                    NotReady::Lagging { .. }
                    | NotReady::Blocked
                    | NotReady::Converting
                    | NotReady::LeaderSilent
                    | NotReady::ProgramTooOld
                    | NotReady::Outvoted,
                ) => Some((Code::NotReady, "has been behind or blocked")),
                _ if health.leader.is_none() => Some((Code::NoLeader, "has had no leader")),
                _ => None,
            };

            if trouble.is_some() {
                let began = since.get_or_insert_with(Instant::now);
                if began.elapsed() >= NOT_READY_TIMEOUT {
                    return trouble;
                }
            } else {
                since = None;
            }

            sleep(HEALTH_INTERVAL).await;
        }
    };

    tokio::select! {
        biased;
        problem = node.stopped() => problem,
        trouble = not_ready => match trouble {
            Some((code, what)) => Problem::new(
                code,
                format_args!("this node {what} for {NOT_READY_TIMEOUT:?}: use another node"),
            ),
            None => NodeEnded::default().into(),
        },
    }
}

async fn page(mut reader: Reader, limit: usize, wait: Duration) -> Result<Response, Problem> {
    let deadline = Instant::now() + wait;
    let acknowledged = reader.node.raft.read_index().await?;

    let encode = |entries: Vec<LogEntry>, last: Progress| {
        let page = LogPage {
            entries,
            next: last.position,
            up_to_date: last.index >= acknowledged.0,
        };
        // Wire types contain nothing that JSON cannot represent.
        let mut body = serde_json::to_vec(&page).unwrap_or_default();
        body.push(b'\n');
        body
    };

    let chunk = loop {
        if reader.position >= acknowledged && !reader.wait(deadline).await? {
            break Chunk::short(encode(Vec::new(), reader.progress()));
        }
        if let Some(chunk) = reader.read(limit, encode).await? {
            break chunk;
        }
    };

    let headers = [(CONTENT_TYPE, JSON), (CACHE_CONTROL, "no-store")];
    let length = [(CONTENT_LENGTH, chunk.len())];
    let (output, pieces) = Output::new();
    tokio::spawn(async move { output.send(chunk).await });
    let body = Body::from_stream(pieces.map(Ok::<_, Infallible>));
    Ok((headers, length, body).into_response())
}

/// Starts a task for the stream, because the body of a response is not polled while its client reads nothing.
fn stream(mut reader: Reader) -> Response {
    let (output, pieces) = Output::new();
    tokio::spawn(async move {
        let mut interrupted = pin!(interrupted(reader.node.clone()));
        let mut progress_due = Instant::now();
        let position = reader.node.streams.register();

        let problem = loop {
            position.store(reader.position.0, Relaxed);
            output.wait_for_room().await?;

            let next = tokio::select! {
                biased;
                () = output.closed() => return None,
                problem = &mut interrupted => Err(problem),
                next = next_events(&mut reader, &mut progress_due) => next,
            };
            match next {
                Ok(Some(chunk)) => output.send(chunk).await?,
                Ok(None) => {}
                Err(problem) => break problem,
            }
        };

        let end = events::event("end", None, &problem);
        output.send(Chunk::short(end)).await
    });

    events::response(pieces.map(Ok))
}

async fn next_events(
    reader: &mut Reader,
    progress_due: &mut Instant,
) -> Result<Option<Chunk>, Problem> {
    if !reader.wait(*progress_due).await? {
        *progress_due = Instant::now() + PROGRESS_INTERVAL;
        let progress = reader.progress();
        let event = events::event("progress", Some(&progress.position), &progress);
        return Ok(Some(Chunk::short(event)));
    }

    let encode = |entries: Vec<LogEntry>, _| {
        let mut chunk = Vec::new();
        for entry in entries {
            events::write(&mut chunk, "command", Some(&entry.position), &entry);
        }
        chunk
    };
    reader.read(usize::MAX, encode).await
}
