//! Damages any file in a stopped node's folder: flips a bit, zeroes or swaps ranges, truncates or removes the file.
//!
//! Only two results are allowed: all acknowledged data is present and fully readable, or the folder is refused with an
//! error that names the folder or file, the reason and what to do.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};

use super::check::look;
use super::harm::{copy, damage, files};
use super::verdict::{Verdict, judge};
use super::watch::{Known, Writer};
use super::{PATIENCE, accept};
use crate::random::Random;
use crate::report::Report;

/// Stopped nodes that are damaged: what their writers were told in each of their lives.
const PREPARED: [(&str, &[&[&str]]); 5] = [
    (
        "a log in the log file only",
        &[&["--steps", "40", "--killed"]],
    ),
    (
        "several runs, closed cleanly",
        &[&["--steps", "60"], &["--steps", "60"], &["--steps", "60"]],
    ),
    (
        "several runs, the last one killed",
        &[
            &["--steps", "150"],
            &["--steps", "100", "--killed"],
            &["--steps", "80", "--killed"],
        ],
    ),
    (
        "a long run, compacted",
        &[&["--steps", "900"], &["--steps", "200", "--killed"]],
    ),
    (
        "more than a memtable",
        &[
            &["--steps", "1100", "--full", "--no-records"],
            &["--steps", "30"],
        ],
    ),
];

/// A stopped node's folder.
struct Stopped {
    name: &'static str,
    dir: PathBuf,
    known: Known,
}

pub(crate) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    let rounds = report.rounds(500, 60);
    let mut stopped = Vec::new();
    for (name, lives) in PREPARED {
        // The large one takes its time.
        if report.quick && name == PREPARED[4].0 {
            continue;
        }
        stopped.push(prepare(report, &mut random, name, lives)?);
    }
    let (mut whole, mut refused) = (0, 0);
    for round in 1..=rounds {
        let at = random.below(stopped.len() as u64 * 8);
        // The large one less often than the others.
        let which = if at < 4 {
            stopped.len() - 1
        } else {
            at as usize % (stopped.len() - 1)
        };
        match one(report, &mut random, &stopped[which])? {
            Verdict::Whole { .. } => whole += 1,
            Verdict::Refused(_) => refused += 1,
            Verdict::Faulty(..) => {}
        }
        if round % 50 == 0 || round == rounds {
            report.say(&format!(
                "{round} of {rounds}: {whole} intact, {refused} refused"
            ));
        }
    }
    report.figures.exactly("damages", rounds, "count", rounds);
    report
        .figures
        .exactly("damages_judged_right", whole + refused, "count", rounds);
    Ok(())
}

fn prepare(
    report: &Report,
    random: &mut Random,
    name: &'static str,
    lives: &[&[&str]],
) -> Result<Stopped> {
    let dir = report.dir().join(name.replace([' ', ','], "-"));
    let mut known = Known::default();
    for life in lives {
        let seed = random.number().to_string();
        let words = ["--seed", &seed].into_iter().chain(life.iter().copied());
        let arguments: Vec<_> = words.map(str::to_owned).collect();
        let ended = Writer::start(&dir, known, &arguments)?.end(PATIENCE)?;
        known = ended.known;
        let is_well = known.contradiction.is_none() && known.pending.is_none();
        ensure!(is_well && ended.words.is_empty(), "{name}: {}", ended.words);
    }
    let files = files(&dir)?;
    let bytes: u64 = files
        .iter()
        .filter_map(|file| fs::metadata(file).ok())
        .map(|file| file.len())
        .sum();
    report.say(&format!(
        "{name}: {} files, {} KiB, the log from {} to {}, a snapshot through {:?}",
        files.len(),
        bytes >> 10,
        known.acked.start.1 + 1,
        known.acked.last(),
        known.acked.snapshot
    ));
    Ok(Stopped { name, dir, known })
}

fn one(report: &mut Report, random: &mut Random, stopped: &Stopped) -> Result<Verdict> {
    let dir = report.dir().join("damaged");
    copy(&stopped.dir, &dir)?;
    let mut told = None;
    let mut name = String::new();
    while told.is_none() {
        let files = files(&dir)?;
        let file = &files[random.below(files.len() as u64) as usize];
        name = file
            .strip_prefix(&dir)
            .context("a file of it")?
            .display()
            .to_string();
        told = damage(file, random)?;
    }
    let what = format!("{}: {name}: {}", stopped.name, told.unwrap_or_default());
    let verdict = judge(look(&dir, 1)?, &stopped.known, &dir);
    if matches!(verdict, Verdict::Faulty(..)) {
        accept(report, &verdict, &what, &dir);
    }
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    Ok(verdict)
}
