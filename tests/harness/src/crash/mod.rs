//! Data folders after crashes: killed writers, lost, torn or corrupt data, and disks that fail, stall or fill up.
//!
//! Each part tests one kind of crash, with each store: [`opening`], [`kill`], [`unsynced`], [`calls`], [`tear`],
//! [`damage`], [`fail`], [`reads`], [`full`], [`live`]. The supporting modules, in reading order:
//!
//! - [`store`] the store under test, and how the two stores differ;
//! - [`held`] the expected contents of a store, and how a writer changes them;
//! - [`writer`] a process that writes as a node does, and reports before and after each step;
//! - [`watch`] the harness's view of the writer: what is acknowledged and what is in progress;
//! - [`check`] a process that opens a folder and reads all of it;
//! - [`verdict`] compares the actual contents with the expected ones;
//! - [`disk`] a disk that loses unsynced data, [`forgetful`] that disk as a file system; [`mounts`] keeps mounts from
//!   outliving the program;
//! - [`wal`] and [`frames`] locate the last record of a log file; [`harm`] damages files;
//! - [`node`] a complete node that proposes its own commands; [`strace`] makes its system calls fail.

mod calls;
pub mod check;
mod damage;
pub mod disk;
mod fail;
pub mod forgetful;
mod frames;
mod full;
pub mod harm;
pub mod held;
mod kill;
mod live;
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

use crate::report::{self, Form, Report};
use check::Found;
use store::Store;
use verdict::{Fault, Verdict, judge};
use watch::Known;
use writer::Writing;

/// How long a writer may take to end by itself.
const PATIENCE: Duration = Duration::from_secs(60);

/// What must never happen, in any part.
const KINDS: [&str; 9] = [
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
    /// A power loss at each call of a short run, and a failure of each of its syncs.
    Calls,
    /// A truncated or torn last record in the log.
    Tear,
    /// Damage to any file of a stopped node.
    Damage,
    /// Failing or stalling system calls in a node.
    Fail,
    /// Failing reads during a start.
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
    Write(Writing),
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
        Process::Write(writing) => std::process::exit(writer::write(&writing)?),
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
    form: Form,
) -> Result<bool> {
    let parts = part.map_or(Part::value_variants().to_vec(), |part| vec![part]);
    let mut passed = true;
    for store in stores.iter().copied().map(Store::new) {
        passed &= report::run(&format!("crash_{}", store.kind), form, |report| {
            report.rounds = rounds;
            for kind in KINDS {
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

/// Counts a fault unless a healthy folder was opened with everything in it. Returns whether it was.
fn reopens(report: &mut Report, found: Found, known: &mut Known, dir: &Path, what: &str) -> bool {
    let verdict = match judge(found, known, dir) {
        Verdict::Whole { starts, held } => {
            known.opened(starts, held);
            return true;
        }
        Verdict::Refused(why) => Verdict::Faulty(Fault::WronglyRefused, why),
        faulty @ Verdict::Faulty(..) => faulty,
    };
    accept(report, &verdict, what, dir)
}

/// Counts a faulty verdict; `what` says how it came to it. True if there was nothing to count.
fn accept(report: &mut Report, verdict: &Verdict, what: &str, evidence: &Path) -> bool {
    let Verdict::Faulty(fault, why) = verdict else {
        return true;
    };
    let kind = match fault {
        Fault::LostAck => "lost_acks",
        Fault::LostVote => "lost_votes",
        Fault::SilentLoss => "silent_losses",
        Fault::NamelessRefusal => "nameless_refusals",
        Fault::WronglyRefused => "wrong_refusals",
        Fault::Died => "died",
    };
    report.fault_of(kind, &format!("{what}: {why}"), Some(evidence));
    false
}

/// Counts a writer that found something else than was acknowledged, and takes its word for what is there.
fn consistent(report: &mut Report, known: &mut Known, what: &str) -> bool {
    let Some(contradiction) = known.contradiction.take() else {
        return true;
    };
    report.fault_of("silent_losses", &format!("{what}: {contradiction}"), None);
    false
}
