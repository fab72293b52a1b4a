//! The two promises: the programs in the manual of the last release compile and work, and the data folders of every
//! release open without loss.
//!
//! - [`manual`] and [`fragments`] compile and run the Rust blocks of the released manual
//! - [`commands`] has the exit codes of `demo-chat` and `raftctl`
//! - [`folders`] opens data folders that the released programs wrote; `tests/released/record` made them
//! - [`databases`] does the same for folders with a database and a checkpoint
//! - [`replay`] replays a log of each library version, and expects the results of the commit that wrote it

#![allow(
    clippy::unwrap_used,
    reason = "a test may fail by panicking, its helpers too"
)]

mod archives;
mod commands;
mod databases;
mod folders;
mod fragments;
mod manual;
mod replay;

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use test_support::wait_for;

/// The timeout for anything that a test waits for.
const WAIT: Duration = test_support::TIMEOUT;

/// The path of a current program. It is in the folder of `DEMO_CHAT` if that is set, and is otherwise built.
fn program(name: &str) -> PathBuf {
    let demo_chat = harness::programs::built_demo_chat().unwrap();
    demo_chat.with_file_name(name)
}

/// Runs a program, and kills it after ten times [`WAIT`]. Returns its exit code, standard output and standard error.
fn run(command: &mut Command) -> (Option<i32>, String, String) {
    let (mut output, mut error) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
    command.stdout(output.try_clone().unwrap());
    command.stderr(error.try_clone().unwrap());
    let mut process = command.spawn().unwrap();
    let status = wait_for(10 * WAIT, || process.try_wait().unwrap()).unwrap_or_else(|| {
        process.kill().unwrap();
        process.wait().unwrap()
    });
    let text = |file: &mut File| {
        let mut text = String::new();
        file.rewind().unwrap();
        file.read_to_string(&mut text).unwrap();
        text
    };
    (status.code(), text(&mut output), text(&mut error))
}
