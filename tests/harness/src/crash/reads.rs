//! Makes the k-th read fail with EIO while a folder is being opened, for each k.
//!
//! Opening must either fail with that error or find all data. The store must not mistake the error for corruption or
//! for the end of the log. The next attempt to open the folder must find all data.

use std::fs;

use anyhow::Result;
use test_support::copy_folder_linking_tables;

use super::check::{OpenResult, inspect, run_and_parse_json};
use super::check_open;
use super::corruption::list_files;
use super::store::Store;
use super::strace::{strace_command_line, unavailable_reason};
use super::watch::{Expected, Writer};
use crate::random::Random;
use crate::report::{Report, create_empty_folder};

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    if let Some(missing) = unavailable_reason() {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    let store = store.with_segment_bytes(64 << 10);
    let [stopped, dir, mark, trace] =
        ["stopped", "node", "mark", "trace"].map(|name| report.dir().join(name));
    let steps = ["--steps=30", "--snapshot-every=20"];
    let expected = Writer::complete(store, &stopped, Expected::default(), &mut random, &steps)?;
    let aside = format!("--mark-aside={}", mark.display());
    let steps = ["--steps=20", "--snapshot-every=0", "--killed", &aside];
    let expected = Writer::complete(store, &stopped, expected, &mut random, &steps)?;
    // Restore the older durability mark file, as a power loss could. The store then cannot use that file to detect that
    // the last write is missing.
    fs::rename(&mark, stopped.join("mark"))?;

    let mut failed = 0;
    let mut right = 0;
    for call in ["read", "pread64", "getdents64"] {
        // Opens a fresh copy of the folder while call number `call_number` fails. Returns the result and the trace.
        let start = |call_number: u64| -> Result<(OpenResult, String)> {
            create_empty_folder(&dir)?;
            copy_folder_linking_tables(&stopped, &dir)?;
            let mut paths = list_files(&dir)?;
            paths.extend([dir.clone(), dir.join("db"), dir.join("snapshots")]);
            let strace = strace_command_line(
                &trace,
                call,
                &format!("error=EIO:when={call_number}"),
                &paths,
            );
            let found = run_and_parse_json(store.command(&strace, "check", &dir)?)?;
            Ok((
                found.unwrap_or_else(OpenResult::Died),
                fs::read_to_string(&trace)?,
            ))
        };
        let calls = start(u16::MAX.into())?
            .1
            .matches(&format!(" {call}("))
            .count();
        for call_number in random.sample_evenly(calls as u64, report.round_count(100, 2)) {
            let (found, trace) = start(call_number)?;
            // strace counts calls per thread, so it is possible that no thread reached this call number and no read
            // failed.
            let Some(line) = trace.lines().find(|line| line.contains("(INJECTED)")) else {
                continue;
            };
            let what = format!("{call} {call_number}: {line}");
            let mut expected = expected.clone();
            let is_reported = matches!(&found, OpenResult::Refused(why) | OpenResult::Unreadable(why)
                if why.contains("Input/output error") && !why.contains("damaged"));
            let is_right = (is_reported || check_open(report, found, &mut expected, &dir, &what))
                && check_open(report, inspect(store, &dir, 1)?, &mut expected, &dir, &what);
            failed += 1;
            right += u64::from(is_right);
        }
    }
    let figures = &mut report.metrics;
    figures.add_exactly("failed_reads", right, "count", failed.max(1));
    Ok(())
}
