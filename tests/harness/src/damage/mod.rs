//! Damages the files of nodes, which must repair them without losing an acknowledged command.
//!
//! - [`healing`]: bits are flipped while the nodes run under load.
//! - [`repair`]: all nodes are stopped and damaged, and then repaired from each other.
//! - [`cost`]: the CPU time and the open files of the background check.
//! - [`flip`]: finds the bytes that a node needs, and changes one bit.

mod cost;
mod flip;
mod healing;
mod repair;

use std::fs;

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum;
use raft_storage::offline;

use crate::replicas::slot::Slot;
use crate::report::{self, RunOptions};

/// A test scenario of `harness damage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Flips bits in the segments and snapshots of running nodes.
    Segments,
    /// Flips bits in the segments and checkpoints of running nodes whose state is in SQLite.
    Sqlite,
    /// Flips bits in the snapshots of running nodes whose log is in RocksDB.
    Rocksdb,
    /// Damages three stopped nodes, and repairs each from the other two.
    Repair,
    /// Measures the background check. It is not part of the short form.
    Cost,
}

pub(crate) fn run_damage_tests(part: Option<Scenario>, options: RunOptions) -> Result<bool> {
    report::run("damage", options, |report| {
        let mut parts = part.map_or(Scenario::value_variants().to_vec(), |part| vec![part]);
        if report.is_quick && part.is_none() {
            parts.retain(|part| *part != Scenario::Cost);
        }
        report.run_scenarios(&parts, |part, report, random| match part {
            Scenario::Segments => healing::run(report, random, &healing::SEGMENTS),
            Scenario::Sqlite => healing::run(report, random, &healing::SQLITE),
            Scenario::Rocksdb => healing::run(report, random, &healing::ROCKSDB),
            Scenario::Repair => repair::run(report, random),
            Scenario::Cost => cost::run(report),
        })
    })
}

/// Returns the values of the metrics `names`. Fails if the node has exited or failed.
fn read_metrics<const N: usize>(slot: &Slot, names: [&str; N]) -> Result<[u64; N]> {
    if let Some(status) = slot.poll_exit() {
        bail!("{slot} exited with {status}:\n{}", slot.log_tail());
    }
    if let Some(failure) = slot.status()?.failure {
        bail!("{slot} failed: {failure}\n{}", slot.log_tail());
    }
    let metrics = slot.link.metrics()?;
    let mut values = [0; N];
    for (value, name) in values.iter_mut().zip(names) {
        let found = metrics.get(name);
        *value = *found.with_context(|| format!("{slot} has no metric {name}"))?;
    }
    Ok(values)
}

/// Fails if the folder of a node has a problem.
fn verify(slot: &Slot) -> Result<()> {
    let problems = offline::verify(&slot.data_dir)?.problems;
    ensure!(problems.is_empty(), "{slot} is damaged: {problems:?}");
    Ok(())
}

/// Counts the deleted segments and snapshots that a node keeps open.
fn count_open_deleted_files(slot: &Slot) -> Result<usize> {
    let open = fs::read_dir(format!("/proc/{}/fd", slot.pid()?))?.flatten();
    let paths = open.filter_map(|file| fs::read_link(file.path()).ok());
    let endings = ["segment (deleted)", "spare (deleted)", "snap (deleted)"];
    let deleted = paths.filter(|path| {
        endings
            .iter()
            .any(|end| path.extension() == Some(end.as_ref()))
    });
    Ok(deleted.count())
}
