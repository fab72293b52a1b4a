//! Runs an operator's SQL, for `raftctl sql`.
//!
//! Invariant: a script becomes an ordinary transaction, so nodes of every release apply it.

mod foreign_keys;
mod script;

use raft_actor::sql::{EncodeRow, SqlError, SqlHook, Table, Value, Written};
use raft_actor::{Consistency, ProposeError, Raft};
use rusqlite::Connection;
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use serde_bytes::ByteBuf;

use self::script::Script;
use crate::machine::setup_for_reads;
use crate::memory::{self, Budget};
use crate::statement::check_text;
use crate::tokens::{check_line_ends, tokens};
use crate::writer::MAX_VALUE_BYTES;
use crate::{Application, Db, Error, Executed, Statement};

/// The size limit for the result of a query. Each value counts as its content plus [`BYTES_PER_VALUE`].
const MAX_RESULT_BYTES: usize = 16 << 20;
const BYTES_PER_VALUE: usize = 8;

pub(crate) fn hook<A: Application>() -> SqlHook {
    SqlHook {
        query: |raft, sql, consistency, encode| {
            Box::pin(query::<A>(raft, sql, consistency, encode))
        },
        write: |raft, script, expected| Box::pin(write::<A>(raft, script, expected)),
    }
}

async fn query<A: Application>(
    raft: Raft,
    sql: String,
    consistency: Consistency,
    encode: EncodeRow,
) -> Result<Table, SqlError> {
    let db = Db::<A>::for_operator(raft, consistency);
    let read = db.read(move |db| {
        let budget = Budget::of(db)?;
        let limit = db.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
        let _memory_limit = memory::limit(Some(budget));
        let table = match read_table(db, &sql, encode) {
            Err(_) if memory::is_exceeded() => Err(Error::refuse(format!(
                "the query needs too much memory, so check its joins. {}",
                memory::TOO_MUCH
            ))),
            table => table,
        };
        db.set_limit(Limit::SQLITE_LIMIT_LENGTH, limit)?;
        table
    });

    read.await.map_err(|error| match error.sqlite_code() {
        Some(rusqlite::ffi::SQLITE_READONLY) => {
            SqlError::Rejected("a query cannot write: use --write".to_owned())
        }
        _ => convert(error),
    })
}

fn read_table(db: &Connection, sql: &str, encode: EncodeRow) -> Result<Table, Error> {
    check_text(sql)?;
    check_line_ends(sql).map_err(Error::refuse)?;
    if tokens(sql).all(|(_, token)| token == ";") {
        return Err(Error::refuse("the text contains no statement"));
    }

    let mut statement = db.prepare(sql)?;
    let columns = (0..statement.column_count())
        .map(|column| statement.column_name(column).map(str::to_owned))
        .collect::<Result<Vec<_>, _>>()?;

    let mut found = statement.query([])?;
    let mut rows = Vec::new();
    let mut bytes = 0;
    while let Some(row) = found.next()? {
        let mut values = Vec::with_capacity(columns.len());
        for column in 0..columns.len() {
            let value = row.get_ref(column)?;
            bytes += BYTES_PER_VALUE + value.as_bytes().map_or(0, <[u8]>::len);
            if bytes > MAX_RESULT_BYTES {
                return Err(Error::refuse(
                    "the result has more than 16 MiB: add a LIMIT, or select fewer columns",
                ));
            }

            values.push(match value {
                // Returning such a text as a blob loses no bytes.
                ValueRef::Text(text) if str::from_utf8(text).is_err() => {
                    Value::Blob(ByteBuf::from(text))
                }
                value => crate::params::value_of(value),
            });
        }
        encode(&values, &mut rows);
    }

    Ok(Table { columns, rows })
}

async fn write<A: Application>(
    raft: Raft,
    script: String,
    expected: Option<u64>,
) -> Result<Written, SqlError> {
    let db = Db::<A>::new(raft);
    let script = check(&db, &script).await.map_err(convert)?;
    let may_need_keys_off = foreign_keys::needs_check(&script);

    let statements = script
        .statements
        .into_iter()
        .map(|sql| Statement::new(sql, []))
        .collect();
    run(&db, statements, expected)
        .await
        .map_err(|error| match error {
            SqlError::Rejected(why) if may_need_keys_off && why.contains("FOREIGN KEY") => {
                SqlError::Rejected(format!("{why}. {}", foreign_keys::ADVICE))
            }
            error => error,
        })
}

/// Refuses a script that would not do in a command what it says.
async fn check<A: Application>(db: &Db<A>, text: &str) -> Result<Script, Error> {
    check_text(text)?;
    check_line_ends(text).map_err(Error::refuse)?;

    let mut script = Script::parse(text);
    let len = script.statements.iter().map(String::len).sum();
    let max = db.raft().max_command_bytes();
    if len > max {
        return Err(Error::Propose(ProposeError::TooLarge { len, max }));
    }

    if foreign_keys::needs_check(&script) {
        let check = move |db: &_| {
            foreign_keys::check(db, setup_for_reads::<A>, &script)?;
            Ok(script)
        };
        script = db.read(check).await?;
    }

    script.check_transaction()?;
    Ok(script)
}

async fn run<A: Application>(
    db: &Db<A>,
    mut statements: Vec<Statement>,
    expected: Option<u64>,
) -> Result<Written, SqlError> {
    if let Some(expected) = expected {
        let counts = match statements.len() {
            1 => vec![expected],
            _ => count_changes(db, &statements).await?,
        };
        let total: u64 = counts.iter().sum();
        if total != expected {
            return Err(SqlError::Rejected(format!(
                "the statements would change {total} rows instead of {expected}"
            )));
        }

        statements = statements
            .into_iter()
            .zip(counts)
            .map(|(statement, count)| statement.expect_changes(count))
            .collect();
    }

    let results = db.transaction(statements).await.map_err(convert)?;
    Ok(Written {
        changes: results.iter().map(|it| it.changes).sum(),
        discarded_rows: results.iter().map(|it| it.row_count() as u64).sum(),
    })
}

/// Runs the statements and undoes them, and returns how many rows each has changed. The log can only state an
/// expectation for a single statement.
async fn count_changes<A: Application>(
    db: &Db<A>,
    statements: &[Statement],
) -> Result<Vec<u64>, SqlError> {
    let begin = Statement::new("SAVEPOINT raftctl_trial", []);
    let undo = Statement::new("ROLLBACK TO raftctl_trial", []);
    let trial = [&[begin], statements, &[undo]].concat();

    let results: Vec<Executed> =
        db.transaction(trial)
            .await
            .map_err(|error| match convert(error) {
                // Whatever its outcome, the trial has no effect.
                SqlError::Propose(error) if !error.is_certainly_not_applied() => {
                    SqlError::Rejected("the trial run has not finished".to_owned())
                }
                SqlError::Rejected(why) => SqlError::Rejected(renumber(&why).unwrap_or(why)),
                error => error,
            })?;

    Ok(results
        .iter()
        .skip(1)
        .take(statements.len())
        .map(|it| it.changes)
        .collect())
}

/// Corrects the number in the refusal of a trial run, whose first statement is not the operator's.
fn renumber(why: &str) -> Option<String> {
    let (number, rest) = why.strip_prefix("statement ")?.split_once(':')?;
    let number: usize = number.parse().ok()?;
    Some(format!("statement {}:{rest}", number - 1))
}

fn convert(error: Error) -> SqlError {
    match error {
        Error::Propose(ProposeError::TooLarge { .. }) => SqlError::Rejected(format!(
            "{error}. Divide the statements into several scripts, and repeat any PRAGMA in each. If the tables of a \
             dump refer to each other, load it with sqlite3 instead, and start a new cluster from that file with \
             --first-state"
        )),
        Error::Propose(error) => SqlError::Propose(error),
        Error::Read(error) => SqlError::Read(error),
        Error::Sqlite(rusqlite::Error::MultipleStatement) => {
            SqlError::Rejected("a query is a single statement".to_owned())
        }
        Error::Refused { reason, detail } => SqlError::Rejected(detail.unwrap_or(reason)),
        error => SqlError::Rejected(error.to_string()),
    }
}
