//! Tests of snapshots in a data folder after a crash, and of damaged, missing and outdated snapshots.

use super::*;

#[test]
fn a_crash_around_an_installed_snapshot_leaves_the_old_log_or_the_new_one() {
    for _ in each_store_kind() {
        for (point, last) in [
            (CrashPoint::MarkPositionLowered, log_id(3, 50)),
            (CrashPoint::BatchWritten, log_id(4, 20)),
        ] {
            let dir = populated_folder();
            let mut store = open_store(dir.path()).unwrap().store;
            write_snapshot(&*store, log_id(4, 20));
            crash_point::request_crash_at(point);
            let error = store
                .write(&snapshot_batch(log_id(4, 20), log_id(4, 20), true))
                .unwrap_err();
            assert!(matches!(error, StorageError::Injected), "{error}");
            let killed = copy_as_after_kill(dir.path());
            drop(store);
            let recovered = open_store(killed.path()).unwrap().recovered;
            assert_eq!(recovered.last, last, "{point:?}");
            assert_eq!(recovered.snapshot.is_some(), last == log_id(4, 20));
        }
    }
}

#[test]
fn incomplete_snapshots_are_deleted_on_startup() {
    for _ in each_store_kind() {
        let (dir, file) = folder_with_snapshot();
        let snapshots = dir.path().join("snapshots");
        let part = snapshots.join("00000000000000000045-3.part-0");
        let whole = snapshots.join("00000000000000000045-3.snap");
        fs::write(&part, "half").unwrap();
        fs::copy(&file, &whole).unwrap();
        fs::write(snapshots.join("notes.txt"), "an operator's").unwrap();
        let opened = open_store(dir.path()).unwrap();
        assert!(!part.exists() && !whole.exists());
        assert!(file.exists() && snapshots.join("notes.txt").exists());
        assert_eq!(opened.recovered.log_start, log_id(3, 40));
    }
}

#[test]
fn a_missing_or_damaged_snapshot_is_refused_with_its_path() {
    for _ in each_store_kind() {
        let damages: [fn(&Path); 5] = [
            |file| fs::remove_file(file).unwrap(),
            |file| truncate_file_end(file, 1),
            |file| truncate_file_end(file, 270_000),
            |file| edit_file_from_offset(file, 30, |bytes| bytes[0] ^= 1),
            |file| {
                let end = file.metadata().unwrap().len() - 1;
                edit_file_from_offset(file, end, |bytes| bytes[0] ^= 1);
            },
        ];
        for (number, damage) in damages.into_iter().enumerate() {
            let (dir, file) = folder_with_snapshot();
            damage(&file);
            let text = open_error(dir.path()).to_string();
            assert!(text.contains(".snap"), "{number}: {text}");
        }
    }
}

#[test]
fn damage_in_a_new_snapshot_fails_its_readers_but_not_the_log() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        let last = log_id(3, 40);
        let mut store = open_store(dir.path()).unwrap().store;
        write_snapshot(&*store, last);
        let file = dir.path().join("snapshots/00000000000000000040-3.snap");
        edit_file_from_offset(&file, 30, |bytes| bytes[0] ^= 1);
        store.write(&snapshot_batch(last, last, false)).unwrap();
        let error = store.snapshots().open(last).err().unwrap();
        assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    }
}

#[test]
fn a_damaged_chunk_of_a_snapshot_is_reported_when_it_is_read() {
    for _ in each_store_kind() {
        let (dir, file) = folder_with_snapshot();
        let middle = file.metadata().unwrap().len() - 10_000;
        edit_file_from_offset(&file, middle, |bytes| bytes[0] ^= 1);
        let store = open_store(dir.path()).unwrap().store;
        let source = store.snapshots().open(log_id(3, 40)).unwrap();
        source.read_chunk(0).unwrap();
        let error = source.read_chunk(1).unwrap_err();
        assert!(
            matches!(
                error,
                StorageError::Damaged {
                    item: StoredItem::Chunk(1),
                    damage: crate::Damage::Checksum,
                    ..
                }
            ),
            "{error}"
        );
    }
}

#[test]
fn a_snapshot_that_cannot_be_written_does_not_affect_the_log() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        let mut store = open_store(dir.path()).unwrap().store;
        // Make snapshot creation fail by putting a regular file at the path of the snapshot folder.
        fs::write(dir.path().join("snapshots"), "").unwrap();
        let refused = store
            .snapshots()
            .create(&snapshot_meta(log_id(3, 40)))
            .map(drop);
        assert!(matches!(refused, Err(StorageError::Io { .. })));
        store.write(&suite::batch_of(3, 51..=51)).unwrap();
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn disk_space_before_the_start_of_the_log_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_store(dir.path()).unwrap().store;
    let size = || -> u64 {
        let files = fs::read_dir(dir.path().join("db")).unwrap();
        let tables = files.map(|file| file.unwrap());
        tables
            .filter(|file| file.file_name().to_string_lossy().ends_with(".sst"))
            // Skip files that were deleted after the folder was listed.
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum()
    };

    // Write 320 MiB of data, which is incompressible within a block of a table file.
    let mut noise = 1_u64;
    let data = (0..1 << 17).flat_map(|_| {
        noise = noise.wrapping_mul(6364136223846793005).wrapping_add(1);
        noise.to_be_bytes()
    });
    let data: bytes::Bytes = data.collect();
    for index in 1..=320 {
        let entry = Entry::new(Term(1), LogIndex(index), EntryKind::Command, data.clone());
        let mut batch = Batch::new();
        batch.push(None, None, [entry].into());
        store.write(&batch).unwrap();
    }
    let full = size();

    write_snapshot(&*store, log_id(1, 310));
    store
        .write(&snapshot_batch(log_id(1, 310), log_id(1, 300), false))
        .unwrap();
    let given_back = (0..6_000).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        size() < full / 2
    });
    assert!(given_back, "{full} bytes before, {} after", size());

    let reader = store.reader();
    let entries = reader.read(LogIndex(301), LogIndex(320), usize::MAX);
    assert_eq!(entries.unwrap().len(), 20);
}

#[test]
fn a_snapshot_of_another_folder_is_refused() {
    for _ in each_store_kind() {
        let (dir, file) = folder_with_snapshot();
        let (_other, others) = folder_with_snapshot();
        fs::copy(others, file).unwrap();
        let error = open_error(dir.path()).to_string();
        assert!(error.contains("does not match its name"), "{error}");
    }
}

#[test]
fn unfinished_snapshots_of_a_closed_store_have_no_effect() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        let old = open_store(dir.path()).unwrap().store;
        let mut begun = old
            .snapshots()
            .create(&snapshot_meta(log_id(3, 40)))
            .unwrap();
        begun.write(&[1; 300_000]).unwrap();
        drop(old);
        let store = open_store(dir.path()).unwrap().store;
        let mut sink = store
            .snapshots()
            .create(&snapshot_meta(log_id(3, 40)))
            .unwrap();
        sink.write(&[2; 300_000]).unwrap();
        drop(begun);
        sink.finish().unwrap();
        let source = store.snapshots().open(log_id(3, 40)).unwrap();
        assert!(source.read_chunk(1).unwrap().iter().all(|byte| *byte == 2));
    }
}

#[test]
fn a_snapshot_that_a_write_will_refer_to_is_not_removed() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        let mut store = open_store(dir.path()).unwrap().store;
        write_snapshot(&*store, log_id(3, 40));
        let snapshots = store.snapshots();
        crash_point::request_crash_at(CrashPoint::BatchWritten);
        store
            .write(&snapshot_batch(log_id(3, 40), log_id(3, 40), false))
            .unwrap_err();
        snapshots.remove(log_id(3, 40)).unwrap();
        drop((store, snapshots));
        let recovered = open_store(dir.path()).unwrap().recovered;
        assert_eq!(recovered.snapshot.unwrap().last, log_id(3, 40));
    }
}
