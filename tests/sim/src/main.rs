//! The command line of the simulation. See this crate's README.
#![allow(clippy::unwrap_used)]

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use processes::{Measurements, Outcome, write_measurements};
use sim::SeedRunner;

/// Simulates whole clusters of raft-core in virtual time, each from one seed.
#[derive(Debug, Parser)]
struct Arguments {
    /// The number of seeds to run.
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// Begin with this seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Run one seed, and print every step.
    #[arg(long)]
    seed: Option<u64>,
    /// Run only a few seeds, and require each event at least once.
    #[arg(long)]
    quick: bool,
    /// Run this many of the first seeds twice, and check that both runs are identical.
    #[arg(long)]
    twice: Option<u64>,
    /// Stop at the first violation.
    #[arg(long)]
    stop_at_first: bool,
    /// The number of threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Do not print progress.
    #[arg(long)]
    silent: bool,
}

/// The number of seeds with `--quick`.
const QUICK_SEEDS: u64 = 120;
/// An event can be missing by chance, so `--quick` then runs up to this number of further seeds.
const MAX_EXTRA_SEEDS: u64 = 480;

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if let Some(seed) = arguments.seed {
        return Ok(run_single_seed(seed));
    }

    let seed_count = match (arguments.quick, arguments.twice) {
        (_, Some(seeds)) => seeds,
        (true, None) => QUICK_SEEDS,
        (false, None) => arguments.seeds,
    };
    let max_extra_seeds = if arguments.quick && arguments.twice.is_none() {
        MAX_EXTRA_SEEDS
    } else {
        0
    };
    let runner = SeedRunner {
        seeds: arguments.from..arguments.from + seed_count,
        max_extra_seeds,
        thread_count: arguments.threads,
        stops_at_first_violation: arguments.stop_at_first,
        runs_seeds_twice: arguments.twice.is_some(),
        prints_progress: !arguments.silent,
    };
    let report = runner.run();

    let name = if runner.runs_seeds_twice {
        "sim-twice"
    } else {
        "sim"
    };
    let mut figures = Measurements::new(name);
    figures.add_without_limit("seeds", report.seed_count, "count");
    figures.add_without_limit("steps", report.total_steps, "count");
    figures.add_exactly("violations", report.violations.len(), "count", 0);
    if !runner.runs_seeds_twice && report.seed_count >= seed_count {
        let least = if arguments.quick { 1 } else { seed_count / 20 };
        figures.add_exactly("rare_events", report.counts.print(least), "count", 0);
    }

    print!("{}", figures.text());
    write_measurements(&format!("{name}.txt"), figures.text(), "target".as_ref())?;
    for (seed, violation) in &report.violations {
        println!("VIOLATION seed={seed} {violation}");
    }
    Ok(if figures.overall_result() == Outcome::Ok {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn run_single_seed(seed: u64) -> ExitCode {
    let outcome = sim::run_traced(seed);
    println!(
        "{} steps, digest {:016x}",
        outcome.step_count, outcome.digest
    );
    outcome.counts.print(0);
    match outcome.violation {
        None => ExitCode::SUCCESS,
        Some(violation) => {
            println!("VIOLATION seed={seed} {violation}");
            ExitCode::FAILURE
        }
    }
}
