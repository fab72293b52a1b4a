//! `bench run`: starts a cluster, measures each requested workload, and prints the results.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use bench_common::{
    ClientLocation, Machine, Operation, Row, Workload, create_data_folder, plot_svg, target_folder,
};
use clap::builder::RangedU64ValueParser;
use processes::{Outcome, write_measurements};
use raft_storage::StoreKind;

use crate::bare;
use crate::cluster::scenarios::SlowDisk;
use crate::cluster::{SecondThreadNodes, Setup};
use crate::clusters::ClusterCache;
use crate::key_value::State;
use crate::protocol::{DbClients, HttpClients};
use crate::report::Report;

/// The default limit on requests in flight for a fixed-rate (open-loop) workload. The node would reject additional
/// requests as busy.
pub(crate) const OPEN_LOOP_MAX_IN_FLIGHT: usize = 32_768;

fn positive_number_parser() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..)
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The number of voters: 1 to 7.
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<usize>::new().range(1..=7))]
    nodes: usize,
    /// The log store: rocksdb or segments.
    #[arg(long, default_value_t, conflicts_with = "memory")]
    store: StoreKind,
    /// The number of concurrent clients. Each value is measured separately.
    #[arg(long, value_delimiter = ',', default_value = "1,64,1024", value_parser = positive_number_parser())]
    clients: Vec<usize>,
    /// Proposals in flight per client; in an open loop, the limit on the total [default: 1; 32768].
    #[arg(long, value_parser = positive_number_parser())]
    in_flight: Option<usize>,
    /// Run an open loop with this many requests per second. Latency is measured from the time each request is due.
    #[arg(long, value_delimiter = ',', conflicts_with = "clients", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    rate: Vec<u64>,
    /// The size of each proposal in bytes.
    #[arg(long, value_delimiter = ',', default_value = "256")]
    payload: Vec<usize>,
    /// Propose commands that repeat one letter, instead of random bytes.
    #[arg(long)]
    compressible: bool,
    /// Where the clients run.
    #[arg(long, value_enum, default_value_t = ClientLocation::Leader)]
    at: ClientLocation,
    /// Send linearizable reads to this node instead of proposals.
    #[arg(long, value_enum, conflicts_with_all = ["at", "payload"])]
    reads: Option<ClientLocation>,
    /// Run the clients in a separate process, and propose over HTTP at the node of `--at`. Each connection carries this
    /// many of the clients' commands in each request.
    #[arg(long, value_name = "BATCH_SIZE", num_args = 0..=1, default_missing_value = "1")]
    #[arg(value_parser = positive_number_parser(), conflicts_with_all = ["rate", "reads", "memory"])]
    http: Option<usize>,
    /// Like `--http`, but each client is a task that calls `propose` of one shared `raft_http::Client`. With `--reads`,
    /// each client queries random keys of `--state`.
    #[arg(long, conflicts_with_all = ["http", "rate", "memory"])]
    http_client: bool,
    /// Give each task of `--http-client` its own client, so that each call has its own request.
    #[arg(long, requires = "http_client")]
    unmerged: bool,
    /// Run plain SQL through `Db` inside the node, and read the written values back. With `--bare`, make the same calls
    /// on a SQLite file, and sync each write. This needs `--state sqlite`, or `--state tpcb` for its typed command.
    #[arg(long, conflicts_with_all = ["http", "http_client", "rate", "memory"])]
    db: bool,
    /// Make the reads of `--db` stale.
    #[arg(long, requires_all = ["db", "reads"])]
    stale: bool,
    /// Beside the clients of `--db`, send commands that each run for a second.
    #[arg(long, requires = "db")]
    slow_commands: bool,
    /// The state machine. Except in `tpcb`, each command sets a random key.
    #[arg(long, value_enum, default_value_t, conflicts_with = "memory")]
    state: State,
    /// The number of keys of `--state`. All are set before the first measurement, with 256 bytes for a key and its value.
    /// With `tpcb`, this is the number of accounts, which is 100,000 times the scale.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Start no cluster, but write batches of 1,000 commands directly to one database of `--state` for each node.
    #[arg(long, requires = "state", conflicts_with_all = ["rate", "http", "http_client", "compare", "returning_follower"])]
    bare: bool,
    /// Add this many milliseconds to each round trip between two nodes, with a proxy in each node's process.
    #[arg(long, value_name = "MS", num_args = 0..=1, default_missing_value = "4", conflicts_with = "memory")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=200))]
    round_trip: Option<u64>,
    /// Add 20 ms to each sync of one node's log, and wait for 5 s under load. `--at` refers to the roles after that.
    #[arg(long, value_enum, conflicts_with = "memory")]
    slow_disk: Option<SlowDisk>,
    /// Make every voter take a snapshot at the start of each measurement.
    #[arg(long, conflicts_with = "memory")]
    snapshot: bool,
    /// After each measurement, stop a follower until it needs a snapshot, and let it return under the same load.
    #[arg(long, requires = "state", conflicts_with_all = ["memory", "reads", "at", "http", "http_client", "subscribers", "slow_disk"])]
    returning_follower: bool,
    /// Repeat each measurement while the replicas are compared. Fail if the 99th percentile more than doubles, or if a
    /// node's memory grows by 100 MiB. `--secs` must be longer than one comparison.
    #[arg(long, requires = "state", conflicts_with_all = ["memory", "reads", "at", "json"])]
    compare: bool,
    /// The number of subscribers per node [default: 1; 0 with a state machine].
    #[arg(long)]
    subscribers: Option<usize>,
    /// Run each node on the same thread as its clients and subscribers.
    #[arg(long)]
    here: bool,
    /// Whether each node syncs its log on the thread it runs on [default: with `--here` and up to 16 proposals in
    /// flight].
    #[arg(long, conflicts_with = "memory", num_args = 0..=1, default_missing_value = "true")]
    sync_inline: Option<bool>,
    /// Use TLS between the nodes.
    #[arg(long, conflicts_with = "memory")]
    tls: bool,
    /// Run all nodes and clients in one process, with in-memory logs and no network.
    #[arg(long)]
    memory: bool,
    /// With `--memory`, which nodes apply and deliver entries on a second thread [default: none; followers with 64 or
    /// more clients; all with 1,024 or more].
    #[arg(long, requires = "memory")]
    apart: Option<SecondThreadNodes>,
    /// Seconds per measurement, after a warm-up that is a third as long, but at most 2 s.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: u64,
    /// Where to create the nodes' data folder, which is removed afterwards [default: the target folder].
    #[arg(long)]
    data: Option<PathBuf>,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
    /// Write a plot of throughput and median latency by number of clients to this file.
    #[arg(long, conflicts_with = "rate")]
    svg: Option<PathBuf>,
}

impl Options {
    fn setup(&self) -> Setup {
        let has_state = self.state != State::None;
        let library = if self.unmerged {
            Some(HttpClients::Unmerged)
        } else {
            self.http_client.then_some(HttpClients::Library)
        };

        Setup {
            store: self.store,
            nodes: self.nodes,
            outside: self.reads.unwrap_or(self.at) == ClientLocation::Outside,
            http: self.http.map(HttpClients::BatchSize).or(library),
            db: self.db.then_some(DbClients {
                has_slow_commands: self.slow_commands,
            }),
            state: self.state,
            keys: has_state.then_some(self.keys),
            round_trip_ms: self.round_trip,
            slow_disk: self.slow_disk,
            snapshot: self.snapshot,
            memory: self.memory,
            apart: self.apart,
            tls: self.tls,
            subscribers: self.subscribers.unwrap_or(usize::from(!has_state)),
            here: self.here,
            sync_inline: self.sync_inline,
        }
    }

    fn workloads(&self) -> Vec<Workload> {
        let (operation, payloads) = match self.reads {
            None => (Operation::Propose, &self.payload[..]),
            Some(_) if self.stale => (Operation::StaleRead, &[0][..]),
            Some(_) => (Operation::Read, &[0][..]),
        };

        let mut workloads = Vec::new();
        for &payload in payloads {
            let workload = |clients, rate, default_in_flight| Workload {
                operation,
                rate,
                in_flight: self.in_flight.unwrap_or(default_in_flight),
                compressible: self.compressible,
                ..Workload::proposals(clients, payload, self.secs * 1000)
            };
            if self.rate.is_empty() {
                workloads.extend(
                    self.clients
                        .iter()
                        .map(|&clients| workload(clients, None, 1)),
                );
            }
            workloads.extend(
                self.rate
                    .iter()
                    .map(|&rate| workload(0, Some(rate), OPEN_LOOP_MAX_IN_FLIGHT)),
            );
        }
        workloads
    }
}

/// Measures each workload. Returns whether no request failed and all subscribers received every command.
pub(crate) fn run_workloads(options: &Options) -> Result<bool> {
    let on_disk = matches!(
        options.state,
        State::Sqlite | State::Rocksdb | State::RocksdbTransactions | State::Tpcb
    );
    ensure!(
        options.slow_disk.is_none() || !on_disk,
        "--slow-disk needs a state in memory, because it slows only the log down"
    );
    ensure!(
        !options.returning_follower || (options.state != State::None && options.nodes >= 3),
        "--returning-follower needs a state machine and at least three nodes"
    );
    ensure!(
        !options.http_client || options.reads.is_none() || options.state != State::None,
        "--reads with --http-client needs a state machine"
    );
    if options.state == State::RocksdbTransactions {
        ensure!(
            options.http_client && !options.unmerged && options.reads.is_none(),
            "--state rocksdb-transactions needs --http-client, without --unmerged and --reads"
        );
        ensure!(
            options.subscribers.is_none(),
            "--state rocksdb-transactions counts puts, so it cannot check the commands of --subscribers"
        );
    }
    ensure!(
        !options.db || matches!(options.state, State::Sqlite | State::Tpcb),
        "--db needs --state sqlite or --state tpcb"
    );
    ensure!(
        !options.slow_commands || options.state == State::Sqlite,
        "--slow-commands needs --state sqlite"
    );
    ensure!(
        !options.bare || options.reads.is_none() || options.db,
        "--reads with --bare needs --db"
    );

    let data = &create_data_folder(options.data.as_deref())?;
    let mut report = Report {
        machine: Machine::detect(data)?,
        setup: options.setup(),
        rows: Vec::new(),
        catch_ups: Vec::new(),
    };
    let mut clusters = ClusterCache::default();
    let mut is_within_limits = true;
    if !options.json {
        println!("{}\n{}", report.heading(), Row::TABLE_HEADER);
    }

    for workload in options.workloads() {
        if options.bare {
            let row = bare::measure(&report.setup, workload, data)?;
            if !options.json {
                println!("{row}");
            }
            report.rows.push(row);
            continue;
        }

        let cluster = clusters.get_or_start(report.setup.for_workload(&workload), data)?;
        let row = cluster.measure(options.reads.unwrap_or(options.at), workload)?;
        if !options.json {
            println!("{row}");
        }

        if options.compare {
            is_within_limits &= cluster.measure_comparing(workload, &row)?;
        }
        report.rows.push(row);

        if options.returning_follower {
            let catch_up = cluster.measure_catch_up(workload)?;
            if !options.json {
                println!("{catch_up}");
            }
            report.catch_ups.push(catch_up);
        }
    }
    let delivered = clusters.stop()?;

    let figures = report.metrics();
    if options.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{}{}", report.format_process_costs(), figures.text());
    }
    write_measurements("bench-run.txt", figures.text(), &target_folder()?)?;

    if let Some(file) = &options.svg {
        let machine = &report.machine;
        let title = format!("raft-actor, {} nodes, {}", options.nodes, machine.date);
        std::fs::create_dir_all(file.parent().unwrap_or(Path::new("")))?;
        std::fs::write(file, plot_svg(&title, &report.series())?)?;
    }

    Ok(figures.overall_result() == Outcome::Ok && delivered && is_within_limits)
}
