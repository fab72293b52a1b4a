//! A replicated key-value store with an HTTP server on every node. `kv --help` explains how to start it.
//!
//! `Service` runs the node and the server. This program adds a few routes.

use std::{collections::BTreeMap, process::ExitCode, sync::Arc};

use raft_actor::members::MemberRole;
use raft_actor::{EntryContext, LogIndex, NodeId, Propose, Raft, SimpleStateMachine};
use raft_http::axum::extract::{DefaultBodyLimit, Path, Query, State};
use raft_http::axum::response::{IntoResponse, Response};
use raft_http::axum::routing::{get, post, put};
use raft_http::axum::{Router, body::Bytes, http::StatusCode};
use raft_http::{Api, Right, Server, Service};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

/// A value with the line break that ends a response. The store, its snapshots and all responses share one copy.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "String")]
struct Value(Arc<str>);

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self((text + "\n").into())
    }
}

impl Serialize for Value {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.0[..self.0.len() - 1])
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Store(BTreeMap<String, Value>);

impl SimpleStateMachine for Store {
    type Command = Command;
    /// The previous value of the key.
    type Response = Option<Value>;

    fn apply(&mut self, _: EntryContext, command: Command) -> Option<Value> {
        match command {
            Command::Put { key, value } => self.0.insert(key, value.into()),
            Command::Delete { key } => self.0.remove(&key),
        }
    }

    fn cheap_clone(&self) -> Option<Self> {
        Some(self.clone())
    }
}

type Answer<T = Response> = Result<T, (StatusCode, String)>;

/// Rejects every query parameter with the status 400, because the client may have meant it as a condition.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoParameters {}

/// Returns what the server offers. A query is a key, and its answer is the value.
fn api(raft: &Raft) -> Api {
    let set = |raft, Path(key), query, value| apply(raft, query, Command::Put { key, value });
    let delete = |raft, Path(key), query| apply(raft, query, Command::Delete { key });
    let write = put(set)
        .delete(delete)
        .layer(DefaultBodyLimit::max(256 << 10));

    let route = |path, methods| Router::new().route(path, methods).with_state(raft.clone());
    Api::of::<Store>()
        .queries(|store: &Store, key: String| store.0.get(&key).cloned())
        .routes(Right::Read, route("/kv/{key}", get(read)))
        .routes(Right::Read, route("/members", get(list_members)))
        .routes(Right::Write, route("/kv/{key}", write))
        .routes(Right::Admin, route("/leave", post(leave)))
}

async fn apply(raft: State<Raft>, _: Query<NoParameters>, command: Command) -> Answer {
    let proposal = Propose::of(&command).map_err(repeatable)?;
    match raft.propose(proposal).await {
        Ok(done) => Ok(respond(done.index, done.response_as().map_err(unknown)?)),
        Err(error) if error.is_certainly_not_applied() => Err(repeatable(error)),
        Err(error) => Err(unknown(error)),
    }
}

/// Sees every write that any node has acknowledged. With `?stale`, it uses this node's state, which can be behind.
async fn read(raft: State<Raft>, key: Path<String>, query: Query<serde_json::Value>) -> Answer {
    let find = move |store: &Store| store.0.get(&key.0).cloned();
    let stale = query["stale"].as_str().map(str::to_ascii_lowercase);
    let read = match stale.as_deref() {
        None | Some("false" | "0" | "no" | "off") => raft.read(find).await.map_err(repeatable)?,
        Some(_) => raft.read_stale(find).await.map_err(repeatable)?,
    };

    let value = read.value.ok_or((StatusCode::NOT_FOUND, String::new()))?;
    Ok(respond(read.index, Some(value)))
}

/// The header `index` is the last log entry that the value reflects.
fn respond(index: LogIndex, value: Option<Value>) -> Response {
    let body = value.map(|value| Bytes::from_owner(Arc::<[u8]>::from(value.0)));
    let text = [("content-type", "text/plain; charset=utf-8")];
    (text, [("index", index.0)], body.unwrap_or_default()).into_response()
}

async fn list_members(raft: State<Raft>) -> Answer<String> {
    let members = raft.members().await.map_err(repeatable)?;

    let mut text = String::new();
    for member in &members.members {
        let role = match member.role {
            _ if member.id == members.leader => "leader",
            Some(MemberRole::Voter) => "voter",
            Some(MemberRole::Learner | MemberRole::Joining { .. }) => "learner",
            Some(MemberRole::Leaving) | None => "leaving",
            Some(_) => "unknown",
        };
        text += &format!("node {} at {}: {role}\n", member.id, member.address);
    }

    if let Some(tolerance) = members.tolerance {
        text += &format!("{tolerance}\n");
    }
    Ok(text)
}

async fn leave(raft: State<Raft>, _: Query<NoParameters>) -> Answer<&'static str> {
    raft.leave().await.map_err(repeatable)?;
    Ok("removed from the cluster\n")
}

fn repeatable(error: impl std::error::Error) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
}

/// The command may have been applied, or may still be applied later.
fn unknown(error: impl std::error::Error) -> (StatusCode, String) {
    (StatusCode::GATEWAY_TIMEOUT, format!("{error}\n"))
}

fn print_addresses(id: NodeId, server: &Server) {
    let scheme = server.url().split(':').next().unwrap_or("http");
    let lines: String = server
        .addresses()
        .iter()
        .map(|address| format!("node {id} serves {scheme}://{address}/kv/\n"))
        .collect();

    // Print on another thread, because a write to a full pipe blocks.
    std::thread::spawn(move || print!("{lines}"));
}

fn main() -> ExitCode {
    Service::from_args()
        .on_serving(print_addresses)
        .run(Store::default(), api)
}

#[cfg(test)]
fn check_replication(seeds: u64) {
    // Without this line, each run tries other commands.
    fastrand::seed(1);

    let command = |rng: &mut raft_actor::testing::Rng| {
        let key = rng.u8(..3).to_string();
        let value = "x".repeat(rng.usize(..3));
        if rng.bool() {
            Command::Put { key, value }
        } else {
            Command::Delete { key }
        }
    };

    raft_actor::testing::check(Store::default, command, |store| store.0.clone())
        .seeds(seeds)
        .run();
}

#[test]
fn the_store_is_replicated_correctly() {
    check_replication(20);
}

#[cfg(test)]
mod slow {
    #[test]
    #[ignore = "slow"]
    fn the_store_is_replicated_correctly() {
        super::check_replication(200);
    }
}
