//! A single demo-chat process, from start to exit. Its input and output are recorded in a `Transcript`.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use processes::{Process, Signal, command, lock, tail};

use crate::chat::output::{Delivery, Members, Outcome, Output, ParsedOutput, Status};

/// The command line of a demo-chat node.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The path of the demo-chat program.
    pub demo_chat: PathBuf,
    /// The node's id (`--id`).
    pub id: u64,
    /// The sender name that appears in its messages (`--name`).
    pub name: String,
    /// All nodes as comma-separated `id=address` pairs (`--peers`).
    pub peers: String,
    /// Replaces `--id` and `--peers`: the node's own address (`--at`), and the members to join. If the members are
    /// `None`, the node creates a cluster. If they are an empty string, it waits until a member adds it.
    pub at: Option<(String, Option<String>)>,
    /// The data folder (`--data`).
    pub data: PathBuf,
    /// Additional command-line arguments.
    pub args: Vec<String>,
    /// The file to which the standard error of each run is appended.
    pub log: PathBuf,
}

/// A demo-chat process, which is killed on drop.
#[derive(Debug)]
pub struct Node {
    /// The command line with which the process was started.
    pub spec: Spec,
    /// The parsed output of the process.
    pub output: Arc<Output>,
    process: Process,
    input: Mutex<Input>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Debug)]
struct Input {
    /// The queue of the thread that writes to standard input, so that a slow or paused node does not block the caller.
    lines: Option<mpsc::Sender<String>>,
    /// The messages sent so far. Message number 1 is the first element.
    sent: Vec<String>,
}

impl Input {
    fn write(&self, line: &str) {
        if let Some(lines) = &self.lines {
            // Sending fails only if the process has exited, in which case the caller gets no answer.
            let _ = lines.send(format!("{line}\n"));
        }
    }
}

/// The input and output of a process that has exited.
#[derive(Debug)]
pub struct Transcript {
    /// The sender name in this node's messages.
    pub name: String,
    /// The messages sent to the process, each with its outcome if one was printed.
    pub sent: Vec<(String, Option<Outcome>)>,
    /// The messages that the process delivered, in order.
    pub deliveries: Vec<Delivery>,
    /// Descriptions of invalid output, such as a malformed delivery or two outcomes for one message.
    pub faults: Vec<String>,
}

impl Node {
    /// Starts the process, without waiting for the node to become ready.
    pub fn start(spec: Spec) -> Result<Self> {
        let mut command = command(&spec.demo_chat);
        match &spec.at {
            None => command
                .args(["node", "--id", &spec.id.to_string(), "--peers"])
                .arg(&spec.peers),
            Some((at, None)) => command.args(["lead", "--at", at]),
            Some((at, Some(members))) => {
                let members = (!members.is_empty()).then_some(members);
                command.arg("join").args(members).args(["--at", at])
            }
        };
        command
            .arg("--data")
            .arg(&spec.data)
            .arg("--name")
            .arg(&spec.name)
            .arg("--plain");
        command.args(&spec.args);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut log = File::options()
            .create(true)
            .append(true)
            .open(&spec.log)
            .with_context(|| format!("cannot write {}", spec.log.display()))?;
        let name = format!("node {} ({})", spec.id, spec.name);
        let process = Process::start(&name, command, None)?;
        let _ = writeln!(log, "-- process {} starts", process.pid());
        let mut stdin = process.stdin()?;
        let (output, mut threads) = Output::read(process.stdout()?, process.stderr()?, log);
        let (lines, queue) = mpsc::channel::<String>();
        threads.push(thread::spawn(move || {
            for line in queue {
                // The process has exited. The remaining messages get no outcome.
                if stdin.write_all(line.as_bytes()).is_err() {
                    break;
                }
            }
        }));
        Ok(Self {
            spec,
            output,
            process,
            input: Mutex::new(Input {
                lines: Some(lines),
                sent: Vec::new(),
            }),
            threads: Mutex::new(threads),
        })
    }

    /// The id of the operating system process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Sends a message, which is one line, and returns its number.
    pub fn send(&self, text: &str) -> u64 {
        let mut input = lock(&self.input);
        // A leading slash starts a command, so a message escapes it with a second slash.
        let escape = if text.starts_with('/') { "/" } else { "" };
        input.write(&format!("{escape}{text}"));
        input.sent.push(text.to_owned());
        input.sent.len() as u64
    }

    /// Writes a line that is not counted as a message, such as a slash command.
    pub fn command(&self, line: &str) {
        lock(&self.input).write(line);
    }

    /// Closes standard input after all queued lines are written.
    pub fn close_input(&self) {
        lock(&self.input).lines = None;
    }

    /// The number of messages that were sent to this process.
    pub(crate) fn sent(&self) -> usize {
        lock(&self.input).sent.len()
    }

    /// Waits until `poll` returns a value for the node's output. `what` names the condition in the timeout error.
    pub fn wait<T>(
        &self,
        timeout: Duration,
        what: &str,
        poll: impl FnMut(&ParsedOutput) -> Option<T>,
    ) -> Result<T> {
        let started = Instant::now();
        self.output.wait(timeout, poll).with_context(|| {
            let (name, seconds) = (self.process.name(), started.elapsed().as_secs_f64());
            let is_closed = self.output.lock().is_closed();
            let exited = if is_closed {
                "; the process has exited"
            } else {
                ""
            };
            let tail = self.tail(15);
            format!("{name}: timed out after {seconds:.1} s waiting for {what}{exited}\n{tail}")
        })
    }

    /// Sends `/status` and waits for the answer.
    pub fn status(&self, timeout: Duration) -> Result<Status> {
        let before = self.output.lock().statuses_count;
        self.command("/status");
        self.wait(timeout, "the answer to /status", |printed| {
            let (status, _) = printed.statuses.back()?;
            (printed.statuses_count > before).then(|| status.clone())
        })
    }

    /// Sends `/members` and waits for the answer. After a timeout, the error shows what the node logged instead.
    pub fn members(&self, timeout: Duration) -> Result<Members> {
        self.output.lock().members = None;
        self.command("/members");
        self.wait(timeout, "the answer to /members", |printed| {
            printed.members.clone()
        })
    }

    /// Sends a slash command and waits for its result line, `done …` or `failed …`. Use each command only once per
    /// process, because an earlier result would match too.
    pub fn run_command(&self, command: &str, timeout: Duration) -> Result<String> {
        self.command(command);
        let (done, failed) = (format!("done {command}: "), format!("failed {command}: "));
        let is_result = |line: &&String| line.starts_with(&done) || line.starts_with(&failed);
        self.wait(timeout, &format!("the result of {command}"), |printed| {
            printed.log.iter().find(is_result).cloned()
        })
    }

    /// Waits for the outcome of message `number`.
    pub fn outcome(&self, number: u64, timeout: Duration) -> Result<Outcome> {
        let what = format!("the outcome of message {number}");
        self.wait(timeout, &what, |printed| {
            printed.outcomes.get(&number).cloned()
        })
    }

    /// Sends a message, waits until it is acknowledged, and returns its log index.
    pub fn send_and_wait(&self, text: &str, timeout: Duration) -> Result<u64> {
        let number = self.send(text);
        match self.outcome(number, timeout)? {
            Outcome::Ack(index) => Ok(index),
            other => bail!(
                "node {}: {text:?} is not committed: {other:?}\n{}",
                self.spec.id,
                self.tail(15)
            ),
        }
    }

    /// Waits for a log line that contains all `words`, ignoring case, and returns it.
    pub fn logged(&self, words: &[&str], timeout: Duration) -> Result<String> {
        let words: Vec<String> = words.iter().map(|w| w.to_lowercase()).collect();
        let matches = |line: &&String| words.iter().all(|w| line.to_lowercase().contains(w));
        let what = format!("a log line containing {words:?}");
        self.wait(timeout, &what, |printed| {
            printed.log.iter().find(matches).cloned()
        })
    }

    /// Sends a signal to the process. Does nothing if it has already exited.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Sends SIGKILL, without waiting for the exit.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Waits until the process has exited and all its output is read.
    pub fn wait_exit(&self, timeout: Duration) -> Result<ExitStatus> {
        let ended = self.process.wait(timeout);
        let ended = ended.map_err(|error| anyhow!("{error}\n{}", self.tail(15)))?;
        self.join();
        Ok(ended)
    }

    /// Whether the process is still running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process.ended().is_none()
    }

    /// Takes the recorded input and output of the process, which must have exited.
    #[must_use]
    pub fn transcript(&self) -> Transcript {
        let sent = std::mem::take(&mut lock(&self.input).sent);
        let mut printed = std::mem::take(&mut *self.output.lock());
        let mut faults = Vec::new();
        let name = &self.spec.name;
        for line in printed.malformed_lines {
            faults.push(format!("{name} printed a malformed delivery: {line:?}"));
        }
        for number in printed.answered_twice {
            faults.push(format!("{name} answered message {number} twice"));
        }
        let count = sent.len();
        let with_outcome = |(number, text)| (text, printed.outcomes.remove(&number));
        let sent = (1..).zip(sent).map(with_outcome).collect();
        for number in printed.outcomes.into_keys() {
            faults.push(format!("{name} answered message {number} of {count}"));
        }
        Transcript {
            name: name.clone(),
            sent,
            deliveries: printed.deliveries,
            faults,
        }
    }

    /// The last lines of the node's log, indented for an error message.
    #[must_use]
    pub fn tail(&self, lines: usize) -> String {
        let printed = self.output.lock();
        tail(printed.log.iter().map(String::as_str), lines)
    }

    /// Joins the reader and writer threads, which end when the process exits.
    fn join(&self) {
        lock(&self.input).lines = None;
        for thread in lock(&self.threads).drain(..) {
            // If a reader panicked, its lines are missing, which the checks detect.
            let _ = thread.join();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        self.join();
    }
}

/// Runs a node that is expected to exit by itself. Returns its exit code and its standard error.
pub fn run_to_end(spec: Spec, timeout: Duration) -> Result<(Option<i32>, String)> {
    if let Some(folder) = spec.log.parent() {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
    }
    let node = Node::start(spec)?;
    let status = node.wait_exit(timeout)?;
    let printed = node.output.lock();
    Ok((status.code(), printed.log_text()))
}
