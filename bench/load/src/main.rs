//! Benchmarks raft-actor on one machine, with either store and fsync. The nodes are child processes of this
//! executable. Clients run in the process of the leader, of a follower, or of a learner that forwards their requests,
//! or in a process of their own that uses HTTP.
//!
//! - [`run`] the parent: starts a cluster, requests each measurement, prints the table, JSON and metrics
//! - [`matrix`] all benchmarks, in several rounds (`bench matrix`)
//! - [`jobs`] maintenance, and the other work beside writes and reads (`bench jobs`)
//! - [`cluster`] starts the processes of a cluster and measures one workload
//! - [`clusters`] reuses a cluster for consecutive workloads
//! - [`node`] a child: runs a node, and clients on request
//! - [`subscribers`] subscribers that count deliveries
//! - [`key_value`] key-value state machines in memory and on disk
//! - [`bare`] the same databases without replication
//! - [`tpcb`] the transaction of TPC-B in SQLite
//! - [`commands`] the commands that clients propose
//! - [`clients`] closed-loop and open-loop clients
//! - [`protocol`] messages between parent and child, one line of JSON each
//! - [`child`] the parent's handle to a child
//! - [`delay`] a proxy that imitates the latency of a network
//! - [`slow_store`] a log store that imitates a slow disk
//! - [`certificates`] certificates for clusters with TLS
//! - [`report`] formats the table, JSON and metrics

mod bare;
mod certificates;
mod child;
mod clients;
mod cluster;
mod clusters;
mod commands;
mod console;
mod delay;
mod delivery;
mod jobs;
mod key_value;
mod matrix;
mod node;
mod protocol;
mod report;
mod restart;
mod run;
mod slow_store;
mod subscribers;
mod tpcb;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Measures raft-actor: commits per second, latency and CPU of several processes with fsync on.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: run::Options,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measures the start of a node whose log has the default limit in bytes.
    Restart,
    /// Measures the way from `Propose` to `Delivered`, with and without a cursor.
    Delivery,
    /// Measures how the time of an extraction and of an operator's query grows with their size.
    Console,
    /// Starts a cluster and measures it (the default command).
    Run(run::Options),
    /// Runs all benchmarks in several rounds, and prints the medians and their ratios.
    Matrix(matrix::Options),
    /// Times maintenance and other jobs, each beside a plain tool.
    Jobs(jobs::Options),
    /// Runs one node of a cluster.
    #[command(hide = true)]
    Node(node::NodeOptions),
    /// Runs all nodes of a cluster in one process.
    #[command(hide = true)]
    Nodes(node::ClusterOptions),
    /// Runs the HTTP clients of a cluster.
    #[command(hide = true)]
    HttpClients,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    bench_common::exit_code("bench", run_command(arguments))
}

fn run_command(arguments: Arguments) -> anyhow::Result<bool> {
    processes::require_linux("this benchmark", "/proc")?;
    match arguments.command {
        None => run::run_workloads(&arguments.run),
        Some(Command::Run(options)) => run::run_workloads(&options),
        Some(Command::Matrix(options)) => matrix::run_matrix(&options),
        Some(Command::Jobs(options)) => jobs::run(&options).map(|()| true),
        Some(Command::Restart) => restart::run(),
        Some(Command::Console) => console::run().map(|()| true),
        Some(Command::Delivery) => delivery::run().map(|()| true),
        Some(Command::Node(options)) => node::run_node(&options).map(|()| true),
        Some(Command::Nodes(options)) => node::run_cluster(&options).map(|()| true),
        Some(Command::HttpClients) => node::run_http_clients().map(|()| true),
    }
}
