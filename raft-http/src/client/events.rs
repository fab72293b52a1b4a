//! Responses that are read as they arrive: downloads, server-sent events, and the log.
//!
//! Invariant: the stream of the log reconnects at the position of the last event that it has returned, so it has no gap
//! and no repeat.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http::{HeaderMap, Method, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::attempts::{Attempts, MAX_RESPONSE_BYTES, Request, has_content_type};
use super::{Client, ClientError, without_effect};
use crate::wire::{Code, Effect, Json, LogEntry, Progress};

const EVENT_STREAM: &str = "text/event-stream";
const ESCAPED_IN_POSITION: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
/// A node sends an event at least every 10 s, so a stream that is silent for this long is broken.
const MAX_SILENCE: Duration = Duration::from_secs(15);

impl Client {
    /// Returns the applied commands of the log after a position, or after `start` or `now`.
    ///
    /// The stream connects when it is first polled. If its node fails, it continues on another one without a gap or a
    /// repeat, however long that takes. It ends with an error only if another attempt cannot help: for example if the
    /// nodes no longer have the entries ([`Code::Compacted`]), the position belongs to another cluster, or the token is
    /// refused.
    pub fn events(&self, after: &str) -> BoxStream<'static, Result<LogEvent, ClientError>> {
        self.follow(after, false)
    }

    /// Like [`events`](Self::events), but also returns the commands that the state machine has
    /// [refused](LogEntry::refused).
    pub fn events_with_refused(
        &self,
        after: &str,
    ) -> BoxStream<'static, Result<LogEvent, ClientError>> {
        self.follow(after, true)
    }

    fn follow(
        &self,
        after: &str,
        wants_refused: bool,
    ) -> BoxStream<'static, Result<LogEvent, ClientError>> {
        let reader = LogReader {
            wants_refused,
            attempts: Attempts::new(self),
            after: after.to_owned(),
            stream: None,
            compacted: 0,
        };

        let events = stream::unfold(Some(reader), async |reader| {
            let mut reader = reader?;
            let event = reader.next().await;
            let reader = event.is_ok().then_some(reader);
            Some((event, reader))
        });
        events.fuse().boxed()
    }

    /// Opens the server-sent events of any route, such as `/v1/cluster`. This stream does not reconnect.
    ///
    /// # Errors
    /// The same errors as [`call`](Self::call).
    pub async fn stream(&self, path: &str) -> Result<EventStream, ClientError> {
        let mut attempts = Attempts::new(self);
        let (_, response) = attempts.open_on_any_node(&events_request(path)).await?;
        EventStream::new(attempts, response)
    }

    /// Starts to download the response of any route, such as `/v1/node/backup`. The download can take any time, but
    /// fails if nothing arrives for the client's timeout.
    ///
    /// # Errors
    /// The same errors as [`call`](Self::call).
    pub async fn download(&self, path: &str) -> Result<Download, ClientError> {
        let mut attempts = Attempts::new(self);
        let (_, response) = attempts
            .open_on_any_node(&Request::new(Method::GET, path))
            .await?;
        Ok(Download {
            attempts,
            response,
            max_silence: self.timeout,
        })
    }
}

fn events_request(path: &str) -> Request {
    let mut request = Request::new(Method::GET, path);
    request.accept = EVENT_STREAM;
    request
}

/// A response whose body is still arriving; see [`Client::download`].
///
/// Needs the feature `client`.
#[derive(Debug)]
pub struct Download {
    attempts: Attempts,
    response: Response<Incoming>,
    max_silence: Duration,
}

impl Download {
    /// Returns the headers of the response.
    #[must_use]
    pub fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// Returns the next part of the body, or `None` when the body is complete.
    ///
    /// # Errors
    /// The connection broke or is silent, so the body is incomplete.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        match timeout(self.max_silence, self.response.body_mut().frame()).await {
            Ok(None) => Ok(None),
            Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
            Ok(Some(Err(error))) => Err(without_effect(self.attempts.broken(&error))),
            Err(_) => Err(self.attempts.timed_out(Effect::None)),
        }
    }
}

/// One server-sent event.
///
/// Needs the feature `client`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ServerEvent {
    /// The kind of the event, such as `command`.
    pub name: String,
    /// The data of the event.
    pub data: Json,
}

/// The server-sent events of one connection; see [`Client::stream`].
///
/// Needs the feature `client`.
#[derive(Debug)]
pub struct EventStream {
    body: Download,
    /// Bytes that are not parsed yet, and how many of them are known not to contain a line break.
    buffer: BytesMut,
    searched: usize,
    /// The fields of the event that is arriving.
    name: String,
    data: Vec<u8>,
}

impl EventStream {
    fn new(attempts: Attempts, response: Response<Incoming>) -> Result<Self, ClientError> {
        if !has_content_type(&response, EVENT_STREAM) {
            return Err(without_effect(
                attempts.malformed("it is not a stream of events"),
            ));
        }

        let body = Download {
            attempts,
            response,
            max_silence: MAX_SILENCE,
        };
        Ok(Self {
            body,
            buffer: BytesMut::new(),
            searched: 0,
            name: String::new(),
            data: Vec::new(),
        })
    }

    /// Returns the next event. Nothing is lost if you drop the future.
    ///
    /// # Errors
    /// The node has ended the stream, or the connection broke or was silent for 15 s. After a temporary error, the
    /// client's next call tries another node.
    pub async fn next(&mut self) -> Result<ServerEvent, ClientError> {
        let event = self.read().await.map_err(without_effect);
        if event.as_ref().is_err_and(ClientError::is_temporary) {
            self.body.attempts.skip_node();
        }
        event
    }

    async fn read(&mut self) -> Result<ServerEvent, ClientError> {
        loop {
            let line = self.line().await?;
            if let Some(name) = line.strip_prefix(b"event:") {
                self.name = String::from_utf8_lossy(name.trim_ascii()).into_owned();
            } else if let Some(data) = line.strip_prefix(b"data:") {
                self.data.extend_from_slice(data);
            } else if line.trim_ascii().is_empty() && !self.data.is_empty() {
                let name = std::mem::take(&mut self.name);
                let data = std::mem::take(&mut self.data);
                if name == "end" {
                    return Err(ClientError::from_problem(
                        &self.body.attempts.endpoint().url,
                        self.parse(&data)?,
                    ));
                }
                return Ok(ServerEvent {
                    name,
                    data: self.parse(&data)?,
                });
            }
        }
    }

    async fn line(&mut self) -> Result<BytesMut, ClientError> {
        loop {
            let unsearched = &self.buffer[self.searched..];
            if let Some(end) = unsearched.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(self.searched + end + 1);
                self.searched = 0;
                return Ok(line);
            }

            self.searched = self.buffer.len();
            if self.buffer.len() + self.data.len() > MAX_RESPONSE_BYTES {
                return Err(self.body.attempts.malformed("an event is too long"));
            }

            let Some(chunk) = self.body.chunk().await? else {
                let url = &self.body.attempts.endpoint().url;
                return Err(ClientError::temporary(
                    format_args!("{url}: the stream was closed"),
                    Effect::None,
                ));
            };
            self.buffer.extend_from_slice(&chunk);
        }
    }

    fn parse<T: DeserializeOwned>(&self, json: &[u8]) -> Result<T, ClientError> {
        serde_json::from_slice(json)
            .map_err(|error| without_effect(self.body.attempts.malformed(error)))
    }
}

/// An item of [`Client::events`].
///
/// Needs the feature `client`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum LogEvent {
    /// The next command. To continue after a restart of your program, save its position.
    Command(LogEntry),
    /// All commands up to this position were returned. It comes after each new connection, and then every 10 s.
    Progress(Progress),
    /// A connection has failed, and the stream tries the next node.
    Interrupted(ClientError),
}

struct LogReader {
    /// The attempts to connect since the last event.
    attempts: Attempts,
    after: String,
    wants_refused: bool,
    stream: Option<EventStream>,
    /// How often a node did not have the entries after `after`.
    compacted: usize,
}

impl LogReader {
    async fn next(&mut self) -> Result<LogEvent, ClientError> {
        let error = match self.read().await {
            Ok(event) => return Ok(event),
            Err(error) => without_effect(error),
        };

        // Nodes compact their logs at different times.
        let is_compacted = error.code() == Some(Code::Compacted);
        if is_compacted {
            self.compacted += 1;
        }

        let nodes = self.attempts.client.shared.endpoints.len();
        let may_retry = error.is_temporary() || (is_compacted && self.compacted < nodes);
        if !may_retry {
            return Err(error);
        }

        self.stream = None;
        self.attempts.skip_node();
        Ok(LogEvent::Interrupted(error))
    }

    async fn read(&mut self) -> Result<LogEvent, ClientError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                sleep(self.attempts.pause()).await;
                let after = utf8_percent_encode(&self.after, ESCAPED_IN_POSITION);
                let refused = self.wants_refused;
                let request = events_request(&format!("/v1/log?after={after}&refused={refused}"));

                self.attempts.renew(MAX_SILENCE);
                let (_, response) = self.attempts.open(&request, false).await?;
                self.stream
                    .insert(EventStream::new(self.attempts.clone(), response)?)
            }
        };

        let (position, event) = loop {
            let ServerEvent { name, data } = stream.read().await?;
            if name == "command" {
                let entry: LogEntry = stream.parse(data.as_str().as_bytes())?;
                break (entry.position.clone(), LogEvent::Command(entry));
            } else if name == "progress" {
                let progress: Progress = stream.parse(data.as_str().as_bytes())?;
                break (progress.position.clone(), LogEvent::Progress(progress));
            }
        };

        // A node that only repeats the position can still fail at once, so the pauses must continue to grow.
        if position != self.after {
            self.after = position;
            self.compacted = 0;
            self.attempts.failures = 0;
        }
        self.attempts.timeout = self.attempts.client.shared.attempt_timeout;
        Ok(event)
    }
}
