//! The state in memory that the replay archives were recorded with. It remembers everything that the library has passed
//! to it.
//!
//! The recorder compiles this file against every old commit, so it does not use the library. The archives depend on its
//! behaviour and on its encoding: add commands, but change none.

use serde::{Deserialize, Deserializer, Serialize};
use serde_bytes::ByteBuf;

/// The position and the times of a log entry.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) log_time_ms: u64,
    pub(crate) unix_time_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// Only appears in the history.
    Note(String),
    /// Is refused with this reason.
    Refuse(String),
    /// Stores a value until the next `Take`.
    Store(Value),
    /// Removes the stored values, and responds with their descriptions.
    Take,
    /// Responds with `Some(None)`.
    GetSomeNone,
    /// Responds with a chain of this length.
    GetChain(usize),
    /// Replaces the deadlines. Each is in ms after this entry.
    SetTimers(Vec<u64>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    Descriptions(Vec<String>),
    Nested(Option<Option<u8>>),
    Chain(Chain),
}

/// A value whose encoding depends on the library version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Value {
    /// Version 0 turns `Some(None)` into `None`.
    Nested(Option<Option<u8>>),
    /// Version 1 cannot decode `Some(None)` in a command, because the field adds the outer `Some` itself.
    Patch(#[serde(deserialize_with = "wrap_in_some")] Option<Option<u8>>),
    /// The extension that means `Some(None)` from version 1 on is an ordinary value in version 0.
    Extension(Option<Extension>),
    /// Version 2 limits the nesting.
    Chain(Chain),
}

/// A MessagePack extension, with its type and its data.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename = "_ExtStruct")]
pub(crate) struct Extension(pub(crate) (i8, ByteBuf));

/// Each link is one level of nesting.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Chain {
    End,
    Link(Box<Chain>),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// A line for each command that was applied, and for each call of the timer.
    pub(crate) history: Vec<String>,
    values: Vec<Value>,
    deadlines: Vec<u64>,
}

impl State {
    pub(crate) fn apply(&mut self, entry: Entry, command: Command) -> Result<Response, String> {
        let (event, response) = match command {
            Command::Note(text) => (text, Response::Done),
            Command::Refuse(reason) => return Err(reason),
            Command::Store(value) => {
                let event = format!("stored {}", value.describe());
                self.values.push(value);
                (event, Response::Done)
            }
            Command::Take => {
                let descriptions = self.values.drain(..).map(|value| value.describe());
                let response = Response::Descriptions(descriptions.collect());
                ("took the values".to_owned(), response)
            }
            Command::GetSomeNone => ("got Some(None)".to_owned(), Response::Nested(Some(None))),
            Command::GetChain(length) => {
                let event = format!("got a chain of {length}");
                (event, Response::Chain(Chain::new(length)))
            }
            Command::SetTimers(delays) => {
                let deadlines = delays.iter().map(|delay| entry.log_time_ms + delay);
                self.deadlines = deadlines.collect();
                (format!("set timers {delays:?}"), Response::Done)
            }
        };

        self.remember(entry, &event);
        Ok(response)
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().copied()
    }

    pub(crate) fn on_deadline(&mut self, entry: Entry) {
        let deadline = self.deadlines.remove(0);
        self.remember(entry, &format!("timer for {deadline}"));
    }

    fn remember(&mut self, entry: Entry, event: &str) {
        self.history.push(format!(
            "index {}, term {}, log time {}, time of day {:?}: {event}",
            entry.index, entry.term, entry.log_time_ms, entry.unix_time_ms
        ));
    }
}

impl Value {
    fn describe(&self) -> String {
        match self {
            Self::Nested(value) => format!("nested {value:?}"),
            Self::Patch(value) => format!("patch {value:?}"),
            Self::Extension(value) => {
                let parts = value.as_ref().map(|Extension(parts)| parts);
                format!("extension {parts:?}")
            }
            Self::Chain(chain) => format!("chain of {}", chain.length()),
        }
    }
}

impl Chain {
    pub(crate) fn new(length: usize) -> Self {
        (0..length).fold(Self::End, |rest, _| Self::Link(Box::new(rest)))
    }

    fn length(&self) -> usize {
        let mut length = 0;
        let mut chain = self;
        while let Self::Link(rest) = chain {
            length += 1;
            chain = rest;
        }
        length
    }
}

fn wrap_in_some<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(from).map(Some)
}
