//! A state machine in SQLite or RocksDB, for the commands that the tests of databases use.
//!
//! Both databases have one table of keys and values. A mark appends its log index to its row, so the row shows when and
//! how often the mark was applied.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use actix::Addr;
use anyhow::Result;
use raft_actor::rocks::{self, Rocks, View};
use raft_actor::{
    ApplyError, Consistency, DiskStateMachine, EntryContext, Fatal, FingerprintWriter, LogIndex,
    OnDisk, Raft, RaftActor, Read, Record, SnapshotWriter,
};
use raft_sqlite::rusqlite::functions::FunctionFlags;
use raft_sqlite::rusqlite::{self, OptionalExtension as _};
use raft_sqlite::{Connection, Context, Db, Error, Migration, Options, Reader, Sqlite};

use super::machine::{Command, ExactlyOnceCheck, FnvHasher, Response, generate_chunk};
use super::program::{Database, ReplicaArgs, start_node};
use super::protocol::{Reply, Request};

const COUNTER_KEY: &str = "counter";
const MARK_PREFIX: &str = "mark/";
/// The logs of released replicas have no migrations, so this is an initial schema.
const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, value BLOB NOT NULL)";

/// Set by [`Request::Flip`].
static PLANTS_ROW: AtomicBool = AtomicBool::new(false);

type Rows = BTreeMap<String, Vec<u8>>;
type Outcome<E> = Result<Result<Response, ApplyError>, E>;

/// Starts a node whose state is in `database`.
pub(super) async fn start(arguments: &ReplicaArgs, database: Database) -> Result<Addr<RaftActor>> {
    match (database, arguments.ignore_sync) {
        (Database::Sqlite, false) => {
            let options = Options::new().initial_schema(SCHEMA);
            start_node(arguments, Db::<Items>::with(options)).await
        }
        (Database::Sqlite, true) => {
            let open = |folder: &Path| {
                let machine = NeverSyncs::<Sqlite<Items>>::open(folder)?;
                // `open` takes no options, so the initial schema is created here.
                Connection::open(folder.join("db"))?.execute_batch(SCHEMA)?;
                Ok(machine)
            };
            start_node(arguments, OnDisk::with(open)).await
        }
        (Database::Rocksdb, false) => start_node(arguments, OnDisk::<Rocks<Items>>::new()).await,
        (Database::Rocksdb, true) => {
            start_node(arguments, OnDisk::<NeverSyncs<Rocks<Items>>>::new()).await
        }
    }
}

/// Answers a request that needs the database. Returns `None` for other requests.
pub(super) async fn answer(
    raft: &Addr<RaftActor>,
    arguments: &ReplicaArgs,
    request: &Request,
) -> Option<Result<Reply>> {
    if arguments.database.is_some() && matches!(request, Request::Flip) {
        PLANTS_ROW.store(true, Ordering::Relaxed);
        return Some(Ok(Reply::Done));
    }
    if arguments.database == Some(Database::Sqlite)
        && let Some(reply) = answer_sql(raft, arguments, request).await.transpose()
    {
        return Some(reply);
    }
    answer_read(raft, arguments, request).await
}

async fn answer_sql(
    raft: &Addr<RaftActor>,
    arguments: &ReplicaArgs,
    request: &Request,
) -> Result<Option<Reply>> {
    let db = async || Raft::from_addr(raft.clone()).await.map(Db::<Items>::new);
    Ok(Some(match request {
        Request::Execute(sql) => Reply::Value(db().await?.execute(sql, ()).await?.changes),
        Request::Migrate(scripts) => {
            let numbered = scripts.iter().enumerate();
            let migrations: Vec<_> = numbered
                .map(|(n, sql)| Migration::new(n.to_string(), sql))
                .collect();
            Reply::Value(db().await?.migrate(&migrations).await? as u64)
        }
        Request::Query(sql) => {
            let sql = sql.clone();
            let query = move |db: &Connection| Ok(db.query_row(&sql, [], |row| row.get(0))?);
            Reply::Text(read_sqlite(raft, arguments, Consistency::Linearizable, query).await?)
        }
        _ => return Ok(None),
    }))
}

async fn answer_read(
    raft: &Addr<RaftActor>,
    arguments: &ReplicaArgs,
    request: &Request,
) -> Option<Result<Reply>> {
    let consistency = match request {
        Request::Counter { stale: false } => Consistency::Linearizable,
        Request::Counter { .. } | Request::BulkHash | Request::Marks { .. } => Consistency::Stale,
        _ => return None,
    };
    let rows = match arguments.database? {
        Database::Sqlite => read_sqlite(raft, arguments, consistency, sqlite_rows).await,
        Database::Rocksdb => read_rocks(raft, arguments, consistency).await,
    };

    Some(rows.map(|rows| match request {
        Request::Counter { .. } => Reply::Value(decode_counter(rows.get(COUNTER_KEY))),
        Request::Marks { below } => {
            let counts = rows.iter().filter_map(|(key, indexes)| {
                let number = key.strip_prefix(MARK_PREFIX)?.parse().ok()?;
                Some((number, (indexes.len() / size_of::<u64>()) as u64))
            });
            Reply::Marks(ExactlyOnceCheck::new(&counts.collect(), *below))
        }
        _ => {
            let mut hash = FnvHasher::default();
            for (key, value) in &rows {
                hash.update(key.as_bytes());
                hash.update(value);
            }
            Reply::Value(hash.0)
        }
    }))
}

/// Reads a state machine inside [`NeverSyncs`].
async fn read_wrapped<M: DiskStateMachine, T: Send + 'static>(
    raft: &Addr<RaftActor>,
    consistency: Consistency,
    read: fn(&M) -> T,
) -> Result<T> {
    let read = Read::new(move |machine: &NeverSyncs<M>| read(&machine.inner));
    Ok(raft.send(read.consistency(consistency)).await??.value)
}

async fn read_sqlite<T: Send + 'static>(
    raft: &Addr<RaftActor>,
    arguments: &ReplicaArgs,
    consistency: Consistency,
    read: impl FnOnce(&Connection) -> Result<T, Error> + Send + 'static,
) -> Result<T> {
    if !arguments.ignore_sync {
        let db = Db::<Items>::new(Raft::from_addr(raft.clone()).await?);
        let db = if consistency == Consistency::Stale {
            db.stale()
        } else {
            db
        };
        return Ok(db.read(read).await?);
    }
    let reader: Reader = read_wrapped(raft, consistency, Sqlite::<Items>::reader).await?;
    Ok(tokio::task::spawn_blocking(move || reader.read(read)).await??)
}

fn decode_counter(value: Option<&Vec<u8>>) -> u64 {
    let bytes = value.and_then(|value| value.first_chunk());
    bytes.map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn apply<E>(
    get: impl Fn(&str) -> Result<Option<Vec<u8>>, E>,
    put: impl Fn(&str, &[u8]) -> Result<(), E>,
    index: LogIndex,
    command: &Command,
) -> Outcome<E> {
    if PLANTS_ROW.swap(false, Ordering::Relaxed) {
        put("planted", b"only on this node")?;
    }

    match *command {
        Command::Add(amount) => {
            let sum = decode_counter(get(COUNTER_KEY)?.as_ref()).wrapping_add(amount);
            put(COUNTER_KEY, &sum.to_be_bytes())?;
            return Ok(Ok(Response::Sum(sum)));
        }
        Command::Mark(number) => {
            let key = format!("{MARK_PREFIX}{number}");
            let mut indexes = get(&key)?.unwrap_or_default();
            indexes.extend(index.0.to_be_bytes());
            put(&key, &indexes)?;
        }
        Command::Fill { chunks, seed } => {
            for n in 0..chunks {
                put(&format!("chunk/{n}"), &generate_chunk(seed, n))?;
            }
        }
        Command::Note(_) | Command::SqlIgnoringErrors(_) => {}
        Command::Write { .. } | Command::Cas { .. } => {
            return Ok(Err(ApplyError::new("a database has no registers")));
        }
    }
    Ok(Ok(Response::Done))
}

/// The application, for both databases.
struct Items;

impl raft_sqlite::Application for Items {
    type Command = Command;
    type Response = Response;

    fn apply(db: &Connection, at: Context, command: &Command) -> Result<Response, Error> {
        if let Command::SqlIgnoringErrors(sql) = command
            && let Err(error) = db.execute_batch(sql)
        {
            eprintln!("replica: ignores the error: {error}");
        }
        let get = |key: &str| -> Result<_, Error> {
            let mut select = db.prepare_cached("SELECT value FROM items WHERE key = ?1")?;
            Ok(select.query_row([key], |row| row.get(0)).optional()?)
        };
        let put = |key: &str, value: &[u8]| {
            let mut insert = db.prepare_cached("INSERT OR REPLACE INTO items VALUES (?1, ?2)")?;
            insert.execute((key, value))?;
            Ok(())
        };
        apply(get, put, at.index, command)?.map_err(|refusal| Error::refuse(refusal.reason()))
    }

    /// Adds the function `pause(name, ms)`, which lets a test stop the node in the middle of a command.
    fn setup(db: &Connection) -> rusqlite::Result<()> {
        // With a small cache, a command of 1 MiB writes to the disk before its commit.
        db.pragma_update(None, "cache_size", -256)?;
        db.create_scalar_function("pause", 2, FunctionFlags::SQLITE_UTF8, |call| {
            let name: String = call.get(0)?;
            let ms: u32 = call.get(1)?;
            eprintln!("replica: {name} pauses");
            thread::sleep(Duration::from_millis(ms.into()));
            eprintln!("replica: {name} continues");
            Ok(ms)
        })
    }
}

fn sqlite_rows(db: &Connection) -> Result<Rows, Error> {
    let mut select = db.prepare("SELECT * FROM items")?;
    let rows = select.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

impl rocks::Application for Items {
    type Command = Command;
    type Response = Response;

    fn apply(
        tx: &rocks::Transaction<'_>,
        at: EntryContext,
        command: Command,
    ) -> Result<Response, ApplyError> {
        let put = |key: &str, value: &[u8]| {
            tx.put(key, value);
            Ok(())
        };
        apply(|key| tx.get(key), put, at.index, &command)?
    }
}

async fn read_rocks(
    raft: &Addr<RaftActor>,
    arguments: &ReplicaArgs,
    consistency: Consistency,
) -> Result<Rows> {
    let view: View = if arguments.ignore_sync {
        read_wrapped(raft, consistency, Rocks::<Items>::view).await?
    } else {
        Rocks::<Items>::read(&Raft::from_addr(raft.clone()).await?, consistency).await?
    };
    let row = |(key, value)| Ok((String::from_utf8(key)?, value));
    view.range(""..).map(|it| row(it?)).collect()
}

/// A state machine that ignores `sync`, to show that the power losses detect this fault.
struct NeverSyncs<M> {
    inner: M,
}

impl<M: DiskStateMachine> DiskStateMachine for NeverSyncs<M> {
    type Command = M::Command;
    type Response = M::Response;
    type Transaction<'a> = M::Transaction<'a>;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        M::open(folder).map(|inner| Self { inner })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        self.inner.records(from)
    }

    fn begin(&mut self, _sync: bool) -> Result<Self::Transaction<'_>, Fatal> {
        self.inner.begin(false)
    }

    fn apply(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
        command: M::Command,
    ) -> Result<Result<M::Response, ApplyError>, Fatal> {
        M::apply(tx, at, command)
    }

    fn commit(tx: Self::Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        M::commit(tx, record)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        self.inner.snapshot()
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        self.inner.fingerprint()
    }

    fn restore(empty: &Path, version: u32, from: &mut dyn io::Read) -> Result<(), Fatal> {
        M::restore(empty, version, from)
    }

    fn snapshot_space(database_bytes: u64) -> u64 {
        M::snapshot_space(database_bytes)
    }

    fn check_files(&self) -> io::Result<()> {
        self.inner.check_files()
    }

    fn first_state(&self, file: &Path) -> Result<SnapshotWriter, Fatal> {
        self.inner.first_state(file)
    }

    fn apply_prefix(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
        prefix: &[u8],
        has_command: bool,
    ) -> Result<Result<Vec<u8>, ApplyError>, Fatal> {
        M::apply_prefix(tx, at, prefix, has_command)
    }

    fn set_version(&mut self, version: u32) {
        self.inner.set_version(version);
    }
}
