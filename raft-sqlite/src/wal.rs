//! The thread that copies the WAL into the database, which SQLite calls a checkpoint.
//!
//! SQLite restarts its WAL only if a transaction begins when all pages are copied and no query reads them. Under load,
//! neither happens by itself:
//!
//! - The writer adds pages while the thread copies. So the thread makes several passes, and each pass delays new
//!   transactions twice as long as the previous pass, until the thread has caught up.
//! - Queries overlap. So when the WAL is too large, new reads wait until the running ones have ended and the WAL is
//!   copied. If that takes too long, the thread gives up, and allows twice the time when the WAL has grown by half.
//!
//! Invariants:
//! - The writer never waits for a query.
//! - After a failed write or sync, no transaction begins, so the WAL keeps the pages that the database may have lost.

use std::fs::File;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use raft_actor::Fatal;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
use rusqlite::hooks::Wal;
use rusqlite::{Connection, ErrorCode, OpenFlags};

use crate::ffi;
use crate::pool::Pool;

/// Both files are synced in parts of this size, because the syncs of the node's log would wait behind a larger part.
pub(crate) const SYNC_BYTES: u64 = 1 << 20;
/// The size at which the WAL is copied.
const COPY_BYTES: u64 = 16 << 20;
/// If a query has prevented the restart, the thread tries again after this growth or this time.
const RETRY_BYTES: u64 = 4 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_WRITE_DELAY: Duration = Duration::from_millis(10);
/// The size of the WAL at which new reads first wait, and the longest time for which they then wait.
const FIRST_READ_PAUSE: (u64, Duration) = (32 << 20, Duration::from_secs(1));
const MAX_READ_PAUSE: Duration = Duration::from_secs(8);

/// The writer's handle of the thread.
pub(crate) struct WalCopier {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    wal: Progress,
    /// How long a transaction waits for the thread before it begins.
    write_delay: Duration,
    is_writing: bool,
    is_closed: bool,
    error: Option<String>,
}

/// What has happened since the last restart of the WAL.
#[derive(Default)]
struct Progress {
    bytes: u64,
    synced_bytes: u64,
    copied_bytes: u64,
    retry_at_bytes: u64,
    /// Replaces [`FIRST_READ_PAUSE`] after the first pause.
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
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), timeout, must_wait);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

impl WalCopier {
    /// Starts the thread, which replaces the automatic checkpoints of `writer`.
    pub(crate) fn start(writer: &mut Connection, pool: Arc<Pool>) -> Result<Self, Fatal> {
        let db = ffi::open(&pool.file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        db.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        db.execute_batch("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON")?;
        let page_bytes: u32 = db.pragma_query_value(None, "page_size", |row| row.get(0))?;
        let (shared, page_bytes) = (Arc::<Shared>::default(), u64::from(page_bytes));
        let for_hook = Arc::clone(&shared);
        writer.wal_hook(Some(move |_: &mut Wal, pages| {
            let (wal, bytes) = (&mut for_hook.lock().wal, pages as u64 * page_bytes);
            if bytes <= wal.bytes {
                *wal = Progress::default();
            }
            wal.bytes = bytes;
            Ok(())
        }))?;
        let worker = Worker {
            // Closing a file releases the process's locks on it, but SQLite does not lock the WAL.
            wal_file: File::options().write(true).open(&pool.wal)?,
            shared: Arc::clone(&shared),
            db,
            pool,
        };
        let thread = std::thread::Builder::new().name("raft-sqlite-wal".to_owned());
        let thread = Some(thread.spawn(move || worker.run())?);
        Ok(Self { shared, thread })
    }

    /// Waits briefly if the thread is catching up, and fails if the thread has failed.
    pub(crate) fn before_transaction(&self) -> Result<(), Fatal> {
        let (began, mut state) = (Instant::now(), self.shared.lock());
        while let Some(left) = state.write_delay.checked_sub(began.elapsed()) {
            drop(state);
            state = self.shared.wait_until(left, |it| it.write_delay.is_zero());
        }
        state.is_writing = true;
        state
            .error
            .clone()
            .map_or(Ok(()), |error| Err(error.into()))
    }

    pub(crate) fn after_transaction(&self) {
        let mut state = self.shared.lock();
        state.is_writing = false;
        if state.wal.needs_sync() || !state.write_delay.is_zero() {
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
    wal_file: File,
    pool: Arc<Pool>,
    shared: Arc<Shared>,
}

impl Worker {
    fn run(self) {
        ffi::sync_while_writing();
        loop {
            let mut state = self
                .shared
                .wait_until(RETRY_INTERVAL, |it| it.wal.needs_sync());
            if state.is_closed || state.error.is_some() {
                return;
            }
            let (needs_sync, wal) = (state.wal.needs_sync(), &mut state.wal);
            let must_copy = wal.bytes > COPY_BYTES.max(wal.copied_bytes)
                && (wal.bytes >= wal.retry_at_bytes || !needs_sync)
                && Arc::strong_count(&self.pool.pins) == 1;
            if !must_copy && !needs_sync {
                continue;
            }
            wal.synced_bytes = wal.bytes;
            drop(state);
            let result = match must_copy {
                true => self.catch_up().map_err(Fatal::from),
                false => self.wal_file.sync_data().map_err(Fatal::from),
            };
            self.pool.resume_reads();
            let mut state = self.shared.lock();
            state.write_delay = Duration::ZERO;
            state.error = result
                .err()
                .map(|why| format!("cannot copy the WAL into the database: {why}"));
            self.shared.changed.notify_all();
        }
    }

    /// Copies the WAL until the next transaction can restart it, or a query prevents that.
    fn catch_up(&self) -> rusqlite::Result<()> {
        let read_pause = self.next_read_pause();
        let mut can_continue = self.copy()?;
        if let Some(time) = read_pause {
            can_continue = self.pool.pause_reads(time);
        }
        let mut delay = FIRST_WRITE_DELAY;
        while can_continue {
            self.shared.lock().write_delay = delay;
            // Starting between two transactions gives this pass the chance to be the last one.
            let state = self.shared.wait_until(Duration::MAX, |it| !it.is_writing);
            if state.is_closed || state.wal.bytes <= COPY_BYTES.max(state.wal.copied_bytes) {
                break;
            }
            drop(state);
            (can_continue, delay) = (self.copy()?, delay.saturating_mul(2));
        }
        Ok(())
    }

    /// Returns how long new reads may wait, if the WAL is large enough for that.
    fn next_read_pause(&self) -> Option<Duration> {
        let wal = &mut self.shared.lock().wal;
        let pause = wal.next_read_pause.unwrap_or(FIRST_READ_PAUSE);
        let (bytes, time) = (wal.bytes > pause.0).then_some((wal.bytes, pause.1))?;
        if pause != FIRST_READ_PAUSE {
            tracing::warn!(
                bytes,
                "the database's WAL keeps growing because of a long read: end or split that read"
            );
        }
        wal.next_read_pause = Some((bytes + bytes / 2, (2 * time).min(MAX_READ_PAUSE)));
        Some(time)
    }

    /// Makes one pass, and returns whether it has copied all pages that the WAL had at the start.
    fn copy(&self) -> rusqlite::Result<bool> {
        let bytes = self.shared.lock().wal.bytes;
        let counts = self
            .db
            .query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |row| row.try_into());
        let (is_busy, pages, copied): (bool, i64, i64) = match counts {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => {
                (true, 0, 0)
            }
            counts => counts?,
        };
        let wal = &mut self.shared.lock().wal;
        let is_complete = !is_busy && copied == pages;
        if is_complete {
            wal.copied_bytes = wal.bytes.min(bytes);
        }
        wal.retry_at_bytes = wal.bytes + RETRY_BYTES;
        Ok(is_complete)
    }
}
