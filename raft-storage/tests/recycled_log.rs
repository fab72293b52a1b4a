//! Power failures during a write to a recycled log file. After the incomplete record, the file does not end, but
//! contains complete records of its earlier use.
//!
//! Some pages on the disk differ before and after a write. After a power failure, each of them can be the old or the
//! new one. The test builds many such combinations. Each must open, with everything that was acknowledged before the
//! write, and with the write either completely or not at all.
//!
//! The test needs Unix, because RocksDB empties the log files that it reuses on Windows.
#![cfg(all(unix, feature = "rocksdb"))]
#![allow(clippy::unwrap_used, reason = "a test")]

use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::{Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use raft_core::{Entry, EntryKind, HardState, LogIndex, NodeId, Term};
use raft_storage::{Batch, LogStore, OpenError, open_rocksdb};
use test_support::copy_folder_linking_tables;

const NODE: NodeId = NodeId(1);
const PAGE_BYTES: usize = 4096;

/// Returns the n-th of a sequence of pseudo-random numbers.
fn pseudo_random(n: u64) -> u64 {
    let mut z = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z ^ (z >> 27)
}

fn entry(index: u64) -> Entry {
    let words = (0..32).flat_map(|word| pseudo_random(index << 8 | word).to_le_bytes());
    let data = words.collect::<Vec<_>>().into();
    Entry::new(Term(1), LogIndex(index), EntryKind::Command, data)
}

/// Writes entries after `last`, and returns the new last index.
fn append_entries(store: &mut dyn LogStore, last: u64, count: u64) -> u64 {
    let mut batch = Batch::new();
    let hard_state = HardState {
        term: Term(1),
        voted_for: Some(NODE),
    };
    let entries: Arc<[Entry]> = (last + 1..=last + count).map(entry).collect();
    batch.push((last == 0).then_some(hard_state), None, entries);
    store.write(&batch).unwrap();
    last + count
}

/// Returns the current write-ahead log file, which is the one with the highest number.
fn current_wal_file(dir: &Path) -> PathBuf {
    fs::read_dir(dir.join("db"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .max()
        .unwrap()
}

/// Returns the power failures to simulate. Each one is the set of pages that keep their old content.
fn lost_page_sets(pages: usize) -> BTreeSet<Vec<usize>> {
    let mut losses = BTreeSet::from([(0..pages).collect()]);
    let step = pages.div_ceil(9);
    for page in (0..pages).step_by(step) {
        losses.insert(vec![page]);
        losses.insert((page..pages).collect());
        losses.insert((0..page.max(1)).collect());
    }
    for seed in 0..8 {
        let lost = |page: &usize| pseudo_random(seed << 32 | *page as u64).is_multiple_of(2);
        losses.insert((0..pages).filter(lost).collect());
    }
    losses.remove(&Vec::new());
    losses
}

/// Opens the folder, and checks that it contains everything that was acknowledged, and the incomplete write either
/// completely or not at all.
fn check_write_is_atomic(dir: &Path, before: u64, after: u64, case: &str) -> u64 {
    let mut opened = match open_rocksdb(dir, Some(NODE)) {
        Ok(opened) => opened,
        Err(error) => panic!("{case}: an ordinary power loss was refused: {error}"),
    };
    let last = opened.recovered.last.index.0;
    assert!(last == before || last == after, "{case}: last is {last}");
    let from = LogIndex(before - 2_000);
    let through = LogIndex(last);
    let mut found = Vec::new();
    let reader = opened.store.reader();
    while (found.len() as u64) < last - from.0 + 1 {
        let next = LogIndex(from.0 + found.len() as u64);
        found.extend(reader.read(next, through, 1 << 20).unwrap());
    }
    let expected: Vec<_> = (from.0..=last).map(entry).collect();
    assert!(found == expected, "{case}: other entries than were written");
    opened.store.close().unwrap();
    last
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn an_incomplete_write_to_a_recycled_log_file_is_atomic() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("node");
        let mut store = open_rocksdb(&dir, Some(NODE)).unwrap().store;
        let mut last = 0;
        // The first two write-ahead log files are new and not recycled, so write until the fourth file is in use.
        let mut names = BTreeSet::new();
        while names.len() < 4 {
            last = append_entries(&mut *store, last, 1_024);
            names.insert(current_wal_file(&dir));
        }
        // Write more entries with pauses in between, so that RocksDB's background tasks can finish.
        for count in [64, 1, 7, 64, 300] {
            thread::sleep(Duration::from_millis(100));
            last = append_entries(&mut *store, last, count);
        }
        let log = current_wal_file(&dir);
        let recycled = fs::metadata(&log).unwrap().len();
        assert!(recycled > 16 << 20, "not recycled: {recycled} bytes");

        let mut cases = 0;
        for count in [1, 64, 1_024] {
            let was = temp.path().join("was");
            copy_folder_linking_tables(&dir, &was).unwrap();
            let before = last;
            last = append_entries(&mut *store, last, count);
            let old = fs::read(was.join("db").join(log.file_name().unwrap())).unwrap();
            let new = fs::read(&log).unwrap();
            assert_eq!(old.len(), new.len(), "it was overwritten, and did not grow");
            let at = |page: usize| page * PAGE_BYTES..((page + 1) * PAGE_BYTES).min(new.len());
            let changed: Vec<_> = (0..new.len().div_ceil(PAGE_BYTES))
                .filter(|page| old[at(*page)] != new[at(*page)])
                .collect();
            for lost in lost_page_sets(changed.len()) {
                let case = format!("{count} entries, pages {lost:?} of {} lost", changed.len());
                let torn = temp.path().join("torn");
                copy_folder_linking_tables(&was, &torn).unwrap();
                let file = torn.join("db").join(log.file_name().unwrap());
                let mut file = OpenOptions::new().write(true).open(file).unwrap();
                for (number, page) in changed.iter().enumerate() {
                    if !lost.contains(&number) {
                        file.seek(SeekFrom::Start(at(*page).start as u64)).unwrap();
                        file.write_all(&new[at(*page)]).unwrap();
                    }
                }
                drop(file);
                if cases % 10 == 9 {
                    // If the write was acknowledged and is recorded in the mark file, its loss is detected.
                    fs::copy(dir.join("mark"), torn.join("mark")).unwrap();
                    let error = open_rocksdb(&torn, Some(NODE)).unwrap_err();
                    assert!(
                        matches!(error, OpenError::LogLost { .. }),
                        "{case}: {error}"
                    );
                } else {
                    let left = check_write_is_atomic(&torn, before, last, &case);
                    assert_eq!(left, before, "{case}: a page is missing and nothing is");
                }
                cases += 1;
                fs::remove_dir_all(&torn).unwrap();
            }
            let whole = temp.path().join("whole");
            copy_folder_linking_tables(&dir, &whole).unwrap();
            assert_eq!(
                check_write_is_atomic(&whole, before, last, "nothing is lost"),
                last
            );
            fs::remove_dir_all(&whole).unwrap();
            fs::remove_dir_all(&was).unwrap();
        }
        assert!(cases > 40, "{cases} cases");
    }
}
