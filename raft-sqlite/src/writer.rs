//! The only connection that writes. It runs each command in a savepoint, under the [guard](crate::guard).
//! Without the savepoint, each refusal would repeat its whole batch.
//!
//! SQLite keeps its default allocator settings: a larger lookaside, no memory statistics and smaller chunks for the
//! savepoints' journal do not make writes faster.
//!
//! Invariant: at the start of a command, the connection is in the same state on every node. That state does not depend
//! on how the commands were divided into batches, or on when the node last started.

use std::sync::LazyLock;
use std::time::Duration;

use raft_actor::{Fatal, Record};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;

use crate::authorizer::Access;
use crate::clock::{Clock, Stamp};
use crate::expressions::Expressions;
use crate::functions::Random;
use crate::guard::Inputs;
use crate::memory::Budget;
use crate::risks::Risks;
use crate::stack::OwnedConnection;
use crate::{Context, Error, ffi, functions, guard, math, migration, rules, schema, stack};

/// The size limit for a value or a row in a command.
pub(crate) const MAX_VALUE_BYTES: i32 = 16 << 20;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// While it waits for a lock, the writer logs a warning after this many attempts, and then ten times less often.
const ATTEMPTS_BEFORE_WARNING: i32 = 500;

/// `fullfsync` is for macOS. With the size limit, the WAL shrinks whenever SQLite restarts it.
const SETUP: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON;
    PRAGMA journal_size_limit = 33554432;
    PRAGMA cache_size = -32768;
    PRAGMA temp_store = FILE;
    PRAGMA foreign_keys = ON;";

/// Runs one of the crate's own cached statements. The authorizer does not see a statement that comes from the cache. So
/// the SQL ends with a random comment, which keeps a command from reusing the cached statement.
macro_rules! own {
    ($db:expr, $sql:literal) => {{
        static SQL: LazyLock<String> =
            LazyLock::new(|| format!("{}/*{:x}*/", $sql, getrandom::u64().unwrap_or_default()));
        $db.prepare_cached(&SQL)
    }};
}

/// The result of a command on this node.
pub(crate) enum Outcome<T> {
    Applied(T),
    Refused {
        refusal: Error,
        /// Whether the command cannot be undone alone. The caller must then [`Writer::restart`]
        /// the transaction, and repeat the earlier commands of the batch.
        lost_transaction: bool,
    },
}

/// Whether SQLite can load the stored schema.
#[derive(PartialEq, Eq)]
enum SchemaState {
    Valid,
    Invalid,
}

pub(crate) struct Writer {
    pub(crate) db: OwnedConnection,
    pub(crate) risks: Risks,
    /// Whether the schema or the statistics may have changed since the last commit.
    may_have_new_schema: bool,
    clock: Clock,
    /// Whether the schema may have a deferred foreign key, now or before a rollback.
    may_defer_keys: bool,
    /// As of the last change of the schema or the last rollback.
    expressions: Expressions,
    /// Whether SQLite currently syncs each commit.
    syncs: bool,
    /// The math functions that the application has not defined itself, and whether they are registered.
    math: (Vec<math::Function>, bool),
    /// The version whose rules the next command has.
    library_version: u32,
    memory: Budget,
}

/// Waits without a limit for another program's lock. Giving up would stop the node.
fn wait_for_lock(attempts: i32) -> bool {
    if attempts % (10 * ATTEMPTS_BEFORE_WARNING) == ATTEMPTS_BEFORE_WARNING {
        tracing::warn!(
            "waiting for another program's lock on the database: end that program's transaction"
        );
    }
    std::thread::sleep(LOCK_POLL_INTERVAL);
    true
}

impl Writer {
    pub(crate) fn open(
        mut db: OwnedConnection,
        setup: fn(&Connection) -> rusqlite::Result<()>,
        initial_schema: &str,
    ) -> Result<Self, Fatal> {
        db.busy_handler(Some(wait_for_lock))?;
        db.set_prepared_statement_cache_capacity(128);
        db.execute_batch(SETUP)?;
        // This protects the schema and the internal tables of virtual tables.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;

        functions::install(&db)?;
        let risks = Risks::run_setup(&mut db, setup)?;
        let math = (math::missing(&db, math::EXACT)?, false);
        guard::install(&mut db)?;

        let clock = Clock::load(&db)?;
        let expressions = Expressions::load(&db)?;
        let mut writer = Self {
            library_version: 0,
            memory: Budget::of(&db)?,
            db,
            risks,
            may_have_new_schema: false,
            clock,
            may_defer_keys: false,
            expressions,
            syncs: true,
            math,
        };
        if !schema::has_table(&writer.db, "raft_records")? {
            writer.initialise(initial_schema)?;
        }

        schema::reload(&writer.db)?;
        writer.may_defer_keys = schema::may_defer_keys(&writer.db)?;
        writer.risks.check_samples(&writer.db);
        Ok(writer)
    }

    /// Creates the table for records and the initial schema, in a new database or a first state.
    fn initialise(&mut self, initial_schema: &str) -> Result<(), Fatal> {
        // An initial schema that needs the math functions has never started without them, so no replay changes.
        self.use_rules(rules::VERSION_3)?;
        self.begin(true)?;
        self.db.execute_batch(
            "CREATE TABLE raft_records (key INTEGER PRIMARY KEY, value BLOB NOT NULL)",
        )?;

        let create = |db: &Connection, _| migration::run_script(db, initial_schema, || Ok(()));
        match self.run(Context::default(), None, None, Access::Migration, create)? {
            Outcome::Applied(()) => Ok(self.db.execute_batch("COMMIT")?),
            Outcome::Refused { refusal, .. } => {
                Err(format!("the initial schema was {refusal}").into())
            }
        }
    }

    /// Selects the rules of a library version, between two commands. That registers or removes the math functions.
    pub(crate) fn use_rules(&mut self, library_version: u32) -> Result<(), Fatal> {
        self.library_version = library_version;

        let is_wanted = library_version >= rules::VERSION_3;
        let (functions, is_registered) = &mut self.math;
        if *is_registered == is_wanted {
            return Ok(());
        }

        for function in functions {
            if is_wanted {
                function.register(&self.db)?;
            } else {
                function.remove(&self.db)?;
            }
        }

        // SQLite looks up the functions of indexes and generated columns when it reads the schema.
        schema::reload(&self.db)?;
        *is_registered = is_wanted;
        Ok(())
    }

    pub(crate) fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        let mut select = own!(
            self.db,
            "SELECT value FROM main.raft_records WHERE key >= ?1 ORDER BY key LIMIT 16"
        )?;
        let values = select.query_map([i64::try_from(from)?], |row| row.get(0))?;
        Ok(values.collect::<Result<_, _>>()?)
    }

    pub(crate) fn begin(&mut self, sync: bool) -> Result<(), Fatal> {
        if sync != self.syncs {
            let level = if sync { "FULL" } else { "NORMAL" };
            self.db.pragma_update(None, "synchronous", level)?;
            self.syncs = sync;
        }

        // SQLite does not wait for a lock if a transaction has read before it writes.
        own!(self.db, "BEGIN IMMEDIATE")?.raw_execute()?;
        Ok(())
    }

    pub(crate) fn commit(&mut self, record: &Record) -> Result<(), Fatal> {
        own!(
            self.db,
            "INSERT OR REPLACE INTO main.raft_records VALUES (?1, ?2)"
        )?
        .execute((i64::try_from(record.key)?, &record.value))?;
        for key in &record.obsolete {
            own!(self.db, "DELETE FROM main.raft_records WHERE key = ?1")?
                .execute([i64::try_from(*key)?])?;
        }
        own!(self.db, "COMMIT")?.raw_execute()?;

        if self.may_have_new_schema {
            self.may_have_new_schema = false;
            self.risks.check_samples(&self.db);
        }
        Ok(())
    }

    /// Ends the transaction, if there is one, and forgets what it has changed.
    pub(crate) fn roll_back(&mut self) -> Result<(), Fatal> {
        if !self.db.is_autocommit() {
            stack::run(|| self.db.execute_batch("ROLLBACK"))?;
        }
        schema::reload(&self.db)?;
        self.clock = Clock::load(&self.db)?;
        self.expressions = Expressions::load(&self.db)?;
        Ok(())
    }

    /// Begins the transaction again, without its commands.
    pub(crate) fn restart(&mut self) -> Result<(), Fatal> {
        self.roll_back()?;
        self.begin(self.syncs)
    }

    /// Runs a command in a savepoint, and undoes it if it is refused, or says that it cannot be undone alone. `code`
    /// receives `at` with the time of day.
    pub(crate) fn run<T>(
        &mut self,
        mut at: Context,
        unix_time_ms: Option<u64>,
        stamp: Option<&Stamp>,
        access: Access,
        code: impl FnOnce(&Connection, Context) -> Result<T, Error>,
    ) -> Result<Outcome<T>, Fatal> {
        // The clock holds the secret that seeds the random numbers, and the time of a recent stamp.
        let old_clock = self.clock;
        let clock = old_clock.for_command(stamp, unix_time_ms.is_some(), at.log_time_ms);

        // From library version 3 on, the log has the time of day. Before that, a command has the time of its proposer's
        // stamp. Without a stamp, it has the time of the clock.
        at.unix_time_ms = unix_time_ms
            .or(stamp.map(|stamp| stamp.unix_time_ms))
            .unwrap_or_else(|| clock.unix_time_ms(at.log_time_ms));

        self.begin_command(clock)?;
        let db = &self.db;
        let inputs = Inputs {
            access,
            unix_time_ms: at.unix_time_ms,
            random: Random::new(clock.secret.unwrap_or_default(), &at),
            ..self.plain_inputs()
        };
        let run = || {
            run_guarded(db, inputs, || {
                let value = code(db, at)?;
                guard::trusted(|| release(db, clock.secret.is_some(), &self.expressions))?;
                Ok(value)
            })
        };
        let (result, effects) = match access {
            Access::Command => run()?,
            Access::Migration => schema::without_foreign_keys(db, run)??,
        };

        let outcome = match result {
            Ok(value) => {
                self.clock = clock;
                Outcome::Applied(value)
            }
            Err(refusal) => {
                // A virtual table can keep a changed setting until the transaction ends, so a change of the schema
                // requires a restart of the transaction. If the undo fails because of the disk, that restart fails too.
                let mut needs_restart = effects.lost_transaction || effects.may_have_changed_schema;
                if !needs_restart {
                    let undone = undo(db);
                    needs_restart = undone.is_err();
                }

                Outcome::Refused {
                    refusal,
                    lost_transaction: needs_restart,
                }
            }
        };

        // The command that stores the secret also creates the table for it.
        let must_reload_schema = effects.may_have_changed_schema
            || clock.secret != old_clock.secret
            || access == Access::Migration;
        if must_reload_schema && self.reload_schema()? == SchemaState::Invalid {
            // No node could open a database with this schema, so the command must not be committed.
            let refusal = match outcome {
                Outcome::Applied(_) => guard::invalid_schema(),
                Outcome::Refused { refusal, .. } => refusal,
            };
            return Ok(Outcome::Refused {
                refusal,
                lost_transaction: true,
            });
        }

        if self.may_defer_keys || effects.may_have_changed_schema {
            // A command that repairs an old violation of a foreign key can make SQLite's count of violations negative,
            // and the commit would fail. Preparing this statement resets the count. Running it would expire all other
            // statements.
            self.db.prepare("PRAGMA defer_foreign_keys = OFF")?;
        }

        Ok(outcome)
    }

    /// Returns the inputs of a call that has neither a time nor random numbers.
    fn plain_inputs(&self) -> Inputs {
        Inputs {
            library_version: self.library_version,
            memory: Some(self.memory),
            ..Inputs::default()
        }
    }

    /// Opens the savepoint of a command, and stores `clock` inside it, so that a refusal also undoes that.
    fn begin_command(&self, clock: Clock) -> Result<(), Fatal> {
        let db = &self.db;
        own!(db, "SAVEPOINT raft_command")?.raw_execute()?;
        if clock != self.clock {
            clock.store(db)?;
        }

        // A command must not see the previous command's `changes()` and `last_insert_rowid()`, which a node that has just
        // started lacks. This statement sets `changes()` to 0, and loads the schema if a rollback has discarded it.
        own!(db, "DELETE FROM main.raft_records WHERE 0")?.raw_execute()?;
        ffi::clear_last_insert_rowid(db);
        Ok(())
    }

    /// Reads the schema again after a command that may have changed it, as a node that has just started would.
    fn reload_schema(&mut self) -> Result<SchemaState, Fatal> {
        let db = &self.db;
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_LEGACY_ALTER_TABLE, false)?;
        match schema::reload(db) {
            Err(error) if error.to_string().contains(guard::INVALID_SCHEMA) => {
                return Ok(SchemaState::Invalid);
            }
            reloaded => reloaded?,
        }

        if schema::may_defer_keys(db)? {
            self.may_defer_keys = true;
        }
        self.expressions = Expressions::load(db)?;
        self.may_have_new_schema = true;
        Ok(SchemaState::Valid)
    }

    /// Runs code that must not write. There is no savepoint, so if the code does write, the whole transaction must be
    /// restarted.
    pub(crate) fn query<T>(
        &self,
        code: impl FnOnce(&Connection) -> Result<T, Error>,
    ) -> Result<Outcome<T>, Fatal> {
        let db = &self.db;
        let changes = self.db.total_changes();
        let (result, effects) = run_guarded(db, self.plain_inputs(), || code(db))?;

        let lost_transaction = effects.lost_transaction
            || effects.may_have_changed_schema
            || db.total_changes() != changes;
        if lost_transaction {
            return Ok(Outcome::Refused {
                refusal: Error::refuse("it must not write"),
                lost_transaction,
            });
        }

        match result {
            Ok(value) => Ok(Outcome::Applied(value)),
            Err(refusal) => Ok(Outcome::Refused {
                refusal,
                lost_transaction,
            }),
        }
    }
}

fn run_guarded<T>(
    db: &Connection,
    inputs: Inputs,
    code: impl FnOnce() -> Result<T, Error>,
) -> Result<(Result<T, Error>, guard::Effects), Fatal> {
    ffi::reset_step_counts(db);
    // The limit applies only while the command runs, because the library's record can be larger.
    let limit = db.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
    let result = guard::run(inputs, code);
    db.set_limit(Limit::SQLITE_LIMIT_LENGTH, limit)?;
    result
}

/// Checks what only a commit would check, and releases the savepoint.
fn release(db: &Connection, has_meta: bool, expressions: &Expressions) -> Result<(), Error> {
    if guard::has_failed() {
        return Err(Error::refuse("the command has failed"));
    }
    if ffi::violates_deferred_key(db) {
        let refusal = Error::from_code(rusqlite::ffi::SQLITE_CONSTRAINT_FOREIGNKEY);
        return Err(refusal
            .with_detail("a deferred FOREIGN KEY constraint failed at the end of the command"));
    }

    // A new savepoint makes virtual tables write their buffers, which a reload of the schema would lose.
    own!(db, "SAVEPOINT raft_flush")?.raw_execute()?;
    if guard::may_have_changed_schema() {
        schema::finish_change(db, has_meta, expressions)?;
    }
    own!(db, "RELEASE raft_command")?.raw_execute()?;
    Ok(())
}

fn undo(db: &Connection) -> rusqlite::Result<()> {
    own!(db, "ROLLBACK TO raft_command")?.raw_execute()?;
    own!(db, "RELEASE raft_command")?.raw_execute()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_transaction_is_synced_if_the_node_asks_for_it() {
        const NORMAL: u8 = 1;
        const FULL: u8 = 2;
        let folder = tempfile::tempdir().unwrap();
        let db = ffi::open(&folder.path().join("db"), Default::default()).unwrap();
        let mut writer = Writer::open(db, |_| Ok(()), "").unwrap();

        let levels = [true, false, true, true, false].map(|sync| {
            writer.begin(sync).unwrap();
            let level = writer
                .db
                .query_row("PRAGMA synchronous", [], |row| row.get::<_, u8>(0));
            writer.roll_back().unwrap();
            level.unwrap()
        });
        assert_eq!(levels, [FULL, NORMAL, FULL, FULL, NORMAL]);
    }
}
