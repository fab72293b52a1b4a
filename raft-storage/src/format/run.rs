//! The storage format of log entries. Consecutive entries are stored together as a *run*.
//!
//! Storing each entry as a value of its own takes twice the CPU time. So a value contains a run of up to 64 entries or
//! 64 KiB, whichever is reached first. A larger entry is stored alone. The key consists of the group and the index of
//! the first entry. The value has a version and a checksum (see [`checksummed`]), and this body, with all numbers in
//! big-endian order:
//!
//! ```text
//! 0..8    term of all entries
//! 8..16   term of the entry before the first one; 0 if there is none
//! 16..20  number of entries: n
//! 20..    n times: kind (1 byte), length of the data (4 bytes)
//! ..      the data of all entries
//! ```
//!
//! The table comes before the data, so that a run can be decoded by slicing, without copying. This is a custom format,
//! and not MessagePack, because it has only three fields and no nesting, and a restart only reads the header and the
//! table.
//!
//! Invariants:
//! - All entries of a run have the same term. Terms rarely change, and so the key and the first 20 bytes show where
//!   each term starts. The table shows which entries are configurations. A restart needs no more than that.
//! - Runs do not overlap, and there are no gaps between them.
//! - A run that contains a [version switch](crate::VERSION_SWITCH) has format version 2, so that the first release
//!   refuses the folder. That release would misinterpret the commands after the switch.

use std::ops::Range;

use bytes::Bytes;
use raft_core::{Entry, EntryKind, LogId, LogIndex, Term};

use super::checksummed::{self, HEADER_LEN, VERSION_1, VERSION_2};
use super::{StoredField, read};
use crate::{Damage, VERSION_SWITCH};

/// The Raft group number in all keys. There is only one group at the moment.
pub(crate) const GROUP: u64 = 0;
/// The maximum number of entries in a run (consecutive entries that are stored as one value).
pub(crate) const MAX_RUN_ENTRIES: usize = 64;
/// The maximum total size of the entries that are stored together as one run. A single larger entry is stored alone.
const MAX_RUN_BYTES: usize = 64 << 10;

const COUNT_OFFSET: usize = 16;
const ENTRY_TABLE_OFFSET: usize = 20;
const ENTRY_TABLE_ROW_LEN: usize = 5;

/// Returns the database key of the run of entries that starts at the index `first`.
pub(crate) fn key(first: LogIndex) -> [u8; 16] {
    encode_key(GROUP, first)
}

/// Returns the first key after all keys of this Raft group.
#[cfg(any(feature = "rocksdb", test))]
pub(crate) fn key_of_next_group() -> [u8; 16] {
    encode_key(GROUP + 1, LogIndex::ZERO)
}

fn encode_key(group: u64, first: LogIndex) -> [u8; 16] {
    (u128::from(group) << 64 | u128::from(first.0)).to_be_bytes()
}

/// Decodes the index of the first entry from the database key of a run of entries. Returns `None` for any other key.
pub(crate) fn first_index_from_key(key: &[u8]) -> Option<LogIndex> {
    let index = key.strip_prefix(&GROUP.to_be_bytes())?;
    Some(LogIndex(u64::from_be_bytes(index.try_into().ok()?)))
}

/// The header of a run: consecutive log entries of one term that are stored as one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// The id of the first entry in the run.
    pub(crate) first: LogId,
    /// The term of the entry before this run. It links the run to the previous one, because two logs that contain the
    /// same entry also agree on the entry before it. If an old run reappears because the table file with its tombstone
    /// was lost, it does not match the run that follows.
    pub(crate) term_before: Term,
    /// The number of entries in the run, at least one.
    pub(crate) count: u32,
}

impl Run {
    /// Returns the index of the last entry.
    pub(crate) fn last_index(&self) -> LogIndex {
        LogIndex(self.first.index.0 + u64::from(self.count) - 1)
    }
}

/// Divides the entries into runs (groups of one term and a limited size that are stored as one value), and calls `each`
/// once per run.
pub(crate) fn split_into_runs<'e>(
    entries: impl Iterator<Item = &'e Entry>,
    mut each: impl FnMut(&[&'e Entry]),
) {
    let mut run: Vec<&Entry> = Vec::with_capacity(MAX_RUN_ENTRIES);
    let mut bytes = 0;
    for entry in entries {
        let full = run.first().is_some_and(|first| {
            run.len() == MAX_RUN_ENTRIES
                || bytes + entry.data.len() > MAX_RUN_BYTES
                || first.id.term != entry.id.term
        });
        if full {
            each(&run);
            run.clear();
            bytes = 0;
        }

        bytes += entry.data.len();
        run.push(entry);
    }

    if !run.is_empty() {
        each(&run);
    }
}

/// Encodes the consecutive entries `run` as one value, and appends it to `out`. `before` is the term of the entry that
/// precedes them.
pub(crate) fn encode(before: Term, run: &[&Entry], out: &mut Vec<u8>) {
    let first = run[0].id;
    let start = out.len();
    let has_switch = run.iter().any(|entry| is_version_switch(entry));
    let version = if has_switch { VERSION_2 } else { VERSION_1 };
    checksummed::begin_with_version(version, out);

    out.extend_from_slice(&first.term.0.to_be_bytes());
    out.extend_from_slice(&before.0.to_be_bytes());
    out.extend_from_slice(&encode_length(run.len()));

    for entry in run {
        out.push(entry.kind as u8);
        out.extend_from_slice(&encode_length(entry.data.len()));
    }
    for entry in run {
        out.extend_from_slice(&entry.data);
    }

    checksummed::write_checksum(&key(first.index), &mut out[start..]);
}

fn is_version_switch(entry: &Entry) -> bool {
    entry.kind == EntryKind::Command && entry.data.first() == Some(&VERSION_SWITCH)
}

/// Whether `entry` switches the cluster to library version 4 or later. That version follows the tag and the log time.
pub(crate) fn needs_format_5(entry: &Entry) -> bool {
    is_version_switch(entry)
        && entry
            .data
            .get(9..)
            .and_then(<[u8]>::first_chunk)
            .is_some_and(|library| u32::from_be_bytes(*library) >= 4)
}

fn encode_length(length: usize) -> [u8; 4] {
    let length = u32::try_from(length).expect("no entry has 4 GiB");
    length.to_be_bytes()
}

/// Verifies the checksum of an encoded run of entries, and decodes its header.
pub(crate) fn decode_header(first: LogIndex, value: &[u8]) -> Result<Run, Damage> {
    let input = &mut checksummed::verify_up_to(VERSION_2, &key(first), value)?;
    let first = LogId::new(read(input)?, first);
    let term_before = Term::read(input)?;
    let count = u32::read(input)?;

    let end = first.index.0.checked_add(u64::from(count));
    // A run is invalid if it is empty, or if its last index overflows or exceeds `LogIndex::LIMIT`.
    if count == 0 || end.is_none_or(|end| end - 1 > LogIndex::LIMIT.0) {
        return Err(Damage::Length);
    }

    Ok(Run {
        first,
        term_before,
        count,
    })
}

/// Returns the index of the last entry of a run, without checking the value. If the value is damaged, the result is an
/// arbitrary valid index that is at least `first`.
pub(crate) fn unchecked_last(first: LogIndex, value: &[u8]) -> LogIndex {
    let mut input = value.get(HEADER_LEN + COUNT_OFFSET..).unwrap_or_default();
    let others = u32::read(&mut input).map_or(0, |count| count.saturating_sub(1));
    LogIndex(first.0.saturating_add(others.into())).min(LogIndex::LIMIT)
}

/// Decodes the entries of a run, starting at `from`, until `each` returns false. The entries share `value`'s memory.
pub(crate) fn decode(
    run: Run,
    value: &Bytes,
    from: LogIndex,
    mut each: impl FnMut(Entry) -> bool,
) -> Result<(), Damage> {
    for_each_table_row(run, value, |index, kind, data| {
        if index < from {
            return Ok(true);
        }

        let kind = EntryKind::from_number(kind).ok_or(Damage::Kind(kind))?;
        let data = value.slice(data);
        Ok(each(Entry::new(run.first.term, index, kind, data)))
    })
}

/// Returns the index and the data of each configuration entry in an encoded run of entries.
pub(crate) fn configurations(run: Run, value: &[u8]) -> Result<Vec<(LogIndex, &[u8])>, Damage> {
    let mut found = Vec::new();
    for_each_table_row(run, value, |index, kind, data| {
        if kind == EntryKind::Configuration as u8 {
            found.push((index, &value[data]));
        }
        Ok(true)
    })?;
    Ok(found)
}

/// Calls `each` with the kind of each entry and the position of its data, until it returns false.
fn for_each_table_row(
    run: Run,
    value: &[u8],
    mut each: impl FnMut(LogIndex, u8, Range<usize>) -> Result<bool, Damage>,
) -> Result<(), Damage> {
    let table_at = HEADER_LEN + ENTRY_TABLE_OFFSET;
    let mut data_at = table_at + run.count as usize * ENTRY_TABLE_ROW_LEN;
    let table = &mut value.get(table_at..data_at).ok_or(Damage::Length)?;

    for index in (run.first.index.0..).take(run.count as usize).map(LogIndex) {
        let kind = u8::read(table)?;
        let data_end = data_at + u32::read(table)? as usize;
        if data_end > value.len() {
            return Err(Damage::Length);
        }

        if !each(index, kind, data_at..data_end)? {
            return Ok(());
        }
        data_at = data_end;
    }

    if data_at == value.len() {
        Ok(())
    } else {
        Err(Damage::Length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64, index: u64, data: Vec<u8>) -> Entry {
        Entry::new(Term(term), LogIndex(index), EntryKind::Command, data.into())
    }

    fn run_starts_and_lengths(entries: &[Entry]) -> Vec<(u64, usize)> {
        let mut runs = Vec::new();
        split_into_runs(entries.iter(), |run| {
            runs.push((run[0].id.index.0, run.len()))
        });
        runs
    }

    #[test]
    fn the_encoding_does_not_change() {
        let entries = [
            Entry::new(Term(2), LogIndex(9), EntryKind::Noop, Bytes::new()),
            entry(2, 10, b"hi".to_vec()),
        ];
        let mut value = Vec::new();
        encode(Term(1), &[&entries[0], &entries[1]], &mut value);

        let key = key(LogIndex(9));
        assert_eq!(key, *b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x09");
        assert_eq!(value[0], 1);
        let body = b"\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0\0\0\x01\0\0\0\x02hi";
        assert_eq!(value[HEADER_LEN..], *body);
    }

    /// An older release must refuse a log with a command that switches the cluster to a newer version, because it would
    /// ignore that command.
    #[test]
    fn older_releases_refuse_a_version_switch() {
        let version = |data: &[u8]| {
            let entries = [entry(1, 4, b"x".to_vec()), entry(1, 5, data.to_vec())];
            let mut value = Vec::new();
            encode(Term(1), &[&entries[0], &entries[1]], &mut value);
            assert_eq!(decode_header(LogIndex(4), &value).unwrap().count, 2);
            value[0]
        };

        assert_eq!(version(&[VERSION_SWITCH, 0]), 2);
        assert_eq!(version(&[VERSION_SWITCH - 1, 0]), 1);
        assert_eq!(version(&[]), 1);
    }

    #[test]
    fn decoded_entries_share_the_memory_of_the_value() {
        let entries = [entry(1, 4, vec![7; 100]), entry(1, 5, vec![8; 50])];
        let mut value = Vec::new();
        encode(Term(1), &[&entries[0], &entries[1]], &mut value);
        let value = Bytes::from(value);

        let run = decode_header(LogIndex(4), &value).unwrap();
        assert_eq!(run.last_index(), LogIndex(5));

        let mut found = Vec::new();
        decode(run, &value, LogIndex(5), |entry| {
            found.push(entry);
            true
        })
        .unwrap();
        assert_eq!(found, entries[1..]);
        assert!(value.as_ptr_range().contains(&found[0].data.as_ptr()));
    }

    #[test]
    fn a_run_has_at_most_64_entries_64_kib_and_one_term() {
        let many = (1..=130)
            .map(|index| entry(1, index, vec![]))
            .collect::<Vec<_>>();
        assert_eq!(run_starts_and_lengths(&many), [(1, 64), (65, 64), (129, 2)]);

        let large = [30_000, 30_000, 30_000, 90_000, 1]
            .into_iter()
            .zip(1..)
            .map(|(length, index)| entry(1, index, vec![0; length]));
        assert_eq!(
            run_starts_and_lengths(&large.collect::<Vec<_>>()),
            [(1, 2), (3, 1), (4, 1), (5, 1)]
        );

        let terms = [
            entry(1, 1, vec![]),
            entry(2, 2, vec![]),
            entry(2, 3, vec![]),
        ];
        assert_eq!(run_starts_and_lengths(&terms), [(1, 1), (2, 2)]);
        assert_eq!(run_starts_and_lengths(&[]), []);
    }

    #[test]
    fn keys_are_in_the_order_of_the_log() {
        assert!(key(LogIndex(255)) < key(LogIndex(256)));
        assert!(key(LogIndex(u64::MAX)) < key_of_next_group());
        assert_eq!(first_index_from_key(&key(LogIndex(77))), Some(LogIndex(77)));
        assert_eq!(first_index_from_key(&key_of_next_group()), None);
    }
}
