//! One atomic change of a database, as a list of encoded items.
//!
//! The segment store writes these bytes unchanged, so a command is copied only once on its way to the file. An item is:
//!
//! ```text
//! 0      kind
//! 1..3   length of the key
//! 3..7   length of the value
//! 7..    key, value
//! ```
//!
//! Every key begins with the number of its Raft group.

use raft_core::{Entry, LogIndex, Term};

use super::segments::frame::HEADER_LEN;
use crate::format::run;

// The kind bytes of change items start at 16, because in a segment file, a lower byte marks the start of padding or of
// a frame header.
const KIND_PUT_RECORD: u8 = 16;
const KIND_DELETE_RECORD: u8 = 17;
const PUT_RUN: u8 = 18;
const KIND_DELETE_ENTRIES: u8 = 19;

const ITEM_HEADER_LEN: usize = 7;
/// The maximum buffer capacity that is kept for reuse by the next change.
const MAX_REUSED_BUFFER_BYTES: usize = 8 << 20;

/// One operation within an atomic database [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item<'b> {
    /// Stores `value` under `key` as a record. Records hold the node's data other than log entries.
    PutRecord { key: &'b [u8], value: &'b [u8] },
    /// Deletes the record (a stored value other than log entries) with this key.
    DeleteRecord { key: &'b [u8] },
    /// Appends a run (consecutive entries that are stored as one value) to the log.
    PutRun { first: LogIndex, value: &'b [u8] },
    /// Deletes the stored runs of entries that start at `from` or later. `last` is the last index of the log.
    DeleteRuns { from: LogIndex, last: LogIndex },
    /// An item that only a newer version of this library understands: its kind is unknown, or its entries belong to
    /// another Raft group.
    Unknown,
}

impl<'b> Item<'b> {
    /// Returns the item at the start of `bytes` and its length, if there is a complete one.
    pub(crate) fn decode(bytes: &'b [u8]) -> Option<(Self, usize)> {
        let (header, rest) = bytes.split_first_chunk::<ITEM_HEADER_LEN>()?;
        let [kind, k0, k1, value_len @ ..] = *header;
        if kind < KIND_PUT_RECORD {
            return None;
        }

        let (key, rest) = rest.split_at_checked(u16::from_be_bytes([k0, k1]).into())?;
        let value = rest.get(..u32::from_be_bytes(value_len) as usize)?;

        let first = run::first_index_from_key(key).filter(|first| *first <= LogIndex::LIMIT);
        let item = match (kind, first, value.try_into()) {
            (KIND_PUT_RECORD, ..) => Self::PutRecord { key, value },
            (KIND_DELETE_RECORD, ..) => Self::DeleteRecord { key },
            (PUT_RUN, Some(first), _) => Self::PutRun { first, value },
            (KIND_DELETE_ENTRIES, Some(from), Ok(last)) => Self::DeleteRuns {
                from,
                last: LogIndex(u64::from_be_bytes(last)),
            },
            _ => Self::Unknown,
        };
        Some((item, ITEM_HEADER_LEN + key.len() + value.len()))
    }
}

/// An atomic change of a database: a list of items that are applied in order.
pub(crate) struct Change {
    /// The space reserved for a frame header, followed by the encoded items.
    pub(super) bytes: Vec<u8>,
}

impl Change {
    pub(crate) fn new() -> Self {
        let bytes = vec![0; HEADER_LEN];
        Self { bytes }
    }

    /// Creates a change from the result of [`encoded_items`](Self::encoded_items). Returns `None` if an item cannot be
    /// decoded.
    pub(crate) fn from_encoded_items(items: &[u8]) -> Option<Self> {
        let mut rest = items;
        while !rest.is_empty() {
            let (_, len) = Item::decode(rest)?;
            rest = &rest[len..];
        }

        let bytes = [&[0; HEADER_LEN], items].concat();
        Some(Self { bytes })
    }

    pub(crate) fn encoded_items(&self) -> &[u8] {
        &self.bytes[HEADER_LEN..]
    }

    /// Removes all items.
    pub(crate) fn clear(&mut self) {
        self.bytes.truncate(HEADER_LEN);
        self.bytes.shrink_to(MAX_REUSED_BUFFER_BYTES);
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let mut rest = &self.bytes[HEADER_LEN..];
        std::iter::from_fn(move || {
            let (item, len) = Item::decode(rest)?;
            rest = &rest[len..];
            Some(item)
        })
    }

    pub(crate) fn put_record(&mut self, key: &[u8], value: &[u8]) {
        self.push(KIND_PUT_RECORD, key, |out| out.extend_from_slice(value));
    }

    pub(crate) fn delete_record(&mut self, key: &[u8]) {
        self.push(KIND_DELETE_RECORD, key, |_| {});
    }

    /// Adds an item that appends consecutive entries which are already encoded as one value.
    pub(crate) fn put_encoded_entries(&mut self, first: LogIndex, value: &[u8]) {
        self.push(PUT_RUN, &run::key(first), |out| {
            out.extend_from_slice(value)
        });
    }

    /// Adds an item that appends `entries` as one stored value. `before` is the term of the entry that precedes them.
    pub(crate) fn put_entries(&mut self, before: Term, entries: &[&Entry]) {
        let key = run::key(entries[0].id.index);
        self.push(PUT_RUN, &key, |out| run::encode(before, entries, out));
    }

    /// Adds an item that deletes the end of the log. See [`Item::DeleteRuns`].
    pub(crate) fn delete_entries(&mut self, from: LogIndex, last: LogIndex) {
        let last = last.0.to_be_bytes();
        self.push(KIND_DELETE_ENTRIES, &run::key(from), |out| out.extend(last));
    }

    fn push(&mut self, kind: u8, key: &[u8], append_value: impl FnOnce(&mut Vec<u8>)) {
        let key_len = u16::try_from(key.len()).expect("keys are short");
        self.bytes.push(kind);
        self.bytes.extend(key_len.to_be_bytes());
        let len_at = self.bytes.len();
        self.bytes.extend([0; 4]);
        self.bytes.extend_from_slice(key);

        let value_at = self.bytes.len();
        append_value(&mut self.bytes);
        let len = u32::try_from(self.bytes.len() - value_at).expect("no entry has 4 GiB");
        self.bytes[len_at..len_at + 4].copy_from_slice(&len.to_be_bytes());
    }
}
