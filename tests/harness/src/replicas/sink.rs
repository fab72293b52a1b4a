//! Subscribers that record the events they receive.
//!
//! Each event is written to a file as one line before it counts as handled:
//!
//! - `life` (this literal word): a subscription began;
//! - `INDEX TERM R|L HASH`: a command, replayed or live;
//! - `snapshot INDEX CHUNKS HASH COUNTER`: a snapshot that replaces compacted commands;
//! - `broken WHY`: a snapshot that could not be read.
//!
//! A line without a newline was truncated by a kill, so its event counts as not handled.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use actix::prelude::*;
use anyhow::{Context as _, Result, bail, ensure};
use raft_actor::{Compacted, DeliveredBatch};
use tokio::sync::watch;

use super::machine::{FnvHasher, summarize_snapshot};

/// A subscriber that writes its events to a file. It is an actor with its own thread.
pub struct EventRecorder {
    file: File,
    resume: watch::Receiver<bool>,
}

impl EventRecorder {
    /// Creates a subscriber that appends its events to `file`. It handles no commands until `resume` is true.
    pub fn new(mut file: File, resume: watch::Receiver<bool>) -> std::io::Result<Self> {
        file.write_all(b"life\n")?;
        Ok(Self { file, resume })
    }

    /// Appends `lines` with a single write, so that a kill can truncate only the last line.
    fn append_lines(&mut self, lines: &str) {
        if let Err(error) = self.file.write_all(lines.as_bytes()) {
            eprintln!("replica: a sink cannot write: {error}");
            std::process::exit(1);
        }
    }
}

impl Actor for EventRecorder {
    type Context = Context<Self>;
}

impl Handler<DeliveredBatch> for EventRecorder {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, batch: DeliveredBatch, _: &mut Self::Context) -> Self::Result {
        let mut resume = self.resume.clone();
        let waiting = async move {
            // An error means that the sender was dropped, because the subscription or the replica has ended.
            let _ = resume.wait_for(|resume| *resume).await;
        };
        let waiting = waiting.into_actor(self).map(move |(), sink, _| {
            let mut lines = String::new();
            for event in batch.0.iter() {
                let kind = if event.replay { 'R' } else { 'L' };
                let hash = FnvHasher::hash_bytes(&event.command);
                lines.push_str(&format!(
                    "{} {} {kind} {hash:016x}\n",
                    event.index, event.term
                ));
            }
            sink.append_lines(&lines);
        });
        AtomicResponse::new(Box::pin(waiting))
    }
}

impl Handler<Compacted> for EventRecorder {
    type Result = ();

    fn handle(&mut self, compacted: Compacted, _: &mut Self::Context) {
        let line = match compacted {
            Compacted::Gap { from, first } => format!("broken a gap from {from} to {first}\n"),
            Compacted::Snapshot(mut reader) => match summarize_snapshot(&mut reader) {
                Ok((chunks, hash, counter)) => {
                    let last = reader.last().index;
                    format!("snapshot {last} {chunks} {hash:016x} {counter}\n")
                }
                Err(error) => format!("broken {error}\n"),
            },
        };
        self.append_lines(&line);
    }
}

/// An event that a subscriber has recorded in its file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A subscription began.
    Started,
    /// A command was delivered.
    Command {
        /// The log index of the command.
        index: u64,
        /// The term of its log entry.
        term: u64,
        /// Whether the command may have been delivered before.
        is_replay: bool,
        /// The hash of the command's bytes.
        hash: String,
    },
    /// A snapshot was delivered instead of compacted commands.
    Snapshot {
        /// The last index that the snapshot covers.
        index: u64,
        /// The number of chunks of bulk data.
        chunk_count: usize,
        /// The hash of the bulk data.
        bulk_hash: String,
        /// The value of the state machine's counter in the snapshot.
        counter: u64,
    },
}

/// Reads the events that a subscriber wrote to `file`.
pub fn read_events(file: &Path) -> Result<Vec<Event>> {
    let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    // A line that was truncated by a kill is either the last in the file, or runs into the word `life`, which the next
    // subscription writes when it starts.
    let mut events = Vec::new();
    for line in whole.lines() {
        let line = match line.strip_suffix("life") {
            Some(_) => "life",
            None => line,
        };
        events.push(parse_event(line).with_context(|| format!("{}: {line:?}", file.display()))?);
    }
    Ok(events)
}

fn parse_event(line: &str) -> Result<Event> {
    let words: Vec<_> = line.split(' ').collect();
    Ok(match words[..] {
        ["life"] => Event::Started,
        ["snapshot", index, chunks, hash, counter] => Event::Snapshot {
            index: index.parse()?,
            chunk_count: chunks.parse()?,
            bulk_hash: hash.to_owned(),
            counter: counter.parse()?,
        },
        [index, term, kind @ ("R" | "L"), hash] => {
            ensure!(hash.len() == 16, "no hash");
            Event::Command {
                index: index.parse()?,
                term: term.parse()?,
                is_replay: kind == "R",
                hash: hash.to_owned(),
            }
        }
        _ => bail!("no event"),
    })
}
