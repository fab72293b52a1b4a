//! Runs every command in the README and the other documents, and checks their references to the repository.
//!
//! Each document runs in bash in an empty folder, with the built programs last in PATH and its ports mapped to free
//! ones. [`document`] describes the HTML comments that control the run. `cargo test` compiles the Rust code in the
//! documents: see the end of this package's `src/lib.rs`.

#[cfg(test)]
mod alerts;
#[cfg(test)]
mod archive;
mod check;
mod document;
mod links;
mod output;
mod ports;
mod project;
mod stubs;
mod terminal;

use anyhow::Result;

use crate::report::{self, RunOptions};
use stubs::Repository;

pub(crate) fn run_doc_checks(documents: &[String], options: RunOptions) -> Result<bool> {
    let repository = Repository::locate()?;
    report::run("docs", options, |report| {
        check::run(report, &repository, documents)
    })
}

/// Runs the stub that replaces `make` or `cargo` in the shell that executes a document's commands.
pub(crate) fn run_stub(name: &str, arguments: &[String]) -> Result<bool> {
    Repository::locate()?.run_stub(name, arguments)?;
    Ok(true)
}
