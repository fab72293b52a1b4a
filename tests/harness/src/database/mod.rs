//! Tests clusters whose state is in SQLite or RocksDB, through raft-actor-sqlite and `raft_actor::rocks`.
//!
//! - [`faults`]: nodes are killed and lose power, also while they restore a snapshot.
//! - [`migrations`]: the migrations and plain SQL that these faults interrupt, with SQLite.
//! - [`read_only`]: SQLite needs no folder other than the data folder.
//! - [`full_disk`]: a full disk stops one node, even if the command ignores SQLite's error.
//! - [`service`]: a service with default settings on a small disk, and `raftctl sql` while the leader is killed.
//! - [`transfer`]: a node without data receives a full snapshot, whose transfer is interrupted.
//! - [`edited`]: a row that was edited on one node is found, and the untouched data survives.
//! - [`conversion`]: SQLite's pages get checksums, with a fault at each step, and under load.
//! - [`tables`]: compares the application's tables at the end of each scenario.

pub(crate) mod conversion;
mod edited;
mod faults;
mod full_disk;
mod migrations;
mod read_only;
mod service;
pub(crate) mod tables;
mod transfer;

use anyhow::{Result, bail};
use clap::ValueEnum;

use crate::crash::mounts;
use crate::replicas::cluster::Replicas;
use crate::replicas::program::Database;
use crate::replicas::slot::Slot;
use crate::report::{self, RunOptions};

/// The log lines that the scenarios count.
const TOOK_CHECKPOINT: &str = "took a checkpoint in";
const TOOK_FULL_SNAPSHOT: &str = "took a snapshot in";
const RESTORED: &str = "restored a snapshot in";

/// A test scenario of `harness database`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Kills and power losses under load.
    Faults,
    /// A node whose folder was deleted rejoins under load.
    Emptied,
    /// A new node joins an idle cluster.
    Late,
    /// Only SQLite: the nodes have a read-only root and no /tmp.
    ReadOnly,
    /// Only SQLite: a command ignores that one node's disk is full.
    FullDisk,
    /// Only SQLite: a row is edited on one of three or five nodes.
    Edited,
    /// Only SQLite: the log fits a disk of 150 MiB.
    SmallDisk,
    /// Only SQLite: the leader is killed during `raftctl sql --write`.
    Sql,
    /// Only SQLite: the conversion to checksums is interrupted at each step, and runs under load.
    Conversion,
}

pub(crate) fn run_database_tests(
    part: Option<Scenario>,
    database: Option<Database>,
    ignore_sync: bool,
    options: RunOptions,
) -> Result<bool> {
    let parts = part.map_or(Scenario::value_variants().to_vec(), |part| vec![part]);
    let databases = database.map_or(Database::value_variants().to_vec(), |one| vec![one]);

    let mut passed = true;
    for database in databases {
        let mut parts = parts.clone();
        if database != Database::Sqlite {
            parts.retain(|part| {
                matches!(part, Scenario::Faults | Scenario::Emptied | Scenario::Late)
            });
        }
        if parts.is_empty() {
            println!("SKIPPED: this part does not exist for {}", database.name());
            continue;
        }

        let name = format!("database_{}", database.name());
        passed &= report::run(&name, options, |report| {
            let _sweeper = mounts::start_unmounter(&report.dir())?;
            let mut parts = parts.clone();
            if report.is_quick && part.is_none() {
                // The short form has time for only one transfer with each database.
                let omitted = match database {
                    Database::Sqlite => Scenario::Late,
                    Database::Rocksdb => Scenario::Emptied,
                };
                parts.retain(|part| *part != omitted);
            }

            report.run_scenarios(&parts, |part, report, random| match part {
                Scenario::Faults => faults::run(report, random, database, ignore_sync),
                Scenario::Emptied | Scenario::Late => transfer::run(report, database, *part),
                Scenario::Edited => edited::run(report, random),
                Scenario::Conversion => conversion::run(report, random),
                Scenario::ReadOnly => read_only::run(report),
                Scenario::FullDisk => full_disk::run(report),
                Scenario::SmallDisk => service::run_small_disk(report),
                Scenario::Sql => service::run_killed_leader(report),
            })
        })?;
    }
    Ok(passed)
}

/// Counts the lines that contain `text` in the log of all runs of a replica.
fn count_in_log(slot: &Slot, text: &str) -> u64 {
    slot.read_log().matches(text).count() as u64
}

/// Waits until the log of every running node has compacted the entry at `index`. Only a full snapshot can then replace
/// that entry.
pub(crate) fn wait_compacted(replicas: &Replicas, index: u64) -> Result<()> {
    replicas.wait_until(&format!("the compaction of entry {index}"), || {
        let starts = replicas.running().into_iter().map(|slot| {
            let metrics = slot.link.metrics().ok()?;
            metrics.get("raft_log_start_index").copied()
        });
        starts.min()?.filter(|start| *start >= index).map(drop)
    })
}

/// Waits until the node in `slot` has applied the entry at `index`. Fails at once if the node exits or fails.
fn wait_applied(replicas: &Replicas, slot: &Slot, index: u64) -> Result<()> {
    replicas.wait_until(&format!("{slot} to apply entry {index}"), || {
        has_applied(slot, index)
            .map(|has| has.then_some(()))
            .transpose()
    })?
}

/// Returns whether the node in `slot` has applied the entry at `index`, or an error if it has exited or failed.
fn has_applied(slot: &Slot, index: u64) -> Result<bool> {
    if let Some(status) = slot.poll_exit() {
        bail!("{slot} exited with {status}:\n{}", slot.log_tail());
    }
    let Ok(status) = slot.link.status() else {
        return Ok(false);
    };
    match status.failure {
        Some(failure) => bail!("{slot} failed: {failure}\n{}", slot.log_tail()),
        None => Ok(status.is_running && status.applied >= index),
    }
}
