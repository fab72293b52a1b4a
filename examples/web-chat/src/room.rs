//! The state machine. Its snapshots replace the old entries of the log.
//!
//! Invariants:
//! - A name belongs to the key that used it first.
//! - Lines have consecutive numbers, from 1 on, so a client can tell whether it has missed a line.
//! - A refused command changes nothing.

use std::collections::{BTreeMap, VecDeque};

use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
use serde::{Deserialize, Serialize};

/// Above this limit, the oldest line is dropped.
const MAX_LINES: usize = 1_000;
/// At this limit, new names are refused.
const MAX_NAMES: usize = 10_000;
const MAX_NAME_BYTES: usize = 20;
const MAX_TEXT_CHARS: usize = 500;

/// Claims a name if it is free, and adds a line under that name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) name: String,
    /// The SHA-256 of the client's secret key. The key itself stays out of the log and the backups.
    pub(crate) key_hash: String,
    /// `None` only claims the name.
    pub(crate) draft: Option<Draft>,
}

/// A line that has no number yet.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Draft {
    /// The client chooses the id, and keeps it when it sends the draft again.
    pub(crate) id: u64,
    text: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Line {
    pub(crate) number: u64,
    name: String,
    id: u64,
    text: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Room {
    key_hashes: BTreeMap<String, String>,
    lines: VecDeque<Line>,
}

impl SimpleStateMachine for Room {
    type Command = Command;
    /// The number of the line, if the command has a draft.
    type Response = Option<u64>;

    fn check(&self, _: EntryContext, command: &Command) -> Result<(), ApplyError> {
        self.check_name(&command.name, &command.key_hash)?;
        if let Some(draft) = &command.draft
            && !(1..=MAX_TEXT_CHARS).contains(&draft.text.chars().count())
        {
            let reason = format!("a line must have 1 to {MAX_TEXT_CHARS} characters");
            return Err(ApplyError::new(reason));
        }
        Ok(())
    }

    fn apply(&mut self, _: EntryContext, command: Command) -> Option<u64> {
        self.key_hashes
            .insert(command.name.clone(), command.key_hash);

        let draft = command.draft?;
        Some(self.add_line(command.name, draft))
    }
}

impl Room {
    /// Returns the number of the latest line, or 0 in an empty room.
    pub(crate) fn last_number(&self) -> u64 {
        self.lines.back().map_or(0, |line| line.number)
    }

    pub(crate) fn lines_after(&self, number: u64) -> impl Iterator<Item = &Line> {
        let start = self.lines.partition_point(|line| line.number <= number);
        self.lines.range(start..)
    }

    fn check_name(&self, name: &str, key_hash: &str) -> Result<(), ApplyError> {
        // With spaces or other alphabets, two names could look the same.
        let is_plain = name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9'));
        if !is_plain || !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            let reason =
                format!("a name must have 1 to {MAX_NAME_BYTES} characters from a-z and 0-9");
            return Err(ApplyError::new(reason));
        }

        match self.key_hashes.get(name) {
            Some(owner) if owner != key_hash => Err(ApplyError::new("this name is taken")),
            None if self.key_hashes.len() >= MAX_NAMES => Err(ApplyError::new("the room is full")),
            _ => Ok(()),
        }
    }

    /// Adds the line unless the room already has it, and returns its number.
    fn add_line(&mut self, name: String, Draft { id, text }: Draft) -> u64 {
        let is_same = |line: &&Line| line.id == id && line.name == name;
        if let Some(line) = self.lines.iter().find(is_same) {
            return line.number;
        }

        let number = self.last_number() + 1;
        self.lines.push_back(Line {
            number,
            name,
            id,
            text,
        });
        if self.lines.len() > MAX_LINES {
            self.lines.pop_front();
        }
        number
    }
}

#[cfg(test)]
mod tests {
    use raft_actor::testing::{Rng, check};

    use super::*;

    #[test]
    fn the_room_is_replicated_correctly() {
        let command = |rng: &mut Rng| Command {
            name: rng.char('_'..='f').into(),
            key_hash: rng.digit(2).into(),
            draft: rng.bool().then(|| Draft {
                id: rng.u64(..10),
                text: "x".repeat(rng.usize(..3)),
            }),
        };
        check(Room::default, command, Room::clone).seeds(20).run();
    }

    #[test]
    fn a_full_room_refuses_only_new_names() {
        let mut room = Room::default();
        for number in 0..MAX_NAMES {
            room.key_hashes.insert(number.to_string(), "hash".into());
        }

        assert!(room.check_name("0", "hash").is_ok());
        assert!(room.check_name("ann", "hash").is_err());
    }
}
