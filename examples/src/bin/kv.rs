//! A replicated key-value store with an HTTP server on every node. `kv --help` explains how to start it.
//!
//! Clients can send each request to any node. Reads are linearizable: they include every write that was acknowledged
//! before, on any node. With `?stale`, a node answers from its own state, which can be behind.
//!
//! raft-http provides the server, with commands and queries as JSON, health checks, metrics and administration. This
//! program adds a few routes of its own. The node is an actix actor, and each request becomes a message to it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;

use actix::{Addr, MailboxError};
use anyhow::Context as _;
use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser};
use raft_actor::{
    ApplyError, CodecError, Config, ConfigArgs, ConfigArgsError, Consistency, EntryContext,
    GetMembers, GetStatus, Leave, LogIndex, MemberRole, MembershipError, NodeFailure, Propose,
    ProposeError, RaftActor, Read, ReadError, Shutdown, SnapshotWriter, StartError, StateMachine,
    WaitForEnd, read_snapshot, write_snapshot,
};
use raft_http::axum::Router;
use raft_http::axum::body::Bytes;
use raft_http::axum::extract::{DefaultBodyLimit, Path, Query, State};
use raft_http::axum::http::StatusCode;
use raft_http::axum::response::{IntoResponse, Response};
use raft_http::axum::routing::{get, post, put};
use raft_http::{Api, HttpArgs, Right, Server};
use serde::{Deserialize, Serialize, Serializer};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The limit of a value in `PUT /kv/KEY`.
const MAX_VALUE_BYTES: usize = 256 << 10;

/// Runs one node of a replicated key-value store, with an HTTP server.
#[derive(Parser)]
#[command(name = "kv", next_line_help = true, after_help = EXAMPLES)]
#[command(mut_arg("http", |flag| flag.required(true)))]
#[command(mut_arg("cluster_start", |flag| flag.visible_alias("cluster")))]
struct Args {
    /// Instead of --cluster-start: the addresses (--at) of one or more members of the cluster to join.
    ///
    /// Without --cluster-start and --join, a node with an empty folder starts a new cluster.
    #[arg(long, value_name = "ADDRESS,...", value_delimiter = ',')]
    #[arg(conflicts_with = "cluster_start")]
    join: Vec<String>,
    #[command(flatten)]
    node: ConfigArgs,
    #[command(flatten)]
    server: HttpArgs,
}

impl Args {
    /// Parses the command line, which can also have the short form `kv HTTP AT DATA [JOIN...]`.
    fn match_command_line() -> ArgMatches {
        let mut words = std::env::args_os().peekable();
        let mut line = Vec::from_iter(words.next());
        let is_value = |word: &OsString| !word.as_encoded_bytes().starts_with(b"-");
        let mut flags = ["--http", "--at", "--data"].into_iter();
        while let Some(value) = words.next_if(is_value) {
            line.extend([flags.next().unwrap_or("--join").into(), value]);
        }
        Self::command().get_matches_from(line.into_iter().chain(words))
    }
}

const EXAMPLES: &str = "\
Start or restart one of three nodes, also after the loss of its folder:
  kv --http 127.0.0.1:8001 --at 127.0.0.1:7001 --data data/1 --cluster-start 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003

Without a list, start a new cluster, or restart a node that has data in its folder:
  kv --http 127.0.0.1:8001 --at 127.0.0.1:7001 --data data/1 --cluster-start lead

Add a node to the cluster:
  kv --http 127.0.0.1:8002 --at 127.0.0.1:7002 --data data/2 --cluster-start join=127.0.0.1:7001

The same in short form, in which every failure has the exit code 1:
  kv 127.0.0.1:8002 127.0.0.1:7002 data/2 127.0.0.1:7001";

type Node = State<Addr<RaftActor>>;

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

/// A value with the line break that ends a response. The store, its snapshots and all responses share one copy.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "String")]
struct Value(Arc<str>);

impl Value {
    fn text(&self) -> &str {
        &self.0[..self.0.len() - 1]
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self((text + "\n").into())
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text())
    }
}

#[derive(Default)]
struct Store(BTreeMap<String, Value>);

impl StateMachine for Store {
    type Command = Command;
    /// The previous value of the key.
    type Response = Option<Value>;

    fn apply(&mut self, _: EntryContext, command: Command) -> Result<Option<Value>, ApplyError> {
        Ok(match command {
            Command::Put { key, value } => self.0.insert(key, value.into()),
            Command::Delete { key } => self.0.remove(&key),
        })
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(self.0.clone())
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.0 = read_snapshot(from)?;
        Ok(())
    }
}

/// Returns what the server offers. A query is a key, and its answer is the value.
fn api(node: &Addr<RaftActor>) -> Api {
    let read = Router::new()
        .route("/kv/{key}", get(get_value))
        .route("/members", get(list_members));
    let write = Router::new()
        .route("/kv/{key}", put(put_value).delete(delete_value))
        .layer(DefaultBodyLimit::max(MAX_VALUE_BYTES));
    let admin = Router::new().route("/leave", post(leave));
    examples::strict_api::<Store>()
        .queries(|store: &Store, key: String| store.0.get(&key).cloned())
        .routes(Right::Read, read.with_state(node.clone()))
        .routes(Right::Write, write.with_state(node.clone()))
        .routes(Right::Admin, admin.with_state(node.clone()))
}

/// Refuses all query parameters with the status 400, because one could be meant as a condition.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoParameters {}

#[derive(Deserialize)]
struct ReadParameters {
    stale: Option<String>,
}

async fn put_value(
    node: Node,
    Path(key): Path<String>,
    _: Query<NoParameters>,
    value: String,
) -> Result<Response, Failure> {
    apply(&node, &Command::Put { key, value }).await
}

async fn delete_value(
    node: Node,
    Path(key): Path<String>,
    _: Query<NoParameters>,
) -> Result<Response, Failure> {
    apply(&node, &Command::Delete { key }).await
}

/// Proposes a command. A follower forwards it to the leader. If the leader fails, the node sends the command again, but
/// the command is applied only once.
async fn apply(node: &Node, command: &Command) -> Result<Response, Failure> {
    let committed = node.send(Propose::of(command)?).await??;
    Ok(respond(committed.index, committed.response_as()?))
}

async fn get_value(
    node: Node,
    Path(key): Path<String>,
    Query(parameters): Query<ReadParameters>,
) -> Result<Response, Failure> {
    let stale = parameters.stale.map(|value| value.to_ascii_lowercase());
    let consistency = match stale.as_deref() {
        None | Some("false" | "0" | "no" | "off") => Consistency::Linearizable,
        Some(_) => Consistency::Stale,
    };
    let read = Read::new(move |store: &Store| store.0.get(&key).cloned());
    let read = node.send(read.consistency(consistency)).await??;
    Ok(match read.value {
        Some(value) => respond(read.index, Some(value)),
        None => StatusCode::NOT_FOUND.into_response(),
    })
}

/// Creates a response with a value. The header `index` is the last log entry that the value reflects.
fn respond(index: LogIndex, value: Option<Value>) -> Response {
    let body = value.map(|value| Bytes::from_owner(Arc::<[u8]>::from(value.0)));
    let text = [("content-type", "text/plain; charset=utf-8")];
    (
        text,
        [("index", index.to_string())],
        body.unwrap_or_default(),
    )
        .into_response()
}

async fn list_members(node: Node) -> Result<String, Failure> {
    let members = node.send(GetMembers).await??;
    let mut text = String::new();
    for member in &members.members {
        let role = match member.role {
            _ if member.id == members.leader => "leader",
            Some(MemberRole::Voter) => "voter",
            Some(MemberRole::Learner | MemberRole::Joining { .. }) => "learner",
            Some(MemberRole::Leaving) | None => "leaving",
        };
        text += &format!("node {} at {}: {role}\n", member.id, member.address);
    }
    if let Some(tolerance) = members.tolerance {
        text += &format!("{tolerance}\n");
    }
    Ok(text)
}

/// Removes this node from the cluster permanently. The program then ends.
async fn leave(node: Node, _: Query<NoParameters>) -> Result<&'static str, Failure> {
    node.send(Leave::default()).await??;
    Ok("removed from the cluster\n")
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}\n")]
    Propose(#[from] ProposeError),
    #[error("{0}\n")]
    Read(#[from] ReadError),
    #[error("{0}\n")]
    Membership(#[from] MembershipError),
    #[error("{0}\n")]
    Codec(#[from] CodecError),
    #[error("{0}\n")]
    Mailbox(#[from] MailboxError),
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let can_be_repeated = match &self {
            Self::Propose(error) => error.is_certainly_not_applied(),
            Self::Read(_) | Self::Membership(_) => true,
            Self::Codec(_) | Self::Mailbox(_) => false,
        };
        let status = match can_be_repeated {
            true => StatusCode::SERVICE_UNAVAILABLE,
            // The command may have been applied, or may still be applied later.
            false => StatusCode::GATEWAY_TIMEOUT,
        };
        (status, self.to_string()).into_response()
    }
}

/// Returns 1 if a restart can help, 2 if the cause must be corrected first, and 3 if the node was removed.
fn exit_code(error: &anyhow::Error) -> u8 {
    use NodeFailure::{LostAcknowledged, OldCopy, Refused, Removed};
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(StartError::Departed { .. } | StartError::Node(Removed { .. })), _) => 3,
        (_, Some(Removed { .. })) => 3,
        (_, Some(Refused { .. } | LostAcknowledged { .. } | OldCopy { .. })) => 2,
        _ if error.is::<NodeFailure>() || error.is::<MailboxError>() => 1,
        _ => 2,
    }
}

#[actix::main]
async fn main() -> ExitCode {
    let matches = Args::match_command_line();
    let args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let Err(error) = run(args).await else {
        return ExitCode::SUCCESS;
    };
    match exit_code(&error) {
        3 => eprintln!("{error}"),
        _ => eprintln!("Error: {error:?}"),
    }
    // Scripts for earlier versions, which did not have --cluster-start, expect 1 for every failure.
    match matches.contains_id("cluster_start") {
        true => exit_code(&error).into(),
        false => ExitCode::FAILURE,
    }
}

async fn run(args: Args) -> anyhow::Result<()> {
    let mut signals = examples::Signals::listen()?;
    // The log of the node. RUST_LOG selects other lines, for example RUST_LOG=debug.
    let filter = EnvFilter::builder().with_default_directive(LevelFilter::INFO.into());
    let log = tracing_subscriber::fmt()
        .with_writer(io::stderr)
        // The program outlives its terminal. Reporting a failed write there would panic.
        .log_internal_errors(false)
        .with_ansi(io::IsTerminal::is_terminal(&io::stderr()));
    log.with_env_filter(filter.from_env_lossy()).init();
    let config = match args.node.config_over(Config::lead) {
        Err(missing @ ConfigArgsError::Missing { .. }) => Args::command()
            .error(ErrorKind::MissingRequiredArgument, missing)
            .exit(),
        config => config?,
    };

    // The server comes first: it answers `/livez` while the node starts, and the node does not join a cluster if the
    // address is invalid or in use. Earlier versions of this program served their routes to any host, without tokens.
    let http = args.server.config()?.context("--http is missing")?;
    let server = Server::bind(http.keep_own_routes_open())
        .map_err(|error| anyhow::anyhow!("--http: {error}"))?;

    let config = match args.join.is_empty() {
        true => config,
        false => config.join(args.join),
    };
    let node = tokio::select! {
        node = RaftActor::start_with(config, Store::default()) => node?,
        () = signals.wait_for_shutdown(&server) => return Ok(()),
    };
    server.attach(&node, api(&node)).await?;
    let id = node.send(GetStatus).await?.id;
    let scheme = server.url().split(':').next().unwrap_or("http");
    for address in server.addresses() {
        println!("node {id} serves {scheme}://{address}/kv/");
    }

    let result = tokio::select! {
        () = signals.wait_for_shutdown(&server) => node.send(Shutdown).await?,
        // The node has left the cluster, or has failed.
        result = node.send(WaitForEnd) => result?,
    };
    // Waits for running requests, such as the one to `/leave`.
    server.shutdown().await;
    Ok(result?)
}

#[cfg(test)]
mod tests {
    use raft_actor::testing::{Rng, check};

    use super::*;

    fn random_command(rng: &mut Rng) -> Command {
        let key = rng.char('a'..='c').to_string();
        let value = rng.alphabetic().to_string().repeat(rng.usize(..3));
        match rng.bool() {
            true => Command::Put { key, value },
            false => Command::Delete { key },
        }
    }

    #[test]
    fn the_store_is_replicated_correctly() {
        check(Store::default, random_command, |store| store.0.clone())
            .invariant(|store| store.0.values().all(|value| value.0.ends_with('\n')))
            .run();
    }
}
