//! The tests that every log store must pass: the two in this crate, and any other.
//!
//! ```no_run
//! use raft_storage::{MemoryDisk, suite};
//!
//! suite::check(|| {
//!     let disk = MemoryDisk::new();
//!     Box::new(move |node| disk.open(node))
//! });
//! ```

mod log;
mod node;
mod snapshot;

use std::{ops::RangeInclusive, sync::Arc};

use bytes::Bytes;
use raft_core::{
    ClusterId, Entry, EntryKind, HardState, Incarnation, LogId, LogIndex, NodeId, Recovered,
    SnapshotMeta, SnapshotWrite, Term,
    membership::{ChangeError, Configuration, Member},
};

use crate::{
    Batch, CHUNK_BYTES, Damage, InvalidWrite, LogReader, LogStore, MetadataUpdate, OpenError,
    OpenedStore, Snapshots, StorageError, StoredItem,
};

/// A function that opens the same disk on each call, for the given node or, with `None`, for any owner. The store from
/// the previous call is closed or dropped first.
pub type Disk = Box<dyn Fn(Option<NodeId>) -> Result<OpenedStore, OpenError>>;

type Case = (&'static str, fn(&Disk));

/// Runs every test, each on a new disk. The name of each test is printed before it runs, to identify a failure.
pub fn check(new_disk: impl Fn() -> Disk) {
    for (name, case) in CASES {
        eprintln!("case: {name}");
        case(&new_disk());
    }
}

/// All tests of the suite, each with a description of what it checks.
pub const CASES: &[Case] = &[
    ("a new store is empty", node::new_store_is_empty),
    (
        "written entries survive a restart",
        log::entries_survive_a_restart,
    ),
    (
        "term and vote survive, alone and together with entries",
        node::vote_survives_a_restart,
    ),
    ("an empty write succeeds", log::empty_write_succeeds),
    (
        "a truncation within a run keeps its beginning",
        log::truncation_keeps_earlier_entries_of_a_run,
    ),
    (
        "a truncation at the start of a run removes all of it",
        log::truncation_removes_a_whole_run,
    ),
    (
        "a truncation after the end has no effect",
        log::truncation_after_the_end_has_no_effect,
    ),
    (
        "a truncation of all entries leaves an empty log",
        log::truncation_can_empty_the_log,
    ),
    (
        "a truncation and entries of a new term are one write",
        log::truncation_and_append_are_one_write,
    ),
    (
        "the first entry of each term is recovered",
        log::terms_are_recovered,
    ),
    (
        "the configurations in the log are recovered, and removed by a truncation",
        log::configurations_are_recovered,
    ),
    (
        "an invalid configuration is reported at the next opening",
        log::invalid_configuration_is_reported,
    ),
    (
        "a read respects its range and its limit in bytes",
        log::reads_respect_range_and_size_limit,
    ),
    (
        "a failed read returns the reason",
        log::failed_reads_return_the_reason,
    ),
    (
        "entries keep their kind and their data",
        log::entries_keep_their_kind_and_data,
    ),
    (
        "a gap is refused, and no write follows",
        log::gap_in_the_log_is_refused,
    ),
    (
        "the term never decreases, and the vote does not change",
        node::term_and_vote_cannot_be_reverted,
    ),
    (
        "the cluster and its members survive",
        node::cluster_survives_a_restart,
    ),
    ("another cluster is refused", node::other_cluster_is_refused),
    (
        "each start is counted, and the incarnation does not change",
        node::starts_are_counted,
    ),
    (
        "a second store on the disk is refused",
        node::disk_cannot_be_opened_twice,
    ),
    ("another node is refused", node::other_node_is_refused),
    (
        "a store without an owner can be assigned to a node once",
        node::owner_is_assigned_once,
    ),
    (
        "a store without an owner belongs to the first node that opens it",
        node::first_opener_becomes_the_owner,
    ),
    (
        "a removed node is recognised",
        node::removed_node_is_recognised,
    ),
    (
        "invalid members are refused, and so is the node id 0",
        node::invalid_members_are_refused,
    ),
    (
        "a closed store returns an error",
        node::closed_store_returns_errors,
    ),
    (
        "the position of a named reader is stored, changed and deleted",
        node::cursors_survive_a_restart,
    ),
    (
        "a snapshot is read as it was written, in chunks",
        snapshot::snapshot_is_read_as_written,
    ),
    (
        "an unfinished snapshot does not exist",
        snapshot::unfinished_snapshot_does_not_exist,
    ),
    (
        "a finished snapshot without a write that refers to it is deleted at the next opening",
        snapshot::unreferenced_snapshot_is_deleted,
    ),
    (
        "a snapshot and the log after it survive",
        snapshot::referenced_snapshot_survives_a_restart,
    ),
    (
        "a compacted log can start within a run and between runs",
        snapshot::compacted_log_can_start_at_any_index,
    ),
    (
        "the log can keep entries before the end of the snapshot",
        snapshot::covered_entries_can_be_kept,
    ),
    (
        "an empty log continues after the snapshot",
        snapshot::empty_log_continues_after_the_snapshot,
    ),
    (
        "compactions can be repeated",
        snapshot::compaction_can_be_repeated,
    ),
    (
        "existing readers are told which entries were compacted",
        snapshot::readers_see_compaction,
    ),
    (
        "the terms of a compacted log are recovered",
        snapshot::terms_are_recovered,
    ),
    (
        "the configurations of the snapshot and after it are recovered",
        snapshot::configurations_are_recovered,
    ),
    (
        "a snapshot replaces a shorter log",
        snapshot::snapshot_replaces_a_shorter_log,
    ),
    (
        "a snapshot replaces a longer log that contradicts it",
        snapshot::snapshot_replaces_a_longer_log,
    ),
    (
        "a snapshot, a vote and the entries after it are one write",
        snapshot::snapshot_vote_and_entries_are_one_write,
    ),
    (
        "a log can be replaced repeatedly",
        snapshot::snapshots_replace_the_log_repeatedly,
    ),
    (
        "a write that refers to a snapshot deletes the older ones, and no newer one",
        snapshot::older_snapshots_are_deleted,
    ),
    (
        "a reader of a snapshot can continue when there is a newer one",
        snapshot::open_snapshot_stays_readable,
    ),
    (
        "an unnecessary snapshot can be removed, and the current one cannot",
        snapshot::unneeded_snapshot_can_be_removed,
    ),
    (
        "a second snapshot that ends at the same entry replaces the first one",
        snapshot::snapshot_at_same_entry_replaces_the_first,
    ),
    (
        "a write that refers to a missing snapshot is refused, and no write follows",
        snapshot::missing_snapshot_is_refused,
    ),
    (
        "a snapshot that is older or outside of the log is refused",
        snapshot::older_or_out_of_range_snapshot_is_refused,
    ),
    (
        "a truncation of entries that a snapshot covers is refused",
        snapshot::covered_entries_are_not_truncated,
    ),
    (
        "a closed store neither creates nor opens snapshots",
        snapshot::closed_store_returns_errors,
    ),
];

const NODE: NodeId = NodeId(3);

/// Returns a batch that appends entries of `term` at `indexes`, each with different data.
#[must_use]
pub fn batch_of(term: u64, indexes: RangeInclusive<u64>) -> Batch {
    let mut batch = Batch::new();
    batch.push(None, None, entries(term, indexes));
    batch
}

fn entries(term: u64, indexes: RangeInclusive<u64>) -> Arc<[Entry]> {
    indexes.map(|index| entry(term, index)).collect()
}

fn entry(term: u64, index: u64) -> Entry {
    let data = format!("entry {index} of term {term}").into();
    Entry::new(Term(term), LogIndex(index), EntryKind::Command, data)
}

/// Returns an entry with a configuration.
fn configuration_entry(term: u64, index: u64, data: Bytes) -> Entry {
    Entry::new(Term(term), LogIndex(index), EntryKind::Configuration, data)
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

fn hard_state(term: u64, vote: Option<u64>) -> HardState {
    HardState {
        term: Term(term),
        voted_for: vote.map(NodeId),
    }
}

fn vote_batch(term: u64, vote: Option<u64>) -> Batch {
    let mut batch = Batch::new();
    batch.push(Some(hard_state(term, vote)), None, [].into());
    batch
}

fn truncation_batch(from: u64) -> Batch {
    let mut batch = Batch::new();
    batch.push(None, Some(LogIndex(from)), [].into());
    batch
}

fn open(disk: &Disk) -> OpenedStore {
    disk(Some(NODE)).expect("opens")
}

fn open_log_store(disk: &Disk) -> Box<dyn LogStore> {
    open(disk).store
}

fn write_batch(store: &mut dyn LogStore, batch: &Batch) {
    store.write(batch).expect("is written");
}

fn read_all(reader: &dyn LogReader) -> Vec<Entry> {
    read_from(reader, 1)
}

fn read_from(reader: &dyn LogReader, first: u64) -> Vec<Entry> {
    match reader.read(LogIndex(first), LogIndex(u64::MAX), usize::MAX) {
        Ok(entries) => entries,
        Err(StorageError::Missing { .. }) => Vec::new(),
        Err(error) => panic!("{error}"),
    }
}

/// Checks that the log is `expected`, now and after the store was opened again.
fn assert_log(mut store: Box<dyn LogStore>, disk: &Disk, expected: &[Entry]) {
    assert_eq!(read_all(&*store.reader()), expected);
    store.close().expect("closes");
    drop(store);
    let opened = open(disk);
    assert_eq!(read_all(&*opened.store.reader()), expected);
    let last = expected.last().map_or(LogId::ZERO, |entry| entry.id);
    assert_eq!(opened.recovered.last, last);
    let tail = &opened.recovered.tail;
    assert!(expected.ends_with(tail), "the tail is the log's end");
}
