//! Makes system calls fail or stall by running a complete node under strace's fault injection.
//!
//! strace counts calls per thread: the k-th call of a thread is the one that fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command as Program, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::{Capture, Process, wait_for};

use crate::crash::node::{Command, now_micros};
use crate::crash::store::{Store, numbered};

/// Which call fails, and how.
#[derive(Clone, Copy, Debug)]
pub struct Injection {
    /// The system call.
    pub call: &'static str,
    /// `error=EIO`, or `delay_enter=10s`.
    pub how: &'static str,
    /// The how-manieth call of a thread.
    pub when: u64,
    /// The files whose calls count.
    pub files: Files,
}

/// A part of a data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    /// The log files and manifests, or the segments.
    Log,
    /// Everything that a node cannot do without, which is all but the spare segments.
    Needed,
    /// The spare segments. All later calls fail too.
    Spares,
}

impl Files {
    /// Their paths, or none for all files.
    fn paths(self, store: Store, dir: &Path) -> Vec<PathBuf> {
        match self {
            Self::Log => store.log_paths(dir),
            Self::Spares => numbered(dir, |n| format!("{n:012}.spare")),
            Self::Needed if store.has_segments() => {
                let others = ["mark", "mark.new", "db", "snapshots"].map(|name| dir.join(name));
                let folders = dir.ancestors().take(2).map(Path::to_owned);
                folders.chain(others).chain(store.log_paths(dir)).collect()
            }
            Self::Needed => Vec::new(),
        }
    }
}

/// The start of a command that tampers with `call` on `paths`, or on all files if there are none.
#[must_use]
pub fn wrapper(trace: &Path, call: &str, how: &str, paths: &[PathBuf]) -> Vec<String> {
    let line = format!("strace -f --seccomp-bpf -qq -ttt -y --trace={call} --inject={call}:{how}");
    let paths = paths
        .iter()
        .map(|path| format!("--trace-path={}", path.display()));
    let output = format!("--output={}", trace.display());
    line.split(' ')
        .map(str::to_owned)
        .chain(paths)
        .chain([output])
        .collect()
}

/// What strace is missing here, in words; none if it is there.
#[must_use]
pub fn missing() -> Option<String> {
    let found = Program::new("strace").arg("-V").output();
    match found {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(format!("strace: {}", output.status)),
        Err(error) => Some(format!("strace: {error}")),
    }
}

/// One call that strace tampered with.
#[derive(Clone, Debug)]
pub struct Tampered {
    /// When it was entered, in microseconds of the day's clock.
    pub at_micros: u64,
    /// The line in strace's words.
    pub line: String,
}

impl Tampered {
    /// Whether nothing that was acknowledged later can have been durable before: the call belongs to the write
    /// of an entry.
    #[must_use]
    pub fn is_in_a_write(&self) -> bool {
        [".log>", ".segment>", " pwrite64("]
            .iter()
            .any(|part| self.line.contains(part))
    }
}

/// A node under strace.
#[derive(Debug)]
pub struct Traced {
    process: Process,
    /// While it is open the node lives.
    stdin: Option<ChildStdin>,
    output: Capture,
    acks: Vec<(Command, u64)>,
    trace: PathBuf,
}

/// How a node ended.
#[derive(Debug)]
pub struct Ended {
    /// What it acknowledged, each with the time.
    pub acks: Vec<(Command, u64)>,
    /// Its exit; none if it had to be killed.
    pub status: Option<ExitStatus>,
    /// When that was noticed, in microseconds of the day's clock.
    pub at_micros: u64,
    /// What it wrote on standard error.
    pub words: String,
    /// The first call that was tampered with.
    pub tampered: Option<Tampered>,
}

impl Traced {
    /// Starts a node on `dir`, whose commands are numbered from `first` on; its trace is kept beside the folder.
    pub fn start(
        store: Store,
        dir: &Path,
        port: u16,
        first: u64,
        injection: Injection,
    ) -> Result<Self> {
        let trace = dir.with_extension("strace");
        let Injection {
            call,
            how,
            when,
            files,
        } = injection;
        let output = Capture::in_memory()?;
        let later = if files == Files::Spares { "+" } else { "" };
        let how = format!("{how}:when={when}{later}");
        let strace = wrapper(&trace, call, &how, &files.paths(store, dir));
        let mut command = store.command(&strace, "node", dir)?;
        command
            .args(["--port", &port.to_string(), "--first", &first.to_string()])
            .stdin(Stdio::piped())
            .stdout(output.stdio()?);
        let _ = fs::remove_file(&trace);
        let process = Process::start("a node", command, Some(Capture::in_memory()?))?;
        Ok(Self {
            stdin: Some(process.stdin()?),
            process,
            output,
            acks: Vec::new(),
            trace,
        })
    }

    /// What it has acknowledged so far.
    pub fn acks(&mut self) -> &[(Command, u64)] {
        let lines = self.output.lines();
        let acks = lines.iter().filter_map(|line| line.strip_prefix("ack "));
        self.acks.extend(acks.flat_map(Command::parse));
        &self.acks
    }

    /// The first call that was tampered with so far.
    pub fn tampered(&self) -> Result<Option<Tampered>> {
        let Ok(text) = fs::read_to_string(&self.trace) else {
            return Ok(None);
        };
        let hit = |line: &&str| line.contains("(INJECTED)") || line.contains("(DELAYED)");
        let Some(line) = text.lines().find(hit) else {
            return Ok(None);
        };
        let seconds = line.split_whitespace().nth(1).context("a time")?;
        let (whole, part) = seconds.split_once('.').context("a time")?;
        Ok(Some(Tampered {
            at_micros: whole.parse::<u64>()? * 1_000_000 + part.parse::<u64>()?,
            line: line.to_owned(),
        }))
    }

    /// Waits until it has ended, or `enough` says so, or `timeout` is over.
    pub fn wait(&mut self, timeout: Duration, mut enough: impl FnMut(&mut Self) -> bool) {
        wait_for(timeout, || {
            (self.process.ended().is_some() || enough(self)).then_some(())
        });
    }

    /// Its end, which is made if it has not come: a node ends with its standard input.
    pub fn end(mut self) -> Result<Ended> {
        let status = self.process.ended();
        let at_micros = now_micros();
        let tampered = self.tampered()?;
        self.stdin = None;
        self.process.wait(Duration::from_secs(20))?;
        Ok(Ended {
            acks: self.acks().to_vec(),
            status,
            at_micros,
            words: self.process.log(),
            tampered,
        })
    }
}
