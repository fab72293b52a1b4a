//! Kills three nodes under load, damages a different entry on each, and repairs each folder from the other two.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use raft_storage::offline;

use super::{flip, verify};
use crate::random::Random;
use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::marks::with_exactly_once_load;
use crate::replicas::slot::Slot;
use crate::report::Report;

/// How many entries all nodes apply before each round, and after the last one.
const ENTRIES_PER_ROUND: u64 = 300;

pub(super) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    let folder = report.dir().join("nodes");
    let args = ["--log", "--store", "segments"];
    let replicas = Replicas::with_three_nodes(&folder, &args, Network::Loopback)?;
    replicas.start_all()?;

    let slots = replicas.running();
    let rounds = report.full_or_quick(5, 1);
    let wait_for_entries = || {
        let index = replicas.wait_leader()?.status()?.commit + ENTRIES_PER_ROUND;
        for slot in &slots {
            replicas.wait_status(slot, "to apply entries", |it| it.applied >= index)?;
        }
        anyhow::Ok(index - ENTRIES_PER_ROUND)
    };

    let stats = with_exactly_once_load(&replicas, &mut random, |timeline, random| {
        for _ in 0..rounds {
            let start = wait_for_entries()?;
            timeline.record_outage();
            slots.iter().try_for_each(|slot| slot.kill())?;
            for (quarter, slot) in (1..).zip(&slots) {
                // The entries are far apart, so that each has an intact copy.
                let index = start + quarter * ENTRIES_PER_ROUND / 4 + random.below(20);
                report.print_progress(&damage_entry(slot, index, random)?);
            }

            let copy = |slot: &Slot| slot.data_dir.with_extension("repaired");
            for slot in &slots {
                let others: Vec<_> = slots
                    .iter()
                    .filter(|other| other.number != slot.number)
                    .map(|other| other.data_dir.clone())
                    .collect();
                let repaired = offline::repair(&slot.data_dir, &copy(slot), &others)?;
                ensure!(repaired.missing.is_empty(), "{slot}: {repaired:?}");
            }

            for slot in &slots {
                slot.delete_data_dir()?;
                fs::rename(copy(slot), &slot.data_dir)?;
                verify(slot)?;
            }
            replicas.start_all()?;
        }
        wait_for_entries().map(drop)
    })?;

    let figures = &mut report.metrics;
    figures.add_without_limit("repair_folders", 3 * rounds, "count");
    figures.add_without_limit("repair_commands", stats.proposed_count, "count");
    figures.add_exactly("repair_lost", stats.lost_count, "count", 0);
    figures.add_exactly("repair_twice", stats.twice, "count", 0);
    Ok(())
}

/// Flips a bit in the stored entries that include the entry at `index`, and describes the flip.
fn damage_entry(slot: &Slot, index: u64, random: &mut Random) -> Result<String> {
    let run = flip::needed_frames(&slot.data_dir, 0)?
        .into_iter()
        .filter_map(|frame| Some((frame.entries?, frame.region.file)))
        .rfind(|((first, _), _)| *first <= index);
    let ((first, bytes), file) = run.with_context(|| format!("{slot} has no entry {index}"))?;
    let place = flip::Region { file, bytes }.flip_bit(random)?;
    Ok(format!("{slot}, entry {first}, {place}"))
}
