//! The read-only connections of one database, and the limit on its WAL.
//!
//! SQLite restarts its WAL only in a moment without readers, which overlapping queries never leave. So when the WAL is
//! too large, the pool *drains*: new reads wait until the running ones have ended and the WAL is truncated. If that
//! takes too long, the pool gives up, and allows twice the time when the WAL has grown by half.
//!
//! Invariant: the writer never waits for a query. It waits only for the truncation itself.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rusqlite::{Connection, OpenFlags};

use crate::authorizer::authorize_read;
use crate::{Error, ffi};

/// The number of reads that can run at the same time. Further ones wait.
pub(crate) const MAX_READS: usize = 8;
const MAX_WAL_BYTES: u64 = 32 << 20;
const MIN_DRAIN_TIME: Duration = Duration::from_secs(1);
const MAX_DRAIN_TIME: Duration = Duration::from_secs(8);

/// Runs queries on one node's database. It blocks, so use it on a thread of your own, and not inside `Raft::read`.
///
/// A query sees at least the state at the time of [`Sqlite::reader`](crate::Sqlite::reader). Get a new handle for each
/// request, because the node replaces its database when it receives a snapshot.
#[derive(Clone)]
pub struct Reader(pub(crate) Arc<Pool>);

impl Reader {
    /// Calls `read` with a read-only connection. All its queries see the same state.
    ///
    /// # Errors
    /// The error of `read`, or the database cannot be opened.
    pub fn read<T>(&self, read: impl FnOnce(&Connection) -> Result<T, Error>) -> Result<T, Error> {
        self.0.lease()?.run(|| false, read)
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Reader").field(&self.0.file).finish()
    }
}

pub(crate) struct Pool {
    pub(crate) file: PathBuf,
    pub(crate) wal: PathBuf,
    pub(crate) temporary_folder: PathBuf,
    pub(crate) setup: fn(&Connection) -> rusqlite::Result<()>,
    /// Each running fingerprint holds a clone. The WAL cannot be truncated meanwhile, so the pool does not drain.
    pub(crate) pins: Arc<()>,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// The free connections, each with the version of the schema that it has last seen.
    idle: Vec<(Connection, i64)>,
    running: usize,
    is_closed: bool,
    /// The end of the current or the last attempt to drain, unless that has succeeded.
    drains_until: Option<Instant>,
    /// The size of the WAL at which the next attempt begins, and the time that it may take.
    next_drain: (u64, Duration),
}

impl Pool {
    pub(crate) fn new(
        file: PathBuf,
        temporary_folder: PathBuf,
        setup: fn(&Connection) -> rusqlite::Result<()>,
    ) -> Self {
        let mut wal = file.clone().into_os_string();
        wal.push("-wal");
        let state = State {
            idle: Vec::new(),
            running: 0,
            is_closed: false,
            drains_until: None,
            next_drain: (MAX_WAL_BYTES, MIN_DRAIN_TIME),
        };
        Self {
            file,
            wal: wal.into(),
            temporary_folder,
            setup,
            pins: Arc::default(),
            state: Mutex::new(state),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the idle connections. Reads that have a handle can still finish.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        (state.is_closed, state.drains_until) = (true, None);
        state.idle.clear();
        self.changed.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Waits for a connection, and begins a read transaction.
    pub(crate) fn lease(&self) -> rusqlite::Result<Lease<'_>> {
        let mut state = self.lock();
        loop {
            let drain_time =
                (state.drains_until).and_then(|end| end.checked_duration_since(Instant::now()));
            if drain_time.is_none() && state.running < MAX_READS {
                break;
            }
            let waited = self
                .changed
                .wait_timeout(state, drain_time.unwrap_or(MAX_DRAIN_TIME));
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        state.running += 1;
        let mut lease = Lease {
            pool: self,
            db: state.idle.pop(),
        };
        drop(state);
        ffi::set_temporary_folder(&self.temporary_folder);
        let (db, known) = match lease.db.take() {
            Some(idle) => idle,
            None => (self.open()?, -1),
        };
        db.prepare_cached("BEGIN")?.raw_execute()?;
        // A transaction sees the state at its first read.
        let version = db
            .prepare_cached("PRAGMA schema_version")?
            .query_row([], |row| row.get(0))?;
        if version != known {
            // Until it runs, a statement for the old schema would report the old columns.
            db.flush_prepared_statement_cache();
            db.execute_batch("SELECT 1 FROM sqlite_schema LIMIT 0")?;
        }
        lease.db = Some((db, version));
        Ok(lease)
    }

    fn open(&self) -> rusqlite::Result<Connection> {
        let mut db = ffi::open(&self.file, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        (self.setup)(&db)?;
        db.execute_batch("PRAGMA query_only = ON")?;
        db.authorizer(Some(authorize_read))?;
        Ok(db)
    }

    fn open_for_checkpoint(&self) -> rusqlite::Result<Connection> {
        let db = ffi::open(&self.file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        db.busy_timeout(Duration::ZERO)?;
        db.execute_batch("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON")?;
        Ok(db)
    }

    pub(crate) fn wal_bytes(&self) -> u64 {
        fs::metadata(&self.wal).map_or(0, |wal| wal.len())
    }

    /// Ends a long read, and copies the WAL that has accumulated into the database. Otherwise, or after an error here,
    /// the writer does that in its next commit, which delays writes.
    pub(crate) fn unpin(&self, pinned: Connection) {
        if self.wal_bytes() > MAX_WAL_BYTES
            && !self.is_closed()
            && let Ok(db) = self.open_for_checkpoint()
        {
            let _ = pinned.execute_batch("ROLLBACK");
            // Each pass copies what was written during the previous one.
            for _ in 0..3 {
                let _ = db.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()));
            }
        }
    }

    /// Begins or continues to drain the pool if the WAL is too large. The writer calls this after each commit.
    pub(crate) fn limit_wal(&self) {
        let bytes = self.wal_bytes();
        // A reader holds the lock only briefly, or while it truncates the WAL.
        let mut state = self.lock();
        let (limit, time) = state.next_drain;
        if bytes <= MAX_WAL_BYTES {
            state.next_drain = (MAX_WAL_BYTES, MIN_DRAIN_TIME);
        } else if bytes > limit && Arc::strong_count(&self.pins) == 1 {
            if time > MIN_DRAIN_TIME {
                tracing::warn!(
                    bytes,
                    "the database's WAL keeps growing because of a long read: end or split that read"
                );
            }
            state.drains_until = Some(Instant::now() + time);
            state.next_drain = (bytes + bytes / 2, (2 * time).min(MAX_DRAIN_TIME));
        }
        // Readers outside the pool prevent the truncation. Waiting for them would only delay the pool's reads.
        if self.truncate_if_drained(&mut state) == Some(false) {
            state.drains_until = None;
            self.changed.notify_all();
        }
    }

    /// Tries to truncate the WAL if the pool has drained, and returns whether that has succeeded.
    fn truncate_if_drained(&self, state: &mut State) -> Option<bool> {
        state.drains_until.filter(|_| state.running == 0)?;
        let truncate = || {
            let db = self.open_for_checkpoint()?;
            db.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| {
                row.get::<_, bool>(0)
            })
        };
        let is_busy = truncate()
            .inspect_err(|error| tracing::warn!("cannot truncate the database's WAL: {error}"));
        if is_busy.unwrap_or(true) {
            return Some(false);
        }
        (state.drains_until, state.next_drain) = (None, (MAX_WAL_BYTES, MIN_DRAIN_TIME));
        self.changed.notify_all();
        Some(true)
    }
}

/// One of the pool's places, with a connection in a read transaction.
pub(crate) struct Lease<'a> {
    pool: &'a Pool,
    db: Option<(Connection, i64)>,
}

impl Lease<'_> {
    /// Calls `read`. SQLite interrupts its queries once `is_cancelled` returns true.
    pub(crate) fn run<T>(
        mut self,
        is_cancelled: impl FnMut() -> bool + Send + 'static,
        read: impl FnOnce(&Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (db, _) = self.db.as_mut().ok_or(rusqlite::Error::InvalidQuery)?;
        db.progress_handler(10_000, Some(is_cancelled))?;
        read(db)
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        // A connection that cannot end its transaction is closed.
        let db = self.db.take().and_then(|(mut db, version)| {
            db.progress_handler(0, None::<fn() -> bool>).ok()?;
            (db.execute_batch("ROLLBACK").is_ok() && !db.is_busy()).then_some((db, version))
        });
        let mut state = self.pool.lock();
        state.running -= 1;
        if !state.is_closed {
            state.idle.extend(db);
        }
        // If a batch is running, this fails, and the writer tries again after its commit.
        self.pool.truncate_if_drained(&mut state);
        self.pool.changed.notify_one();
    }
}
