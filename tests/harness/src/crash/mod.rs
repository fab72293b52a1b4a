//! Tests data folders after crashes: killed writers, lost, torn or corrupt data, and disks that fail, stall or fill up.
//!
//! Each part tests one kind of crash, with each store: [`opening`], [`kill`], [`unsynced`], [`calls`], [`tear`],
//! [`damage`], [`fail`], [`reads`], [`full`], [`live`]. The supporting modules, in reading order:
//!
//! - [`store`] the store under test, and how the two stores differ;
//! - [`model`] the expected contents of a store, and how a writer changes them;
//! - [`writer`] a process that writes as a node does, and reports before and after each step;
//! - [`watch`] the harness's view of the writer: what is acknowledged and what is in progress;
//! - [`check`] a process that opens a folder and reads all of it;
//! - [`verdict`] compares the actual contents with the expected ones;
//! - [`disk`] a disk that loses unsynced data, [`fuse`] that disk as a file system; [`mounts`] keeps mounts from
//!   outliving the program;
//! - [`wal`] and [`frames`] locate the last record of a log file; [`harm`] damages files;
//! - [`node`] a complete node that proposes its own commands; [`strace`] makes its system calls fail.

mod calls;
pub mod check;
mod damage;
pub mod disk;
mod fail;
mod frames;
mod full;
pub mod fuse;
pub mod harm;
mod kill;
mod live;
pub mod model;
pub mod mounts;
pub mod node;
mod opening;
mod reads;
pub mod store;
pub mod strace;
mod tear;
mod unsynced;
pub mod verdict;
mod wal;
pub mod watch;
pub mod writer;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::{Subcommand, ValueEnum};
use raft_storage::StoreKind;

use crate::report::{self, Report, RunOptions};
use check::OpenResult;
use store::Store;
use verdict::{Fault, Verdict, evaluate};
use watch::Expected;
use writer::WriterOptions;

/// The time limit for a writer or tool to finish or make progress.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The kinds of faults that all parts count. Each count must be zero.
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

/// One kind of crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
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
}

/// The processes that the tests crash, and those that check and clean up afterwards.
#[derive(Debug, Subcommand)]
pub(crate) enum Process {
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

pub(crate) fn process(process: Process) -> Result<bool> {
    let answer = match process {
        Process::Write(options) => std::process::exit(writer::write(&options)?),
        Process::Node {
            dir,
            store,
            port,
            first,
        } => std::process::exit(node::run(store, &dir, port, first)),
        Process::Check { dir, store, node } => {
            serde_json::to_string(&check::check(store, &dir, node))?
        }
        Process::Commands { dir, store } => serde_json::to_string(&node::commands(store, &dir))?,
        Process::Sweep { dir } => {
            mounts::wait_and_sweep(&dir);
            return Ok(true);
        }
    };
    println!("{answer}");
    Ok(true)
}

pub(crate) fn run(
    part: Option<Part>,
    stores: &[StoreKind],
    lie: bool,
    rounds: Option<u64>,
    options: RunOptions,
) -> Result<bool> {
    let parts = part.map_or(Part::value_variants().to_vec(), |part| vec![part]);
    let mut passed = true;
    for store in stores.iter().copied().map(Store::new) {
        passed &= report::run(&format!("crash_{}", store.kind), options, |report| {
            report.rounds = rounds;
            for kind in FAULT_KINDS {
                report.count(kind, 0);
            }
            let _sweeper = mounts::sweeper(&report.dir())?;
            report.parts(&parts, |part, report, random| match part {
                Part::Opening => opening::run(report, random, store),
                Part::Kill => kill::run(report, random, store),
                Part::Unsynced => unsynced::run(report, random, store, lie),
                Part::Calls => calls::run(report, random, store),
                Part::Tear => tear::run(report, random, store),
                Part::Damage => damage::run(report, random, store),
                Part::Fail => fail::run(report, random, store),
                Part::Reads => reads::run(report, random, store),
                Part::Full => full::run(report, random, store),
                Part::Live => live::run(report, random, store),
            })
        })?;
    }
    Ok(passed)
}

/// Returns whether a healthy folder opened with all its data. Records a fault otherwise.
fn reopens(
    report: &mut Report,
    found: OpenResult,
    expected: &mut Expected,
    dir: &Path,
    what: &str,
) -> bool {
    let verdict = match evaluate(found, expected, dir) {
        Verdict::Intact { starts, state } => {
            expected.opened(starts, state);
            return true;
        }
        Verdict::Refused(why) => Verdict::Faulty(Fault::WronglyRefused, why),
        faulty @ Verdict::Faulty(..) => faulty,
    };
    record_verdict(report, &verdict, what, dir)
}

/// Records the verdict as a fault if it is one; `what` describes the test case. Returns true if there is no fault.
fn record_verdict(report: &mut Report, verdict: &Verdict, what: &str, evidence: &Path) -> bool {
    let Verdict::Faulty(fault, why) = verdict else {
        return true;
    };
    let kind = match fault {
        Fault::LostAck => "lost_acks",
        Fault::LostVote => "lost_votes",
        Fault::SilentLoss => "silent_losses",
        Fault::UnhelpfulRefusal => "nameless_refusals",
        Fault::WronglyRefused => "wrong_refusals",
        Fault::Died => "died",
    };
    report.fault_of_kind(kind, &format!("{what}: {why}"), Some(evidence));
    false
}

/// Records a fault and returns false if a writer opened its folder and found unexpected contents.
fn check_consistent(report: &mut Report, expected: &mut Expected, what: &str) -> bool {
    let Some(contradiction) = expected.contradiction.take() else {
        return true;
    };
    report.fault_of_kind("silent_losses", &format!("{what}: {contradiction}"), None);
    false
}
