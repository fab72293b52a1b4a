//! Tests of the thread with a bare connection as the writer.

use std::fs;
use std::sync::mpsc;

use rusqlite::hooks::{AuthContext, Authorization};
use tempfile::TempDir;

use super::*;

const MIB: u64 = 1 << 20;

struct Database {
    writer: Connection,
    pool: Arc<Pool>,
    folder: TempDir,
}

impl Database {
    /// Creates a database whose only table is still in the WAL.
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("db");
        let writer = ffi::open(&file, OpenFlags::default()).unwrap();
        let sql = "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE a (x)";
        writer.execute_batch(sql).unwrap();
        let pool = Arc::new(Pool::new(file, folder.path().to_owned(), |_| Ok(())));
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

/// Returns the writer's handle of a worker that has no thread.
fn handle(worker: &Worker) -> WalCopier {
    WalCopier {
        shared: Arc::clone(&worker.shared),
        thread: None,
        max_file_bytes: 0,
    }
}

#[track_caller]
fn wait_until(holds: impl Fn() -> bool) {
    assert!((0..6000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        holds()
    }));
}

/// Lets `worker` fail after a write of `bytes`, and checks that the writer stops and the WAL keeps the write.
fn assert_failure_keeps_the_wal(mut db: Database, worker: Worker, bytes: u64) {
    let mut copier = worker.spawn().unwrap();
    copier.before_transaction(&db.writer).unwrap();
    db.insert(bytes);
    copier.after_transaction();
    // The thread must not try again, because a second sync can succeed without the data.
    wait_until(|| copier.thread.as_ref().unwrap().is_finished());
    let error = copier.before_transaction(&db.writer).unwrap_err();
    assert!(
        error.to_string().contains("cannot move the WAL's pages"),
        "{error}"
    );
    copier.stop(&db.writer);
    db.writer = Connection::open_in_memory().unwrap();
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
    assert_failure_keeps_the_wal(db, worker, MIN_COPY_BYTES + SYNC_BYTES);
}

/// Linux cannot sync `/dev/null`.
#[cfg(target_os = "linux")]
fn break_wal_syncs(worker: &mut Worker) {
    // This thread's weak reference would prevent the change.
    WRITING.take();
    Arc::get_mut(&mut worker.shared).unwrap().wal_file = File::open("/dev/null").unwrap();
    WRITING.set(Arc::downgrade(&worker.shared));
}

#[cfg(target_os = "linux")]
#[test]
fn after_a_failed_sync_no_transaction_begins_and_the_wal_stays() {
    let mut db = Database::new();
    let mut worker = db.worker();
    break_wal_syncs(&mut worker);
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
    let pinned = crate::copy::open_pinned(&db.pool.file).unwrap();
    db.insert(SYNC_BYTES);
    assert!(!checkpoint(&worker.db, "TRUNCATE").unwrap());
    assert!(!worker.copy_rest(false).unwrap());
    assert_eq!(worker.shared.lock().wal.copied_bytes, 0);
    let count = pinned.query_row("SELECT count(*) FROM a", [], |row| row.get(0));
    assert_eq!(count, Ok(1));

    drop(pinned);
    assert!(worker.copy_rest(false).unwrap());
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
    let mut copier = handle(&worker);
    copier.before_transaction(&db.writer).unwrap();
    let pass = std::thread::spawn(move || (worker.copy_rest(false).unwrap(), worker));
    wait_until(|| copier.shared.lock().max_bytes == Some(0));
    db.insert(100_000);
    copier.after_transaction();
    wait_until(|| pass.is_finished());
    let (has_copied, worker) = pass.join().unwrap();
    assert!(has_copied && db.file_bytes() > 100_000);

    let next = std::thread::spawn(move || {
        copier.before_transaction(&db.writer).unwrap();
        copier.shared.lock().max_bytes
    });
    std::thread::sleep(Duration::from_millis(50));
    worker.limit_writer(None);
    assert_eq!(next.join().unwrap(), None);
}

#[test]
fn the_writers_allowance_follows_what_a_pass_has_written() {
    for (written, expected) in [
        (4 * MIB, MIN_ALLOWANCE_BYTES),
        (10 * MIB, 4 * MIB),
        (25 * MIB, MAX_UNSYNCED_BYTES),
    ] {
        let mut db = Database::new();
        let worker = db.worker();
        db.insert(written);
        ffi::sync_while_writing();
        assert!(worker.copy_beside_writer().unwrap());
        let state = worker.shared.lock();
        assert_eq!(state.max_bytes, Some(state.wal.bytes + expected));
    }
}

#[test]
fn a_waiting_writer_continues_during_the_pass() {
    let mut db = Database::new();
    let worker = db.worker();
    let mut copier = handle(&worker);
    db.insert(10 * MIB);
    worker.limit_writer(Some(MIN_ALLOWANCE_BYTES));
    let writer = std::thread::spawn(move || copier.before_transaction(&db.writer).unwrap());
    std::thread::sleep(Duration::from_millis(50));
    let copy_parts = |count| (0..count).for_each(|_| on_part_copied().unwrap());
    copy_parts(25);
    assert!(!writer.is_finished());
    copy_parts(1);
    wait_until(|| writer.is_finished());
    writer.join().unwrap();
}

#[test]
fn passes_continue_while_they_gain_on_the_writer_and_much_is_left() {
    for (added, expected) in [(MIB, 1), (4 * MIB, 2), (6 * MIB - 1, 1), (8 * MIB, 1)] {
        let mut db = Database::new();
        let mut worker = db.worker();
        db.insert(6 * MIB);
        // SQLite asks the authorizer once for each pass. The writer appears to add pages during the first one.
        let ((sender, passes), shared) = (mpsc::channel(), Arc::clone(&worker.shared));
        let mut added = Some(added);
        let on_pass = move |_: AuthContext<'_>| {
            shared.lock().wal.bytes += added.take().unwrap_or(0);
            sender.send(()).unwrap();
            Authorization::Allow
        };
        worker.db.authorizer(Some(on_pass)).unwrap();
        ffi::sync_while_writing();
        assert!(worker.copy_beside_writer().unwrap());
        assert_eq!(passes.try_iter().count(), expected);
    }
}

#[test]
fn reads_wait_only_if_the_wal_is_beyond_its_limit_and_not_yet_copied() {
    let mut db = Database::new();
    let worker = db.worker();
    db.insert(FIRST_READ_PAUSE.0 + MIB);
    let pauses_reads = |limit| {
        worker.catch_up(limit, false).unwrap();
        let is_paused = db.pool.pin().is_none();
        db.pool.resume_reads();
        is_paused
    };
    assert!(!pauses_reads(2 * MIB));
    assert!(!pauses_reads(0));
    worker.shared.lock().wal.copied_bytes = 0;
    assert!(pauses_reads(0));
}

#[test]
fn after_a_failed_pause_the_wal_grows_by_the_same_step_with_any_limit() {
    for limit in [MIN_COPY_BYTES, 128 * MIB] {
        let mut db = Database::new();
        let worker = db.worker();
        let _read = db.pool.lease().unwrap();
        let (bytes, pause) = (limit + 20 * MIB, Duration::from_millis(1));
        worker.shared.lock().wal.bytes = bytes;
        worker.shared.lock().wal.next_read_pause = Some((0, pause));
        worker.catch_up(limit, false).unwrap();
        let next = worker.shared.lock().wal.next_read_pause;
        assert_eq!(next, Some((bytes + 18 * MIB, 2 * pause)));
    }
}

#[test]
fn the_last_pass_gives_the_writer_no_allowance() {
    let mut db = Database::new();
    let worker = db.worker();
    db.insert(2 * MIB);
    ffi::sync_while_writing();
    assert!(worker.copy_rest(false).unwrap());
    assert_eq!(worker.shared.lock().max_bytes, Some(0));
}

#[test]
fn a_pass_syncs_what_the_writer_adds_meanwhile() {
    let mut db = Database::new();
    let worker = db.worker();
    db.insert(SYNC_BYTES);
    on_part_copied().unwrap();
    let state = worker.shared.lock();
    assert_eq!(state.wal.synced_bytes, state.wal.bytes);
}

#[cfg(target_os = "linux")]
#[test]
fn a_failed_sync_of_the_wal_ends_the_pass() {
    let mut db = Database::new();
    let mut worker = db.worker();
    break_wal_syncs(&mut worker);
    db.insert(2 * SYNC_BYTES);
    ffi::sync_while_writing();
    let error = checkpoint(&worker.db, "PASSIVE").unwrap_err();
    assert_eq!(error.sqlite_error_code(), Some(ErrorCode::SystemIoFailure));
}

#[test]
fn the_writer_keeps_a_file_of_twice_the_limit() {
    let mut db = Database::new();
    let worker = db.worker();
    let mut copier = handle(&worker);
    db.insert(5 * MIB);
    for limit in [2 * MIB, MIB] {
        worker.shared.lock().copy_bytes = limit;
        assert!(worker.copy().unwrap());
        copier.before_transaction(&db.writer).unwrap();
        db.insert(1);
        assert_eq!(db.pool.wal_bytes(), 2 * limit);
    }
}

#[test]
fn an_idle_database_returns_the_space_of_a_wal_beyond_twice_the_limit() {
    let mut db = Database::new();
    let mut copier = db.worker().spawn().unwrap();
    copier.before_transaction(&db.writer).unwrap();
    db.insert(2 * MIN_COPY_BYTES + MIB);
    copier.after_transaction();
    wait_until(|| db.pool.wal_bytes() == 0 && copier.shared.lock().wal.bytes == 0);
    copier.stop(&db.writer);
    let length = db
        .writer
        .query_row("SELECT length(x) FROM a", [], |row| row.get(0));
    assert_eq!(length, Ok((2 * MIN_COPY_BYTES + MIB) as i64));
}

#[test]
fn the_wal_is_copied_beyond_its_limit_or_after_a_large_transaction() {
    for (bytes, synced, copied, expected) in [
        (64, 63, 0, false),
        (65, 64, 0, true),
        (65, 65, 65, false),
        (20, 4, 0, false),
        (21, 4, 0, true),
    ] {
        let wal = Progress {
            bytes: bytes * MIB,
            synced_bytes: synced * MIB,
            copied_bytes: copied * MIB,
            ..Progress::default()
        };
        let needs_copy = wal.needs_copy(64 * MIB);
        assert_eq!(needs_copy, expected, "{bytes}, {synced}, {copied}");
    }
}
