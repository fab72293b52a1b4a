//! `raftctl log verify` and `raftctl backup` beside a writer at full speed, which truncates and compacts its log.
//!
//! Neither may report damage. A backup must contain a state that the folder had while the command ran.

use anyhow::{Context as _, Result};
use processes::wait_for;

use super::PATIENCE;
use super::check::{Found, look};
use super::store::Store;
use super::watch::{Known, Writer};
use crate::random::Random;
use crate::report::{Report, empty};

/// The number of rounds beside each writer.
const ROUNDS_EACH: u64 = 25;

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    let rounds = report.rounds(200, if store.has_segments() { 10 } else { 2 });
    let (dir, copy) = (report.dir().join("node"), report.dir().join("backup"));
    let mut right = 0;
    for first in (0..rounds).step_by(ROUNDS_EACH as usize) {
        empty(&dir)?;
        let store = store.small(16 << 10 << (2 * random.below(3)));
        let every = ["--snapshot-every=100"];
        let mut writer = Writer::start(store, &dir, Known::default(), random.number(), &every)?;
        let started = wait_for(PATIENCE, || (writer.known().acks > 0).then_some(()));
        started.context("the writer acknowledges nothing")?;
        for round in first + 1..=rounds.min(first + ROUNDS_EACH) {
            let verify = store.raftctl(&["log", "verify"], &[&dir])?;
            empty(&copy)?;
            let before = writer.known().clone();
            let backup = store.raftctl(&["backup"], &[&dir, &copy])?;
            let mut states = writer.announced();
            states.extend(before.pending.into_iter().chain([before.acked]));
            if let Some(failed) = [verify, backup].iter().find(|run| !run.status.success()) {
                let words = format!("round {round}: {failed:?}");
                report.fault_of("wrong_refusals", &words, None);
                continue;
            }
            match look(store, &copy, 1)? {
                Found::Opened { held, .. } if states.contains(&held) => right += 1,
                found => {
                    let words = format!("round {round}: {found:?}, from {:?}", states.last());
                    report.fault_of("lost_acks", &words, Some(&copy));
                }
            }
        }
        writer.kill();
        let ended = writer.end(PATIENCE)?;
        if ended.status.code().is_some() {
            let words = format!("the writer exited early: {}", ended.words);
            report.fault_of("other_faults", &words, Some(&dir));
        }
        report.say(&format!(
            "{right} of {rounds} backups are complete; {} steps beside the last ones",
            ended.known.acks
        ));
    }
    let figures = &mut report.figures;
    figures.exactly("live_backups", right, "count", rounds);
    Ok(())
}
