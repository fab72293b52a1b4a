//! The effects of many restarts, each with a few entries in the write-ahead log.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The expected maximum: eight small tables, which trigger a merge, plus the tables of the other records.
const MAX_TABLES: usize = 12;

fn tables(dir: &Path) -> usize {
    let files = fs::read_dir(dir.join("db")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|kind| kind == "sst"))
        .count()
}

#[test]
fn restarts_do_not_accumulate_table_files() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path())
        .unwrap()
        .store
        .write(&vote(3, Some(1)))
        .unwrap();
    let count = 60;
    for index in 1..=count {
        let mut store = open(dir.path()).unwrap().store;
        store.write(&suite::batch_of(3, index..=index)).unwrap();
        // The tables are merged while the node is running.
        let began = Instant::now();
        while tables(dir.path()) > MAX_TABLES {
            let tables = tables(dir.path());
            assert!(began.elapsed() < TIMEOUT, "{tables} after {index} starts");
            thread::sleep(Duration::from_millis(5));
        }
    }
    let opened = open(dir.path()).unwrap();
    assert_eq!(opened.recovered.last, id(3, count));
    let reader = opened.store.reader();
    let entries = reader.read(LogIndex(1), LogIndex(count), usize::MAX);
    assert_eq!(entries.unwrap().len() as u64, count);
}
