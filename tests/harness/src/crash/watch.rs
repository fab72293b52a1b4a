//! Starts a writer (a child process that writes to a store), and derives the store's expected contents from the
//! writer's output.

use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use processes::{Capture, Process, Signal};

use crate::crash::TIMEOUT;
use crate::crash::model::{Step, StoreContents};
use crate::crash::store::Store;
use crate::random::Random;

/// The expected contents of a folder, derived from the output of its writers.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    /// The contents after the last acknowledged step.
    pub acked: StoreContents,
    /// The contents that the store has if the unacknowledged step in progress reached the disk. `None` if no step is in
    /// progress.
    pub pending: Option<StoreContents>,
    /// How many times the folder has been opened, as the store reported at the last opening.
    pub start_count: u64,
    /// How many steps were acknowledged.
    pub acks: u64,
    /// Whether the last writer closed its store.
    pub was_closed: bool,
    /// The value of `acked` before the last acknowledged step.
    pub previous_acked: StoreContents,
    /// Describes the first unexpected contents or malformed line that a writer reported.
    pub first_mismatch: Option<String>,
}

impl Expected {
    /// Processes one line of a writer's output.
    fn process_line(&mut self, line: &str) -> Result<()> {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word {
            "opened" => {
                let (starts, state) = rest.split_once(' ').context("malformed `opened` line")?;
                self.record_opening(starts.parse()?, serde_json::from_str(state)?);
            }
            "about" => {
                let step: Step = serde_json::from_str(rest)?;
                self.pending = Some(self.acked.after_applying(&step));
            }
            "ack" => {
                let acked = self.pending.take().context("an ack without a step")?;
                self.previous_acked = std::mem::replace(&mut self.acked, acked);
                self.acks += 1;
            }
            "closed" => self.was_closed = true,
            _ => bail!("an unknown line"),
        }
        Ok(())
    }

    /// Checks the contents that were found when the folder was opened, and makes them the new expected contents.
    pub fn record_opening(&mut self, starts: u64, state: StoreContents) {
        let is_expected = state == self.acked || self.pending.as_ref() == Some(&state);
        if !is_expected || starts <= self.start_count {
            self.first_mismatch.get_or_insert(format!(
                "start {starts} after {}: found {state:?}, acknowledged {:?}, in progress {:?}",
                self.start_count, self.acked, self.pending
            ));
        }
        self.start_count = starts;
        self.acked = state;
        self.pending = None;
        self.was_closed = false;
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
pub struct StoppedWriter {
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
        let writer = Self::start(store, dir, expected, random.next_u64(), arguments)?;
        let StoppedWriter {
            expected, stderr, ..
        } = writer.wait_for_exit(5 * TIMEOUT)?;
        ensure!(
            expected.first_mismatch.is_none() && expected.pending.is_none() && stderr.is_empty(),
            "an undisturbed writer failed: {:?} {stderr}",
            expected.first_mismatch
        );
        Ok(expected)
    }

    /// Sends SIGKILL to the writer.
    pub fn kill(&self) {
        self.process.signal(Signal::KILL);
    }

    /// The expected contents of the folder, according to the writer's output so far.
    pub fn expected(&mut self) -> &Expected {
        self.read_announced_states();
        &self.expected
    }

    /// Processes the writer's new output lines. Returns the store contents that result from each step that the writer
    /// has announced in them.
    pub fn read_announced_states(&mut self) -> Vec<StoreContents> {
        let mut states = Vec::new();
        for line in self.output.take_new_lines() {
            if let Err(error) = self.expected.process_line(&line) {
                let text = format!("{line:?}: {error:#}");
                self.expected.first_mismatch.get_or_insert(text);
            }
            states.extend(self.expected.pending.clone());
        }
        states
    }

    /// Whether the process has exited.
    #[must_use]
    pub fn has_exited(&self) -> bool {
        self.process.exit_status().is_some()
    }

    /// Waits for the process to exit. Fails after `timeout`.
    pub fn wait_for_exit(mut self, timeout: Duration) -> Result<StoppedWriter> {
        Ok(StoppedWriter {
            status: self.process.wait(timeout)?,
            expected: self.expected().clone(),
            stderr: self.process.read_log(),
        })
    }
}
