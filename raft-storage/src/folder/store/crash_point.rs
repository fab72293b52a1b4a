//! Points at which a test can simulate a power failure: the rest of the call is not carried out.
//!
//! Outside of this crate's tests, crash points have no effect.

use crate::StorageError;

/// A point at which a test can interrupt an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// The data folder was created and locked, and is empty.
    FolderMade,
    /// The mark file was created. There is no database.
    MarkMade,
    /// The database was created. It does not contain an identity yet.
    DatabaseMade,
    /// The database contains its identity. The mark file has not recorded this yet.
    IdentityWritten,
    /// The database has recorded its owner. The mark file does not have an owner yet.
    NodeWritten,
    /// The mark file claims fewer entries. The log is not truncated yet.
    MarkLowered,
    /// The batch is in the database. The mark file has not recorded this yet.
    BatchWritten,
    /// A conversion has created the disabled copy.
    CopyMade,
    /// A conversion has disabled the original. The copy is still disabled, too.
    OriginalDisabled,
}

#[cfg(test)]
thread_local! {
    static STOP_AT: std::cell::Cell<Option<CrashPoint>> = const { std::cell::Cell::new(None) };
}

/// Makes the next call on this thread stop at `point`.
#[cfg(test)]
pub(crate) fn stop_at(point: CrashPoint) {
    STOP_AT.set(Some(point));
}

/// Returns an error if a test has requested a crash at this point.
pub(crate) fn reached(point: CrashPoint) -> Result<(), StorageError> {
    #[cfg(test)]
    if STOP_AT.get() == Some(point) {
        STOP_AT.set(None);
        return Err(StorageError::Injected);
    }
    let _ = point;
    Ok(())
}
