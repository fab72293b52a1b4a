//! Runs an operator's SQL, for `raftctl sql`.
//!
//! Invariant: a script becomes an ordinary transaction, so nodes of every release apply it.

use raft_actor::sql::{SqlError, SqlHook, Table, Value};
use raft_actor::{Consistency, ProposeError, Raft};
use rusqlite::Connection;
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use serde_bytes::ByteBuf;

use crate::statement::check_text;
use crate::tokens::{is_one_of, parts};
use crate::writer::MAX_VALUE_BYTES;
use crate::{Application, Db, Error, Executed, Statement, ffi};

/// The size limit for the result of a query. Each value counts as its content plus [`BYTES_PER_VALUE`].
const MAX_RESULT_BYTES: usize = 16 << 20;
const BYTES_PER_VALUE: usize = 8;

pub(crate) fn hook<A: Application>() -> SqlHook {
    SqlHook {
        query: |raft, sql, consistency| Box::pin(query::<A>(raft, sql, consistency)),
        write: |raft, script, expected| Box::pin(write::<A>(raft, script, expected)),
    }
}

async fn query<A: Application>(
    raft: Raft,
    sql: String,
    consistency: Consistency,
) -> Result<Table, SqlError> {
    let db = match consistency {
        Consistency::Linearizable => Db::<A>::new(raft),
        Consistency::Stale => Db::new(raft).stale(),
    };
    let read = db.read(move |db| {
        let limit = db.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
        let table = read_table(db, &sql);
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

fn read_table(db: &Connection, sql: &str) -> Result<Table, Error> {
    check_text(sql)?;
    if parts(sql).is_empty() {
        return Err(Error::refuse("the text contains no statement"));
    }
    let mut statement = db.prepare(sql)?;
    let names = (0..statement.column_count())
        .map(|column| statement.column_name(column).map(str::to_owned));
    let columns = names.collect::<Result<Vec<_>, _>>()?;
    let (mut found, mut rows, mut bytes) = (statement.query([])?, Vec::new(), 0);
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
        rows.push(values);
    }
    Ok(Table { columns, rows })
}

async fn write<A: Application>(
    raft: Raft,
    script: String,
    expected: Option<u64>,
) -> Result<u64, SqlError> {
    check_text(&script).map_err(convert)?;
    let (db, mut statements) = (
        Db::<A>::new(raft),
        Vec::from_iter(
            split(&script)
                .into_iter()
                .map(|sql| Statement::new(sql, [])),
        ),
    );
    if statements.is_empty() {
        return Err(SqlError::Rejected(
            "the text contains no statement".to_owned(),
        ));
    }
    if let Some(expected) = expected {
        let counts = match statements.len() {
            1 => vec![expected],
            _ => count_changes(&db, &statements).await?,
        };
        let total: u64 = counts.iter().sum();
        if total != expected {
            return Err(SqlError::Rejected(format!(
                "the statements would change {total} rows instead of {expected}"
            )));
        }
        let each = statements.into_iter().zip(counts);
        statements = each.map(|(it, count)| it.expect_changes(count)).collect();
    }
    let results = db.transaction(statements).await.map_err(convert)?;
    Ok(results.iter().map(|it| it.changes).sum())
}

/// Runs the statements and undoes them, and returns how many rows each has changed. The log can only state an
/// expectation for a single statement.
async fn count_changes<A: Application>(
    db: &Db<A>,
    statements: &[Statement],
) -> Result<Vec<u64>, SqlError> {
    let [begin, undo] = ["SAVEPOINT", "ROLLBACK TO"]
        .map(|verb| Statement::new(format!("{verb} raftctl_trial"), []));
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
    Some(format!(
        "statement {}:{rest}",
        number.parse::<usize>().ok()? - 1
    ))
}

/// Returns the statements of a script, without the enclosing transaction that `.dump` of sqlite3 writes.
fn split(script: &str) -> Vec<&str> {
    let (mut statements, mut start) = (Vec::new(), None);
    let script = script.trim_start_matches('\u{feff}');
    for (range, tokens) in parts(script) {
        let (offset, first_tokens) = start.take().unwrap_or((range.start, tokens));
        let sql = &script[offset..range.end];
        match ffi::is_complete(&format!("{sql};")) {
            true => statements.push((sql, first_tokens)),
            false => start = Some((offset, first_tokens)),
        }
    }
    // SQLite says what is wrong with an incomplete statement.
    statements.extend(start.map(|(offset, tokens)| (&script[offset..], tokens)));
    let begins = |(_, tokens): &(&str, Vec<&str>), words: &[&str]| {
        tokens.len() >= words.len()
            && tokens
                .iter()
                .zip(words)
                .all(|(token, word)| is_one_of(token, &[word]))
    };
    let inner = match &statements[..] {
        [pragma, begin, inner @ .., commit]
            if begins(pragma, &["PRAGMA", "foreign_keys"])
                && begins(begin, &["BEGIN"])
                && begins(commit, &["COMMIT"]) =>
        {
            inner
        }
        [begin, inner @ .., commit] if begins(begin, &["BEGIN"]) && begins(commit, &["COMMIT"]) => {
            inner
        }
        all => all,
    };
    inner.iter().map(|(sql, _)| *sql).collect()
}

fn convert(error: Error) -> SqlError {
    match error {
        Error::Propose(ProposeError::TooLarge { .. }) => SqlError::Rejected(format!(
            "{error}. Divide the statements into several transactions"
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

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn a_script_is_split_as_sqlite_splits_it() {
        let trigger = "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1; SELECT ';'; END";
        let script = format!("\u{feff}-- a;\nSELECT 'x;''y' /* ; */;;\r\n{trigger};SELECT 'open;");
        assert_eq!(split(&script), ["SELECT 'x;''y'", trigger, "SELECT 'open;"]);
        assert_eq!(
            split("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nSELECT 1;\nCOMMIT;\n"),
            ["SELECT 1"]
        );
        assert_eq!(split("BEGIN; SELECT 1; ROLLBACK").len(), 3);
    }
}
