//! Starts a cluster of child processes and measures its performance.
//!
//! - [`comparing`] writes while the replicas are compared
//! - [`scenarios`] a slow disk, a snapshot, and a follower that returns

pub(crate) mod comparing;
pub(crate) mod scenarios;

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bench_common::{ClientLocation, Operation, Row, UsageSample, Workload, read_proc_field};
use raft_storage::StoreKind;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::Serialize;
use tempfile::TempDir;
use test_support::free_ports;

use crate::certificates::Authority;
use crate::child::Child;
use crate::key_value::State;
use crate::protocol::{Dataset, HttpClients, NodeState, Request, Response, WriteCounts};
use scenarios::SlowDisk;

/// With at least this many clients, the followers of a single-process cluster apply entries on a second thread.
pub(crate) const MIN_CLIENTS_FOR_FOLLOWER_THREAD: usize = 64;
/// With at least this many clients, the leader of a single-process cluster also applies entries on the second thread.
pub(crate) const MIN_CLIENTS_FOR_LEADER_THREAD: usize = 1_024;
/// Up to this many proposals in flight, syncing the log on the node's thread is faster than waking a storage thread.
pub(crate) const MAX_CLIENTS_FOR_INLINE_SYNC: usize = 16;
/// The number of bytes to write during the warm-up. After that, RocksDB reuses its log files, and the segment store's
/// files have their full size. An unoptimized build would need minutes for the full warm-up, and its results mean
/// nothing anyway.
pub(crate) const WARM_UP_BYTES: u64 = if cfg!(debug_assertions) {
    1 << 20
} else {
    100 << 20
};

/// Which nodes of a single-process cluster apply and deliver entries on a second thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SecondThreadNodes {
    None,
    Followers,
    All,
}

impl SecondThreadNodes {
    /// Returns the fastest choice for this workload. Waking a second thread pays off only if it has enough work.
    fn for_workload(workload: &Workload) -> Self {
        match workload.concurrency() {
            MIN_CLIENTS_FOR_LEADER_THREAD.. => Self::All,
            MIN_CLIENTS_FOR_FOLLOWER_THREAD.. => Self::Followers,
            _ => Self::None,
        }
    }

    /// Returns the name of this choice, as the `--apart` command-line flag expects it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Followers => "followers",
            Self::All => "all",
        }
    }
}

/// The nodes of a cluster and their settings. The field names appear in the JSON report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Setup {
    /// The kind of log store. It is ignored if the logs are in memory.
    #[serde(serialize_with = "serialize_store")]
    pub(crate) store: StoreKind,
    /// The number of voters.
    pub(crate) nodes: usize,
    /// Whether the clients run in an additional process, whose node joins the cluster as a learner.
    pub(crate) outside: bool,
    /// If set, the clients run in an additional process, and use HTTP.
    pub(crate) http: Option<HttpClients>,
    /// If set, the clients call `Db`.
    pub(crate) db: Option<crate::protocol::DbClients>,
    /// The key-value state machine of the nodes.
    pub(crate) state: State,
    /// The number of keys in the state, or `None` for a plain log.
    pub(crate) keys: Option<u64>,
    /// The time that proxies add to each round trip between two nodes, in milliseconds.
    pub(crate) round_trip_ms: Option<u64>,
    /// The node whose syncs become slow after the warm-up.
    pub(crate) slow_disk: Option<SlowDisk>,
    /// Whether every voter takes a snapshot at the start of each measurement.
    pub(crate) snapshot: bool,
    /// Whether all nodes run in one process, with in-memory logs and no network.
    pub(crate) memory: bool,
    /// Which nodes of a single-process cluster apply entries on a second thread. If `None`, the workload decides.
    pub(crate) apart: Option<SecondThreadNodes>,
    /// Whether the nodes use TLS.
    pub(crate) tls: bool,
    /// The number of subscribers per node.
    pub(crate) subscribers: usize,
    /// Whether each node runs on the same thread as its clients and subscribers. This is always the case if `memory` is
    /// set.
    pub(crate) here: bool,
    /// Whether each node syncs its log on the thread that it runs on. If `None`, this depends on the workload.
    pub(crate) sync_inline: Option<bool>,
}

fn serialize_store<S: serde::Serializer>(
    store: &StoreKind,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(store)
}

impl Setup {
    /// Returns a setup of three voters with the default settings and one subscriber each.
    pub(crate) fn three_voters(store: StoreKind) -> Self {
        Self {
            store,
            nodes: 3,
            subscribers: 1,
            ..Self::default()
        }
    }

    fn dataset(&self) -> Dataset {
        self.dataset_of(self.keys)
    }

    fn dataset_of(&self, keys: Option<u64>) -> Dataset {
        match (self.state, keys) {
            (_, None) => Dataset::Log,
            (State::Tpcb, Some(accounts)) => Dataset::Accounts(accounts),
            (State::RocksdbTransactions, Some(keys)) => Dataset::KeysInTransactions(keys),
            (_, Some(keys)) => Dataset::Keys(keys),
        }
    }

    /// Returns a copy of this setup in which the workload-dependent settings are filled in.
    pub(crate) fn for_workload(&self, workload: &Workload) -> Self {
        let apart = self
            .apart
            .unwrap_or(SecondThreadNodes::for_workload(workload));
        let closed_loop = workload.operation == Operation::Propose && workload.rate.is_none();
        let is_light = closed_loop && workload.concurrency() <= MAX_CLIENTS_FOR_INLINE_SYNC;
        let inline = self.sync_inline.unwrap_or(self.here && is_light);
        Self {
            apart: self.memory.then_some(apart),
            sync_inline: Some(inline && !self.memory),
            ..self.clone()
        }
    }
}

/// A running cluster. Dropping it kills its processes and removes its data.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) setup: Setup,
    /// The number of proposals that clients have seen succeed.
    pub(crate) committed_count: u64,
    children: Vec<Child>,
    folder: TempDir,
}

impl Cluster {
    /// Starts a cluster in a new folder below `data`, and waits until all nodes agree on a leader.
    pub(crate) fn start(setup: Setup, data: &Path) -> Result<Self> {
        let folder = TempDir::with_prefix_in("bench-", data)
            .with_context(|| format!("cannot create a folder in {}", data.display()))?;
        let mut cluster = Self {
            setup,
            committed_count: 0,
            children: Vec::new(),
            folder,
        };
        if cluster.setup.memory {
            cluster.start_in_one_process()?;
        } else {
            cluster.start_in_separate_processes()?;
        }
        cluster.wait_for_leader()?;
        Ok(cluster)
    }

    fn start_in_one_process(&mut self) -> Result<()> {
        let setup = &self.setup;
        ensure!(
            !setup.tls && !setup.outside,
            "an in-memory cluster supports neither TLS nor clients in a separate process"
        );
        let mut arguments = vec![
            "nodes".to_owned(),
            format!("--subscribers={}", setup.subscribers),
            format!(
                "--apart={}",
                setup.apart.unwrap_or(SecondThreadNodes::None).name()
            ),
        ];
        arguments.extend((1..=setup.nodes).map(|id| format!("--addresses=memory/bench:{id}")));
        self.children
            .push(Child::start("all", &arguments, self.folder.path())?);
        Ok(())
    }

    fn start_in_separate_processes(&mut self) -> Result<()> {
        // Each HTTP client needs a file on both sides. The children inherit the limit.
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        let _ = setrlimit(Resource::Nofile, files);

        let addresses: Vec<_> = free_ports(2 * (self.setup.nodes + 1))?
            .into_iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        // If the setup adds a round-trip time, a proxy listens at each node's public address, and forwards to the
        // node's address in `behind`.
        let (addresses, behind) = addresses.split_at(self.setup.nodes + 1);
        let round_trip = self.setup.round_trip_ms;
        let proxy = |id: usize| {
            round_trip.into_iter().flat_map(move |ms| {
                [
                    format!("--proxy={},{}", addresses[id], behind[id]),
                    format!("--round-trip={ms}"),
                ]
            })
        };

        let learner = &addresses[0];
        let voters = &addresses[1..];
        let peers: Vec<_> = (1..)
            .zip(voters)
            .map(|(id, at)| format!("{id}={at}"))
            .collect();
        let authority = if self.setup.tls {
            Some(Authority::new(self.folder.path()).context("certificates")?)
        } else {
            None
        };

        for id in 1..=voters.len() {
            let mut arguments = vec![format!("--id={id}"), format!("--peers={}", peers.join(","))];
            arguments.extend(proxy(id));
            self.start_node(&format!("node-{id}"), arguments, authority.as_ref())?;
        }

        if self.setup.outside {
            self.wait_for_leader()?;
            let mut arguments = vec![
                format!("--at={learner}"),
                format!("--join={}", voters.join(",")),
                "--learner=on".to_owned(),
            ];
            if self.setup.tls {
                arguments.push("--own-tls-name=outside".to_owned());
            }
            arguments.extend(proxy(0));
            self.start_node("outside", arguments, authority.as_ref())?;
        }

        if self.setup.http.is_some() {
            let arguments = ["http-clients".to_owned()];
            self.children
                .push(Child::start("clients", &arguments, self.folder.path())?);
        }
        Ok(())
    }

    /// Starts a node with `own_arguments` in addition to those that all nodes share.
    fn start_node(
        &mut self,
        name: &str,
        own_arguments: Vec<String>,
        authority: Option<&Authority>,
    ) -> Result<()> {
        let setup = &self.setup;
        let folder = self.folder.path();
        let mut arguments = vec![
            "node".to_owned(),
            format!("--data={}", folder.join(name).display()),
            format!("--store={}", setup.store),
            format!("--state={}", setup.state.name()),
            format!("--subscribers={}", setup.subscribers),
        ];
        arguments.extend(own_arguments);
        if setup.slow_disk.is_some() {
            arguments.push(format!("--slow-folder={}", folder.join(name).display()));
            arguments.push(format!("--slow-store={}", setup.store));
        }
        if setup.http.is_some() {
            arguments.push("--http".to_owned());
        }
        if setup.here {
            arguments.push("--here".to_owned());
        }
        if setup.sync_inline == Some(true) {
            arguments.push("--sync-inline=on".to_owned());
        }
        if let Some(authority) = authority {
            arguments.extend(authority.issue(name)?);
        }
        self.children.push(Child::start(name, &arguments, folder)?);
        Ok(())
    }

    /// Runs `workload` at the node given by `at`, and measures throughput, latency and resource usage.
    pub(crate) fn measure(&mut self, at: ClientLocation, workload: Workload) -> Result<Row> {
        if self.setup.snapshot {
            self.schedule_snapshots(workload)?;
        }
        self.measure_on(at, workload, self.setup.dataset())
    }

    fn measure_on(&mut self, at: ClientLocation, workload: Workload, data: Dataset) -> Result<Row> {
        let states = self.wait_for_leader()?;
        let (child, node) = self.find_node(at, &states)?;
        let timeout = workload.duration() + Duration::from_secs(30);
        let load = workload;
        let (child, request) = match states[child][node].http.zip(self.setup.http) {
            Some((server, clients)) => (
                self.children.len() - 1,
                Request::MeasureHttp {
                    server,
                    clients,
                    load,
                    data,
                },
            ),
            None => match self.setup.db {
                Some(clients) => (
                    child,
                    Request::MeasureDb {
                        clients,
                        load,
                        data,
                    },
                ),
                None => (child, Request::Measure { node, load, data }),
            },
        };

        self.children[child].send(request)?;
        let (start, counts_at_start) = self.sample_at_window_boundary(child, timeout)?;
        let (end, counts_at_end) = self.sample_at_window_boundary(child, timeout)?;
        let Response::Measured(measured) = self.children[child].receive(timeout)? else {
            bail!("no measurement was received")
        };
        if workload.operation == Operation::Propose {
            self.committed_count += measured.commits_in_all;
        }

        let commits = measured.commits.max(1) as f64;
        let mut row = start.build_row(&end, at, workload, measured);
        for (index, cost) in row.processes.iter_mut().enumerate() {
            let before = counts_at_start[index];
            let after = counts_at_end[index];
            cost.process = self.children[index].name.clone();
            cost.leads = states[index].iter().any(|state| state.is_leader);
            cost.clients = index == child;
            cost.syncs_per_commit = (after.syncs - before.syncs) / commits;
            cost.writes_per_commit = (after.writes - before.writes) / commits;
            cost.snapshots = (after.snapshots_taken - before.snapshots_taken) as u64;
            let status = format!("/proc/{}/status", self.children[index].pid());
            cost.peak_memory_mib = read_proc_field(&status, "VmHWM:")? / 1024;
        }
        Ok(row)
    }

    /// Waits until the child process at index `measuring`, which runs the clients, starts or ends its measurement. Then
    /// reads the resource usage and write counts of all child processes.
    fn sample_at_window_boundary(
        &mut self,
        measuring: usize,
        timeout: Duration,
    ) -> Result<(UsageSample, Vec<WriteCounts>)> {
        match self.children[measuring].receive(timeout)? {
            Response::WindowBoundary => {}
            other => bail!("expected the start or end of the measurement window, got {other:?}"),
        }

        let pids: Vec<_> = self.children.iter().map(Child::pid).collect();
        let usage = UsageSample::take(&pids)?;

        let mut counts = Vec::new();
        for (index, child) in self.children.iter_mut().enumerate() {
            // The child process that runs the clients cannot handle requests now, so it sends its write counts without
            // a request.
            if index != measuring {
                child.send(Request::WriteCounts)?;
            }
            counts.push(child.receive_write_counts()?);
        }
        Ok((usage, counts))
    }

    /// Proposes commands until the log stores have reached their steady-state performance. Then sets every key, and
    /// slows a disk down if the setup asks for it.
    pub(crate) fn warm_up(&mut self) -> Result<()> {
        if self.setup.memory {
            return Ok(());
        }
        if let Dataset::Accounts(accounts) = self.setup.dataset() {
            return self.fill(Request::FillBank { accounts }, accounts);
        }

        let workload = Workload::proposals(32, 16 << 10, 250);
        let workload = Workload {
            warm_up_ms: 0,
            ..workload
        };
        // The large values go to few keys, and are replaced below.
        let few_keys = self
            .setup
            .dataset_of(self.setup.keys.map(|keys| keys.min(32)));
        while self.committed_count < WARM_UP_BYTES / workload.payload as u64 {
            self.measure_on(ClientLocation::Leader, workload, few_keys)?;
        }

        if let Some(keys) = self.setup.keys {
            let in_transactions = self.setup.state == State::RocksdbTransactions;
            self.fill(
                Request::Fill {
                    keys,
                    in_transactions,
                },
                keys,
            )?;
            self.committed_count += keys;
        }
        self.setup
            .slow_disk
            .map_or(Ok(()), |disk| self.slow_down(disk))
    }

    /// Asks the leader to create `rows` rows, and waits until all nodes have them.
    fn fill(&mut self, request: Request, rows: u64) -> Result<()> {
        let states = self.wait_for_leader()?;
        let (leader, _) = self.find_node(ClientLocation::Leader, &states)?;
        self.children[leader].call(request, Duration::from_secs(60 + rows / 1_000))?;
        self.wait_until_applied().map(drop)
    }

    /// Finds the node that the clients use at the location `at`. Returns the index of the node's child process, and the
    /// node's index within that process.
    fn find_node(&self, at: ClientLocation, states: &[Vec<NodeState>]) -> Result<(usize, usize)> {
        let voters = self.setup.nodes as u64;
        let matches = |state: &NodeState| match at {
            ClientLocation::Leader => state.is_leader,
            ClientLocation::Follower => !state.is_leader && state.id <= voters,
            ClientLocation::Outside => state.id > voters,
        };
        let mut children = states.iter().enumerate();
        let found =
            children.find_map(|(child, nodes)| Some((child, nodes.iter().position(matches)?)));
        found.with_context(|| format!("this cluster has no {}", at.name()))
    }

    /// Waits until every subscriber has received every committed command. Returns false after a timeout.
    pub(crate) fn wait_for_deliveries(&mut self) -> Result<bool> {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let states = self.node_states()?.concat();
            let counts: Vec<_> = states.iter().filter_map(|state| state.delivered).collect();
            let committed = self.committed_count;
            if counts
                .iter()
                .all(|count| *count == counts[0] && *count >= committed)
            {
                return Ok(true);
            }
            if Instant::now() > deadline {
                eprintln!(
                    "bench: {committed} commands were committed, but the nodes delivered {counts:?}"
                );
                return Ok(false);
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until all nodes are running and agree on a leader, and returns their states by child process.
    fn wait_for_leader(&mut self) -> Result<Vec<Vec<NodeState>>> {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let states = self.node_states()?;
            let all = || states.iter().flatten();
            if let Some(leader) = all().find(|state| state.is_leader)
                && all().all(|state| {
                    state.running && state.leader == Some(leader.id) && state.term == leader.term
                })
            {
                return Ok(states);
            }
            ensure!(
                Instant::now() < deadline,
                "the nodes have no common leader: {states:?}"
            );
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until all nodes are ready and have applied the same entries.
    fn wait_until_applied(&mut self) -> Result<Vec<Vec<NodeState>>> {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let states = self.wait_for_leader()?;
            let mut all = states.iter().flatten();
            if all.all(|state| state.ready && state.applied == states[0][0].applied) {
                return Ok(states);
            }
            ensure!(Instant::now() < deadline, "a node is behind: {states:?}");
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn node_states(&mut self) -> Result<Vec<Vec<NodeState>>> {
        self.children.iter_mut().map(Child::node_states).collect()
    }

    /// Checks the balances of TPC-B on each voter, if the nodes have that state.
    pub(crate) fn check_balances(&mut self) -> Result<()> {
        if self.setup.state == State::Tpcb {
            self.wait_until_applied()?;
            let payments = self.committed_count;
            for voter in &mut self.children[..self.setup.nodes] {
                voter.call(Request::CheckBank { payments }, Duration::from_secs(300))?;
            }
        }
        Ok(())
    }

    /// Shuts all nodes down cleanly.
    pub(crate) fn stop(self) -> Result<()> {
        // Stop the child processes in reverse order, so that the learner stops while the voters still have a majority.
        self.children.into_iter().rev().try_for_each(Child::stop)
    }
}
