//! The SQLite application that the replay archives were recorded with. Its table `history` has a row for each event, with
//! the time of day and the random numbers that SQL has seen.
//!
//! The recorder compiles this file against old commits too. The archives depend on its behaviour: add commands, but change
//! none.

use raft_sqlite::rusqlite::OptionalExtension as _;
use raft_sqlite::rusqlite::types::ValueRef;
use raft_sqlite::{Application, Connection, Context, Db, Error};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// Runs a statement, and responds with its rows.
    Run(String),
    /// Replaces the timer. It is due at once, and its calls are refused for `fails_for_ms`. If it is rounded, its deadline
    /// needs a math function, and therefore library version 3.
    SetTimer { fails_for_ms: i64, is_rounded: bool },
}

pub(crate) struct History;

impl Application for History {
    type Command = Command;
    type Response = Vec<String>;

    fn apply(db: &Connection, at: Context, command: &Command) -> Result<Vec<String>, Error> {
        // A refusal must undo this row.
        remember(db, at, "command")?;

        match command {
            Command::Run(sql) => rows(db, sql),
            Command::SetTimer {
                fails_for_ms,
                is_rounded,
            } => {
                let now_ms = at.log_time_ms.cast_signed();
                let timer = (now_ms, now_ms + fails_for_ms, is_rounded);
                db.execute("DELETE FROM timers", [])?;
                db.execute("INSERT INTO timers VALUES (?1, ?2, ?3)", timer)?;
                Ok(Vec::new())
            }
        }
    }

    fn next_deadline(db: &Connection) -> Result<Option<u64>, Error> {
        let is_rounded = db.query_row("SELECT is_rounded FROM timers", [], |row| row.get(0));
        let sql = match is_rounded.optional()? {
            None => return Ok(None),
            Some(true) => "SELECT floor(due) FROM timers",
            Some(false) => "SELECT due FROM timers",
        };

        let due_ms: i64 = db.query_row(sql, [], |row| row.get(0))?;
        Ok(Some(due_ms.cast_unsigned()))
    }

    fn on_deadline(db: &Connection, at: Context) -> Result<(), Error> {
        let sql = "DELETE FROM timers WHERE fails_until <= ?1";
        if db.execute(sql, [at.log_time_ms.cast_signed()])? == 0 {
            return Err(Error::refuse("it is too early"));
        }

        remember(db, at, "timer")
    }
}

/// Returns the schema and the rows of the application's tables.
pub(crate) async fn dump(db: &Db<History>) -> Result<Vec<String>, Error> {
    db.read(|db| {
        let schema = "SELECT sql FROM sqlite_schema WHERE tbl_name NOT LIKE 'raft%' ORDER BY name";
        let mut lines = rows(db, schema)?;
        lines.extend(rows(db, "SELECT * FROM history ORDER BY id")?);
        lines.extend(rows(db, "SELECT * FROM timers")?);
        Ok(lines)
    })
    .await
}

fn remember(db: &Connection, at: Context, event: &str) -> Result<(), Error> {
    let context = format!(
        "index {}, term {}, log time {}, time of day {}",
        at.index.0, at.term.0, at.log_time_ms, at.unix_time_ms
    );
    let sql = "INSERT INTO history (event, context) VALUES (?1, ?2)";
    db.execute(sql, (event, context))?;
    Ok(())
}

/// Runs a statement, and returns a line for each of its rows.
fn rows(db: &Connection, sql: &str) -> Result<Vec<String>, Error> {
    let mut statement = db.prepare(sql)?;
    let columns = statement.column_count();
    let lines = statement.query_map([], |row| {
        let values = (0..columns).map(|column| row.get_ref(column).map(describe));
        Ok(values.collect::<Result<Vec<_>, _>>()?.join(" | "))
    })?;
    Ok(lines.collect::<Result<_, _>>()?)
}

fn describe(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Null => "NULL".to_owned(),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => format!("{number:?}"),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.escape_ascii().to_string(),
    }
}
