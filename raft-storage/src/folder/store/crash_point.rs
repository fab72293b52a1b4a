//! Points at which a test can simulate a power failure: the rest of the call is not carried out.
//!
//! Outside of this crate's tests, crash points have no effect.

use crate::StorageError;

/// A point at which a test can interrupt an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// The data folder was created and locked, and is empty.
    FolderCreated,
    /// The mark file was created. There is no database.
    MarkFileCreated,
    /// The database was created. It does not contain an identity yet.
    DatabaseCreated,
    /// The folder's identity was written to the database. The mark file has not recorded that write yet.
    IdentityWritten,
    /// The database has recorded its owner. The mark file does not have an owner yet.
    OwnerWritten,
    /// The log position in the mark file was lowered in preparation for a truncation. The log is not truncated yet.
    MarkPositionLowered,
    /// The batch was written to the database. The mark file has not recorded that write yet.
    BatchWritten,
    /// A conversion to the other kind of store has created the new folder, which is still disabled.
    ConvertedCopyCreated,
    /// A conversion to the other kind of store has disabled the original folder. The new folder is still disabled, too.
    OriginalDisabled,
}

#[cfg(test)]
thread_local! {
    static STOP_AT: std::cell::Cell<Option<CrashPoint>> = const { std::cell::Cell::new(None) };
}

/// Makes the next store operation on this thread simulate a crash when it reaches `point`.
#[cfg(test)]
pub(crate) fn request_crash_at(point: CrashPoint) {
    STOP_AT.set(Some(point));
}

/// Returns an error if a test has requested a crash at this point.
pub(crate) fn crash_if_requested(point: CrashPoint) -> Result<(), StorageError> {
    #[cfg(test)]
    if STOP_AT.get() == Some(point) {
        STOP_AT.set(None);
        return Err(StorageError::Injected);
    }
    let _ = point;
    Ok(())
}
