//! Log entries.

use bytes::Bytes;

use crate::{LogId, LogIndex, Term};

/// The kind of a log entry, which determines the meaning of its data. The numbers are stored on disk and sent to other
/// nodes, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// The first entry of a new leader, without data. It lets the leader commit the entries of earlier terms (paper
    /// §8).
    Noop = 0,
    /// A command. This crate does not interpret it.
    Command = 1,
    /// The first entry of the whole log, which identifies the cluster. The first leader appends it instead of a no-op.
    /// [`Config::birth`](crate::Config::birth) provides the data, and this crate does not interpret it.
    Birth = 2,
    /// An encoded [`Configuration`](crate::membership::Configuration): the members from this entry on. It takes effect
    /// as soon as it is appended (paper §6).
    Configuration = 3,
}

impl EntryKind {
    /// Returns the kind with this number, or `None` if this version does not know it.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::Noop),
            1 => Some(Self::Command),
            2 => Some(Self::Birth),
            3 => Some(Self::Configuration),
            _ => None,
        }
    }
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term and the index of the entry.
    pub id: LogId,
    /// The kind, which determines the meaning of `data`.
    pub kind: EntryKind,
    /// The payload. Cloning an entry does not copy these bytes.
    pub data: Bytes,
}

/// The overhead in bytes that is added to the data length of each entry when size limits are checked.
pub const ENTRY_OVERHEAD_BYTES: usize = 32;

impl Entry {
    /// Creates an entry.
    #[must_use]
    pub fn new(term: Term, index: LogIndex, kind: EntryKind, data: Bytes) -> Self {
        Self {
            id: LogId::new(term, index),
            kind,
            data,
        }
    }

    /// Returns the size that counts towards size limits: the length of the data plus [`ENTRY_OVERHEAD_BYTES`].
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.data.len() + ENTRY_OVERHEAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of the entry kinds must never change, because they are stored on disk and sent to other nodes.
    #[test]
    fn entry_kinds_have_stable_numbers() {
        let kinds = [
            Some(EntryKind::Noop),
            Some(EntryKind::Command),
            Some(EntryKind::Birth),
            Some(EntryKind::Configuration),
            None,
        ];
        for (number, kind) in (0..).zip(kinds) {
            assert_eq!(EntryKind::from_number(number), kind);
            assert!(kind.is_none_or(|kind| kind as u8 == number));
        }
    }
}
