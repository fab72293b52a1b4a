//! The harness's view of a writer: its process and what it has reported so far.

use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use processes::{Capture, Process, Signal};

use crate::crash::PATIENCE;
use crate::crash::held::{Held, Step};
use crate::crash::store::Store;
use crate::random::Random;

/// What a folder must hold, from what its writers said.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// What was acknowledged.
    pub acked: Held,
    /// What it is if the step under way has reached the disk.
    pub pending: Option<Held>,
    /// The last start that a writer saw.
    pub starts: u64,
    /// How many steps were acknowledged.
    pub acks: u64,
    /// Whether the last writer closed its store.
    pub closed: bool,
    /// What was acknowledged before the last step was.
    pub before_last: Held,
    /// A writer found something else when it opened its folder.
    pub contradiction: Option<String>,
}

impl Known {
    /// Takes in one line.
    fn hear(&mut self, line: &str) -> Result<()> {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word {
            "opened" => {
                let (starts, held) = rest.split_once(' ').context("malformed `opened` line")?;
                self.opened(starts.parse()?, serde_json::from_str(held)?);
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

    /// Takes over what was found by an opening, which is what counts from now on.
    pub fn opened(&mut self, starts: u64, held: Held) {
        let expected = held == self.acked || self.pending.as_ref() == Some(&held);
        if !expected || starts <= self.starts {
            self.contradiction.get_or_insert(format!(
                "start {starts} after {}: found {held:?}, acknowledged {:?}, in progress {:?}",
                self.starts, self.acked, self.pending
            ));
        }
        self.starts = starts;
        self.acked = held;
        self.pending = None;
        self.closed = false;
    }
}

/// A running writer. Dropped, it is killed.
#[derive(Debug)]
pub struct Writer {
    process: Process,
    output: Capture,
    known: Known,
}

/// How a writer ended.
#[derive(Debug)]
pub struct Ended {
    /// What is known now.
    pub known: Known,
    /// Its exit.
    pub status: ExitStatus,
    /// What it wrote on standard error.
    pub words: String,
}

impl Writer {
    /// Starts one on `dir`, of which `known` is known, with more `arguments` for it.
    pub fn start(
        store: Store,
        dir: &Path,
        known: Known,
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
            known,
        })
    }

    /// Runs one that nothing disturbs, and that must complete all its steps.
    pub fn complete(
        store: Store,
        dir: &Path,
        known: Known,
        random: &mut Random,
        arguments: &[&str],
    ) -> Result<Known> {
        let writer = Self::start(store, dir, known, random.number(), arguments)?;
        let Ended { known, words, .. } = writer.end(5 * PATIENCE)?;
        ensure!(
            known.contradiction.is_none() && known.pending.is_none() && words.is_empty(),
            "an undisturbed writer failed: {:?} {words}",
            known.contradiction
        );
        Ok(known)
    }

    /// Kills it with -9.
    pub fn kill(&self) {
        self.process.signal(Signal::KILL);
    }

    /// What is known from what it has said so far.
    pub fn known(&mut self) -> &Known {
        self.announced();
        &self.known
    }

    /// Reads its new lines. Returns the state after each step that they announce.
    pub fn announced(&mut self) -> Vec<Held> {
        let mut states = Vec::new();
        for line in self.output.lines() {
            if let Err(error) = self.known.hear(&line) {
                let text = format!("{line:?}: {error:#}");
                self.known.contradiction.get_or_insert(text);
            }
            states.extend(self.known.pending.clone());
        }
        states
    }

    /// Whether it has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.process.ended().is_some()
    }

    /// Waits for its end, which must come within `timeout`.
    pub fn end(mut self, timeout: Duration) -> Result<Ended> {
        Ok(Ended {
            status: self.process.wait(timeout)?,
            known: self.known().clone(),
            words: self.process.log(),
        })
    }
}
