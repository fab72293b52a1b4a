//! Tests of damage in the log: how a running store finds it and gets rid of it, and which damage prevents a start.

use test_support::wait_until;

use super::*;
use crate::{StoreKind, offline, platform::FileExt as _};

/// Returns the segments or the table files, oldest first.
fn log_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("db")).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| {
        path.extension()
            .is_some_and(|found| found == "segment" || found == "sst")
    });
    paths.sort();
    paths
}

fn flip(path: &Path, at: u64) {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << (at % 8)], at).unwrap();
}

/// Returns data that cannot be compressed, and that no other entry has.
fn data(index: u64) -> Vec<u8> {
    let words = (0..10_000_u64).map(|word| {
        crc32c::crc32c(&((word << 20) + index).to_be_bytes()).wrapping_mul(0x9e37_79b1)
    });
    words.flat_map(u32::to_be_bytes).collect()
}

/// Returns a folder with the entries 1 to 30. Each entry has a RocksDB block of its own, and each table file has ten
/// entries.
fn folder_with_large_entries() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for first in [1, 11, 21, 31] {
        let mut store = open_store(dir.path()).unwrap().store;
        for index in first..(first + 10).min(31) {
            let entry = Entry::new(
                Term(3),
                LogIndex(index),
                EntryKind::Command,
                data(index).into(),
            );
            let mut batch = Batch::new();
            batch.push(None, None, [entry].into());
            store.write(&batch).unwrap();
        }
    }
    dir
}

/// Flips a bit in a large entry, and returns the file that contains the entry.
fn damage_entry(dir: &Path, index: u64) -> PathBuf {
    let needle = &data(index)[1000..1016];
    let find = |path: PathBuf| {
        let at = fs::read(&path)
            .ok()?
            .windows(16)
            .position(|bytes| bytes == needle)?;
        Some((path, at))
    };
    let (path, at) = log_files(dir).into_iter().find_map(find).unwrap();
    flip(&path, at as u64);
    path
}

/// Runs one pass of the check. Returns the bytes read, and the index of each report.
fn check(store: &dyn LogStore) -> (u64, Vec<u64>) {
    let mut position = 0;
    let mut bytes = 0;
    let mut found = Vec::new();
    for _ in 0..1000 {
        match store.reader().check(&mut position) {
            Ok(None) => return (bytes, found),
            Ok(Some(read)) => bytes += read,
            Err((through, _)) => found.push(through.0),
        }
    }
    panic!("the pass does not end");
}

fn compact(store: &mut dyn LogStore, through: u64) {
    let last = log_id(3, through);
    write_snapshot(store, last);
    store.write(&snapshot_batch(last, last, false)).unwrap();
}

fn wait_until_deleted(path: &Path) {
    wait_until(format_args!("the deletion of {path:?}"), || !path.exists());
}

fn read(store: &dyn LogStore, from: u64) -> Option<usize> {
    let entries = store
        .reader()
        .read(LogIndex(from), LogIndex::MAX, usize::MAX);
    entries.ok().map(|entries| entries.len())
}

#[test]
fn a_second_damage_does_not_prevent_a_compaction() {
    for _ in each_store_kind() {
        let dir = folder_with_large_entries();
        let mut store = open_store(dir.path()).unwrap().store;
        let files = [5, 11].map(|index| damage_entry(dir.path(), index));
        compact(&mut *store, 10);
        assert_eq!(read(&*store, 11), None);
        compact(&mut *store, 20);
        files.iter().for_each(|file| wait_until_deleted(file));
    }
}

#[test]
fn the_records_are_copied_out_of_a_damaged_segment_without_a_write() {
    each_store_kind().next();
    let dir = populated_folder();
    let mut store = open_store(dir.path()).unwrap().store;
    compact(&mut *store, 50);
    let newest = log_files(dir.path()).pop().unwrap();
    flip(&newest, 50);
    assert_eq!(check(&*store).1.len(), 1);
    store.settle().unwrap();
    wait_until_deleted(&newest);
    assert!(!newest.with_extension("spare").exists());
    let recovered = open_store(copy_as_after_kill(dir.path()).path())
        .unwrap()
        .recovered;
    assert_eq!(
        (recovered.last, recovered.hard_state.voted_for),
        (log_id(3, 50), Some(NodeId(1)))
    );
}

#[test]
fn a_damaged_entry_prevents_a_start_only_if_it_is_needed() {
    for _ in each_store_kind() {
        for (index, start) in [(15, 14), (15, 15), (15, 17), (20, 20), (30, 30)] {
            let dir = folder_with_large_entries();
            let before = copy_as_after_kill(dir.path());
            compact(&mut *open_store(dir.path()).unwrap().store, start);

            // Bring back the old files, as after a crash before they were deleted.
            for file in log_files(before.path()) {
                let target = dir.path().join("db").join(file.file_name().unwrap());
                if !target.exists() {
                    fs::copy(file, target).unwrap();
                }
            }
            damage_entry(dir.path(), index);

            let report = offline::verify(dir.path()).unwrap();
            assert_eq!(report.problems.is_empty(), index <= start, "{report:?}");
            if index == 15 {
                assert_eq!(
                    report.notes.len(),
                    usize::from(index <= start),
                    "{report:?}"
                );
            }

            let last = open_store(dir.path()).map(|opened| opened.recovered.last);
            assert_eq!(
                last.ok(),
                (index <= start).then_some(log_id(3, 30)),
                "{index} {start}"
            );
        }
    }
}

#[test]
fn a_folder_that_was_copied_twice_without_deleting_files_opens() {
    for kind in each_store_kind() {
        let dir = populated_folder();
        let cursor = |at| crate::MetadataUpdate {
            cursors: [("mail".to_owned(), at)].into(),
            ..crate::MetadataUpdate::default()
        };
        let mut store = open_store(dir.path()).unwrap().store;
        store.record(&cursor(Some(LogIndex(3)))).unwrap();
        let copy = copy_as_after_kill(dir.path());
        let outdated = log_files(dir.path()).pop().unwrap();

        store.record(&cursor(None)).unwrap();
        for index in 51..=100 {
            store.write(&suite::batch_of(3, index..=index)).unwrap();
        }
        compact(&mut *store, 90);
        if kind == StoreKind::Segments {
            wait_until_deleted(&outdated);
        }
        drop(store);
        drop(open_store(dir.path()).unwrap());

        let old_mark = fs::read(copy.path().join(mark::FILE)).unwrap();
        copy_folder(dir.path(), copy.path()).unwrap();
        if kind == StoreKind::Segments {
            // With the old mark file, nothing shows that the second copy is complete.
            let incomplete = copy_as_after_kill(copy.path());
            fs::write(incomplete.path().join(mark::FILE), old_mark).unwrap();
            open_error(incomplete.path());
        }

        let report = offline::verify(copy.path()).unwrap();
        assert_eq!(report.problems, []);
        assert_eq!(
            report.notes.len(),
            usize::from(kind == StoreKind::Segments),
            "{report:?}"
        );

        for _ in 0..2 {
            let opened = open_store(copy.path()).unwrap();
            assert_eq!(
                (read(&*opened.store, 91), opened.cursors.len()),
                (Some(10), 0)
            );
        }
    }
}

#[test]
fn a_folder_that_has_only_its_snapshot_left_is_refused_unchanged() {
    for _ in each_store_kind() {
        let (dir, _) = folder_with_snapshot();
        fs::remove_dir_all(dir.path().join("db")).unwrap();
        fs::remove_file(dir.path().join(mark::FILE)).unwrap();
        let before = file_contents(dir.path());
        let error = open_error(dir.path());
        assert!(matches!(error, OpenError::MarkMissing { .. }), "{error}");
        assert!(before == file_contents(dir.path()));
    }
}

#[test]
#[cfg_attr(windows, ignore = "needs Unix: a folder cannot be deleted as a file")]
fn a_file_that_cannot_be_deleted_does_not_keep_old_snapshots() {
    each_store_kind().next();
    let dir = populated_folder();
    let mut store = open_store(dir.path()).unwrap().store;
    let snapshot = |index| dir.path().join(format!("snapshots/{index:020}-3.snap"));
    let segment = log_files(dir.path()).remove(0);
    fs::remove_file(&segment).unwrap();
    fs::create_dir(&segment).unwrap();
    // The store would rename the folder above if it had the size of a spare file. This second folder blocks the rename.
    fs::create_dir_all(segment.with_extension("spare").join("file")).unwrap();
    for index in 1..=20 {
        match index % 2 {
            0 => write_snapshot(&*store, log_id(3, index)),
            _ => fs::create_dir_all(snapshot(index)).unwrap(),
        }
    }
    compact(&mut *store, 40);
    (1..=10).for_each(|half| wait_until_deleted(&snapshot(2 * half)));
    drop(store);
    fs::remove_dir(&segment).unwrap();
    open_store(dir.path()).unwrap();
}

#[test]
fn a_store_fails_when_a_file_is_replaced_by_a_copy() {
    for _ in each_store_kind() {
        for name in ["mark", "db/LOCK", "snapshots/00000000000000000040-3.snap"] {
            let (dir, _) = folder_with_snapshot();
            let mut store = open_store(dir.path()).unwrap().store;
            let path = dir.path().join(name);
            let bytes = read_file(&dir.path().join(name));
            store.settle().unwrap();
            if platform::remove_file(&path).is_ok() {
                fs::write(&path, bytes).unwrap();
                assert!(
                    matches!(store.settle(), Err(StorageError::Deleted { .. })),
                    "{name}"
                );
            }
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_closed_store_has_no_open_file() {
    for _ in each_store_kind() {
        let (dir, _) = folder_with_snapshot();
        let mut store = open_store(dir.path()).unwrap().store;
        store.close().unwrap();
        let mut files: Vec<_> = fs::read_dir("/proc/self/fd")
            .unwrap()
            .filter_map(|file| fs::read_link(file.ok()?.path()).ok())
            .collect();
        files.retain(|path| path.starts_with(dir.path()) && !path.ends_with(mark::FILE));
        assert_eq!(files, [""; 0].map(PathBuf::from));
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_table_file_with_damaged_compacted_entries_is_not_merged() {
    let dir = folder_with_large_entries();
    for index in 31..=35 {
        let mut store = open_store(dir.path()).unwrap().store;
        store.write(&suite::batch_of(3, index..=index)).unwrap();
    }
    damage_entry(dir.path(), 3);
    edit_database(dir.path(), |db, _| {
        db.drop_before(LogIndex(6)).unwrap();
        db.maintain(&|| true).unwrap();
        db.check_health().unwrap();
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_check_reports_exactly_the_bits_that_prevent_a_read_or_a_start() {
        each_store_kind().next();
        for start in [43, 50] {
            let dir = populated_folder();
            let mut store = open_store(dir.path()).unwrap().store;
            let oldest_needed = log_files(dir.path()).len() - if start == 50 { 1 } else { 2 };
            let dropped = log_files(dir.path()).remove(oldest_needed - 1);
            compact(&mut *store, start);
            wait_until_deleted(&dropped);
            store.settle().unwrap();

            let mut outcomes = [0, 0];
            for file in log_files(dir.path()) {
                let offsets = (0..fs::metadata(&file).unwrap().len())
                    .filter(|at| at % 512 < 110 || at % 512 == 500);
                for at in offsets {
                    flip(&file, at);
                    let starts = open::inspect(dir.path()).is_ok();
                    let is_readable = read(&*store, start + 1).unwrap_or(0) as u64 == 50 - start;
                    let is_reported = !check(&*store).1.is_empty();
                    assert_eq!(
                        is_reported,
                        !(starts && is_readable),
                        "byte {at} of {file:?}: {starts} {is_readable}"
                    );
                    outcomes[usize::from(is_reported)] += 1;
                    flip(&file, at);
                }
            }

            assert!(outcomes.iter().all(|count| *count > 50), "{outcomes:?}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_pass_reads_large_files_in_steps() {
        for kind in each_store_kind() {
            let dir = tempfile::tempdir().unwrap();
            let open = || crate::open_folder(dir.path(), None, kind).unwrap().store;
            let entry = |index| {
                Entry::new(
                    Term(3),
                    LogIndex(index),
                    EntryKind::Command,
                    data(index).into(),
                )
            };

            let mut store = open();
            for first in (1..=400).step_by(20) {
                let mut batch = Batch::new();
                batch.push(None, None, (first..first + 20).map(entry).collect());
                store.write(&batch).unwrap();
            }
            drop(store);

            let store = open();
            let (bytes, found) = check(&*store);
            assert!(
                (16_000_000..16_200_000).contains(&bytes) && found.is_empty(),
                "{bytes} {found:?}"
            );
            assert!(store.reader().check(&mut 0).unwrap().unwrap() < 5 << 20);

            damage_entry(dir.path(), 350);
            assert!(check(&*store).1[0] >= 350);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_compaction_through_the_reported_index_deletes_the_damage() {
        for kind in each_store_kind() {
            for index in [1, 10, 11, 15, 20, 30] {
                let dir = folder_with_large_entries();
                let mut store = open_store(dir.path()).unwrap().store;
                let (bytes, found) = check(&*store);
                assert!(
                    bytes >= 30 * 40_000 && found.is_empty(),
                    "{bytes} {found:?}"
                );

                let file = damage_entry(dir.path(), index);
                let through = match kind {
                    StoreKind::Segments => index,
                    StoreKind::RocksDb => index.next_multiple_of(10),
                };
                assert_eq!(check(&*store).1.iter().max(), Some(&through), "{index}");
                assert_eq!(read(&*store, index), None);
                assert_eq!(store.reader().isolate_damage(LogIndex(index)).0, through);
                assert_eq!(
                    read(&*store, 1),
                    (index > 1).then_some(index as usize - 1),
                    "{index}"
                );
                assert_eq!(
                    read(&*store, through + 1).unwrap_or(0) as u64,
                    30 - through,
                    "{index}"
                );

                compact(&mut *store, through);
                wait_until_deleted(&file);
                assert!(!file.with_extension("spare").exists());
                assert_eq!(check(&*store).1, [0; 0]);
                drop(store);
                assert_eq!(
                    open_store(dir.path()).unwrap().recovered.last,
                    log_id(3, 30)
                );
            }
        }
    }
}
