//! The crate's error, and the texts of refusals.
//!
//! Invariant: the `reason` of a refusal contains no text from SQLite. Nodes compare the reason, and SQLite's texts
//! change between versions. Each node keeps SQLite's text as the `detail`.

use std::path::{Path, PathBuf};

use raft_actor::errors::CodecError;
use raft_actor::{ProposeError, ReadError, StartError};
use rusqlite::ffi;

/// The start of a reason that names SQLite's extended result code.
const CODE_PREFIX: &str = "SQLite error ";

/// Why a call has failed, or why an [`Application`](crate::Application) refuses a command.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Every node has refused the command, and the database is unchanged.
    #[error("refused: {}", detail.as_ref().unwrap_or(reason))]
    #[non_exhaustive]
    Refused {
        /// The text that is the same on every node: the text given to [`Error::refuse`], or the kind of SQLite's error.
        reason: String,
        /// This node's own explanation, such as the name of the constraint that has failed.
        detail: Option<String>,
    },
    /// An error of SQLite on this node alone: in a read, or in the conversion of a parameter or a result.
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    /// The command was not committed, or its outcome is unknown; see [`Error::is_certainly_not_applied`].
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// A command cannot be encoded, or its response cannot be decoded.
    #[error(transparent)]
    Codec(CodecError),
    /// This node cannot answer a read now.
    #[error(transparent)]
    Read(ReadError),
    /// The node cannot start.
    #[error("{0}")]
    Start(#[source] Box<StartError>),
    /// A file or a folder cannot be used: a migration, a backup or an existing database.
    #[error("{}: {reason}", path.display())]
    #[non_exhaustive]
    File {
        /// The file or the folder.
        path: PathBuf,
        /// What is wrong with the file or the folder.
        reason: String,
    },
}

impl Error {
    /// Creates the error with which an [`Application`](crate::Application) refuses a command. The text must be the same
    /// on every node. The caller receives its first 1,024 bytes as the `reason`.
    #[must_use]
    pub fn refuse(reason: impl Into<String>) -> Self {
        Self::Refused {
            reason: reason.into(),
            detail: None,
        }
    }

    /// Creates the error with which an older program refuses a command that it cannot decode. Return it for a command
    /// that must wait for a new [version](crate::Context::version).
    #[must_use]
    pub fn unknown_command() -> Self {
        Self::refuse(raft_actor::ApplyError::unknown_command().reason())
    }

    /// Returns SQLite's extended result code, such as `rusqlite::ffi::SQLITE_CONSTRAINT_UNIQUE`, if SQLite has caused
    /// this error.
    #[must_use]
    pub fn sqlite_code(&self) -> Option<i32> {
        match self {
            Self::Refused { reason, .. } => {
                let (code, _) = reason.strip_prefix(CODE_PREFIX)?.split_once(':')?;
                code.parse().ok()
            }
            Self::Sqlite(error) => sqlite_code(error),
            _ => None,
        }
    }

    /// Whether a transaction was refused because of [`Statement::expect_changes`](crate::Statement::expect_changes). Read
    /// the rows again, and decide again.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        let Self::Refused { reason, .. } = self else {
            return false;
        };

        // Released nodes compare the reason, so it cannot carry a code.
        let words: Vec<_> = reason.split(' ').collect();
        matches!(
            words[..],
            ["statement", _, "changed", _, "rows", "instead", "of", _]
        )
    }

    pub(crate) fn conflict(statement: usize, changes: u64, expected: u64) -> Self {
        Self::refuse(format!(
            "statement {statement} changed {changes} rows instead of {expected}"
        ))
    }

    /// Says what to do instead if a read has tried to write, or needs too much disk space. Also names a wrong
    /// checksum.
    pub(crate) fn in_read(self) -> Self {
        let text = match self.sqlite_code() {
            Some(ffi::SQLITE_READONLY) => {
                "attempt to write a readonly database: use `execute` or `transaction`, and `returned_rows` for the rows of RETURNING"
            }
            Some(ffi::SQLITE_FULL) => crate::read_space::TOO_LITTLE_SPACE,
            Some(ffi::SQLITE_IOERR_DATA) => crate::damage::WRONG_CHECKSUM,
            _ => return self,
        };

        match self {
            Self::Sqlite(rusqlite::Error::SqliteFailure(error, _)) => {
                rusqlite::Error::SqliteFailure(error, Some(text.to_owned())).into()
            }
            other => other,
        }
    }

    /// Whether the write that has returned this error is certainly without effect. If this returns `false`, the write
    /// may have taken effect once, so do not repeat it unless it is idempotent. That includes an error in converting a
    /// row, which can come from the result of a write.
    #[must_use]
    pub fn is_certainly_not_applied(&self) -> bool {
        use rusqlite::Error::*;
        match self {
            Self::Propose(error) => error.is_certainly_not_applied(),
            Self::Codec(CodecError::Decode(_)) => false,
            Self::Sqlite(
                QueryReturnedNoRows
                | InvalidColumnIndex(_)
                | InvalidColumnName(_)
                | InvalidColumnType(..)
                | IntegralValueOutOfRange(..)
                | FromSqlConversionFailure(..),
            ) => false,
            _ => true,
        }
    }

    pub(crate) fn no_random_numbers(error: getrandom::Error) -> Self {
        Self::Codec(CodecError::Encode(format!("no random numbers: {error}")))
    }

    pub(crate) fn file(path: &Path, reason: impl ToString) -> Self {
        Self::File {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }

    /// Returns the refusal for an extended result code of SQLite.
    pub(crate) fn from_code(code: i32) -> Self {
        let kind = match (code, code & 0xff) {
            (ffi::SQLITE_CONSTRAINT_CHECK, _) => "a CHECK constraint failed",
            (ffi::SQLITE_CONSTRAINT_FOREIGNKEY, _) => "a FOREIGN KEY constraint failed",
            (ffi::SQLITE_CONSTRAINT_NOTNULL, _) => "a NOT NULL constraint failed",
            (ffi::SQLITE_CONSTRAINT_PRIMARYKEY, _) => "a PRIMARY KEY constraint failed",
            (ffi::SQLITE_CONSTRAINT_UNIQUE, _) => "a UNIQUE constraint failed",
            (ffi::SQLITE_CONSTRAINT_TRIGGER, _) => "a trigger raised an error",
            (_, ffi::SQLITE_CONSTRAINT) => "a constraint failed",
            (_, ffi::SQLITE_AUTH) => "the statement is not allowed in a replicated database",
            (_, ffi::SQLITE_TOOBIG | ffi::SQLITE_NOMEM) => "a value or a row is larger than 16 MiB",
            (_, ffi::SQLITE_FULL) => {
                "a counter such as AUTOINCREMENT has reached its highest value"
            }
            (_, ffi::SQLITE_CORRUPT) => "a virtual table does not match its content",
            _ => "the statement failed",
        };
        Self::refuse(format!("{CODE_PREFIX}{code}: {kind}"))
    }

    pub(crate) fn with_detail(self, text: impl Into<String>) -> Self {
        match self {
            Self::Refused { reason, .. } => Self::Refused {
                reason,
                detail: Some(text.into()),
            },
            other => other,
        }
    }

    /// Converts an error from inside a command into [`Error::Refused`].
    pub(crate) fn into_refusal(self) -> Self {
        let text = self.to_string();
        match (self.sqlite_code(), self) {
            (_, refusal @ Self::Refused { .. }) => refusal,
            (Some(code @ (ffi::SQLITE_FULL | ffi::SQLITE_NOMEM)), _) => {
                // SQLite's texts speak of a full disk or memory, which is not the cause.
                Self::from_code(code)
            }
            (Some(code), _) => Self::from_code(code).with_detail(add_advice(text)),
            (None, Self::Sqlite(rusqlite::Error::QueryReturnedNoRows)) => {
                Self::refuse("a query returned no rows")
            }
            (None, _) => Self::refuse("a statement, a parameter or a result is not valid")
                .with_detail(add_advice(text)),
        }
    }

    /// Prefixes the detail of a refusal with `place`, which says where in the command the error has happened.
    pub(crate) fn at(self, place: &str) -> Self {
        // The guard decides whether these errors are faults of this node.
        if self.sqlite_code().is_some_and(crate::guard::is_fault) {
            return self;
        }

        match self.into_refusal() {
            Self::Refused { reason, detail } => {
                let detail = Some(format!("{place}: {}", detail.as_ref().unwrap_or(&reason)));
                Self::Refused { reason, detail }
            }
            other => other,
        }
    }
}

/// Returns the extended result code of an error of SQLite.
pub(crate) fn sqlite_code(error: &rusqlite::Error) -> Option<i32> {
    match error {
        rusqlite::Error::SqliteFailure(error, _) | rusqlite::Error::SqlInputError { error, .. } => {
            Some(error.extended_code.into())
        }
        _ => None,
    }
}

/// Like [`sqlite_code`], for an error of any type.
pub(crate) fn sqlite_code_of(error: &raft_actor::Fatal) -> Option<i32> {
    match error.downcast_ref::<rusqlite::Error>() {
        Some(error) => sqlite_code(error),
        None => error.downcast_ref().and_then(Error::sqlite_code),
    }
}

/// Says what to write instead, for common mistakes that SQLite or rusqlite report by themselves.
fn add_advice(text: String) -> String {
    let advice = [
        (
            "local time unavailable",
            "nodes can be in different time zones. Store UTC, and use 'localtime' in reads",
        ),
        (
            "cannot VACUUM",
            "each node has its own file. Shrink it with `Options::shrink_at_start`",
        ),
        (
            "Multiple statements",
            "pass them separately to `transaction`, or use a migration",
        ),
        (
            "string or blob too big",
            "a value or a row can have at most 16 MiB",
        ),
    ];

    for (known, advice) in advice {
        if text.contains(known) {
            return format!("{text}: {advice}");
        }
    }

    if let Some((_, rest)) = text.split_once("no such function: ")
        && let Some(function) = rest.split(' ').next()
        && let Some(advice) = crate::math::advice(function)
    {
        return format!("{text}: {advice}");
    }

    text
}
