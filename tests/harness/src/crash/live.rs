//! Runs `raftctl log verify` and `raftctl backup` while a writer appends, truncates and compacts at full speed.
//!
//! Neither command may report damage. A backup must contain a state that the folder had while the command ran.

use anyhow::{Context as _, Result};
use test_support::wait_for;

use super::TIMEOUT;
use super::check::{OpenResult, inspect};
use super::store::Store;
use super::watch::{Expected, Writer};
use crate::random::Random;
use crate::report::{Report, create_empty_folder};

/// The number of backups that are taken while one writer runs.
const ROUNDS_PER_WRITER: u64 = 25;

pub(crate) fn test_live_backups(
    report: &mut Report,
    mut random: Random,
    store: Store,
) -> Result<()> {
    let rounds = report.round_count(200, if store.has_segments() { 10 } else { 2 });
    let dir = report.dir().join("node");
    let copy = report.dir().join("backup");

    let mut right = 0;
    for first in (0..rounds).step_by(ROUNDS_PER_WRITER as usize) {
        create_empty_folder(&dir)?;
        let store = store.with_segment_bytes(16 << 10 << (2 * random.below(3)));
        let every = ["--snapshot-every=100"];
        let mut writer =
            Writer::start(store, &dir, Expected::default(), random.next_u64(), &every)?;
        let started = wait_for(TIMEOUT, || (writer.expected().acks > 0).then_some(()));
        started.context("the writer acknowledges nothing")?;

        for round in first + 1..=rounds.min(first + ROUNDS_PER_WRITER) {
            let verify = store.run_raftctl(&["log", "verify"], &[&dir])?;
            create_empty_folder(&copy)?;
            let before = writer.expected().clone();
            let backup = store.run_raftctl(&["backup"], &[&dir, &copy])?;
            let mut states = writer.read_announced_states();
            states.extend(before.pending.into_iter().chain([before.acked]));

            if let Some(failed) = [verify, backup].iter().find(|run| !run.status.success()) {
                let message = format!("round {round}: {failed:?}");
                report.record_fault_of_kind("wrong_refusals", &message, None);
                continue;
            }
            match inspect(store, &copy, 1)? {
                OpenResult::Opened { state, .. } if states.contains(&state) => right += 1,
                found => {
                    let message = format!("round {round}: {found:?}, from {:?}", states.last());
                    report.record_fault_of_kind("lost_acks", &message, Some(&copy));
                }
            }
        }

        writer.kill();
        let ended = writer.wait_for_exit(TIMEOUT)?;
        if ended.status.code().is_some() {
            let message = format!("the writer exited early: {}", ended.stderr);
            report.record_fault_of_kind("other_faults", &message, Some(&dir));
        }
        report.print_progress(&format!(
            "{right} of {rounds} backups are complete; {} steps beside the last ones",
            ended.expected.acks
        ));
    }

    let figures = &mut report.metrics;
    figures.add_exactly("live_backups", right, "count", rounds);
    Ok(())
}
