//! Tests which files and folders each operation syncs, and in which order. No other test of this crate notices a
//! missing sync, because the data stays readable until the power fails.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use raft_core::{ClusterId, HardState, LogId, LogIndex, SnapshotMeta, SnapshotWrite, Term};

use crate::{
    Batch, MetadataUpdate,
    database::{self, OpenMode},
    folder::{
        mark::Mark,
        store::crash_point::{CrashPoint, request_crash_at},
    },
    offline::{self, ExportFormat, ExportTarget},
    open_small_segments,
    suite::batch_of,
    test_stores::SEGMENT_BYTES,
};

thread_local! {
    /// The folder that this thread observes, and the paths that the thread has synced in that folder. Each path is
    /// stored with its content at the time of the sync.
    static SYNCS: RefCell<Option<(PathBuf, Vec<Synced>)>> = const { RefCell::new(None) };
}

type Synced = (PathBuf, Vec<u8>);

/// Called by [`platform`](crate::platform) after each sync.
pub(crate) fn record(path: &Path) {
    SYNCS.with_borrow_mut(|syncs| match syncs {
        Some((root, syncs)) if path.starts_with(root.as_path()) => {
            syncs.push((path.to_owned(), content(path)));
        }
        _ => {}
    });
}

/// Returns the bytes of a file, or the names in a folder. Spare files are left out, because another thread adds them.
fn content(path: &Path) -> Vec<u8> {
    if path.is_file() {
        return fs::read(path).unwrap();
    }
    let files = fs::read_dir(path).unwrap();
    let mut names: Vec<_> = files
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .filter(|name| !name.ends_with(".spare"))
        .collect();
    names.sort();
    names.join("/").into()
}

/// Returns the name of a file without leading zeros and generated suffixes.
fn short_name(path: &Path) -> &str {
    let name = path.file_name().unwrap().to_str().unwrap();
    let end = [".part", ".unfinished-copy", "MANIFEST"]
        .into_iter()
        .filter_map(|stem| Some(name.find(stem)? + stem.len()));
    name[..end.min().unwrap_or(name.len())].trim_start_matches('0')
}

/// Asserts that `operation` syncs these files and folders in `root`, and changes none of them after its last sync.
#[track_caller]
fn assert_syncs<T>(root: &Path, expected: &str, operation: impl FnOnce() -> T) -> T {
    SYNCS.set(Some((root.to_owned(), Vec::new())));
    let result = operation();
    let (_, syncs) = SYNCS.take().unwrap();
    let name = |(path, _): &'_ Synced| if path == root { "." } else { short_name(path) }.to_owned();
    let names: Vec<_> = syncs.iter().map(name).collect();
    assert_eq!(names.join(" "), expected);
    let last_syncs: BTreeMap<_, _> = syncs.into_iter().collect();
    for (path, synced) in last_syncs {
        let is_durable = !path.exists() || content(&path) == synced;
        assert!(is_durable, "{path:?} was changed after its sync");
    }
    result
}

fn new_term(term: u64, truncate_from: Option<LogIndex>) -> Batch {
    let hard_state = HardState {
        term: Term(term),
        voted_for: None,
    };
    let mut batch = Batch::new();
    batch.push(Some(hard_state), truncate_from, [].into());
    batch
}

#[test]
fn each_operation_on_a_data_folder_syncs_what_it_has_changed() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let dir = &temp.path().join("node");
    let open = || open_small_segments(dir, None, SEGMENT_BYTES).unwrap().store;
    let created = ". mark.new mark.new mark.new node db 1.segment node mark mark";
    let mut store = assert_syncs(root, created, open);

    let cluster = MetadataUpdate {
        cluster: Some(ClusterId(1)),
        ..MetadataUpdate::default()
    };
    assert_syncs(root, "1.segment mark", || store.record(&cluster).unwrap());
    assert_syncs(root, "1.segment mark", || {
        store.write(&new_term(1, None)).unwrap()
    });
    assert_syncs(root, "1.segment", || {
        store.write(&batch_of(1, 1..=3)).unwrap()
    });
    assert_syncs(root, "mark", || store.settle().unwrap());
    let truncation = new_term(2, Some(LogIndex(3)));
    assert_syncs(root, "mark mark 1.segment mark", || {
        store.write(&truncation).unwrap()
    });
    let large = batch_of(2, 3..=300);
    assert_syncs(root, "db 2.segment mark", || store.write(&large).unwrap());

    let snapshot = SnapshotMeta {
        last: LogId::new(Term(2), LogIndex(9)),
        ..SnapshotMeta::default()
    };
    let sink = assert_syncs(root, "node", || {
        store.snapshots().create(&snapshot).unwrap()
    });
    assert_syncs(root, "9-2.part snapshots", || sink.finish().unwrap());
    let mut batch = Batch::new();
    batch.push_snapshot(SnapshotWrite {
        snapshot,
        log_start: LogId::new(Term(1), LogIndex(1)),
        replaces_log: false,
    });
    store.write(&batch).unwrap();
    assert_syncs(root, "mark mark", || store.close().unwrap());

    let copied =
        "db 1.segment 9-2.snap snapshots mark.new mark.new mark.new copy.unfinished-copy .";
    assert_syncs(root, copied, || {
        offline::backup(dir, &root.join("copy")).unwrap()
    });
    let target = ExportTarget::File {
        path: &root.join("state"),
        replace: false,
    };
    assert_syncs(root, "state.part .", || {
        offline::export(dir, ExportFormat::Raw, target).unwrap()
    });

    // After a crash, the last frame may only be in the page cache.
    let mut store = open();
    request_crash_at(CrashPoint::BatchWritten);
    store.write(&batch_of(2, 301..=301)).unwrap_err();
    drop(store);
    let reopened = ". mark db 3.segment db 3.segment node mark mark";
    drop(assert_syncs(root, reopened, open));

    // The store removes old segments on another thread, so call the database directly.
    let mark = Mark::read(dir).unwrap().unwrap();
    let db = database::open(dir, &mark, OpenMode::WriteExisting).unwrap();
    assert_syncs(root, "db db", || db.drop_before(LogIndex(301)).unwrap());
}

#[cfg(feature = "rocksdb")]
#[test]
fn the_repair_of_a_manifest_is_synced() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("node");
    let open = || crate::open_rocksdb(&dir, None).unwrap().store;
    open().write(&new_term(1, None)).unwrap();
    let current = fs::read_to_string(dir.join("db/CURRENT")).unwrap();
    let manifest = dir.join("db").join(current.trim());
    let torn_record = [&[0x11, 0x22, 0x33, 0x44, 40, 0, 1][..], &[0; 40]].concat();
    fs::write(&manifest, [content(&manifest), torn_record].concat()).unwrap();
    assert_syncs(temp.path(), ". mark MANIFEST node mark mark", open);
}
