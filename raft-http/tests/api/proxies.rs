//! Clients for tests, and proxies between them and a cluster.

use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use http::StatusCode;
use raft_http::axum::response::{IntoResponse as _, Response};
use raft_http::axum::{self, Router, body::Body};
use raft_http::wire::{Code, Effect};
use raft_http::{Client, ClientConfig, ClientError, Method};
use serde_json::{Value, json};
use test_cluster::Cluster;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use crate::support::{Connect as _, Http, PATIENCE, in_time};

pub(crate) fn add(by: u64) -> Value {
    json!({"key": "a", "by": by})
}

/// Settings with which a busy machine causes no second attempt.
pub(crate) fn patient<A: ToString>(addresses: impl IntoIterator<Item = A>) -> ClientConfig {
    ClientConfig::new(addresses)
        .timeout(PATIENCE)
        .attempt_timeout(PATIENCE)
}

pub(crate) fn connect<A: ToString>(addresses: impl IntoIterator<Item = A>) -> Client {
    Client::with_config(patient(addresses)).unwrap()
}

pub(crate) async fn sum(client: &Client) -> u64 {
    client.query("a").await.unwrap().value.parse().unwrap()
}

pub(crate) fn failure<T: std::fmt::Debug>(
    result: Result<T, ClientError>,
) -> (Option<Code>, Effect) {
    let error = result.unwrap_err();
    (error.code(), error.effect())
}

/// A request that a proxy has received.
pub(crate) struct Received {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) body: Bytes,
}

impl Received {
    pub(crate) async fn forward(&self, to: &Http) -> Response {
        let to = to.with("content-type", "application/json");
        let answer = to
            .send(self.method.as_str(), &self.path, self.body.clone())
            .await;
        (StatusCode::from_u16(answer.status).unwrap(), answer.bytes).into_response()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns the session, if this request proposes a command.
    pub(crate) fn session(&self) -> Option<String> {
        Some(
            self.json()["commands"][0]["proposal"]
                .as_str()?
                .split_once('.')?
                .0
                .to_owned(),
        )
    }
}

/// Starts a server that removes a prefix from each request and passes it to `handle`. Returns its URL.
pub(crate) async fn proxy<F>(
    handle: impl FnOnce(Received) -> F + Clone + Send + Sync + 'static,
) -> String
where
    F: Future<Output = Response> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/raft/", listener.local_addr().unwrap());
    let router = Router::new().fallback(move |method, uri: http::Uri, body| {
        let path = uri.to_string().strip_prefix("/raft").unwrap().to_owned();
        handle(Received { method, path, body })
    });
    tokio::spawn(axum::serve(listener, router).into_future());
    url
}

/// A response that breaks its connection.
pub(crate) fn broken() -> Response {
    Body::from_stream(stream::iter([
        Ok("{"),
        Err(std::io::Error::other("broken")),
    ]))
    .into_response()
}

pub(crate) fn total(result: Result<raft_http::wire::Applied, ClientError>) -> u64 {
    result.unwrap().response.parse().unwrap()
}

/// The batches that a proxy has received, each with the means to answer it.
pub(crate) struct Batches(
    mpsc::UnboundedReceiver<(Received, oneshot::Sender<Response>)>,
    Http,
);

impl Batches {
    /// Starts a proxy that passes each batch to the test, which answers it.
    pub(crate) async fn start(cluster: &Cluster) -> (String, Self) {
        let node = cluster.http(1);
        let (hold, held) = mpsc::unbounded_channel();
        let url = proxy(async move |request| {
            if request.session().is_none() {
                return request.forward(&node).await;
            }
            let (answer, response) = oneshot::channel();
            hold.send((request, answer)).unwrap();
            response.await.unwrap_or_else(|_| broken())
        });
        (url.await, Self(held, cluster.http(1)))
    }

    pub(crate) async fn next(&mut self) -> (Received, oneshot::Sender<Response>) {
        in_time(self.0.recv()).await.unwrap()
    }

    /// Forwards all batches until `calls` has ended. Also returns the batches.
    pub(crate) async fn serve<T>(&mut self, calls: impl Future<Output = T>) -> (T, Vec<Value>) {
        let mut calls = Box::pin(calls);
        let mut seen = Vec::new();
        loop {
            tokio::select! {
                result = &mut calls => return (result, seen),
                (request, answer) = self.next() => {
                    seen.push(request.json());
                    let _ = answer.send(request.forward(&self.1).await);
                }
            }
        }
    }
}

pub(crate) fn lengths(batches: &[Value]) -> Vec<usize> {
    let length = |batch: &Value| batch["commands"].as_array().unwrap().len();
    batches.iter().map(length).collect()
}

/// Polls a call once, which puts it into the client's queue.
pub(crate) fn start<F: Future>(call: F) -> impl Future<Output = F::Output> {
    let mut call = Box::pin(tokio::task::unconstrained(call));
    assert!((&mut call).now_or_never().is_none());
    call
}
