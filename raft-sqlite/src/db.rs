//! `Db`: the handle through which a program writes and reads.

mod migrate;
mod read_queue;

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use raft_actor::errors::CodecError;
use raft_actor::members::MemberRole;
use raft_actor::{
    Committed, Config, Consistency, LogIndex, OnDisk, Propose, ProposeError, Raft, Read, ReadError,
    TypedRaft,
};
use rusqlite::{Connection, Row};
use serde::de::DeserializeOwned;

use self::read_queue::ReadQueue;
use crate::clock::Stamp;
use crate::command::{self, Prefix, Sql};
use crate::pool::Pool;
use crate::statement::bypass_cache_after_schema_change;
use crate::{
    Application, Error, Executed, Options, Params, SqlOnly, Sqlite, Statement, copy, damage,
};

/// How often a read is attempted if the node replaces its database meanwhile.
const READ_ATTEMPTS: usize = 3;

/// A replicated SQLite database, as one node sees it. Clones are cheap, and share the node. The methods work on any
/// node, and with any async runtime.
///
/// A write returns when a majority has stored it durably. It takes effect at most once, also if the leader changes.
pub struct Db<A = SqlOnly> {
    raft: Raft,
    shared: Arc<Shared>,
    consistency: Consistency,
    /// Whether reads also work while the database differs from the majority's.
    is_for_operator: bool,
    application: PhantomData<fn() -> A>,
}

struct Shared {
    reads: Arc<ReadQueue>,
    /// Whether a stamped command was applied. Then all nodes run this crate, and the cluster has its secret.
    has_stamped: AtomicBool,
}

impl Db {
    /// Starts a node for plain SQL. `config` needs a data folder.
    ///
    /// # Errors
    /// [`Error::Start`], with the errors of `Raft::start_with`.
    pub async fn start(config: Config) -> Result<Self, Error> {
        Self::start_with(config, Options::new()).await
    }
}

impl<A: Application> Db<A> {
    /// Starts a node with the typed commands of `A`: `Db::<Bank>::start_with(config, Options::new())`.
    ///
    /// # Errors
    /// [`Error::Start`], with the errors of `Raft::start_with`.
    pub async fn start_with(config: Config, options: Options) -> Result<Self, Error> {
        Raft::start_with(config, Self::with(options))
            .await
            .map(Self::new)
            .map_err(|error| Error::Start(error.into()))
    }

    /// Returns the state machine, for `Raft::start_with`, `TestCluster::start_with` and `testing::check`.
    #[must_use]
    pub fn with(mut options: Options) -> OnDisk<Sqlite<A>> {
        OnDisk::with(move |folder| {
            let opened = Sqlite::open_with(folder, &options);
            // The later calls open restored snapshots, while the node runs.
            options.shrinks = false;
            opened
        })
    }

    /// Returns the database of a node that was started with the state machine from [`with`](Self::with).
    #[must_use]
    pub fn new(raft: Raft) -> Self {
        let shared = Arc::new(Shared {
            reads: Arc::default(),
            has_stamped: AtomicBool::new(false),
        });
        Self {
            raft,
            shared,
            consistency: Consistency::Linearizable,
            is_for_operator: false,
            application: PhantomData,
        }
    }

    /// Returns the node, for everything else: members, subscriptions, health and the shutdown.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns a handle whose reads use this node's current state. They need no majority, but can miss recent writes.
    ///
    /// A read waits up to a second for the writes that this node has acknowledged. After a timeout, reads skip that wait
    /// until the node has caught up.
    #[must_use]
    pub fn stale(&self) -> Self {
        Self {
            consistency: Consistency::Stale,
            ..self.clone()
        }
    }

    /// Returns the database of a node for an operator's queries.
    pub(crate) fn for_operator(raft: Raft, consistency: Consistency) -> Self {
        Self {
            consistency,
            is_for_operator: true,
            ..Self::new(raft)
        }
    }

    /// Runs one statement on all nodes.
    ///
    /// # Errors
    /// [`Error::Refused`] if the statement fails, and [`Error::Propose`] if the cluster does not commit it in time.
    pub fn execute<P: Params>(
        &self,
        sql: &str,
        params: P,
    ) -> impl Future<Output = Result<Executed, Error>> + Send + use<'_, A, P> {
        let statement = Statement::new(sql, params);
        async {
            self.transaction([statement])
                .await?
                .pop()
                .ok_or_else(|| Error::Codec(CodecError::Decode("the response is empty".to_owned())))
        }
    }

    /// Runs statements on all nodes, either all of them or none, and returns the result of each. A later statement can
    /// use `last_insert_rowid()` and `changes()`.
    ///
    /// # Errors
    /// The errors of [`execute`](Self::execute). The text of a refusal has the number of the statement, counted from 1.
    pub async fn transaction(
        &self,
        statements: impl IntoIterator<Item = Statement>,
    ) -> Result<Vec<Executed>, Error> {
        let mut statements: Vec<_> = statements.into_iter().collect();
        statements.iter().try_for_each(Statement::check_params)?;
        let texts: Vec<_> = statements.iter().map(|it| it.sql.clone()).collect();
        bypass_cache_after_schema_change(&mut statements)?;

        let mut results: Vec<Executed> = self
            .propose(Sql::Statements(statements), self.raft.propose_timeout())
            .await?;
        for (result, sql) in results.iter_mut().zip(texts) {
            result.sql = sql;
        }
        Ok(results)
    }

    /// Converts the rows that a write has returned, as [`query`](Self::query) does. So one function can convert both
    /// kinds of rows, and can name their columns.
    ///
    /// # Errors
    /// [`Error::Sqlite`] if a value cannot be converted, and otherwise [`Error::Codec`], for example if this node cannot
    /// read the names of the columns now. The write has taken effect in any case, so
    /// [`is_certainly_not_applied`](Error::is_certainly_not_applied) is false. Repeat this call, and not the write.
    pub fn returned_rows<T, F>(
        &self,
        executed: &Executed,
        convert: F,
    ) -> impl Future<Output = Result<Vec<T>, Error>> + Send + use<A, T, F>
    where
        T: Send + 'static,
        F: FnMut(&Row<'_>) -> rusqlite::Result<T> + Send + 'static,
    {
        let db = self.current();
        let executed = executed.clone();
        async move {
            match db.read(move |db| executed.map_rows(db, convert)).await {
                Err(error) if error.is_certainly_not_applied() => {
                    Err(Error::Codec(CodecError::Decode(format!(
                        "the write has taken effect, but its rows are not available: {error}"
                    ))))
                }
                result => result,
            }
        }
    }

    /// Returns a handle whose reads see all acknowledged writes.
    fn current(&self) -> Self {
        Self {
            consistency: Consistency::Linearizable,
            ..self.clone()
        }
    }

    /// Proposes a typed command, and returns the response of [`Application::apply`].
    ///
    /// # Errors
    /// The errors of [`execute`](Self::execute), and [`Error::Codec`].
    pub async fn apply(&self, command: &A::Command) -> Result<A::Response, Error> {
        if !self.is_on_all_nodes().await {
            return self
                .explain(self.raft.apply::<OnDisk<Sqlite<A>>>(command).await)
                .await;
        }

        let proposal = TypedRaft::<OnDisk<Sqlite<A>>>::proposal(command).map_err(Error::Codec)?;
        let committed = self.propose_stamped(proposal, None).await?;
        committed.response_as().map_err(Error::Codec)
    }

    /// Runs a query on this node, and converts each row with `convert`. The query sees every write that any node has
    /// acknowledged before the call.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    pub fn query<P, T, F>(
        &self,
        sql: &str,
        params: P,
        convert: F,
    ) -> impl Future<Output = Result<Vec<T>, Error>> + Send + use<'_, A, P, T, F>
    where
        P: Params,
        T: Send + 'static,
        F: FnMut(&Row<'_>) -> rusqlite::Result<T> + Send + 'static,
    {
        let statement = Statement::new(sql, params);
        self.read(move |db| {
            statement.query(db, |rows| {
                Ok(rows.mapped(convert).collect::<Result<_, _>>()?)
            })
        })
    }

    /// Like [`query`](Self::query), but returns only the first row, or `None` if there is no row.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    pub fn query_optional<P, T, F>(
        &self,
        sql: &str,
        params: P,
        convert: F,
    ) -> impl Future<Output = Result<Option<T>, Error>> + Send + use<'_, A, P, T, F>
    where
        P: Params,
        T: Send + 'static,
        F: FnOnce(&Row<'_>) -> rusqlite::Result<T> + Send + 'static,
    {
        let statement = Statement::new(sql, params);
        self.read(move |db| {
            statement.query(db, |mut rows| Ok(rows.next()?.map(convert).transpose()?))
        })
    }

    /// Like [`query`](Self::query), but returns only the first row.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read), and `rusqlite::Error::QueryReturnedNoRows` in [`Error::Sqlite`].
    pub fn query_row<P, T, F>(
        &self,
        sql: &str,
        params: P,
        convert: F,
    ) -> impl Future<Output = Result<T, Error>> + Send + use<'_, A, P, T, F>
    where
        P: Params,
        T: Send + 'static,
        F: FnOnce(&Row<'_>) -> rusqlite::Result<T> + Send + 'static,
    {
        let row = self.query_optional(sql, params, convert);
        async { Ok(row.await?.ok_or(rusqlite::Error::QueryReturnedNoRows)?) }
    }

    /// Calls `read` with a read-only connection, on another thread. All its queries see the same state, which includes
    /// every write that any node has acknowledged before the call.
    ///
    /// Eight reads run at a time, and further reads wait. Reads never delay writes. Dropping the future interrupts the
    /// query, so `tokio::time::timeout` gives a read a time limit. Under heavy writes, one long read can pause new reads for
    /// 1 to 8 s; see [the WAL](crate::Sqlite#the-wal).
    ///
    /// # Errors
    /// [`Error::Read`] if this node cannot reach a majority in time, and the error of `read`. A query fails with
    /// `SQLITE_FULL` if its temporary files would leave less than 64 MiB free on the disk.
    pub async fn read<T: Send + 'static>(
        &self,
        mut read: impl FnOnce(&Connection) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        for _ in 0..READ_ATTEMPTS {
            let pool = self.pool().await?;
            let caller = Arc::new(());
            let weak = Arc::downgrade(&caller);
            let attempt = self.shared.reads.run(move || match pool.lease() {
                Ok(mut lease) => Ok(lease.run(move || weak.strong_count() == 0, read)),
                Err(_) if pool.is_closed() => Err(read),
                Err(error) => Ok(Err(error)),
            });

            match attempt.await.ok_or(Error::Read(ReadError::NodeEnded))? {
                Ok(Err(error)) if damage::of_read(&error).is_some() => {
                    self.report_damage().await;
                    return Err(error);
                }
                Ok(result) => return result,
                Err(unused) => read = unused,
            }
        }

        Err(Error::Read(ReadError::NodeEnded))
    }

    /// Writes the database to a new, ordinary SQLite file, which `Config::first_state` also accepts. The file has every
    /// write that any node has acknowledged before the call.
    ///
    /// If this node's database is damaged and no other voter is known to be intact, the file contains the damage, and
    /// the node logs a warning.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read), and [`Error::File`] in these cases: `file` exists or cannot be written, a WAL
    /// or a journal exists for it, or the database is damaged and another node can make the backup.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<(), Error> {
        let file = file.as_ref().to_owned();
        let pool = self.pool().await?;
        let write = move |tolerates_damage| {
            let pool = Arc::clone(&pool);
            let file = file.clone();
            // The copy needs a connection of its own. As a read, it waits for recent writes and for the WAL.
            self.read(move |_| Ok(copy::write_backup(&pool, &file, tolerates_damage)))
        };

        let Err(failure) = write(false).await? else {
            return Ok(());
        };
        if failure.is_damaged {
            self.report_damage().await;
            if self.is_no_peer_intact().await {
                return write(true).await?.map_err(|failure| failure.error);
            }
        }
        Err(failure.error)
    }

    /// Makes the node ask its database for the damage that reads have met, as it does before each read.
    async fn report_damage(&self) {
        let _ = self.raft.read_stale(|_: &Sqlite<A>| ()).await;
    }

    async fn is_no_peer_intact(&self) -> bool {
        self.raft.report().await.is_ok_and(|report| {
            report
                .members
                .iter()
                .filter(|member| member.id != report.status.id && member.role == MemberRole::Voter)
                .all(|peer| peer.is_damaged || peer.unhealthy.is_some())
        })
    }

    /// Returns the path of this node's database, for libraries such as sqlx and diesel. The call first waits for recent
    /// writes, as a read does. Open the file read-only. The path changes when the node receives a snapshot or adds
    /// checksums, so call this before each read, and open the file again if the path is new. Other libraries do not verify the
    /// [checksums](crate::Sqlite#checksums).
    ///
    /// # Errors
    /// [`Error::Read`] if this node cannot reach a majority in time.
    pub async fn file(&self) -> Result<PathBuf, Error> {
        self.with_machine(Sqlite::file).await
    }

    /// Returns the connections to a database that is recent enough. Any later state of it is recent enough too.
    async fn pool(&self) -> Result<Arc<Pool>, Error> {
        // In the minority, a direct read times out. Only a stale one then falls back by itself.
        let handle = if self.is_for_operator && self.consistency == Consistency::Linearizable {
            None
        } else {
            self.raft
                .read_handle(self.consistency)
                .await
                .map_err(Error::Read)?
        };

        match handle {
            Some(pool) => Ok(pool),
            None => self.with_machine(|it| Arc::clone(&it.pool)).await,
        }
    }

    async fn with_machine<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Sqlite<A>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let value = match self.consistency {
            consistency if self.is_for_operator => {
                self.raft
                    .read_for_operator(Read::new(read).consistency(consistency))
                    .await
            }
            Consistency::Linearizable => self.raft.read(read).await,
            Consistency::Stale => self.raft.read_stale(read).await,
        };
        Ok(value.map_err(Error::Read)?.value)
    }

    async fn is_on_all_nodes(&self) -> bool {
        if A::first_version() == 0 || self.shared.has_stamped.load(Ordering::Relaxed) {
            return true;
        }

        self.raft
            .versions()
            .await
            .is_ok_and(|versions| versions.machine >= A::first_version())
    }

    async fn propose_stamped(
        &self,
        proposal: Propose,
        sql: Option<Sql>,
    ) -> Result<Committed, Error> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut stamp = Stamp {
            unix_time_ms: now.as_millis() as u64,
            secret: None,
        };
        if !self.shared.has_stamped.load(Ordering::Relaxed) {
            let secret = stamp.secret.insert([0; 32]);
            getrandom::fill(secret).map_err(Error::no_random_numbers)?;
        }

        let proposal = proposal.with_prefix(&Prefix { stamp, sql }.encode()?);
        let result = self.raft.propose(proposal).await;
        let committed = self.explain(result).await?;
        self.shared.has_stamped.store(true, Ordering::Relaxed);
        Ok(committed)
    }

    pub(crate) async fn propose<R: DeserializeOwned>(
        &self,
        sql: Sql,
        timeout: Duration,
    ) -> Result<R, Error> {
        let proposal = Propose::new(Vec::new()).timeout(timeout);
        match self.propose_stamped(proposal, Some(sql)).await {
            Ok(committed) => command::decode(&committed.response),
            Err(refusal @ Error::Refused { .. }) if !self.is_on_all_nodes().await => {
                let detail = format!(
                    "plain SQL and migrations need version {} of the application: upgrade all nodes first",
                    A::first_version()
                );
                Err(refusal.with_detail(detail))
            }
            Err(error) => Err(error),
        }
    }

    /// Adds this node's explanation to a refusal.
    async fn explain<T>(&self, result: Result<T, ProposeError>) -> Result<T, Error> {
        let (index, reason) = match result {
            Err(ProposeError::Refused { index, reason, .. }) => (index, reason),
            other => return Ok(other?),
        };

        // The text names the member if one lacks the command.
        let text = reason.to_string();
        let reason = reason.reason().to_owned();
        let detail = if text == reason {
            self.detail(index).await
        } else {
            Some(text)
        };
        Err(Error::Refused { reason, detail })
    }

    async fn detail(&self, index: LogIndex) -> Option<String> {
        let find = move |machine: &Sqlite<A>| machine.detail(index);
        match self.raft.read_stale(find).await.ok()? {
            read if read.index >= index => read.value,
            // The leader has answered before this node has applied the entry.
            _ => self.raft.read(find).await.ok()?.value,
        }
    }
}

impl<A> Clone for Db<A> {
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            shared: Arc::clone(&self.shared),
            consistency: self.consistency,
            is_for_operator: self.is_for_operator,
            application: PhantomData,
        }
    }
}

impl<A> std::fmt::Debug for Db<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Db").finish_non_exhaustive()
    }
}
