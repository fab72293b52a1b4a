//! Tests data folders after crashes: killed writers, lost, torn or corrupt data, and disks that fail, stall or fill up.
//!
//! Each scenario tests one kind of crash, with each store: [`opening`], [`kill`], [`unsynced`], [`calls`], [`tear`],
//! [`damage`], [`fail`], [`reads`], [`full`], [`live`], [`slow_leader`]. The supporting modules, in reading order:
//!
//! - [`store`] the store under test, and how the two stores differ;
//! - [`model`] the expected contents of a store, and how a writer changes them;
//! - [`writer`] a process that writes as a node does, and reports before and after each step;
//! - [`watch`] the harness's view of the writer: what is acknowledged and what is in progress;
//! - [`check`] a process that opens a folder and reads all of it;
//! - [`verdict`] compares a folder's actual contents with the expected ones;
//! - [`disk`] a disk that loses unsynced data, [`fuse`] that disk as a file system; [`mounts`] keeps mounts from
//!   outliving the program; [`platform`] has the system calls;
//! - [`wal`] and [`frames`] locate the last record of a log file; [`corruption`] damages files;
//! - [`node`] a complete node that proposes its own commands; [`strace`] makes its system calls fail;
//! - [`replica`] a member of a cluster on a simulated disk.

mod calls;
pub mod check;
pub mod corruption;
mod damage;
pub mod disk;
mod fail;
mod frames;
mod full;
pub mod fuse;
mod kill;
mod live;
pub mod model;
pub mod mounts;
pub mod node;
mod opening;
mod platform;
mod reads;
pub(crate) mod replica;
mod slow_leader;
pub mod store;
pub mod strace;
mod tear;
mod unsynced;
pub mod verdict;
mod wal;
pub mod watch;
pub mod writer;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::{Subcommand, ValueEnum};
use raft_storage::StoreKind;
use test_support::TIMEOUT;

use crate::report::{self, Report, RunOptions};
use check::OpenResult;
use store::Store;
use verdict::{Fault, Finding, evaluate};
use watch::Expected;
use writer::WriterOptions;

/// The kinds of faults that every crash scenario counts. The test fails unless each count is zero.
const FAULT_KINDS: [&str; 9] = [
    "lost_acks",
    "lost_votes",
    "silent_losses",
    "nameless_refusals",
    "wrong_refusals",
    "died",
    "acks_after_failure",
    "ended_late",
    "other_faults",
];

/// A test scenario of `harness crash`. Each scenario tests one kind of crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CrashScenario {
    /// Folders that belong to another node or to none, have a newer format, are in use, or have very many files.
    Opening,
    /// Writers killed with SIGKILL.
    Kill,
    /// Power losses that discard some or all unsynced data.
    Unsynced,
    /// A power loss at each file system call of a short write sequence, and a failure of each of its syncs.
    Calls,
    /// A truncated or torn last record in the log.
    Tear,
    /// Damage to any file of a stopped node.
    Damage,
    /// Failing or stalling system calls in a node.
    Fail,
    /// Reads that fail while a folder is being opened.
    Reads,
    /// Full disks.
    Full,
    /// Checks and backups of a folder that is being written.
    Live,
    /// Power losses of a leader whose followers sync faster than it does.
    SlowLeader,
}

/// The hidden subcommands that run the child processes of the crash tests: those that are crashed, and those that check
/// and clean up afterwards.
#[derive(Debug, Subcommand)]
pub(crate) enum HelperCommand {
    /// Runs the writer that the tests crash.
    #[command(hide = true)]
    Write(WriterOptions),
    /// Prints the contents of a data folder.
    #[command(hide = true)]
    Check {
        dir: PathBuf,
        #[command(flatten)]
        store: Store,
        #[arg(long, default_value_t = 1)]
        node: u64,
    },
    /// Runs a single node that proposes its own commands.
    #[command(hide = true)]
    Node {
        dir: PathBuf,
        #[command(flatten)]
        store: Store,
        #[arg(long)]
        port: u16,
        #[arg(long)]
        first: u64,
    },
    /// Prints the commands stored in a node's folder.
    #[command(hide = true)]
    Commands {
        dir: PathBuf,
        #[command(flatten)]
        store: Store,
    },
    /// Unmounts everything under a folder when standard input closes.
    #[command(hide = true)]
    Sweep { dir: PathBuf },
}

pub(crate) fn run_helper_command(process: HelperCommand) -> Result<bool> {
    let answer = match process {
        HelperCommand::Write(options) => std::process::exit(writer::run_writer(&options)?),
        HelperCommand::Node {
            dir,
            store,
            port,
            first,
        } => std::process::exit(node::run_node(store, &dir, port, first)),
        HelperCommand::Check { dir, store, node } => {
            serde_json::to_string(&check::open_and_read(store, &dir, node))?
        }
        HelperCommand::Commands { dir, store } => {
            serde_json::to_string(&node::read_stored_commands(store, &dir))?
        }
        HelperCommand::Sweep { dir } => {
            mounts::unmount_after_parent_exit(&dir);
            return Ok(true);
        }
    };
    println!("{answer}");
    Ok(true)
}

pub(crate) fn run_crash_tests(
    part: Option<CrashScenario>,
    stores: &[StoreKind],
    lie: bool,
    rounds: Option<u64>,
    options: RunOptions,
) -> Result<bool> {
    let parts = part.map_or(CrashScenario::value_variants().to_vec(), |part| vec![part]);
    let mut passed = true;
    for store in stores.iter().copied().map(Store::new) {
        passed &= report::run(&format!("crash_{}", store.kind), options, |report| {
            report.rounds_override = rounds;
            for kind in FAULT_KINDS {
                report.add_fault_count(kind, 0);
            }

            let _sweeper = mounts::start_unmounter(&report.dir())?;
            report.run_scenarios(&parts, |part, report, random| match part {
                CrashScenario::Opening => opening::run(report, random, store),
                CrashScenario::Kill => kill::run(report, random, store),
                CrashScenario::Unsynced => unsynced::run(report, random, store, lie),
                CrashScenario::Calls => calls::run(report, random, store),
                CrashScenario::Tear => tear::test_torn_writes(report, random, store),
                CrashScenario::Damage => damage::test_file_damage(report, random, store),
                CrashScenario::Fail => fail::run(report, random, store),
                CrashScenario::Reads => reads::run(report, random, store),
                CrashScenario::Full => full::test_full_disks(report, random, store),
                CrashScenario::Live => live::test_live_backups(report, random, store),
                CrashScenario::SlowLeader => slow_leader::run(report, random, store),
            })
        })?;
    }
    Ok(passed)
}

/// Checks that an undamaged folder opened with all its data, and records a fault if not. Returns whether the check
/// passed.
fn check_open(
    report: &mut Report,
    found: OpenResult,
    expected: &mut Expected,
    dir: &Path,
    what: &str,
) -> bool {
    let verdict = match evaluate(found, expected, dir) {
        Finding::Intact {
            start_count,
            contents,
        } => {
            expected.record_opening(start_count, contents);
            return true;
        }
        Finding::Refused(why) => Finding::Faulty(Fault::WronglyRefused, why),
        faulty @ Finding::Faulty(..) => faulty,
    };
    record_if_faulty(report, &verdict, what, dir)
}

/// Records a fault in `report` if `verdict` is `Faulty`. `what` describes the test case. Returns true if there is no
/// fault.
fn record_if_faulty(report: &mut Report, verdict: &Finding, what: &str, evidence: &Path) -> bool {
    let Finding::Faulty(fault, why) = verdict else {
        return true;
    };
    let kind = match fault {
        Fault::LostAckedEntry => "lost_acks",
        Fault::LostVote => "lost_votes",
        Fault::WrongContents => "silent_losses",
        Fault::UnhelpfulRefusal => "nameless_refusals",
        Fault::WronglyRefused => "wrong_refusals",
        Fault::ProcessDied => "died",
    };
    report.record_fault_of_kind(kind, &format!("{what}: {why}"), Some(evidence));
    false
}

/// Records a fault and returns false if a writer opened its folder and found unexpected contents.
fn check_no_mismatch(report: &mut Report, expected: &mut Expected, what: &str) -> bool {
    let Some(contradiction) = expected.first_mismatch.take() else {
        return true;
    };
    report.record_fault_of_kind("silent_losses", &format!("{what}: {contradiction}"), None);
    false
}
