//! Served clusters, and requests that do not use this crate's client.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use raft_actor::testing::TestCluster;
use raft_actor::{ApplyError, Config, EntryContext, NodeId, Raft, SimpleStateMachine};
use raft_http::{Api, HttpConfig, Server};
use serde::{Deserialize, Serialize};
use serde_json::Value;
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

/// Keeps a busy machine from failing a call, and from changing the leader or the health of a member.
pub(crate) fn patient(config: Config) -> Config {
    config
        .election_timeout(Duration::from_secs(3), Duration::from_secs(4))
        .propose_timeout(PATIENCE)
}

/// Prepares a cluster of [`patient`] nodes.
pub(crate) fn patient_cluster(size: u64) -> TestCluster {
    TestCluster::new(size).unwrap().configure(patient)
}

/// Prepares a cluster of one node, which cannot lose its leadership. It keeps the default election timeout, because a
/// long timeout delays the first election too much on a machine that stalls.
pub(crate) fn single_node() -> TestCluster {
    TestCluster::new(1)
        .unwrap()
        .configure(|config| config.propose_timeout(PATIENCE))
}

/// A cluster whose nodes each have a server.
pub(crate) struct Served {
    pub(crate) nodes: TestCluster,
    pub(crate) servers: BTreeMap<u64, Server>,
}

impl Served {
    /// Starts nodes with [`Counters`].
    pub(crate) async fn counters(size: u64) -> Self {
        Self::counters_with(size, |config| config).await
    }

    pub(crate) async fn counters_with(
        size: u64,
        change: impl Fn(Config) -> Config + Send + Sync + 'static,
    ) -> Self {
        let nodes = TestCluster::new(size)
            .unwrap()
            .configure(move |config| change(patient(config)))
            .start_with(Counters::default)
            .await
            .unwrap();
        Self::serve(nodes, size, counters_api, |config| config).await
    }

    /// Starts nodes without a state machine.
    pub(crate) async fn plain(size: u64) -> Self {
        Self::plain_with(size, |config| config).await
    }

    pub(crate) async fn plain_with(size: u64, change: impl Fn(HttpConfig) -> HttpConfig) -> Self {
        let nodes = patient_cluster(size).start().await.unwrap();
        Self::serve(nodes, size, Api::new, change).await
    }

    pub(crate) async fn serve(
        nodes: TestCluster,
        size: u64,
        api: impl Fn() -> Api,
        change: impl Fn(HttpConfig) -> HttpConfig,
    ) -> Self {
        nodes.leader().await.unwrap();
        let mut servers = BTreeMap::new();
        for id in 1..=size {
            let config = change(HttpConfig::new("127.0.0.1:0").idle_timeout(2 * PATIENCE));
            servers.insert(
                id,
                raft_http::serve(config, nodes.node(NodeId(id)), api())
                    .await
                    .unwrap(),
            );
        }
        Self { nodes, servers }
    }

    pub(crate) fn raft(&self, id: u64) -> Raft {
        self.nodes.node(NodeId(id))
    }

    pub(crate) fn http(&self, id: u64) -> Http {
        Http::new(self.servers[&id].addresses()[0])
    }
}

/// Sends each request on a new connection.
#[derive(Clone)]
pub(crate) struct Http {
    pub(crate) address: String,
    headers: Vec<(String, String)>,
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
        let bytes = in_time(body.collect()).await.unwrap().to_bytes();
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
        in_time(sender.send_request(request.body(Full::new(body.into())).unwrap()))
            .await
            .unwrap()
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
