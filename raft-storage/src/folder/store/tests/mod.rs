//! Tests of the data folder's store with real files: its additional guarantees, and the folders it refuses.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
};

use raft_core::{EntryKind, LogId, NodeId, SnapshotMeta, Term};
use tempfile::TempDir;
use test_support::copy_folder;

use super::*;
use crate::{
    OpenError, OpenedStore,
    folder::mark,
    format::records,
    platform, suite,
    test_stores::{self, each_store_kind, edit_database, read_file},
};

mod damage;
#[cfg(feature = "rocksdb")]
mod files;
mod mark_file;
mod owner;
mod paths;
#[cfg(feature = "rocksdb")]
mod restarts;
mod snapshots;

const NODE: NodeId = NodeId(5);

/// A description, and a function that modifies the durable state recorded in the mark file.
type DurableStateEdit = (&'static str, fn(&mut DurableState));

fn open_store(dir: &Path) -> Result<OpenedStore, OpenError> {
    test_stores::open(dir, Some(NODE))
}

fn open_error(dir: &Path) -> OpenError {
    let error = open_store(dir).expect_err("is refused");
    let text = error.to_string();
    assert!(
        text.contains(dir.to_str().unwrap()),
        "names the folder: {text}"
    );
    error
}

fn vote_batch(term: u64, node: Option<u64>) -> Batch {
    let mut batch = Batch::new();
    let hard_state = HardState {
        term: Term(term),
        voted_for: node.map(NodeId),
    };
    batch.push(Some(hard_state), None, [].into());
    batch
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

/// Returns a properly closed folder with a vote in term 3 and a log up to index 50, written one entry at a time.
fn populated_folder() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_store(dir.path()).unwrap().store;
    store.write(&vote_batch(3, Some(1))).unwrap();
    for index in 1..=50 {
        store.write(&suite::batch_of(3, index..=index)).unwrap();
    }
    store.close().unwrap();
    dir
}

/// Returns a copy of the files while the store is open, which is what remains after a kill.
fn copy_as_after_kill(dir: &Path) -> TempDir {
    let copied = tempfile::tempdir().unwrap();
    copy_folder(dir, copied.path()).unwrap();
    copied
}

/// Returns the current write-ahead log.
#[cfg(feature = "rocksdb")]
fn newest_wal(dir: &Path) -> PathBuf {
    let files = fs::read_dir(dir.join("db")).unwrap();
    let wals = files
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    wals.max().unwrap()
}

fn truncate_file_end(file: &Path, bytes: u64) {
    let file = OpenOptions::new().write(true).open(file).unwrap();
    let length = file.metadata().unwrap().len();
    file.set_len(length - bytes).unwrap();
}

fn edit_file_from_offset(file: &Path, at: u64, change: impl FnOnce(&mut [u8])) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes[at as usize..]);
    fs::write(file, bytes).unwrap();
}

fn rewrite_mark_file(dir: &Path, change: impl FnOnce(&mut DurableState)) {
    let mut mark = Mark::open(dir).unwrap().unwrap();
    let mut claim = mark.record().required;
    change(&mut claim);
    mark.write_synced(claim).unwrap();
}

#[test]
fn the_folder_store_passes_the_conformance_suite() {
    for _ in each_store_kind() {
        suite::check(|| {
            let dir = tempfile::tempdir().unwrap();
            Box::new(move |node| test_stores::open(dir.path(), node))
        });
    }
}

#[test]
#[cfg_attr(windows, ignore = "needs Unix: permission bits")]
fn a_folder_that_other_users_can_access_is_made_private() {
    for _ in each_store_kind() {
        let temp = tempfile::tempdir().unwrap();
        platform::set_mode(temp.path(), 0o755).unwrap();
        for dir in [temp.path().join("a/b"), temp.path().to_owned()] {
            if dir == temp.path() {
                fs::remove_dir_all(dir.join("a")).unwrap();
            }
            drop(open_store(&dir).unwrap());
            let mode = platform::mode(&fs::metadata(&dir).unwrap()).unwrap();
            assert_eq!(mode & 0o777, 0o700);
        }
    }
}

#[test]
fn a_crash_during_the_creation_of_a_folder_is_repaired_by_the_next_start() {
    for _ in each_store_kind() {
        for (point, starts) in [
            (CrashPoint::FolderCreated, 1),
            (CrashPoint::MarkFileCreated, 1),
            (CrashPoint::DatabaseCreated, 1),
            (CrashPoint::IdentityWritten, 2),
        ] {
            for node in [Some(NODE), None] {
                let dir = tempfile::tempdir().unwrap();
                crash_point::request_crash_at(point);
                let error = test_stores::open(dir.path(), node).unwrap_err();
                assert!(
                    matches!(error, OpenError::Storage(StorageError::Injected)),
                    "{point:?}: {error}"
                );

                // The node that created the folder is still its owner, unless the crash happened while the folder was
                // empty.
                let kept = if point == CrashPoint::FolderCreated {
                    None
                } else {
                    node
                };
                let identity = test_stores::open(dir.path(), None).unwrap().identity;
                assert_eq!(
                    (identity.node, identity.starts),
                    (kept, starts),
                    "{point:?}"
                );

                let again = open_store(dir.path()).unwrap().identity;
                assert_eq!(again.node, Some(NODE));
                assert_eq!(again.incarnation, identity.incarnation, "{point:?}");
            }
        }
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn an_incomplete_database_is_created_again() {
    let dir = tempfile::tempdir().unwrap();
    crash_point::request_crash_at(CrashPoint::MarkFileCreated);
    open_store(dir.path()).unwrap_err();
    fs::create_dir(dir.path().join("db")).unwrap();
    fs::write(dir.path().join("db/MANIFEST-000001"), "").unwrap();
    open_store(dir.path()).unwrap();
}

#[test]
fn the_error_for_a_newer_format_names_both_versions() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        edit_database(dir.path(), |_, rows| {
            let key = run::key(LogIndex(51));
            let mut value = Vec::new();
            crate::format::checksummed::begin_value(&mut value);
            value[0] = 3;
            crate::format::checksummed::write_checksum(&key, &mut value);
            rows.put_encoded_entries(LogIndex(51), &value);
        });
        let error = open_error(dir.path());
        assert!(
            matches!(
                error,
                OpenError::NewerFormat {
                    found: 3,
                    known: 2,
                    ..
                }
            ),
            "{error}"
        );
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn damaged_and_missing_entries_are_reported() {
    let dir = populated_folder();
    edit_database(dir.path(), |_, rows| {
        rows.put_encoded_entries(LogIndex(7), b"\x01not a run")
    });
    let error = open_error(dir.path()).to_string();
    assert!(
        error.contains("the record with the entries from 7 on"),
        "{error}"
    );
    let dir = populated_folder();
    edit_database(dir.path(), |_, rows| {
        rows.delete_entries(LogIndex(7), LogIndex(7))
    });
    let error = open_error(dir.path()).to_string();
    assert!(error.contains("entry 7 is missing"), "{error}");
}

#[test]
fn a_reader_works_while_the_log_is_written_and_truncated() {
    for _ in each_store_kind() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open_store(dir.path()).unwrap().store;
        store.write(&suite::batch_of(1, 1..=500)).unwrap();
        let reader = store.reader();
        std::thread::scope(|scope| {
            let reads = scope.spawn(|| {
                for _ in 0..200 {
                    let entries = reader.read(LogIndex(1), LogIndex(500), usize::MAX).unwrap();
                    assert!([299, 500].contains(&entries.len()), "{}", entries.len());
                    assert!(entries.iter().all(|entry| entry.kind == EntryKind::Command));
                }
            });
            while !reads.is_finished() {
                let mut batch = Batch::new();
                batch.push(None, Some(LogIndex(300)), [].into());
                store.write(&batch).unwrap();
                store.write(&suite::batch_of(1, 300..=500)).unwrap();
            }
        });
    }
}

/// Returns all files of a folder with their content.
fn file_contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for file in fs::read_dir(dir).unwrap() {
        let path = file.unwrap().path();
        if path.is_dir() {
            found.append(&mut file_contents(&path));
        } else {
            found.insert(path.clone(), read_file(&path));
        }
    }
    found
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_refused_folder_is_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_store(dir.path()).unwrap().store;
    for index in 1..=30 {
        store.write(&suite::batch_of(1, index..=index)).unwrap();
    }
    let killed = copy_as_after_kill(dir.path());
    let wal = newest_wal(killed.path());
    let middle = wal.metadata().unwrap().len() / 2;
    edit_file_from_offset(&wal, middle, |bytes| bytes[0] ^= 1);
    let before = file_contents(killed.path());
    open_error(killed.path());
    assert!(
        before == file_contents(killed.path()),
        "not a byte has changed"
    );
    edit_file_from_offset(&wal, middle, |bytes| bytes[0] ^= 1);
    assert_eq!(
        open_store(killed.path()).unwrap().recovered.last,
        log_id(1, 30)
    );
}

fn snapshot_meta(last: LogId) -> SnapshotMeta {
    SnapshotMeta {
        last,
        ..SnapshotMeta::default()
    }
}

fn snapshot_batch(last: LogId, log_start: LogId, replaces_log: bool) -> Batch {
    let mut batch = Batch::new();
    batch.push_snapshot(raft_core::SnapshotWrite {
        snapshot: snapshot_meta(last),
        log_start,
        replaces_log,
    });
    batch
}

fn write_snapshot(store: &dyn LogStore, last: LogId) {
    let mut sink = store.snapshots().create(&snapshot_meta(last)).unwrap();
    sink.write(&[7; 300_000]).unwrap();
    sink.finish().unwrap();
}

/// Returns a folder with a snapshot, after which the log contains the entries 41 to 50.
fn folder_with_snapshot() -> (TempDir, PathBuf) {
    let dir = populated_folder();
    let mut store = open_store(dir.path()).unwrap().store;
    write_snapshot(&*store, log_id(3, 40));
    store
        .write(&snapshot_batch(log_id(3, 40), log_id(3, 40), false))
        .unwrap();
    store.close().unwrap();
    let file = dir
        .path()
        .join("snapshots")
        .join(format!("{:020}-3.snap", 40));
    assert!(file.is_file());
    (dir, file)
}

#[test]
fn a_missing_old_record_is_detected_although_later_ones_exist() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        let mut store = open_store(dir.path()).unwrap().store;
        let cluster = crate::MetadataUpdate {
            cluster: Some(raft_core::ClusterId(77)),
            known: Some(raft_core::membership::Configuration::of([NODE])),
            ..crate::MetadataUpdate::default()
        };
        store.record(&cluster).unwrap();
        let cursor = crate::MetadataUpdate {
            cursors: [("mail".to_owned(), Some(LogIndex(3)))].into(),
            ..crate::MetadataUpdate::default()
        };
        store.record(&cursor).unwrap();
        store.close().unwrap();
        for name in ["cluster", "known"] {
            let damaged = copy_as_after_kill(dir.path());
            edit_database(damaged.path(), |_, rows| {
                rows.delete_record(&records::key(name));
            });
            let error = open_error(damaged.path()).to_string();
            assert!(error.contains("\"records\""), "{name}: {error}");
        }
    }
}

fn truncate_and_append(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Batch {
    let mut batch = Batch::new();
    batch.push(None, Some(LogIndex(*indexes.start())), [].into());
    for entry in suite::batch_of(term, indexes).entries() {
        batch.push(None, None, [entry.clone()].into());
    }
    batch
}

#[cfg(feature = "rocksdb")]
#[test]
fn reappearing_old_entries_are_detected() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_store(dir.path()).unwrap().store;
    for index in 1..=50 {
        store.write(&suite::batch_of(1, index..=index)).unwrap();
    }
    store.write(&truncate_and_append(2, 20..=20)).unwrap();
    for index in 21..=60 {
        store.write(&suite::batch_of(2, index..=index)).unwrap();
    }
    store.close().unwrap();
    // This simulates the loss of the table file with the entries 20 to 50 of term 2, while the file before it still
    // exists.
    edit_database(dir.path(), |_, rows| {
        for index in 20..=50 {
            let batch = suite::batch_of(1, index..=index);
            rows.put_entries(Term(1), &batch.entries().collect::<Vec<_>>());
        }
    });
    let error = open_error(dir.path()).to_string();
    assert!(
        error.contains("the record with the entries from 51 on does not belong after"),
        "{error}"
    );
}

#[test]
fn a_forced_configuration_does_not_override_later_entries() {
    for _ in each_store_kind() {
        use raft_core::membership::Configuration;
        let of = |voters: &[u64]| Configuration::of(voters.iter().copied().map(NodeId));
        let three = of(&[5, 6, 7]);
        let forced = |through| {
            let dir = tempfile::tempdir().unwrap();
            let mut store = open_store(dir.path()).unwrap().store;
            store.write(&vote_batch(4, None)).unwrap();
            store.write(&suite::batch_of(4, 1..=100)).unwrap();
            store.close().unwrap();
            edit_database(dir.path(), |db, rows| {
                let configuration = three.clone();
                let forced = crate::format::records::ForcedConfiguration {
                    through: LogIndex(through),
                    configuration,
                };
                state::put(rows, "forced", &forced);
                let mut state = NodeRecords::load(db).unwrap();
                state.forced = Some(forced);
                state.count_change(rows);
            });
            dir
        };
        let configurations = |dir: &Path| open_store(dir).unwrap().recovered.configurations;

        let dir = forced(100);
        assert_eq!(configurations(dir.path()), [(LogIndex(100), three.clone())]);
        let five = of(&[5, 6, 7, 8, 9]);
        let change = Entry::new(
            Term(5),
            LogIndex(95),
            EntryKind::Configuration,
            five.encode(),
        );
        let mut batch = truncate_and_append(5, 91..=94);
        batch.push(None, None, [change].into());
        open_store(dir.path()).unwrap().store.write(&batch).unwrap();
        let expected = [(LogIndex(90), three.clone()), (LogIndex(95), five)];
        assert_eq!(configurations(dir.path()), expected);

        let dir = forced(100);
        let mut store = open_store(dir.path()).unwrap().store;
        write_snapshot(&*store, log_id(5, 95));
        store
            .write(&snapshot_batch(log_id(5, 95), log_id(5, 95), true))
            .unwrap();
        store.write(&suite::batch_of(5, 96..=120)).unwrap();
        drop(store);
        assert_eq!(configurations(dir.path()), []);
    }
}
