//! The state machine. It applies a batch of commands in one transaction of the [writer](crate::writer).
//!
//! A transaction across batches would write fewer pages. But other connections would miss acknowledged writes, an idle
//! node would need a timer to commit, and a rollback would have to repeat many batches.
//!
//! The state folder contains the database `db`, the marker of its [checksums](checksum), the record of the
//! [copied frames](crate::wal::frames) of its WAL, and the folder `copies` for snapshots and temporary files.
//!
//! Invariant: a batch keeps its applied commands until the commit. If a later command makes SQLite roll back the whole
//! transaction, the batch repeats the earlier commands, so that only the later command is refused.

use std::any::TypeId;
use std::collections::VecDeque;
use std::fs;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_actor::monitoring::HealthWarning;
use raft_actor::{
    ApplyError, Damage, DiskStateMachine, EntryContext, Fatal, FingerprintWriter, IsCancelled,
    LogIndex, Record, SnapshotWriter, current_library_version, damaged_database,
};
use rusqlite::OpenFlags;

use crate::authorizer::Access;
use crate::clock::Stamp;
use crate::command::{self, Prefix, Sql};
use crate::damage::{classify, of_own_statement};
use crate::pool::Pool;
use crate::wal::WalCopier;
use crate::writer::{Outcome, Writer};
use crate::{
    Application, Connection, Context, Error, Reader, SqlOnly, checksum, compact, console, copy,
    ffi, fingerprint, full_disk, limits, math, migration, rules, schema, schema_check, stack,
    statement,
};

const DATABASE: &str = "db";
const COPIES: &str = "copies";
/// A node remembers its explanations for this many refusals, each with at most [`MAX_DETAIL_CHARS`].
const MAX_DETAILS: usize = 10_000;
const MAX_DETAIL_CHARS: usize = 1000;

/// How a node opens its database.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    initial_schema: String,
    pub(crate) shrinks: bool,
}

impl Options {
    /// Returns the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets statements that run once before the first command, in the empty database or on the first state. Use this
    /// for `raft_actor::testing::check`, and for a log that has no migrations because it was written before the program
    /// used this crate.
    ///
    /// **Never change this text** once a cluster has started with it: an emptied node would replay the log on another
    /// schema. Use [migrations](crate::Db::migrate) instead.
    #[must_use]
    pub fn initial_schema(mut self, sql: impl Into<String>) -> Self {
        self.initial_schema = sql.into();
        self
    }

    /// Sets whether the node removes the unused space from its database when it starts. The default is `false`.
    ///
    /// The start then reads the database several times, and needs free disk space of twice the new size. If the database
    /// cannot be shrunk, the node logs a warning and starts with the database unchanged. Nodes can differ in this option.
    ///
    /// The node changes the file in one transaction, and keeps the rowids and the order of the schema. If another program
    /// has an open transaction, the file shrinks later.
    #[must_use]
    pub fn shrink_at_start(mut self, shrinks: bool) -> Self {
        self.shrinks = shrinks;
        self
    }
}

/// The state machine of the application `A`. [`Db::with`](crate::Db::with) creates it inside an `OnDisk`.
///
/// Name `OnDisk<Sqlite<A>>` where raft-actor asks for the type of a state machine, as in `Api::of` and `Raft::of`.
///
#[doc = include_str!("machine.md")]
pub struct Sqlite<A = SqlOnly> {
    pub(crate) pool: Arc<Pool>,
    pub(crate) writer: Writer,
    wal: WalCopier,
    folder: PathBuf,
    /// The version of the application that the cluster uses.
    version: u32,
    /// This node's explanations for the last refusals, in the order of the log.
    details: VecDeque<(LogIndex, String)>,
    /// The error of `next_deadline` if no call has succeeded since, and whether it was logged.
    deadline_error: Option<(ApplyError, bool)>,
    application: PhantomData<fn() -> A>,
}

impl<A> Sqlite<A> {
    /// Pins the current state for queries on another thread, for example for `Api::blocking_queries`.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader::pin(&self.pool)
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.folder.join(DATABASE)
    }

    pub(crate) fn detail(&self, index: LogIndex) -> Option<String> {
        let position = self
            .details
            .binary_search_by_key(&index, |(index, _)| *index)
            .ok()?;
        let (_, detail) = &self.details[position];
        Some(detail.clone())
    }

    /// Remembers the detail of a refusal, and returns the part that is replicated.
    fn record_refusal(&mut self, index: LogIndex, refusal: Error) -> ApplyError {
        let Error::Refused { reason, detail } = refusal else {
            return ApplyError::fatal(refusal);
        };

        if let Some(detail) = detail {
            // The caller of such a command has often stopped waiting.
            if reason == limits::TOO_COSTLY {
                tracing::warn!(%index, "refused a command: {detail}");
            } else {
                tracing::debug!(%index, "refused a command: {detail}");
            }
            if self.details.len() == MAX_DETAILS {
                self.details.pop_front();
            }
            self.details
                .push_back((index, detail.chars().take(MAX_DETAIL_CHARS).collect()));
        }

        ApplyError::new(reason)
    }
}

impl<A: Application> Sqlite<A> {
    pub(crate) fn open_with(folder: &Path, options: &Options) -> Result<Self, Fatal> {
        stack::run(|| Self::open_in(folder, options))
            .map_err(|error| full_disk::explain(error, folder))
    }

    fn open_in(folder: &Path, options: &Options) -> Result<Self, Fatal> {
        let folder = std::path::absolute(folder)?;
        let file = folder.join(DATABASE);
        let copies = folder.join(COPIES);

        // If a copy cannot be deleted now, the next start tries again.
        let _ = fs::remove_dir_all(&copies);
        fs::create_dir_all(&copies)?;
        ffi::set_temporary_folder(&copies);

        checksum::remove_stray_marker(&file)?;
        let pool = Arc::new(Pool::new(file, copies, setup_for_reads::<A>)?);
        let mut writer = pool
            .connect(OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE)
            .map_err(Fatal::from)
            .and_then(|db| Writer::open(db, A::setup, &options.initial_schema))
            .map_err(classify)?;
        tracing::info!(
            "opened {} with SQLite {}",
            pool.file.display(),
            rusqlite::version()
        );
        if cfg!(panic = "abort") {
            tracing::warn!(
                "this program is built with `panic = \"abort\"`, so a panic in a command ends every node, and does so again \
                 after each restart. Remove that setting from the cargo profile: a panic then only refuses the command"
            );
        }

        if options.shrinks {
            // `WalCopier::start` then copies the WAL, which truncates the file.
            match compact::shrink(&mut writer.db, &pool) {
                Ok(()) => tracing::info!("removed the unused space from the database"),
                Err(error) => tracing::warn!("cannot shrink the database: {error}"),
            }
            schema::reload(&writer.db)?;
        }

        Ok(Self {
            wal: WalCopier::start(&writer.db, Arc::clone(&pool)).map_err(classify)?,
            pool,
            writer,
            folder,
            version: 0,
            details: VecDeque::new(),
            deadline_error: None,
            application: PhantomData,
        })
    }
}

/// Prepares a connection that applies no commands. It needs the math functions at any version, to check indexes.
pub(crate) fn setup_for_reads<A: Application>(db: &Connection) -> rusqlite::Result<()> {
    A::setup(db)?;
    math::install(db, math::EXACT)
}

impl<A> Drop for Sqlite<A> {
    fn drop(&mut self) {
        self.pool.close();
        self.wal.stop(&self.writer.db);
    }
}

impl<A> std::fmt::Debug for Sqlite<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Sqlite").field(&self.folder).finish()
    }
}

/// What changes the database at one log entry.
enum Work<A: Application> {
    Typed(A::Command),
    Sql(Sql),
    Timer,
    VersionSwitch { from: u32 },
}

impl<A: Application> Work<A> {
    /// Whether a program causes this work at its start, before it proposes its new migrations.
    fn precedes_migrations(&self) -> bool {
        match self {
            Self::Sql(Sql::Migrations(list)) => list.is_empty(),
            Self::VersionSwitch { .. } => true,
            _ => false,
        }
    }
}

/// What a [`Work`] returns.
enum Response<A: Application> {
    Typed(A::Response),
    Encoded(Vec<u8>),
}

struct Job<A: Application> {
    at: Context,
    /// The time of day of the entry, from library version 3 on.
    unix_time_ms: Option<u64>,
    stamp: Option<Stamp>,
    library_version: u32,
    work: Work<A>,
}

impl<A: Application> Job<A> {
    fn run(&self, writer: &mut Writer) -> Result<Outcome<Response<A>>, Fatal> {
        let access = match self.work {
            Work::Sql(Sql::Migrations(_)) | Work::VersionSwitch { .. } => Access::Migration,
            _ => Access::Command,
        };
        writer.use_rules(self.library_version).map_err(classify)?;

        let apply = |db: &Connection, at: Context| match &self.work {
            Work::Typed(command) => A::apply(db, at, command).map(Response::Typed),
            Work::Sql(Sql::Statements(all)) => {
                let results = statement::execute_all(db, all)?;
                command::encode(&results).map(Response::Encoded)
            }
            Work::Sql(Sql::Migrations(all)) => {
                let count = migration::apply_all(db, all)?;
                command::encode(&count).map(Response::Encoded)
            }
            Work::Timer => {
                A::on_deadline(db, at)?;
                Ok(Response::Encoded(Vec::new()))
            }
            Work::VersionSwitch { from } => {
                A::version_changed(db, *from, at.version)?;
                Ok(Response::Encoded(Vec::new()))
            }
        };

        stack::run(|| {
            writer.run(
                self.at,
                self.unix_time_ms,
                self.stamp.as_ref(),
                access,
                apply,
            )
        })
        .map_err(classify)
    }
}

/// The transaction for one batch of commands.
#[doc(hidden)]
pub struct Batch<'a, A: Application> {
    machine: &'a mut Sqlite<A>,
    applied: Vec<Job<A>>,
    /// The stamp of the typed command at this index.
    stamp: Option<(LogIndex, Stamp)>,
}

impl<A: Application> Batch<'_, A> {
    fn run(
        &mut self,
        entry: EntryContext,
        stamp: Option<Stamp>,
        work: Work<A>,
    ) -> Result<Result<Response<A>, Error>, Fatal> {
        let at = Context {
            index: entry.index,
            term: entry.term,
            log_time_ms: entry.log_time_ms,
            unix_time_ms: 0,
            version: self.machine.version,
        };
        let job = Job {
            at,
            unix_time_ms: entry.unix_time_ms(),
            stamp,
            library_version: current_library_version(),
            work,
        };

        let outcome = job.run(&mut self.machine.writer)?;
        if matches!(outcome, Outcome::Applied(_)) {
            self.applied.push(job);
        }
        self.settle(outcome)
    }

    /// Repeats the applied commands if the transaction was lost.
    fn settle<T>(&mut self, outcome: Outcome<T>) -> Result<Result<T, Error>, Fatal> {
        let (refusal, lost_transaction) = match outcome {
            Outcome::Applied(value) => return Ok(Ok(value)),
            Outcome::Refused {
                refusal,
                lost_transaction,
            } => (refusal, lost_transaction),
        };

        if lost_transaction {
            self.machine.writer.restart().map_err(classify)?;
            for job in &self.applied {
                if let Outcome::Refused { refusal, .. } = job.run(&mut self.machine.writer)? {
                    let index = job.at.index;
                    return Err(format!(
                        "entry {index} was applied, but its repetition was {refusal}"
                    )
                    .into());
                }
            }
        }

        Ok(Err(refusal))
    }
}

impl<A: Application> Drop for Batch<'_, A> {
    fn drop(&mut self) {
        if !self.machine.writer.db.is_autocommit() {
            // After an error, the next `begin` fails and stops the node.
            let _ = self.machine.writer.roll_back();
        }
        self.machine.wal.after_transaction();
    }
}

impl<A: Application> DiskStateMachine for Sqlite<A> {
    type Command = A::Command;
    type Response = A::Response;
    type Transaction<'a> = Batch<'a, A>;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        Self::open_with(folder, &Options::new())
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        self.writer.records(from).map_err(classify)
    }

    fn begin(&mut self, sync: bool) -> Result<Batch<'_, A>, Fatal> {
        ffi::set_temporary_folder(&self.pool.temporary_folder);
        self.wal.before_transaction()?;
        self.writer.begin(sync).map_err(classify)?;
        Ok(Batch {
            machine: self,
            applied: Vec::new(),
            stamp: None,
        })
    }

    fn apply(
        batch: &mut Batch<'_, A>,
        at: EntryContext,
        command: A::Command,
    ) -> Result<Result<A::Response, ApplyError>, Fatal> {
        let stamp = match batch.stamp.take() {
            Some((index, stamp)) if index == at.index => Some(stamp),
            _ => None,
        };

        match batch.run(at, stamp, Work::Typed(command))? {
            Ok(Response::Typed(response)) => Ok(Ok(response)),
            Ok(Response::Encoded(_)) => Err("a typed command has no typed response".into()),
            Err(refusal) => Ok(Err(batch.machine.record_refusal(at.index, refusal))),
        }
    }

    fn apply_prefix(
        batch: &mut Batch<'_, A>,
        at: EntryContext,
        prefix: &[u8],
        has_command: bool,
    ) -> Result<Result<Vec<u8>, ApplyError>, Fatal> {
        let Ok(Prefix { stamp, sql }) = command::decode(prefix) else {
            return Ok(Err(ApplyError::unknown_command()));
        };
        let expects_command = sql.is_none();
        if has_command != expects_command || batch.machine.version < A::first_version() {
            return Ok(Err(ApplyError::unknown_command()));
        }

        let Some(sql) = sql else {
            batch.stamp = Some((at.index, stamp));
            return Ok(Ok(Vec::new()));
        };

        match batch.run(at, Some(stamp), Work::Sql(sql))? {
            Ok(Response::Encoded(response)) => Ok(Ok(response)),
            Ok(Response::Typed(_)) => Err("plain SQL has no encoded response".into()),
            Err(refusal) => Ok(Err(batch.machine.record_refusal(at.index, refusal))),
        }
    }

    fn commit(batch: Batch<'_, A>, record: &Record) -> Result<(), Fatal> {
        let Sqlite { writer, wal, .. } = &mut *batch.machine;
        let surplus = wal.find_surplus(&writer.db).map_err(classify)?;
        writer.commit(record).map_err(classify)?;

        if let Some(surplus) = surplus
            && let Err(error) = wal.cut_off(surplus, &writer.db)
        {
            tracing::warn!(
                "cannot shrink the database's WAL after a large write was undone: {error}"
            );
        }
        Ok(())
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        let pinned = self.pool.connect_pinned().map_err(of_own_statement)?;
        let pool = Arc::clone(&self.pool);
        Ok(Box::new(move |to| {
            stack::run(|| copy::write_snapshot(pinned, &pool, to))
        }))
    }

    fn export(&self) -> Result<SnapshotWriter, Fatal> {
        let copy = stack::run(|| copy::prepare_export(&self.pool))?;
        Ok(Box::new(move |to| {
            io::copy(&mut copy.reopen()?, to).map(drop)
        }))
    }

    fn sql_hook() -> Option<Arc<dyn std::any::Any + Send + Sync>> {
        Some(Arc::new(console::hook::<A>()))
    }

    fn read_handle(&self) -> Option<Arc<dyn std::any::Any + Send + Sync>> {
        Some(self.pool.clone())
    }

    fn content_bytes(&self) -> Option<u64> {
        let pragma = |name| {
            self.writer
                .db
                .pragma_query_value(None, name, |row| row.get::<_, u32>(0))
                .ok()
        };
        Some(u64::from(pragma("page_count")?) * u64::from(pragma("page_size")?))
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        fingerprint::pin(Arc::clone(&self.pool)).map(Some)
    }

    fn check_files(&self) -> io::Result<()> {
        if ffi::has_moved(&self.writer.db) || !self.pool.wal.try_exists()? {
            let file = self.file();
            return Err(damaged_database(format!(
                "{} or its WAL was deleted or replaced",
                file.display()
            )));
        }
        Ok(())
    }

    fn lacks_checksums(&self) -> bool {
        !self.pool.has_checksums
    }

    fn convert(&self, empty: &Path, is_cancelled: &IsCancelled) -> Result<(), Fatal> {
        ffi::set_temporary_folder(&self.pool.temporary_folder);
        let to = std::path::absolute(empty.join(DATABASE))?;
        stack::run(|| compact::convert(&self.pool, &to, is_cancelled)).map_err(classify)
    }

    fn take_damage(&self) -> Option<Damage> {
        self.pool.take_damage()
    }

    fn warning(&self) -> Option<HealthWarning> {
        self.writer.risks.warning()
    }

    fn first_state(&self, file: &Path) -> Result<SnapshotWriter, Fatal> {
        let copy = stack::run(|| {
            copy::prepare_first_state(file, Some(self.pool.setup), &self.folder.join(COPIES), None)
        })?;
        schema_check::warn(schema_check::check(copy.path(), self.pool.setup, true));
        Ok(Box::new(move |to| {
            io::copy(&mut copy.reopen()?, to).map(drop)
        }))
    }

    fn restore(empty: &Path, _version: u32, from: &mut dyn Read) -> Result<(), Fatal> {
        stack::run(|| copy::restore(&empty.join(DATABASE), from))
            .map_err(|error| full_disk::explain(error, empty))
    }

    fn next_deadline(batch: &mut Batch<'_, A>) -> Result<Option<u64>, Fatal> {
        batch
            .machine
            .writer
            .use_rules(current_library_version())
            .map_err(classify)?;
        // This runs after each command, and preparing the guard takes a noticeable part of a small one's time.
        if TypeId::of::<A>() == TypeId::of::<SqlOnly>() {
            return Ok(None);
        }

        let outcome = batch.machine.writer.query(A::next_deadline)?;
        let error = match batch.settle(outcome)? {
            Ok(deadline) => {
                batch.machine.deadline_error = None;
                return Ok(deadline);
            }
            Err(error) => error,
        };

        let is_logged = matches!(batch.machine.deadline_error, Some((_, true)));
        if !is_logged && let Some(job) = batch.applied.last() {
            // Before the migrations, an error is normal. If it lasts, it becomes a health warning.
            let is_unexpected = !job.work.precedes_migrations();
            if is_unexpected {
                tracing::warn!("no timer fires, because `next_deadline` was {error}");
            }
            batch.machine.deadline_error =
                Some((ApplyError::new(error.to_string()), is_unexpected));
        }

        Ok(None)
    }

    fn deadline_error(&self) -> Option<ApplyError> {
        self.deadline_error.clone().map(|(error, _)| error)
    }

    fn on_deadline(batch: &mut Batch<'_, A>, at: EntryContext) -> Result<(), Fatal> {
        Self::try_deadline(batch, at).map(drop)
    }

    fn try_deadline(
        batch: &mut Batch<'_, A>,
        at: EntryContext,
    ) -> Result<Result<(), ApplyError>, Fatal> {
        let Err(error) = batch.run(at, None, Work::Timer)? else {
            return Ok(Ok(()));
        };

        tracing::warn!(index = %at.index, "the timer fires again later, because `on_deadline` was {error}");
        Ok(Err(ApplyError::new(error.to_string())))
    }

    fn supported_version() -> u32 {
        A::supported_version()
    }

    fn set_version(&mut self, version: u32) {
        self.version = version;
    }

    fn version_changed(batch: &mut Batch<'_, A>, from: u32, to: u32) -> Result<(), Fatal> {
        let entry = EntryContext::new(LogIndex::ZERO, raft_actor::Term(0), 0);
        Self::version_changed_at(batch, entry, from, to, false)
    }

    fn version_changed_at(
        batch: &mut Batch<'_, A>,
        entry: EntryContext,
        from: u32,
        to: u32,
        is_new_cluster: bool,
    ) -> Result<(), Fatal> {
        batch.machine.version = to;

        // A migration sees only the entry's time of day, and old logs depend on that. The version is used as the term, so
        // that each switch gets different random numbers.
        let at = EntryContext::new(LogIndex::ZERO, raft_actor::Term(to.into()), 0)
            .with_unix_time(entry.unix_time_ms());
        let Err(error) = batch.run(at, None, Work::VersionSwitch { from })? else {
            return Ok(());
        };

        // A new cluster switches before its first migration, so the tables that this expects may be missing.
        let has_tables =
            schema::has_user_tables(&batch.machine.writer.db).map_err(of_own_statement)?;
        if is_new_cluster || !has_tables {
            tracing::debug!(
                "there is nothing to migrate to version {to}, and `version_changed` was {error}"
            );
        } else if rules::are_at_least(rules::VERSION_4) {
            return Err(format!(
                "cannot migrate the data from version {from} to {to}, because `version_changed` was {error}. It has \
                 changed nothing, and runs again at the next start"
            )
            .into());
        } else {
            tracing::error!(
                "the cluster has switched to version {to}, but `version_changed` was {error}"
            );
        }
        Ok(())
    }
}
