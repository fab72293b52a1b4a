//! Typed commands: Rust code that runs inside the transaction on every node.

use raft_actor::{LogIndex, Term};
use rusqlite::Connection;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Error;

/// The commands, timers and SQL functions of a program. [`Db::apply`](crate::Db::apply) proposes a command.
///
/// ```
/// use raft_sqlite::{Application, Connection, Context, Error};
///
/// struct Seats;
///
/// impl Application for Seats {
///     type Command = (String, String);
///     type Response = ();
///
///     fn apply(db: &Connection, _: Context, (seat, guest): &(String, String)) -> Result<(), Error> {
///         let mut take = db.prepare_cached("UPDATE seats SET guest = ?2 WHERE name = ?1 AND guest IS NULL")?;
///         match take.execute((seat, guest))? {
///             0 => Err(Error::refuse("this seat is not free")),
///             _ => Ok(()),
///         }
///     }
/// }
/// ```
///
/// The SQL in these methods has the same protection as plain statements. The Rust code must be deterministic: it must
/// not read a clock, a file or the order of a `HashMap`, and must not reconfigure the connection. A method can run more
/// than once for the same entry, so it must have no effect outside the database.
///
/// Use `prepare_cached`, and pass values as parameters. The connection then keeps up to 128 compiled statements.
/// `Connection::execute` and `Connection::query_row` compile their SQL again for each call, on every node. The methods of
/// [`Db`](crate::Db) already use the cache.
///
/// The type of the state machine is `OnDisk<Sqlite<Seats>>`. For example, `db.raft().of::<OnDisk<Sqlite<Seats>>>().updates(…)`
/// subscribes to the typed commands, and its `recv_applied` skips plain SQL and migrations. HTTP clients can send typed commands,
/// but no SQL. If a constraint fails, they learn its kind, such as `UNIQUE`, but not its name.
///
/// # Timers
/// [`next_deadline`](Self::next_deadline) runs after each command, so create an index on the column with the deadlines.
/// [`on_deadline`](Self::on_deadline) must delete or mark the rows that it handles, and `next_deadline` must skip the marked rows.
/// A call has the same limits as a command, so handle the rows in portions, with `LIMIT`. The timer fires again while rows are
/// due. If it keeps failing, other commands continue, and `raftctl status` shows the error.
///
/// A log time is not a date. To show users when something expires, also store [`Context::unix_time_ms`] plus the duration.
pub trait Application: 'static {
    /// The commands that clients propose.
    type Command: Serialize + DeserializeOwned;
    /// The response to a command.
    type Response: Serialize + DeserializeOwned;

    /// Applies a command.
    ///
    /// # Errors
    /// An error or a panic refuses the command and undoes its changes, so `?` is always safe. A disk error stops this
    /// node instead, even if the method ignores it. With `panic = "abort"`, a panic ends every node.
    fn apply(
        db: &Connection,
        at: Context,
        command: &Self::Command,
    ) -> Result<Self::Response, Error>;

    /// Returns the [log time](Context::log_time_ms) of the next timer. It is called after each command. Its result must
    /// depend only on the rows, so it must not write or use the time of day.
    ///
    /// # Errors
    /// An error counts as "no timer", for example before the migration that creates the table.
    fn next_deadline(db: &Connection) -> Result<Option<u64>, Error> {
        let _ = db;
        Ok(None)
    }

    /// Handles the timers that are due at `at.log_time_ms`. If many can be due at once, handle a few hundred per call.
    ///
    /// # Errors
    /// After an error, the changes are undone, the node logs a warning, and the timer fires again after a pause,
    /// which doubles from 2 s to 30 s.
    fn on_deadline(db: &Connection, at: Context) -> Result<(), Error> {
        let _ = (db, at);
        Ok(())
    }

    /// Returns the highest [version](Context::version) that this program supports. Raise it when `apply` changes what an existing
    /// command does. A new variant of the command needs no version.
    #[must_use]
    fn supported_version() -> u32 {
        0
    }

    /// Returns the first version in which all nodes run this crate. A program needs this method only if it moves from
    /// its own `DiskStateMachine` to this crate. Below this version, nodes refuse plain SQL and migrations, as the old
    /// program does.
    #[must_use]
    fn first_version() -> u32 {
        0
    }

    /// Called once when the cluster switches to a higher version. Prefer migrations for changes of the schema, because
    /// a migration can be corrected and repeated.
    ///
    /// # Errors
    /// After an error or a panic, the changes are undone, and **every node stops** until you correct this method. The switch
    /// is in the log by then, so the old program cannot continue. `testing::check` with `upgrade_from` finds such an error
    /// before a release. In a new cluster, an error is ignored, because the migrations have not
    /// created the tables yet. Before library version 4, it is only logged.
    fn version_changed(db: &Connection, from: u32, to: u32) -> Result<(), Error> {
        let _ = (db, from, to);
        Ok(())
    }

    /// Registers SQL functions and collations. It is called for each new connection.
    ///
    /// It must not write, run `PRAGMA optimize` or create temporary objects, because a node would then differ from the
    /// others after a restart. The node [warns](raft_actor::monitoring::HealthWarning::ReplicasMayDiffer) of these mistakes.
    ///
    /// # Errors
    /// An error prevents the start of the node, or fails a read.
    fn setup(db: &Connection) -> rusqlite::Result<()> {
        let _ = db;
        Ok(())
    }
}

/// Describes the log entry that is being applied. All nodes receive the same values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// The index of the entry.
    pub index: LogIndex,
    /// The term of the entry.
    pub term: Term,
    /// For how long the cluster has had a leader in total, in milliseconds. Timers use this time. It never decreases.
    pub log_time_ms: u64,
    /// The time of day that SQL sees as `'now'`, in milliseconds since 1970. It comes from the leader's clock; see
    /// [`EntryContext::unix_time_ms`](raft_actor::EntryContext::unix_time_ms).
    pub unix_time_ms: u64,
    /// The version of the [`Application`] that the cluster uses.
    pub version: u32,
}

/// The [`Application`] of a program that uses only plain SQL. This enum has no values, so the program has no typed
/// commands.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SqlOnly {}

impl Application for SqlOnly {
    type Command = Self;
    type Response = ();

    fn apply(_: &Connection, _: Context, command: &Self) -> Result<(), Error> {
        match *command {}
    }
}
