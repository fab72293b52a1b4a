//! kill -9 at any moment: while the folder is being created or opened, or between any two calls of a write.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use processes::wait_for;

use super::check::look;
use super::store::Store;
use super::watch::{Known, Writer};
use super::{PATIENCE, consistent, reopens};
use crate::random::Random;
use crate::report::Report;

/// A folder is used so often; then the next begins with an empty one.
const LIVES: u64 = 10;

pub(crate) fn run(report: &mut Report, mut random: Random, mut store: Store) -> Result<()> {
    let rounds = report.rounds(200, 25);
    let (mut killed, mut opened, mut acks, mut within_writes) = (0, 0, 0, 0);
    let mut known = Known::default();
    let mut dir = report.dir();
    for round in 1..=rounds {
        if round % LIVES == 1 {
            dir = report.dir().join(format!("{round}"));
            known = Known::default();
        }
        store = store.varied(&mut random);
        let before = known.acks;
        let mut writer = Writer::start(store, &dir, known.clone(), random.number(), &[])?;
        // The opening takes some tens of milliseconds, and is to be hit too. On a busy machine it takes much longer.
        let mut within_ms = 80;
        if random.below(4) != 0 {
            wait_for(PATIENCE, || {
                (writer.known().acks > before || writer.has_ended()).then_some(())
            });
            within_ms = 300;
        }
        thread::sleep(Duration::from_micros(random.below(within_ms * 1000)));
        writer.kill();
        let ended = writer.end(PATIENCE)?;
        known = ended.known;
        let what = format!("round {round}");
        if ended.status.code().is_some() {
            let words = format!("{what}: exited early, {}: {}", ended.status, ended.words);
            report.fault_of("other_faults", &words, Some(&dir));
        }
        killed += 1;
        within_writes += u64::from(known.pending.is_some());
        acks += known.acks - before;
        consistent(report, &mut known, &what);
        if reopens(report, look(store, &dir, 1)?, &mut known, &dir, &what) {
            opened += 1;
        } else {
            dir = report.dir().join(format!("{round}-next"));
            known = Known::default();
        }
        if round % 10 == 0 || round == rounds {
            report.say(&format!(
                "{round} of {rounds}: {within_writes} during a write, {opened} opened; {acks} steps acknowledged, the log ends at {}",
                known.acked.last()
            ));
        }
    }
    report.figures.exactly("killed", killed, "count", rounds);
    report
        .figures
        .exactly("opened_after_kill", opened, "count", rounds);
    Ok(())
}
