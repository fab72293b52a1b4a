//! Tests a store in a process that has no free file descriptor for a moment. The limit applies to the whole process, so
//! this test is a program of its own.
#![cfg(unix)]

use std::{fs::File, thread, time::Duration};

use raft_core::{LogId, LogIndex, SnapshotMeta, SnapshotWrite, Term};
use raft_storage::{Batch, open_small_segments, suite::batch_of};
use rustix::process::{Resource, getrlimit, setrlimit};

#[test]
fn a_write_waits_for_a_free_file_descriptor() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_small_segments(dir.path(), None, 512).unwrap().store;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = Some(100);
    setrlimit(Resource::Nofile, limit).unwrap();

    let last = LogId::new(Term(1), LogIndex(3));
    let snapshot = SnapshotMeta {
        last,
        ..SnapshotMeta::default()
    };
    store
        .snapshots()
        .create(&snapshot)
        .unwrap()
        .finish()
        .unwrap();
    let mut truncation = Batch::new();
    let mut compaction = Batch::new();
    truncation.push(None, Some(LogIndex(8)), [].into());
    compaction.push_snapshot(SnapshotWrite {
        snapshot,
        log_start: last,
        replaces_log: false,
    });

    for batch in [batch_of(1, 1..=10), truncation, compaction] {
        let files: Vec<_> = (0..100)
            .map_while(|_| File::open("/dev/null").ok())
            .collect();
        thread::scope(|scope| {
            scope.spawn(move || {
                thread::sleep(Duration::from_millis(200));
                drop(files);
            });
            store.write(&batch).unwrap();
        });
    }
    let entries = store.reader().read(LogIndex(4), LogIndex::MAX, usize::MAX);
    assert_eq!(entries.unwrap().len(), 4);
}
