//! Runs a range of seeds on several threads, and reports progress.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::thread;

use processes::lock;

use crate::events::Counts;
use crate::run::{Outcome, run_seed};
use crate::violation::Violation;

/// The number of seeds between two progress lines.
const PROGRESS_INTERVAL: u64 = 25;

/// A range of seeds to run, with the options for running them.
#[derive(Clone, Debug)]
pub struct SeedRunner {
    /// The seeds to run.
    pub seeds: Range<u64>,
    /// How many further seeds may be run while an event has not happened.
    pub max_extra_seeds: u64,
    /// The number of worker threads.
    pub thread_count: usize,
    /// Whether to stop at the first violation.
    pub stops_at_first_violation: bool,
    /// Whether each seed is run twice and must give the same digest.
    pub runs_seeds_twice: bool,
    /// Whether progress is printed.
    pub prints_progress: bool,
}

/// The results for a range of seeds.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of seeds that were run.
    pub seed_count: u64,
    /// The number of simulation steps, summed over all seeds.
    pub total_steps: u64,
    /// How often each event happened, summed over all seeds.
    pub counts: Counts,
    /// The first violation of each failed seed.
    pub violations: BTreeMap<u64, Violation>,
}

impl SeedRunner {
    /// Runs the seeds, and returns their results.
    #[must_use]
    pub fn run(&self) -> Report {
        let seeds = Mutex::new(self.seeds.clone());
        let report = Mutex::new(Report::default());
        let next_seed = || {
            let is_stopped = self.stops_at_first_violation && !lock(&report).violations.is_empty();
            if is_stopped {
                return None;
            }
            lock(&seeds).next()
        };
        thread::scope(|scope| {
            for _ in 0..self.thread_count.max(1) {
                scope.spawn(|| {
                    while let Some(seed) = next_seed() {
                        let outcome = self.run_seed(seed);
                        self.record(outcome, &mut lock(&report));
                    }
                });
            }
        });

        let mut report = std::mem::take(&mut *lock(&report));
        for seed in self.seeds.end..self.seeds.end + self.max_extra_seeds {
            if report.counts.all_reach(1) || !report.violations.is_empty() {
                break;
            }
            self.record(self.run_seed(seed), &mut report);
        }
        report
    }

    fn run_seed(&self, seed: u64) -> Outcome {
        let mut outcome = run_seed(seed);
        if self.runs_seeds_twice {
            let second = run_seed(seed);
            if outcome.digest != second.digest {
                outcome.violation = Some(Violation {
                    invariant: "same-seed-same-run",
                    detail: format!("digests {:016x} and {:016x}", outcome.digest, second.digest),
                });
            }
        }
        outcome
    }

    fn record(&self, outcome: Outcome, report: &mut Report) {
        report.seed_count += 1;
        report.total_steps += outcome.step_count;
        report.counts.merge(&outcome.counts);
        if let Some(violation) = outcome.violation {
            report.violations.insert(outcome.seed, violation);
        }
        if self.prints_progress && report.seed_count.is_multiple_of(PROGRESS_INTERVAL) {
            let done = report.seed_count;
            let all = done.max(self.seeds.end - self.seeds.start);
            eprintln!(
                "{done} of {all} seeds, {} violations",
                report.violations.len()
            );
        }
    }
}
