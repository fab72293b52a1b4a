//! Damages any file in a stopped node's folder: flips a bit, zeroes or swaps ranges, truncates or removes the file.
//!
//! Only two results are allowed: all acknowledged data is present and fully readable, or the folder is refused with an
//! error that names the folder or file, the reason and what to do. A start that refuses a folder must not change it.
//!
//! In a small log of segments, each byte is damaged in turn, and each segment is deleted.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::accept;
use super::check::{Found, check, look};
use super::harm::{copy, damage, files, fingerprint};
use super::store::Store;
use super::verdict::{Fault, Verdict, judge};
use super::watch::{Known, Writer};
use crate::random::Random;
use crate::report::{Report, empty};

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
    store: Store,
    dir: PathBuf,
    known: Known,
}

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    let rounds = report.rounds(500, 60);
    let mut stopped = Vec::new();
    for (name, lives) in PREPARED {
        // The large one takes its time.
        if report.quick && name == PREPARED[4].0 {
            continue;
        }
        let store = match stopped.len() % 2 {
            0 => store,
            _ => store.small(128 << 10),
        };
        stopped.push(prepare(report, &mut random, store, name, lives)?);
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
    if store.has_segments() {
        each_byte(report, &mut random, store.small(2048))?;
    }
    Ok(())
}

/// Deletes each segment of a small log, and flips a bit in each of its bytes.
fn each_byte(report: &mut Report, random: &mut Random, store: Store) -> Result<()> {
    let run = ["--steps=12", "--batch=1", "--snapshot-every=0", "--killed"];
    let stopped = prepare(report, random, store, "a small log", &[&run])?;
    let segments = store.logs(&stopped.dir)?;
    let dir = report.dir().join("damaged");
    let (mut tried, mut right) = (0, 0);
    for original in &segments {
        let file = dir.join(original.strip_prefix(&stopped.dir)?);
        let bytes = fs::read(original)?;
        let flips = random.spread(bytes.len() as u64, report.form(4096, 50));
        for at in flips
            .into_iter()
            .map(|at| Some(at as usize - 1))
            .chain([None])
        {
            empty(&dir)?;
            copy(&stopped.dir, &dir)?;
            let (how, expected) = if let Some(at) = at {
                let mut bytes = bytes.clone();
                bytes[at] ^= 1 << random.below(8);
                fs::write(&file, bytes)?;
                (format!("a bit of byte {at} flipped"), " at byte ")
            } else {
                fs::remove_file(&file)?;
                ("removed".to_owned(), " is missing")
            };
            // A process for each byte would take too long.
            let verdict = match open_damaged(&stopped, &file, &dir, || Ok(check(store, &dir, 1)))? {
                Verdict::Refused(why)
                    if !why.contains(expected) || !why.contains(&*file.to_string_lossy()) =>
                {
                    Verdict::Faulty(Fault::NamelessRefusal, why)
                }
                verdict => verdict,
            };
            tried += 1;
            right += u64::from(accept(
                report,
                &verdict,
                &format!("{}: {how}", file.display()),
                &dir,
            ));
        }
    }
    let figures = &mut report.figures;
    figures.at_least("small_log_segments", segments.len(), "count", 3);
    figures.exactly("small_log_damages", right, "count", tried);
    Ok(())
}

/// Judges what `open` finds in `dir`, a copy of a stopped node's folder in which `file` is damaged.
fn open_damaged(
    stopped: &Stopped,
    file: &Path,
    dir: &Path,
    open: impl Fn() -> Result<Found>,
) -> Result<Verdict> {
    let before = fingerprint(dir)?;
    // Damage inside a snapshot is found only after the start.
    let has_started = file.starts_with(dir.join("snapshots"));
    Ok(match judge(open()?, &stopped.known, dir) {
        Verdict::Refused(why) if !has_started && fingerprint(dir)? != before => {
            Verdict::Faulty(Fault::SilentLoss, format!("the folder was changed: {why}"))
        }
        verdict => verdict,
    })
}

fn prepare(
    report: &Report,
    random: &mut Random,
    store: Store,
    name: &'static str,
    lives: &[&[&str]],
) -> Result<Stopped> {
    let dir = report.dir().join(name.replace([' ', ','], "-"));
    let mut known = Known::default();
    for life in lives {
        known = Writer::complete(store, &dir, known, random, life)?;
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
    Ok(Stopped {
        name,
        store,
        dir,
        known,
    })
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
    let verdict = open_damaged(stopped, &dir.join(name), &dir, || {
        look(stopped.store, &dir, 1)
    })?;
    if matches!(verdict, Verdict::Faulty(..)) {
        accept(report, &verdict, &what, &dir);
    }
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    Ok(verdict)
}
