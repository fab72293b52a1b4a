//! Makes the k-th read fail with EIO while a folder is being opened, for each k.
//!
//! Opening must either fail with that error or find all data. The store must not mistake the error for corruption or
//! for the end of the log. The next attempt to open the folder must find all data.

use std::fs;

use anyhow::Result;

use super::check::{OpenResult, inspect, run_json};
use super::harm::{copy, files};
use super::reopens;
use super::store::Store;
use super::strace::{unavailable_reason, wrapper};
use super::watch::{Expected, Writer};
use crate::random::Random;
use crate::report::{Report, create_empty_folder};

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    if let Some(missing) = unavailable_reason() {
        report.skip(&format!("needs {missing}"));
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
    // Restore the older mark file, as after a power loss. The mark then cannot reveal that the last step is missing.
    fs::rename(&mark, stopped.join("mark"))?;

    let (mut failed, mut right) = (0, 0);
    for call in ["read", "pread64", "getdents64"] {
        // Opens a fresh copy of the folder while call number `call_number` fails. Returns the result and the trace.
        let start = |call_number: u64| -> Result<(OpenResult, String)> {
            create_empty_folder(&dir)?;
            copy(&stopped, &dir)?;
            let mut paths = files(&dir)?;
            paths.extend([dir.clone(), dir.join("db"), dir.join("snapshots")]);
            let strace = wrapper(
                &trace,
                call,
                &format!("error=EIO:when={call_number}"),
                &paths,
            );
            let found = run_json(store.command(&strace, "check", &dir)?)?;
            Ok((
                found.unwrap_or_else(OpenResult::Died),
                fs::read_to_string(&trace)?,
            ))
        };
        let calls = start(u16::MAX.into())?
            .1
            .matches(&format!(" {call}("))
            .count();
        for call_number in random.sample_evenly(calls as u64, report.rounds(100, 2)) {
            let (found, trace) = start(call_number)?;
            // strace counts the calls of each thread separately.
            let Some(line) = trace.lines().find(|line| line.contains("(INJECTED)")) else {
                continue;
            };
            let what = format!("{call} {call_number}: {line}");
            let mut expected = expected.clone();
            let is_reported = matches!(&found, OpenResult::Refused(why)
                if why.contains("Input/output error") && !why.contains("damaged"));
            let is_right = (is_reported || reopens(report, found, &mut expected, &dir, &what))
                && reopens(report, inspect(store, &dir, 1)?, &mut expected, &dir, &what);
            failed += 1;
            right += u64::from(is_right);
        }
    }
    let figures = &mut report.figures;
    figures.add_exactly("failed_reads", right, "count", failed.max(1));
    Ok(())
}
