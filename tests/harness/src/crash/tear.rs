//! Truncates or tears the last record of the log at any byte, with and without a durability mark file that records it
//! as synced.
//!
//! A writer is killed after its last step, and its folder is copied twice for each tear. In one copy the mark file
//! covers the last record, so the store must detect the tear and refuse the folder. The other copy has the mark file
//! from just before that step, as if the writer had been killed between writing the two files. In that copy the step
//! was never acknowledged, so the folder must open with all earlier steps.
//!
//! Another test ends the log with a record that has a vote, a truncation and entries of two terms. It then discards
//! each subset of that record's sectors in turn.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use test_support::copy_folder_linking_tables;

use super::check::inspect;
use super::corruption::{TORN_WRITE_KINDS, simulate_torn_write};
use super::record_if_faulty;
use super::store::{LastRecord, Store};
use super::verdict::{Finding, evaluate};
use super::watch::{Expected, Writer};
use crate::random::Random;
use crate::report::Report;

/// The number of torn writes that are simulated on copies of each writer's folder.
const TORN_WRITES_PER_FOLDER: u64 = 10;

const SECTOR_BYTES: usize = 512;

/// The data folder that a killed writer process left behind, and its expected contents.
struct KilledWriterFolder {
    store: Store,
    dir: PathBuf,
    old_mark_file: PathBuf,
    expected: Expected,
    last_record: LastRecord,
}

pub(crate) fn test_torn_writes(
    report: &mut Report,
    mut random: Random,
    store: Store,
) -> Result<()> {
    let rounds = report.round_count(200, 40);
    let mut right = 0;
    let mut refused = 0;
    let mut round = 0;
    while round < rounds {
        let killed = prepare(report, &mut random, store, round)?;
        for _ in 0..TORN_WRITES_PER_FOLDER.min(rounds - round) {
            round += 1;
            let is_marked_durable = random.below(2) == 0;
            let damage_log = |file: &Path| loop {
                let kind = random.below(TORN_WRITE_KINDS.len() as u64) as usize;
                if let Some(how) =
                    simulate_torn_write(file, &killed.last_record.range, kind, &mut random)?
                {
                    return Ok(how);
                }
            };
            if check_torn(report, &killed, is_marked_durable, damage_log)? {
                right += 1;
                refused += u64::from(is_marked_durable);
            }
        }

        fs::remove_dir_all(&killed.dir)?;
        report.print_progress(&format!(
            "{round} of {rounds}: {refused} refused, {} opened, the last record had {} bytes{}",
            right - refused,
            killed.last_record.range.len(),
            if killed.last_record.is_in_reused_file {
                ", over an older log file"
            } else {
                ""
            }
        ));
    }

    report
        .metrics
        .add_exactly("tears_judged_right", right, "count", rounds);
    test_lost_sectors(report, &mut random, store)
}

/// Discards each subset of the last record's sectors. A lost sector reverts to zeros or to part of an older record.
fn test_lost_sectors(report: &mut Report, random: &mut Random, store: Store) -> Result<()> {
    let killed =
        prepare_sector_test_folder(report, random, store, report.full_or_quick(2600, 700))?;
    let range = &killed.last_record.range;
    let sectors = range.start / SECTOR_BYTES..range.end.div_ceil(SECTOR_BYTES);

    let mut tried = 0;
    let mut right = 0;
    for lost in 1..1_u32 << sectors.len() {
        for (is_marked_durable, is_reused) in [(false, lost % 2 == 1), (true, lost % 2 == 0)] {
            // Fill lost sectors with old data only for the segment store. RocksDB would accept a copy of a record from
            // the same file, but a file that it really reuses never contains such a copy.
            let is_reused = is_reused && store.has_segments();
            let damage_log = |file: &Path| {
                let mut bytes = fs::read(file)?;
                for sector in sectors.clone() {
                    if lost >> (sector - sectors.start) & 1 == 0 {
                        continue;
                    }
                    let start = sector * SECTOR_BYTES;
                    let end = (sector + 1) * SECTOR_BYTES;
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
            right += u64::from(check_torn(report, &killed, is_marked_durable, damage_log)?);
        }
    }

    report
        .metrics
        .add_exactly("sector_subsets", right, "count", tried);
    Ok(())
}

/// Prepares a folder whose last record overwrites entries. The record is about `bytes` long, and occupies more than 16
/// bytes of each sector that it touches.
fn prepare_sector_test_folder(
    report: &Report,
    random: &mut Random,
    store: Store,
    bytes: u64,
) -> Result<KilledWriterFolder> {
    let overwrite = format!("--overwrite={bytes}");
    for attempt in 0..50 {
        let dir = report.dir().join(format!("sectors-{attempt}"));
        let steps = ["--steps=8", "--batch=12", "--snapshot-every=0", &overwrite];
        let killed = run_and_kill_writer(store, dir, Expected::default(), random, &steps)?;
        let start = killed.last_record.range.start;
        let end = killed.last_record.range.end;
        // Each further sector doubles the time of the test, and a writer's record can be much longer than requested.
        let is_short = end - start <= report.full_or_quick(12, 6) * SECTOR_BYTES;
        if is_short && start % SECTOR_BYTES < SECTOR_BYTES - 16 && end % SECTOR_BYTES > 16 {
            return Ok(killed);
        }
        fs::remove_dir_all(&killed.dir)?;
    }
    bail!("each writer's last record was too long, or began or ended at the border of a sector")
}

fn prepare(
    report: &Report,
    random: &mut Random,
    store: Store,
    round: u64,
) -> Result<KilledWriterFolder> {
    let dir = report.dir().join(format!("{round}"));
    let mut store = store.with_random_segment_size(random);
    let mut expected = Expected::default();
    // Half of the folders have table files from an earlier run.
    if random.below(2) == 0 {
        expected = Writer::complete(store, &dir, expected, random, &["--steps=20"])?;
    }
    let steps = format!("--steps={}", 1 + random.below(40));
    let batch = ["--batch=3", "--batch=40", "--batch=400"][random.below(3) as usize];
    let mut arguments = vec![&steps, batch];
    // Some writers run until they reuse an old log file.
    if round % (5 * TORN_WRITES_PER_FOLDER) == TORN_WRITES_PER_FOLDER {
        store = store.with_segment_bytes(256 << 10);
        arguments = if store.has_segments() {
            vec!["--steps=203", "--snapshot-every=50"]
        } else {
            vec!["--steps=2200", "--full"]
        };
    }
    run_and_kill_writer(store, dir, expected, random, &arguments)
}

/// Runs a writer process that saves a copy of its durability mark file before its last write, and is killed after that
/// write.
fn run_and_kill_writer(
    store: Store,
    dir: PathBuf,
    expected: Expected,
    random: &mut Random,
    arguments: &[&str],
) -> Result<KilledWriterFolder> {
    let old_mark_file = dir.with_extension("mark");
    let aside = format!("--mark-aside={}", old_mark_file.display());
    let arguments = [arguments, &["--killed", &aside]].concat();
    Ok(KilledWriterFolder {
        expected: Writer::complete(store, &dir, expected, random, &arguments)?,
        last_record: store.last_record(&dir)?,
        store,
        dir,
        old_mark_file,
    })
}

/// Copies the data folder, damages its log with `damage_log`, and returns whether the store handles that correctly.
/// `is_marked_durable` says whether the copy's mark file records the damaged write as synced.
fn check_torn(
    report: &mut Report,
    killed: &KilledWriterFolder,
    is_marked_durable: bool,
    damage_log: impl FnOnce(&Path) -> Result<String>,
) -> Result<bool> {
    let dir = report.dir().join("torn");
    copy_folder_linking_tables(&killed.dir, &dir)?;
    let name = killed.last_record.file.file_name().context("a name")?;
    let how = damage_log(&dir.join("db").join(name))?;

    let mut expected = killed.expected.clone();
    if !is_marked_durable {
        fs::copy(&killed.old_mark_file, dir.join("mark"))?;
        expected.pending = Some(expected.acked.clone());
        expected.acked = killed.expected.previous_acked.clone();
    }

    let what = format!(
        "{how}, the mark {} it",
        if is_marked_durable {
            "claims"
        } else {
            "does not claim"
        }
    );
    let verdict = evaluate(inspect(killed.store, &dir, 1)?, &expected, &dir);
    let right = match &verdict {
        Finding::Refused(why)
            if is_marked_durable && why.contains(killed.store.torn_record_error_text()) =>
        {
            true
        }
        Finding::Intact { .. } if !is_marked_durable => true,
        Finding::Refused(why) => {
            report.record_fault_of_kind("wrong_refusals", &format!("{what}: {why}"), Some(&dir));
            false
        }
        Finding::Intact { .. } => {
            report.record_fault_of_kind("silent_losses", &format!("{what}: {verdict}"), Some(&dir));
            false
        }
        Finding::Faulty(..) => record_if_faulty(report, &verdict, &what, &dir),
    };

    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    Ok(right)
}
