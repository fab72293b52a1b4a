//! The report of a subcommand: its progress lines, faults, skipped parts and figures.
//!
//! Each run has its own folder under the target folder. After a failure, the folder is kept until the same subcommand
//! runs again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use processes::{Figures, Verdict, write_figures};

use crate::crash::{harm, mounts};
use crate::programs;
use crate::random::{Random, fresh_seed};

/// How many times a `--quick` run is attempted before it fails for being too slow.
const MAX_ATTEMPTS: u32 = 3;

/// The options that all test subcommands have.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct RunOptions {
    /// Runs a shorter version of the test.
    #[arg(long)]
    quick: bool,
    /// Repeats the random choices of the earlier run that printed this seed.
    #[arg(long)]
    seed: Option<u64>,
}

/// Collects the faults and figures of one run of a subcommand.
#[derive(Debug)]
pub(crate) struct Report {
    /// Whether `--quick` was given.
    pub(crate) quick: bool,
    pub(crate) seed: u64,
    /// The value of `--rounds`, if it was given.
    pub(crate) rounds: Option<u64>,
    pub(crate) figures: Figures,
    /// How many bytes of the figures' text have been printed.
    printed: usize,
    /// The prefix of each progress line.
    title: String,
    /// The prefix of the figures that count faults and skipped parts.
    prefix: String,
    dir: PathBuf,
    /// The number of faults of each kind. The run fails unless all are 0.
    faults: BTreeMap<&'static str, u64>,
    kept: u64,
    skipped: u64,
    started: Instant,
}

/// Runs a subcommand, and returns whether all checks passed. A `--quick` run is retried if it only missed time limits.
///
/// The first word of `name` is the prefix of the figures. Subcommands that share a prefix add a second word.
pub(crate) fn run(
    name: &str,
    options: RunOptions,
    work: impl Fn(&mut Report) -> Result<()>,
) -> Result<bool> {
    let seed = options.seed.unwrap_or_else(fresh_seed);
    retry_if_slow(options.quick, || {
        let mut report = Report::new(name, options.quick, seed)?;
        let worked = work(&mut report);
        worked.with_context(|| {
            let dir = report.dir.display();
            format!("{}, seed {seed}; logs and data are in {dir}", report.title)
        })?;
        report.end()
    })
}

impl Report {
    fn new(name: &str, quick: bool, seed: u64) -> Result<Self> {
        let (area, part) = name.split_once(' ').unwrap_or((name, ""));
        let folder = programs::target()?.join("harness");
        let own = format!("{}-", name.replace(' ', "-"));
        for old in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let old_name = old.file_name().into_string().unwrap_or_default();
            let pid = old_name.strip_prefix(&own).map(str::parse::<u32>);
            if matches!(pid, Some(Ok(pid)) if !Path::new(&format!("/proc/{pid}")).exists()) {
                mounts::sweep(&old.path());
                // A leftover folder does not affect this run.
                let _ = fs::remove_dir_all(old.path());
            }
        }
        let dir = folder.join(format!("{own}{}", std::process::id()));
        create_empty_folder(&dir)?;
        let form = if quick { "short form, " } else { "" };
        println!("{name}: {form}seed {seed}");
        Ok(Self {
            quick,
            seed,
            rounds: None,
            figures: Figures::of(area),
            printed: 0,
            title: name.to_owned(),
            prefix: if part.is_empty() {
                String::new()
            } else {
                format!("{part}_")
            },
            dir,
            faults: BTreeMap::from([("faults", 0)]),
            kept: 0,
            skipped: 0,
            started: Instant::now(),
        })
    }

    /// Runs the parts in order, each with its own folder and random number generator.
    pub(crate) fn parts<P: ValueEnum>(
        &mut self,
        parts: &[P],
        run: impl Fn(&P, &mut Self, Random) -> Result<()>,
    ) -> Result<()> {
        let (title, dir) = (self.title.clone(), self.dir.clone());
        for part in parts {
            let name = part.to_possible_value().context("a part has a name")?;
            let name = name.get_name();
            let started = Instant::now();
            let before = (self.faults.clone(), self.figures.verdict());
            self.title = format!("{title} {name}");
            self.dir = dir.join(name);
            create_empty_folder(&self.dir)?;
            let letters = name.bytes().fold(0, |n, byte| n << 8 | u64::from(byte));
            run(part, self, Random::new(self.seed ^ letters))?;
            self.print_figures();
            self.print(&format!("{:.0} s", started.elapsed().as_secs_f64()));
            if (self.faults.clone(), self.figures.verdict()) == before {
                let _ = fs::remove_dir_all(&self.dir);
            }
        }
        (self.title, self.dir) = (title, dir);
        Ok(())
    }

    fn print_figures(&mut self) {
        print!("{}", &self.figures.text()[self.printed..]);
        self.printed = self.figures.text().len();
    }

    /// The folder for the data and logs of the current part.
    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.clone()
    }

    /// Returns `short` with `--quick`, and `long` otherwise.
    pub(crate) fn full_or_quick<T>(&self, long: T, short: T) -> T {
        if self.quick { short } else { long }
    }

    /// The number of rounds: the value of `--rounds` if given, otherwise `short` with `--quick` and `long` without.
    pub(crate) fn rounds(&self, long: u64, short: u64) -> u64 {
        self.rounds.unwrap_or(self.full_or_quick(long, short))
    }

    /// Prints a progress line, prefixed with the title.
    pub(crate) fn print(&self, words: &str) {
        println!("{}: {words}", self.title);
    }

    /// Records a part that this machine cannot run. This fails a full run, but not a `--quick` run.
    pub(crate) fn skip(&mut self, what: &str) {
        self.print(&format!("SKIPPED: {what}"));
        self.skipped += 1;
    }

    /// Records a fault. The run then fails and keeps its folder.
    pub(crate) fn fault(&mut self, what: &str) {
        self.fault_of_kind("faults", what, None);
    }

    /// Adds to the count of one kind of fault. The count is reported even if it is 0.
    pub(crate) fn count(&mut self, kind: &'static str, faults: u64) {
        *self.faults.entry(kind).or_default() += faults;
    }

    /// Records a fault of one kind. `evidence`, a folder that the next round would overwrite, is moved aside.
    pub(crate) fn fault_of_kind(
        &mut self,
        kind: &'static str,
        what: &str,
        evidence: Option<&Path>,
    ) {
        self.count(kind, 1);
        let kept = evidence.and_then(|dir| self.keep(dir));
        let kept = kept.unwrap_or_else(|| self.dir());
        let (seed, kept) = (self.seed, kept.display());
        self.print(&format!("FAULT {kind}, seed {seed}: {what}; kept: {kept}"));
    }

    fn keep(&mut self, dir: &Path) -> Option<PathBuf> {
        self.kept += 1;
        // Twenty folders are enough for debugging.
        if self.kept > 20 {
            return None;
        }
        let kept = self.dir.join(format!("kept-{}", self.kept));
        let moved = fs::rename(dir, &kept).is_ok() || harm::copy(dir, &kept).is_ok();
        moved.then_some(kept)
    }

    /// Prints the last figures and the verdict.
    fn end(mut self) -> Result<Verdict> {
        for (kind, count) in &self.faults {
            let name = format!("{}{kind}", self.prefix);
            self.figures.add_exactly(&name, *count, "count", 0);
        }
        if !self.quick {
            let name = format!("{}skipped_parts", self.prefix);
            self.figures.add_exactly(&name, self.skipped, "count", 0);
        }
        self.print_figures();
        let file = format!("{}.txt", self.title.replace(' ', "-"));
        write_figures(&file, self.figures.text(), &programs::target()?)?;
        let verdict = self.figures.verdict();
        if verdict == Verdict::Ok {
            let _ = fs::remove_dir_all(&self.dir);
        } else {
            self.print(&format!("logs and data are in {}", self.dir.display()));
        }
        let seconds = self.started.elapsed().as_secs_f64();
        self.print(&format!("{verdict}, {seconds:.0} s, seed {}", self.seed));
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

/// Calls `run`, and returns whether all checks passed. A `--quick` run that is only too slow gets up to
/// [`MAX_ATTEMPTS`] attempts: a busy machine is slow temporarily, but a regression is slow every time.
fn retry_if_slow(quick: bool, mut run: impl FnMut() -> Result<Verdict>) -> Result<bool> {
    for _ in 1..MAX_ATTEMPTS {
        match run()? {
            Verdict::Slow if quick => {
                println!("too slow: retrying, the machine may be busy")
            }
            verdict => return Ok(verdict == Verdict::Ok),
        }
    }
    Ok(run()? == Verdict::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quick_run_that_is_only_slow_is_retried() {
        let run = |quick, verdicts: [Verdict; 3]| {
            let mut left = verdicts.into_iter();
            let ok = retry_if_slow(quick, || left.next().context("a fourth time")).unwrap();
            (ok, 3 - left.count())
        };
        use Verdict::{Missed, Ok, Slow};
        assert_eq!(run(true, [Ok, Slow, Slow]), (true, 1));
        assert_eq!(run(true, [Slow, Ok, Slow]), (true, 2));
        assert_eq!(run(true, [Slow, Slow, Slow]), (false, 3));
        assert_eq!(run(true, [Slow, Missed, Ok]), (false, 2));
        assert_eq!(run(false, [Slow, Ok, Ok]), (false, 1));
    }
}
