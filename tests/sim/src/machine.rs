//! The replicated state machine: a few counters, and a session table that ensures a retried command runs only once
//! (thesis §6.3).
//!
//! Invariants:
//! - `digest` is a chained hash of all applied entries, of any kind.
//! - The session table is part of the state: a snapshot without it would let a retry run twice.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft_core::{Entry, EntryKind, LogIndex};

pub(crate) const KEY_COUNT: usize = 4;
pub(crate) const SESSION_COUNT: usize = 6;

/// A command that adds `delta` to the counter `key`. It runs once for each pair of session and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Command {
    /// The client's session. A value of `SESSION_COUNT` or more means no session, and so no deduplication.
    pub(crate) session: u8,
    pub(crate) sequence: u32,
    pub(crate) key: u8,
    pub(crate) delta: u32,
}

impl Command {
    /// Encodes the command, followed by `padding` zero bytes.
    pub(crate) fn encode(self, padding: usize) -> Bytes {
        let mut bytes = BytesMut::with_capacity(10 + padding);
        bytes.put_u8(self.session);
        bytes.put_u32(self.sequence);
        bytes.put_u8(self.key);
        bytes.put_u32(self.delta);
        bytes.put_bytes(0, padding);
        bytes.freeze()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            session: bytes.try_get_u8().ok()?,
            sequence: bytes.try_get_u32().ok()?,
            key: bytes.try_get_u8().ok()?,
            delta: bytes.try_get_u32().ok()?,
        })
    }
}

/// The result of applying a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    /// The value of the counter after the command's first execution.
    pub(crate) value: u64,
    /// Whether the command was a duplicate, and so was not executed again.
    pub(crate) is_duplicate: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Session {
    last_sequence: u32,
    value: u64,
}

/// The replicated state machine, with the state after applying the entries up to `applied_index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Machine {
    pub(crate) applied_index: LogIndex,
    pub(crate) digest: u64,
    counters: [u64; KEY_COUNT],
    sessions: [Session; SESSION_COUNT],
}

impl Machine {
    /// Applies the next entry. Returns a response if the entry is a command.
    pub(crate) fn apply(&mut self, entry: &Entry, hash: u64) -> Option<Response> {
        self.applied_index = entry.id.index;
        self.digest = mix(self.digest, hash);
        if entry.kind != EntryKind::Command {
            return None;
        }

        let command = Command::decode(&entry.data)?;
        let session = self.sessions.get_mut(usize::from(command.session));
        if let Some(session) = &session
            && command.sequence <= session.last_sequence
        {
            let value = session.value;
            return Some(Response {
                value,
                is_duplicate: true,
            });
        }

        let counter = &mut self.counters[usize::from(command.key) % KEY_COUNT];
        *counter += u64::from(command.delta);
        let value = *counter;
        if let Some(session) = session {
            let last_sequence = command.sequence;
            *session = Session {
                last_sequence,
                value,
            };
        }
        Some(Response {
            value,
            is_duplicate: false,
        })
    }

    /// Returns a hash of the counters, the sessions and all applied entries.
    pub(crate) fn state_hash(&self) -> u64 {
        let counters = self.counters.iter().fold(self.digest, |d, c| mix(d, *c));
        self.sessions.iter().fold(counters, |d, session| {
            mix(d, session.value ^ (u64::from(session.last_sequence) << 32))
        })
    }
}

/// Extends the digest of a sequence by one element.
pub(crate) fn mix(digest: u64, element: u64) -> u64 {
    let mut z = digest.rotate_left(23).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ element;
    z = (z ^ (z >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    z ^ (z >> 29)
}

/// Returns a hash of an entry's id, kind and data.
pub(crate) fn entry_hash(entry: &Entry) -> u64 {
    let head = mix(
        entry.id.term.0,
        entry.id.index.0 ^ ((entry.kind as u64) << 56),
    );
    let (chunks, rest) = entry.data.as_chunks::<8>();
    let body = chunks
        .iter()
        .fold(head, |d, c| mix(d, u64::from_le_bytes(*c)));
    rest.iter().fold(body, |d, byte| mix(d, u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::Term;

    #[test]
    fn a_duplicate_command_runs_once() {
        let command = Command {
            session: 1,
            sequence: 1,
            key: 0,
            delta: 5,
        };
        let entry = |index| {
            let data = command.encode(3);
            Entry::new(Term(1), LogIndex(index), EntryKind::Command, data)
        };
        let mut machine = Machine::default();
        let first = machine.apply(&entry(1), 1);
        let second = machine.apply(&entry(2), 2);
        assert_eq!(first.map(|r| (r.value, r.is_duplicate)), Some((5, false)));
        assert_eq!(second.map(|r| (r.value, r.is_duplicate)), Some((5, true)));
    }
}
