//! Segments with real files: their format, their borders, readers during a compaction, and the space that they need.

use std::{fs, path::PathBuf, sync::atomic::AtomicBool, thread, time::Instant};

use raft_core::{Entry, EntryKind, LogId, SnapshotMeta, SnapshotWrite, Term};

use super::*;
use crate::{
    Batch, LogStore, OpenError, OpenedStore, offline, open_small_segments, suite::batch_of,
    test_stores::SEGMENT_BYTES,
};

fn open(dir: &Path) -> Result<OpenedStore, OpenError> {
    open_small_segments(dir, None, SEGMENT_BYTES)
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("db")).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    paths
}

fn wait_until(what: &str, is_true: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_true() {
        assert!(began.elapsed() < Duration::from_secs(60), "{what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Returns a store with the entries up to `last`, each in a frame of its own.
fn store_with(dir: &Path, last: u64) -> Box<dyn LogStore> {
    let mut store = open(dir).unwrap().store;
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
    change.delete_runs(LogIndex(5), LogIndex(6));
    change.put_entries(Term(1), &batch_of(2, 5..=5).entries().collect::<Vec<_>>());
    let frame = frame::encode(&mut change, 7, 9, Position::start_of(2).plus(512));
    let header = b"\x03\0\0\0\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\x02\0";
    assert_eq!((&frame[..28], frame.len()), (&header[..], 512));
    assert_eq!(frame[36..53], *b"\x10\0\x01\0\0\0\x01kv\x11\0\x01\0\0\0\0d");
    assert_eq!(frame[28..36], [0; 8]);
}

#[test]
fn every_flipped_bit_is_refused_with_the_file_and_the_offset_of_its_frame() {
    let dir = tempfile::tempdir().unwrap();
    drop(store_with(dir.path(), 17));
    let segments = files(dir.path(), SEGMENT);
    assert_eq!(segments.len(), 3);
    let mark = crate::folder::mark::Mark::read(dir.path())
        .unwrap()
        .unwrap();
    // The last segment can be a spare with zeros after its two frames.
    for (path, used) in segments.iter().zip([4096, 4096, 1024]) {
        let file = File::options().write(true).open(path).unwrap();
        for (at, byte) in (0..used).zip(fs::read(path).unwrap()) {
            file.write_all_at(&[byte ^ 1 << (at % 8)], at).unwrap();
            let db = Segments::open(&dir.path().join("db"), &mark, Purpose::Read).unwrap();
            let [
                StorageError::Damaged {
                    path: named,
                    damage,
                    ..
                },
            ] = db.damage()
            else {
                panic!("byte {at} of {path:?}: {:?}", db.damage());
            };
            assert_eq!(
                (named, *damage),
                (path, Damage::NoRecord { at: at / 512 * 512 })
            );
            file.write_all_at(&[byte], at).unwrap();
        }
    }
}

#[test]
fn a_missing_segment_is_refused_with_its_path() {
    let dir = tempfile::tempdir().unwrap();
    drop(store_with(dir.path(), 17));
    for path in files(dir.path(), SEGMENT) {
        fs::rename(&path, dir.path().join("db/away")).unwrap();
        let error = open(dir.path()).unwrap_err().to_string();
        let expected = format!("{}: this segment of the log is missing; if", path.display());
        assert!(error.contains(&expected), "{error}");
        fs::rename(dir.path().join("db/away"), path).unwrap();
    }
    assert_eq!(open(dir.path()).unwrap().recovered.last, id(1, 17));
}

#[test]
fn an_item_of_an_unknown_kind_is_a_newer_format() {
    let dir = tempfile::tempdir().unwrap();
    drop(store_with(dir.path(), 1));
    crate::test_stores::rewrite(dir.path(), |_, change| {
        change.delete_record(b"key");
        change.bytes[frame::HEADER_LEN] = 99;
    });
    let error = open(dir.path()).unwrap_err();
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
    let store = open(dir.path()).unwrap().store;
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
        let mut store = store_with(dir.path(), 100);
        truncate(&mut *store, from);
        store.write(&batch_of(2, from..=60)).unwrap();
        compact(&mut *store, id(2, 60));
        wait_until("old segments remain", || {
            files(dir.path(), SEGMENT).len() == 1
        });
        drop(store);
        assert_eq!(
            open(dir.path()).unwrap().recovered.last,
            id(2, 60),
            "{from}"
        );
    }
}

#[test]
fn readers_never_see_damage_while_segments_are_deleted_and_reused() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_with(dir.path(), 40);
    let (reader, last, stop) = (store.reader(), AtomicU64::new(40), AtomicBool::new(false));
    let began = Instant::now();
    let read = || {
        let mut found = 0;
        for back in (0..60).cycle() {
            if stop.load(Ordering::Relaxed) || began.elapsed() > Duration::from_secs(120) {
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
            compact(&mut *store, id(term, from));
        }
        stop.store(true, Ordering::Relaxed);
    });
}

#[test]
fn old_segments_are_reused_or_deleted_but_not_overwritten_for_another_reader() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_with(dir.path(), 200);
    let mut seen = 0;
    let range = offline::EntryRange {
        from: LogIndex(1),
        through: LogIndex::MAX,
    };
    let read = offline::entries(dir.path(), range, |_| {
        if seen == 0 {
            compact(&mut *store, id(1, 200));
            wait_until("old segments remain", || {
                files(dir.path(), SEGMENT).len() == 1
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

    compact(&mut *store, id(1, 300));
    let count = |extension| files(dir.path(), extension).len();
    wait_until("space is not freed", || {
        (count(SEGMENT), count("spare")) == (1, 1)
    });
    let old = fs::read(&files(dir.path(), "spare")[0]).unwrap();
    assert_eq!(old[0], 3, "the spare is an old segment");
    for index in 301..=308 {
        store.write(&batch_of(1, index..=index)).unwrap();
    }
    drop(store);
    assert_eq!(open(dir.path()).unwrap().recovered.last, id(1, 308));
}

#[test]
fn a_store_fails_when_its_newest_segment_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_with(dir.path(), 1);
    fs::remove_file(&files(dir.path(), SEGMENT)[0]).unwrap();
    assert!(matches!(store.settle(), Err(StorageError::Deleted { .. })));
}

#[test]
fn the_index_needs_less_than_a_thousandth_of_the_log() {
    let (mut index, mut change) = (Index::default(), Change::new());
    let mut value = Vec::new();
    let batch = batch_of(1, 1..=1);
    crate::format::run::encode(Term(1), &batch.entries().collect::<Vec<_>>(), &mut value);
    let frames_per_segment = (32 << 20) / frame::SECTOR;
    for frame in 0..1_000_000 {
        change.clear();
        change.put_run(LogIndex(frame as u64 + 1), &value);
        let at = Position::start_of((frame / frames_per_segment) as u64);
        let at = at.plus(frame % frames_per_segment * frame::SECTOR);
        // The index does not look at the header.
        index.apply(
            &change.bytes[frame::HEADER_LEN..],
            at.plus(frame::HEADER_LEN),
        );
        let log_bytes = (frame + 1) * frame::SECTOR;
        assert!(index.size_bytes() < 1000 + log_bytes / 1000, "{frame}");
    }
    assert_eq!(index.since(LogIndex(1_000_000)).count(), 1);
}
