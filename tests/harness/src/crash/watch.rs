//! The harness's view of a writer: its process and what it has reported so far.

use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use processes::{Capture, Process, Signal};

use crate::crash::TIMEOUT;
use crate::crash::model::{Contents, Step};
use crate::crash::store::Store;
use crate::random::Random;

/// The expected contents of a folder, derived from the output of its writers.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    /// The contents after the last acknowledged step.
    pub acked: Contents,
    /// The contents if the step in progress has reached the disk.
    pub pending: Option<Contents>,
    /// The folder's start counter when it was last opened.
    pub starts: u64,
    /// How many steps were acknowledged.
    pub acks: u64,
    /// Whether the last writer closed its store.
    pub closed: bool,
    /// The value of `acked` before the last acknowledged step.
    pub before_last: Contents,
    /// Describes the first unexpected contents or malformed line that a writer reported.
    pub contradiction: Option<String>,
}

impl Expected {
    /// Processes one line of a writer's output.
    fn process_line(&mut self, line: &str) -> Result<()> {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word {
            "opened" => {
                let (starts, state) = rest.split_once(' ').context("malformed `opened` line")?;
                self.opened(starts.parse()?, serde_json::from_str(state)?);
            }
            "about" => {
                let step: Step = serde_json::from_str(rest)?;
                self.pending = Some(self.acked.after(&step));
            }
            "ack" => {
                let acked = self.pending.take().context("an ack without a step")?;
                self.before_last = std::mem::replace(&mut self.acked, acked);
                self.acks += 1;
            }
            "closed" => self.closed = true,
            _ => bail!("an unknown line"),
        }
        Ok(())
    }

    /// Checks the contents that were found when the folder was opened, and makes them the new expected contents.
    pub fn opened(&mut self, starts: u64, state: Contents) {
        let is_expected = state == self.acked || self.pending.as_ref() == Some(&state);
        if !is_expected || starts <= self.starts {
            self.contradiction.get_or_insert(format!(
                "start {starts} after {}: found {state:?}, acknowledged {:?}, in progress {:?}",
                self.starts, self.acked, self.pending
            ));
        }
        self.starts = starts;
        self.acked = state;
        self.pending = None;
        self.closed = false;
    }
}

/// A running writer process. It is killed on drop.
#[derive(Debug)]
pub struct Writer {
    process: Process,
    output: Capture,
    expected: Expected,
}

/// The exit status and output of a writer that has stopped.
#[derive(Debug)]
pub struct Ended {
    /// The expected contents of the folder after this run.
    pub expected: Expected,
    /// The exit status of the process.
    pub status: ExitStatus,
    /// The writer's standard error.
    pub stderr: String,
}

impl Writer {
    /// Starts a writer on `dir`, whose expected contents are `expected`, with additional command-line `arguments`.
    pub fn start(
        store: Store,
        dir: &Path,
        expected: Expected,
        seed: u64,
        arguments: &[&str],
    ) -> Result<Self> {
        let mut command = store.command(&[], "write", dir)?;
        let output = Capture::in_memory()?;
        command.arg(format!("--seed={seed}")).args(arguments);
        command.stdin(Stdio::null()).stdout(output.stdio()?);
        Ok(Self {
            process: Process::start("a writer", command, Some(Capture::in_memory()?))?,
            output,
            expected,
        })
    }

    /// Runs a writer without faults. Fails unless it completes all its steps.
    pub fn complete(
        store: Store,
        dir: &Path,
        expected: Expected,
        random: &mut Random,
        arguments: &[&str],
    ) -> Result<Expected> {
        let writer = Self::start(store, dir, expected, random.number(), arguments)?;
        let Ended {
            expected, stderr, ..
        } = writer.end(5 * TIMEOUT)?;
        ensure!(
            expected.contradiction.is_none() && expected.pending.is_none() && stderr.is_empty(),
            "an undisturbed writer failed: {:?} {stderr}",
            expected.contradiction
        );
        Ok(expected)
    }

    /// Sends SIGKILL to the writer.
    pub fn kill(&self) {
        self.process.signal(Signal::KILL);
    }

    /// The expected contents of the folder, according to the writer's output so far.
    pub fn expected(&mut self) -> &Expected {
        self.announced();
        &self.expected
    }

    /// Reads the writer's new lines. Returns the state after each step that they announce.
    pub fn announced(&mut self) -> Vec<Contents> {
        let mut states = Vec::new();
        for line in self.output.lines() {
            if let Err(error) = self.expected.process_line(&line) {
                let text = format!("{line:?}: {error:#}");
                self.expected.contradiction.get_or_insert(text);
            }
            states.extend(self.expected.pending.clone());
        }
        states
    }

    /// Whether the process has exited.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.process.ended().is_some()
    }

    /// Waits for the process to exit. Fails after `timeout`.
    pub fn end(mut self, timeout: Duration) -> Result<Ended> {
        Ok(Ended {
            status: self.process.wait(timeout)?,
            expected: self.expected().clone(),
            stderr: self.process.log(),
        })
    }
}
