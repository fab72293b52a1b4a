//! Tests of the thread with a bare connection as the writer.

use std::fs;

use tempfile::TempDir;
use test_support::wait_until;

use super::*;

struct Database {
    writer: OwnedConnection,
    pool: Arc<Pool>,
    folder: TempDir,
}

impl Database {
    /// Creates a database whose only table is still in the WAL.
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("db");
        let pool = Arc::new(Pool::new(file, folder.path().to_owned(), |_| Ok(())).unwrap());
        let writer = pool.connect(OpenFlags::default()).unwrap();
        let sql = "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE a (x)";
        writer.execute_batch(sql).unwrap();
        Self {
            writer,
            pool,
            folder,
        }
    }

    fn worker(&mut self) -> Worker {
        Worker::new(&self.writer, Arc::clone(&self.pool)).unwrap()
    }

    fn insert(&self, bytes: u64) {
        let sql = format!("INSERT INTO a VALUES (zeroblob({bytes}))");
        self.writer.execute_batch(&sql).unwrap();
    }

    fn file_bytes(&self) -> u64 {
        fs::metadata(&self.pool.file).unwrap().len()
    }
}

/// Lets `worker` fail after a write of `bytes`, and checks that the writer stops and the WAL keeps the write.
fn assert_failure_keeps_the_wal(mut db: Database, worker: Worker, bytes: u64) {
    let mut copier = worker.spawn().unwrap();
    copier.before_transaction().unwrap();
    db.insert(bytes);
    copier.after_transaction();
    // The thread must not try again, because a second sync can succeed without the data.
    wait_until("the end of the thread", || {
        copier.thread.as_ref().unwrap().is_finished()
    });
    let error = copier.before_transaction().unwrap_err();
    assert!(
        error.to_string().contains("cannot move the WAL's pages"),
        "{error}"
    );
    copier.stop(&db.writer);
    db.writer = OwnedConnection::new(Connection::open_in_memory().unwrap());
    assert!(db.pool.wal_bytes() > bytes && db.file_bytes() < bytes);

    db.writer = ffi::open(&db.folder.path().join("db"), OpenFlags::default()).unwrap();
    drop(db.worker());
    assert!(db.pool.wal_bytes() == 0 && db.file_bytes() > bytes);
}

#[test]
fn after_a_failed_copy_no_transaction_begins_and_the_wal_stays() {
    let mut db = Database::new();
    let mut worker = db.worker();
    worker.db = ffi::open(&db.pool.file, OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    assert_failure_keeps_the_wal(db, worker, COPY_BYTES + SYNC_BYTES);
}

/// Linux cannot sync `/dev/null`.
#[cfg(target_os = "linux")]
#[test]
fn after_a_failed_sync_no_transaction_begins_and_the_wal_stays() {
    let mut db = Database::new();
    let mut worker = db.worker();
    worker.wal_file = File::open("/dev/null").unwrap();
    assert_failure_keeps_the_wal(db, worker, 2 * SYNC_BYTES);
}

#[test]
fn a_stop_without_a_failure_leaves_no_wal() {
    let mut db = Database::new();
    let mut copier = db.worker().spawn().unwrap();
    db.insert(1);
    copier.stop(&db.writer);
    drop(db.writer);
    assert!(!db.pool.wal.exists());
}

#[test]
fn a_query_postpones_the_copy_and_keeps_its_state() {
    let mut db = Database::new();
    let worker = db.worker();
    db.insert(1);
    let pinned = db.pool.connect_pinned().unwrap();
    db.insert(SYNC_BYTES);
    assert!(!checkpoint(&worker.db, "TRUNCATE").unwrap());
    assert!(!worker.copy(0).unwrap());
    assert_eq!(worker.shared.lock().wal.copied_bytes, 0);
    let count = pinned.query_row("SELECT count(*) FROM a", [], |row| row.get(0));
    assert_eq!(count, Ok(1));

    drop(pinned);
    assert!(worker.copy(0).unwrap());
    let wal = worker.shared.lock().wal;
    assert!(wal.copied_bytes == wal.bytes && wal.bytes > SYNC_BYTES);
    db.insert(1);
    let wal = worker.shared.lock().wal;
    assert!(wal.copied_bytes == 0 && wal.bytes < SYNC_BYTES);
}

#[test]
fn only_a_lock_or_a_lack_of_space_postpones_the_copy() {
    use rusqlite::ffi::{Error, SQLITE_BUSY, SQLITE_CORRUPT, SQLITE_FULL, SQLITE_IOERR_FSYNC};
    let postpones = |code| postpone(rusqlite::Error::SqliteFailure(Error::new(code), None)).is_ok();
    let codes = [SQLITE_BUSY, SQLITE_FULL, SQLITE_IOERR_FSYNC, SQLITE_CORRUPT];
    assert_eq!(codes.map(postpones), [true, true, false, false]);
}

#[test]
fn the_last_pass_includes_the_running_transaction_and_delays_the_next_one() {
    let mut db = Database::new();
    let worker = db.worker();
    let shared = Arc::clone(&worker.shared);
    let copier = WalCopier {
        shared,
        thread: None,
        wal_file: worker.wal_file.try_clone().unwrap(),
    };
    copier.before_transaction().unwrap();
    let pass = std::thread::spawn(move || (worker.copy(0).unwrap(), worker));
    wait_until("the lowered limit", || {
        copier.shared.lock().max_bytes == Some(0)
    });
    db.insert(100_000);
    copier.after_transaction();
    wait_until("the end of the pass", || pass.is_finished());
    let (has_copied, worker) = pass.join().unwrap();
    assert!(has_copied && db.file_bytes() > 100_000);

    let next = std::thread::spawn(move || {
        copier.before_transaction().unwrap();
        copier.shared.lock().max_bytes
    });
    std::thread::sleep(Duration::from_millis(50));
    worker.limit_writer(None);
    assert_eq!(next.join().unwrap(), None);
}
