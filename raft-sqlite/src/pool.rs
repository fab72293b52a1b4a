//! The read-only connections of one database.

use std::fmt::Display;
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft_actor::Damage;
use rusqlite::{Connection, OpenFlags};

use crate::authorizer::authorize_read;
use crate::{Error, damage, ffi};

/// The number of reads that can run at the same time. Further reads wait.
pub(crate) const MAX_READS: usize = 8;

/// Runs queries on one node's database. The queries block, so run them on a thread of your own, and not inside
/// `Raft::read`.
///
/// A query sees at least the state at the time of the call to [`Sqlite::reader`](crate::Sqlite::reader). Get a new
/// handle for each request, because the node replaces its database when it receives a snapshot.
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
    /// Each running fingerprint holds a clone. The WAL cannot be copied into the database while a fingerprint runs.
    pub(crate) pins: Arc<()>,
    /// The damage that reads have met, until the node asks for it.
    damage: Mutex<Option<Damage>>,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// The free connections, each with the version of the schema that it has last seen.
    idle: Vec<(Connection, i64)>,
    running: usize,
    is_closed: bool,
    /// New reads wait until this time, so that the [WAL](crate::wal) can restart.
    paused_until: Option<Instant>,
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
            paused_until: None,
        };
        Self {
            file,
            wal: wal.into(),
            temporary_folder,
            setup,
            pins: Arc::default(),
            damage: Mutex::default(),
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
        (state.is_closed, state.paused_until) = (true, None);
        state.idle.clear();
        self.changed.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Remembers `damage` for the node. Returns whether there is any.
    pub(crate) fn record_damage(&self, damage: Option<Damage>, cause: &dyn Display) -> bool {
        if damage.is_some() {
            tracing::error!("a read has met damage in {}: {cause}", self.file.display());
            *self.damage.lock().unwrap_or_else(PoisonError::into_inner) = damage;
        }
        damage.is_some()
    }

    pub(crate) fn take_damage(&self) -> Option<Damage> {
        (self.damage.lock().unwrap_or_else(PoisonError::into_inner)).take()
    }

    fn watch<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        result.inspect_err(|error| {
            self.record_damage(damage::of_read(error), error);
        })
    }

    /// Waits for a connection, and begins a read transaction.
    pub(crate) fn lease(&self) -> Result<Lease<'_>, Error> {
        self.watch(self.try_lease().map_err(Error::from))
    }

    fn try_lease(&self) -> rusqlite::Result<Lease<'_>> {
        let mut state = self.lock();
        loop {
            let pause =
                (state.paused_until).and_then(|end| end.checked_duration_since(Instant::now()));
            if pause.is_none() && state.running < MAX_READS {
                break;
            }
            let waited = self
                .changed
                .wait_timeout(state, pause.unwrap_or(Duration::MAX));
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
            // A statement that was cached for the old schema would report the old columns until it runs again.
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

    pub(crate) fn wal_bytes(&self) -> u64 {
        fs::metadata(&self.wal).map_or(0, |wal| wal.len())
    }

    /// Makes new reads wait for at most `time`, and returns whether the running reads have ended within that time.
    /// If so, new reads keep waiting until [`resume_reads`](Self::resume_reads), but for at most `extension`.
    pub(crate) fn pause_reads(&self, time: Duration, extension: Duration) -> bool {
        let mut state = self.lock();
        state.paused_until = Some(Instant::now() + time);
        let waited =
            (self.changed).wait_timeout_while(state, time, |it| it.running > 0 && !it.is_closed);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        if state.running == 0 {
            state.paused_until = Some(Instant::now() + extension);
        }
        state.running == 0
    }

    pub(crate) fn resume_reads(&self) {
        if self.lock().paused_until.take().is_some() {
            self.changed.notify_all();
        }
    }
}

/// A connection that one read has borrowed from the pool. The connection is in a read transaction.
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
        self.pool.watch(read(db))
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
        match state.paused_until {
            Some(_) => self.pool.changed.notify_all(),
            None => self.pool.changed.notify_one(),
        }
    }
}
