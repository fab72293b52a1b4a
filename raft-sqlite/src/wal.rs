//! The thread that copies the WAL into the database, which SQLite calls a checkpoint. So the applying thread rarely
//! waits for the disk. The WAL stays small even for a large database, because short pauses matter more than throughput.
//!
//! SQLite restarts its WAL only if a transaction begins when all pages are copied and no query reads them. Under load,
//! neither happens by itself:
//!
//! - The writer adds pages while the thread copies. So the thread makes several passes. In each pass, the writer may add
//!   half as much as in the previous pass, and it waits during the last pass.
//! - Queries overlap. So when the WAL is too large, new reads wait until the running ones have ended and the WAL is
//!   copied. If that takes too long, the thread gives up, and allows twice the time when the WAL has grown by half.
//!
//! The thread also empties the WAL when there are no writes. After a crash, another program such as `sqlite3` would copy the
//! remaining pages without their checksums.
//!
//! Invariants:
//! - The writer never waits for a query.
//! - After a failed write or sync, no transaction begins, so the WAL keeps the pages that the database may have lost.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use raft_actor::{Damage, Fatal};
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
use rusqlite::{Connection, ErrorCode, OpenFlags, Transaction, TransactionBehavior};

use crate::pool::Pool;
use crate::stack::OwnedConnection;
use crate::{damage, ffi, stack};

pub(crate) mod frames;
#[cfg(test)]
mod tests;

/// Both files are synced in parts of this size, because the syncs of the node's log would wait behind a larger part.
pub(crate) const SYNC_BYTES: u64 = 1 << 20;
/// The size at which the WAL is copied.
const COPY_BYTES: u64 = 16 << 20;
/// If a query has prevented the restart, the thread tries again after this growth or this time.
const RETRY_BYTES: u64 = 4 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A pass is the last one if the writer could add less than this meanwhile.
const MIN_GROWTH_BYTES: u64 = 3 << 20;
/// The size of the WAL at which new reads first wait, and the longest time for which they then wait.
const FIRST_READ_PAUSE: (u64, Duration) = (32 << 20, Duration::from_secs(1));
const MAX_READ_PAUSE: Duration = Duration::from_secs(8);
/// SQLite reuses the file of the WAL up to this size, as the writer's `journal_size_limit` says.
const KEPT_FILE_BYTES: u64 = 32 << 20;
/// After this time without a transaction, the WAL is emptied. The thread also releases the [stacks](stack) that were unused
/// for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);
const DAMAGED_FRAME: &str =
    "a page in the WAL has a wrong checksum, because the disk has changed it";

thread_local! {
    /// The database in which this thread has last begun a transaction.
    static WRITING: RefCell<Weak<Shared>> = const { RefCell::new(Weak::new()) };
}

/// Receives the number of pages in the WAL after each commit of a writer.
pub(crate) fn on_commit(pages: u64) {
    if let Some(shared) = WRITING.with_borrow(Weak::upgrade) {
        let wal = &mut shared.lock().wal;
        let bytes = pages * shared.page_bytes;
        if bytes <= wal.bytes {
            *wal = Progress::default();
        }
        wal.bytes = bytes;
    }
}

/// The writer's handle of the thread.
pub(crate) struct WalCopier {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    wal_file: File,
}

/// Shows that the file of the WAL has grown far beyond the committed pages during a transaction.
pub(crate) struct Surplus {
    /// SQLite changes this number when another connection commits.
    data_version: i64,
}

#[derive(Default)]
struct Shared {
    page_bytes: u64,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    wal: Progress,
    /// While the thread works, no transaction begins if the WAL has at least this size.
    max_bytes: Option<u64>,
    is_writing: bool,
    /// When the last transaction has ended, unless the WAL was emptied since.
    written_at: Option<Instant>,
    is_closed: bool,
    failure: Option<Failure>,
}

impl State {
    /// Returns how much longer the WAL keeps its pages if no transaction follows. Returns `None` if it has none.
    fn time_until_quiet(&self) -> Option<Duration> {
        if self.is_writing {
            return None;
        }
        Some(QUIET_TIME.saturating_sub(self.written_at?.elapsed()))
    }

    fn is_quiet(&self) -> bool {
        self.time_until_quiet() == Some(Duration::ZERO)
    }
}

/// Why the thread has ended.
struct Failure {
    text: String,
    damage: Option<Damage>,
}

impl Failure {
    fn new(cause: &Fatal) -> Self {
        let code = crate::error::sqlite_code_of(cause);
        let cause = match code {
            Some(rusqlite::ffi::SQLITE_IOERR_DATA) => DAMAGED_FRAME.to_owned(),
            _ => cause.to_string(),
        };
        Self {
            text: format!("cannot move the WAL's pages into the database: {cause}"),
            damage: code.and_then(damage::of_code),
        }
    }

    fn to_error(&self) -> Fatal {
        match self.damage {
            Some(damage) => damage.error(&self.text).into(),
            None => self.text.clone().into(),
        }
    }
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
        let (state, _) = self
            .changed
            .wait_timeout_while(self.lock(), timeout, must_wait)
            .unwrap_or_else(PoisonError::into_inner);
        state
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
    pub(crate) fn before_transaction(&self) -> Result<(), Fatal> {
        WRITING.set(Arc::downgrade(&self.shared));

        let has_room = |it: &State| it.max_bytes.is_none_or(|max| it.wal.bytes < max);
        let mut state = self.shared.wait_until(Duration::MAX, has_room);
        state.is_writing = true;

        match &state.failure {
            Some(failure) => Err(failure.to_error()),
            None => Ok(()),
        }
    }

    pub(crate) fn after_transaction(&self) {
        let mut state = self.shared.lock();
        state.is_writing = false;
        state.written_at = Some(Instant::now());
        if state.wal.needs_sync() || state.max_bytes == Some(0) {
            self.shared.changed.notify_all();
        }
    }

    /// Checks the size of the file before `writer` commits. The pages of a large write reach the file before the commit,
    /// and stay there if the write is undone.
    pub(crate) fn find_surplus(&self, writer: &Connection) -> Result<Option<Surplus>, Fatal> {
        let expected_bytes = KEPT_FILE_BYTES.max(self.committed_file_bytes()) + COPY_BYTES;
        if self.file_bytes()? <= expected_bytes {
            return Ok(None);
        }

        let data_version = data_version(writer)?;
        Ok(Some(Surplus { data_version }))
    }

    /// Truncates the file after the last committed page, once `writer` has committed. No query reads beyond that page.
    pub(crate) fn cut_off(&self, surplus: Surplus, writer: &Connection) -> Result<(), Fatal> {
        // The lock keeps other programs from appending pages. If one already has, the end is not known.
        let lock = Transaction::new_unchecked(writer, TransactionBehavior::Immediate)?;
        let end = self.committed_file_bytes();
        if data_version(&lock)? == surplus.data_version && self.file_bytes()? > end {
            self.wal_file.set_len(end)?;
        }
        Ok(lock.rollback()?)
    }

    /// Returns the size of the file. `metadata` would also read its times. Linux then records the exact time of the next
    /// write, and that change to the inode slows down the syncs of the log.
    fn file_bytes(&self) -> io::Result<u64> {
        (&self.wal_file).seek(SeekFrom::End(0))
    }

    /// Returns where the writer's last commit ends in the file.
    fn committed_file_bytes(&self) -> u64 {
        let page_bytes = self.shared.page_bytes;
        let pages = self.shared.lock().wal.bytes / page_bytes;
        frames::frame_offset(pages, page_bytes as usize)
    }

    /// Ends the thread. If the thread has failed, `writer` keeps the WAL when it closes.
    pub(crate) fn stop(&mut self, writer: &Connection) {
        self.shared.lock().is_closed = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }

        let has_failed = self.shared.lock().failure.is_some();
        let _ = writer.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, has_failed);

        // If another program closes the database last, it copies what is left in the WAL, without checksums.
        if !has_failed && writer.busy_timeout(Duration::ZERO).is_ok() {
            let _ = checkpoint(writer, "TRUNCATE");
        }
        stack::release_idle(Duration::ZERO);
    }
}

struct Worker {
    db: OwnedConnection,
    wal_file: File,
    pool: Arc<Pool>,
    shared: Arc<Shared>,
}

impl Worker {
    fn new(writer: &Connection, pool: Arc<Pool>) -> Result<Self, Fatal> {
        let db = pool.connect(OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        db.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        db.execute_batch("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON")?;
        let page_bytes: u32 = db.pragma_query_value(None, "page_size", |row| row.get(0))?;
        db.busy_timeout(Duration::ZERO)?;

        let shared = Arc::new(Shared {
            page_bytes: page_bytes.into(),
            ..Shared::default()
        });
        WRITING.set(Arc::downgrade(&shared));
        ffi::report_commits(writer);

        // Closing a file releases the process's locks on it, but SQLite does not lock the WAL.
        let wal_file = File::options().write(true).open(&pool.wal)?;
        // If a sync has failed in an earlier process, a part of the WAL may exist only in the page cache.
        if wal_file.metadata()?.len() > 0 && checkpoint(&db, "TRUNCATE")? {
            wal_file.sync_all()?;
        }

        Ok(Self {
            db,
            wal_file,
            pool,
            shared,
        })
    }

    fn spawn(self) -> Result<WalCopier, Fatal> {
        let shared = Arc::clone(&self.shared);
        let wal_file = self.wal_file.try_clone()?;
        let thread = std::thread::Builder::new()
            .name("raft-sqlite-wal".to_owned())
            .spawn(move || ffi::sync_while_writing(|| self.run()))?;
        Ok(WalCopier {
            shared,
            thread: Some(thread),
            wal_file,
        })
    }

    fn run(self) {
        loop {
            stack::release_idle(QUIET_TIME);

            let timeout = match self.shared.lock().time_until_quiet() {
                Some(time) if !time.is_zero() => time,
                _ => RETRY_INTERVAL,
            };
            let mut state = self.shared.wait_until(timeout, |it| it.wal.needs_sync());
            if state.is_closed || state.failure.is_some() {
                return;
            }

            let is_quiet = state.is_quiet();
            let needs_sync = state.wal.needs_sync();
            let wal = &mut state.wal;
            let needs_copy = wal.bytes > COPY_BYTES.max(wal.copied_bytes);
            let may_retry = wal.bytes >= wal.retry_at_bytes || !needs_sync;
            let must_copy = needs_copy && may_retry && Arc::strong_count(&self.pool.pins) == 1;
            if !must_copy && !needs_sync && !is_quiet {
                continue;
            }

            wal.synced_bytes = wal.bytes;
            state.max_bytes = Some(wal.bytes + COPY_BYTES / 2);
            drop(state);

            let result = if must_copy {
                self.catch_up().map_err(Fatal::from)
            } else if needs_sync {
                self.wal_file.sync_data().map_err(Fatal::from)
            } else {
                self.empty().map_err(Fatal::from)
            };
            self.pool.resume_reads();

            let failure = result.err().map(|cause| Failure::new(&cause));
            if let Some(failure) = &failure {
                self.pool.record_damage(failure.damage, &failure.text);
            }

            let mut state = self.shared.lock();
            state.max_bytes = None;
            state.failure = failure;
            self.shared.changed.notify_all();
        }
    }

    /// Copies the WAL until the next transaction can restart it, or a query prevents that.
    fn catch_up(&self) -> rusqlite::Result<()> {
        let wal = self.shared.lock().wal;
        let (pause_at_bytes, pause) = wal.next_read_pause.unwrap_or(FIRST_READ_PAUSE);

        let mut growth = (wal.bytes / 2).max(MIN_GROWTH_BYTES);
        let mut has_copied = self.copy(growth)?;
        if wal.bytes > pause_at_bytes {
            self.limit_writer(None);
            has_copied = self.pool.pause_reads(pause, MAX_READ_PAUSE);
        }

        while has_copied && growth >= MIN_GROWTH_BYTES {
            let now = self.shared.lock().wal;
            growth = (growth / 2).min(now.bytes - now.copied_bytes);
            let has_restarted = now.bytes < wal.bytes;
            if !has_restarted {
                has_copied = self.copy(growth)?;
            }
        }

        if wal.bytes > pause_at_bytes && !has_copied && !self.pool.is_closed() {
            let wal = &mut self.shared.lock().wal;
            let has_failed_before = wal.next_read_pause.is_some();
            wal.next_read_pause =
                Some((wal.bytes + wal.bytes / 2, (2 * pause).min(MAX_READ_PAUSE)));
            if has_failed_before {
                tracing::warn!(
                    bytes = wal.bytes,
                    "the database's WAL keeps growing because of a long read: end or split that read"
                );
            }
        }
        Ok(())
    }

    /// Copies the WAL and truncates its file, unless a transaction begins or a query prevents that.
    fn empty(&self) -> rusqlite::Result<()> {
        if !self.copy(COPY_BYTES / 2)? {
            return Ok(());
        }

        // No transaction may begin until the state says that the WAL is empty.
        self.limit_writer(Some(0));
        let is_quiet = self.shared.lock().is_quiet();
        if is_quiet && checkpoint(&self.db, "TRUNCATE")? {
            let mut state = self.shared.lock();
            state.wal = Progress::default();
            state.written_at = None;
        }
        Ok(())
    }

    /// Makes one pass, during which the writer may add `growth` bytes. Returns whether all earlier pages were copied.
    fn copy(&self, growth: u64) -> rusqlite::Result<bool> {
        let mut bytes = self.shared.lock().wal.bytes;
        if growth >= MIN_GROWTH_BYTES {
            self.limit_writer(Some(bytes + growth));
        } else {
            self.limit_writer(Some(0));
            // No pass can be the last one before the running transaction ends, so a timeout would not help.
            let state = self
                .shared
                .wait_until(Duration::MAX, |state| !state.is_writing);
            bytes = state.wal.bytes;
        }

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

fn data_version(db: &Connection) -> rusqlite::Result<i64> {
    db.pragma_query_value(None, "data_version", |row| row.get(0))
}

/// Copies the WAL, and returns whether all pages were copied.
fn checkpoint(db: &Connection, mode: &str) -> rusqlite::Result<bool> {
    let sql = format!("PRAGMA wal_checkpoint({mode})");
    match stack::run(|| db.query_row(&sql, [], |row| <(bool, i64, i64)>::try_from(row))) {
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
