//! How the HTTP server and raftctl use raft-actor-sqlite without depending on it: the functions that run an operator's
//! SQL, and the SQL in a log entry.

use std::pin::Pin;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::machine::disk::prefix;
use crate::{Consistency, ProposeError, Raft, ReadError};

/// The result of a function in a [`SqlHook`].
pub type SqlFuture<T> = Pin<Box<dyn Future<Output = Result<T, SqlError>> + Send>>;

/// The functions of raft-actor-sqlite that run an operator's SQL on a node.
#[derive(Clone, Copy, Debug)]
pub struct SqlHook {
    /// Runs one query. Dropping the future interrupts it.
    pub query: fn(Raft, String, Consistency, EncodeRow) -> SqlFuture<Table>,
    /// Runs a script as one transaction. With a number of changed rows, any other number is refused.
    pub write: fn(Raft, String, Option<u64>) -> SqlFuture<Written>,
}

/// Appends a row to the earlier ones. As [`Value`]s, the rows of a large result would need many times as much memory.
pub type EncodeRow = fn(&[Value], &mut Vec<u8>);

/// The result of a script.
#[derive(Debug)]
pub struct Written {
    /// How many rows the statements have changed.
    pub changes: u64,
    /// How many rows the statements have returned.
    pub discarded_rows: u64,
}

/// The result of a query.
#[derive(Debug)]
pub struct Table {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The rows, as the caller has [encoded](EncodeRow) them.
    pub rows: Vec<u8>,
}

/// A value of SQLite, as a command encodes it.
#[derive(Clone, Debug, PartialEq, serde::Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Value {
    #[serde(rename = "n")]
    Null,
    #[serde(rename = "i")]
    Integer(i64),
    #[serde(rename = "r")]
    Real(f64),
    #[serde(rename = "t")]
    Text(String),
    #[serde(rename = "b")]
    Blob(serde_bytes::ByteBuf),
}

/// Why SQL has failed.
#[derive(Debug)]
pub enum SqlError {
    /// The SQL is wrong or exceeds a limit, and has had no effect.
    Rejected(String),
    /// The write was not committed, or its outcome is unknown.
    Propose(ProposeError),
    /// The node cannot answer a query now.
    Read(ReadError),
}

impl Raft {
    /// Returns the functions that run SQL, if the state machine is that of raft-actor-sqlite.
    #[doc(hidden)]
    #[must_use]
    pub fn sql_hook(&self) -> Option<SqlHook> {
        self.shared.sql_hook
    }
}

/// The prefix of a command, as far as people read it. `command.rs` in raft-actor-sqlite defines and tests the format.
#[derive(Deserialize)]
struct Prefix(IgnoredAny, Option<Sql>);

#[derive(Deserialize)]
enum Sql {
    #[serde(rename = "s")]
    Statements(Vec<(String, Vec<Value>, IgnoredAny)>),
    #[serde(rename = "m")]
    Migrations(Vec<(String, IgnoredAny, Option<String>)>),
}

/// Returns a statement without the random comment with which raft-actor-sqlite makes it bypass the cache. That comment
/// begins the statement, and has 16 hexadecimal digits.
#[must_use]
pub fn without_cache_comment(sql: &str) -> &str {
    let parts = sql
        .strip_prefix("/*")
        .and_then(|rest| rest.split_once("*/"));
    match parts {
        Some((digits, rest))
            if digits.len() == 16 && digits.bytes().all(|it| it.is_ascii_hexdigit()) =>
        {
            rest
        }
        _ => sql,
    }
}

/// Returns the SQL in a command as text for people: the statements with their parameters, or the new migrations.
#[must_use]
pub fn describe(command: &[u8]) -> Option<String> {
    let literal = |value: &Value| match value {
        Value::Null => "null".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => format!("{number:?}"),
        Value::Text(text) => format!("\"{}\"", crate::printable(text).replace('"', "\\\"")),
        Value::Blob(bytes) => format!("x'{}'", hex::encode(bytes)),
    };

    let (prefix, _) = prefix::split(command)?;
    let Prefix(_stamp, Some(sql)) = rmp_serde::from_slice(prefix).ok()? else {
        return None;
    };
    let without_parts = match &sql {
        Sql::Statements(_) => "an empty transaction",
        Sql::Migrations(_) => "a check for new migrations",
    };

    let mut parts = Vec::new();
    match sql {
        Sql::Statements(statements) => {
            for (sql, values, _) in statements {
                let sql = without_cache_comment(&sql);
                if values.is_empty() {
                    parts.push(sql.to_owned());
                } else {
                    let literals: Vec<_> = values.iter().map(literal).collect();
                    parts.push(format!("{sql} [{}]", literals.join(",")));
                }
            }
        }
        Sql::Migrations(list) => {
            for (name, _, sql) in list {
                if let Some(sql) = sql {
                    parts.push(format!("migration {name:?}: {sql}"));
                }
            }
        }
    }

    Some(if parts.is_empty() {
        without_parts.to_owned()
    } else {
        parts.join("; ")
    })
}

/// Returns `command` with zeros instead of the secret from which SQL's `random()` is computed. If a prefix does not
/// begin with a stamp of the known form, the secret could be anywhere in it, so all of it becomes zeros.
#[must_use]
pub fn without_secret(command: Bytes) -> Bytes {
    let Some((prefix, _)) = prefix::split(&command) else {
        return command;
    };

    let stamp = match prefix {
        // An array of 1 to 15 elements.
        [0x91..=0x9f, fields @ ..] => rmp_serde::from_slice::<(u64, Option<&[u8]>)>(fields).ok(),
        _ => None,
    };
    let hidden = match stamp {
        Some((_, Some(secret))) => secret,
        Some((_, None)) => return command,
        None => prefix,
    };

    let start = hidden.as_ptr().addr() - command.as_ptr().addr();
    let mut bytes = command.to_vec();
    bytes[start..start + hidden.len()].fill(0);
    bytes.into()
}
