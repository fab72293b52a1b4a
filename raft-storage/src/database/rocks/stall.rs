//! Writes to RocksDB without waiting inside it while it has stopped all writes.
//!
//! RocksDB stops writes while its memtables wait for a flush. If that flush then finds the disk full, RocksDB begins to
//! recover, and waits for the stopped write. That write in turn waits for the recovery. Both wait for ever, even when the
//! disk has space again.
//!
//! Invariant: a write waits inside RocksDB only if RocksDB is slowing writes down, and has not stopped them.

use std::thread;
use std::time::{Duration, Instant};

use rocksdb::{DB, ErrorKind, WriteBatch, WriteOptions};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How often a stopped write is tried again. Only an attempt tells whether the flush has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Writes the batch that `build` returns. An attempt consumes its batch, so `build` can be called several times. Only
/// one thread may add data to `db`, or another one could cause a new stop between two attempts.
///
/// # Errors
/// The error of `build`, or what `convert` makes of RocksDB's error.
pub fn write_batch<E>(
    db: &DB,
    mut options: WriteOptions,
    mut build: impl FnMut() -> Result<WriteBatch, E>,
    convert: impl FnOnce(rocksdb::Error) -> E,
) -> Result<(), E> {
    let mut may_wait = false;
    loop {
        options.set_no_slowdown(!may_wait);
        match db.write_opt(build()?, &options) {
            Err(error) if is_stall(&error) && !may_wait => {}
            result => return result.map_err(convert),
        }

        // The attempt has replaced any full memtable, so the next one does not cause a new stop. During a slowdown, RocksDB
        // adds a delay for each attempt, so the next one waits instead of polling.
        may_wait = wait_until_writes_resume(db);
    }
}

fn is_stall(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete && error.as_ref().contains("Write stall")
}

/// Returns `false` if writes are still stopped after [`RETRY_INTERVAL`].
fn wait_until_writes_resume(db: &DB) -> bool {
    let deadline = Instant::now() + RETRY_INTERVAL;
    while are_writes_stopped(db) {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}

fn are_writes_stopped(db: &DB) -> bool {
    db.property_int_value("rocksdb.is-write-stopped") == Ok(Some(1))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::path::{Path, PathBuf};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, mpsc};

    use rocksdb::Options;
    use test_support::{TIMEOUT, wait_until};

    use super::*;

    const WRITER: &str = "writer";
    const WRITES: u8 = 5;
    /// The table files up to this number are on a full disk.
    const LAST_FULL_TABLE: u32 = 99;

    /// Decides when RocksDB may flush.
    #[derive(Default)]
    struct FlushControl {
        may_begin: AtomicBool,
        /// While this is set, no flush may succeed.
        must_fail: AtomicBool,
    }

    fn table_path(folder: &Path, number: u32) -> PathBuf {
        folder.join(format!("{number:06}.sst"))
    }

    fn open(path: &Path, control: Arc<FlushControl>) -> DB {
        // A second after a failure, RocksDB deletes the links to the full disk, and flushes again.
        let last_link = table_path(path, LAST_FULL_TABLE);
        let may_flush = move || {
            let would_succeed = !last_link.is_symlink();
            control.may_begin.load(Ordering::Relaxed)
                && !(would_succeed && control.must_fail.load(Ordering::Relaxed))
        };

        let compare = move |a: &[u8], b: &[u8]| {
            // RocksDB's own threads have no name in Rust.
            if thread::current().name().is_none() {
                wait_until("the flush may continue", &may_flush);
            }
            a.cmp(b)
        };

        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_write_buffer_size(64 << 10);
        options.set_comparator("bytes", Box::new(compare));
        DB::open(&options, path).unwrap()
    }

    /// Writes until RocksDB stops the writes, and only then lets it flush. Returns the result of the writes.
    fn write_through_a_stop(
        path: &Path,
        is_disk_full: bool,
    ) -> (Arc<DB>, Result<(), rocksdb::Error>) {
        let control = Arc::<FlushControl>::default();
        let db = Arc::new(open(path, Arc::clone(&control)));
        if is_disk_full {
            control.must_fail.store(true, Ordering::Relaxed);
            for number in 1..=LAST_FULL_TABLE {
                std::os::unix::fs::symlink("/dev/full", table_path(path, number)).unwrap();
            }
        }

        // Each write fills a memtable.
        let write = |db: &DB, key: u8| {
            let build = || {
                let mut batch = WriteBatch::default();
                batch.put([key, 0], [0; 100 << 10]);
                batch.put([key, 1], []);
                Ok(batch)
            };
            write_batch(db, WriteOptions::default(), build, |error| error)
        };
        let (sender, result) = mpsc::channel();
        let for_writer = Arc::clone(&db);
        let write_all =
            move || sender.send((0..WRITES).try_for_each(|key| write(&for_writer, key)));
        let writer = thread::Builder::new()
            .name(WRITER.to_owned())
            .spawn(write_all)
            .unwrap();

        wait_until("writes are stopped", || are_writes_stopped(&db));
        control.may_begin.store(true, Ordering::Relaxed);
        let result = result.recv_timeout(TIMEOUT).expect("the write hangs");

        control.must_fail.store(false, Ordering::Relaxed);
        writer.join().unwrap().unwrap();
        (db, result)
    }

    #[test]
    fn a_stopped_write_continues_after_the_flush() {
        let dir = tempfile::tempdir().unwrap();
        let (db, result) = write_through_a_stop(dir.path(), false);

        assert_eq!(result, Ok(()));
        for key in 0..WRITES {
            assert!(db.get([key, 0]).unwrap().is_some());
        }
    }

    #[test]
    fn a_stopped_write_fails_if_the_flush_finds_the_disk_full() {
        let dir = tempfile::tempdir().unwrap();
        let (_db, result) = write_through_a_stop(dir.path(), true);

        let error = result.unwrap_err().to_string();
        assert!(error.contains("No space left on device"), "{error}");
    }
}
