//! The errors with which a database reports damage.
//!
//! Invariant: the node recognises damage by the type [`Damage`] among the sources of an error, and never by a text.

use std::error::Error;
use std::fmt::Display;
use std::io;

/// What is damaged in a database, from the mildest to the worst case.
///
/// A database may report `Index` and `Page` only if both its snapshot and its fingerprint would find that damage. Its
/// snapshot must write either the whole state or nothing before it reports one of these two cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Damage {
    /// An index does not match its table. All nodes can have this damage alike.
    #[error("an index is damaged")]
    Index,
    /// A part of the database is malformed.
    #[error("a page is damaged")]
    Page,
    /// Any other damage, such as a wrong checksum or a lost file.
    #[error("a file is damaged or lost")]
    File,
}

/// An `io::Error` leaves its own payload out of its sources, so the [`Damage`] is the source of that payload.
#[derive(Debug, thiserror::Error)]
#[error("the database is damaged or has lost files: {cause}")]
struct DamageError {
    cause: String,
    source: Damage,
}

impl Damage {
    /// Returns the error that reports this damage.
    pub fn error(self, cause: impl Display) -> io::Error {
        let error = DamageError {
            cause: cause.to_string(),
            source: self,
        };
        io::Error::new(io::ErrorKind::InvalidData, error)
    }

    /// Returns the damage that `error` or one of its sources reports.
    #[must_use]
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        std::iter::successors(Some(error), |&error| error.source())
            .find_map(|error| error.downcast_ref().copied())
    }
}

/// Returns the error with which any method of a [`DiskStateMachine`](crate::DiskStateMachine) reports that the database
/// is damaged. The node shows [`HealthWarning::Damaged`](crate::monitoring::HealthWarning::Damaged) until it has restored a full
/// snapshot, or has taken one without damage.
///
/// The node recognises this error by its type. If you wrap it, keep it as the [source](Error::source) of your error.
pub fn damaged_database(cause: impl Display) -> io::Error {
    Damage::File.error(cause)
}

/// Why a snapshot or a fingerprint has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StateError {
    /// The text for the log and for the caller.
    pub message: String,
    /// Set if the cause is damage in the database.
    pub damage: Option<Damage>,
}

impl From<String> for StateError {
    fn from(message: String) -> Self {
        Self {
            message,
            damage: None,
        }
    }
}

impl From<io::Error> for StateError {
    fn from(error: io::Error) -> Self {
        Self {
            message: error.to_string(),
            damage: Damage::of(&error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Fatal;

    #[test]
    fn damage_is_recognised_by_its_type_however_it_is_wrapped() {
        let damage = || damaged_database("a wrong checksum");
        let wrapped: [Fatal; 4] = [
            damage().into(),
            io::Error::other(Fatal::from(damage())).into(),
            anyhow::Error::from(damage()).into(),
            anyhow::Error::from(damage()).context("in a table").into(),
        ];

        for error in wrapped {
            assert_eq!(Damage::of(&*error), Some(Damage::File), "{error}");
        }
        assert_eq!(Damage::of(&io::Error::other(damage().to_string())), None);
    }
}
