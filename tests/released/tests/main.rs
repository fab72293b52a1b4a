//! What the released commits promise to users: what was written against them compiles and works, and their data folders open
//! with nothing lost. The files of commit fcc1f02 are in the folder of this name, and all others are of commit 6500476.
//!
//! - [`api`] names every public item of the library crates, as they were there
//! - [`pages`] has the code blocks of the first manual
//! - [`programs`] runs their examples, and the present `kv` with their command lines
//! - [`commands`] has the flags, the variables and the exit codes of `demo-chat` and `raftctl`
//! - [`folders`] opens data folders that their programs wrote; `tests/released/record` made them
//!
//! Nothing here is to be changed together with the library: a program of a user would not be.

#![allow(
    clippy::unwrap_used,
    reason = "a test may fail by panicking, its helpers too"
)]

mod api;
mod commands;
mod folders;
mod pages;
mod programs;

use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// How long anything may take that must happen.
const WAIT: Duration = Duration::from_secs(60);

/// A program of this version, built anew unless `DEMO_CHAT` names the chat.
fn program(name: &str) -> PathBuf {
    let demo_chat = harness::programs::built_demo_chat().unwrap();
    demo_chat.with_file_name(name)
}

/// Runs a program to its end, which must come within three times [`WAIT`]: its exit code, its output, and what it wrote on standard error.
fn run(command: &mut Command) -> (Option<i32>, String, String) {
    let (mut output, mut error) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
    command.stdout(output.try_clone().unwrap());
    command.stderr(error.try_clone().unwrap());
    let mut process = command.spawn().unwrap();
    let deadline = Instant::now() + 3 * WAIT;
    let status = loop {
        if let Some(status) = process.try_wait().unwrap() {
            break status;
        }
        if Instant::now() > deadline {
            process.kill().unwrap();
            break process.wait().unwrap();
        }
        thread::sleep(Duration::from_millis(2));
    };
    let text = |file: &mut File| {
        let mut text = String::new();
        file.rewind().unwrap();
        file.read_to_string(&mut text).unwrap();
        text
    };
    (status.code(), text(&mut output), text(&mut error))
}
