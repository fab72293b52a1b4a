//! The command line of the model checker. `model check` visits every state of every model, and `model explore NAME`
//! shows one model in a browser.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use model::check;
use model::cluster::Cluster;
use model::models;
use stateright::Model as _;

#[derive(Parser)]
#[command(
    about = "A model check of raft-core: every order of messages, writes and crashes within bounds"
)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Check every state of every model
    Check {
        /// Use small bounds, which takes a minute or two
        #[arg(long)]
        quick: bool,
        /// Check only this model
        #[arg(long, value_name = "NAME", value_parser = models::MODEL_NAMES)]
        only: Option<String>,
        /// Check only this scenario of the model
        #[arg(long, value_name = "NAME")]
        scene: Option<String>,
        /// The number of scenarios to check in parallel
        #[arg(long, value_name = "N", default_value_t = 2)]
        threads: usize,
    },
    /// Show a model in a browser, state by state
    Explore {
        /// The name of the model
        #[arg(value_parser = models::MODEL_NAMES)]
        name: String,
        /// The scenario to show; by default the first
        #[arg(long, value_name = "NAME")]
        scene: Option<String>,
        /// The loopback port to listen on
        #[arg(long, default_value_t = 3000)]
        port: u16,
    },
}

fn main() -> Result<ExitCode> {
    match Args::parse().command {
        Command::Check {
            quick,
            only,
            scene,
            threads,
        } => {
            let scenarios = models::select_scenarios(quick, only.as_deref(), scene.as_deref());
            anyhow::ensure!(!scenarios.is_empty(), "no model has such a scene");

            // Do not print panics of the Raft core, because they are reported as violations of `no-panic`.
            std::panic::set_hook(Box::new(|_| {}));
            let passed = check::check_scenarios(scenarios, threads)?;
            Ok(ExitCode::from(u8::from(!passed)))
        }
        Command::Explore { name, scene, port } => {
            let scenarios = models::select_scenarios(false, Some(&name), scene.as_deref());
            let scene = scenarios
                .into_iter()
                .next()
                .context("the model has no such scene")?;

            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            let cluster = Cluster::new(scene).map_err(anyhow::Error::msg)?;
            println!("serving {name} at http://{address}/; press ctrl-c to stop");
            cluster.checker().serve(address);
            Ok(ExitCode::SUCCESS)
        }
    }
}
