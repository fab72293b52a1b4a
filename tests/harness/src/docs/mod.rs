//! Runs every command in the README and the other documents, and checks their references to the repository.
//!
//! Each document runs in bash in an empty folder, with the built programs last in PATH and its ports mapped to free
//! ones. [`document`] describes the markers that control the run. `cargo test` compiles the Rust code in the documents:
//! see the end of this package's `src/lib.rs`.

#[cfg(test)]
mod archive;
mod check;
mod document;
mod ports;
mod stand_in;
mod terminal;

use anyhow::Result;

use crate::report::{self, RunOptions};
use stand_in::Repository;

pub(crate) fn run(documents: &[String], options: RunOptions) -> Result<bool> {
    let repository = Repository::locate()?;
    report::run("docs", options, |report| {
        check::run(report, &repository, documents)
    })
}

/// Runs as the stand-in for `make` or `cargo` in a document's shell.
pub(crate) fn stand_in(name: &str, arguments: &[String]) -> Result<bool> {
    Repository::locate()?.stand_in(name, arguments)?;
    Ok(true)
}
