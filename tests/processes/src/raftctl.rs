//! Runs `raftctl`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use test_support::{TIMEOUT, programs_dir};

use crate::{ProcessOutput, command, run};

/// Returns the path of raftctl: the value of `RAFTCTL`, or else the program that was built together with the running one.
#[must_use]
pub fn raftctl_path() -> PathBuf {
    std::env::var_os("RAFTCTL").map_or_else(|| programs_dir().join("raftctl"), PathBuf::from)
}

/// Returns the command for raftctl with these arguments.
#[must_use]
pub fn raftctl(arguments: &[&str]) -> Command {
    let mut raftctl = command(raftctl_path());
    raftctl.args(arguments);
    raftctl
}

/// Runs a command from [`raftctl`]. The limit on time is longer than that of a request, whose own error says more.
pub fn run_raftctl(raftctl: Command) -> Result<ProcessOutput> {
    run("raftctl", raftctl, 2 * TIMEOUT)
}
