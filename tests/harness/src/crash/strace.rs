//! Makes system calls fail or stall by running a complete node under strace's fault injection.
//!
//! strace counts calls per thread: the k-th call of a thread is the one that fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command as Program, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::{Capture, Process};
use test_support::{TIMEOUT, wait_for};

use crate::crash::node::{Command, now_micros};
use crate::crash::store::{Store, numbered_paths};

/// Describes which system call strace makes fail or stall, and how.
#[derive(Clone, Copy, Debug)]
pub struct Injection {
    /// The name of the system call.
    pub syscall: &'static str,
    /// The fault in strace's syntax, such as `error=EIO` or `delay_enter=10s`.
    pub strace_fault: &'static str,
    /// The number of the call that fails, counted per thread from 1.
    pub call_number: u64,
    /// The files whose system calls are counted. Calls on other files never fail.
    pub target_files: TargetFiles,
}

/// A subset of the files in a data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetFiles {
    /// RocksDB's write-ahead logs and manifests, or the segment files of the segment store.
    LogFiles,
    /// All files except the spare (preallocated) segments, which a node can do without.
    AllButSpares,
    /// The spare (preallocated) segments. After the first failure, all later calls on these files fail too.
    SpareSegments,
}

impl TargetFiles {
    /// The paths to trace. An empty list means all files.
    fn paths(self, store: Store, dir: &Path) -> Vec<PathBuf> {
        match self {
            Self::LogFiles => store.log_paths(dir),
            Self::SpareSegments => numbered_paths(dir, |n| format!("{n:012}.spare")),
            Self::AllButSpares if store.has_segments() => {
                let others = ["mark", "mark.new", "db", "snapshots"].map(|name| dir.join(name));
                let folders = dir.ancestors().take(2).map(Path::to_owned);
                folders.chain(others).chain(store.log_paths(dir)).collect()
            }
            Self::AllButSpares => Vec::new(),
        }
    }
}

/// The strace command line that injects a fault into `call` on `paths`, or on all files if `paths` is empty.
#[must_use]
pub fn strace_command_line(trace: &Path, call: &str, how: &str, paths: &[PathBuf]) -> Vec<String> {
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
    pub start_us: u64,
    /// The line of strace's output that shows this call.
    pub trace_line: String,
}

impl InjectedCall {
    /// Whether the call is part of writing an entry. If so, that entry cannot have been durable before the call.
    #[must_use]
    pub fn is_entry_write(&self) -> bool {
        [".log>", ".segment>", " pwrite64("]
            .iter()
            .any(|part| self.trace_line.contains(part))
    }
}

/// A node process that runs under strace with fault injection.
#[derive(Debug)]
pub struct TracedNode {
    process: Process,
    /// The node exits when this pipe is closed.
    stdin: Option<ChildStdin>,
    output: Capture,
    acks: Vec<(Command, u64)>,
    trace_file: PathBuf,
}

/// The acknowledgements, exit status and output of a node that has stopped.
#[derive(Debug)]
pub struct StoppedNode {
    /// The acknowledged commands, each with its wall-clock time in microseconds.
    pub acks: Vec<(Command, u64)>,
    /// The exit status, or `None` if the node did not exit by itself.
    pub status: Option<ExitStatus>,
    /// The wall-clock time at which the exit was noticed, in microseconds.
    pub exited_at_micros: u64,
    /// The node's standard error.
    pub stderr: String,
    /// The first system call into which strace injected a fault, if there was one.
    pub injected_call: Option<InjectedCall>,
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
        let trace_file = dir.with_extension("strace");
        let output = Capture::in_memory()?;

        let files = injection.target_files;
        let later = if files == TargetFiles::SpareSegments {
            "+"
        } else {
            ""
        };
        let how = format!(
            "{}:when={}{later}",
            injection.strace_fault, injection.call_number
        );
        let strace = strace_command_line(
            &trace_file,
            injection.syscall,
            &how,
            &files.paths(store, dir),
        );

        let mut command = store.command(&strace, "node", dir)?;
        command
            .args(["--port", &port.to_string(), "--first", &first.to_string()])
            .stdin(Stdio::piped())
            .stdout(output.stdio()?);

        let _ = fs::remove_file(&trace_file);
        let process = Process::start("a node", command, Some(Capture::in_memory()?))?;
        Ok(Self {
            stdin: Some(process.stdin()?),
            process,
            output,
            acks: Vec::new(),
            trace_file,
        })
    }

    /// The commands that the node has acknowledged so far, with their times.
    pub fn acks(&mut self) -> &[(Command, u64)] {
        let lines = self.output.take_new_lines();
        let acks = lines.iter().filter_map(|line| line.strip_prefix("ack "));
        self.acks.extend(acks.flat_map(Command::parse));
        &self.acks
    }

    /// The first call with an injected fault, if there has been one.
    pub fn first_injected_call(&self) -> Result<Option<InjectedCall>> {
        let Ok(text) = fs::read_to_string(&self.trace_file) else {
            return Ok(None);
        };
        let hit = |line: &&str| line.contains("(INJECTED)") || line.contains("(DELAYED)");
        let Some(line) = text.lines().find(hit) else {
            return Ok(None);
        };
        let seconds = line.split_whitespace().nth(1).context("a time")?;
        let (whole, part) = seconds.split_once('.').context("a time")?;
        Ok(Some(InjectedCall {
            start_us: whole.parse::<u64>()? * 1_000_000 + part.parse::<u64>()?,
            trace_line: line.to_owned(),
        }))
    }

    /// Waits until the node exits, `enough` returns true, or `timeout` expires.
    pub fn wait_until(&mut self, timeout: Duration, mut enough: impl FnMut(&mut Self) -> bool) {
        wait_for(timeout, || {
            (self.process.exit_status().is_some() || enough(self)).then_some(())
        });
    }

    /// Stops the node by closing its standard input, unless it has already exited, and collects the results.
    pub fn stop(mut self) -> Result<StoppedNode> {
        let status = self.process.exit_status();
        let exited_at_micros = now_micros();
        let injected_call = self.first_injected_call()?;
        self.stdin = None;
        self.process.wait(TIMEOUT)?;
        Ok(StoppedNode {
            acks: self.acks().to_vec(),
            status,
            exited_at_micros,
            stderr: self.process.read_log(),
            injected_call,
        })
    }
}
