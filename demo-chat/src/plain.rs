//! Plain mode: line-based input and output for scripts.
//!
//! Each line of the standard input is a message. For the n-th message, one line on the standard error reports the
//! outcome:
//!
//! - `ack n index`: the message is committed at this log index;
//! - `err n REASON`: the message is not in the log and never will be;
//! - `unknown n REASON`: the message may be committed, now or later.
//!
//! Commands (`/help` lists them), including unknown ones, do not count as messages. `/status` and `/members` write a
//! line of JSON to the standard error. Other cluster commands write a line that repeats the command:
//! `done /remove 3: …` or `failed /remove 3: …`. `/leave` ends the program once the other nodes know that this node has
//! left.
//!
//! Messages are proposed in input order, and many can be in flight at once. Outcomes are reported as they arrive.
//! Reading pauses while too many messages are in flight.
//!
//! The standard output contains only delivered messages: `index<TAB>from<TAB>text`, with control characters
//! [escaped](chat::escape_into). If older entries were compacted, a line on the standard error reports the missing
//! range, and delivery starts at the first entry that is still in the log.
//!
//! With `connect`, a line on the standard error reports when the client connects to the cluster or loses the
//! connection.
//!
//! The node keeps running when the input ends. `/quit` waits until the earlier messages have an outcome and are
//! delivered, then shuts the node down. SIGTERM and SIGINT shut it down without waiting for messages. The program also
//! ends when the reader closes the standard output. If further input is waiting at the end, a line on the standard error
//! says so.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::io::{self, BufReader};
use std::time::Duration;

use actix::{Actor, Arbiter};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft_actor::ProposeError;
use raft_http::StderrQueue;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::args::Settings;
use crate::chat::{self, Message};
use crate::command::{self, Entry};
use crate::lines::{Line, Lines};
use crate::logs;
use crate::node::{Event, Exit, Node, Outcome};
use crate::printer::{Flush, Printed, Printer};
use crate::wish::{Said, WISHES_MAX};

/// The limits on the number and the total size of messages in flight. Reading pauses at either limit.
const OUTSTANDING_MAX: usize = 1024;
const OUTSTANDING_BYTES_MAX: usize = 16 << 20;
/// How many lines are read ahead.
const LINES_AHEAD: usize = 16;
const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// The capacity of the queue for notices about missing entries.
const GAPS_MAX: usize = 1;
/// How long `/quit` waits for earlier messages to be committed and delivered.
const QUIT_PATIENCE: Duration = Duration::from_secs(5);
/// The timeout for each step before the program exits: collecting outcomes and flushing the output.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// Runs a node until it ends.
pub(crate) async fn run(settings: Settings) -> Exit {
    let stderr = match StderrQueue::start() {
        Ok(stderr) => stderr,
        Err(error) => {
            return Exit::failed_start(format!(
                "cannot start a thread for the standard error: {error}"
            ));
        }
    };
    let writer = stderr.clone();
    logs::start(move || writer.clone());

    let Settings { mode, name, .. } = settings;
    let mut exit = match Node::start(mode, STATUS_INTERVAL).await {
        Ok(mut node) => {
            let name = chat::name(name, node.id().await);
            let exit = converse(&mut node, name, &stderr).await;
            node.close(exit).await
        }
        Err(exit) => exit,
    };

    let last_line = exit
        .message
        .take()
        .map(|message| crate::stderr::line(&message));
    stderr.drain(last_line.unwrap_or_default(), LAST_WORDS);
    exit
}

async fn converse(node: &mut Node, name: String, stderr: &StderrQueue) -> Exit {
    let (told, mut printed) = watch::channel(Printed::default());
    // The printer gets its own thread, because writes to the standard output can block.
    let thread = Arbiter::new();
    let (tell_gap, mut gaps) = mpsc::channel(GAPS_MAX);
    let printer = Printer::start_in_arbiter(&thread.handle(), move |_| {
        Printer::new(io::stdout(), told, tell_gap)
    });

    let mut lines = match read_stdin(Message::text_len_max(&name)) {
        Ok(lines) => lines,
        Err(error) => {
            return Exit::failed_start(format!(
                "cannot start a thread for the standard input: {error}"
            ));
        }
    };

    node.subscribe(printer.clone().recipient(), printer.clone().recipient())
        .await;

    let mut talk = Talk::new(name);
    if let Some(url) = node.demo_url() {
        talk.say(format!("demo-chat: open {url} in a browser\n"));
    }
    if let Some(notice) = node.continuation_notice() {
        talk.say(crate::stderr::line(&notice));
    }

    let mut outcomes = FuturesUnordered::new();
    let mut wishes = FuturesUnordered::new();
    let mut input_ended = false;
    let mut quitting: Option<Instant> = None;
    let started = Instant::now();
    let mut cause = None;

    let exit = loop {
        let may_read = !input_ended && quitting.is_none() && !node.is_ending() && talk.has_room();
        if let Some(until) = quitting
            && (until <= Instant::now() || talk.is_settled(printed.borrow().through))
        {
            node.shut_down();
            quitting = None;
        }

        tokio::select! {
            event = node.next() => match event {
                Event::Over(exit) => break exit,
                Event::Connection(connection) => {
                    talk.say(format!("demo-chat: {}\n", chat::one_line(&connection.to_string())));
                }
                Event::Ending => {}
            },
            Some(outcome) = outcomes.next(), if !outcomes.is_empty() => {
                if matches!(outcome, (_, Outcome::Committed(_))) {
                    node.has_taken_part();
                }
                talk.settle(outcome);
            },
            Some(said) = wishes.next(), if !wishes.is_empty() => talk.say(line_of(said)),
            Some(gap) = gaps.recv() => talk.say(format!("demo-chat: {gap}\n")),
            () = stderr.room(), if talk.has_to_tell() => talk.tell(stderr),
            line = lines.recv(), if may_read => match line {
                Some(Line::TooLong { len }) => talk.refuse_too_long(len),
                Some(Line::Whole(line)) => match std::str::from_utf8(&line) {
                    Err(error) => talk.refuse(&format!("the line is not UTF-8: {error}")),
                    Ok(line) => match Entry::parse(crate::platform::trim_line(line)) {
                        Entry::Message(text) => {
                            let n = talk.begin(text);
                            let outcome = node.propose(&talk.name, text, None);
                            outcomes.push(async move { (n, outcome.await) });
                        }
                        Entry::Quit => quitting = Some(Instant::now() + QUIT_PATIENCE),
                        Entry::Status => match node.status_json().await {
                            Some(status) => talk.say(status + "\n"),
                            None => talk.say("demo-chat: the node does not answer\n".into()),
                        },
                        Entry::Wish(wish) if wishes.len() >= WISHES_MAX => {
                            talk.say(format!("failed {wish}: too many commands are waiting, try again later\n"));
                        }
                        Entry::Wish(wish) => wishes.push(node.ask(wish)),
                        Entry::Control(control, id) => talk.say(line_of(node.control(control, id).await)),
                        Entry::Help => talk.say(format!("demo-chat: {}\n", command::HELP)),
                        Entry::Unknown(line) => {
                            let line = chat::one_line(&line.chars().take(80).collect::<String>());
                            talk.say(match command::usage(&line) {
                                Some(usage) => format!("demo-chat: invalid command {line}: {usage}\n"),
                                None => format!("demo-chat: unknown command {line}: {}\n", command::HELP),
                            });
                        }
                    },
                },
                None => input_ended = true,
            },
            Ok(()) = printed.changed() => {
                node.has_taken_part();
                if let Some(error) = &printed.borrow_and_update().failed {
                    cause = Some(stdout_failed(error));
                    node.shut_down();
                }
            },
            () = sleep_until(quitting.unwrap_or(started)), if quitting.is_some() => {}
        }
    };

    let last_outcomes = async {
        while let Some(outcome) = outcomes.next().await {
            talk.settle(outcome);
        }
    };
    let _ = timeout(LAST_WORDS, last_outcomes).await;
    talk.give_up();
    if !lines.is_empty() {
        let count = talk.count;
        talk.say(format!(
            "demo-chat: not sent: the input after message {count}\n"
        ));
    }

    let last_wishes = async {
        while let Some(said) = wishes.next().await {
            talk.say(line_of(said));
        }
    };
    let _ = timeout(LAST_WORDS, last_wishes).await;

    let _ = timeout(LAST_WORDS, printer.send(Flush)).await;
    let last_words = async {
        while talk.has_to_tell() {
            stderr.room().await;
            talk.tell(stderr);
        }
    };
    let _ = timeout(LAST_WORDS, last_words).await;

    match cause {
        Some(cause) if exit.code == 0 => cause,
        _ => exit,
    }
}

/// Reads the standard input on a dedicated thread, because reads block. The program does not wait for that thread.
fn read_stdin(len_max: usize) -> io::Result<mpsc::Receiver<Line>> {
    let (read, lines) = mpsc::channel(LINES_AHEAD);
    std::thread::Builder::new().name("stdin".into()).spawn(move || {
        let mut input = Lines::new(BufReader::with_capacity(1 << 16, io::stdin().lock()), len_max);
        loop {
            match input.next_line() {
                Ok(Some(line)) => {
                    if read.blocking_send(line).is_err() {
                        return;
                    }
                }
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(%error, "cannot read the standard input, and ignoring it from now on");
                    return;
                }
            }
        }
    })?;
    Ok(lines)
}

/// Formats the result of a request as one line.
fn line_of(said: Said) -> String {
    match said {
        Said::Members { json, .. } => json + "\n",
        Said::Line(line) => chat::one_line(&line) + "\n",
    }
}

/// Converts a write error on the standard output into an exit code and message. A broken pipe is not a failure.
fn stdout_failed(error: &io::Error) -> Exit {
    let message = format!("cannot write to the standard output: {error}");
    if error.kind() == io::ErrorKind::BrokenPipe {
        Exit {
            code: 0,
            message: Some(message),
        }
    } else {
        Exit::failed(message)
    }
}

/// Numbers the messages and reports the outcome of each.
struct Talk {
    name: String,
    /// The number of messages read so far.
    count: u64,
    /// The encoded length of each message in flight, by message number.
    outstanding: BTreeMap<u64, usize>,
    outstanding_bytes: usize,
    /// The greatest index that was acknowledged.
    acked: u64,
    /// Lines that are queued for the standard error, whose reader may be slow.
    telling: VecDeque<String>,
}

impl Talk {
    fn new(name: String) -> Self {
        Self {
            name,
            count: 0,
            outstanding: BTreeMap::new(),
            outstanding_bytes: 0,
            acked: 0,
            telling: VecDeque::new(),
        }
    }

    fn has_room(&self) -> bool {
        self.outstanding.len() + self.telling.len() < OUTSTANDING_MAX
            && self.outstanding_bytes < OUTSTANDING_BYTES_MAX
    }

    /// Whether every message has an outcome and every acknowledged message is printed. `shown` is the last printed
    /// index.
    fn is_settled(&self, shown: u64) -> bool {
        self.outstanding.is_empty() && self.acked <= shown
    }

    /// Records a message as in flight and returns its number.
    fn begin(&mut self, text: &str) -> u64 {
        let len = Message::encoded_len(&self.name, text.len());
        self.count += 1;
        self.outstanding.insert(self.count, len);
        self.outstanding_bytes += len;
        self.count
    }

    /// Assigns a number to a message that cannot be proposed, and reports `err` for it.
    fn refuse(&mut self, reason: &str) {
        self.count += 1;
        self.say_outcome("err", self.count, reason);
    }

    fn refuse_too_long(&mut self, text_len: usize) {
        let error = ProposeError::TooLarge {
            len: Message::encoded_len(&self.name, text_len),
            max: chat::COMMAND_BYTES_MAX,
        };
        self.refuse(&chat::describe_too_long(&error));
    }

    fn settle(&mut self, (n, outcome): (u64, Outcome)) {
        let Some(len) = self.outstanding.remove(&n) else {
            return;
        };
        self.outstanding_bytes -= len;

        match outcome {
            Outcome::Committed(index) => {
                self.acked = self.acked.max(index);
                self.say_outcome("ack", n, index);
            }
            Outcome::Failed(reason) => self.say_outcome("err", n, reason),
            Outcome::Unknown(reason) => self.say_outcome("unknown", n, reason),
        }
    }

    /// Reports `unknown` for every message that is still in flight when the program exits.
    fn give_up(&mut self) {
        self.outstanding_bytes = 0;
        for n in std::mem::take(&mut self.outstanding).into_keys() {
            self.say_outcome(
                "unknown",
                n,
                "the program ended before the outcome was known",
            );
        }
    }

    /// Queues `line` for the standard error. The line must end with a newline.
    fn say(&mut self, line: String) {
        self.telling.push_back(line);
    }

    fn say_outcome(&mut self, word: &str, n: u64, what: impl Display) {
        self.say(format!(
            "{word} {n} {}\n",
            chat::one_line(&what.to_string())
        ));
    }

    fn has_to_tell(&self) -> bool {
        !self.telling.is_empty()
    }

    /// Passes queued lines to `stderr` until its queue is full.
    fn tell(&mut self, stderr: &StderrQueue) {
        while let Some(line) = self.telling.pop_front() {
            if let Err(line) = stderr.push(line) {
                self.telling.push_front(line);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use actix::MailboxError;
    use raft_actor::errors::UnknownCause;
    use raft_actor::{Committed, LogIndex, Term};

    use super::*;

    #[test]
    fn each_message_gets_one_outcome() {
        let mut talk = Talk::new("ada".into());
        assert_eq!(talk.begin("a"), 1);
        talk.refuse_too_long(2 << 20);
        for text in ["b", "c", "d", "e"] {
            talk.begin(text);
        }

        let committed = Committed::new(LogIndex(9), Term(1), "");
        talk.settle((3, Ok(Ok(committed)).into()));
        talk.settle((1, Ok(Err(ProposeError::Busy)).into()));
        let timed_out = ProposeError::Unknown {
            cause: UnknownCause::TimedOut,
            id: None,
        };
        talk.settle((4, Ok(Err(timed_out)).into()));
        talk.settle((5, Err(MailboxError::Closed).into()));
        assert!(!talk.is_settled(9));

        talk.give_up();
        assert!(talk.is_settled(9) && !talk.is_settled(8));
        assert_eq!(talk.outstanding_bytes, 0);

        let told: Vec<String> = talk.telling.into();
        assert_eq!(
            told,
            [
                "err 2 the command has 2097163 bytes, but the limit is 1048576 (the setting `max_command_bytes`)\n",
                "ack 3 9\n",
                "err 1 too many proposals are pending: try again later\n",
                "unknown 4 the outcome was not known in time\n",
                "unknown 5 the node ended before it answered\n",
                "unknown 6 the program ended before the outcome was known\n",
            ]
        );
    }

    #[test]
    fn reading_pauses_when_too_much_waits() {
        let mut talk = Talk::new("ada".into());
        for _ in 0..OUTSTANDING_MAX {
            assert!(talk.has_room());
            talk.begin("x");
        }
        assert!(!talk.has_room());

        talk.settle((1, Ok(Err(ProposeError::Busy)).into()));
        assert!(!talk.has_room(), "the outcome is not told yet");
        talk.telling.clear();
        assert!(talk.has_room());

        talk.begin(&"x".repeat(OUTSTANDING_BYTES_MAX));
        talk.settle((2, Ok(Err(ProposeError::Busy)).into()));
        talk.settle((3, Ok(Err(ProposeError::Busy)).into()));
        assert!(!talk.has_room(), "too many bytes");
    }
}
