//! Tests of the offline operations on real data folders, including damaged folders and those of running nodes.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use raft_core::{
    ClusterId, Entry, HardState, Incarnation, LogId, LogIndex, NodeId, SnapshotMeta, SnapshotWrite,
    Term, membership::Configuration,
};
use tempfile::TempDir;

use super::*;
use crate::{
    Batch, LogStore, MetadataUpdate, OpenError, OpenedStore, suite,
    test_stores::{self, each_store_kind, read_file},
};

mod backup;
mod change;
#[cfg(feature = "rocksdb")]
mod convert;
mod extract;
mod read;
mod repair;
mod rewind;

const NODE: NodeId = NodeId(2);
const CLUSTER: ClusterId = ClusterId(0xc1);

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

fn node_ids(ids: impl IntoIterator<Item = u64>) -> std::collections::BTreeSet<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

fn open_store(dir: &Path) -> OpenedStore {
    test_stores::open(dir, Some(NODE)).expect("opens")
}

fn vote_batch(term: u64, vote: Option<u64>) -> Batch {
    let mut batch = Batch::new();
    let hard_state = HardState {
        term: Term(term),
        voted_for: vote.map(NodeId),
    };
    batch.push(Some(hard_state), None, [].into());
    batch
}

/// Returns `len` bytes of snapshot data that vary from position to position.
fn snapshot_data(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251 + at / 9973) as u8).collect()
}

/// Writes a snapshot that ends at `last`, and compacts the log up to and including `start`.
fn compact(store: &mut dyn LogStore, last: LogId, start: LogId, bytes: usize) {
    let meta = SnapshotMeta {
        last,
        configuration: Configuration::of([NodeId(1), NODE, NodeId(3)]).into(),
    };
    let mut sink = store.snapshots().create(&meta).unwrap();
    sink.write(&snapshot_data(bytes)).unwrap();
    sink.finish().unwrap();
    let mut batch = Batch::new();
    batch.push_snapshot(SnapshotWrite {
        snapshot: meta,
        log_start: start,
        replaces_log: false,
    });
    store.write(&batch).unwrap();
}

/// Returns a configuration with these members, each with a folder id and an address.
fn known_members(ids: impl IntoIterator<Item = u64>) -> Configuration {
    let folder = |id: u64| (NodeId(id), Incarnation(u128::from(id) + 70));
    let mut known = Configuration::of_folders(ids.into_iter().map(folder));
    for (id, member) in &mut known.about {
        member.address = format!("10.0.0.{id}:7001");
    }
    known
}

fn identity_update() -> MetadataUpdate {
    MetadataUpdate {
        node: Some(NODE),
        known: Some(known_members([1, 2, 3])),
        cluster: Some(CLUSTER),
        cursors: [("a reader".to_owned(), Some(LogIndex(40)))].into(),
    }
}

/// Returns the folder of a node in a three-node cluster, with 300 entries in terms 3 and 4. The folder was opened
/// twice, so that some of the entries are in table files.
fn member_folder() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_store(dir.path()).store;
    store.record(&identity_update()).unwrap();
    store.write(&vote_batch(3, Some(1))).unwrap();
    for first in (1..=200).step_by(10) {
        store.write(&suite::batch_of(3, first..=first + 9)).unwrap();
    }
    store.close().unwrap();
    let mut store = open_store(dir.path()).store;
    store.write(&vote_batch(4, Some(2))).unwrap();
    store.write(&suite::batch_of(4, 201..=300)).unwrap();
    store.close().unwrap();
    dir
}

/// Like [`member_folder`], with a snapshot that has several chunks and ends at entry 250. The log starts at entry 101.
fn folder_with_snapshot() -> TempDir {
    let dir = member_folder();
    let mut store = open_store(dir.path()).store;
    compact(&mut *store, log_id(4, 250), log_id(3, 100), 600_000);
    store.close().unwrap();
    dir
}

/// Returns all files with their content.
fn file_contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for file in fs::read_dir(dir).unwrap() {
        let path = file.unwrap().path();
        if path.is_dir() {
            all.extend(file_contents(&path));
        } else {
            all.insert(path.clone(), read_file(&path));
        }
    }
    all
}

fn temporary_copy(from: &Path) -> TempDir {
    let to = tempfile::tempdir().unwrap();
    test_support::copy_folder(from, to.path()).unwrap();
    to
}

fn all_entries(dir: &Path) -> Result<Vec<Entry>, OfflineError> {
    let mut found = Vec::new();
    let range = EntryRange {
        from: LogIndex(1),
        through: LogIndex(u64::MAX),
    };
    entries(dir, range, |entry| {
        found.push(entry);
        true
    })?;
    Ok(found)
}

/// Returns the largest table file or segment.
fn largest_data_file(dir: &Path) -> PathBuf {
    let files = file_contents(&dir.join("db")).into_keys();
    let mut tables: Vec<_> = files
        .filter(|p| p.extension().is_some_and(|e| e == "sst" || e == "segment"))
        .collect();
    tables.sort_by_key(|path| fs::metadata(path).unwrap().len());
    tables.pop().expect("there is one")
}

fn flip_bit(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    fs::write(path, bytes).unwrap();
}
