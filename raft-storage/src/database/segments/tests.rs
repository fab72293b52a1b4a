//! Tests of segment files: their format, their boundaries, reads during a compaction, and their disk usage.

use std::{fs, path::PathBuf, sync::atomic::AtomicBool, thread, time::Instant};

use raft_core::{Entry, EntryKind, LogId, SnapshotMeta, SnapshotWrite, Term};
use test_support::wait_until;

use super::*;
use crate::{
    Batch, LogStore, OpenError, OpenedStore, offline, open_small_segments, suite::batch_of,
    test_stores::SEGMENT_BYTES,
};

fn open_store(dir: &Path) -> Result<OpenedStore, OpenError> {
    open_small_segments(dir, None, SEGMENT_BYTES)
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

fn files_with_extension(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("db")).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    paths
}

/// Returns a store with the entries up to the index `last`, each written as a separate frame.
fn store_with_entries(dir: &Path, last: u64) -> Box<dyn LogStore> {
    let mut store = open_store(dir).unwrap().store;
    for index in 1..=last {
        store.write(&batch_of(1, index..=index)).unwrap();
    }
    store
}

fn truncate(store: &mut dyn LogStore, from: u64) {
    let mut batch = Batch::new();
    batch.push(None, Some(LogIndex(from)), [].into());
    store.write(&batch).unwrap();
}

fn compact(store: &mut dyn LogStore, last: LogId) {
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
    let mut batch = Batch::new();
    batch.push_snapshot(SnapshotWrite {
        snapshot,
        log_start: last,
        replaces_log: false,
    });
    store.write(&batch).unwrap();
}

#[test]
fn the_encoding_does_not_change() {
    let mut change = Change::new();
    change.put_record(b"k", b"v");
    change.delete_record(b"d");
    change.delete_entries(LogIndex(5), LogIndex(6));
    change.put_entries(Term(1), &batch_of(2, 5..=5).entries().collect::<Vec<_>>());
    let frame = frame::encode(&mut change, 7, 9, Position::start_of(2).plus(512));
    let header = b"\x03\0\0\0\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\x02\0";
    assert_eq!((&frame[..28], frame.len()), (&header[..], 512));
    assert_eq!(frame[36..53], *b"\x10\0\x01\0\0\0\x01kv\x11\0\x01\0\0\0\0d");
    assert_eq!(frame[28..36], [11, 133, 172, 89, 244, 58, 172, 211]);
}

#[test]
fn every_flipped_bit_is_reported_with_the_file_and_an_offset_in_its_frame() {
    let dir = tempfile::tempdir().unwrap();
    drop(store_with_entries(dir.path(), 17));
    let segments = files_with_extension(dir.path(), SEGMENT_EXTENSION);
    assert_eq!(segments.len(), 3);
    let mark = crate::folder::mark::Mark::read(dir.path())
        .unwrap()
        .unwrap();

    // These are the first two frames of the log, the last two of a full segment, and the last two of the log.
    for (path, start) in segments.iter().zip([0, 3072, 0]) {
        let file = File::options().write(true).open(path).unwrap();
        for (at, byte) in (0..).zip(fs::read(path).unwrap()).skip(start).take(1024) {
            file.write_all_at(&[byte ^ 1 << (at % 8)], at).unwrap();
            let db = SegmentDatabase::open(&dir.path().join("db"), &mark, OpenMode::Read).unwrap();

            // The first frame has no entry, and the next segment repeats its records.
            let is_needed = path != &segments[0] || at >= 512;
            assert_eq!(
                db.harmless_damage().is_empty(),
                is_needed,
                "byte {at} of {path:?}"
            );

            let scanned =
                (&db as &dyn Database).for_each_run(LogIndex(1), LogIndex::MAX, |_, _| Ok(true));
            match db.damage().first().or(scanned.as_ref().err()) {
                Some(StorageError::Damaged {
                    path: named,
                    damage: Damage::NoRecord { at: offset },
                    ..
                }) => {
                    assert_eq!((named, offset / 512, is_needed), (path, at / 512, true));
                }
                other => assert!(
                    other.is_none() && !is_needed,
                    "byte {at} of {path:?}: {other:?}"
                ),
            }

            file.write_all_at(&[byte], at).unwrap();
        }
    }
}

#[test]
fn a_missing_segment_is_refused_with_its_path() {
    let dir = tempfile::tempdir().unwrap();
    drop(store_with_entries(dir.path(), 17));
    for path in files_with_extension(dir.path(), SEGMENT_EXTENSION) {
        fs::rename(&path, dir.path().join("db/away")).unwrap();
        let error = open_store(dir.path()).unwrap_err().to_string();
        let expected = format!("{}: this segment of the log is missing; ", path.display());
        assert!(error.contains(&expected), "{error}");
        fs::rename(dir.path().join("db/away"), path).unwrap();
    }
    assert_eq!(
        open_store(dir.path()).unwrap().recovered.last,
        log_id(1, 17)
    );
}

#[test]
fn a_segment_of_another_folder_is_refused_and_not_deleted() {
    let [dir, other] = [1, 10].map(|last| {
        let dir = tempfile::tempdir().unwrap();
        drop(store_with_entries(dir.path(), last));
        dir
    });
    let name = &format!("db{}000000000002.segment", std::path::MAIN_SEPARATOR);
    fs::copy(other.path().join(name), dir.path().join(name)).unwrap();
    let error = open_store(dir.path()).unwrap_err().to_string();
    assert!(
        error.contains(name) && dir.path().join(name).exists(),
        "{error}"
    );
}

#[test]
fn frames_after_the_last_recorded_frame_of_a_running_node_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_with_entries(dir.path(), 1);
    let mark = fs::read(dir.path().join("mark")).unwrap();
    for index in 2..=20 {
        store.write(&batch_of(1, index..=index)).unwrap();
    }
    fs::write(dir.path().join("mark"), mark).unwrap();
    let last = || {
        assert_eq!(offline::verify(dir.path()).unwrap().problems, []);
        offline::status(dir.path()).unwrap().content.unwrap().last
    };
    assert_eq!(last(), log_id(1, 20));
    // Simulate a reader that passed the frame of entry 11 before it was written, and then finds later frames.
    let file = File::options()
        .write(true)
        .open(&files_with_extension(dir.path(), SEGMENT_EXTENSION)[1]);
    file.unwrap().write_all_at(&[0; 512], 1536).unwrap();
    assert_eq!(last(), log_id(1, 10));
}

#[test]
fn preallocation_does_not_overwrite_a_file_that_the_writer_has_taken() {
    let dir = tempfile::tempdir().unwrap();
    let taken = dir.path().join("000000000002.spare");
    fs::write(&taken, "a frame").unwrap();
    SegmentFiles::new(dir.path())
        .create_spare_file(2, &|| true)
        .unwrap();
    assert!(fs::read(taken).unwrap() == b"a frame");
}

#[test]
fn a_scan_ends_without_damage_if_its_segment_is_reused_after_a_truncation() {
    let dir = tempfile::tempdir().unwrap();
    drop(store_with_entries(dir.path(), 10));
    crate::test_stores::edit_database(dir.path(), |db, _| {
        let mut found = Vec::new();
        let scanned = db.for_each_run(LogIndex(1), LogIndex::MAX, |run, _| {
            if found.is_empty() {
                let mut change = Change::new();
                change.delete_entries(LogIndex(8), LogIndex(10));
                db.write(&mut change).unwrap();
                fs::write(
                    &files_with_extension(dir.path(), SEGMENT_EXTENSION)[1],
                    "reused",
                )
                .unwrap();
            }
            found.push(run.first.index.0);
            Ok(true)
        });
        assert_eq!((scanned.is_ok(), found), (true, (1..=7).collect()));
    });
}

#[test]
fn an_unknown_item_kind_is_reported_as_a_newer_format() {
    let dir = tempfile::tempdir().unwrap();
    drop(store_with_entries(dir.path(), 1));
    crate::test_stores::edit_database(dir.path(), |_, change| {
        change.delete_record(b"key");
        change.bytes[frame::HEADER_LEN] = 99;
    });
    let error = open_store(dir.path()).unwrap_err();
    assert!(
        matches!(error, OpenError::NewerFormat { known: 3, .. }),
        "{error}"
    );
}

#[test]
fn a_frame_can_be_larger_than_a_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = crate::open_folder(dir.path(), None, crate::StoreKind::Segments)
        .unwrap()
        .store;
    let entry = |index| {
        Entry::new(
            Term(1),
            LogIndex(index),
            EntryKind::Command,
            vec![index as u8; 1 << 20].into(),
        )
    };
    let mut batch = Batch::new();
    batch.push(None, None, (1..=70).map(entry).collect());
    store.write(&batch).unwrap();
    drop(store);
    let store = open_store(dir.path()).unwrap().store;
    let read = store
        .reader()
        .read(LogIndex(1), LogIndex::MAX, usize::MAX)
        .unwrap();
    assert!(read.iter().eq(batch.entries()));
}

#[test]
fn truncated_entries_do_not_return_when_older_segments_are_deleted() {
    for from in 48..58 {
        let dir = tempfile::tempdir().unwrap();
        let mut store = store_with_entries(dir.path(), 100);
        truncate(&mut *store, from);
        store.write(&batch_of(2, from..=60)).unwrap();
        compact(&mut *store, log_id(2, 60));
        wait_until("old segments remain", || {
            files_with_extension(dir.path(), SEGMENT_EXTENSION).len() == 1
        });
        drop(store);
        assert_eq!(
            open_store(dir.path()).unwrap().recovered.last,
            log_id(2, 60),
            "{from}"
        );
    }
}

#[test]
fn readers_never_see_damage_while_segments_are_deleted_and_reused() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_with_entries(dir.path(), 40);
    let reader = store.reader();
    let last = AtomicU64::new(40);
    let stop = AtomicBool::new(false);
    let began = Instant::now();

    let read = || {
        let mut found = 0;
        for back in (0..60).cycle() {
            let is_done = found > 0 && stop.load(Ordering::Relaxed);
            if is_done || began.elapsed() > Duration::from_secs(120) {
                break;
            }

            let from = last.load(Ordering::Relaxed).saturating_sub(back);
            match reader.read(LogIndex(from), LogIndex::MAX, usize::MAX) {
                Ok(entries) => {
                    for (entry, index) in entries.iter().zip(from..) {
                        let expected = batch_of(entry.id.term.0, index..=index);
                        assert_eq!(Some(entry), expected.entries().next());
                    }
                    found += entries.len();
                }
                Err(StorageError::Compacted { .. } | StorageError::Missing { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
        assert!(found > 0);
    };

    thread::scope(|scope| {
        scope.spawn(read);
        scope.spawn(read);
        for term in 2..60 {
            let from = last.load(Ordering::Relaxed) - 9;
            truncate(&mut *store, from);
            for index in from..from + 30 {
                store.write(&batch_of(term, index..=index)).unwrap();
                last.store(index, Ordering::Relaxed);
            }
            compact(&mut *store, log_id(term, from));
        }
        stop.store(true, Ordering::Relaxed);
    });
}

#[test]
fn old_segments_are_not_reused_while_another_process_reads() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_with_entries(dir.path(), 200);
    let mut seen = 0;
    let range = offline::EntryRange {
        from: LogIndex(1),
        through: LogIndex::MAX,
    };
    let read = offline::entries(dir.path(), range, |_| {
        if seen == 0 {
            compact(&mut *store, log_id(1, 200));
            wait_until("old segments remain", || {
                files_with_extension(dir.path(), SEGMENT_EXTENSION).len() == 1
            });
            for index in 201..=300 {
                store.write(&batch_of(1, index..=index)).unwrap();
            }
        }
        seen += 1;
        true
    });
    assert_eq!(
        (read.map_err(|error| error.to_string()), seen),
        (Ok(()), 200)
    );

    compact(&mut *store, log_id(1, 300));
    let count = |extension| files_with_extension(dir.path(), extension).len();
    wait_until("space is not freed", || {
        (count(SEGMENT_EXTENSION), count("spare")) == (1, 1)
    });
    for index in 301..=308 {
        store.write(&batch_of(1, index..=index)).unwrap();
    }
    drop(store);
    assert_eq!(
        open_store(dir.path()).unwrap().recovered.last,
        log_id(1, 308)
    );
}

#[test]
fn an_old_segment_file_is_reused_for_a_new_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = SegmentFiles::new(dir.path());
    files.max_segment_bytes = 4;
    files.start_writing(1).unwrap();
    fs::write(files.path(1), "old").unwrap();
    files.remove_before(2).unwrap();
    files.open_new_segment(3).unwrap();
    assert_eq!(files.list_segments().unwrap(), [3].into());
    assert_eq!(fs::read(files.path(3)).unwrap(), b"old");
}

#[test]
fn a_store_fails_when_its_newest_segment_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_with_entries(dir.path(), 1);
    crate::platform::remove_file(&files_with_extension(dir.path(), SEGMENT_EXTENSION)[0]).unwrap();
    assert!(matches!(store.settle(), Err(StorageError::Deleted { .. })));
}

#[test]
fn the_index_is_smaller_than_a_thousandth_of_the_log() {
    let mut index = SegmentIndex::default();
    let mut change = Change::new();
    let mut value = Vec::new();
    let batch = batch_of(1, 1..=1);
    crate::format::run::encode(Term(1), &batch.entries().collect::<Vec<_>>(), &mut value);
    let frames_per_segment = (32 << 20) / frame::SECTOR_BYTES;
    for frame in 0..200_000 {
        change.clear();
        change.put_encoded_entries(LogIndex(frame as u64 + 1), &value);
        let at = Position::start_of((frame / frames_per_segment) as u64)
            .plus(frame % frames_per_segment * frame::SECTOR_BYTES);
        // The index ignores the frame header, so pass only the items.
        index.apply_frame(
            &change.bytes[frame::HEADER_LEN..],
            at.plus(frame::HEADER_LEN),
        );
        let log_bytes = (frame + 1) * frame::SECTOR_BYTES;
        assert!(index.size_bytes() < 1000 + log_bytes / 1000, "{frame}");
    }
    assert_eq!(index.iter_from(LogIndex(200_000)).count(), 1);
}

#[test]
fn small_writes_move_to_a_preallocated_file_once_it_is_ready() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_small_segments(dir.path(), None, u64::MAX)
        .unwrap()
        .store;
    let mut last = 0;
    let mut append = |bytes: usize| {
        last += 1;
        let entry = Entry {
            id: log_id(1, last),
            kind: EntryKind::Command,
            data: vec![7; bytes].into(),
        };
        let mut batch = Batch::new();
        batch.push(None, None, [entry].into());
        store.write(&batch).unwrap();
    };
    // Fill a quarter of the fourth segment with large frames, which do not cause a spare file to be prepared.
    (0..9).for_each(|_| append(1_000_000));
    let count = |extension| files_with_extension(dir.path(), extension).len();
    assert_eq!((count(SEGMENT_EXTENSION), count("spare")), (4, 0));

    (0..50).for_each(|_| append(1));
    let is_full_size = |path: &PathBuf| fs::metadata(path).is_ok_and(|f| f.len() == 16 << 20);
    // Write at most 12,000 frames of 512 bytes, which is not enough to fill the fourth segment.
    let began = (0..12_000).any(|_| {
        thread::sleep(Duration::from_millis(5));
        append(1);
        count(SEGMENT_EXTENSION) == 5
    });
    assert!(began && is_full_size(&files_with_extension(dir.path(), SEGMENT_EXTENSION)[4]));
    drop(store);
    assert_eq!(
        open_store(dir.path()).unwrap().recovered.last,
        log_id(1, last)
    );
}
