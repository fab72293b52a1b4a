//! Runs a range of seeds on several threads, reports progress, and can resume after an interruption.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};

use crate::events::{Counts, Event};
use crate::run::{Outcome, run_seed};
use crate::violation::Violation;

/// The number of consecutive seeds that a thread runs as one batch. Each finished batch is saved as one line of the
/// file from which an interrupted run resumes.
const SEEDS_PER_BATCH: u64 = 25;

/// A range of seeds to run, with the options for running them.
#[derive(Clone, Debug)]
pub struct SeedRunner {
    /// The first seed.
    pub first_seed: u64,
    /// The number of seeds.
    pub seed_count: u64,
    /// The number of worker threads.
    pub thread_count: usize,
    /// The folder in which finished batches of seeds are recorded, so that a later process can resume.
    pub resume_folder: Option<PathBuf>,
    /// Whether to stop at the first violation.
    pub stops_at_first_violation: bool,
    /// Whether each seed is run twice and must give the same digest.
    pub runs_seeds_twice: bool,
    /// Whether progress is printed.
    pub prints_progress: bool,
}

/// The results for a range of seeds, or for one batch of those seeds.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of seeds that were run, including those that an earlier, interrupted process finished.
    pub seed_count: u64,
    /// The total number of simulation steps over all seeds in this report.
    pub total_steps: u64,
    /// The lowest number of steps of any seed without a violation.
    pub min_steps: u64,
    /// The number of simulation steps that this process has run, excluding those of an earlier, interrupted process.
    pub steps_in_this_process: u64,
    /// The time that this process spent running seeds, in seconds.
    pub elapsed_seconds: f64,
    /// How often each event happened, summed over all seeds.
    pub counts: Counts,
    /// The first violation of each failed seed.
    pub violations: BTreeMap<u64, Violation>,
}

impl SeedRunner {
    /// Runs all seeds that the state file does not list as finished.
    ///
    /// # Errors
    /// Fails if the state file cannot be read or written, or was written with a different table of events.
    pub fn run(&self) -> Result<Report> {
        let begun = Instant::now();
        let mut report = Report {
            min_steps: u64::MAX,
            ..Report::default()
        };
        let (mut file, done) = self.open_resume_file(&mut report)?;
        let end = self.first_seed + self.seed_count;
        let starts = (self.first_seed..end).step_by(SEEDS_PER_BATCH as usize);
        let starts: Vec<u64> = starts.filter(|start| !done.contains(start)).collect();
        let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        let (gathered, failure) = (Mutex::new((&mut report, &mut file)), Mutex::new(None));
        std::thread::scope(|scope| {
            for _ in 0..self.thread_count.max(1) {
                scope.spawn(|| {
                    while !stop.load(Ordering::Relaxed) {
                        let at = next.fetch_add(1, Ordering::Relaxed) as usize;
                        let Some(start) = starts.get(at).copied() else {
                            break;
                        };
                        let Some(batch) =
                            self.run_seed_batch(start, end.min(start + SEEDS_PER_BATCH), &stop)
                        else {
                            break;
                        };
                        if let Ok(mut gathered) = gathered.lock()
                            && let Err(error) =
                                self.record_batch(&mut gathered, start, batch, begun)
                            && let Ok(mut failure) = failure.lock()
                        {
                            *failure = Some(error);
                            stop.store(true, Ordering::Relaxed);
                        }
                    }
                });
            }
        });
        report.elapsed_seconds = begun.elapsed().as_secs_f64();
        match failure.into_inner() {
            Ok(Some(error)) => Err(error),
            _ => Ok(report),
        }
    }

    /// Runs the seeds `start..end`. Returns `None` if another thread sets `stop` before they are finished.
    fn run_seed_batch(&self, start: u64, end: u64, stop: &AtomicBool) -> Option<Report> {
        let mut batch = Report {
            min_steps: u64::MAX,
            ..Report::default()
        };
        for seed in start..end {
            if stop.load(Ordering::Relaxed) {
                return None;
            }
            let outcome = self.run_seed(seed);
            batch.seed_count += 1;
            batch.total_steps += outcome.step_count;
            batch.counts.merge(&outcome.counts);
            match outcome.violation {
                None => batch.min_steps = batch.min_steps.min(outcome.step_count),
                Some(violation) => {
                    batch.violations.insert(seed, violation);
                    if self.stops_at_first_violation {
                        stop.store(true, Ordering::Relaxed);
                        break;
                    }
                }
            }
        }
        Some(batch)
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

    fn record_batch(
        &self,
        (report, file): &mut (&mut Report, &mut Option<File>),
        start: u64,
        batch: Report,
        begun: Instant,
    ) -> Result<()> {
        if let Some(file) = file
            && batch.violations.is_empty()
        {
            writeln!(file, "{}", format_batch(start, &batch)).context("cannot write the state")?;
        }
        report.steps_in_this_process += batch.total_steps;
        let seconds = begun.elapsed().as_secs_f64();
        report.merge(batch);
        if self.prints_progress {
            eprintln!(
                "{} of {} seeds, {} violations, {:.0} steps per second",
                report.seed_count,
                self.seed_count,
                report.violations.len(),
                report.steps_in_this_process as f64 / seconds.max(0.001)
            );
        }
        Ok(())
    }

    fn open_resume_file(&self, report: &mut Report) -> Result<(Option<File>, BTreeSet<u64>)> {
        let mut done = BTreeSet::new();
        let Some(folder) = &self.resume_folder else {
            return Ok((None, done));
        };
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let path = folder.join(format!("seeds-{}-{}.txt", self.first_seed, self.seed_count));
        for text in read_lines(&path)? {
            let Some((start, batch)) = parse_batch(&text) else {
                bail!(
                    "{}: this line is from a different simulation: {text}",
                    path.display()
                );
            };
            if done.insert(start) {
                report.merge(batch);
            }
        }
        let file = OpenOptions::new().create(true).append(true).open(&path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        Ok((Some(file), done))
    }
}

impl Report {
    fn merge(&mut self, batch: Self) {
        self.seed_count += batch.seed_count;
        self.total_steps += batch.total_steps;
        self.min_steps = self.min_steps.min(batch.min_steps);
        self.counts.merge(&batch.counts);
        self.violations.extend(batch.violations);
    }

    /// Returns the throughput of all threads together.
    #[must_use]
    pub fn steps_per_second(&self) -> u64 {
        (self.steps_in_this_process as f64 / self.elapsed_seconds.max(0.001)) as u64
    }
}

fn read_lines(path: &Path) -> Result<Vec<String>> {
    match fs::read_to_string(path) {
        // Ignore an incomplete last line, which an interrupted write can leave.
        Ok(text) => Ok(text
            .split_inclusive('\n')
            .filter(|l| l.ends_with('\n'))
            .map(|l| l.trim().to_owned())
            .collect()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Formats a finished batch of seeds as one line of the state file: the hash of the event table, first seed, seed
/// count, total steps, fewest steps and event counts.
fn format_batch(start: u64, batch: &Report) -> String {
    let counts = batch.counts.0.map(|count| count.to_string());
    let (seeds, steps, least) = (batch.seed_count, batch.total_steps, batch.min_steps);
    format!(
        "{} {start} {seeds} {steps} {least} {}",
        event_table_hash(),
        counts.join(" ")
    )
}

fn parse_batch(text: &str) -> Option<(u64, Report)> {
    let (head, rest) = text.split_once(' ')?;
    if head != event_table_hash() {
        return None;
    }
    let numbers: Result<Vec<u64>, _> = rest.split(' ').map(str::parse).collect();
    let mut numbers = numbers.ok()?;
    let counts = Counts(numbers.split_off(4).try_into().ok()?);
    let batch = Report {
        seed_count: numbers[1],
        total_steps: numbers[2],
        min_steps: numbers[3],
        counts,
        ..Report::default()
    };
    Some((numbers[0], batch))
}

/// Returns a hash of all event descriptions, so that saved progress from a simulation with different events is
/// rejected.
fn event_table_hash() -> String {
    let words = Event::ALL.iter().map(|event| event.description());
    let bytes = words.flat_map(str::bytes);
    let sum = bytes.fold(7, |sum, byte| crate::machine::mix(sum, u64::from(byte)));
    format!("{:08x}", sum as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_file_line_round_trips() {
        let mut batch = Report {
            seed_count: 25,
            total_steps: 7,
            ..Report::default()
        };
        batch.counts.add(Event::VoteSplit);
        let (start, read) = parse_batch(&format_batch(50, &batch)).unwrap();
        assert_eq!((start, read.seed_count, read.total_steps), (50, 25, 7));
        assert_eq!(read.counts, batch.counts);
        assert!(parse_batch("00000000 1 2 3 4").is_none());
    }
}
