//! Kills a process that writes to a store with SIGKILL at a random time: while it creates or opens its folder, or in
//! the middle of a write.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use test_support::wait_for;

use super::check::inspect;
use super::store::Store;
use super::watch::{Expected, Writer};
use super::{TIMEOUT, check_no_mismatch, check_open};
use crate::random::Random;
use crate::report::Report;

/// After this many runs, the next writer starts with an empty folder.
const RUNS_PER_FOLDER: u64 = 10;

pub(crate) fn run(report: &mut Report, mut random: Random, mut store: Store) -> Result<()> {
    let rounds = report.round_count(200, 15);
    let mut opened = 0;
    let mut acks = 0;
    let mut within_writes = 0;
    let mut expected = Expected::default();
    let mut dir = report.dir();

    for round in 1..=rounds {
        if round % RUNS_PER_FOLDER == 1 {
            dir = report.dir().join(format!("{round}"));
            expected = Expected::default();
        }
        store = store.with_random_segment_size(&mut random);
        let before = expected.acks;
        let mut writer = Writer::start(store, &dir, expected.clone(), random.next_u64(), &[])?;

        // Some kills are timed to hit while the folder is being opened, which takes tens of milliseconds. The others
        // first wait for an acknowledgement, because opening takes much longer on a busy machine.
        let mut within_ms = 80;
        if random.below(4) != 0 {
            wait_for(TIMEOUT, || {
                (writer.expected().acks > before || writer.has_exited()).then_some(())
            });
            within_ms = 300;
        }
        thread::sleep(Duration::from_micros(random.below(within_ms * 1000)));
        writer.kill();

        let ended = writer.wait_for_exit(TIMEOUT)?;
        expected = ended.expected;
        let what = format!("round {round}");
        if ended.status.code().is_some() {
            let message = format!("{what}: exited early, {}: {}", ended.status, ended.stderr);
            report.record_fault_of_kind("other_faults", &message, Some(&dir));
        }
        within_writes += u64::from(expected.pending.is_some());
        acks += expected.acks - before;

        check_no_mismatch(report, &mut expected, &what);
        if check_open(report, inspect(store, &dir, 1)?, &mut expected, &dir, &what) {
            opened += 1;
        } else {
            dir = report.dir().join(format!("{round}-next"));
            expected = Expected::default();
        }

        if round % 10 == 0 || round == rounds {
            report.print_progress(&format!(
                "{round} of {rounds}: {within_writes} during a write, {opened} opened; {acks} steps acknowledged, the log ends at {}",
                expected.acked.last_index()
            ));
        }
    }

    report
        .metrics
        .add_exactly("opened_after_kill", opened, "count", rounds);
    Ok(())
}
