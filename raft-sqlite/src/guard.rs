//! Watches the SQL of one command: gives it the replicated time, limits its work, and notices errors that the command's
//! code may ignore.
//!
//! SQLite calls its hooks on the thread that runs the statement, and some hooks are global. So the state of the running
//! command is thread-local. Outside of [`run`], the hooks allow everything.
//!
//! Invariants:
//! - A fault of this node's disk or memory is never a refusal, whatever the command returns.
//! - If there are several reasons to refuse a command, the first reason is used. What the command does afterwards can
//!   differ between nodes, because SQLite may have rolled back the earlier commands of the batch.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_actor::Fatal;
use rusqlite::Connection;
use rusqlite::ffi as codes;
use rusqlite::hooks::{Action, AuthContext, Authorization};

use crate::authorizer::{Access, Authorizer, ChangedTables};
use crate::functions::Random;
use crate::limits::{FileWrite, STEPS_PER_CHECK, TOO_COSTLY, Work};
use crate::memory::{self, Budget};
use crate::{Error, damage, ffi, full_disk, rules, stack};

/// The start of SQLite's message for a schema that it cannot parse.
pub(crate) const INVALID_SCHEMA: &str = "malformed database schema (";
pub(crate) const HIGHEST_ROWID: &str = "the rowid 9223372036854775807 is not allowed, because SQLite would choose the following ones at random";

thread_local! {
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
}

/// What a command sees instead of this node's clock and random numbers, and what it may do.
#[derive(Default)]
pub(crate) struct Inputs {
    pub(crate) access: Access,
    pub(crate) unix_time_ms: u64,
    pub(crate) random: Random,
    pub(crate) library_version: u32,
    /// Counts from library version 5 on.
    pub(crate) memory: Option<Budget>,
}

/// What the caller of [`run`] has to do after a command.
#[derive(Clone, Copy, Default)]
pub(crate) struct Effects {
    pub(crate) may_have_changed_schema: bool,
    /// SQLite has rolled back the whole transaction.
    pub(crate) lost_transaction: bool,
}

#[derive(Default)]
struct Running {
    inputs: Inputs,
    authorizer: Authorizer,
    /// Set while the crate's own statements run.
    is_trusted: bool,
    work: Work,
    /// The extended code of the last error that SQLite has logged.
    last_code: i32,
    has_heap_limit: bool,
    lost_transaction: bool,
    /// Whether a limit has made an allocation or a write fail. SQLite's further errors then say nothing about this node.
    is_cut_off: bool,
    refusal: Option<Error>,
    has_invalid_schema: bool,
    /// The corruption that SQLite has reported. It is a fault of this node, unless the cause turns out to be an
    /// [invalid schema](invalid_schema).
    corruption: Option<Fatal>,
    fault: Option<Fatal>,
}

impl Running {
    /// Counts steps, and returns whether SQLite must interrupt the statement.
    fn on_progress(&mut self) -> bool {
        self.work.on_progress();
        if self.refusal.is_none() {
            self.refusal = self.work.refusal();
        }
        self.refusal.is_some() || self.fault.is_some()
    }

    /// Refuses the command if its limit has made an allocation fail.
    fn check_memory(&mut self) {
        if memory::is_exceeded() && !self.is_cut_off {
            let detail = format!("{TOO_COSTLY}. {}", memory::TOO_MUCH);
            self.cut_off(Some(Error::refuse(TOO_COSTLY).with_detail(detail)));
        }
    }

    /// Only a new transaction is certain to be usable after SQLite has met such a failure.
    fn cut_off(&mut self, refusal: Option<Error>) {
        self.is_cut_off = true;
        self.lost_transaction = true;
        self.refusal = self.refusal.take().or(refusal);
    }

    /// Combines what the command has returned with what the hooks have seen.
    fn finish<T>(self, result: Result<T, Error>) -> Result<Result<T, Error>, Fatal> {
        if let Some(fault) = self.fault.or(self.corruption) {
            return Err(fault);
        }
        if !self.has_invalid_schema
            && !self.is_cut_off
            && let Err(error @ Error::Sqlite(_)) = &result
            && let Some(code) = error.sqlite_code()
            && is_fault(code)
        {
            return Err(fault(code, error.to_string()));
        }

        if self.refusal.is_none() {
            self.work.warn_if_near_limit();
        }

        let returned = result.map_err(Error::into_refusal);
        let Some(first) = self.refusal else {
            return Ok(returned.map_err(|error| self.authorizer.explain(error)));
        };

        // Prefer the returned error, because it has SQLite's text. But the command may have returned a different
        // error, so the reasons must match.
        if let Error::Refused {
            reason: expected, ..
        } = &first
            && let Err(Error::Refused { reason, .. }) = &returned
            && reason == expected
        {
            return Ok(returned);
        }
        Ok(Err(first))
    }
}

fn with_running<T>(call: impl FnOnce(&mut Running) -> T) -> Option<T> {
    // A failed allocation precedes whatever `call` is about, so it must be the first reason.
    let call = |running: &mut Running| {
        running.check_memory();
        call(running)
    };
    RUNNING
        .try_with(|running| running.try_borrow_mut().ok()?.as_mut().map(call))
        .ok()
        .flatten()
}

/// Runs the code of a command. The inner error is an [`Error::Refused`], and the outer one a fault of this node.
pub(crate) fn run<T>(
    inputs: Inputs,
    code: impl FnOnce() -> Result<T, Error>,
) -> Result<(Result<T, Error>, Effects), Fatal> {
    let budget = if inputs.library_version >= rules::VERSION_5 {
        inputs.memory.map(|budget| budget.for_access(inputs.access))
    } else {
        None
    };
    let _limit = memory::limit(budget);

    RUNNING.set(Some(Running {
        work: Work::new(inputs.access, inputs.library_version),
        inputs,
        has_heap_limit: ffi::has_heap_limit(),
        ..Running::default()
    }));

    let result = stack::run(|| catch_unwind(AssertUnwindSafe(code))).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| panic.downcast_ref().map(String::as_str))
            .unwrap_or("without a message");
        let detail = format!("the command panicked: {text}");
        Err(Error::refuse("the command panicked").with_detail(detail))
    });

    let mut running = RUNNING
        .take()
        .ok_or("a command has used another node's database")?;
    running.check_memory();
    let effects = Effects {
        may_have_changed_schema: running.authorizer.may_have_changed_schema,
        lost_transaction: running.lost_transaction,
    };
    Ok((running.finish(result)?, effects))
}

/// Runs the crate's own statements inside a command.
pub(crate) fn trusted<T>(call: impl FnOnce() -> T) -> T {
    let before = with_running(|running| std::mem::replace(&mut running.is_trusted, true));
    let result = call();
    with_running(|running| running.is_trusted = before.unwrap_or(false));
    result
}

/// Whether the running command will be refused, or will stop the node, whatever it returns.
pub(crate) fn has_failed() -> bool {
    with_running(|running| {
        running.refusal.is_some() || running.fault.is_some() || running.corruption.is_some()
    })
    .unwrap_or(false)
}

pub(crate) fn may_have_changed_schema() -> bool {
    with_running(|running| running.authorizer.may_have_changed_schema).unwrap_or(false)
}

pub(crate) fn altered_tables() -> BTreeSet<String> {
    with_running(|running| running.authorizer.altered_tables.clone()).unwrap_or_default()
}

/// Whether the running command has dropped `table`, or one of its indexes or columns.
pub(crate) fn has_reduced_table(table: &str) -> bool {
    let table = table.to_ascii_lowercase();
    with_running(|running| running.authorizer.reduced_tables.contains(&table)).unwrap_or(false)
}

/// Returns the tables that the statements change which the running migration has prepared since the last call.
pub(crate) fn take_changed_tables() -> ChangedTables {
    with_running(|running| std::mem::take(&mut running.authorizer.changed_tables))
        .unwrap_or_default()
}

/// Returns the time of day of the running command, or `None` if this thread runs none.
pub(crate) fn unix_time_ms() -> Option<u64> {
    with_running(|running| running.inputs.unix_time_ms)
}

pub(crate) fn fill_with_random_bytes(bytes: &mut [u8]) {
    with_running(|running| running.inputs.random.fill(bytes));
}

/// Whether this extended result code can only be caused by a node's own disk.
///
/// Three codes do not count, because a statement can cause them: `FULL` with `AUTOINCREMENT`, `NOMEM` with a value of 2
/// GiB, and `BUSY` with a savepoint. The hooks recognise a full disk and a lack of memory at their source. Another
/// program cannot cause `BUSY`, because the batch already holds the lock.
pub(crate) fn is_fault(code: i32) -> bool {
    use codes::{
        SQLITE_CANTOPEN, SQLITE_CORRUPT, SQLITE_IOERR, SQLITE_NOLFS, SQLITE_NOTADB, SQLITE_PERM,
        SQLITE_PROTOCOL, SQLITE_READONLY,
    };
    // A wrong trigger on a full-text index causes `CORRUPT_VTAB` on every node.
    code != codes::SQLITE_CORRUPT_VTAB
        && matches!(
            code & 0xff,
            SQLITE_IOERR
                | SQLITE_CORRUPT
                | SQLITE_NOTADB
                | SQLITE_CANTOPEN
                | SQLITE_READONLY
                | SQLITE_PROTOCOL
                | SQLITE_PERM
                | SQLITE_NOLFS
        )
}

/// Returns the error that stops the node because of a fault with this code.
fn fault(code: i32, text: String) -> Fatal {
    match damage::of_code(code) {
        Some(damage) => damage::error(damage, text).into(),
        None => full_disk::describe(code, text).into(),
    }
}

/// Receives SQLite's error log, which has every error of a statement, even if the command ignores the error.
pub(crate) fn on_log(code: i32, message: &str) {
    with_running(|running| {
        if running.is_cut_off {
            return;
        }

        running.last_code = code;
        let describe = || fault(code, format!("SQLite error {code}: {message}"));

        if matches!(code, codes::SQLITE_CORRUPT | codes::SQLITE_CORRUPT_INDEX) {
            let has_broken_schema =
                running.authorizer.may_have_changed_schema && message.contains(INVALID_SCHEMA);
            let has_broken_index = !running.authorizer.altered_tables.is_empty()
                && code == codes::SQLITE_CORRUPT_INDEX;
            if has_broken_schema || has_broken_index {
                running.has_invalid_schema = true;
                running.lost_transaction = true;
                running.corruption = None;
                running.refusal.get_or_insert_with(invalid_schema);
            }

            if running.has_invalid_schema {
                return;
            }
            if message.starts_with("database corruption at") {
                // The next message tells whether the new schema is the cause of this corruption.
                running.corruption = Some(describe());
                return;
            }
        }

        let lacks_memory = code == codes::SQLITE_NOMEM
            && (message.starts_with("failed ") || running.has_heap_limit);
        if is_fault(code) || lacks_memory {
            running.fault.get_or_insert_with(describe);
        }
    });
}

/// Returns the refusal of a command that makes the schema invalid. Either SQLite cannot read the schema back, as with
/// an index named `if`, or a new column invalidates an index. SQLite reports both cases as corruption, and allows no
/// further write in the transaction. If the schema is still invalid after the rollback, the file is damaged, and the
/// node stops.
pub(crate) fn invalid_schema() -> Error {
    Error::refuse(
        "the changed schema is not valid. Quote names that are keywords, and do not give a new column a name that an \
         index or a generated column uses as a value",
    )
}

/// Returns whether a write to a file may happen.
pub(crate) fn allow_write(write: FileWrite) -> bool {
    with_running(|running| {
        let is_allowed = running.work.allow_write(write);
        if !is_allowed {
            running.cut_off(running.work.refusal());
        }
        is_allowed
    })
    .unwrap_or(true)
}

/// Receives the result of each write that has failed.
pub(crate) fn on_write_error(code: i32) {
    with_running(|running| {
        let error = codes::Error::new(code);
        running
            .fault
            .get_or_insert_with(|| fault(code, format!("cannot write to the database: {error}")));
    });
}

/// Installs the hooks on the connection that applies commands, and checks that the global ones work.
pub(crate) fn install(db: &mut Connection) -> Result<(), Fatal> {
    db.authorizer(Some(|request: AuthContext<'_>| {
        let authorize = |running: &mut Running| {
            if running.is_trusted {
                Authorization::Allow
            } else {
                running
                    .authorizer
                    .authorize(running.inputs.access, &request)
            }
        };
        with_running(authorize).unwrap_or(Authorization::Allow)
    }))?;

    let interrupts = || with_running(Running::on_progress).unwrap_or(false);
    db.progress_handler(STEPS_PER_CHECK.into(), Some(interrupts))?;

    // After a lost transaction, each further statement of the command would commit by itself.
    db.commit_hook(Some(|| with_running(|_| ()).is_some()))?;
    db.rollback_hook(Some(|| {
        with_running(|running| {
            running.lost_transaction = true;
            running
                .refusal
                .get_or_insert_with(|| Error::from_code(running.last_code));
        });
    }))?;

    db.update_hook(Some(|action, _: &str, table: &str, rowid| {
        // SQLite's own inserts into `sqlite_sequence` do not call this hook. So that table has a lower limit, which
        // leaves free rowids for those inserts.
        let is_highest = rowid == i64::MAX || (table == "sqlite_sequence" && rowid > i64::MAX / 2);
        if is_highest && action != Action::SQLITE_DELETE {
            with_running(|running| {
                running.refusal.get_or_insert(Error::refuse(HIGHEST_ROWID));
            });
        } else if rowid == 2 && table.ends_with("_stat") {
            // FTS3 and FTS4 store their setting `automerge` in this row.
            with_running(|running| running.authorizer.may_have_changed_schema = true);
        }
    }))?;

    let (works, _) = run(Inputs::default(), || {
        let fails = db.query_row("SELECT date(0, 'unixepoch', 'localtime')", [], |_| Ok(()));
        let last_code = with_running(|running| running.last_code);
        Ok(fails.is_err() && last_code == Some(codes::SQLITE_ERROR))
    })?;
    if !works? {
        return Err(
            "this crate needs SQLite's error log and its test interface, but other code has replaced the \
             log, or SQLite was built with SQLITE_UNTESTABLE"
                .into(),
        );
    }
    Ok(())
}
