//! Sends several queries in one request, and passes each outcome to its call as soon as it arrives.
//!
//! Invariant: when no call waits for the remaining outcomes, the connection is closed, which cancels their queries.

use std::future::poll_fn;
use std::task::{Poll, ready};
use std::time::Duration;

use http::Method;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::{Call, Outcome, PATH};
use crate::client::ClientError;
use crate::client::attempts::{Attempts, MAX_RESPONSE_BYTES, Request, has_content_type};
use crate::client::endpoint::Connection;
use crate::wire::{Code, Effect, JSON_LINES, QueryResult, closes_connection, into_line};

/// How long an address gets only single queries after it has refused merged ones. Its server may be upgraded meanwhile.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(60);
/// The pause after a broken connection or a proxy's 5xx. That can be a refusal, but is more likely an outage.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// The calls of a request that was sent.
struct Replies {
    /// A sender for each query, until the query has its outcome.
    senders: Vec<Option<oneshot::Sender<Outcome>>>,
    /// Whether a query had an error after which a server closes the connection of a single query.
    must_close_connection: bool,
}

pub(super) async fn send(mut attempts: Attempts, calls: Vec<Call>) {
    let mut body = Vec::new();
    let mut replies = Replies {
        senders: Vec::with_capacity(calls.len()),
        must_close_connection: false,
    };
    for call in calls {
        body.extend(into_line(call.query.to_vec()));
        replies.senders.push(Some(call.reply));
    }

    let request = Request::new(Method::POST, PATH).body(JSON_LINES, body);
    let opened = tokio::select! {
        opened = open(&mut attempts, &request) => opened,
        () = replies.abandoned() => return,
    };

    match opened {
        Ok((connection, body)) => {
            if let Err(error) = replies.receive(&attempts, connection, body).await {
                replies.fail(&error);
            }
        }
        Err(error) => match pause_after(&error) {
            // The calls get no outcome, so each sends a request of its own.
            Some(pause) => attempts.endpoint().stop_merging_queries(pause),
            None => replies.fail(&error),
        },
    }
}

async fn open(
    attempts: &mut Attempts,
    request: &Request,
) -> Result<(Connection, Incoming), ClientError> {
    let (connection, response) = attempts.open(request, true).await?;
    if !has_content_type(&response, JSON_LINES) {
        return Err(attempts.malformed("it has the wrong content type"));
    }
    Ok((connection, response.into_body()))
}

/// Returns how long to send single queries after the whole request has failed, or `None` if they would fail too.
fn pause_after(error: &ClientError) -> Option<Duration> {
    match error.code() {
        Some(Code::UnsupportedMediaType | Code::Invalid | Code::TooLarge) => {
            Some(PAUSE_AFTER_REFUSAL)
        }
        None if !error.is_temporary() => Some(PAUSE_AFTER_REFUSAL),
        None if error.effect() == Effect::Unknown => Some(PAUSE_AFTER_FAILURE),
        _ => None,
    }
}

impl Replies {
    /// Waits until all calls without an outcome have timed out or were dropped.
    async fn abandoned(&mut self) {
        poll_fn(|cx| {
            for sender in self.senders.iter_mut().flatten() {
                ready!(sender.poll_closed(cx));
            }
            Poll::Ready(())
        })
        .await;
    }

    async fn receive(
        &mut self,
        attempts: &Attempts,
        connection: Connection,
        mut body: Incoming,
    ) -> Result<(), ClientError> {
        let mut line = Vec::new();

        while self.senders.iter().any(Option::is_some) {
            let frame = tokio::select! {
                frame = body.frame() => frame,
                () = self.abandoned() => return Ok(()),
            };
            let data = match frame {
                Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                Some(Err(error)) => return Err(attempts.broken(&error)),
                None => return Err(incomplete(attempts, "it ends before this query's answer")),
            };

            for part in data.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.len() > MAX_RESPONSE_BYTES {
                    return Err(incomplete(attempts, "one of its answers is too large"));
                }
                if line.ends_with(b"\n") {
                    self.deliver(attempts, &line)?;
                    line.clear();
                }
            }
        }

        if !self.must_close_connection
            && let Ok(None) = timeout_at(attempts.limit(), body.frame()).await
        {
            attempts.endpoint().release(connection);
        }
        Ok(())
    }

    fn deliver(&mut self, attempts: &Attempts, line: &[u8]) -> Result<(), ClientError> {
        let line: QueryResult =
            serde_json::from_slice(line).map_err(|error| incomplete(attempts, error))?;

        let outcome = match (line.result, line.error) {
            (Some(answer), None) => Ok(answer),
            (None, Some(problem)) => {
                self.must_close_connection |= closes_connection(problem.status);
                Err(ClientError::from_problem(&attempts.endpoint().url, problem))
            }
            _ => return Err(incomplete(attempts, "a line has no single outcome")),
        };

        let Some(sender) = self.senders.get_mut(line.query).and_then(Option::take) else {
            return Err(incomplete(attempts, "a line belongs to no query"));
        };
        let _ = sender.send(outcome);
        Ok(())
    }

    fn fail(self, error: &ClientError) {
        for sender in self.senders.into_iter().flatten() {
            let _ = sender.send(Err(error.clone()));
        }
    }
}

/// Returns a temporary error, because the cause may be another query of the request.
fn incomplete(attempts: &Attempts, why: impl std::fmt::Display) -> ClientError {
    let url = &attempts.endpoint().url;
    let message = format!("{url}: cannot read the whole response: {why}");
    ClientError::temporary(message, Effect::None)
}
