//! The child process. It runs nodes and subscribers that count deliveries, and starts clients at the parent's request.
//!
//! It exits on request, or when its standard input closes, which happens when the parent exits.

use std::io::{BufRead as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use actix::prelude::*;
use anyhow::{Context as _, Result, anyhow, ensure};
use bench_common::{Measurement, MeasurementWindow, Responses, Workload};
use futures_util::future::try_join_all;
use raft_actor::errors::SnapshotError;
use raft_actor::members::{Role, TransferLeadership};
use raft_actor::messages::{GetHealth, GetMetrics, GetStatus, TakeSnapshot};
use raft_actor::monitoring::Phase;
use raft_actor::{Config, ConfigArgs, MemoryDisk, NodeId, Raft, RaftActor, Shutdown};
use raft_sqlite::Db;
use raft_storage::StoreKind;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::clients;
use crate::cluster::SecondThreadNodes;
use crate::cluster::comparing::compare_during;
use crate::commands::{Commands, fill_state};
use crate::key_value::State;
use crate::protocol::{Dataset, HttpClients, NodeState, Request, Response, WriteCounts};
use crate::{delay, slow_store, subscribers, tpcb};

/// The node that is made the leader of a single-process cluster.
const LEADER: NodeId = NodeId(1);
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of entries that an in-memory log retains.
const RETAINED_ENTRIES: u64 = 200_000;
const NO_RESPONSE: &str = "the node did not respond";

/// Options of a child process that runs one node.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeOptions {
    #[command(flatten)]
    node: ConfigArgs,
    /// Join an existing cluster through the members at these addresses.
    #[arg(long, value_delimiter = ',')]
    join: Vec<String>,
    /// The number of subscribers.
    #[arg(long, default_value_t = 1)]
    subscribers: usize,
    /// The key-value state machine.
    #[arg(long, value_enum, default_value_t)]
    state: State,
    /// Run the node on the same thread as its clients and subscribers.
    #[arg(long)]
    here: bool,
    /// Serve HTTP on a free port.
    #[arg(long)]
    http: bool,
    /// Run a delaying proxy at the first address, for the node at the second.
    #[arg(long, value_delimiter = ',')]
    proxy: Vec<SocketAddr>,
    /// The round trip through the proxy, in milliseconds.
    #[arg(long, default_value_t = 0)]
    round_trip: u64,
    /// Open this data folder in such a way that its syncs can be delayed.
    #[arg(long)]
    slow_folder: Option<PathBuf>,
    /// The log store of that folder.
    #[arg(long, default_value_t)]
    slow_store: StoreKind,
}

/// Options of a child process that runs all nodes.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterOptions {
    /// The addresses of nodes 1, 2 and so on.
    #[arg(long, value_delimiter = ',')]
    addresses: Vec<String>,
    /// The number of subscribers per node.
    #[arg(long, default_value_t = 1)]
    subscribers: usize,
    /// Which nodes apply entries on a second thread.
    #[arg(long)]
    apart: SecondThreadNodes,
}

/// Runs a node until the parent stops it.
pub(crate) fn run_node(options: &NodeOptions) -> Result<()> {
    init_logging();

    let mut config = options.node.config()?;
    if options.here {
        config = config.current_thread();
    }
    if let [public, own] = options.proxy[..] {
        let listener = TcpListener::bind(public).context("cannot start the proxy")?;
        delay::start_proxy(listener, own, Duration::from_millis(options.round_trip));
        config = config.listen(own.to_string());
    }
    if let Some(folder) = options.slow_folder.clone() {
        let kind = options.slow_store;
        config = config.custom_store(move |id| slow_store::open(&folder, id, kind));
    }

    System::new().block_on(async {
        let raft = options.state.start(config, &options.join).await?;
        // By default the subscribers have their own thread, as in a typical application.
        let arbiter = if options.here {
            Arbiter::current()
        } else {
            Arbiter::new().handle()
        };
        let mut member = LocalNode::new(raft, options.subscribers, &arbiter).await?;
        if options.http {
            let server = raft_http::serve("127.0.0.1:0", &member.raft, options.state.api()).await?;
            member.http = server.addresses().first().copied();
        }

        serve_requests(vec![member], options.here).await
    })
}

/// Runs all nodes of an in-memory cluster and their clients on this thread, until the parent stops them.
pub(crate) fn run_cluster(options: &ClusterOptions) -> Result<()> {
    init_logging();
    let peers: Vec<_> = (1..).map(NodeId).zip(options.addresses.clone()).collect();
    let subscribers = options.subscribers;
    let apart = options.apart;

    System::new().block_on(async move {
        let second_thread = (apart != SecondThreadNodes::None).then(|| Arbiter::new().handle());
        let mut members = Vec::new();
        for (id, _) in &peers {
            let mut config = Config::new(*id)
                .peers(peers.clone())
                .memory(MemoryDisk::new())
                .current_thread()
                .retention(RETAINED_ENTRIES);
            let mut thread = Arbiter::current();
            let is_moved = apart == SecondThreadNodes::All || *id != LEADER;
            if is_moved && let Some(second_thread) = &second_thread {
                config = config.delivery_arbiter(second_thread.clone());
                thread = second_thread.clone();
            }

            let raft = RaftActor::spawn(config)?;
            members.push(LocalNode::new(raft, subscribers, &thread).await?);
        }

        make_first_node_leader(&members).await?;
        serve_requests(members, true).await
    })
}

/// Runs no node, but only the HTTP clients that the parent requests.
pub(crate) fn run_http_clients() -> Result<()> {
    System::new().block_on(serve_requests(Vec::new(), false))
}

async fn make_first_node_leader(members: &[LocalNode]) -> Result<()> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        for member in members {
            let status = member.raft.send(GetStatus).await.context(NO_RESPONSE)?;
            match (status.role, status.id) {
                (Role::Leader, LEADER) => return Ok(()),
                (Role::Leader, _) => {
                    let to = Some(LEADER);
                    // A failed transfer is retried in the next iteration.
                    let _ = member.raft.send(TransferLeadership { to }).await;
                }
                _ => {}
            }
        }
        ensure!(Instant::now() < deadline, "node {LEADER} is not the leader");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn init_logging() {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("warn"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .init();
}

/// A node and the delivery counters of its subscribers.
struct LocalNode {
    raft: Addr<RaftActor>,
    delivery_counts: Vec<Arc<AtomicU64>>,
    http: Option<SocketAddr>,
}

impl LocalNode {
    /// Starts `subscribers` subscribers of the node on `thread`.
    async fn new(
        raft: Addr<RaftActor>,
        subscribers: usize,
        thread: &ArbiterHandle,
    ) -> Result<Self> {
        let delivery_counts = subscribers::start_subscribers(&raft, subscribers, thread).await?;
        Ok(Self {
            raft,
            delivery_counts,
            http: None,
        })
    }

    async fn state(&self) -> Result<NodeState> {
        let status = self.raft.send(GetStatus).await.context(NO_RESPONSE)?;
        let health = self.raft.send(GetHealth).await.context(NO_RESPONSE)?;
        Ok(NodeState {
            id: status.id.0,
            running: status.phase == Phase::Running,
            ready: health.ready,
            is_leader: status.role == Role::Leader,
            leader: status.leader.map(|id| id.0),
            term: status.term.0,
            applied: status.applied.0,
            log_entries: status.last.index.0.saturating_sub(status.log_start.0),
            delivered: self
                .delivery_counts
                .iter()
                .map(|count| count.load(Ordering::Relaxed))
                .min(),
            http: self.http,
        })
    }
}

/// Handles requests from the parent process. If `same_thread` is set, closed-loop clients run on the current thread.
async fn serve_requests(members: Vec<LocalNode>, same_thread: bool) -> Result<()> {
    let mut requests = read_requests();
    let mut comparing = None;
    let raft = |node: usize| Some(members.get(node)?.raft.clone());
    let handle = async || anyhow::Ok(Raft::from_addr(raft(0).context("no such node")?).await?);

    while let Some(request) = requests.recv().await {
        let response = match request? {
            Request::States => {
                let states = try_join_all(members.iter().map(LocalNode::state));
                Ok(Response::States(states.await?))
            }
            Request::WriteCounts => query_write_counts(&members).await,
            Request::Measure {
                node,
                load: workload,
                data,
            } => {
                let raft = raft(node).context("no such node")?;
                let measured = measure_workload(&members, raft, workload, data, same_thread).await;
                measured.map(Response::Measured)
            }
            Request::MeasureHttp {
                server,
                clients,
                load,
                data,
            } => {
                let commands = Commands::new(load, data);
                let window = MeasurementWindow::after_warm_up(load);
                let clients = actix_rt::task::spawn_blocking(move || match clients {
                    HttpClients::BatchSize(size) => {
                        clients::run_over_http(server, size, load, &commands, window)
                    }
                    HttpClients::Library | HttpClients::Unmerged => {
                        clients::run_with_library(server, clients, load, &commands, window)
                    }
                });
                let measured = wait_for_clients(&members, clients, window, None).await;
                measured.map(Response::Measured)
            }
            Request::MeasureDb {
                clients,
                load,
                data,
            } => {
                let raft = handle().await?;
                let commands = Commands::new(load, data);
                let window = MeasurementWindow::after_warm_up(load);
                let clients = actix_rt::task::spawn_blocking(move || {
                    clients::run_with_db(raft, load, &commands, window, clients.has_slow_commands)
                });
                let measured = wait_for_clients(&members, clients, window, None).await;
                measured.map(Response::Measured)
            }
            Request::Fill {
                keys,
                in_transactions,
            } => {
                let filled =
                    fill_state(&raft(0).context("no such node")?, keys, in_transactions).await;
                filled.map(|()| Response::Done)
            }
            Request::FillBank { accounts } => {
                let filled = tpcb::fill(&Db::new(handle().await?), accounts).await;
                filled.map(|()| Response::Done)
            }
            Request::CheckBank { payments } => {
                let checked = tpcb::check(&Db::new(handle().await?), payments).await;
                checked.map(|()| Response::Done)
            }
            Request::Snapshot => take_snapshot(raft(0).context("no such node")?).await,
            Request::ScheduleSnapshot { after_ms } => {
                let raft = raft(0).context("no such node")?;
                actix_rt::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(after_ms)).await;
                    // The parent counts the snapshots that were taken.
                    let _ = take_snapshot(raft).await;
                });
                Ok(Response::Done)
            }
            Request::StartComparing { load } => {
                let raft = raft(0).context("no such node")?;
                comparing = Some(actix_rt::spawn(compare_during(raft, load)));
                Ok(Response::Done)
            }
            Request::FinishComparing => {
                comparing
                    .take()
                    .context("no comparison has started")?
                    .await?
            }
            Request::SlowDisk { ms } => {
                slow_store::set_delay(ms);
                Ok(Response::Done)
            }
            Request::Stop => {
                for member in &members {
                    let stopped = member.raft.send(Shutdown).await.context(NO_RESPONSE)?;
                    stopped.context("the node stopped with an error")?;
                }
                return send_response(&Response::Stopped);
            }
        };
        send_response(&response.unwrap_or_else(|error| Response::Failed(format!("{error:#}"))))?;
    }

    // The parent has exited, so no result is needed any more.
    std::process::exit(1);
}

/// Returns when the node has a snapshot of its current state. First waits for one that the node has begun by itself.
async fn take_snapshot(raft: Addr<RaftActor>) -> Result<Response> {
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    loop {
        match raft.send(TakeSnapshot).await.context(NO_RESPONSE)? {
            Ok(_) | Err(SnapshotError::NothingNew) => return Ok(Response::Done),
            Err(SnapshotError::InProgress) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Runs clients that send their requests to `raft`.
async fn measure_workload(
    members: &[LocalNode],
    raft: Addr<RaftActor>,
    workload: Workload,
    data: Dataset,
    same_thread: bool,
) -> Result<Measurement> {
    let commands = Commands::new(workload, data);
    let window = MeasurementWindow::after_warm_up(workload);
    // A fixed-rate (open-loop) workload always needs its own threads to keep up its rate.
    let clients = if same_thread && workload.rate.is_none() {
        actix_rt::spawn(clients::run_on_this_thread(
            raft, workload, commands, window,
        ))
    } else {
        actix_rt::task::spawn_blocking(move || {
            clients::run_on_threads(&raft, workload, commands, window)
        })
    };
    wait_for_clients(members, clients, window, workload.rate).await
}

/// Notifies the parent when the measurement starts and ends, and returns the results of the clients.
async fn wait_for_clients(
    members: &[LocalNode],
    clients: JoinHandle<Result<Responses>>,
    window: MeasurementWindow,
    rate: Option<u64>,
) -> Result<Measurement> {
    for boundary in [window.start, window.end] {
        tokio::time::sleep_until(boundary.into()).await;
        send_response(&Response::WindowBoundary)?;
        send_response(&query_write_counts(members).await?)?;
    }
    let responses = clients.await.context("the clients failed")??;
    Ok(responses.summarize(window.end - window.start, rate))
}

/// Returns the total number of log writes, syncs and snapshots of all nodes, taken from their metrics.
async fn query_write_counts(members: &[LocalNode]) -> Result<Response> {
    let mut counts = WriteCounts::default();
    for member in members {
        let metrics = member.raft.send(GetMetrics).await.context(NO_RESPONSE)?;
        let value = |name: &str, label: &str| {
            let line = metrics
                .lines()
                .find(|line| line.starts_with(name) && line.contains(label));
            let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            value.with_context(|| format!("the metrics do not contain {name} {label}"))
        };
        counts.syncs += value("raft_write_batch_size_count", "")?;
        counts.writes += value("raft_write_batch_size_sum", "")?;
        counts.snapshots_taken += value("raft_snapshots_total", r#"event="taken""#)?;
        counts.snapshots_received += value("raft_snapshots_total", r#"event="received""#)?;
    }
    Ok(Response::WriteCounts(counts))
}

/// Reads requests from standard input on a separate thread. That thread exits the process when the input closes, even
/// during a measurement.
fn read_requests() -> mpsc::Receiver<Result<Request>> {
    let (requests, queue) = mpsc::channel(4);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            let request = line
                .map_err(|error| anyhow!(error))
                .and_then(|line| serde_json::from_str(&line).context("cannot parse a request"));
            if requests.blocking_send(request).is_err() {
                return;
            }
        }
        std::process::exit(1);
    });
    queue
}

fn send_response(response: &Response) -> Result<()> {
    let mut out = std::io::stdout().lock();
    serde_json::to_writer(&mut out, response)?;
    out.write_all(b"\n")?;
    Ok(out.flush()?)
}
