//! The example programs of the released commits, compiled against the current library. `build.rs` takes them from the
//! git history.
//!
//! The programs start copies of themselves with their own arguments, so an argument cannot select a program. This
//! binary selects by its file name instead, such as `kv-fcc1f02`, and the tests create a hard link for each name.

#![allow(
    clippy::all,
    dead_code,
    unused_imports,
    reason = "released code stays unchanged"
)]

use std::process::ExitCode;

// Declares a module for each program, and `fn run(name: &str) -> anyhow::Result<ExitCode>`.
include!(concat!(env!("OUT_DIR"), "/programs.rs"));

fn main() -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe()?;
    let name = program.file_name().unwrap_or_default();
    run(&name.to_string_lossy())
}
