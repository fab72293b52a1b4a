//! Compares raft-actor with other systems (peers), alternating between them in one run, on one machine and one disk.
//!
//! - [`run`] the runner: rounds, turns, and resuming an interrupted run
//! - [`ours`] runs `bench` from the main workspace and parses its JSON output
//! - [`peer`] the other systems: one module each, with a common trait
//! - [`load`] the closed loop, in a separate process
//! - [`process`] child processes that always stop when the runner does
//! - [`cpu`] CPU time of processes
//! - [`row`] one measurement of any system
//! - [`verdict`] medians, ratios, and the figures with their floors
//! - [`report`] tables and JSON
//! - [`plot`] a plot of the results

mod cpu;
mod load;
mod ours;
mod peer;
mod plot;
mod process;
mod report;
mod row;
mod run;
mod verdict;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use rustix::process::{Resource, getrlimit, setrlimit};

/// Compares raft-actor with etcd, NATS JetStream, Redis, openraft and d-engine.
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
    /// Runs the clients of one peer.
    #[command(hide = true)]
    Load(LoadOptions),
}

#[derive(Debug, clap::Args)]
struct LoadOptions {
    /// The name of the peer.
    peer: String,
    /// The peer's data folder.
    #[arg(long)]
    folder: PathBuf,
    /// The peer's ports.
    #[arg(long, value_delimiter = ',')]
    ports: Vec<u16>,
    /// The cluster member that this process runs.
    #[arg(long, default_value_t = 0)]
    member: usize,
    #[command(flatten)]
    load: load::Load,
    /// A file with the ids of the system's other processes, one per line. It is read when the measurement starts.
    #[arg(long)]
    pids: PathBuf,
    /// Whether the system is embedded in the load processes.
    #[arg(long)]
    embedded: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.command {
        None => run::run(&arguments.run),
        Some(Command::Load(options)) => load(options).map(|()| true),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("peers: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// A load process: prints what it measured as a line of JSON.
fn load(options: LoadOptions) -> Result<()> {
    // A thousand connections are more files than a process may usually have open.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).context("cannot raise the limit on open files")?;
    let peer = peer::named(&options.peer)?;
    let stage = peer::Stage {
        folder: options.folder,
        ports: options.ports,
        member: options.member,
        load: options.load,
        counted: load::Counted {
            servers: options.pids,
            embedded: options.embedded,
        },
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start a runtime")?;
    let measured = runtime.block_on(peer.load(&stage))?;
    println!("{}", serde_json::to_string(&measured)?);
    // Clients that never came back are left behind.
    runtime.shutdown_background();
    Ok(())
}
