//! Damages any file in a stopped node's folder: flips a bit, zeroes or swaps ranges, truncates or removes the file.
//!
//! Only two results are allowed: all acknowledged data is present and fully readable, or the folder is refused with an
//! error that names the folder or file, the reason and what to do. A refused folder must be left unchanged.
//!
//! In a small log of segments, each byte is damaged in turn, and each segment is deleted.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use raft_storage::offline;
use test_support::copy_folder_linking_tables;

use super::check::{OpenResult, inspect, open_and_read};
use super::corruption::{damage_file, file_checksums, list_files};
use super::record_if_faulty;
use super::store::Store;
use super::verdict::{Fault, Finding, evaluate};
use super::watch::{Expected, Writer};
use crate::random::Random;
use crate::report::{Report, create_empty_folder};

/// The data folders to damage, each as a description and a list of command lines. The folder is filled by running one
/// writer process for each command line.
const FOLDER_RECIPES: [(&str, &[&[&str]]); 5] = [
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

/// The data folder of a stopped node, and the contents that it must have.
struct StoppedNode {
    description: &'static str,
    store: Store,
    dir: PathBuf,
    expected_contents: Expected,
}

pub(crate) fn test_file_damage(
    report: &mut Report,
    mut random: Random,
    store: Store,
) -> Result<()> {
    let rounds = report.round_count(500, 60);
    let mut stopped = Vec::new();
    for (name, runs) in FOLDER_RECIPES {
        // The largest folder takes too long to prepare for a `--quick` run.
        if report.is_quick && name == FOLDER_RECIPES[4].0 {
            continue;
        }
        let store = match stopped.len() % 2 {
            0 => store,
            _ => store.with_segment_bytes(128 << 10),
        };
        stopped.push(prepare(report, &mut random, store, name, runs)?);
    }

    let mut whole = 0;
    let mut refused = 0;
    for round in 1..=rounds {
        let at = random.below(stopped.len() as u64 * 8);
        // The last folder is the largest, so it is chosen less often.
        let which = if at < 4 {
            stopped.len() - 1
        } else {
            at as usize % (stopped.len() - 1)
        };

        match damage_random_file(report, &mut random, &stopped[which])? {
            Finding::Intact { .. } => whole += 1,
            Finding::Refused(_) => refused += 1,
            Finding::Faulty(..) => {}
        }
        if round % 50 == 0 || round == rounds {
            report.print_progress(&format!(
                "{round} of {rounds}: {whole} intact, {refused} refused"
            ));
        }
    }
    report
        .metrics
        .add_exactly("damages_judged_right", whole + refused, "count", rounds);

    if store.has_segments() {
        damage_each_byte(report, &mut random, store.with_segment_bytes(2048))?;
    }
    Ok(())
}

/// Deletes each segment of a small log, and flips a bit in each of its bytes.
fn damage_each_byte(report: &mut Report, random: &mut Random, store: Store) -> Result<()> {
    let run = ["--steps=12", "--batch=1", "--snapshot-every=0", "--killed"];
    let mut stopped = prepare(report, random, store, "a small log", &[&run])?;
    // The steps are random, and sometimes write too little for a first, a middle and a last segment.
    for _ in 0..20 {
        if store.log_files(&stopped.dir)?.len() >= 3 {
            break;
        }
        fs::remove_dir_all(&stopped.dir)?;
        stopped = prepare(report, random, store, "a small log", &[&run])?;
    }

    let segments = store.log_files(&stopped.dir)?;
    let dir = report.dir().join("damaged");
    let mut tried = 0;
    let mut right = 0;
    for original in &segments {
        let file = dir.join(original.strip_prefix(&stopped.dir)?);
        let bytes = fs::read(original)?;
        let flips = random.sample_evenly(bytes.len() as u64, report.full_or_quick(4096, 50));
        for at in flips
            .into_iter()
            .map(|at| Some(at as usize - 1))
            .chain([None])
        {
            create_empty_folder(&dir)?;
            copy_folder_linking_tables(&stopped.dir, &dir)?;
            let (how, reason) = if let Some(at) = at {
                let mut bytes = bytes.clone();
                bytes[at] ^= 1 << random.below(8);
                fs::write(&file, bytes)?;
                (format!("a bit of byte {at} flipped"), " at byte ")
            } else {
                fs::remove_file(&file)?;
                ("removed".to_owned(), " is missing")
            };

            // Open the store in this process, because starting a process for each damaged byte would take too long.
            let verdict = match check_damaged_folder(&stopped, &file, &dir, || {
                Ok(open_and_read(store, &dir, 1))
            })? {
                Finding::Refused(why)
                    if !why.contains(reason) || !why.contains(&*file.to_string_lossy()) =>
                {
                    Finding::Faulty(Fault::UnhelpfulRefusal, why)
                }
                verdict => verdict,
            };
            tried += 1;
            right += u64::from(record_if_faulty(
                report,
                &verdict,
                &format!("{}: {how}", file.display()),
                &dir,
            ));
        }
    }

    let figures = &mut report.metrics;
    figures.add_at_least("small_log_segments", segments.len(), "count", 3);
    figures.add_exactly("small_log_damages", right, "count", tried);
    Ok(())
}

/// Calls `open` on `dir`, a copy of a stopped node's folder in which `file` is damaged, and classifies the result as
/// intact, refused or faulty.
fn check_damaged_folder(
    stopped: &StoppedNode,
    file: &Path,
    dir: &Path,
    open: impl Fn() -> Result<OpenResult>,
) -> Result<Finding> {
    let before = file_checksums(dir)?;
    // Damage inside a snapshot is detected only after the folder has been opened.
    let has_started = file.starts_with(dir.join("snapshots"));

    Ok(match evaluate(open()?, &stopped.expected_contents, dir) {
        Finding::Refused(why)
            if why.contains("Corruption") && offline::verify(dir)?.problems.is_empty() =>
        {
            // Only compacted entries are damaged, but RocksDB had to rewrite their file. A repair must lose nothing.
            let copy = dir.with_extension("repaired");
            create_empty_folder(&copy)?;
            let missing = offline::repair(dir, &copy, &[])?.missing;
            if !missing.is_empty() {
                let why = format!("the repair lacks {}", missing.join(", and "));
                return Ok(Finding::Faulty(Fault::WronglyRefused, why));
            }

            match evaluate(
                inspect(stopped.store, &copy, 1)?,
                &stopped.expected_contents,
                &copy,
            ) {
                Finding::Refused(why) => Finding::Faulty(Fault::WronglyRefused, why),
                verdict => verdict,
            }
        }
        Finding::Refused(why) if !has_started && file_checksums(dir)? != before => Finding::Faulty(
            Fault::WrongContents,
            format!("the folder was changed: {why}"),
        ),
        verdict => verdict,
    })
}

fn prepare(
    report: &Report,
    random: &mut Random,
    store: Store,
    name: &'static str,
    runs: &[&[&str]],
) -> Result<StoppedNode> {
    let dir = report.dir().join(name.replace([' ', ','], "-"));
    let mut expected_contents = Expected::default();
    for run in runs {
        expected_contents = Writer::complete(store, &dir, expected_contents, random, run)?;
    }

    let files = list_files(&dir)?;
    let bytes: u64 = files
        .iter()
        .flat_map(fs::metadata)
        .map(|file| file.len())
        .sum();
    report.print_progress(&format!(
        "{name}: {} files, {} KiB, the log from {} to {}, a snapshot through {:?}",
        files.len(),
        bytes >> 10,
        expected_contents.acked.start.1 + 1,
        expected_contents.acked.last_index(),
        expected_contents.acked.snapshot
    ));

    Ok(StoppedNode {
        description: name,
        store,
        dir,
        expected_contents,
    })
}

fn damage_random_file(
    report: &mut Report,
    random: &mut Random,
    stopped: &StoppedNode,
) -> Result<Finding> {
    let dir = report.dir().join("damaged");
    copy_folder_linking_tables(&stopped.dir, &dir)?;
    let (file, how) = loop {
        let mut files = list_files(&dir)?;
        let file = files.swap_remove(random.below(files.len() as u64) as usize);
        if let Some(how) = damage_file(&file, random)? {
            break (file, how);
        }
    };
    let name = file.strip_prefix(&dir)?.display();
    let what = format!("{}: {name}: {how}", stopped.description);
    let verdict = check_damaged_folder(stopped, &file, &dir, || inspect(stopped.store, &dir, 1))?;
    record_if_faulty(report, &verdict, &what, &dir);
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    Ok(verdict)
}
