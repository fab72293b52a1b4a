//! The attempts of one call: which node is next, how long it may take, and the pause before it.
//!
//! Invariants:
//! - All calls of a client start at the same node, and move on when it fails.
//! - An attempt that fails after its connection was established has an unknown effect, unless the response says more.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout_at};

use super::endpoint::{Connection, Endpoint};
use super::{Client, ClientError};
use crate::wire::Effect;

/// The limit of a response or an event that the client keeps in memory.
pub(super) const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// The pause after all nodes have failed. It grows by this much in each round, up to [`MAX_PAUSE`].
const PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Longer timeouts could overflow an `Instant`.
const MAX_TIMEOUT: Duration = Duration::from_hours(365 * 24);

pub(super) struct Request {
    method: Method,
    path: String,
    pub(super) accept: &'static str,
    content_type: &'static str,
    pub(super) body: Option<Bytes>,
}

impl Request {
    pub(super) fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            method,
            path: path.into(),
            accept: "*/*",
            content_type: "application/json",
            body: None,
        }
    }

    pub(super) fn json(mut self, body: &(impl Serialize + ?Sized)) -> Result<Self, ClientError> {
        let invalid =
            |error| ClientError::permanent(format_args!("the request is not JSON: {error}"));
        self.body = Some(serde_json::to_vec(body).map_err(invalid)?.into());
        Ok(self)
    }

    pub(super) fn body(mut self, content_type: &'static str, body: Vec<u8>) -> Self {
        self.content_type = content_type;
        self.body = Some(body.into());
        self
    }

    /// A request that only reads has no effect, however it fails.
    pub(super) fn limit_effect(&self, error: ClientError) -> ClientError {
        if self.method.is_safe() {
            error.with_effect(Effect::None)
        } else {
            error
        }
    }
}

pub(super) fn has_content_type(response: &Response<Incoming>, expected: &str) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(expected.as_bytes()))
}

#[derive(Clone, Debug)]
pub(super) struct Attempts {
    pub(super) client: Client,
    pub(super) deadline: Instant,
    /// How long the next attempt may take.
    pub(super) timeout: Duration,
    pub(super) failures: usize,
    pub(super) node: usize,
}

impl Attempts {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            deadline: Instant::now() + client.timeout.min(MAX_TIMEOUT),
            timeout: client.shared.attempt_timeout,
            failures: 0,
            node: client.shared.current.load(Relaxed),
        }
    }

    /// Returns a copy for a request that serves several calls, each of which has its own deadline.
    pub(super) fn without_deadline(&self) -> Self {
        let mut copy = self.clone();
        copy.renew(MAX_TIMEOUT);
        copy
    }

    /// Sets a new deadline, for a call that never gives up.
    pub(super) fn renew(&mut self, timeout: Duration) {
        self.deadline = Instant::now() + timeout;
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.client.shared.endpoints[self.node]
    }

    /// Whether new calls still start at the node of this call.
    pub(super) fn is_at_current_node(&self) -> bool {
        self.client.shared.current.load(Relaxed) == self.node
    }

    /// Restores the first timeout and pause, after the node has answered.
    pub(super) fn forget_failures(&mut self) {
        self.timeout = self.client.shared.attempt_timeout;
        self.failures = 0;
    }

    /// Makes this call and later ones use the next node.
    pub(super) fn skip_node(&mut self) {
        let next = (self.node + 1) % self.client.shared.endpoints.len();
        // Concurrent calls that fail on the same node skip it only once.
        let _ = self
            .client
            .shared
            .current
            .compare_exchange(self.node, next, Relaxed, Relaxed);

        self.node = next;
        self.failures += 1;
    }

    /// Returns the pause before the next attempt, which is zero until all nodes have failed.
    pub(super) fn pause(&self) -> Duration {
        let nodes = self.client.shared.endpoints.len();
        let rounds = if self.failures.is_multiple_of(nodes) {
            self.failures / nodes
        } else {
            0
        };
        PAUSE
            .saturating_mul(rounds.try_into().unwrap_or(u32::MAX))
            .min(MAX_PAUSE)
    }

    /// Prepares another attempt after a temporary error. Returns `false` if there is no time for one.
    pub(super) async fn advance(&mut self) -> bool {
        self.skip_node();

        let has_time = Instant::now() + self.pause() < self.deadline;
        if has_time {
            sleep(self.pause()).await;
        }
        has_time
    }

    /// Sends a request that is safe to repeat, until it succeeds, fails permanently or the deadline has passed.
    pub(super) async fn repeat<T: DeserializeOwned>(
        &mut self,
        request: &Request,
    ) -> Result<T, ClientError> {
        let result = self.send(request).await;
        self.repeat_after(result, request).await
    }

    /// Like [`repeat`](Self::repeat), after a first attempt with this result.
    pub(super) async fn repeat_after<T: DeserializeOwned>(
        &mut self,
        mut result: Result<T, ClientError>,
        request: &Request,
    ) -> Result<T, ClientError> {
        let mut earlier = None;
        loop {
            match result {
                Ok(value) => return Ok(value),
                Err(error) => {
                    if !error.is_temporary() || !self.advance().await {
                        return Err(error.or_earlier(earlier));
                    }
                    earlier = Some(error.or_earlier(earlier));
                }
            }

            result = self.send(request).await;
        }
    }

    /// Tries each node once, as long as the errors are temporary and have no effect.
    pub(super) async fn open_on_any_node(
        &mut self,
        request: &Request,
    ) -> Result<(Connection, Response<Incoming>), ClientError> {
        let mut earlier = None;
        loop {
            let is_last = self.failures + 1 >= self.client.shared.endpoints.len();
            // Giving up on the response helps only if another node can then be asked.
            let waits_until_deadline = is_last || !request.method.is_safe();
            let error = match self.open(request, waits_until_deadline).await {
                Ok(opened) => return Ok(opened),
                Err(error) => request.limit_effect(error),
            };

            if error.is_temporary() {
                self.skip_node();
            }
            if !error.is_temporary() || error.effect() != Effect::None {
                return Err(error);
            }

            let error = error.or_earlier(earlier);
            if is_last || Instant::now() >= self.deadline {
                return Err(error);
            }
            earlier = Some(error);
        }
    }

    /// Makes one attempt, and parses the response. An empty response is the JSON `null`.
    pub(super) async fn send<T: DeserializeOwned>(
        &mut self,
        request: &Request,
    ) -> Result<T, ClientError> {
        ClientError::check_body_size(request.body.as_ref().map_or(0, Bytes::len))?;
        let (connection, response) = self.open(request, false).await?;
        self.parse(connection, response).await
    }

    pub(super) async fn parse<T: DeserializeOwned>(
        &mut self,
        connection: Connection,
        response: Response<Incoming>,
    ) -> Result<T, ClientError> {
        let body = self.receive(connection, response.into_body()).await?;
        serde_json::from_slice(if body.is_empty() { b"null" } else { &body })
            .map_err(|error| self.malformed(error))
    }

    /// Makes one attempt, and returns a successful response before its body has arrived.
    pub(super) async fn open(
        &mut self,
        request: &Request,
        waits_until_deadline: bool,
    ) -> Result<(Connection, Response<Incoming>), ClientError> {
        let endpoint = self.endpoint();
        let mut builder = http::Request::builder()
            .method(&request.method)
            .uri(format!("{}{}", endpoint.prefix, request.path))
            .header(HOST, &endpoint.authority)
            .header(ACCEPT, request.accept);
        if let Some(authorization) = &self.client.shared.authorization {
            builder = builder.header(AUTHORIZATION, authorization);
        }
        if request.body.is_some() {
            builder = builder.header(CONTENT_TYPE, request.content_type);
        }
        let message = builder
            .body(Full::new(request.body.clone().unwrap_or_default()))
            .map_err(|error| {
                ClientError::permanent(format_args!("the path is invalid: {error}"))
            })?;

        let mut connection = self.connect().await?;
        let limit = if waits_until_deadline {
            self.deadline
        } else {
            self.limit()
        };
        let response = timeout_at(limit, connection.send_request(message))
            .await
            .map_err(|_| self.timed_out(Effect::Unknown))?
            .map_err(|error| self.broken(&error))?;

        let status = response.status();
        if status.is_success() {
            return Ok((connection, response));
        }

        let body = self.receive(connection, response.into_body()).await?;
        Err(ClientError::from_response(
            &self.endpoint().url,
            status,
            &body,
        ))
    }

    pub(super) async fn connect(&mut self) -> Result<Connection, ClientError> {
        let is_last = self.failures + 1 >= self.client.shared.endpoints.len();
        timeout_at(self.limit(), self.endpoint().connect())
            .await
            .map_err(|_| self.timed_out(Effect::None))?
            .map_err(|error| {
                let message = self.endpoint().describe("cannot connect", &error);
                match error.kind() {
                    // TLS has rejected the certificate, or the server does not use TLS.
                    io::ErrorKind::InvalidData if is_last => ClientError::permanent(message),
                    _ => ClientError::temporary(message, Effect::None),
                }
            })
    }

    async fn receive(
        &mut self,
        connection: Connection,
        body: Incoming,
    ) -> Result<Bytes, ClientError> {
        let limited = Limited::new(body, MAX_RESPONSE_BYTES);
        let body = timeout_at(self.limit(), limited.collect())
            .await
            .map_err(|_| self.timed_out(Effect::Unknown))?
            .map_err(|error| self.broken(&*error))?;

        self.endpoint().release(connection);
        Ok(body.to_bytes())
    }

    /// Returns the time at which a step of an attempt times out if it begins now.
    pub(super) fn limit(&self) -> Instant {
        self.deadline
            .min(Instant::now() + self.timeout.min(MAX_TIMEOUT))
    }

    pub(super) fn timed_out(&mut self, effect: Effect) -> ClientError {
        self.timeout = self.timeout.saturating_mul(2);
        ClientError::temporary(
            format_args!("{}: the node did not answer in time", self.endpoint().url),
            effect,
        )
    }

    pub(super) fn broken(&self, error: &(dyn std::error::Error + 'static)) -> ClientError {
        let what = match error.downcast_ref::<hyper::Error>() {
            Some(error) if error.is_parse() => {
                "the answer is not HTTP (is this the port of --at, or of https?)"
            }
            _ => "the connection broke",
        };
        ClientError::temporary(self.endpoint().describe(what, error), Effect::Unknown)
    }

    pub(super) fn malformed(&self, why: impl std::fmt::Display) -> ClientError {
        let url = &self.endpoint().url;
        ClientError::permanent(format_args!("{url}: the response is invalid: {why}"))
            .with_effect(Effect::Unknown)
    }
}
