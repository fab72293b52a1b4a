//! The report of a subcommand: its progress lines, faults, skipped scenarios and measurements.
//!
//! Each run has its own folder under the target folder. After a failure, the folder is kept until the same subcommand
//! runs again.
//!
//! Invariant: the short form (`--quick`) prints times without comparing them with their limits. It checks only safety
//! and progress.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use processes::{Measurements, Outcome, write_measurements};
use test_support::copy_folder_linking_tables;

use crate::crash::mounts;
use crate::programs;
use crate::random::{Random, fresh_seed};

/// The maximum number of rounds that a test adds while it waits for a situation that arises only by chance.
pub(crate) const MAX_EXTRA_ROUNDS: u64 = 20;

/// The options that all test subcommands have.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct RunOptions {
    /// Runs a shorter version of the test, without limits on time.
    #[arg(long)]
    quick: bool,
    /// Repeats the random choices of the earlier run that printed this seed.
    #[arg(long)]
    seed: Option<u64>,
}

/// Collects the faults and measurements of one run of a subcommand.
#[derive(Debug)]
pub(crate) struct Report {
    /// Whether `--quick` was given.
    pub(crate) is_quick: bool,
    pub(crate) seed: u64,
    /// The value of `--rounds`, if it was given.
    pub(crate) rounds_override: Option<u64>,
    pub(crate) metrics: Measurements,
    /// How many bytes of the measurements' text have already been printed.
    printed_bytes: usize,
    /// The prefix of each progress line.
    title: String,
    /// The name prefix of the measurements that count faults and skipped scenarios.
    measurement_prefix: String,
    dir: PathBuf,
    /// The number of faults of each kind. The run fails unless all are 0.
    fault_counts: BTreeMap<&'static str, u64>,
    kept_folder_count: u64,
    skipped_count: u64,
    started_at: Instant,
}

/// Runs a subcommand, and returns whether all checks passed.
///
/// The first word of `name` is the prefix of the measurements' names. Subcommands that share a prefix add a second
/// word.
pub(crate) fn run(
    name: &str,
    options: RunOptions,
    work: impl Fn(&mut Report) -> Result<()>,
) -> Result<bool> {
    let seed = options.seed.unwrap_or_else(fresh_seed);
    let mut report = Report::new(name, options.quick, seed)?;
    work(&mut report).with_context(|| {
        let dir = report.dir.display();
        format!("{}, seed {seed}; logs and data are in {dir}", report.title)
    })?;
    Ok(report.finish()? == Outcome::Ok)
}

impl Report {
    fn new(name: &str, is_quick: bool, seed: u64) -> Result<Self> {
        let (area, part) = name.split_once(' ').unwrap_or((name, ""));
        let folder = programs::cargo_target_dir().join("harness");
        let own = format!("{}-", name.replace(' ', "-"));
        for old in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let old_name = old.file_name().into_string().unwrap_or_default();
            let pid = old_name.strip_prefix(&own).map(str::parse::<u32>);
            if matches!(pid, Some(Ok(pid)) if !processes::process_exists(pid)) {
                mounts::unmount_all_below(&old.path());
                // Ignore errors, because a folder that is left over from an earlier run does not affect this run.
                let _ = fs::remove_dir_all(old.path());
            }
        }

        let dir = folder.join(format!("{own}{}", std::process::id()));
        create_empty_folder(&dir)?;
        let form = if is_quick { "short form, " } else { "" };
        println!("{name}: {form}seed {seed}");

        Ok(Self {
            is_quick,
            seed,
            rounds_override: None,
            metrics: if is_quick {
                Measurements::without_time_limits(area)
            } else {
                Measurements::new(area)
            },
            printed_bytes: 0,
            title: name.to_owned(),
            measurement_prefix: if part.is_empty() {
                String::new()
            } else {
                format!("{part}_")
            },
            dir,
            fault_counts: BTreeMap::from([("faults", 0)]),
            kept_folder_count: 0,
            skipped_count: 0,
            started_at: Instant::now(),
        })
    }

    /// Runs the test scenarios in order, each with its own folder and random number generator.
    pub(crate) fn run_scenarios<P: ValueEnum>(
        &mut self,
        parts: &[P],
        run: impl Fn(&P, &mut Self, Random) -> Result<()>,
    ) -> Result<()> {
        let title = self.title.clone();
        let dir = self.dir.clone();
        for part in parts {
            let value = part.to_possible_value().context("a part has a name")?;
            let name = value.get_name();
            let started = Instant::now();
            let faults = self.fault_counts.clone();
            let outcome = self.metrics.overall_result();
            self.title = format!("{title} {name}");
            self.dir = dir.join(name);
            let letters = name.bytes().fold(0, |n, byte| n << 8 | u64::from(byte));
            create_empty_folder(&self.dir)?;
            run(part, self, Random::new(self.seed ^ letters))?;
            self.print_new_measurements();
            self.print_progress(&format!("{:.0} s", started.elapsed().as_secs_f64()));
            if self.fault_counts == faults && self.metrics.overall_result() == outcome {
                let _ = fs::remove_dir_all(&self.dir);
            }
        }
        self.title = title;
        self.dir = dir;
        Ok(())
    }

    fn print_new_measurements(&mut self) {
        print!("{}", &self.metrics.text()[self.printed_bytes..]);
        self.printed_bytes = self.metrics.text().len();
    }

    /// The folder for the data and logs of the current test scenario.
    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.clone()
    }

    /// Returns `short` with `--quick`, and `long` otherwise.
    pub(crate) fn full_or_quick<T>(&self, long: T, short: T) -> T {
        if self.is_quick { short } else { long }
    }

    /// The arguments for replicas whose leader must not change. In the short form, a stall of the machine then causes
    /// no election. The long form keeps the default timeouts.
    pub(crate) fn stable_leader_args(&self) -> &'static [&'static str] {
        self.full_or_quick(&[], &["--election-timeout-ms", "3000"])
    }

    /// The number of rounds: the value of `--rounds` if given, otherwise `short` with `--quick` and `long` without.
    pub(crate) fn round_count(&self, long: u64, short: u64) -> u64 {
        self.rounds_override
            .unwrap_or(self.full_or_quick(long, short))
    }

    /// Prints a progress line, prefixed with the title.
    pub(crate) fn print_progress(&self, words: &str) {
        println!("{}: {words}", self.title);
    }

    /// Records a test scenario that this machine cannot run. Skipping fails a full run, but not a `--quick` run.
    pub(crate) fn record_skip(&mut self, what: &str) {
        self.print_progress(&format!("SKIPPED: {what}"));
        self.skipped_count += 1;
    }

    /// Records a fault. The run then fails and keeps its folder.
    pub(crate) fn record_fault(&mut self, what: &str) {
        self.record_fault_of_kind("faults", what, None);
    }

    /// Adds to the count of one kind of fault. The count is reported even if it is 0.
    pub(crate) fn add_fault_count(&mut self, kind: &'static str, faults: u64) {
        *self.fault_counts.entry(kind).or_default() += faults;
    }

    /// Records a fault of the given kind. If `evidence` names a folder, the folder is moved aside so that the next
    /// round does not overwrite it.
    pub(crate) fn record_fault_of_kind(
        &mut self,
        kind: &'static str,
        what: &str,
        evidence: Option<&Path>,
    ) {
        self.add_fault_count(kind, 1);
        let kept = evidence
            .and_then(|dir| self.preserve_folder(dir))
            .unwrap_or_else(|| self.dir());
        let seed = self.seed;
        let kept = kept.display();
        self.print_progress(&format!("FAULT {kind}, seed {seed}: {what}; kept: {kept}"));
    }

    fn preserve_folder(&mut self, dir: &Path) -> Option<PathBuf> {
        self.kept_folder_count += 1;
        // Keep at most twenty folders of failed rounds, which is enough for debugging.
        if self.kept_folder_count > 20 {
            return None;
        }
        let kept = self.dir.join(format!("kept-{}", self.kept_folder_count));
        let moved =
            fs::rename(dir, &kept).is_ok() || copy_folder_linking_tables(dir, &kept).is_ok();
        moved.then_some(kept)
    }

    /// Prints the remaining measurements and the overall result of the run.
    fn finish(mut self) -> Result<Outcome> {
        for (kind, count) in &self.fault_counts {
            let name = format!("{}{kind}", self.measurement_prefix);
            self.metrics.add_exactly(&name, *count, "count", 0);
        }
        if !self.is_quick {
            let name = format!("{}skipped_parts", self.measurement_prefix);
            self.metrics
                .add_exactly(&name, self.skipped_count, "count", 0);
        }
        self.print_new_measurements();
        let file = format!("{}.txt", self.title.replace(' ', "-"));
        write_measurements(&file, self.metrics.text(), &programs::cargo_target_dir())?;
        let verdict = self.metrics.overall_result();
        if verdict == Outcome::Ok {
            let _ = fs::remove_dir_all(&self.dir);
        } else {
            self.print_progress(&format!("logs and data are in {}", self.dir.display()));
        }
        let seconds = self.started_at.elapsed().as_secs_f64();
        self.print_progress(&format!("{verdict}, {seconds:.0} s, seed {}", self.seed));
        Ok(verdict)
    }
}

/// Creates `folder`, after removing it if it exists.
pub(crate) fn create_empty_folder(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("cannot empty {}", folder.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_long_form_has_limits_on_time() {
        let passes = |quick, unit| {
            let options = RunOptions {
                quick,
                seed: Some(1),
            };
            let passed = run("limits", options, |report| {
                report.metrics.add_at_most("value", 1, unit, 0);
                Ok(())
            });
            passed.unwrap()
        };
        assert!(!passes(false, "ms"));
        assert!(!passes(true, "count"));
        assert!(passes(true, "ms"));
    }
}
