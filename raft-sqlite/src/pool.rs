//! The read-only connections of one database.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use raft_actor::Damage;
use rusqlite::{Connection, OpenFlags};

use crate::authorizer::authorize_read;
use crate::stack::OwnedConnection;
use crate::wal::frames::Frames;
use crate::{Error, checksum, copy, damage, ffi, math, read_space, stack};

/// The number of reads that can run at the same time. Further reads wait.
pub(crate) const MAX_READS: usize = 8;
/// The number of connections that stay open: for those reads, and for the pinned states of an HTTP server.
const MAX_IDLE_CONNECTIONS: usize = MAX_READS + 16;
const MAX_PINNED: usize = 64;

pub(crate) struct Pool {
    pub(crate) file: PathBuf,
    pub(crate) wal: PathBuf,
    pub(crate) has_checksums: bool,
    frames: Arc<Frames>,
    pub(crate) temporary_folder: PathBuf,
    pub(crate) setup: fn(&Connection) -> rusqlite::Result<()>,
    /// Each running fingerprint holds a clone. The WAL cannot be copied into the database while a fingerprint runs.
    pub(crate) pins: Arc<()>,
    /// The damage that reads and copies have met, until the node asks for it.
    damage: Mutex<Option<Damage>>,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// The free connections, each with the version of the schema that it has last seen.
    idle: Vec<(OwnedConnection, i64)>,
    running: usize,
    /// How many of the running reads are [pinned](Pool::pin). They do not count towards [`MAX_READS`].
    pinned: usize,
    /// The number of reads that wait for a connection.
    waiting: usize,
    is_closed: bool,
    /// New reads wait until this time, so that the [WAL](crate::wal) can restart.
    paused_until: Option<Instant>,
}

impl State {
    /// Returns for how much longer new reads wait.
    fn pause(&self) -> Option<Duration> {
        self.paused_until?.checked_duration_since(Instant::now())
    }
}

impl Pool {
    /// Prepares the connections to `file`, which must not be open yet.
    pub(crate) fn new(
        file: PathBuf,
        temporary_folder: PathBuf,
        setup: fn(&Connection) -> rusqlite::Result<()>,
    ) -> io::Result<Self> {
        let mut wal = file.clone().into_os_string();
        wal.push("-wal");

        let state = State {
            idle: Vec::new(),
            running: 0,
            pinned: 0,
            waiting: 0,
            is_closed: false,
            paused_until: None,
        };
        Ok(Self {
            has_checksums: checksum::is_on(&file)?,
            frames: Arc::new(Frames::open(&file, wal.as_ref())?),
            file,
            wal: wal.into(),
            temporary_folder,
            setup,
            pins: Arc::default(),
            damage: Mutex::default(),
            state: Mutex::new(state),
            changed: Condvar::new(),
        })
    }

    /// Opens a connection outside the pool. Every connection to a node's database comes from here, so all of them verify what
    /// they read.
    pub(crate) fn connect(&self, flags: OpenFlags) -> rusqlite::Result<OwnedConnection> {
        let checks = ffi::Checks {
            has_checksums: self.has_checksums,
            frames: Some(Arc::clone(&self.frames)),
        };
        ffi::open_as(&self.file, flags, checks)
    }

    /// Opens a connection outside the pool that keeps seeing the current state.
    pub(crate) fn connect_pinned(&self) -> rusqlite::Result<OwnedConnection> {
        self.connect(OpenFlags::SQLITE_OPEN_READ_ONLY)
            .and_then(copy::pin)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the idle connections. Reads that have a handle can still finish.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.paused_until = None;
        state.idle.clear();
        self.changed.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Remembers `damage` for the node. Returns whether there is any.
    pub(crate) fn record_damage(&self, damage: Option<Damage>, cause: &dyn Display) -> bool {
        if damage.is_some() {
            tracing::error!("found damage in {}: {cause}", self.file.display());
            *self.damage.lock().unwrap_or_else(PoisonError::into_inner) = damage;
        }
        damage.is_some()
    }

    pub(crate) fn take_damage(&self) -> Option<Damage> {
        self.damage
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
    }

    fn watch<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        result.inspect_err(|error| {
            self.record_damage(damage::of_read(error), error);
        })
    }

    /// Waits for a connection, and begins a read transaction.
    pub(crate) fn lease(self: &Arc<Self>) -> Result<Lease, Error> {
        let mut state = self.lock();
        while state.pause().is_some() || state.running - state.pinned >= MAX_READS {
            let timeout = state.pause().unwrap_or(Duration::MAX);
            state.waiting += 1;
            (state, _) = self
                .changed
                .wait_timeout(state, timeout)
                .unwrap_or_else(PoisonError::into_inner);
            state.waiting -= 1;
        }

        self.watch(self.begin(state, false).map_err(Error::from))
    }

    /// Begins a read transaction without waiting. Returns `None` during a pause, and if [`MAX_PINNED`] states are pinned.
    pub(crate) fn pin(self: &Arc<Self>) -> Option<Result<Lease, Error>> {
        let state = self.lock();
        if state.pause().is_some() || state.pinned >= MAX_PINNED {
            return None;
        }

        Some(self.watch(self.begin(state, true).map_err(Error::from)))
    }

    fn begin(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State>,
        is_pinned: bool,
    ) -> rusqlite::Result<Lease> {
        state.running += 1;
        if is_pinned {
            state.pinned += 1;
        }
        let idle = state.idle.pop();
        drop(state);

        let mut lease = Lease {
            pool: Arc::clone(self),
            db: None,
            schema_version: 0,
            is_pinned,
        };
        let (db, known) = match idle {
            Some(idle) => idle,
            None => (self.open()?, -1),
        };

        db.prepare_cached("BEGIN")?.raw_execute()?;
        // A transaction sees the state at its first read.
        lease.schema_version = db
            .prepare_cached("PRAGMA schema_version")?
            .query_row([], |row| row.get(0))?;
        lease.db = Some((db, known));
        Ok(lease)
    }

    fn open(&self) -> rusqlite::Result<OwnedConnection> {
        let mut db = self.connect(OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        db.set_prepared_statement_cache_capacity(128);

        stack::run(|| (self.setup)(&db))?;
        math::install(&db, math::ONLY_IN_READS)?;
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
        let (mut state, _) = self
            .changed
            .wait_timeout_while(state, time, |state| state.running > 0 && !state.is_closed)
            .unwrap_or_else(PoisonError::into_inner);

        if state.running == 0 {
            state.paused_until = Some(Instant::now() + extension);
        }
        state.running == 0
    }

    pub(crate) fn resume_reads(&self) {
        let paused_until = self.lock().paused_until.take();
        if paused_until.is_some() {
            self.changed.notify_all();
        }
    }
}

/// A connection that one read has borrowed from the pool. The connection is in a read transaction.
pub(crate) struct Lease {
    pool: Arc<Pool>,
    db: Option<(OwnedConnection, i64)>,
    /// The version of the schema in this transaction.
    schema_version: i64,
    is_pinned: bool,
}

impl Lease {
    /// Calls `read`. SQLite interrupts its queries once `is_cancelled` returns true.
    pub(crate) fn run<T>(
        &mut self,
        is_cancelled: impl FnMut() -> bool + Send + 'static,
        read: impl FnOnce(&Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (db, known) = self.db.as_mut().ok_or(rusqlite::Error::InvalidQuery)?;
        ffi::set_temporary_folder(&self.pool.temporary_folder);
        db.progress_handler(10_000, Some(is_cancelled))?;

        let run = || {
            if *known != self.schema_version {
                // A statement that was cached for the old schema would report the old columns until it runs again.
                db.flush_prepared_statement_cache();
                db.execute_batch("SELECT 1 FROM sqlite_schema LIMIT 0")?;
                *known = self.schema_version;
            }
            read_space::limit(|| read(db)).map_err(Error::in_read)
        };
        self.pool.watch(stack::run(run))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // A connection that cannot end its transaction is closed.
        let db = self.db.take().and_then(|(mut db, version)| {
            db.progress_handler(0, None::<fn() -> bool>).ok()?;
            db.prepare_cached("ROLLBACK").ok()?.raw_execute().ok()?;
            (!db.is_busy()).then_some((db, version))
        });

        let mut state = self.pool.lock();
        state.running -= 1;
        if self.is_pinned {
            state.pinned -= 1;
        }
        if !state.is_closed && state.idle.len() < MAX_IDLE_CONNECTIONS {
            state.idle.extend(db);
        }

        // Each notification is a system call, so none is sent unless a thread may be waiting.
        if state.paused_until.is_some() {
            self.pool.changed.notify_all();
        } else if state.waiting > 0 {
            self.pool.changed.notify_one();
        }
    }
}
