//! A node that is a real process. It keeps its command line, ports and folder across restarts.
//!
//! Invariants:
//! - Dropping a node kills its process.
//! - A wait fails as soon as the process has exited, and its error shows the end of the log.

use std::ffi::OsStr;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use test_support::{ELECTION_TIMEOUT, TIMEOUT, free_ports, http, max_election_timeout};

use crate::{Capture, Process, Signal, command, lock, tail};

/// How long a node may take for one step. A step can consist of several requests, each of which may take [`TIMEOUT`].
const STEP_TIMEOUT: Duration = TIMEOUT.saturating_mul(3);

/// Returns the flags with which a busy machine neither fails a request nor causes an election.
#[must_use]
pub fn patient_flags() -> [String; 3] {
    [
        ("propose-timeout", TIMEOUT),
        ("election-timeout-min", ELECTION_TIMEOUT),
        (
            "election-timeout-max",
            max_election_timeout(ELECTION_TIMEOUT),
        ),
    ]
    .map(|(name, timeout)| format!("--{name}={}ms", timeout.as_millis()))
}

/// A program that a test starts, stops and talks to. [`Cluster`](crate::Cluster) creates nodes with the library's flags.
///
/// Methods that need a process panic before the first start.
#[derive(Debug)]
pub struct Node {
    /// The program and its arguments. Changes take effect at the next start.
    pub command_line: Vec<String>,
    /// A free address for the other nodes.
    pub address: String,
    /// A free port for an HTTP server.
    pub http_port: u16,
    /// A path for the data folder. The log is next to it, with the extension `log`.
    pub data: PathBuf,
    working_folder: PathBuf,
    name: String,
    run: Option<Run>,
}

/// The latest process of a node.
#[derive(Debug)]
struct Run {
    process: Process,
    input: ChildStdin,
    output: Mutex<Capture>,
    /// The number of bytes that earlier processes have written to the log.
    log_start: usize,
}

/// The command line.
impl Node {
    /// Describes a node that runs `program` without arguments. `name` must be unique in the working folder.
    pub fn new(program: impl AsRef<Path>, working_folder: &Path, name: &str) -> Result<Self> {
        let ports = free_ports(2)?;
        Ok(Self {
            command_line: vec![program.as_ref().display().to_string()],
            address: format!("127.0.0.1:{}", ports[0]),
            http_port: ports[1],
            data: working_folder.join(name),
            working_folder: working_folder.to_owned(),
            name: name.to_owned(),
            run: None,
        })
    }

    /// Like [`new`](Self::new), with the program, the arguments and the variables of `command`.
    pub fn from_command(command: &Command, working_folder: &Path, name: &str) -> Result<Self> {
        let mut node = Self::new(command.get_program(), working_folder, name)?;
        node.args(command.get_args().map(OsStr::to_string_lossy));
        for (name, value) in command.get_envs() {
            let setting = match value {
                Some(value) => format!("{}={}", name.display(), value.display()),
                None => format!("-u{}", name.display()),
            };
            node.wrap(["/usr/bin/env", &setting]);
        }
        Ok(node)
    }

    /// Appends arguments. A flag in the form `--name=value` replaces an earlier one with the same name.
    pub fn args(&mut self, arguments: impl IntoIterator<Item: AsRef<str>>) -> &mut Self {
        for argument in arguments {
            let argument = argument.as_ref();
            if let Some((name, _)) = argument.split_once('=') {
                self.remove_flag(name);
            }
            self.command_line.push(argument.to_owned());
        }
        self
    }

    /// Removes the flags in the form `--name=value` with this name, which includes the dashes.
    pub fn remove_flag(&mut self, name: &str) -> &mut Self {
        let prefix = format!("{name}=");
        self.command_line.retain(|word| !word.starts_with(&prefix));
        self
    }

    /// Runs the node through a program such as `env`, which must keep the process id.
    pub fn wrap(&mut self, wrapper: impl IntoIterator<Item: AsRef<str>>) -> &mut Self {
        let words = wrapper.into_iter().map(|word| word.as_ref().to_owned());
        self.command_line.splice(..0, words);
        self
    }

    /// Returns the URL of the HTTP server.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.http_port)
    }
}

/// The process.
impl Node {
    /// Starts a process, without waiting for it. A previous process that still runs is killed first.
    pub fn start(&mut self) -> Result<&mut Self> {
        self.forget_process();

        let output = Capture::in_memory()?;
        let mut program = command(&self.command_line[0]);
        program
            .args(&self.command_line[1..])
            .current_dir(&self.working_folder)
            .stdin(Stdio::piped())
            .stdout(output.stdio()?);

        let log_start = fs::metadata(self.log_path()).map_or(0, |log| log.len() as usize);
        let process = Process::logging_to(&self.log_path(), &self.name, program)?;
        self.run = Some(Run {
            input: process.stdin()?,
            process,
            output: Mutex::new(output),
            log_start,
        });
        Ok(self)
    }

    /// Kills the process if it still runs.
    pub(crate) fn forget_process(&mut self) {
        self.run = None;
    }

    #[track_caller]
    fn run(&self) -> &Run {
        self.run.as_ref().expect("the node was never started")
    }

    /// Returns the latest process, which may have exited.
    #[must_use]
    #[track_caller]
    pub fn process(&self) -> &Process {
        &self.run().process
    }

    /// Sends SIGKILL, and waits for the exit. Fails if the node had exited by itself.
    pub fn kill(&self) -> Result<()> {
        ensure!(
            self.process().exit_status().is_none(),
            self.error("has exited")
        );
        self.process().signal(Signal::KILL);
        self.wait_for_exit().map(drop)
    }

    /// Sends SIGTERM, and expects the exit code 0.
    pub fn stop(&self) -> Result<()> {
        self.process().signal(Signal::TERM);
        self.wait_for_success()
    }

    /// Waits until the process has exited.
    pub fn wait_for_exit(&self) -> Result<ExitStatus> {
        self.process().wait(STEP_TIMEOUT)
    }

    /// Waits until the process has exited, and expects the exit code 0.
    pub fn wait_for_success(&self) -> Result<()> {
        let status = self.wait_for_exit()?;
        ensure!(
            status.success(),
            self.error(&format!("has ended with {status}"))
        );
        Ok(())
    }
}

/// The input, the output and the log.
impl Node {
    fn log_path(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    /// Returns what the latest process has written to its standard error.
    #[must_use]
    pub fn log(&self) -> String {
        let log = fs::read(self.log_path()).unwrap_or_default();
        let own = log.get(self.run().log_start..).unwrap_or_default();
        String::from_utf8_lossy(own).into_owned()
    }

    /// Returns what the latest process has written to its standard output.
    #[must_use]
    pub fn output(&self) -> String {
        lock(&self.run().output).text()
    }

    /// Writes a line to the standard input.
    pub fn send_line(&self, line: &str) -> Result<()> {
        writeln!(&self.run().input, "{line}").with_context(|| self.error("does not read"))
    }

    /// Waits for lines of output that no earlier call has seen, and returns the last of them.
    pub fn next_line(&self) -> Result<String> {
        self.wait_for("a line", || lock(&self.run().output).take_new_lines().pop())
    }

    /// Sends a line, and returns the line with which the program answers.
    pub fn ask(&self, line: &str) -> Result<String> {
        self.send_line(line)?;
        self.next_line()
            .with_context(|| format!("no answer to {line:?}"))
    }

    /// Returns an error message about the node, with the last lines of its log and of its output.
    #[must_use]
    pub fn error(&self, what: &str) -> String {
        let mut message = self.process().error_with_log(what);
        let output = self.output();
        if !output.is_empty() {
            message += "Its output ends with:\n";
            message += &tail(output.lines(), 10);
        }
        message
    }
}

/// Waiting.
impl Node {
    /// Calls `poll` until it returns a value.
    pub fn wait_for<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> Result<T> {
        let outcome = test_support::wait_for(STEP_TIMEOUT, || {
            // In this order, the last poll sees all that the process has done.
            let status = self.process().exit_status();
            poll().map(Ok).or(status.map(Err))
        });

        let problem = match outcome {
            Some(Ok(found)) => return Ok(found),
            Some(Err(status)) => format!("has ended with {status}"),
            None => format!("has timed out after {STEP_TIMEOUT:?}"),
        };
        bail!(self.error(&format!("{problem}, while the test waited for {what}")))
    }

    /// Calls `holds` until it returns `true`.
    pub fn wait_until(&self, what: &str, mut holds: impl FnMut() -> bool) -> Result<()> {
        self.wait_for(what, || holds().then_some(()))
    }

    /// Waits until the log contains `text`.
    pub fn wait_for_log(&self, text: &str) -> Result<()> {
        self.wait_until(&format!("{text:?} in the log"), || {
            self.log().contains(text)
        })
    }

    /// Waits until at least `count` complete lines of the output contain `text`, and returns all such lines.
    pub fn wait_for_lines(&self, text: &str, count: usize) -> Result<Vec<String>> {
        self.wait_for(&format!("{count} lines with {text:?}"), || {
            let lines: Vec<_> = self
                .output()
                .split_inclusive('\n')
                .filter_map(|line| line.strip_suffix('\n'))
                .filter(|line| line.contains(text))
                .map(str::to_owned)
                .collect();
            (lines.len() >= count).then_some(lines)
        })
    }

    /// Waits until the HTTP server answers `/readyz` with success.
    pub fn wait_until_ready(&self) -> Result<()> {
        self.wait_until("readiness", || http::get(self.http_port, "/readyz").is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(folder: &Path, script: &str) -> Node {
        let mut node = Node::new("sh", folder, "shell").unwrap();
        node.command_line.extend(["-c", script].map(str::to_owned));
        node
    }

    #[test]
    fn a_flag_replaces_an_earlier_one_with_the_same_name() {
        let mut node = Node::new("program", Path::new("."), "node").unwrap();
        node.args(["--http=a", "--http-host=b", "--plain"])
            .wrap(["env", "A=1"])
            .args(["--http=c"]);
        assert_eq!(
            node.command_line.join(" "),
            "env A=1 program --http-host=b --plain --http=c"
        );
    }

    #[test]
    fn the_log_and_the_output_are_those_of_the_latest_process() {
        let folder = tempfile::tempdir().unwrap();
        let mut node = shell(folder.path(), "read line; echo $line >&2; echo $line");
        for line in ["first", "second"] {
            assert_eq!(node.start().unwrap().ask(line).unwrap(), line);
            node.wait_for_success().unwrap();
            assert_eq!(node.log(), format!("{line}\n"));
            assert_eq!(node.output(), format!("{line}\n"));
        }
    }

    #[test]
    fn an_exit_fails_a_wait_and_a_kill_with_the_log() {
        let folder = tempfile::tempdir().unwrap();
        let mut node = shell(folder.path(), "echo the cause >&2; exit 3");
        node.start().unwrap();

        let error = node.wait_until_ready().unwrap_err().to_string();
        assert!(error.contains("has ended with exit status: 3"), "{error}");
        assert!(error.contains("the cause"), "{error}");
        assert!(node.kill().is_err());
        assert!(node.wait_for_success().is_err());
    }
}
