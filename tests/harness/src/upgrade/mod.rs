//! Clusters that are upgraded from a released version to this one, node by node and under load, and back again.
//!
//! - [`chat`]: three demo-chat nodes. Every acknowledged message is delivered on every node, in one order and once.
//! - [`state`]: three replicas with a state machine, snapshots, client sessions, and nodes that join and leave. If
//!   the release has databases, this is repeated with the state in SQLite and in RocksDB.
//! - [`bank`]: the `bank` of b72b7981, which has its own state machine, moves to raft-actor-sqlite.
//! - [`folder`]: a single node, whose folder is the only copy of its data.
//! - [`converted`]: that folder is converted to segments, and back.
//! - [`left_behind`]: a node that is rolled back to 6500476 after the others have switched versions.
//! - [`rolled_back`]: a voter that is rolled back to fcc1f02 after the switch must not stop the cluster.
//! - [`checkpoint`]: bd4b8758 refuses the folder of a node whose state is in a database.
//! - [`other_fingerprint`]: e5aaa45f stays in service beside a program whose fingerprint differs.
//! - [`query_released_server`]: the current HTTP client sends concurrent queries to the released `documents`.
//!
//! `scripts/released` builds the released programs.

mod bank;
mod chat;
mod checkpoint;
mod converted;
mod folder;
mod left_behind;
mod other_fingerprint;
mod rolled_back;
mod state;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use anyhow::{Context as _, Result, ensure};

use crate::http::queries::compatibility::query_released_server;
use crate::programs;
use crate::releases::Release;
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::program::{Database, EXIT_NOT_STARTED};
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;
use crate::report::{self, Report, RunOptions};

/// The version of the programs that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    /// The programs of the released commit.
    Released,
    /// The programs built from the working tree.
    Current,
}

impl Version {
    fn opposite_version(self) -> Self {
        match self {
            Self::Released => Self::Current,
            Self::Current => Self::Released,
        }
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Released => "released",
            Self::Current => "present",
        })
    }
}

/// The settings that all scenarios of the upgrade test share.
pub(crate) struct Setup {
    /// The path of the current version's demo-chat.
    current_demo_chat: PathBuf,
    /// The folder with the released programs.
    released_programs_dir: PathBuf,
    release: Release,
    /// The folder for the data and logs of all upgrade scenarios.
    dir: PathBuf,
    is_quick: bool,
    seed: u64,
}

impl Setup {
    /// The path of demo-chat for `version`.
    fn demo_chat_path(&self, version: Version) -> PathBuf {
        match version {
            Version::Released => self.released_programs_dir.join("demo-chat"),
            Version::Current => self.current_demo_chat.clone(),
        }
    }

    /// The path of the replica program for `version`, or `None` if that is the harness itself.
    fn replica_path(&self, version: Version) -> Option<PathBuf> {
        (version == Version::Released).then(|| self.released_programs_dir.join("replica"))
    }

    /// Starts the replica of `version` in `slot`, and waits until it is running. The replica does not switch the
    /// cluster's version, so a rollback stays possible.
    fn start(&self, members: &Replicas, slot: &Slot, version: Version) -> Result<()> {
        self.start_with(members, slot, version, &[])
    }

    /// Like [`Self::start`], with further arguments that only the current version receives.
    fn start_with(
        &self,
        members: &Replicas,
        slot: &Slot,
        version: Version,
        current_args: &[&str],
    ) -> Result<()> {
        slot.set_binary(self.replica_path(version));
        match version {
            Version::Released => members.start(slot, &[])?,
            Version::Current => {
                members.start(slot, &[current_args, &["--no-automatic-upgrade"]].concat())?
            }
        }
        members.wait_running(slot).map(drop)
    }

    /// Returns `short` with `--quick`, and `long` otherwise.
    fn full_or_quick<T>(&self, long: T, short: T) -> T {
        if self.is_quick { short } else { long }
    }
}

pub(crate) fn run(released: &Path, release: Release, options: RunOptions) -> Result<bool> {
    report::run(&format!("upgrade_{}", release.name), options, |report| {
        run_upgrade_scenarios(report, released, release)
    })
}

fn run_upgrade_scenarios(report: &mut Report, released: &Path, release: Release) -> Result<()> {
    let run = Setup {
        current_demo_chat: programs::demo_chat_path()?,
        released_programs_dir: released.to_path_buf(),
        release,
        dir: report.dir(),
        is_quick: report.is_quick,
        seed: report.seed,
    };
    for program in ["demo-chat", "replica"] {
        let program = released.join(program);
        ensure!(
            program.is_file(),
            "{} does not exist: scripts/released builds it",
            program.display()
        );
    }
    // The single-node test mostly waits for elections, so it runs in parallel with the other scenarios.
    thread::scope(|scope| {
        let folder = scope.spawn(|| folder::test_folder_upgrade(&run));
        chat::test_chat_upgrade(&run, report)?;
        state::test_state_machine_upgrade(&run, report, None)?;
        match release.name {
            "6500476" => left_behind::test_rollback_before_switch(&run)?,
            "fcc1f02" => rolled_back::test_rollback_after_switch(&run)?,
            "bd4b8758" => checkpoint::test_checkpoint_is_refused(&run)?,
            "b72b7981" => bank::test_bank_upgrade(&run, report)?,
            "e5aaa45f" => other_fingerprint::test_upgrade(&run)?,
            _ => {}
        }
        if release.has_databases() {
            for database in [Database::Sqlite, Database::Rocksdb] {
                state::test_state_machine_upgrade(&run, report, Some(database))?;
            }

            // Every release with databases has this example.
            query_released_server(report, &released.join("documents"))
                .context("concurrent queries")?;
        }
        folder
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Allows the nodes in `slots` to switch the cluster to a newer library version, and waits until the switch is
/// complete.
fn switch(run: &Setup, members: &Replicas, slots: &[Arc<Slot>]) -> Result<()> {
    for slot in slots {
        members.retry_request(slot, &Request::AllowUpgrade)?;
    }
    wait_for_version(members, slots, u64::from(run.release.library_version) + 1)
}

/// Waits until each node in `slots` uses library version `wanted` or newer.
fn wait_for_version(members: &Replicas, slots: &[Arc<Slot>], wanted: u64) -> Result<()> {
    for slot in slots {
        members.wait_until(&format!("{slot} to switch to version {wanted}"), || {
            let version = slot
                .link
                .call_u64(Request::LibraryVersion, WAIT_TIMEOUT)
                .ok()?;
            (version >= wanted).then_some(())
        })?;
    }
    Ok(())
}

/// Restarts the node in `slot` with the released version, and waits until it stops applying entries at the one that
/// switches the library version.
fn roll_back_after_switch(run: &Setup, members: &Replicas, slot: &Slot) -> Result<()> {
    let before = slot.status()?.applied;
    slot.kill()?;
    run.start(members, slot, Version::Released)?;
    members.wait_status(slot, "to stop at the switch", |status| {
        status.commit >= before && status.applied < status.commit
    })?;
    Ok(())
}

/// Checks that the released version in `slot` applies nothing after the version switch, then upgrades the node again.
fn expect_old_version_refuses(run: &Setup, members: &Replicas, slot: &Slot) -> Result<()> {
    if run.release.knows_switches() {
        roll_back_after_switch(run, members, slot)?;
        slot.kill()?;
        return run.start(members, slot, Version::Current);
    }
    slot.kill()?;
    slot.set_binary(run.replica_path(Version::Released));
    members.start(slot, &[])?;
    slot.expect_exit(EXIT_NOT_STARTED, "newer")?;
    run.start(members, slot, Version::Current)
}
