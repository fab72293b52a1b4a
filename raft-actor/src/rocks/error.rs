//! The error of a read in a transaction.

use std::io;

use crate::ApplyError;
use crate::machine::RefusalOrFatal;

/// RocksDB has failed to read a key of a [`Transaction`](super::Transaction). The node then stops or reports damage, and
/// never refuses the command. `?` converts this error into an [`ApplyError`] or an [`io::Error`].
///
/// Needs the feature `rocksdb`.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
#[non_exhaustive]
pub struct Error(pub(super) io::Error);

impl From<Error> for io::Error {
    fn from(Error(error): Error) -> Self {
        error
    }
}

impl RefusalOrFatal for Error {
    fn into_apply_error(self) -> ApplyError {
        ApplyError::of_database(self.into())
    }
}
