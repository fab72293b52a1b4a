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

/// Writes the batch that `build` returns. An attempt consumes its batch, so `build` can be called several times.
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
            Err(error) if error.kind() == ErrorKind::Incomplete && !may_wait => {}
            result => return result.map_err(convert),
        }

        // The attempt has replaced any full memtable, so the next one does not cause a new stop.
        may_wait = wait_until_writes_resume(db);
    }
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, mpsc};

    use rocksdb::Options;
    use test_support::{TIMEOUT, wait_until};

    use super::*;

    const WRITER: &str = "writer";
    const WRITES: u8 = 5;

    /// Opens a database whose flushes wait until `may_flush` is set.
    fn open(path: &Path, may_flush: Arc<AtomicBool>) -> DB {
        let compare = move |a: &[u8], b: &[u8]| {
            // RocksDB's own threads have no name in Rust.
            if thread::current().name().is_none() {
                wait_until("the flush may begin", || may_flush.load(Ordering::Relaxed));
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
        let may_flush = Arc::new(AtomicBool::new(false));
        let db = Arc::new(open(path, Arc::clone(&may_flush)));
        if is_disk_full {
            for number in 1..100 {
                std::os::unix::fs::symlink("/dev/full", path.join(format!("{number:06}.sst")))
                    .unwrap();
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
        thread::Builder::new()
            .name(WRITER.to_owned())
            .spawn(write_all)
            .unwrap();

        wait_until("writes are stopped", || are_writes_stopped(&db));
        may_flush.store(true, Ordering::Relaxed);
        let result = result.recv_timeout(TIMEOUT).expect("the write hangs");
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
