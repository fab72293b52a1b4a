//! Compares raft-actor with other systems, alternating between them in one run, on one machine and one disk.
//!
//! - [`run`] starts and measures each system in turn
//! - [`ours`] measures raft-actor by running `bench` from the main workspace
//! - [`peer`] the other systems: one module each, with a common trait
//! - [`load`] the closed-loop clients, which run in a separate process
//! - [`key_value`] the clients of the other systems' key-value stores
//! - [`process`] child processes that always stop when the runner does
//! - [`comparisons`] what is compared with what, and the targets
//! - [`ratios`] computes the ratios
//! - [`report`] writes the tables, JSON, plot and metrics

#![cfg_attr(
    not(any(feature = "etcd", feature = "hiqlite", feature = "nats")),
    allow(dead_code, reason = "PostgreSQL has its own clients")
)]

mod comparisons;
mod key_value;
mod load;
mod ours;
mod peer;
mod process;
mod ratios;
mod report;
mod run;

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};

/// Compares raft-actor with etcd, hiqlite, NATS JetStream and PostgreSQL.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run_options: run::Options,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs the clients of one system.
    #[command(hide = true)]
    Load {
        /// The job as JSON.
        job: String,
    },
    /// Runs one node of hiqlite.
    #[cfg(feature = "hiqlite")]
    #[command(hide = true)]
    HiqliteNode(peer::hiqlite::NodeOptions),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.command {
        None => run::run_comparison(&arguments.run_options),
        Some(Command::Load { job }) => run_job(&job).map(|()| true),
        #[cfg(feature = "hiqlite")]
        Some(Command::HiqliteNode(options)) => peer::hiqlite::run_node(&options).map(|()| true),
    };
    bench_common::exit_code("peers", result)
}

/// The main function of a client process. Prints the result of the measurement as one line of JSON.
fn run_job(job: &str) -> Result<()> {
    let job: load::Job = serde_json::from_str(job)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start a runtime")?;
    let row = runtime.block_on(peer::find_system(&job.peer)?.run_clients(&job))?;
    println!("{}", serde_json::to_string(&row)?);
    // Do not wait for clients whose requests never completed.
    runtime.shutdown_background();
    Ok(())
}
