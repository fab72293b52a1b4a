//! Parses a node's output as it arrives.
//!
//! Standard output carries deliveries, `index<TAB>from<TAB>text`, and nothing else. Standard error carries
//! outcomes (`ack n index`, `err n REASON`, `unknown n REASON`), a JSON line for each `/status`, and logs.
//!
//! A line without a newline was truncated by a kill. It is ignored, because it may contain an incomplete number.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write as _};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use processes::lock;
use serde::Deserialize;

/// A delivered chat message, which a node prints as one line of standard output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The message's log index.
    pub index: u64,
    /// The name of the sender.
    pub from: String,
    /// The text of the message, with control characters escaped.
    pub text: String,
}

impl Delivery {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(3, '\t');
        let index = fields.next()?.parse().ok()?;
        Some(Self {
            index,
            from: fields.next()?.to_owned(),
            text: fields.next()?.to_owned(),
        })
    }
}

/// The outcome that a node printed for a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The message was committed at this index.
    Ack(u64),
    /// The message was refused for this reason. It is not in the log and never will be.
    Err(String),
    /// The outcome is unknown: the message may be in the log, or may still be appended.
    Unknown(String),
}

impl Outcome {
    /// Parses `ack n index`, `err n REASON` or `unknown n REASON` into the message number and the outcome.
    fn parse(line: &str) -> Option<(u64, Self)> {
        let mut words = line.splitn(3, ' ');
        let kind = words.next()?;
        let number = words.next()?.parse().ok()?;
        let rest = words.next()?;
        let outcome = match kind {
            "ack" => Self::Ack(rest.parse().ok()?),
            "err" => Self::Err(rest.to_owned()),
            "unknown" => Self::Unknown(rest.to_owned()),
            _ => return None,
        };
        Some((number, outcome))
    }
}

/// A node's response to the `/status` command.
#[derive(Clone, Debug, Deserialize)]
pub struct Status {
    /// The id of the node that answered.
    pub id: u64,
    /// The node's role: `leader`, `follower`, `candidate` or `pre-candidate`.
    pub role: String,
    /// The id of the leader, if the node knows it.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// The node's commit index.
    pub commit: u64,
    /// The index of the last entry that the node has applied.
    pub applied: u64,
    /// All nodes of the cluster.
    pub members: Vec<Member>,
    /// The phase of the node, such as `forming` or `running`.
    pub phase: String,
    /// The members that the node is waiting for while the cluster is forming.
    pub waiting_for: serde_json::Value,
    /// The cluster's id, if the node knows it.
    pub cluster: Option<String>,
    /// The number of messages that the node has accepted and that have no outcome yet.
    pub proposals_waiting: usize,
}

/// A member of the cluster, as the answering node sees it.
#[derive(Clone, Debug, Deserialize)]
pub struct Member {
    /// The member's node id.
    pub id: u64,
    /// The address at which other nodes reach the member.
    pub address: String,
    /// Whether the answering node is connected to the member.
    pub connected: bool,
    /// The member's role, if it is known: `voter`, `learner`, `joining` or `leaving`.
    pub role: Option<String>,
}

/// A node's response to the `/members` command.
#[derive(Clone, Debug, Deserialize)]
pub struct Members {
    /// The id of the leader, which provided this list.
    pub leader: u64,
    /// All voters and learners.
    pub members: Vec<Member>,
    /// How many voters may fail, or `None` if the leader does not know this yet.
    pub tolerance: Option<FailureTolerance>,
}

/// The number of voters that may fail without the cluster losing its majority.
#[derive(Clone, Debug, Deserialize)]
pub struct FailureTolerance {
    /// The number of additional voters that may fail, given the voters that are healthy now.
    pub now: usize,
    /// The number of voters that could fail if all voters were healthy.
    pub possible: usize,
}

/// Everything that a process has printed so far.
#[derive(Debug, Default)]
pub struct ParsedOutput {
    /// The delivered messages, in order.
    pub deliveries: Vec<Delivery>,
    /// Lines on standard output that could not be parsed as deliveries.
    pub malformed_lines: Vec<String>,
    /// The outcome of each message, by message number.
    pub outcomes: BTreeMap<u64, Outcome>,
    /// The numbers of the messages for which more than one outcome was printed.
    pub duplicate_outcomes: Vec<u64>,
    /// The last 16 answers to `/status`, each as a parsed value and as the original line.
    pub recent_statuses: VecDeque<(Status, String)>,
    /// The total number of answers to `/status`.
    pub status_count: usize,
    /// The latest answer to `/members`.
    pub members: Option<Members>,
    /// How often `/status` or `/members` has failed, for example because of a timeout inside demo-chat.
    pub(crate) failed_query_count: usize,
    /// The most recent log lines, which are the lines of standard error other than message outcomes and command
    /// responses.
    pub log_lines: VecDeque<String>,
    /// How many of the two streams (standard output and standard error) have been closed.
    closed_stream_count: u8,
}

/// The maximum number of log lines kept in memory. The log file contains all lines.
const MAX_LOG_LINES: usize = 5_000;

impl ParsedOutput {
    /// Returns whether standard output and standard error have both been closed, so that nothing more will be printed.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed_stream_count == 2
    }

    /// The log indexes of the acknowledged messages.
    pub(crate) fn ack_indexes(&self) -> impl Iterator<Item = u64> {
        self.outcomes.values().filter_map(|outcome| match outcome {
            Outcome::Ack(index) => Some(*index),
            _ => None,
        })
    }

    /// Returns the log lines that are in memory as a single string.
    #[must_use]
    pub fn log_text(&self) -> String {
        self.log_lines
            .iter()
            .fold(String::new(), |text, line| text + line + "\n")
    }

    fn parse_stdout(&mut self, line: &str) {
        match Delivery::parse(line) {
            Some(delivery) => self.deliveries.push(delivery),
            None => self.malformed_lines.push(line.to_owned()),
        }
    }

    fn parse_stderr(&mut self, line: &str) {
        if let Some((number, outcome)) = Outcome::parse(line) {
            if self.outcomes.insert(number, outcome).is_some() {
                self.duplicate_outcomes.push(number);
            }
        } else if line.starts_with('{')
            && let Ok(status) = serde_json::from_str(line)
        {
            self.recent_statuses.push_back((status, line.to_owned()));
            self.status_count += 1;
            if self.recent_statuses.len() > 16 {
                self.recent_statuses.pop_front();
            }
        } else if line.starts_with('{')
            && let Ok(members) = serde_json::from_str(line)
        {
            self.members = Some(members);
        } else {
            if line == "demo-chat: the node does not answer" || line.starts_with("failed /members")
            {
                self.failed_query_count += 1;
            }
            self.log_lines.push_back(line.to_owned());
            if self.log_lines.len() > MAX_LOG_LINES {
                self.log_lines.pop_front();
            }
        }
    }
}

/// A shared [`ParsedOutput`]. Two reader threads fill it, and other threads can wait for changes.
#[derive(Debug, Default)]
pub struct SharedOutput {
    parsed: Mutex<ParsedOutput>,
    changed: Condvar,
}

impl SharedOutput {
    /// Starts threads that read standard output and standard error until they are closed. Standard error is also copied
    /// to `log`.
    pub(crate) fn spawn_readers(
        stdout: impl Read + Send + 'static,
        stderr: impl Read + Send + 'static,
        mut log: File,
    ) -> (Arc<Self>, Vec<JoinHandle<()>>) {
        let output = Arc::new(Self::default());
        let first = Arc::clone(&output);
        let second = Arc::clone(&output);
        let readers = vec![
            thread::spawn(move || first.read_lines(stdout, ParsedOutput::parse_stdout)),
            thread::spawn(move || {
                second.read_lines(stderr, |printed, line| {
                    // The log file is only for debugging, so a write error is ignored.
                    let _ = writeln!(log, "{line}");
                    printed.parse_stderr(line);
                });
            }),
        ];
        (output, readers)
    }

    fn read_lines(&self, stream: impl Read, mut take: impl FnMut(&mut ParsedOutput, &str)) {
        let mut reader = BufReader::with_capacity(64 * 1024, stream);
        let mut line = Vec::new();
        loop {
            line.clear();
            // A read error means that the process has exited.
            let read = reader.read_until(b'\n', &mut line).unwrap_or(0);
            let whole = line.pop() == Some(b'\n');
            if read == 0 || !whole {
                break;
            }
            let text = String::from_utf8_lossy(&line);
            take(&mut self.lock(), &text);
            // Wake the waiters only when the buffer is empty. Waking them for each line would slow down the reader.
            if reader.buffer().is_empty() {
                self.changed.notify_all();
            }
        }
        self.lock().closed_stream_count += 1;
        self.changed.notify_all();
    }

    /// Locks the output printed so far. The reader threads wait while the guard is held.
    pub fn lock(&self) -> MutexGuard<'_, ParsedOutput> {
        lock(&self.parsed)
    }

    /// Waits until `poll` returns a value. Returns `None` after `timeout`, or when standard output and standard error
    /// are both closed.
    pub fn wait<T>(
        &self,
        timeout: Duration,
        mut poll: impl FnMut(&ParsedOutput) -> Option<T>,
    ) -> Option<T> {
        let deadline = Instant::now() + timeout;
        let mut printed = self.lock();
        loop {
            if let Some(found) = poll(&printed) {
                return Some(found);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || printed.is_closed() {
                return None;
            }
            // Wake up regularly, because a reader thread does not notify waiters while it still has buffered input.
            let turn = left.min(Duration::from_millis(50));
            let woken = self.changed.wait_timeout(printed, turn);
            printed = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_last_line_is_ignored() {
        let log = std::env::temp_dir().join(format!("raft-actor-output-{}", std::process::id()));
        let (output, readers) = SharedOutput::spawn_readers(
            &b"7\tann\thello\tyou\n8\tann\tcu"[..],
            &b"a log line\nack 1 7\nunknown 2 it broke\nerr 3 busy\nack 4 10"[..],
            File::create(&log).unwrap(),
        );
        for reader in readers {
            reader.join().unwrap();
        }
        std::fs::remove_file(log).unwrap();

        let printed = output.lock();
        let hello = Delivery {
            index: 7,
            from: "ann".into(),
            text: "hello\tyou".into(),
        };
        assert_eq!(printed.deliveries, [hello]);
        assert_eq!(printed.log_lines, ["a log line"]);
        let outcomes: Vec<_> = printed.outcomes.clone().into_iter().collect();
        assert_eq!(
            outcomes,
            [
                (1, Outcome::Ack(7)),
                (2, Outcome::Unknown("it broke".into())),
                (3, Outcome::Err("busy".into())),
            ]
        );
    }
}
