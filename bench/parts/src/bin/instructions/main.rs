//! Counts the instructions per commit in each component of raft-actor, under valgrind's callgrind. The counts do not
//! depend on machine load, and are compared with the baseline in `bench/parts/instructions.toml`. An increase beyond
//! the tolerance fails. After a larger decrease, update the baseline with `make instructions KEEP=1` and give the
//! reason in the commit.
//!
//! - [`measured`] the code that runs under valgrind (the `run` subcommand)
//! - [`callgrind`] parses valgrind's output
//! - [`baseline`] the baseline and the comparison
//!
//! Only user-space instructions count, not work inside system calls, waits or cache misses. A long copy counts as one
//! instruction per byte, because of how the C library copies on processors with fast string instructions.

mod baseline;
mod callgrind;
mod measured;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;

/// Counts instructions and allocations for each commit, part by part, under callgrind.
#[derive(Debug, Parser)]
struct Arguments {
    /// The baseline file to compare the counts with.
    #[arg(long, default_value = "bench/parts/instructions.toml")]
    kept: PathBuf,
    /// Save the counts as the new baseline instead of comparing them.
    #[arg(long)]
    keep: bool,
    /// Save callgrind's dumps in this folder, for callgrind_annotate. Each part has three: its warm-up, its run, and
    /// the idle interval that is subtracted.
    #[arg(long)]
    dumps: Option<PathBuf>,
    /// If valgrind is missing, print a notice and exit successfully.
    #[arg(long)]
    quick: bool,
    #[command(subcommand)]
    command: Option<ChildCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum ChildCommand {
    /// Runs all parts. Meant to be called under valgrind.
    #[command(hide = true)]
    Run,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.command {
        Some(ChildCommand::Run) => measured::run_components().map(|()| true),
        None => count_instructions(&arguments),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("instructions: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the benchmark of each component under valgrind. Returns whether all counts are within the tolerance of the
/// baseline.
fn count_instructions(arguments: &Arguments) -> Result<bool> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let target = program
        .parent()
        .and_then(Path::parent)
        .context("this program is not in a cargo target folder")?;
    let Some(toolchain) = baseline::describe_toolchain()? else {
        println!("instructions: skipped: valgrind is not installed (scripts/setup bench)");
        return Ok(arguments.quick);
    };

    let folder = tempfile::Builder::new()
        .prefix("instructions-")
        .tempdir_in(target)
        .with_context(|| format!("cannot create a folder in {}", target.display()))?;
    let status = Command::new("valgrind")
        .args(callgrind::VALGRIND_OPTIONS)
        .arg(format!(
            "--callgrind-out-file={}",
            folder.path().join(callgrind::DUMP_PREFIX).display()
        ))
        .arg(&program)
        .arg("run")
        // The log stores create their data folders in `TMPDIR`.
        .env("TMPDIR", folder.path())
        .stdin(Stdio::null())
        .status()
        .context("cannot run valgrind")?;
    ensure!(status.success(), "the run under valgrind failed: {status}");

    if let Some(dumps) = &arguments.dumps {
        callgrind::copy_dumps(folder.path(), dumps)?;
    }
    let costs = callgrind::read_dumps(folder.path(), &measured::COMPONENTS)?;
    if arguments.keep {
        baseline::save_baseline(&arguments.kept, &toolchain, &costs)?;
    }
    baseline::compare_with_baseline(&arguments.kept, &toolchain, &costs, target)
}
