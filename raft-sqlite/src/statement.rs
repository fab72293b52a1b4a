//! Plain SQL statements with their parameters, and their results.

use raft_actor::sql::without_cache_comment;
use rusqlite::types::{FromSql, FromSqlError};
use rusqlite::{Connection, Row, Rows, params_from_iter};
use serde::{Deserialize, Serialize};

use crate::params::{self, Value};
use crate::tokens::{is_one_of, parameter_count, tokens};
use crate::{Error, Params, schema};

/// The size limit for the rows that one command returns. Each value counts as its content plus [`BYTES_PER_VALUE`].
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const BYTES_PER_VALUE: usize = 8;

/// One SQL statement with its parameters, for [`Db::transaction`](crate::Db::transaction).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Statement {
    pub(crate) sql: String,
    params: Vec<Value>,
    expected_changes: Option<u64>,
    /// Why a parameter could not be converted.
    #[serde(skip)]
    error: Option<String>,
}

impl Statement {
    /// Creates a statement. If a parameter cannot be converted, the call that uses the statement fails.
    #[must_use]
    pub fn new(sql: impl Into<String>, params: impl Params) -> Self {
        let sql = sql.into();
        let (params, error) = match params::to_values(&sql, &params) {
            Ok(values) => (values, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        Self {
            sql,
            params,
            expected_changes: None,
            error,
        }
    }

    /// Refuses the whole transaction unless this statement inserts, updates or deletes exactly `count` rows. With a
    /// `WHERE` clause, this makes a transaction conditional. [`Error::is_conflict`] recognises the refusal.
    #[must_use]
    pub fn expect_changes(mut self, count: u64) -> Self {
        self.expected_changes = Some(count);
        self
    }

    pub(crate) fn check_params(&self) -> Result<(), Error> {
        match self.error.clone() {
            Some(error) => Err(rusqlite::Error::ToSqlConversionFailure(error.into()).into()),
            None => Ok(()),
        }
    }

    fn begins_with(&self, verbs: &[&str]) -> bool {
        tokens(&self.sql)
            .find(|(_, token)| *token != ";")
            .is_some_and(|(_, token)| is_one_of(token, verbs))
    }

    /// Whether SQLite notices a new schema before this statement can succeed or fail. Such statements make up most of a
    /// dump, which must not become larger or slower.
    fn is_plain_write(&self) -> bool {
        self.begins_with(&["INSERT", "REPLACE", "UPDATE", "DELETE"])
            && tokens(&self.sql).all(|(_, token)| token != "*")
            && parameter_count(&self.sql) == self.params.len()
    }

    /// Prepares the statement, and passes its rows to `read`.
    pub(crate) fn query<T>(
        &self,
        db: &Connection,
        read: impl FnOnce(Rows<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.check_params()?;
        check_text(&self.sql)?;

        let mut statement = db.prepare_cached(&self.sql).map_err(hide_cache_comment)?;
        read(statement.query(params_from_iter(self.params.iter().map(params::as_param)))?)
    }

    fn execute(&self, db: &Connection, response_bytes: &mut usize) -> Result<Executed, Error> {
        let changes_before = db.total_changes();
        let rows = self.query(db, |mut rows| {
            let statement = rows.as_ref();
            let columns = statement.map_or(0, |statement| statement.column_count());
            if statement.is_some_and(|statement| statement.is_explain() != 0) {
                return Err(Error::refuse(
                    "the result of EXPLAIN differs between nodes, so only a read may use it",
                ));
            }

            let mut all = Vec::new();
            while let Some(row) = rows.next()? {
                let values = (0..columns)
                    .map(|column| row.get_ref(column).map(params::value_of))
                    .collect::<Result<Vec<_>, _>>()?;
                *response_bytes += values.iter().map(size_bytes).sum::<usize>();
                if *response_bytes > MAX_RESPONSE_BYTES {
                    return Err(Error::refuse(
                        "a command can return at most 1 MiB of rows: read them with a query",
                    ));
                }
                all.push(values);
            }
            Ok(all)
        })?;

        // After a statement that is not an INSERT, UPDATE or DELETE, `changes` still has the count of an earlier
        // statement.
        let changes = if db.total_changes() == changes_before {
            0
        } else {
            db.changes()
        };
        Ok(Executed {
            changes,
            last_insert_rowid: db.last_insert_rowid(),
            rows,
            sql: String::new(),
        })
    }
}

/// Gives a unique text to each statement that could act on the schema from before an earlier statement of its command.
///
/// A cached statement keeps its old columns until it runs, and one that opens no table even keeps its old code. A node
/// that has restarted compiles the statement anew. Any correction in the nodes would change the replay of released logs, so
/// the sender makes sure that no node has the statement in its cache.
pub(crate) fn bypass_cache_after_schema_change(statements: &mut [Statement]) -> Result<(), Error> {
    let after_first_change = statements
        .iter_mut()
        .skip_while(|statement| !statement.begins_with(&["ALTER", "CREATE", "DROP"]))
        .skip(1);

    for statement in after_first_change {
        if !statement.is_plain_write() {
            let unique = getrandom::u64().map_err(Error::no_random_numbers)?;
            // A comment at the end could become part of a column's name or of the schema.
            statement.sql = format!("/*{unique:016x}*/{}", statement.sql.trim_start());
        }
    }
    Ok(())
}

/// Removes the comment of [`bypass_cache_after_schema_change`] from an error that quotes its statement. That text becomes
/// only the detail of a refusal, and not its reason.
fn hide_cache_comment(mut error: rusqlite::Error) -> rusqlite::Error {
    if let rusqlite::Error::SqlInputError { sql, offset, .. } = &mut error {
        let comment_len = sql.len() - without_cache_comment(sql).len();
        sql.drain(..comment_len);
        *offset -= comment_len as i32;
    }
    error
}

/// Refuses SQL that contains a NUL character. SQLite would silently ignore everything after that character.
pub(crate) fn check_text(sql: &str) -> Result<(), Error> {
    if sql.contains('\0') {
        return Err(Error::refuse(
            "the SQL contains a NUL character: pass such text as a parameter",
        ));
    }
    Ok(())
}

fn size_bytes(value: &Value) -> usize {
    match value {
        Value::Text(text) => BYTES_PER_VALUE + text.len(),
        Value::Blob(bytes) => BYTES_PER_VALUE + bytes.len(),
        _ => BYTES_PER_VALUE,
    }
}

/// Runs the statements of one command.
pub(crate) fn execute_all(
    db: &Connection,
    statements: &[Statement],
) -> Result<Vec<Executed>, Error> {
    let mut response_bytes = 0;
    let mut results = Vec::new();
    for (number, statement) in (1..).zip(statements) {
        let executed = match statement.execute(db, &mut response_bytes) {
            Ok(executed) => executed,
            Err(error) if statements.len() == 1 => return Err(error),
            Err(error) => return Err(error.at(&format!("statement {number}"))),
        };

        if let Some(expected) = statement.expected_changes
            && expected != executed.changes
        {
            return Err(Error::conflict(number, executed.changes, expected));
        }
        results.push(executed);
    }

    Ok(results)
}

/// The result of one statement.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Executed {
    /// How many rows the statement has inserted, updated or deleted. Rows that triggers and foreign keys have changed
    /// do not count.
    pub changes: u64,
    /// The rowid of the last row that this transaction has inserted so far, or 0.
    pub last_insert_rowid: i64,
    rows: Vec<Vec<Value>>,
    /// The statement, which the sender adds. The response has no names of columns, and its encoding cannot change.
    #[serde(skip)]
    pub(crate) sql: String,
}

impl PartialEq for Executed {
    fn eq(&self, other: &Self) -> bool {
        self.changes == other.changes
            && self.last_insert_rowid == other.last_insert_rowid
            && self.rows == other.rows
    }
}

impl Executed {
    /// Passes each row to `convert` as the result of a query, with the names that the statement's columns have in `db`.
    pub(crate) fn map_rows<T>(
        &self,
        db: &Connection,
        mut convert: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, Error> {
        if self.rows.is_empty() {
            return Ok(Vec::new());
        }

        let statement = db.prepare(&self.sql)?;
        #[allow(
            clippy::useless_conversion,
            reason = "older versions of rusqlite return a `Vec`"
        )]
        let columns: Vec<_> = statement
            .column_names()
            .into_iter()
            .map(|name| format!("? AS {}", schema::quote(name)))
            .collect();
        let mut select = db.prepare(&format!("SELECT {}", columns.join(", ")))?;

        let rows = self.rows.iter().map(|row| {
            select.query_row(
                params_from_iter(row.iter().map(params::as_param)),
                &mut convert,
            )
        });
        Ok(rows.collect::<Result<_, _>>()?)
    }

    /// Returns the number of rows that the statement has returned, for example with `RETURNING`.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.rows.len()
    }

    /// Returns a value that the statement has returned. Rows and columns count from 0. To use the names of the
    /// columns, call [`Db::returned_rows`](crate::Db::returned_rows).
    ///
    /// # Errors
    /// There is no such row or column, or the value cannot be converted to `T`.
    pub fn get<T: FromSql>(&self, row: usize, column: usize) -> rusqlite::Result<T> {
        let row = self
            .rows
            .get(row)
            .ok_or(rusqlite::Error::QueryReturnedNoRows)?;
        let value = row
            .get(column)
            .map(params::as_ref)
            .ok_or(rusqlite::Error::InvalidColumnIndex(column))?;
        T::column_result(value).map_err(|error: FromSqlError| {
            rusqlite::Error::FromSqlConversionFailure(column, value.data_type(), error.into())
        })
    }
}
