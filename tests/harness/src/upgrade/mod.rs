//! Clusters that are upgraded from a released version to this one, node by node and under load, and back again.
//!
//! - [`chat`]: three demo-chat nodes. Every acknowledged message is delivered on every node, in one order and once.
//! - [`state`]: three replicas with a state machine, snapshots, client sessions, and nodes that join and leave.
//! - [`folder`]: a single node, whose folder is the only copy of its data.
//! - [`left_behind`]: a node that is rolled back after the others have switched versions.
//!
//! `scripts/released` builds the released programs.

mod chat;
mod folder;
mod left_behind;
mod state;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use anyhow::{Result, ensure};

use crate::programs;
use crate::replicas::cluster::{PATIENCE, Replicas};
use crate::replicas::place::Place;
use crate::replicas::program::NOT_STARTED;
use crate::replicas::protocol::Ask;
use crate::report::{self, Form, Report};

/// What a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    /// The programs of the released commit.
    Released,
    /// The programs of this profile.
    Present,
}

impl Version {
    fn other(self) -> Self {
        match self {
            Self::Released => Self::Present,
            Self::Present => Self::Released,
        }
    }

    /// What a node of this version is started with, so that a rollback stays possible: the released one needs nothing.
    fn args(self, no_automatic_upgrade: &[&str]) -> Vec<String> {
        match self {
            Self::Released => Vec::new(),
            Self::Present => no_automatic_upgrade
                .iter()
                .map(|&arg| arg.to_owned())
                .collect(),
        }
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Released => "released",
            Self::Present => "present",
        })
    }
}

/// What all parts are run with.
pub(crate) struct Run {
    /// The chat of this version.
    demo_chat: PathBuf,
    /// The folder with the released programs.
    released: PathBuf,
    /// The folder to work in.
    dir: PathBuf,
    quick: bool,
    seed: u64,
}

impl Run {
    /// The demo-chat of this version.
    fn demo_chat(&self, version: Version) -> PathBuf {
        match version {
            Version::Released => self.released.join("demo-chat"),
            Version::Present => self.demo_chat.clone(),
        }
    }

    /// The replica of this version, if it is another one than the harness's own.
    fn replica(&self, version: Version) -> Option<PathBuf> {
        (version == Version::Released).then(|| self.released.join("replica"))
    }

    /// Installs the replica of this version in `place`, and starts it. The cluster keeps its versions.
    fn start(&self, members: &Replicas, place: &Place, version: Version) -> Result<()> {
        place.install(self.replica(version));
        let args = version.args(&["--no-automatic-upgrade"]);
        let args: Vec<_> = args.iter().map(String::as_str).collect();
        members.start(place, &args)?;
        members.wait_running(place).map(drop)
    }

    /// What the short form has of something, or the long one.
    fn form<T>(&self, long: T, short: T) -> T {
        if self.quick { short } else { long }
    }
}

pub(crate) fn run(released: &Path, form: Form) -> Result<bool> {
    report::run("upgrade", form, |report| upgrade(report, released))
}

fn upgrade(report: &mut Report, released: &Path) -> Result<()> {
    let run = Run {
        demo_chat: programs::demo_chat()?,
        released: released.to_path_buf(),
        dir: report.dir(),
        quick: report.quick,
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
    // The folder's node mostly waits for its own elections, so it runs beside the others.
    let opened = thread::scope(|scope| {
        let folder = scope.spawn(|| folder::run(&run));
        chat::run(&run, report)?;
        state::run(&run, report)?;
        left_behind::run(&run)?;
        match folder.join() {
            Ok(opened) => opened,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })?;
    let wanted = folder::OPENINGS.len() as u64;
    report
        .figures
        .exactly("folder_opened", opened, "count", wanted);
    Ok(())
}

/// Lets the cluster of the nodes in these places switch to what only this version has, and waits until it has.
fn switch(members: &Replicas, places: &[Arc<Place>]) -> Result<()> {
    for place in places {
        members.insist(place, &Ask::AllowUpgrade)?;
    }
    for place in places {
        members.wait(&format!("{place} to switch versions"), || {
            let version = place.link.value(Ask::LibraryVersion, PATIENCE).ok()?;
            (version > 0).then_some(())
        })?;
    }
    Ok(())
}

/// The released program refuses the folder in `place`, which is behind the switch, and names the reason.
fn is_refused(run: &Run, members: &Replicas, place: &Place) -> Result<()> {
    place.kill()?;
    place.install(run.replica(Version::Released));
    members.start(place, &[])?;
    let status = place.wait_exit()?;
    let said = place.tail();
    ensure!(
        status.code() == Some(NOT_STARTED) && said.contains("newer"),
        "the released version was started after the switch and exited with {status}: {said}"
    );
    run.start(members, place, Version::Present)
}
