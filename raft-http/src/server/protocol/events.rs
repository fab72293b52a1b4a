//! Responses with server-sent events.
//!
//! Invariants:
//! - The data of an event is one line of JSON, also for clients that split lines at every Unicode line break.
//! - A temporary problem is reported as the status 200 with the event `end`, because `EventSource` does not reconnect
//!   after another status.

use std::convert::Infallible;
use std::future::ready;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use serde::Serialize;

use super::response::{UNBUFFERED, escape_unicode_line_breaks};
use crate::wire::Problem;

pub(crate) const EVENT_STREAM: &str = "text/event-stream; charset=utf-8";

/// Appends an event to `chunk`. JSON that `data` keeps as text must not contain line breaks.
pub(crate) fn write(chunk: &mut Vec<u8>, name: &str, id: Option<&str>, data: &impl Serialize) {
    chunk.extend_from_slice(b"event: ");
    chunk.extend_from_slice(name.as_bytes());

    chunk.extend_from_slice(b"\ndata: ");
    // Wire types contain nothing that JSON cannot represent.
    let start = chunk.len();
    let _ = serde_json::to_writer(&mut *chunk, data);
    escape_unicode_line_breaks(chunk, start);

    // The id comes last, because some clients store it at once, and would skip an event that is then cut off.
    if let Some(id) = id {
        chunk.extend_from_slice(b"\nid: ");
        chunk.extend_from_slice(id.as_bytes());
    }
    chunk.extend_from_slice(b"\n\n");
}

/// Returns a chunk with one event; see [`write`].
pub(crate) fn event(name: &str, id: Option<&str>, data: &impl Serialize) -> Bytes {
    let mut chunk = Vec::new();
    write(&mut chunk, name, id, data);
    chunk.into()
}

/// Returns a response that sends each of `chunks` at once. The first error becomes the last event, `end`.
pub(crate) fn response(
    chunks: impl Stream<Item = Result<Bytes, Problem>> + Send + 'static,
) -> Response {
    let chunks = stream::unfold(Some(Box::pin(chunks)), async |chunks| {
        let mut chunks = chunks?;
        Some(match chunks.next().await? {
            Ok(chunk) => (chunk, Some(chunks)),
            Err(problem) => (event("end", None, &problem), None),
        })
    });

    let headers = [
        ("content-type", EVENT_STREAM),
        // The client may reach another node when it reconnects.
        ("connection", "close"),
    ];
    let body = Body::from_stream(chunks.map(Ok::<_, Infallible>));
    (headers, UNBUFFERED, body).into_response()
}

/// Returns the response for a stream that cannot start.
pub(crate) fn refuse(problem: Problem) -> Response {
    match problem.status {
        503 => response(stream::once(ready(Err(problem)))),
        _ => problem.into_response(),
    }
}
