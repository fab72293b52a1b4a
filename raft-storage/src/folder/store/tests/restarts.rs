//! Tests that many restarts, each with a few entries in the write-ahead log, do not accumulate table files.

use test_support::wait_until;

use super::*;

/// The expected maximum number of table files: eight small files with log entries, which trigger a merge, plus the
/// files with the other records.
const MAX_TABLE_FILES: usize = 12;

fn count_table_files(dir: &Path) -> usize {
    let files = fs::read_dir(dir.join("db")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|kind| kind == "sst"))
        .count()
}

#[test]
fn restarts_do_not_accumulate_table_files() {
    let dir = tempfile::tempdir().unwrap();
    open_store(dir.path())
        .unwrap()
        .store
        .write(&vote_batch(3, Some(1)))
        .unwrap();
    let count = 30;
    for index in 1..=count {
        let mut store = open_store(dir.path()).unwrap().store;
        store.write(&suite::batch_of(3, index..=index)).unwrap();
        // The table files are merged in the background while the store is open, so wait for the merge.
        wait_until(format_args!("the merge after {index} starts"), || {
            count_table_files(dir.path()) <= MAX_TABLE_FILES
        });
    }
    let opened = open_store(dir.path()).unwrap();
    assert_eq!(opened.recovered.last, log_id(3, count));
    let reader = opened.store.reader();
    let entries = reader.read(LogIndex(1), LogIndex(count), usize::MAX);
    assert_eq!(entries.unwrap().len() as u64, count);
}
