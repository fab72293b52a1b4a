//! Truncates the log's last record at any byte or tears it, both when the mark covers the record and when it does not.
//!
//! A writer is killed after its last step, and its folder is copied twice for each tear. In one copy the mark covers
//! the last record, so the tear must be detected and the folder refused for that reason. The other copy has the mark
//! from just before that step, as if the writer had been killed between writing the two files. There the step was never
//! acknowledged, and the folder must open with everything before it.
//!
//! One more last record has a vote, a truncation and entries of two terms. Each subset of its sectors is lost in turn.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

use super::check::inspect;
use super::harm::{TEARS, copy, tear};
use super::record_verdict;
use super::store::{LastRecord, Store};
use super::verdict::{Verdict, evaluate};
use super::watch::{Expected, Writer};
use crate::random::Random;
use crate::report::Report;

/// The number of tears that are tried on each writer's folder.
const TEARS_PER_WRITER: u64 = 10;

const SECTOR: usize = 512;

/// A killed writer's folder.
struct KilledWriter {
    store: Store,
    dir: PathBuf,
    mark_before: PathBuf,
    expected: Expected,
    record: LastRecord,
}

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    let rounds = report.rounds(200, 40);
    let (mut right, mut refused, mut round) = (0, 0, 0);
    while round < rounds {
        let killed = prepare(report, &mut random, store, round)?;
        for _ in 0..TEARS_PER_WRITER.min(rounds - round) {
            round += 1;
            let claimed = random.below(2) == 0;
            let harm = |file: &Path| loop {
                let kind = random.below(TEARS.len() as u64) as usize;
                if let Some(how) = tear(file, &killed.record.range, kind, &mut random)? {
                    return Ok(how);
                }
            };
            if check_tear(report, &killed, claimed, harm)? {
                right += 1;
                refused += u64::from(claimed);
            }
        }
        fs::remove_dir_all(&killed.dir)?;
        report.print(&format!(
            "{round} of {rounds}: {refused} refused, {} opened, the last record had {} bytes{}",
            right - refused,
            killed.record.range.len(),
            if killed.record.is_in_reused_file {
                ", over an older log file"
            } else {
                ""
            }
        ));
    }
    report
        .figures
        .exactly("tears_judged_right", right, "count", rounds);
    lose_sector_subsets(report, &mut random, store)
}

/// Loses each subset of the sectors of a last record. A lost sector reverts to zeros or to part of an older record.
fn lose_sector_subsets(report: &mut Report, random: &mut Random, store: Store) -> Result<()> {
    let killed = prepare_sectors(report, random, store, report.form(2600, 700))?;
    let range = &killed.record.range;
    let sectors = range.start / SECTOR..range.end.div_ceil(SECTOR);
    let (mut tried, mut right) = (0, 0);
    for lost in 1..1_u32 << sectors.len() {
        for (claimed, is_reused) in [(false, lost % 2 == 1), (true, lost % 2 == 0)] {
            // In RocksDB's log, a copy of a record of the same file is valid anywhere. No reused file contains one.
            let is_reused = is_reused && store.has_segments();
            let harm = |file: &Path| {
                let mut bytes = fs::read(file)?;
                for sector in sectors.clone() {
                    if lost >> (sector - sectors.start) & 1 == 0 {
                        continue;
                    }
                    let (start, end) = (sector * SECTOR, (sector + 1) * SECTOR);
                    for at in range.start.max(start)..range.end.min(end) {
                        bytes[at] = if is_reused {
                            bytes[at - range.start]
                        } else {
                            0
                        };
                    }
                }
                fs::write(file, bytes)?;
                Ok(format!(
                    "sectors {lost:b} of {range:?} lost, reused: {is_reused}"
                ))
            };
            tried += 1;
            right += u64::from(check_tear(report, &killed, claimed, harm)?);
        }
    }
    report
        .figures
        .exactly("sector_subsets", right, "count", tried);
    Ok(())
}

/// Prepares a folder whose last record overwrites entries, has about `bytes`, and has over 16 bytes in each sector.
fn prepare_sectors(
    report: &Report,
    random: &mut Random,
    store: Store,
    bytes: u64,
) -> Result<KilledWriter> {
    let overwrite = format!("--overwrite={bytes}");
    for attempt in 0..50 {
        let dir = report.dir().join(format!("sectors-{attempt}"));
        let steps = ["--steps=8", "--batch=12", "--snapshot-every=0", &overwrite];
        let killed = kill(store, dir, Expected::default(), random, &steps)?;
        let (start, end) = (killed.record.range.start, killed.record.range.end);
        if start % SECTOR < SECTOR - 16 && end % SECTOR > 16 {
            return Ok(killed);
        }
        fs::remove_dir_all(&killed.dir)?;
    }
    bail!("each writer's last record began or ended at the border of a sector")
}

fn prepare(report: &Report, random: &mut Random, store: Store, round: u64) -> Result<KilledWriter> {
    let dir = report.dir().join(format!("{round}"));
    let mut store = store.with_random_segments(random);
    let mut expected = Expected::default();
    // Half of the folders have table files from an earlier run.
    if random.below(2) == 0 {
        expected = Writer::complete(store, &dir, expected, random, &["--steps=20"])?;
    }
    let steps = format!("--steps={}", 1 + random.below(40));
    let batch = ["--batch=3", "--batch=40", "--batch=400"][random.below(3) as usize];
    let mut arguments = vec![&steps, batch];
    // Some writers run until they reuse an old log file.
    if round % (5 * TEARS_PER_WRITER) == TEARS_PER_WRITER {
        store = store.small(256 << 10);
        arguments = match store.has_segments() {
            true => vec!["--steps=203", "--snapshot-every=50"],
            false => vec!["--steps=2200", "--full"],
        };
    }
    kill(store, dir, expected, random, &arguments)
}

/// Runs a writer that saves its mark before its last step, and is killed after it.
fn kill(
    store: Store,
    dir: PathBuf,
    expected: Expected,
    random: &mut Random,
    arguments: &[&str],
) -> Result<KilledWriter> {
    let mark_before = dir.with_extension("mark");
    let aside = format!("--mark-aside={}", mark_before.display());
    let arguments = [arguments, &["--killed", &aside]].concat();
    Ok(KilledWriter {
        expected: Writer::complete(store, &dir, expected, random, &arguments)?,
        record: store.last_record(&dir)?,
        store,
        dir,
        mark_before,
    })
}

/// Opens a copy of the folder after `harm` has torn its log file, and returns whether the result is correct.
/// `claimed` selects the mark that covers the last record.
fn check_tear(
    report: &mut Report,
    killed: &KilledWriter,
    claimed: bool,
    harm: impl FnOnce(&Path) -> Result<String>,
) -> Result<bool> {
    let dir = report.dir().join("torn");
    copy(&killed.dir, &dir)?;
    let name = killed.record.file.file_name().context("a name")?;
    let how = harm(&dir.join("db").join(name))?;
    let mut expected = killed.expected.clone();
    if !claimed {
        fs::copy(&killed.mark_before, dir.join("mark"))?;
        expected.pending = Some(expected.acked.clone());
        expected.acked = killed.expected.before_last.clone();
    }
    let what = format!(
        "{how}, the mark {} it",
        if claimed { "claims" } else { "does not claim" }
    );
    let verdict = evaluate(inspect(killed.store, &dir, 1)?, &expected, &dir);
    let right = match &verdict {
        Verdict::Refused(why) if claimed && why.contains(killed.store.torn_message()) => true,
        Verdict::Intact { .. } if !claimed => true,
        Verdict::Refused(why) => {
            report.fault_of("wrong_refusals", &format!("{what}: {why}"), Some(&dir));
            false
        }
        Verdict::Intact { .. } => {
            report.fault_of("silent_losses", &format!("{what}: {verdict}"), Some(&dir));
            false
        }
        Verdict::Faulty(..) => record_verdict(report, &verdict, &what, &dir),
    };
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    Ok(right)
}
