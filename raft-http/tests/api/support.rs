//! Served clusters, and requests that do not use this crate's client.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use raft_actor::{ApplyError, Config, EntryContext, Raft, SimpleStateMachine};
use raft_http::{Api, HttpConfig};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use test_cluster::Cluster;
pub(crate) use test_cluster::patient;
pub(crate) use test_support::asynchronous::in_time;
use test_support::asynchronous::wait_for;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// How long a test waits for something that must happen.
pub(crate) const PATIENCE: Duration = test_support::TIMEOUT;
/// A timeout that a test lets expire, but that leaves a busy machine time for a request.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(4);

/// Named counters. A command `{"key": "a", "by": 2}` returns the new value, and is refused if `by` is 0.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Counters(pub(crate) BTreeMap<String, u64>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Add {
    pub(crate) key: String,
    pub(crate) by: u64,
}

impl SimpleStateMachine for Counters {
    type Command = Add;
    type Response = u64;

    fn check(&self, _: EntryContext, Add { key, by }: &Add) -> Result<(), ApplyError> {
        if *by == 0 {
            return Err(ApplyError::new(format!("nothing to add to {key}")));
        }
        Ok(())
    }

    fn apply(&mut self, _: EntryContext, Add { key, by }: Add) -> u64 {
        let value = self.0.entry(key).or_default();
        *value += by;
        *value
    }
}

/// The commands of [`Counters`], and queries for the value of a key.
pub(crate) fn counters_api() -> Api {
    Api::of::<Counters>().queries(|counters: &Counters, key: String| counters.0.get(&key).copied())
}

/// Starts nodes with [`Counters`], and their servers.
pub(crate) async fn serve_counters(size: u64) -> Cluster {
    serve_counters_with(size, |config| config).await
}

pub(crate) async fn serve_counters_with(size: u64, change: impl Fn(Config) -> Config) -> Cluster {
    let cluster = Cluster::in_folders(size).configure(change);
    let cluster = cluster.run_with(Counters::default).await;
    cluster.serve(counters_api).await
}

/// Starts nodes without a state machine, and their servers.
pub(crate) async fn serve_plain(size: u64) -> Cluster {
    serve_plain_with(size, |config| config).await
}

pub(crate) async fn serve_plain_with(
    size: u64,
    change: impl Fn(HttpConfig) -> HttpConfig,
) -> Cluster {
    let cluster = Cluster::in_folders(size).run().await;
    cluster.serve_with(Api::new, change).await
}

pub(crate) trait Connect {
    /// Returns a client for the server of node `id`.
    fn http(&self, id: u64) -> Http;
}

impl Connect for Cluster {
    fn http(&self, id: u64) -> Http {
        Http::new(self.server(id).addresses()[0])
    }
}

/// Sends each request on a new connection.
#[derive(Clone)]
pub(crate) struct Http {
    pub(crate) address: String,
    headers: Vec<(String, String)>,
    /// How long a request waits for the head of its response, and for the body.
    pub(crate) timeout: Duration,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: http::HeaderMap,
    pub(crate) bytes: Bytes,
    /// The body as JSON, or null.
    pub(crate) json: Value,
}

impl Answer {
    /// Returns the JSON of a successful response.
    #[track_caller]
    pub(crate) fn ok(self) -> Value {
        assert!((200..300).contains(&self.status), "{self:?}");
        self.json
    }

    /// Checks that the response is this error, and returns its JSON.
    #[track_caller]
    pub(crate) fn problem(self, status: u16, code: &str, effect: &str) -> Value {
        let found = (
            self.status,
            self.json["code"].as_str(),
            self.json["effect"].as_str(),
        );
        assert_eq!(found, (status, Some(code), Some(effect)), "{self:?}");
        assert_eq!(self.headers["content-type"], "application/problem+json");
        assert_eq!(self.json["status"], status);
        self.json
    }
}

impl Http {
    pub(crate) fn new(address: impl ToString) -> Self {
        let address = address.to_string();
        Self {
            headers: vec![("host".to_owned(), address.clone())],
            address,
            timeout: PATIENCE,
        }
    }

    /// Returns a copy that sends this header.
    pub(crate) fn with(&self, name: &str, value: &str) -> Self {
        let mut copy = self.clone();
        copy.headers.retain(|(other, _)| other != name);
        copy.headers.push((name.to_owned(), value.to_owned()));
        copy
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.send("GET", path, "").await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Answer {
        self.with("content-type", "application/json")
            .send("POST", path, body.to_string())
            .await
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: impl Into<Bytes>) -> Answer {
        let stream = TcpStream::connect(&self.address).await.unwrap();
        self.send_on(stream, method, path, body).await
    }

    pub(crate) async fn send_on(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        method: &str,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Answer {
        let (parts, body) = self.open_on(stream, method, path, body).await.into_parts();
        let body = tokio::time::timeout(self.timeout, body.collect()).await;
        let bytes = body.expect("timed out").unwrap().to_bytes();
        let json = serde_json::from_slice(&bytes).unwrap_or_default();
        Answer {
            status: parts.status.as_u16(),
            headers: parts.headers,
            bytes,
            json,
        }
    }

    /// Sends a request, and returns the response before its body has arrived.
    pub(crate) async fn open_on(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        method: &str,
        path: &str,
        body: impl Into<Bytes>,
    ) -> http::Response<Incoming> {
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .unwrap();
        tokio::spawn(connection);
        let request = http::Request::builder().method(method).uri(path);
        let request = self.headers.iter().fold(request, |request, (name, value)| {
            request.header(name, value)
        });
        let response = sender.send_request(request.body(Full::new(body.into())).unwrap());
        let in_time = tokio::time::timeout(self.timeout, response).await;
        in_time.expect("timed out").unwrap()
    }
}

/// Repeats `attempt` until it returns a value. The panic after a timeout names the caller.
#[track_caller]
pub(crate) fn eventually<T>(attempt: impl AsyncFnMut() -> Option<T>) -> impl Future<Output = T> {
    wait_for(std::panic::Location::caller(), attempt)
}

/// Returns the text of the node's health warning of this kind, if it has one.
pub(crate) async fn warning(raft: &Raft, kind: &str) -> Option<String> {
    let warnings = raft.health().await.unwrap().warnings;
    let found = warnings.iter().find(|warning| warning.kind() == kind)?;
    Some(found.to_string())
}
