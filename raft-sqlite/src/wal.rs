//! The thread that copies the WAL into the database, which SQLite calls a checkpoint.
//!
//! SQLite restarts its WAL only if a transaction begins when all pages are copied and no query reads them. Under load,
//! neither happens by itself:
//!
//! - The writer adds pages while the thread copies. So the thread makes several passes, during which the writer may add
//!   two fifths of what the thread writes. The writer waits during the last pass.
//! - Queries overlap. So when the WAL is too large, new reads wait until the running ones have ended and the WAL is
//!   copied. If that takes too long, the thread gives up, and allows twice the time when the WAL has grown further.
//!
//! The [limit] for the size of the WAL depends on the database and the disk.
//!
//! Invariants:
//! - The writer never waits for a query.
//! - How long the writer waits depends on the size of its transactions, and not on the size of the WAL.
//! - After a failed write or sync, no transaction begins, so the WAL keeps the pages that the database may have lost.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use raft_actor::Fatal;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
use rusqlite::{Connection, ErrorCode, OpenFlags};

use self::limit::MIN_COPY_BYTES;
use crate::ffi;
use crate::pool::Pool;

mod limit;
#[cfg(test)]
mod tests;

/// Both files are synced in parts of this size, because the syncs of the node's log would wait behind a larger part.
pub(crate) const SYNC_BYTES: u64 = 1 << 20;
/// While the thread syncs or copies, the writer waits if it is this far ahead of the last sync.
const MAX_UNSYNCED_BYTES: u64 = 8 << 20;
/// If a query has prevented the restart, the thread tries again after this growth or this time.
const RETRY_BYTES: u64 = 4 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The writer may add this much during a pass, however little the thread has written.
const MIN_ALLOWANCE_BYTES: u64 = 2 << 20;
/// The last pass follows as soon as the writer has added less than this during a pass.
const LAST_PASS_BYTES: u64 = 3 << 20;
/// How far the WAL exceeds its limit when new reads first wait, and the longest time for which they then wait.
const FIRST_READ_PAUSE: (u64, Duration) = (16 << 20, Duration::from_secs(1));
const MAX_READ_PAUSE: Duration = Duration::from_secs(8);

thread_local! {
    /// The database in which this thread has last begun a transaction, or whose WAL it copies.
    static WRITING: RefCell<Weak<Shared>> = const { RefCell::new(Weak::new()) };
}

/// Receives the number of pages in the WAL after each commit of a writer.
pub(crate) fn on_commit(pages: u64) {
    if let Some(shared) = WRITING.with_borrow(Weak::upgrade) {
        let (wal, bytes) = (&mut shared.lock().wal, pages * shared.page_bytes);
        if bytes <= wal.bytes {
            *wal = Progress::default();
        }
        wal.bytes = bytes;
    }
}

/// Called whenever a pass has written and synced [`SYNC_BYTES`]. Lets the writer add more.
pub(crate) fn on_part_copied() -> io::Result<()> {
    let shared = WRITING.with_borrow(Weak::upgrade);
    shared.map_or(Ok(()), |shared| shared.extend_allowance())
}

/// The writer's handle of the thread.
pub(crate) struct WalCopier {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// The size to which the writer truncates the file when it restarts the WAL.
    max_file_bytes: u64,
}

struct Shared {
    page_bytes: u64,
    wal_file: File,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    wal: Progress,
    /// The size at which the WAL is copied. It stays below about twice that size meanwhile.
    copy_bytes: u64,
    /// While the thread works, no transaction begins if the WAL has at least this size. In the last pass, it is 0.
    max_bytes: Option<u64>,
    /// The size of the WAL at the start of the latest pass, and how much that pass has written.
    pass_start_bytes: u64,
    pass_written_bytes: u64,
    is_writing: bool,
    is_closed: bool,
    error: Option<String>,
}

/// What has happened since the last restart of the WAL.
#[derive(Clone, Copy, Default)]
struct Progress {
    bytes: u64,
    synced_bytes: u64,
    copied_bytes: u64,
    retry_at_bytes: u64,
    /// Replaces [`FIRST_READ_PAUSE`] after a pause has failed.
    next_read_pause: Option<(u64, Duration)>,
}

impl Progress {
    fn needs_sync(&self) -> bool {
        self.bytes >= self.synced_bytes + SYNC_BYTES
    }

    fn needs_copy(&self, limit: u64) -> bool {
        // In a long pass, a large transaction would make the next one wait for a long time.
        let has_large_transaction = self.bytes > self.synced_bytes + MIN_COPY_BYTES;
        has_large_transaction || self.bytes > limit.max(self.copied_bytes)
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_until(
        &self,
        timeout: Duration,
        is_done: impl Fn(&State) -> bool,
    ) -> MutexGuard<'_, State> {
        let must_wait = |state: &mut State| !state.is_closed && !is_done(state);
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), timeout, must_wait);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Syncs the WAL if the writer has added at least [`SYNC_BYTES`].
    fn sync_wal(&self) -> io::Result<()> {
        let mut state = self.lock();
        if !state.wal.needs_sync() {
            return Ok(());
        }
        state.wal.synced_bytes = state.wal.bytes;
        drop(state);
        self.wal_file.sync_data()
    }

    fn extend_allowance(&self) -> io::Result<()> {
        self.sync_wal()?;
        let mut state = self.lock();
        state.pass_written_bytes += SYNC_BYTES;
        let earned = state.pass_start_bytes + state.pass_written_bytes / 5 * 2;
        let allowed = earned.min(state.wal.synced_bytes + MAX_UNSYNCED_BYTES);
        if let Some(max @ 1..) = state.max_bytes {
            state.max_bytes = Some(max.max(allowed));
            self.changed.notify_all();
        }
        Ok(())
    }
}

impl WalCopier {
    /// Starts the thread, which replaces the automatic checkpoints of `writer`.
    pub(crate) fn start(writer: &Connection, pool: Arc<Pool>) -> Result<Self, Fatal> {
        Worker::new(writer, pool)?.spawn()
    }

    /// Waits if the thread has to catch up, and fails if the thread has failed.
    ///
    /// The wait has no timeout, because the thread waits only for the disk. If the disk hangs, the node reports that its
    /// state machine is blocked.
    pub(crate) fn before_transaction(&mut self, writer: &Connection) -> Result<(), Fatal> {
        WRITING.set(Arc::downgrade(&self.shared));
        let has_room = |it: &State| it.max_bytes.is_none_or(|max| it.wal.bytes < max);
        let mut state = self.shared.wait_until(Duration::MAX, has_room);
        state.is_writing = true;
        if let Some(error) = &state.error {
            return Err(error.clone().into());
        }
        let bytes = 2 * state.copy_bytes;
        drop(state);
        if std::mem::replace(&mut self.max_file_bytes, bytes) != bytes {
            writer.pragma_update(None, "journal_size_limit", i64::try_from(bytes)?)?;
        }
        Ok(())
    }

    pub(crate) fn after_transaction(&self) {
        let mut state = self.shared.lock();
        state.is_writing = false;
        if state.wal.needs_sync() || state.max_bytes == Some(0) {
            self.shared.changed.notify_all();
        }
    }

    /// Ends the thread. If the thread has failed, `writer` keeps the WAL when it closes.
    pub(crate) fn stop(&mut self, writer: &Connection) {
        self.shared.lock().is_closed = true;
        self.shared.changed.notify_all();
        let _ = self.thread.take().map(JoinHandle::join);
        let has_failed = self.shared.lock().error.is_some();
        let _ = writer.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, has_failed);
    }
}

struct Worker {
    db: Connection,
    pool: Arc<Pool>,
    shared: Arc<Shared>,
}

impl Worker {
    fn new(writer: &Connection, pool: Arc<Pool>) -> Result<Self, Fatal> {
        let db = ffi::open(&pool.file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        db.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        db.execute_batch("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON")?;
        let page_bytes: u32 = db.pragma_query_value(None, "page_size", |row| row.get(0))?;
        db.busy_timeout(Duration::ZERO)?;
        // Closing a file releases the process's locks on it, but SQLite does not lock the WAL.
        let wal_file = File::options().write(true).open(&pool.wal)?;
        // If a sync has failed in an earlier process, a part of the WAL may exist only in the page cache.
        if wal_file.metadata()?.len() > 0 && checkpoint(&db, "TRUNCATE")? {
            wal_file.sync_all()?;
        }
        let shared = Arc::new(Shared {
            page_bytes: page_bytes.into(),
            wal_file,
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        shared.lock().copy_bytes = limit::measure(&pool.file);
        WRITING.set(Arc::downgrade(&shared));
        ffi::report_commits(writer);
        Ok(Self { db, pool, shared })
    }

    fn spawn(self) -> Result<WalCopier, Fatal> {
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new().name("raft-sqlite-wal".to_owned());
        let thread = Some(thread.spawn(move || self.run())?);
        Ok(WalCopier {
            shared,
            thread,
            max_file_bytes: 0,
        })
    }

    fn run(self) {
        ffi::sync_while_writing();
        WRITING.set(Arc::downgrade(&self.shared));
        loop {
            let (copy_bytes, file_bytes) = (limit::measure(&self.pool.file), self.pool.wal_bytes());
            self.shared.lock().copy_bytes = copy_bytes;
            let mut state = self
                .shared
                .wait_until(RETRY_INTERVAL, |it| it.wal.needs_sync());
            if state.is_closed || state.error.is_some() {
                return;
            }
            let (needs_sync, wal) = (state.wal.needs_sync(), state.wal);
            // An idle writer does not truncate the file, whose space a snapshot may need.
            let must_truncate = !needs_sync && file_bytes > 2 * copy_bytes;
            let must_copy = (wal.needs_copy(copy_bytes) || must_truncate)
                && (wal.bytes >= wal.retry_at_bytes || !needs_sync)
                && Arc::strong_count(&self.pool.pins) == 1;
            if !must_copy && !needs_sync {
                continue;
            }
            state.max_bytes = Some(wal.bytes + MAX_UNSYNCED_BYTES);
            drop(state);
            let result = match must_copy {
                true => (self.catch_up(copy_bytes, must_truncate)).map_err(Fatal::from),
                false => self.shared.sync_wal().map_err(Fatal::from),
            };
            self.pool.resume_reads();
            let mut state = self.shared.lock();
            state.max_bytes = None;
            state.error = result
                .err()
                .map(|why| format!("cannot move the WAL's pages into the database: {why}"));
            self.shared.changed.notify_all();
        }
    }

    /// Copies the WAL until the next transaction can restart it, or a query prevents that.
    fn catch_up(&self, copy_bytes: u64, must_truncate: bool) -> rusqlite::Result<()> {
        let wal = self.shared.lock().wal;
        let first_pause = (copy_bytes + FIRST_READ_PAUSE.0, FIRST_READ_PAUSE.1);
        let (pause_at_bytes, pause) = wal.next_read_pause.unwrap_or(first_pause);
        let must_pause_reads = wal.bytes > pause_at_bytes.max(wal.copied_bytes);
        let mut has_copied = self.copy_beside_writer()?;
        if must_pause_reads {
            self.limit_writer(None);
            has_copied =
                self.pool.pause_reads(pause, MAX_READ_PAUSE) && self.copy_beside_writer()?;
        }
        let has_restarted = self.shared.lock().wal.bytes < wal.bytes;
        if has_copied && !has_restarted {
            has_copied = self.copy_rest(must_truncate)?;
        }
        if must_pause_reads && !has_copied && !self.pool.is_closed() {
            let wal = &mut self.shared.lock().wal;
            // The steps do not depend on the limit, so that a long read needs no more space beyond it.
            let step = wal.bytes.saturating_sub(copy_bytes - MIN_COPY_BYTES) / 2;
            let next = (wal.bytes + step, (2 * pause).min(MAX_READ_PAUSE));
            if wal.next_read_pause.replace(next).is_some() {
                tracing::warn!(
                    bytes = wal.bytes,
                    "the database's WAL keeps growing because of a long read: end or split that read"
                );
            }
        }
        Ok(())
    }

    /// Makes passes until little is left, or they no longer gain on the writer. Returns whether the latest pass has
    /// copied all earlier pages.
    fn copy_beside_writer(&self) -> rusqlite::Result<bool> {
        loop {
            let bytes = self.shared.lock().wal.bytes;
            self.limit_writer(Some(bytes + MIN_ALLOWANCE_BYTES));
            let has_copied = self.copy()?;
            let state = self.shared.lock();
            let added = state.wal.bytes.saturating_sub(bytes);
            // The count of written bytes can be too high by almost one part.
            if added < LAST_PASS_BYTES || added + SYNC_BYTES >= state.pass_written_bytes {
                return Ok(has_copied);
            }
        }
    }

    /// Makes the last pass, during which the writer waits.
    fn copy_rest(&self, must_truncate: bool) -> rusqlite::Result<bool> {
        self.limit_writer(Some(0));
        // No pass can be the last one before the running transaction ends, so a timeout would not help.
        drop(self.shared.wait_until(Duration::MAX, |it| !it.is_writing));
        let has_copied = self.copy()?;
        if has_copied && must_truncate && checkpoint(&self.db, "TRUNCATE")? {
            self.shared.lock().wal = Progress::default();
        }
        Ok(has_copied)
    }

    /// Makes one pass, and returns whether all earlier pages were copied.
    fn copy(&self) -> rusqlite::Result<bool> {
        let mut state = self.shared.lock();
        let bytes = state.wal.bytes;
        (state.pass_start_bytes, state.pass_written_bytes) = (bytes, 0);
        // SQLite syncs the WAL before it copies a page.
        state.wal.synced_bytes = bytes;
        drop(state);
        let has_copied = checkpoint(&self.db, "PASSIVE")?;
        let wal = &mut self.shared.lock().wal;
        if has_copied {
            wal.copied_bytes = wal.bytes.min(bytes);
        }
        wal.retry_at_bytes = wal.bytes + RETRY_BYTES;
        Ok(has_copied)
    }

    fn limit_writer(&self, max_bytes: Option<u64>) {
        self.shared.lock().max_bytes = max_bytes;
        self.shared.changed.notify_all();
    }
}

/// Copies the WAL, and returns whether all pages were copied.
fn checkpoint(db: &Connection, mode: &str) -> rusqlite::Result<bool> {
    let sql = format!("PRAGMA wal_checkpoint({mode})");
    match db.query_row(&sql, [], |row| <(bool, i64, i64)>::try_from(row)) {
        Ok((is_busy, pages, copied)) => Ok(!is_busy && copied == pages),
        Err(error) => postpone(error).map(|()| false),
    }
}

/// Returns `error`, unless it is a lock or a lack of space, which only postpones the copy.
fn postpone(error: rusqlite::Error) -> rusqlite::Result<()> {
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseBusy) => {}
        Some(ErrorCode::DiskFull | ErrorCode::OutOfMemory) => tracing::warn!(
            "cannot move the WAL's pages into the database, so the WAL keeps growing: {error}"
        ),
        _ => return Err(error),
    }
    Ok(())
}
