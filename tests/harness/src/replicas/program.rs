//! One node in its own process. It runs the [`Machine`] and serves a control connection on loopback.
//!
//! It logs to standard error and prints nothing to standard output. If the node fails, the process keeps running so
//! that the harness can query the reason.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use anyhow::{Context as _, Result, bail, ensure};
use processes::lock;
use raft_actor::comparison::Compare;
use raft_actor::members::{
    AllowUpgrade, ChangeMembership, GetMembers, GetVersions, Leave, MemberRole, MemberStatus, Role,
    TransferLeadership,
};
use raft_actor::messages::{GetMetrics, GetStatus, TakeSnapshot};
use raft_actor::monitoring::Phase;
use raft_actor::sessions::{ProposalId, SessionId};
use raft_actor::{
    BytesStateMachine, Config, Consistency, DeliveredBatch, NodeFailure, NodeId, OpenSession,
    Propose, ProposeError, RaftActor, Read, ReadError, Shutdown, SnapshotPolicy, StartError, Step,
    Subscribe, WaitForEnd,
};
use raft_storage::StoreKind;
use rustix::process::{Signal, getpid, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

use super::machine::{Command, Machine};
use super::protocol::{
    ErrorReply, Member, Membership, ProposalKey, Reply, ReplyLine, Request, RequestLine, Status,
};
use super::sink::EventRecorder;

/// The command line of a replica.
#[derive(Clone, Debug, clap::Parser)]
pub struct ReplicaArgs {
    /// The node's id, if it is configured rather than assigned by the cluster.
    #[arg(long, requires = "peers")]
    pub id: Option<u64>,
    /// All nodes as comma-separated `id=address` pairs, with the addresses this node uses to reach them.
    #[arg(long, requires = "id")]
    pub peers: Option<String>,
    /// Creates a cluster, or resumes the one this node belongs to.
    #[arg(long, requires = "at", conflicts_with_all = ["peers", "join"])]
    pub lead: bool,
    /// Joins the cluster of these comma-separated members, or resumes the one this node belongs to.
    #[arg(long, requires = "at", conflicts_with = "peers", value_delimiter = ',')]
    pub join: Option<Vec<String>>,
    /// The node's address, if it has no configured id.
    #[arg(long)]
    pub at: Option<String>,
    /// The id of the member that this node replaces when it joins.
    #[arg(long)]
    pub replace: Option<u64>,
    /// Keeps this node a learner.
    #[arg(long)]
    pub learner: bool,
    /// Delays the cluster's version switch until it is [allowed](Request::AllowUpgrade), so that a rollback is possible.
    #[arg(long)]
    pub no_automatic_upgrade: bool,
    /// The library version at which a new cluster stays without automatic upgrades.
    #[arg(long, default_value_t = 0)]
    pub first_library_version: u32,
    /// Refuses all joins.
    #[arg(long)]
    pub no_joins: bool,
    /// Kills the process at this step of a join or a leave.
    #[arg(long)]
    pub die_at: Option<String>,
    /// The data folder.
    #[arg(long)]
    pub data: PathBuf,
    /// The address to listen on for control connections.
    #[arg(long)]
    pub control: SocketAddr,
    /// Takes a snapshot after this many entries; 0 disables automatic snapshots.
    #[arg(long, default_value_t = 0)]
    pub every_entries: u64,
    /// The number of entries that the log keeps before a snapshot.
    #[arg(long, default_value_t = 100)]
    pub margin: u64,
    /// Enables lease reads, with this maximum clock drift between nodes.
    #[arg(long)]
    pub lease_drift_ms: Option<u64>,
    /// Waits for the election timeout before replacing a leader whose process has died.
    #[arg(long)]
    pub no_early_campaign: bool,
    /// The minimum election timeout; the maximum is twice that [default: the library's default].
    #[arg(long)]
    pub election_timeout_ms: Option<u64>,
    /// The snapshot transfer rate in bytes per second [default: the library's default].
    #[arg(long)]
    pub snapshot_bytes_per_s: Option<u64>,
    /// The address to listen on for other nodes [default: this node's address in --peers].
    #[arg(long)]
    pub listen: Option<String>,
    /// The address advertised to other nodes [default: this node's address in --peers].
    #[arg(long)]
    pub advertise: Option<String>,
    /// Enables mutual TLS with the files in this folder: `ca.pem`, `node-ID.pem`, `node-ID.key`.
    #[arg(long)]
    pub tls: Option<PathBuf>,
    /// Protects the connections with the secret in this file.
    #[arg(long)]
    pub cluster_secret_file: Option<PathBuf>,
    /// The log store of a new folder [default: the library's default].
    #[arg(long)]
    pub store: Option<StoreKind>,
    /// The rate of the background check for damage; 0 turns it off [default: the library's default].
    #[arg(long)]
    pub check_bytes_per_second: Option<u64>,
    /// Prints the library's log, in a build with RocksDB.
    #[arg(long)]
    pub log: bool,
    /// Keeps the state in this database instead of in memory, and prints the library's log.
    #[arg(long)]
    pub database: Option<Database>,
    /// Makes the state machine faulty: it never syncs a transaction.
    #[arg(long, requires = "database")]
    pub ignore_sync: bool,
    /// How long checkpoints pause after a full snapshot [default: the library's default].
    #[arg(long, requires = "database")]
    pub snapshot_pause_ms: Option<u64>,
    /// How often the replicas are compared [default: the library's default].
    #[arg(long)]
    pub compare_every_ms: Option<u64>,
    /// Serves HTTP on a free port of loopback, and logs the URL.
    #[arg(long, requires = "database")]
    pub http: bool,
}

/// A database in which a replica can keep its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Database {
    /// SQLite, through raft-actor-sqlite.
    Sqlite,
    /// RocksDB, through `raft_actor::rocks`.
    Rocksdb,
}

impl Database {
    /// The value of `--database` that selects this database.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::Rocksdb => "rocksdb",
        }
    }
}

/// The exit code of the replica if the node could not start.
pub const EXIT_NOT_STARTED: i32 = 2;
/// The exit code of the replica if the node did not start because it has left the cluster or was removed.
pub const EXIT_REMOVED: i32 = 3;

/// The beginning of the log line that ends with the replica's URL.
pub const SERVES_HTTP: &str = "replica: serves HTTP at ";

/// The maximum number of requests in flight on one connection. At the limit, the replica stops reading.
const MAX_IN_FLIGHT: usize = 1024;

/// How long the process waits before it exits, so that its last reply is sent.
const EXIT_DELAY: Duration = Duration::from_millis(100);

struct Replica {
    raft: Addr<RaftActor>,
    #[cfg(feature = "rocksdb")]
    arguments: ReplicaArgs,
    corrupt_next_response: Arc<AtomicBool>,
    subscriptions: RefCell<HashMap<String, ActiveSubscription>>,
}

struct ActiveSubscription {
    subscription_handle: raft_actor::Subscription,
    resume_sender: watch::Sender<bool>,
    arbiter: Arbiter,
}

/// Runs a replica until it is shut down. Returns the exit code of its process.
pub fn run_replica(arguments: &ReplicaArgs) -> i32 {
    let system = System::new();
    let code = match system.block_on(start_node_and_serve(arguments)) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("replica: {error:#}");
            match error.downcast_ref() {
                Some(StartError::Departed { .. }) => EXIT_REMOVED,
                _ => EXIT_NOT_STARTED,
            }
        }
    };
    // Leak the actix system, because dropping it would wait for tasks that are still blocked.
    std::mem::forget(system);
    code
}

fn build_config(arguments: &ReplicaArgs) -> Result<Config> {
    let config = match (arguments.id, &arguments.peers, &arguments.at) {
        (Some(id), Some(list), None) => {
            let mut peers = Vec::new();
            for peer in list.split(',') {
                let (id, address) = peer.split_once('=').context("expected id=address")?;
                peers.push((NodeId(id.parse().context("a node's id")?), address));
            }
            Config::new(NodeId(id)).peers(peers)
        }
        (None, None, Some(address)) => Config::at(address),
        _ => bail!("use --id and --peers, or --at with --lead or --join"),
    };

    let snapshots = SnapshotPolicy {
        every_entries: arguments.every_entries,
        every_bytes: 0,
        margin_entries: arguments.margin,
    };
    let mut config = config
        // With a label, the status reports between the builds of a mixed cluster have all their parts.
        .label("program", "replica")
        .learner(arguments.learner)
        .accept_joins(!arguments.no_joins)
        .at_library_version(arguments.first_library_version)
        .automatic_upgrade(!arguments.no_automatic_upgrade)
        .at_step(kill_self_if_at_step)
        .data_dir(&arguments.data)
        .snapshots(snapshots)
        .keep_log(Duration::ZERO)
        .early_campaign(!arguments.no_early_campaign)
        .lease_reads(arguments.lease_drift_ms.map(Duration::from_millis));

    if let Some(node) = arguments.replace {
        config = config.replacing(NodeId(node));
    }
    if let Some(min) = arguments.election_timeout_ms.map(Duration::from_millis) {
        config = config.election_timeout(min, 2 * min);
    }
    if let Some(rate) = arguments.snapshot_bytes_per_s {
        config = config.max_snapshot_bytes_per_second(rate);
    }
    if let Some(store) = arguments.store {
        config = config.store(store);
    }
    if let Some(rate) = arguments.check_bytes_per_second {
        config = config.check_bytes_per_second((rate > 0).then_some(rate));
    }
    if let Some(pause) = arguments.snapshot_pause_ms {
        config = config.snapshot_pause(Duration::from_millis(pause));
    }
    if let Some(every) = arguments.compare_every_ms {
        config = config.compare_every(Duration::from_millis(every));
    }
    if let Some(address) = &arguments.listen {
        config = config.listen(address);
    }
    if let Some(address) = &arguments.advertise {
        config = config.advertise(address);
    }

    if let Some(path) = &arguments.cluster_secret_file {
        return Ok(config.cluster_secret_file(path));
    }
    Ok(match &arguments.tls {
        Some(folder) => {
            let id = arguments.id.context("TLS requires --id")?;
            let own = |ending| folder.join(format!("node-{id}.{ending}"));
            config.tls(folder.join("ca.pem"), own("pem"), own("key"))
        }
        // Replicas in network namespaces have non-loopback addresses, which require either TLS or this setting.
        None => config.insecure(),
    })
}

/// The step of a join or a leave at which the process kills itself.
static KILL_STEP: Mutex<Option<String>> = Mutex::new(None);

fn set_kill_step(step: &str) -> Result<()> {
    let is_known = Step::ALL.iter().any(|known| known.name() == step);
    ensure!(is_known, "unknown step {step}");
    *lock(&KILL_STEP) = Some(step.to_owned());
    Ok(())
}

/// Kills this process with SIGKILL if `step` is the configured one.
fn kill_self_if_at_step(step: Step) {
    if *lock(&KILL_STEP) == Some(step.name()) {
        eprintln!("replica: dies at {step:?}");
        // A process may always signal itself, so this cannot fail.
        let _ = kill_process(getpid(), Signal::KILL);
    }
}

pub(super) async fn start_node(
    arguments: &ReplicaArgs,
    machine: impl BytesStateMachine,
) -> Result<Addr<RaftActor>> {
    let config = build_config(arguments)?;
    Ok(match &arguments.join {
        Some(members) => RaftActor::start_with(config.join(members.clone()), machine).await?,
        None if arguments.lead => RaftActor::start_with(config.lead(), machine).await?,
        None => RaftActor::spawn_with(config, machine)?,
    })
}

async fn start_node_and_serve(arguments: &ReplicaArgs) -> Result<()> {
    #[cfg(feature = "rocksdb")]
    if arguments.log || arguments.database.is_some() {
        let log = tracing_subscriber::fmt().with_ansi(false);
        log.with_writer(std::io::stderr).init();
    }
    if let Some(step) = &arguments.die_at {
        set_kill_step(step)?;
    }

    let corrupt_next_response = Arc::new(AtomicBool::new(false));
    let machine = Machine::new(Arc::clone(&corrupt_next_response));
    let raft = match arguments.database {
        None => start_node(arguments, machine).await?,
        #[cfg(feature = "rocksdb")]
        Some(database) => super::database::start(arguments, database).await?,
        #[cfg(not(feature = "rocksdb"))]
        Some(_) => bail!("--database needs the feature rocksdb"),
    };

    #[cfg(feature = "rocksdb")]
    if arguments.http {
        let server = raft_http::serve("127.0.0.1:0", &raft, raft_http::Api::new()).await?;
        // A single write keeps the lines of other threads out of this line.
        let line = format!("{SERVES_HTTP}{}\n", server.url());
        eprint!("{line}");
    }

    let replica = Rc::new(Replica {
        raft: raft.clone(),
        #[cfg(feature = "rocksdb")]
        arguments: arguments.clone(),
        corrupt_next_response,
        subscriptions: RefCell::default(),
    });
    let listener = TcpListener::bind(arguments.control)
        .await
        .with_context(|| format!("listen at {}", arguments.control))?;
    eprintln!("replica: serves at {}", arguments.control);

    let (end, mut ended) = mpsc::channel(1);
    let failed = async {
        match raft.send(WaitForEnd).await {
            // Leave time for the last reply to be sent.
            Ok(Ok(())) => actix::clock::sleep(EXIT_DELAY).await,
            Ok(Err(failure)) => {
                eprintln!("replica: failed: {failure}");
                std::future::pending().await
            }
            Err(error) => {
                eprintln!("replica: failed: {error}");
                std::future::pending().await
            }
        }
    };
    let accepted = async {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    actix::spawn(serve_connection(Rc::clone(&replica), stream, end.clone()));
                }
                Err(error) => eprintln!("replica: accept: {error}"),
            }
        }
    };

    tokio::select! {
        () = failed => {}
        () = accepted => {}
        _ = ended.recv() => {}
    }
    Ok(())
}

async fn serve_connection(replica: Rc<Replica>, stream: TcpStream, end: mpsc::Sender<()>) {
    // Send small replies without delay.
    let _ = stream.set_nodelay(true);
    let (from, mut to) = stream.into_split();

    let (replies, mut queue) = mpsc::channel::<String>(MAX_IN_FLIGHT);
    actix::spawn(async move {
        while let Some(line) = queue.recv().await {
            // The client has disconnected, so the remaining replies are dropped.
            if to.write_all(line.as_bytes()).await.is_err() {
                break;
            }
        }
    });

    let permits = Arc::new(tokio::sync::Semaphore::new(MAX_IN_FLIGHT));
    let mut lines = BufReader::new(from).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let Ok(RequestLine { number, ask }) = serde_json::from_str(&line) else {
            eprintln!("replica: invalid request: {line:?}");
            return;
        };
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };

        let replica = Rc::clone(&replica);
        let replies = replies.clone();
        let end = end.clone();
        actix::spawn(async move {
            let ends = matches!(ask, Request::Shutdown | Request::Leave);
            let result = replica.handle_request(ask).await;
            let is_done = result.is_ok();
            if let Ok(line) = serde_json::to_string(&ReplyLine { number, result }) {
                let _ = replies.send(line + "\n").await;
            }
            drop(permit);
            if ends && is_done {
                actix::clock::sleep(EXIT_DELAY).await;
                let _ = end.send(()).await;
            }
        });
    }
}

type ReplyResult = Result<Reply, ErrorReply>;

impl Replica {
    async fn handle_request(&self, ask: Request) -> ReplyResult {
        #[cfg(feature = "rocksdb")]
        if let Some(reply) = super::database::answer(&self.raft, &self.arguments, &ask).await {
            return reply.map_err(refusal);
        }

        match ask {
            Request::OpenSession => {
                let session = self.raft.send(OpenSession::new()).await??;
                Ok(Reply::Session(session.0))
            }
            Request::Propose {
                command,
                name,
                timeout_ms,
            } => self.propose(&command, name, timeout_ms).await,
            Request::Read {
                key,
                stale,
                timeout_ms,
            } => {
                let read = Read::new(move |machine: &Machine| machine.register_value(key));
                let timeout = Duration::from_millis(timeout_ms);
                self.handle_read(read.timeout(timeout), stale).await
            }
            Request::Counter { stale } => {
                self.handle_read(Read::new(Machine::counter), stale).await
            }
            Request::BulkHash => self.handle_read(Read::new(Machine::bulk_hash), true).await,
            Request::Status => self.handle_get_status().await,
            Request::Subscribe {
                cursor,
                file,
                stalled,
            } => self.subscribe(cursor, file, stalled).await.map_err(refusal),
            Request::GoOn { cursor } => match self.subscriptions.borrow().get(&cursor) {
                Some(subscription) => {
                    subscription.resume_sender.send_replace(true);
                    Ok(Reply::Done)
                }
                None => Err(refusal("no such subscription")),
            },
            Request::Unsubscribe { cursor } => {
                let subscription = self
                    .subscriptions
                    .borrow_mut()
                    .remove(&cursor)
                    .ok_or_else(|| refusal("no such subscription"))?;
                // Stop abruptly, so that the subscriber may be interrupted in the middle of a batch.
                subscription.arbiter.stop();
                subscription.subscription_handle.cancel();
                subscription.subscription_handle.ended().await;
                Ok(Reply::Done)
            }
            Request::Snapshot => {
                let taken = self.raft.send(TakeSnapshot).await?;
                taken
                    .map(|last| Reply::Value(last.index.0))
                    .map_err(refusal)
            }
            Request::Metrics => Ok(Reply::Metrics(parse_metrics(
                &self.raft.send(GetMetrics).await?,
            ))),
            Request::Flip => {
                self.corrupt_next_response.store(true, Ordering::Relaxed);
                Ok(Reply::Done)
            }
            Request::Marks { below } => {
                let read = Read::new(move |machine: &Machine| machine.check_exactly_once(below));
                let read = self.raft.send(read.consistency(Consistency::Stale)).await?;
                Ok(Reply::Marks(read.map_err(refusal)?.value))
            }
            Request::Compare { trusted } => {
                let compare =
                    trusted.map_or_else(Compare::default, |id| Compare::trusting(NodeId(id)));
                let found = self.raft.send(compare).await?.map_err(refusal)?;
                let minority = found.members.iter().filter(|it| it.is_in_minority);
                Ok(Reply::Value(minority.count() as u64))
            }
            Request::Members => self.handle_get_members().await,
            Request::Change { remove, forced } => {
                let nothing = ChangeMembership::new();
                let remove = remove.into_iter().map(NodeId);
                let change = remove.fold(nothing, ChangeMembership::remove);
                let change = if forced { change.forced() } else { change };
                let changed = self.raft.send(change).await?;
                changed.map(|_| Reply::Done).map_err(refusal)
            }
            Request::Transfer { to } => {
                let to = to.map(NodeId);
                let transferred = self.raft.send(TransferLeadership { to }).await?;
                transferred
                    .map(|node| Reply::Value(node.0))
                    .map_err(refusal)
            }
            Request::Leave => {
                let left = self.raft.send(Leave::default()).await?;
                left.map(|()| Reply::Done).map_err(refusal)
            }
            Request::LibraryVersion => {
                let versions = self.raft.send(GetVersions).await?;
                Ok(Reply::Value(versions.library.into()))
            }
            Request::AllowUpgrade => {
                self.raft.send(AllowUpgrade).await?;
                Ok(Reply::Done)
            }
            Request::Execute(_) | Request::Migrate(_) | Request::Query(_) => {
                Err(refusal("this request needs --database sqlite"))
            }
            Request::DieAt { step } => set_kill_step(&step).map(|()| Reply::Done).map_err(refusal),
            Request::Shutdown => {
                let ended = self.raft.send(Shutdown).await?;
                ended.map(|()| Reply::Done).map_err(refusal)
            }
        }
    }

    async fn propose(&self, command: &Command, name: ProposalKey, timeout_ms: u64) -> ReplyResult {
        let propose = Propose::of(command)
            .map_err(refusal)?
            .timeout(Duration::from_millis(timeout_ms));
        let propose = match name {
            ProposalKey::Node => propose,
            ProposalKey::Nothing => propose.without_session(),
            ProposalKey::Client {
                session,
                sequence,
                done_below,
            } => {
                let session = SessionId(session);
                let id = ProposalId { session, sequence };
                propose.with_id(id).done_below(done_below)
            }
        };
        let committed = self.raft.send(propose).await??;
        Ok(Reply::Applied {
            index: committed.index.0,
            response: committed.response_as().map_err(refusal)?,
        })
    }

    async fn handle_read(&self, read: Read<Machine, u64>, stale: bool) -> ReplyResult {
        let consistency = if stale {
            Consistency::Stale
        } else {
            Consistency::Linearizable
        };
        match self.raft.send(read.consistency(consistency)).await? {
            Ok(read) => Ok(Reply::Value(read.value)),
            Err(error @ ReadError::Panicked(_)) => Err(refusal(error)),
            Err(error) => Err(ErrorReply {
                for_certain: true,
                for_good: false,
                why: error.to_string(),
            }),
        }
    }

    async fn handle_get_members(&self) -> ReplyResult {
        let all = self.raft.send(GetMembers).await?.map_err(refusal)?;
        let member = |member: &MemberStatus| Member {
            id: member.id.0,
            votes: member.role == Some(MemberRole::Voter),
            address: member.address.clone(),
            healthy: member.healthy == Some(true),
        };
        let is_leaving = |member: &&MemberStatus| member.role == Some(MemberRole::Leaving);
        Ok(Reply::Members(Membership {
            leader: all.leader.0,
            term: all.term.0,
            index: all.index.0,
            settled: all.committed && !all.joint && !all.members.iter().any(|m| is_leaving(&m)),
            members: all.members.iter().map(member).collect(),
            tolerance: all.tolerance.map(|tolerance| tolerance.now as u64),
        }))
    }

    async fn handle_get_status(&self) -> ReplyResult {
        let status = self.raft.send(GetStatus).await?;
        let failure = match &status.phase {
            Phase::Failed(failure) => Some(failure),
            _ => None,
        };
        let others = status.members.iter().filter(|m| m.id != status.id);
        Ok(Reply::Status(Status {
            id: status.id.0,
            connected: others.filter(|m| m.connected).count() as u64,
            is_leader: status.role == Role::Leader,
            leader: status.leader.map(|leader| leader.0),
            term: status.term.0,
            last_index: status.last.index.0,
            commit: status.commit.0,
            applied: status.applied.0,
            snapshot: status.snapshot.0,
            is_running: status.phase == Phase::Running,
            is_diverged: matches!(failure, Some(NodeFailure::Diverged { .. })),
            is_removed: matches!(failure, Some(NodeFailure::Removed { .. })),
            failure: failure.map(ToString::to_string),
        }))
    }

    async fn subscribe(&self, cursor: String, file: PathBuf, stalled: bool) -> Result<Reply> {
        let opened = File::options().create(true).append(true).open(&file);
        let file = opened.with_context(|| format!("open {}", file.display()))?;
        let (resume_sender, resumed) = watch::channel(!stalled);
        let sink = EventRecorder::new(file, resumed)?;
        let arbiter = Arbiter::new();
        let sink = EventRecorder::start_in_arbiter(&arbiter.handle(), |_| sink);
        let subscribe = Subscribe::from_cursor(&cursor, sink.clone().recipient::<DeliveredBatch>())
            .or_compacted(sink.recipient());
        let subscription_handle = self.raft.send(subscribe).await??;
        let next = subscription_handle.next.0;
        let subscription = ActiveSubscription {
            subscription_handle,
            resume_sender,
            arbiter,
        };
        let previous = self.subscriptions.borrow_mut().insert(cursor, subscription);
        ensure!(previous.is_none(), "two subscriptions use one cursor");
        Ok(Reply::Subscribed(next))
    }
}

fn refusal(why: impl ToString) -> ErrorReply {
    ErrorReply {
        for_certain: false,
        for_good: false,
        why: why.to_string(),
    }
}

impl From<MailboxError> for ErrorReply {
    fn from(error: MailboxError) -> Self {
        refusal(error)
    }
}

impl From<ProposeError> for ErrorReply {
    fn from(error: ProposeError) -> Self {
        Self {
            for_certain: error.is_certainly_not_applied(),
            for_good: matches!(
                error,
                ProposeError::SessionExpired(_)
                    | ProposeError::Done(_)
                    | ProposeError::ResponseForgotten { .. }
                    | ProposeError::BeyondWindow(_)
            ),
            why: error.to_string(),
        }
    }
}

/// Parses metrics in the Prometheus text format, and truncates the values to integers. The keys have the form that
/// replicas of released versions use: `name{label="value",…}`, with sorted labels and without the label `node`.
fn parse_metrics(text: &str) -> BTreeMap<String, u64> {
    let parse = |line: &str| {
        let (name, rest) = line.split_once('{')?;
        let (labels, value) = rest.rsplit_once("} ")?;
        let mut labels: Vec<_> = labels.split(',').collect();
        labels.retain(|label| !label.starts_with("node="));
        labels.sort_unstable();
        let key = if labels.is_empty() {
            name.to_owned()
        } else {
            format!("{name}{{{}}}", labels.join(","))
        };
        Some((key, value.parse::<f64>().ok()? as u64))
    };
    text.lines().filter_map(parse).collect()
}

#[test]
fn metrics_are_keyed_by_name_and_sorted_labels() {
    let text = "# TYPE a counter\na{node=\"1\",why=\"x\",by=\"y\"} 5\nb{node=\"1\"} 7.5\n";
    let expected = [("a{by=\"y\",why=\"x\"}".to_owned(), 5), ("b".to_owned(), 7)];
    assert_eq!(parse_metrics(text), BTreeMap::from(expected));
}
