//! Tests of the memory disk with crashes and failed writes.

use std::thread;

use raft_core::{ClusterId, HardState, Term};

use super::*;
use crate::{Batch, MetadataUpdate, StorageError, suite};

const NODE: NodeId = NodeId(1);

fn vote_batch(term: u64) -> Batch {
    let mut batch = Batch::new();
    let hard_state = HardState {
        term: Term(term),
        voted_for: Some(NODE),
    };
    batch.push(Some(hard_state), None, [].into());
    batch
}

#[test]
fn the_memory_disk_passes_the_conformance_suite() {
    suite::check(|| {
        let disk = MemoryDisk::new();
        Box::new(move |node| disk.open(node))
    });
}

#[test]
fn a_crash_loses_unsynced_data_and_disables_the_store() {
    let disk = MemoryDisk::new();
    let mut store = disk.open(Some(NODE)).unwrap().store;
    let reader = store.reader();
    store.write(&vote_batch(1)).unwrap();
    disk.hold();
    let writer = thread::spawn(move || {
        let result = store.write(&vote_batch(2));
        (store, result)
    });
    disk.wait_until_held();
    disk.crash();
    let (mut store, result) = writer.join().unwrap();
    assert!(matches!(result, Err(StorageError::Crashed)));
    assert!(matches!(
        store.write(&vote_batch(3)),
        Err(StorageError::Crashed)
    ));
    let read = reader.read(LogIndex(1), LogIndex(1), 1);
    assert!(matches!(read, Err(StorageError::Crashed)));

    let opened = disk.open(Some(NODE)).unwrap();
    drop(store);
    assert!(
        matches!(disk.open(Some(NODE)), Err(OpenError::Locked { .. })),
        "the dead let go of nothing"
    );
    assert_eq!(opened.recovered.hard_state.term, Term(1));
    assert_eq!(opened.identity.starts, 2);
}

#[test]
fn unsynced_data_is_invisible() {
    let disk = MemoryDisk::new();
    let mut store = disk.open(Some(NODE)).unwrap().store;
    let reader = store.reader();
    disk.hold();
    let writer = thread::spawn(move || {
        store.write(&suite::batch_of(1, 1..=1)).unwrap();
        store
    });
    disk.wait_until_held();
    let read = || reader.read(LogIndex(1), LogIndex(1), 1);
    assert!(matches!(read(), Err(StorageError::Missing { .. })));
    disk.release();
    let _store = writer.join().unwrap();
    assert_eq!(read().unwrap().len(), 1);
}

#[test]
fn after_a_failed_write_every_call_returns_the_first_error() {
    let disk = MemoryDisk::new();
    let mut store = disk.open(Some(NODE)).unwrap().store;
    disk.fail_write(2);
    store.write(&vote_batch(1)).unwrap();
    for term in 2..5 {
        let error = store.write(&vote_batch(term)).unwrap_err();
        assert!(matches!(error, StorageError::Injected));
    }
    let error = store
        .record(&MetadataUpdate {
            cluster: Some(ClusterId(1)),
            ..MetadataUpdate::default()
        })
        .unwrap_err();
    assert!(matches!(error, StorageError::Injected));
    assert!(matches!(store.close(), Err(StorageError::Injected)));
    assert!(matches!(store.close(), Err(StorageError::Closed)));
    let opened = disk.open(Some(NODE)).unwrap();
    assert_eq!(opened.recovered.hard_state.term, Term(1));
}
