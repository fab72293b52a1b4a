//! Compares the CPU time of two idle nodes with a large log: one node checks its log for damage at the default rate,
//! and the other node does not check.
//!
//! The measurement lies within one pass, so it leaves out the pause between passes. The log is then compacted in the
//! middle of the pass, and no deleted file may stay open.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::{count_open_deleted_files, flip, read_metrics};
use crate::replicas::client::propose;
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;
use crate::replicas::protocol::{ProposalKey, Request};
use crate::replicas::slot::Slot;
use crate::report::Report;

const LOG_BYTES: usize = 48 << 20;
const COMMAND_BYTES: usize = 16 << 10;
const MEASURED_TIME: Duration = Duration::from_secs(14);
const CHECKED_BYTES: [&str; 1] = ["raft_checked_bytes_total"];
/// The unit of the times in `/proc/PID/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

pub(super) fn run(report: &mut Report) -> Result<()> {
    let args = ["--store", "segments", "--margin", "0"];
    let replicas = Replicas::new(&report.dir().join("nodes"), &args)?;
    let unchecked = replicas.add(&["--lead"])?;
    let checked = replicas.add(&["--lead"])?;
    let note = Command::Note("x".repeat(COMMAND_BYTES));
    for (slot, more) in [
        (&unchecked, &["--check-bytes-per-second", "0"][..]),
        (&checked, &[]),
    ] {
        replicas.start(slot, more)?;
        replicas.wait_running(slot)?;
        for _ in 0..LOG_BYTES / COMMAND_BYTES {
            propose(&slot.link, &note, ProposalKey::Node, WAIT_TIMEOUT)?;
        }
    }
    let bytes_before = replicas.wait_until("the check to begin", || {
        let [bytes] = read_metrics(&checked, CHECKED_BYTES).ok()?;
        (bytes > 0).then_some(bytes)
    })?;

    let difference = || anyhow::Ok(cpu_seconds(&checked)? - cpu_seconds(&unchecked)?);
    let started = Instant::now();
    let before = difference()?;
    thread::sleep(MEASURED_TIME);
    let percent = 100.0 * (difference()? - before) / started.elapsed().as_secs_f64();
    let [bytes] = read_metrics(&checked, CHECKED_BYTES)?;

    replicas.retry_request(&checked, &Request::Snapshot)?;
    replicas.wait_until("the deletion of all older segments", || {
        let frames = flip::needed_frames(&checked.data_dir, u64::MAX).ok()?;
        (frames.len() == 1).then_some(())
    })?;
    let open_count = count_open_deleted_files(&checked)?;
    let figures = &mut report.metrics;
    figures.add_at_least("check_read", (bytes - bytes_before) >> 20, "MiB", 20);
    figures.add_at_most("check_cpu", percent, "%", 2.0);
    figures.add_exactly("open_deleted_files", open_count, "count", 0);
    Ok(())
}

/// The user and system time that a node has used.
fn cpu_seconds(slot: &Slot) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", slot.pid()?))?;
    let (_, fields) = stat.rsplit_once(") ").context("no process name")?;
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}
