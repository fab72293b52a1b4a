//! Benchmarks raft-actor on one machine, with either store and fsync. The nodes are child processes of this
//! executable. Clients run in the process of the leader, of a follower, or of a learner that forwards their requests,
//! or in a process of their own that uses HTTP.
//!
//! - [`run`] the parent: starts a cluster, requests each measurement, prints the table, JSON and metrics
//! - [`matrix`] all benchmarks, in several rounds (`bench matrix`)
//! - [`cluster`] starts the processes of a cluster and measures one workload
//! - [`clusters`] reuses a cluster for consecutive workloads
//! - [`node`] a child: runs a node, and clients on request
//! - [`subscribers`] subscribers that count deliveries
//! - [`command_counter`] a minimal state machine
//! - [`key_value`] key-value state machines in memory and on disk
//! - [`bare`] the same databases without replication
//! - [`commands`] the commands that clients propose
//! - [`metered_sqlite`] a state machine on SQLite that records what the database costs
//! - [`clients`] closed-loop and open-loop clients
//! - [`protocol`] messages between parent and child, one line of JSON each
//! - [`child`] the parent's handle to a child
//! - [`delay`] a proxy that imitates the latency of a network
//! - [`slow_store`] a log store that imitates a slow disk
//! - [`certificates`] certificates for clusters with TLS
//! - [`hardware`] the hardware's lower bound on the latency of a proposal
//! - [`report`] formats the table, JSON and metrics
//! - [`storage`] the log store alone, compared with a plain file (`bench storage`)

mod bare;
mod certificates;
mod child;
mod clients;
mod cluster;
mod clusters;
mod command_counter;
mod commands;
mod delay;
mod hardware;
mod key_value;
mod matrix;
mod metered_sqlite;
mod node;
mod protocol;
mod report;
mod run;
mod slow_store;
mod storage;
mod subscribers;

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
    /// Starts a cluster and measures it (the default command).
    Run(run::Options),
    /// Runs all benchmarks in several rounds, and prints the medians and their ratios.
    Matrix(matrix::Options),
    /// Runs one node of a cluster.
    #[command(hide = true)]
    Node(node::NodeOptions),
    /// Runs all nodes of a cluster in one process.
    #[command(hide = true)]
    Nodes(node::ClusterOptions),
    /// Runs the HTTP clients of a cluster.
    #[command(hide = true)]
    HttpClients,
    /// Compares the log store alone with a plain file.
    Storage(storage::Options),
    /// Fills a log store with entries. The storage benchmark runs this in a child process.
    #[command(hide = true)]
    StorageFill(storage::FillOptions),
    /// Opens a log store, and prints the time and memory that this took.
    #[command(hide = true)]
    StorageOpen(storage::Folder),
    /// Writes and compacts many log entries, and prints the disk and memory use.
    #[command(hide = true)]
    StorageVolume(storage::VolumeOptions),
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
        Some(Command::Node(options)) => node::run_node(&options).map(|()| true),
        Some(Command::Nodes(options)) => node::run_cluster(&options).map(|()| true),
        Some(Command::HttpClients) => node::run_http_clients().map(|()| true),
        Some(Command::Storage(options)) => storage::run_storage_benchmarks(&options),
        Some(Command::StorageFill(options)) => storage::fill_store(&options).map(|()| true),
        Some(Command::StorageOpen(folder)) => storage::open_and_print_cost(&folder).map(|()| true),
        Some(Command::StorageVolume(options)) => {
            storage::write_and_compact(&options).map(|()| true)
        }
    }
}
