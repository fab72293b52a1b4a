//! The command line of the simulation. See this crate's README.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use sim::{Event, Metrics, Report, SeedRunner};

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
    /// Record finished seeds in this folder, and resume where an earlier run stopped.
    #[arg(long)]
    state: Option<PathBuf>,
    /// The number of threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Do not print progress.
    #[arg(long)]
    silent: bool,
}

/// The number of seeds with `--quick`.
const QUICK_SEEDS: u64 = 120;

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if let Some(seed) = arguments.seed {
        return Ok(run_single_seed(seed));
    }
    let runner = SeedRunner {
        first_seed: arguments.from,
        seed_count: match (arguments.quick, arguments.twice) {
            (_, Some(seeds)) => seeds,
            (true, None) => QUICK_SEEDS,
            (false, None) => arguments.seeds,
        },
        thread_count: arguments.threads,
        resume_folder: arguments.state.clone(),
        stops_at_first_violation: arguments.stop_at_first,
        runs_seeds_twice: arguments.twice.is_some(),
        prints_progress: !arguments.silent,
    };
    let report = runner.run()?;
    let stopped = arguments.stop_at_first && !report.violations.is_empty();
    if runner.runs_seeds_twice && !stopped {
        report_determinism(&report)?;
    }
    let least = match arguments.quick {
        true => 1,
        false => runner.seed_count * 100 / 2_000,
    };
    let well = match stopped || runner.runs_seeds_twice {
        true => report.violations.is_empty(),
        false => print_report(&runner, &report, least)?,
    };
    for (seed, violation) in &report.violations {
        println!("VIOLATION seed={seed} {violation}");
    }
    Ok(match well {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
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

/// Reports how many seeds gave the same digest in both runs.
fn report_determinism(report: &Report) -> Result<bool> {
    let mut figures = Metrics::new("sim");
    let same = report.seed_count - report.violations.len() as u64;
    figures.add_at_least("same_twice", same, "seeds", report.seed_count);
    figures.write_file("sim-twice.txt")
}

/// Prints the event counts and the measurements. Returns whether all measurements are within their limits.
fn print_report(runner: &SeedRunner, report: &Report, least: u64) -> Result<bool> {
    let (rare, all) = (report.counts.print(least), Event::ALL.len() as u64);
    let mut figures = Metrics::new("sim");
    figures.add_at_most("violations", report.violations.len() as u64, "count", 0);
    figures.add_at_least("seeds", report.seed_count, "count", runner.seed_count);
    figures.add_at_least("steps_per_seed_min", report.min_steps, "count", 20_000);
    figures.add_at_least("steps", report.total_steps, "count", 0);
    figures.add_at_least("steps_per_second", report.steps_per_second(), "1/s", 0);
    figures.add_at_least("events_covered", all - rare, "count", all);
    figures.write_file("sim.txt")
}
