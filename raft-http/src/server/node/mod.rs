//! The state that all requests share: the node that a server serves, and the ids that name its cluster.

mod pacing;
mod predecessors;
mod streams;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use actix::Addr;
use axum::extract::FromRequestParts;
use http::request::Parts;
use raft_actor::errors::NodeEnded;
use raft_actor::metrics::HttpMetrics;
use raft_actor::monitoring::HealthWarning;
use raft_actor::sessions::{ProposalId, SessionId};
use raft_actor::{LogIndex, LogRateLimiter, NodeId, Raft, RaftActor, StateMachine, TypedRaft};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use self::pacing::Pacing;
use self::predecessors::Predecessors;
use self::streams::Streams;
use crate::server::access::Access;
use crate::server::access::client_ca::check_separate;
use crate::server::api::Api;
use crate::server::error::ServeError;
use crate::server::protocol::Budget;
use crate::wire::{Code, Problem};

/// The number of digits of the cluster id with which positions and sessions begin.
const CLUSTER_DIGITS: usize = 8;
/// A node answers from memory, so its thread is stuck if that takes longer.
pub(super) const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// The program's own reads use the same connections.
const MAX_RUNNING_SQL_QUERIES: usize = 2;

/// A node, as the argument of [`serve`](crate::serve). It is converted from a `Raft`, a `TypedRaft` or an
/// `Addr<RaftActor>`, or a reference to one.
///
/// Needs the feature `server`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum NodeHandle {
    /// A node that was started with `Raft`.
    Raft(Raft),
    /// A node that was started as an actor.
    Actor(Addr<RaftActor>),
}

impl From<Raft> for NodeHandle {
    fn from(raft: Raft) -> Self {
        Self::Raft(raft)
    }
}

impl<M: StateMachine> From<TypedRaft<M>> for NodeHandle {
    fn from(raft: TypedRaft<M>) -> Self {
        raft.raft().into()
    }
}

impl From<Addr<RaftActor>> for NodeHandle {
    fn from(actor: Addr<RaftActor>) -> Self {
        Self::Actor(actor)
    }
}

impl<T: Clone + Into<Self>> From<&T> for NodeHandle {
    fn from(node: &T) -> Self {
        node.clone().into()
    }
}

/// The state of a server or router, which exists before the node does.
pub(super) struct Shared {
    pub(super) access: Access,
    /// The URL of the server, or `None` for a router.
    pub(super) url: Option<String>,
    /// Becomes `true` when the server stops.
    pub(super) stop: watch::Sender<bool>,
    pub(super) budget: Budget,
    /// Set until the startup code of a service has finished. Meanwhile, the server answers only operators.
    pub(super) is_preparing: AtomicBool,
    /// The file of the CA for clients.
    client_ca: Option<PathBuf>,
    /// The warnings about the connections and the files for HTTPS, which the node reports among its own.
    listener_warnings: Arc<Mutex<Vec<HealthWarning>>>,
    refused_users_log: Mutex<LogRateLimiter>,
    node: OnceLock<Node>,
}

impl Shared {
    pub(super) fn new(
        access: Access,
        url: Option<String>,
        client_ca: Option<PathBuf>,
    ) -> Arc<Self> {
        Arc::new(Self {
            access,
            url,
            stop: watch::Sender::new(false),
            budget: Budget::new(),
            is_preparing: AtomicBool::new(false),
            client_ca,
            listener_warnings: Arc::default(),
            refused_users_log: Mutex::default(),
            node: OnceLock::new(),
        })
    }

    /// Checks that the server can serve `node`, and passes the server's URL and warnings to it.
    pub(super) async fn connect(&self, node: NodeHandle) -> Result<Raft, ServeError> {
        let raft = match node {
            NodeHandle::Raft(raft) => raft,
            NodeHandle::Actor(actor) => Raft::from_addr(actor).await.map_err(cannot_serve)?,
        };
        self.check_client_ca(raft.tls_ca())?;

        if let Some(url) = &self.url {
            raft.advertise_url(url);
        }
        if let Some(file) = &self.access.token_file {
            raft.add_warning_source(&file.warnings);
        }
        raft.add_warning_source(&self.listener_warnings);
        Ok(raft)
    }

    pub(super) async fn set_node(&self, raft: Raft, api: Api) -> Result<(), ServeError> {
        let node = Node(Arc::new(NodeState {
            id: raft.status().await.map_err(cannot_serve)?.id,
            metrics: HttpMetrics::of(&raft).ok_or_else(|| cannot_serve(NodeEnded::default()))?,
            raft: Arc::new(raft),
            api,
            streams: Default::default(),
            pacing: Default::default(),
            predecessors: Default::default(),
            sql_queries: Semaphore::new(MAX_RUNNING_SQL_QUERIES),
            stop: self.stop.subscribe(),
            cluster: OnceLock::new(),
        }));

        self.node
            .set(node)
            .map_err(|_| cannot_serve("the server already has a node"))
    }

    pub(super) fn metrics(&self) -> Option<&HttpMetrics> {
        self.node.get().map(|node| &node.metrics)
    }

    pub(super) fn set_listener_warnings(&self, warnings: Vec<HealthWarning>) {
        *raft_net::lock(&self.listener_warnings) = warnings;
    }

    /// Logs why a client's user was refused, because that client may never read its response.
    pub(super) fn log_refused_user(&self, problem: &Problem) {
        let allowed = raft_net::lock(&self.refused_users_log).allow(Instant::now());
        if let Some(suppressed) = allowed {
            tracing::warn!(suppressed, "refused an HTTP request: {}", problem.detail);
        }
    }

    /// Returns the CA file of the attached node.
    pub(super) fn node_ca(&self) -> Option<&Path> {
        self.node.get()?.raft.tls_ca()
    }

    /// Checks that no client of this server can pose as a node whose CA file is `node_ca`.
    pub(super) fn check_client_ca(&self, node_ca: Option<&Path>) -> Result<(), ServeError> {
        check_separate(self.client_ca.as_deref(), node_ca)
    }

    pub(super) async fn check_prepared(&self) -> Result<(), Problem> {
        if !self.is_preparing.load(Ordering::Acquire) {
            return Ok(());
        }

        // The startup code cannot finish on a node that applies nothing.
        if let Ok(node) = self.node()
            && let Some(cause) = node.why_not_applying().await
        {
            return Err(Problem::new(Code::NotReady, cause));
        }

        let detail = "the program is running its startup code, or waits for a leader to do so: try again later";
        Err(Problem::new(Code::Starting, detail))
    }

    pub(super) fn node(&self) -> Result<&Node, Problem> {
        self.node.get().ok_or_else(starting)
    }
}

impl AsRef<Budget> for Shared {
    fn as_ref(&self) -> &Budget {
        &self.budget
    }
}

fn cannot_serve(why: impl ToString) -> ServeError {
    ServeError::Node(why.to_string())
}

pub(super) fn starting() -> Problem {
    let detail = "the node is opening its log or joining its cluster: try again later. If this lasts, its log says what it waits for";
    Problem::new(Code::Starting, detail)
}

/// The attached node. A handler that takes this argument answers `starting` until there is one.
#[derive(Clone)]
pub(super) struct Node(Arc<NodeState>);

pub(super) struct NodeState {
    pub(super) raft: Arc<Raft>,
    pub(super) id: NodeId,
    pub(super) api: Api,
    pub(super) metrics: HttpMetrics,
    pub(super) streams: Streams,
    pub(super) pacing: Pacing,
    pub(super) predecessors: Predecessors,
    pub(super) sql_queries: Semaphore,
    stop: watch::Receiver<bool>,
    cluster: OnceLock<Cluster>,
}

impl std::ops::Deref for Node {
    type Target = NodeState;

    fn deref(&self) -> &NodeState {
        &self.0
    }
}

impl FromRequestParts<Arc<Shared>> for Node {
    type Rejection = Problem;

    async fn from_request_parts(_: &mut Parts, shared: &Arc<Shared>) -> Result<Self, Problem> {
        shared.node().cloned()
    }
}

impl Node {
    /// Returns the node's cluster. In a new cluster, this waits for the first leader, for up to `propose_timeout`.
    pub(super) async fn cluster(&self) -> Result<&Cluster, Problem> {
        if let Some(cluster) = self.cluster.get() {
            return Ok(cluster);
        }

        let not_formed = || Problem::new(Code::Starting, "the cluster has not formed yet");
        let mut id = self.raft.status().await?.cluster;
        if id.is_none() {
            // The node's own timeout does not run while the cluster is forming.
            let formed = timeout(self.raft.propose_timeout(), self.raft.read_index());
            formed.await.map_err(|_| not_formed())??;
            id = self.raft.status().await?.cluster;
        }
        let id = id.ok_or_else(not_formed)?;

        let digits = id.to_string().chars().take(CLUSTER_DIGITS).collect();
        Ok(self.cluster.get_or_init(|| Cluster {
            digits,
            raft: Arc::clone(&self.raft),
        }))
    }

    /// Returns the warning that explains why the node does not serve.
    pub(super) async fn why_not_applying(&self) -> Option<HealthWarning> {
        let answer = timeout(HEALTH_TIMEOUT, self.raft.health()).await;
        answer.ok()?.ok()?.warnings.into_iter().find(stops_applying)
    }

    /// Waits until the node was shut down or has left its cluster. A node that has only failed has not ended.
    pub(super) async fn ended(&self) {
        if self.raft.ended().await.is_err()
            && let Ok(mut views) = self.raft.watch().await
        {
            while views.changed().await.is_ok() {}
        }
    }

    /// Waits until the server or the node stops or the node fails, and returns the error with which streams then end.
    pub(super) async fn stopped(&self) -> Problem {
        let mut stop = self.stop.clone();
        tokio::select! {
            ended = self.raft.ended() => match ended {
                Ok(()) => NodeEnded::default().into(),
                Err(failure) => failure.into(),
            },
            _ = stop.wait_for(|stop| *stop) => NodeEnded::default().into(),
        }
    }
}

fn stops_applying(warning: &HealthWarning) -> bool {
    matches!(
        warning,
        HealthWarning::DatabaseLocked { .. }
            | HealthWarning::StateMachineStuck { .. }
            | HealthWarning::ProgramTooOld { .. }
            | HealthWarning::Outvoted { .. }
            | HealthWarning::ReplicasDiffer {
                is_in_minority: true,
                ..
            }
            | HealthWarning::ReplicasDiffer {
                is_in_doubt: true,
                ..
            }
    )
}

/// The first digits of a cluster id. Indexes and session ids repeat in other clusters, including one that was recovered
/// from a backup, and clients can outlive a cluster. So each id that a client stores begins with these digits.
#[derive(Clone)]
pub(super) struct Cluster {
    digits: String,
    raft: Arc<Raft>,
}

impl Cluster {
    /// Returns the position, session id or proposal id that clients use for `id`.
    pub(super) fn qualify(&self, id: impl std::fmt::Display) -> String {
        format!("{}-{id}", self.digits)
    }

    /// Parses a position. A bare index is accepted too, for people.
    pub(super) fn position(&self, text: &str) -> Result<LogIndex, Problem> {
        let index = text.parse().or_else(|_| self.parse(text, "position", "42"));
        index.map(LogIndex)
    }

    pub(super) fn session(&self, text: &str) -> Result<SessionId, Problem> {
        self.parse(text, "session", "17")
    }

    pub(super) fn proposal(&self, text: &str) -> Result<ProposalId, Problem> {
        self.parse(text, "proposal id", "17.3")
    }

    fn parse<T: std::str::FromStr>(
        &self,
        text: &str,
        kind: &str,
        example: &str,
    ) -> Result<T, Problem> {
        let own = &self.digits;
        match text
            .split_once('-')
            .map(|(cluster, id)| (cluster, id.parse()))
        {
            Some((cluster, Ok(id))) if cluster == own => Ok(id),
            Some((cluster, Ok(_))) if cluster.len() == CLUSTER_DIGITS => {
                // The client's own cluster still runs, so the client must keep its id, and try another node.
                self.raft.check_not_outnumbered()?;

                Err(Problem::new(
                    Code::OtherCluster,
                    format_args!(
                        "the {kind} belongs to cluster {cluster}, but this is cluster {own}: the address is wrong, or the \
                         cluster was recovered from a backup"
                    ),
                ))
            }
            _ => Err(Problem::new(
                Code::Invalid,
                format_args!("the {kind} is invalid: it must have the form {own}-{example}"),
            )),
        }
    }
}
