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

use crate::chat::output::{Delivery, Members, Outcome, ParsedOutput, SharedOutput, Status};

/// The name and the value of an environment variable.
pub(crate) type Variable = (&'static str, String);

/// The command line of a demo-chat node.
#[derive(Clone, Debug)]
pub struct NodeArgs {
    /// The path of the demo-chat program.
    pub program_path: PathBuf,
    /// The node's id (`--id`).
    pub id: u64,
    /// The sender name that appears in the node's messages (`--name`).
    pub sender_name: String,
    /// All nodes as comma-separated `id=address` pairs (`--peers`), or as plain addresses for `start`.
    pub peers: String,
    /// The node's own address (`--at`) and its join list, which replace `--id` and `--peers`. Without a list, the node
    /// runs `start` with its `peers`, or `lead` if it has none. With an empty list, it waits to be added. Otherwise, it
    /// joins through the listed members.
    pub address_and_join_list: Option<(String, Option<String>)>,
    /// The data folder (`--data`).
    pub data_folder: PathBuf,
    /// Additional command-line arguments.
    pub extra_args: Vec<String>,
    /// The file to which the standard error of each run is appended.
    pub log_path: PathBuf,
}

/// A demo-chat process, which is killed on drop.
#[derive(Debug)]
pub struct Node {
    /// The command line with which the process was started.
    pub args: NodeArgs,
    /// The parsed output of the process.
    pub output: Arc<SharedOutput>,
    process: Process,
    input: Mutex<NodeInput>,
    io_threads: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Debug)]
struct NodeInput {
    /// The queue of the thread that writes to standard input, so that a slow or paused node does not block the caller.
    stdin_queue: Option<mpsc::Sender<String>>,
    /// The messages sent so far. Message number 1 is the first element.
    sent_messages: Vec<String>,
}

impl NodeInput {
    fn write_line(&self, line: &str) {
        if let Some(lines) = &self.stdin_queue {
            // Sending fails only if the process has exited, in which case the caller gets no answer.
            let _ = lines.send(format!("{line}\n"));
        }
    }
}

/// The input and output of a process that has exited.
#[derive(Debug)]
pub struct Transcript {
    /// The sender name in this node's messages.
    pub sender_name: String,
    /// The messages sent to the process, each with its outcome if one was printed.
    pub sent_messages: Vec<(String, Option<Outcome>)>,
    /// The messages that the process delivered, in order.
    pub deliveries: Vec<Delivery>,
    /// Descriptions of invalid output, such as a malformed delivery or two outcomes for one message.
    pub output_errors: Vec<String>,
}

impl Node {
    /// Starts the process, without waiting for the node to become ready.
    pub fn start(args: NodeArgs) -> Result<Self> {
        Self::start_with_variables(args, &[])
    }

    /// Like [`Self::start`], with additional environment variables.
    pub(super) fn start_with_variables(args: NodeArgs, variables: &[Variable]) -> Result<Self> {
        let mut command = command(&args.program_path);
        command.envs(variables.iter().cloned());
        match &args.address_and_join_list {
            None => command
                .args(["node", "--id", &args.id.to_string(), "--peers"])
                .arg(&args.peers),
            Some((at, None)) if args.peers.is_empty() => command.args(["lead", "--at", at]),
            Some((at, None)) => command.args(["start", &args.peers, "--at", at]),
            Some((at, Some(members))) => {
                let members = (!members.is_empty()).then_some(members);
                command.arg("join").args(members).args(["--at", at])
            }
        };
        command
            .arg("--data")
            .arg(&args.data_folder)
            .arg("--name")
            .arg(&args.sender_name)
            .arg("--plain");
        command.args(&args.extra_args);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        let mut log = File::options()
            .create(true)
            .append(true)
            .open(&args.log_path)
            .with_context(|| format!("cannot write {}", args.log_path.display()))?;
        let name = format!("node {} ({})", args.id, args.sender_name);
        let process = Process::start(&name, command, None)?;
        let _ = writeln!(log, "-- process {} starts", process.pid());

        let mut stdin = process.stdin()?;
        let (output, mut threads) =
            SharedOutput::spawn_readers(process.stdout()?, process.stderr()?, log);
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
            args,
            output,
            process,
            input: Mutex::new(NodeInput {
                stdin_queue: Some(lines),
                sent_messages: Vec::new(),
            }),
            io_threads: Mutex::new(threads),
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
        input.write_line(&format!("{escape}{text}"));
        input.sent_messages.push(text.to_owned());
        input.sent_messages.len() as u64
    }

    /// Writes a line that is not counted as a message, such as a slash command.
    pub fn send_command(&self, line: &str) {
        lock(&self.input).write_line(line);
    }

    /// Closes standard input after all queued lines are written.
    pub fn close_input(&self) {
        lock(&self.input).stdin_queue = None;
    }

    /// The number of messages that were sent to this process.
    pub(crate) fn sent_count(&self) -> usize {
        lock(&self.input).sent_messages.len()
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
            let name = self.process.name();
            let seconds = started.elapsed().as_secs_f64();
            let is_closed = self.output.lock().is_closed();
            let exited = if is_closed {
                "; the process has exited"
            } else {
                ""
            };
            let tail = self.log_tail(15);
            format!("{name}: timed out after {seconds:.1} s waiting for {what}{exited}\n{tail}")
        })
    }

    /// Sends `command`, and waits until `poll` finds its answer. demo-chat has shorter timeouts of its own, so the
    /// command is sent again if it fails.
    fn query<T>(
        &self,
        command: &str,
        timeout: Duration,
        poll: impl Fn(&ParsedOutput) -> Option<T>,
    ) -> Result<T> {
        let mut failed_count = self.output.lock().failed_query_count;
        self.send_command(command);
        self.wait(timeout, &format!("the answer to {command}"), |printed| {
            if printed.failed_query_count > failed_count {
                failed_count = printed.failed_query_count;
                self.send_command(command);
            }
            poll(printed)
        })
    }

    /// Sends `/status` and waits for the answer.
    pub fn status(&self, timeout: Duration) -> Result<Status> {
        let before = self.output.lock().status_count;
        self.query("/status", timeout, |printed| {
            let (status, _) = printed.recent_statuses.back()?;
            (printed.status_count > before).then(|| status.clone())
        })
    }

    /// Sends `/members` and waits for the answer. After a timeout, the error shows what the node logged instead.
    pub fn query_members(&self, timeout: Duration) -> Result<Members> {
        self.output.lock().members = None;
        self.query("/members", timeout, |printed| printed.members.clone())
    }

    /// Sends a slash command and waits for its result line, `done …` or `failed …`. Use each command only once per
    /// process, because an earlier result would match too.
    pub fn run_command(&self, command: &str, timeout: Duration) -> Result<String> {
        self.send_command(command);
        let done = format!("done {command}: ");
        let failed = format!("failed {command}: ");
        let is_result = |line: &&String| line.starts_with(&done) || line.starts_with(&failed);
        self.wait(timeout, &format!("the result of {command}"), |printed| {
            printed.log_lines.iter().find(is_result).cloned()
        })
    }

    /// Waits for the outcome of message `number`.
    pub fn wait_for_outcome(&self, number: u64, timeout: Duration) -> Result<Outcome> {
        let what = format!("the outcome of message {number}");
        self.wait(timeout, &what, |printed| {
            printed.outcomes.get(&number).cloned()
        })
    }

    /// Sends a message, waits until it is acknowledged, and returns its log index.
    pub fn send_and_wait(&self, text: &str, timeout: Duration) -> Result<u64> {
        let number = self.send(text);
        match self.wait_for_outcome(number, timeout)? {
            Outcome::Ack(index) => Ok(index),
            other => bail!(
                "node {}: {text:?} is not committed: {other:?}\n{}",
                self.args.id,
                self.log_tail(15)
            ),
        }
    }

    /// Waits for a log line that contains all `words`, ignoring case, and returns it.
    pub fn wait_log(&self, words: &[&str], timeout: Duration) -> Result<String> {
        let words: Vec<String> = words.iter().map(|w| w.to_lowercase()).collect();
        let matches = |line: &&String| words.iter().all(|w| line.to_lowercase().contains(w));
        let what = format!("a log line containing {words:?}");
        self.wait(timeout, &what, |printed| {
            printed.log_lines.iter().find(matches).cloned()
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
        let ended = self
            .process
            .wait(timeout)
            .map_err(|error| anyhow!("{error}\n{}", self.log_tail(15)))?;
        self.join_io_threads();
        Ok(ended)
    }

    /// Whether the process is still running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process.exit_status().is_none()
    }

    /// Takes the recorded input and output of the process, which must have exited.
    #[must_use]
    pub fn take_transcript(&self) -> Transcript {
        let sent_messages = std::mem::take(&mut lock(&self.input).sent_messages);
        let mut printed = std::mem::take(&mut *self.output.lock());
        let mut output_errors = Vec::new();
        let name = &self.args.sender_name;
        for line in printed.malformed_lines {
            output_errors.push(format!("{name} printed a malformed delivery: {line:?}"));
        }
        for number in printed.duplicate_outcomes {
            output_errors.push(format!("{name} answered message {number} twice"));
        }
        let count = sent_messages.len();
        let with_outcome = |(number, text)| (text, printed.outcomes.remove(&number));
        let sent_messages = (1..).zip(sent_messages).map(with_outcome).collect();
        for number in printed.outcomes.into_keys() {
            output_errors.push(format!("{name} answered message {number} of {count}"));
        }
        Transcript {
            sender_name: name.clone(),
            sent_messages,
            deliveries: printed.deliveries,
            output_errors,
        }
    }

    /// The last lines of the node's log, indented for an error message.
    #[must_use]
    pub fn log_tail(&self, lines: usize) -> String {
        let printed = self.output.lock();
        tail(printed.log_lines.iter().map(String::as_str), lines)
    }

    /// Joins the reader and writer threads, which end when the process exits.
    fn join_io_threads(&self) {
        lock(&self.input).stdin_queue = None;
        for thread in lock(&self.io_threads).drain(..) {
            // A panic in a reader thread is ignored here. Its lines are then missing from the output, which the checks
            // detect.
            let _ = thread.join();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        self.join_io_threads();
    }
}

/// Runs a node that is expected to exit by itself. Returns its exit code and its standard error.
pub fn run_until_exit(spec: NodeArgs, timeout: Duration) -> Result<(Option<i32>, String)> {
    if let Some(folder) = spec.log_path.parent() {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
    }
    let node = Node::start(spec)?;
    let status = node.wait_exit(timeout)?;
    let printed = node.output.lock();
    Ok((status.code(), printed.log_text()))
}
