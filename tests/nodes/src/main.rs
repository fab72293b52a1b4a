//! Runs the simulation; see the README of this crate.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use nodes::{Counts, Options, run_seed};

/// The number of seeds with `--quick`.
const QUICK_SEEDS: u64 = 1_000;
/// An event can be too rare by chance, so `--quick` then continues up to this number of seeds.
const MAX_QUICK_SEEDS: u64 = 4_000;

/// Simulates clusters of whole nodes in virtual time, each from one seed.
#[derive(Debug, Parser)]
struct Arguments {
    /// How many seeds to run.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Run one seed, and print what happens.
    #[arg(long)]
    seed: Option<u64>,
    /// Run 1,000 seeds, and more while an event is too rare.
    #[arg(long)]
    quick: bool,
    /// Ignore these checks, to see what else a known bug causes.
    #[arg(long, value_delimiter = ',')]
    skip: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let options = Options {
        bug: None,
        prints_trace: arguments.seed.is_some(),
        skip: arguments.skip,
    };
    if let Some(seed) = arguments.seed {
        let outcome = run_seed(seed, &options);
        outcome.counts.print(0);
        println!(
            "{} steps, digest {:016x}",
            outcome.step_count, outcome.digest
        );
        return report_violations(
            outcome
                .violation
                .map(|violation| (seed, violation))
                .as_slice(),
        );
    }

    let seed_counts = if arguments.quick {
        QUICK_SEEDS..=MAX_QUICK_SEEDS
    } else {
        arguments.seeds..=arguments.seeds
    };
    let min_events = seed_counts.start() / 100;

    let began = Instant::now();
    let mut counts = Counts::default();
    let mut seeds = 0;
    let mut steps = 0;
    let mut violations = Vec::new();
    for seed in arguments.from..arguments.from + seed_counts.end() {
        let outcome = run_seed(seed, &options);
        counts.merge(&outcome.counts);
        steps += outcome.step_count;
        violations.extend(outcome.violation.map(|violation| (seed, violation)));

        seeds += 1;
        if seed_counts.contains(&seeds) && counts.all_reach(min_events) {
            break;
        }
    }

    let rare = counts.print(min_events);
    let seconds = began.elapsed().as_secs_f64();
    println!("{seeds} seeds, {steps} steps in {seconds:.1} s");
    let found = report_violations(&violations);
    if rare > 0 {
        println!("events are too rare: the run proves too little");
        return ExitCode::FAILURE;
    }
    found
}

fn report_violations(violations: &[(u64, String)]) -> ExitCode {
    for (seed, violation) in violations {
        println!("VIOLATION seed={seed} {violation}");
    }
    if violations.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
