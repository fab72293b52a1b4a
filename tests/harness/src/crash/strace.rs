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
use crate::crash::store::{Store, numbered_paths};

/// Which call fails, and how.
#[derive(Clone, Copy, Debug)]
pub struct Injection {
    /// The name of the system call.
    pub call: &'static str,
    /// The fault in strace's syntax, such as `error=EIO` or `delay_enter=10s`.
    pub how: &'static str,
    /// The number of the call that fails, counted per thread from 1.
    pub call_number: u64,
    /// Only calls on these files are counted.
    pub files: Files,
}

/// A subset of the files in a data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    /// The log files and manifests, or the segments.
    Log,
    /// All files except the spare segments, which are optional.
    Needed,
    /// The spare segments. After the first failure, all later calls on them fail too.
    Spares,
}

impl Files {
    /// The paths to trace. An empty list means all files.
    fn paths(self, store: Store, dir: &Path) -> Vec<PathBuf> {
        match self {
            Self::Log => store.log_paths(dir),
            Self::Spares => numbered_paths(dir, |n| format!("{n:012}.spare")),
            Self::Needed if store.has_segments() => {
                let others = ["mark", "mark.new", "db", "snapshots"].map(|name| dir.join(name));
                let folders = dir.ancestors().take(2).map(Path::to_owned);
                folders.chain(others).chain(store.log_paths(dir)).collect()
            }
            Self::Needed => Vec::new(),
        }
    }
}

/// The strace command line that injects a fault into `call` on `paths`, or on all files if `paths` is empty.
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

/// Describes why strace cannot run here, or returns `None` if it can.
#[must_use]
pub fn unavailable_reason() -> Option<String> {
    let found = Program::new("strace").arg("-V").output();
    match found {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(format!("strace: {}", output.status)),
        Err(error) => Some(format!("strace: {error}")),
    }
}

/// A call into which strace injected a fault.
#[derive(Clone, Debug)]
pub struct InjectedCall {
    /// The wall-clock time at which the call began, in microseconds.
    pub at_micros: u64,
    /// The line of the trace.
    pub line: String,
}

impl InjectedCall {
    /// Whether the call is part of writing an entry. If so, that entry cannot have been durable before the call.
    #[must_use]
    pub fn is_in_a_write(&self) -> bool {
        [".log>", ".segment>", " pwrite64("]
            .iter()
            .any(|part| self.line.contains(part))
    }
}

/// A node under strace.
#[derive(Debug)]
pub struct TracedNode {
    process: Process,
    /// The node exits when this pipe is closed.
    stdin: Option<ChildStdin>,
    output: Capture,
    acks: Vec<(Command, u64)>,
    trace: PathBuf,
}

/// The acknowledgements, exit status and output of a node that has stopped.
#[derive(Debug)]
pub struct Ended {
    /// The acknowledged commands, each with its wall-clock time in microseconds.
    pub acks: Vec<(Command, u64)>,
    /// The exit status, or `None` if the node did not exit by itself.
    pub status: Option<ExitStatus>,
    /// The wall-clock time at which the exit was noticed, in microseconds.
    pub at_micros: u64,
    /// The node's standard error.
    pub stderr: String,
    /// The first call with an injected fault.
    pub injected: Option<InjectedCall>,
}

impl TracedNode {
    /// Starts a node on `dir` that numbers its commands from `first`. The trace is written next to the folder.
    pub fn start(
        store: Store,
        dir: &Path,
        port: u16,
        first: u64,
        injection: Injection,
    ) -> Result<Self> {
        let trace = dir.with_extension("strace");
        let output = Capture::in_memory()?;
        let files = injection.files;
        let later = if files == Files::Spares { "+" } else { "" };
        let how = format!("{}:when={}{later}", injection.how, injection.call_number);
        let strace = wrapper(&trace, injection.call, &how, &files.paths(store, dir));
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

    /// The commands that the node has acknowledged so far, with their times.
    pub fn acks(&mut self) -> &[(Command, u64)] {
        let lines = self.output.lines();
        let acks = lines.iter().filter_map(|line| line.strip_prefix("ack "));
        self.acks.extend(acks.flat_map(Command::parse));
        &self.acks
    }

    /// The first call with an injected fault, if there has been one.
    pub fn injected(&self) -> Result<Option<InjectedCall>> {
        let Ok(text) = fs::read_to_string(&self.trace) else {
            return Ok(None);
        };
        let hit = |line: &&str| line.contains("(INJECTED)") || line.contains("(DELAYED)");
        let Some(line) = text.lines().find(hit) else {
            return Ok(None);
        };
        let seconds = line.split_whitespace().nth(1).context("a time")?;
        let (whole, part) = seconds.split_once('.').context("a time")?;
        Ok(Some(InjectedCall {
            at_micros: whole.parse::<u64>()? * 1_000_000 + part.parse::<u64>()?,
            line: line.to_owned(),
        }))
    }

    /// Waits until the node exits, `enough` returns true, or `timeout` expires.
    pub fn wait(&mut self, timeout: Duration, mut enough: impl FnMut(&mut Self) -> bool) {
        wait_for(timeout, || {
            (self.process.ended().is_some() || enough(self)).then_some(())
        });
    }

    /// Stops the node by closing its standard input, unless it has already exited, and collects the results.
    pub fn end(mut self) -> Result<Ended> {
        let status = self.process.ended();
        let at_micros = now_micros();
        let injected = self.injected()?;
        self.stdin = None;
        self.process.wait(Duration::from_secs(20))?;
        Ok(Ended {
            acks: self.acks().to_vec(),
            status,
            at_micros,
            stderr: self.process.log(),
            injected,
        })
    }
}
