//! `bench run`: starts a cluster, measures each requested load, and prints the results.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::builder::RangedU64ValueParser;
use processes::{Verdict, write_figures};
use raft_storage::StoreKind;

use crate::cluster::{Apart, Place, Shape};
use crate::clusters::Clusters;
use crate::machine::Machine;
use crate::plot;
use crate::protocol::{Load, Operation};
use crate::report::{Report, target};

/// More on their way than this in an open loop, and the node would call itself busy.
const OPEN_IN_FLIGHT: usize = 32_768;

fn at_least_one() -> RangedU64ValueParser<usize> {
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
    #[arg(long, value_delimiter = ',', default_value = "1,64,1024", value_parser = at_least_one())]
    clients: Vec<usize>,
    /// Proposals in flight per client; in an open loop, the limit on the total [default: 1; 32768].
    #[arg(long, value_parser = at_least_one())]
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
    #[arg(long, value_enum, default_value_t = Place::Leader)]
    at: Place,
    /// Send linearizable reads to this node instead of proposals.
    #[arg(long, value_enum, conflicts_with_all = ["at", "payload"])]
    reads: Option<Place>,
    /// The number of subscribers per node.
    #[arg(long, default_value_t = 1)]
    subscribers: usize,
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
    apart: Option<Apart>,
    /// Seconds per measurement, after a warm-up that is a third as long.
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
    fn shape(&self) -> Shape {
        Shape {
            store: self.store,
            nodes: self.nodes,
            outside: self.reads.unwrap_or(self.at) == Place::Outside,
            memory: self.memory,
            apart: self.apart,
            tls: self.tls,
            subscribers: self.subscribers,
            tally: false,
            here: self.here,
            sync_inline: self.sync_inline,
        }
    }

    fn loads(&self) -> Vec<Load> {
        let window_ms = self.secs * 1000;
        let load = Load {
            node: 0,
            operation: match self.reads {
                None => Operation::Propose,
                Some(_) => Operation::Read,
            },
            clients: 0,
            in_flight: self.in_flight.unwrap_or(1),
            rate: None,
            payload: 0,
            compressible: self.compressible,
            warm_up_ms: (window_ms / 3).max(500),
            window_ms,
        };
        // A read has none.
        let payloads = match self.reads {
            None => &self.payload[..],
            Some(_) => &[0],
        };
        let payloads = payloads.iter();
        let loads = payloads.flat_map(|payload| {
            let load = Load {
                payload: *payload,
                ..load
            };
            let closed = self.clients.iter().map(move |clients| Load {
                clients: *clients,
                ..load
            });
            let open = self.rate.iter().map(move |rate| Load {
                rate: Some(*rate),
                in_flight: self.in_flight.unwrap_or(OPEN_IN_FLIGHT),
                ..load
            });
            let closed = closed.filter(|_| self.rate.is_empty());
            open.chain(closed)
        });
        loads.collect()
    }
}

/// True when nothing failed and all nodes were handed the same commands.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let target = target()?;
    let data = options.data.as_deref().unwrap_or(&target);
    std::fs::create_dir_all(data).with_context(|| format!("cannot create {}", data.display()))?;
    let mut report = Report {
        machine: Machine::look(data)?,
        shape: options.shape(),
        rows: Vec::new(),
    };
    let mut clusters = Clusters::default();
    if !options.json {
        println!("{}\n{}", report.heading(), Report::COLUMNS);
    }
    for load in options.loads() {
        let cluster = clusters.of(report.shape.under(&load), data)?;
        let row = cluster.measure(options.reads.unwrap_or(options.at), load)?;
        if !options.json {
            print!("{}", Report::lines(&row));
        }
        report.rows.push(row);
    }
    clusters.end()?;
    let delivered = clusters.delivered;
    let figures = report.figures();
    if options.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{}{}", report.shares(), figures.text());
    }
    write_figures("bench-run.txt", figures.text(), &target)?;
    if let Some(file) = &options.svg {
        let machine = &report.machine;
        let title = format!("raft-actor, {} nodes, {}", options.nodes, machine.date);
        plot::draw(&title, &report.series(), file)?;
    }
    Ok(figures.verdict() == Verdict::Ok && delivered)
}
