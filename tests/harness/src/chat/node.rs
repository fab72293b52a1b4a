//! One process: a single run of a node (a `Life`), from start to exit.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use processes::{Process, Signal, command, lock, tail};

use crate::chat::output::{Delivery, Members, Outcome, Output, Printed, Status};

/// How a node is started.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The program.
    pub demo_chat: PathBuf,
    /// `--id`
    pub id: u64,
    /// `--name`
    pub name: String,
    /// `--peers`
    pub peers: String,
    /// Instead of `--id` and `--peers`: `--at` this address, to join these members ("": to wait for an invitation),
    /// or to lead.
    pub at: Option<(String, Option<String>)>,
    /// `--data`
    pub data: PathBuf,
    /// More arguments.
    pub args: Vec<String>,
    /// Where its standard error is kept, of one life after the other.
    pub log: PathBuf,
}

/// A running node. Dropped, it is killed.
#[derive(Debug)]
pub struct Node {
    /// What it was started with.
    pub spec: Spec,
    /// What it prints.
    pub output: Arc<Output>,
    process: Process,
    input: Mutex<Input>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Debug)]
struct Input {
    /// To the thread that writes: a node that reads slowly, or is stopped, holds up nobody.
    lines: Option<mpsc::Sender<String>>,
    /// The messages, in the order of their numbers, which begin with 1.
    sent: Vec<String>,
}

impl Input {
    fn write(&self, line: &str) {
        if let Some(lines) = &self.lines {
            // This fails only after the process has exited. The caller then gets no answer.
            let _ = lines.send(format!("{line}\n"));
        }
    }
}

/// What is known of a process that has ended.
#[derive(Debug)]
pub struct Life {
    /// The node's name.
    pub name: String,
    /// Its messages, with what it said of each.
    pub sent: Vec<(String, Option<Outcome>)>,
    /// What it delivered.
    pub deliveries: Vec<Delivery>,
    /// What it did that no node may do: other lines than deliveries, two answers to one message.
    pub faults: Vec<String>,
}

impl Node {
    /// Starts it. Whether it runs is for the caller to see.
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
                // The process is gone: what it did not read has no answer either.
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

    /// Its process id.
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

    /// Writes a line that is a command, or anything else that gets no number.
    pub fn command(&self, line: &str) {
        lock(&self.input).write(line);
    }

    /// Ends its standard input, when all that was sent is written.
    pub fn close_input(&self) {
        lock(&self.input).lines = None;
    }

    /// The number of messages that were sent to this process.
    pub(crate) fn sent(&self) -> usize {
        lock(&self.input).sent.len()
    }

    /// Waits until `look` finds what it looks for in what the node prints; `what` says what that is.
    pub fn wait<T>(
        &self,
        timeout: Duration,
        what: &str,
        look: impl FnMut(&Printed) -> Option<T>,
    ) -> Result<T> {
        let started = Instant::now();
        self.output.wait(timeout, look).with_context(|| {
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

    /// Asks for its status and waits for the answer.
    pub fn status(&self, timeout: Duration) -> Result<Status> {
        let before = self.output.lock().statuses_count;
        self.command("/status");
        self.wait(timeout, "the answer to /status", |printed| {
            let (status, _) = printed.statuses.back()?;
            (printed.statuses_count > before).then(|| status.clone())
        })
    }

    /// Asks for the members and waits for the answer; what was answered instead is the error.
    pub fn members(&self, timeout: Duration) -> Result<Members> {
        self.output.lock().members = None;
        self.command("/members");
        self.wait(timeout, "the answer to /members", |printed| {
            printed.members.clone()
        })
    }

    /// Types a command, and waits for the line that says what came of it: `done …` or `failed …`. Each is to be typed once.
    pub fn wish(&self, command: &str, timeout: Duration) -> Result<String> {
        self.command(command);
        let (done, failed) = (format!("done {command}: "), format!("failed {command}: "));
        let is_it = |line: &&String| line.starts_with(&done) || line.starts_with(&failed);
        self.wait(timeout, &format!("the result of {command}"), |printed| {
            printed.log.iter().find(is_it).cloned()
        })
    }

    /// Waits for what it says of message `number`.
    pub fn outcome(&self, number: u64, timeout: Duration) -> Result<Outcome> {
        let what = format!("the outcome of message {number}");
        self.wait(timeout, &what, |printed| {
            printed.outcomes.get(&number).cloned()
        })
    }

    /// Sends a message and waits for its index.
    pub fn say(&self, text: &str, timeout: Duration) -> Result<u64> {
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

    /// Waits for a line of its log that contains every one of `words`, whatever their case, and returns it.
    pub fn logged(&self, words: &[&str], timeout: Duration) -> Result<String> {
        let words: Vec<String> = words.iter().map(|w| w.to_lowercase()).collect();
        let matches = |line: &&String| words.iter().all(|w| line.to_lowercase().contains(w));
        let what = format!("a log line containing {words:?}");
        self.wait(timeout, &what, |printed| {
            printed.log.iter().find(matches).cloned()
        })
    }

    /// Sends it a signal. A process that has ended already is nobody's trouble.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// `kill -9`.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Waits for its end.
    pub fn wait_exit(&self, timeout: Duration) -> Result<ExitStatus> {
        let ended = self.process.wait(timeout);
        let ended = ended.map_err(|error| anyhow!("{error}\n{}", self.tail(15)))?;
        self.join();
        Ok(ended)
    }

    /// Whether the process has not ended yet.
    #[must_use]
    pub fn runs(&self) -> bool {
        self.process.ended().is_none()
    }

    /// What is known of the process, which must have ended.
    #[must_use]
    pub fn life(&self) -> Life {
        let sent = std::mem::take(&mut lock(&self.input).sent);
        let mut printed = std::mem::take(&mut *self.output.lock());
        let mut faults = Vec::new();
        let name = &self.spec.name;
        for line in printed.not_deliveries {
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
        Life {
            name: name.clone(),
            sent,
            deliveries: printed.deliveries,
            faults,
        }
    }

    /// The last lines of its log.
    #[must_use]
    pub fn tail(&self, lines: usize) -> String {
        let printed = self.output.lock();
        tail(printed.log.iter().map(String::as_str), lines)
    }

    /// Waits for the threads that read and write, which end with the process.
    fn join(&self) {
        lock(&self.input).lines = None;
        for thread in lock(&self.threads).drain(..) {
            // A reader that panicked has lost lines, and the checks will say so.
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

/// A program that is expected to end by itself: its exit code and what it wrote on standard error.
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
