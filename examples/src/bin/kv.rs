//! A replicated key-value store with an HTTP server on every node. `kv --help` explains how to start it.
//!
//! Clients can send each request to any node. Reads are linearizable: they include every write that was acknowledged
//! before, on any node. With `?stale`, a node answers from its own state, which can be behind.
//!
//! The node is an actix actor in the same system as the HTTP server, and each request becomes a message to it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::{TcpListener, ToSocketAddrs as _};
use std::path::PathBuf;

use actix::{Addr, MailboxError};
use actix_web::http::StatusCode;
use actix_web::rt::signal::ctrl_c;
use actix_web::rt::signal::unix::{SignalKind, signal};
use actix_web::{App, HttpResponse, HttpServer, ResponseError, delete, get, post, put, web};
use anyhow::Context as _;
use clap::Parser;
use raft_actor::{
    ApplyError, CodecError, Config, Consistency, EntryContext, GetMembers, GetMetrics, GetStatus,
    Leave, LogIndex, MemberRole, MembershipError, Propose, ProposeError, RaftActor, Read,
    ReadError, Shutdown, SnapshotWriter, StateMachine, WaitForEnd, read_snapshot, write_snapshot,
};
use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Runs one node of a replicated key-value store, with an HTTP server.
#[derive(Parser)]
#[command(name = "kv", next_line_help = true, after_help = EXAMPLES)]
struct Args {
    /// The address of the HTTP server, for example 127.0.0.1:8001.
    #[arg(long, value_name = "ADDRESS")]
    http: String,
    /// The address that other nodes use to reach this node, for example 127.0.0.1:7001.
    #[arg(long, value_name = "ADDRESS")]
    at: String,
    /// The folder for the data of this node, for example data/1. It is created if it does not exist.
    #[arg(long, value_name = "FOLDER")]
    data: PathBuf,
    /// The addresses (--at) of all nodes, separated by commas. Use the same list on every node.
    ///
    /// A node with an empty folder joins the listed nodes. If all of them are empty, they found a cluster.
    #[arg(long, value_name = "ADDRESS,...", value_delimiter = ',')]
    cluster: Vec<String>,
    /// Instead of --cluster: the addresses of one or more members of the cluster to join.
    ///
    /// Without --cluster and --join, a node with an empty folder starts a new cluster.
    #[arg(long, value_name = "ADDRESS,...", value_delimiter = ',')]
    #[arg(conflicts_with = "cluster")]
    join: Vec<String>,
}

impl Args {
    /// Parses the command line, which can also have the short form `kv HTTP AT DATA [JOIN...]`.
    fn from_command_line() -> Self {
        let mut words = std::env::args_os().peekable();
        let mut line = Vec::from_iter(words.next());
        let is_value = |word: &OsString| !word.as_encoded_bytes().starts_with(b"-");
        let mut flags = ["--http", "--at", "--data"].into_iter();
        while let Some(value) = words.next_if(is_value) {
            line.extend([flags.next().unwrap_or("--join").into(), value]);
        }
        Self::parse_from(line.into_iter().chain(words))
    }
}

const EXAMPLES: &str = "\
Start or restart one of three nodes, also after the loss of its folder:
  kv --http 127.0.0.1:8001 --at 127.0.0.1:7001 --data data/1 --cluster 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003

Without a list, start a new cluster, or restart a node that has data in its folder:
  kv --http 127.0.0.1:8001 --at 127.0.0.1:7001 --data data/1

Add a node to the cluster:
  kv --http 127.0.0.1:8002 --at 127.0.0.1:7002 --data data/2 --join 127.0.0.1:7001

The same without the names of the flags:
  kv 127.0.0.1:8002 127.0.0.1:7002 data/2 127.0.0.1:7001";

type Node = web::Data<Addr<RaftActor>>;

#[derive(Serialize, Deserialize)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

#[derive(Default)]
struct Store(BTreeMap<String, String>);

impl StateMachine for Store {
    type Command = Command;
    /// The previous value of the key.
    type Response = Option<String>;

    fn apply(&mut self, _: EntryContext, command: Command) -> Result<Option<String>, ApplyError> {
        Ok(match command {
            Command::Put { key, value } => self.0.insert(key, value),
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

#[put("/kv/{key}")]
async fn put(node: Node, key: web::Path<String>, value: String) -> Result<HttpResponse, Failure> {
    let key = key.into_inner();
    apply(&node, &Command::Put { key, value }).await
}

#[delete("/kv/{key}")]
async fn delete(node: Node, key: web::Path<String>) -> Result<HttpResponse, Failure> {
    let key = key.into_inner();
    apply(&node, &Command::Delete { key }).await
}

/// Proposes a command. A follower forwards it to the leader. If the leader fails, the node sends the command again, but
/// the command is applied only once.
async fn apply(node: &Node, command: &Command) -> Result<HttpResponse, Failure> {
    let committed = node.send(Propose::of(command)?).await??;
    Ok(respond(committed.index, committed.response_as()?))
}

#[get("/kv/{key}")]
async fn read(
    node: Node,
    key: web::Path<String>,
    query: web::Query<BTreeMap<String, String>>,
) -> Result<HttpResponse, Failure> {
    let key = key.into_inner();
    let consistency = match query.contains_key("stale") {
        true => Consistency::Stale,
        false => Consistency::Linearizable,
    };
    let read = Read::new(move |store: &Store| store.0.get(&key).cloned());
    let read = node.send(read.consistency(consistency)).await??;
    Ok(match read.value {
        Some(value) => respond(read.index, Some(value)),
        None => HttpResponse::NotFound().finish(),
    })
}

/// Creates a response with a value. The header `index` is the last log entry that the value reflects.
fn respond(index: LogIndex, value: Option<String>) -> HttpResponse {
    let mut response = HttpResponse::Ok();
    response.insert_header(("index", index.to_string()));
    match value {
        Some(value) => response.body(value + "\n"),
        None => response.finish(),
    }
}

#[get("/members")]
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

/// Returns the metrics of this node for Prometheus.
#[get("/metrics")]
async fn metrics(node: Node) -> Result<HttpResponse, Failure> {
    let text = node.send(GetMetrics).await?;
    let mut response = HttpResponse::Ok();
    Ok(response
        .content_type("text/plain; version=0.0.4")
        .body(text))
}

/// Removes this node from the cluster permanently. The program then ends.
#[post("/leave")]
async fn leave(node: Node) -> Result<&'static str, Failure> {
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

impl ResponseError for Failure {
    fn status_code(&self) -> StatusCode {
        let can_be_repeated = match self {
            Self::Propose(error) => error.is_certainly_not_applied(),
            Self::Read(_) | Self::Membership(_) => true,
            Self::Codec(_) | Self::Mailbox(_) => false,
        };
        match can_be_repeated {
            true => StatusCode::SERVICE_UNAVAILABLE,
            // The command may have been applied, or may still be applied later.
            false => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

/// Waits for ctrl-c, or for SIGTERM, which `kill`, systemd and container runtimes send. Further signals are ignored, so
/// they cannot interrupt the shutdown.
async fn shutdown_signal() -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        ctrl_c = ctrl_c() => ctrl_c,
        _ = terminate.recv() => Ok(()),
    }
}

/// Listens on all usable addresses of a host name, such as the IPv4 and the IPv6 address of `localhost`.
fn listen(address: &str) -> io::Result<Vec<TcpListener>> {
    let addresses = address.to_socket_addrs()?;
    let listeners: Vec<_> = addresses.flat_map(TcpListener::bind).collect();
    match listeners.is_empty() {
        // Binding again returns the reason.
        true => Ok(vec![TcpListener::bind(address)?]),
        false => Ok(listeners),
    }
}

#[actix_web::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::from_command_line();
    // The log of the node. RUST_LOG selects other lines, for example RUST_LOG=debug.
    let filter = EnvFilter::builder().with_default_directive(LevelFilter::INFO.into());
    let log = tracing_subscriber::fmt().with_writer(io::stderr);
    log.with_env_filter(filter.from_env_lossy()).init();

    // This comes first, so that the node does not join a cluster if the address is invalid or in use.
    let listeners =
        listen(&args.http).with_context(|| format!("--http: cannot listen on {:?}", args.http))?;

    let config = Config::at(args.at).data_dir(args.data);
    let node = if !args.cluster.is_empty() {
        RaftActor::start_with(config.cluster(args.cluster), Store::default()).await?
    } else if !args.join.is_empty() {
        RaftActor::join_with(config, args.join, Store::default()).await?
    } else {
        RaftActor::lead_with(config, Store::default()).await?
    };
    let id = node.send(GetStatus).await?.id;

    let shared = node.clone();
    let server = HttpServer::new(move || {
        App::new()
            .app_data(web::Data::new(shared.clone()))
            .service((put, delete, read, list_members, metrics, leave))
    });
    // By default, the server stops the whole actix system on a signal, before the node can shut down.
    let mut server = server.workers(2).disable_signals();
    for listener in listeners {
        println!("node {id} serves http://{}/kv/", listener.local_addr()?);
        server = server.listen(listener)?;
    }
    let server = server.shutdown_timeout(2).run();
    let handle = server.handle();
    actix_web::rt::spawn(server);

    let result = tokio::select! {
        signal = shutdown_signal() => {
            signal?;
            node.send(Shutdown).await?
        }
        // The node has left the cluster, or has failed.
        result = node.send(WaitForEnd) => result?,
    };
    // Waits up to two seconds for running requests, such as the one to `/leave`.
    handle.stop(true).await;
    Ok(result?)
}
