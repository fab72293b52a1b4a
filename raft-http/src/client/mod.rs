//! The client: proposals and queries that are repeated on any node, and streams.
//!
//! `endpoint.rs` connects to one server, and `attempts.rs` takes a call from one server to the next. `session.rs` makes
//! proposals safe to repeat, `queue.rs` merges concurrent ones into batches, and `sender.rs` sends those. `queries`
//! merges concurrent queries, and `events.rs` reads streams.
//!
//! Invariants:
//! - A request that changes something is repeated only if it has a proposal id, or certainly had no effect.
//! - No error and no `Debug` output contains the token.

mod attempts;
mod config;
mod endpoint;
mod error;
mod events;
mod queries;
mod queue;
mod sender;
mod session;
#[cfg(feature = "tls")]
mod tls;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::HeaderValue;
use serde::Serialize;
use serde::de::DeserializeOwned;

use attempts::{Attempts, Request};
pub use config::ClientConfig;
use endpoint::Endpoint;
pub use error::ClientError;
pub use events::{Download, EventStream, LogEvent, ServerEvent};
/// The method of [`Client::call`].
///
/// Needs the feature `client`.
pub use http::Method;
pub use session::{ClientSession, Command, SessionState};

use crate::wire::{Answer, Effect, Json};

/// Uses a cluster from a program that is not a node. It needs a tokio runtime.
///
/// Needs the feature `client`.
///
/// A call goes to one node. If that node fails, is frozen or has no leader, the client repeats the call on the others
/// until the [timeout](ClientConfig::timeout). A command is still applied only once. Clones share their connections
/// and their session, and calls can run concurrently.
///
/// ```no_run
/// use futures_util::StreamExt as _;
/// use raft_http::{Client, LogEvent};
///
/// # async fn example() -> Result<(), raft_http::ClientError> {
/// let client = Client::new(["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"])?;
/// let applied = client.propose(serde_json::json!({"from": "ann", "text": "hello"})).await?;
/// println!("applied at index {}", applied.index);
///
/// let mut events = client.events("start");
/// while let Some(event) = events.next().await {
///     if let LogEvent::Command(entry) = event? {
///         println!("{}: {:?}", entry.position, entry.command);
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Batches
///
/// A single call of `propose` is sent at once. Calls that start while a batch is in flight go into the next batch, of up to
/// about 1 MB. Each call has its own outcome and timeout, and dropping a call does not affect the other calls.
///
/// With about 256 or more concurrent calls, the client has two batches in flight, so that the cluster works on one while the
/// other is being sent or answered. The batches have at most 1,024 commands together. After a batch has failed, the client
/// returns to one batch for ten seconds.
///
/// The server answers a batch as a whole. So a call waits for the earlier batches and for the slowest command of its own
/// batch, and **its timeout runs meanwhile**. Send slow or large commands with `propose_batch`, or with a separate
/// `Client`.
///
/// Commands are applied in the order in which the calls started, but later calls can overtake a call that is retried.
/// `propose_batch` and `ClientSession` send their own requests, which are not part of this order.
///
/// The cluster stores at most 64 MiB of responses, so the client sends smaller batches when recent responses were large. If
/// the responses suddenly become much larger, a call can end with `response_forgotten`.
///
/// The client does not send a command, batch or query above 6 MiB. The call fails with `too_large`.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    timeout: Duration,
}

struct Shared {
    /// At least one.
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint at which calls start.
    current: AtomicUsize,
    authorization: Option<HeaderValue>,
    attempt_timeout: Duration,
    /// The session of [`Client::propose`]. It is locked while it is being opened.
    session: tokio::sync::Mutex<Option<Arc<Mutex<SessionState>>>>,
    queue: Mutex<queue::Queue>,
    queries: queries::Queries,
}

impl Client {
    /// Creates a client with the [default settings](ClientConfig::new). It connects at its first call.
    ///
    /// # Errors
    /// There is no address, or one is invalid.
    pub fn new<A: ToString>(addresses: impl IntoIterator<Item = A>) -> Result<Self, ClientError> {
        Self::with_config(ClientConfig::new(addresses))
    }

    /// Creates a client. It connects at its first call.
    ///
    /// # Errors
    /// There is no address, or an address, the token or a file is invalid.
    pub fn with_config(config: ClientConfig) -> Result<Self, ClientError> {
        // A trailing separator in a list results in an empty address.
        let endpoints = config
            .addresses
            .iter()
            .map(|address| address.trim())
            .filter(|address| !address.is_empty())
            .map(|address| Endpoint::new(address, &config))
            .collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(ClientError::permanent(
                "the client needs the address of at least one node",
            ));
        }

        let shared = Arc::new(Shared {
            endpoints,
            current: AtomicUsize::new(0),
            authorization: config.token.as_deref().map(authorization).transpose()?,
            attempt_timeout: config.attempt_timeout,
            session: tokio::sync::Mutex::default(),
            queue: Mutex::default(),
            queries: queries::Queries::new(),
        });
        Ok(Self {
            shared,
            timeout: config.timeout,
        })
    }

    /// Returns a clone with another [timeout](ClientConfig::timeout).
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns the URL of the node that the next call tries first.
    #[must_use]
    pub fn url(&self) -> &str {
        let current = self.shared.current.load(Ordering::Relaxed);
        &self.shared.endpoints[current].url
    }

    /// Queries the state machine. The answer reflects every command that was acknowledged before, on any node.
    ///
    /// A single call is sent at once. Concurrent calls can wait a millisecond or two, and then share a request. Each call
    /// has its own answer and timeout. With `Api::blocking_queries`, a slow query delays no other while fewer than 16
    /// are running.
    ///
    /// If a server or a proxy refuses merged queries, the client sends single ones to that address for a minute.
    ///
    /// Dropping a call cancels its query as soon as no other call waits for the same request.
    ///
    /// # Errors
    /// The query is invalid, or no node has answered before the timeout.
    pub async fn query(&self, query: &(impl Serialize + ?Sized)) -> Result<Answer, ClientError> {
        let request = Request::new(Method::POST, queries::PATH).json(query)?;
        queries::query(self, &request).await.map_err(without_effect)
    }

    /// Calls any route, such as `/v1/cluster`, and parses the response. An empty response is the JSON `null`.
    ///
    /// This tries each node at most once, and the next one only after a temporary error that had no effect.
    ///
    /// # Errors
    /// The error of the last attempt, or of an earlier one that a node has answered.
    pub async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Json>,
    ) -> Result<T, ClientError> {
        let mut request = Request::new(method, path);
        if let Some(body) = body {
            request = request.json(body)?;
        }

        let mut attempts = Attempts::new(self);
        let (connection, response) = attempts.open_on_any_node(&request).await?;

        attempts.timeout = self.timeout;
        attempts
            .parse(connection, response)
            .await
            .map_err(|error| request.limit_effect(error))
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let urls: Vec<_> = self
            .shared
            .endpoints
            .iter()
            .map(|endpoint| &endpoint.url)
            .collect();
        f.debug_tuple("Client").field(&urls).finish()
    }
}

fn authorization(token: &str) -> Result<HeaderValue, ClientError> {
    let token = token.trim_start_matches('\u{feff}').trim();
    let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());

    match HeaderValue::try_from(format!("Bearer {token}")) {
        Ok(mut value) if is_valid => {
            value.set_sensitive(true);
            Ok(value)
        }
        _ => Err(ClientError::permanent(
            "the token must be one word of printable ASCII characters, without its permissions",
        )),
    }
}

fn without_effect(error: ClientError) -> ClientError {
    error.with_effect(Effect::None)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
