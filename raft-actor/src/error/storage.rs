//! Tells apart the reasons why the log or a snapshot cannot be read.

use std::time::Duration;

use raft_storage::StorageError;

/// The pause before an unreadable entry is read again.
pub(crate) const READ_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Whether a read has failed because of the disk or the system, and not because of what was requested.
pub(crate) fn is_unreadable(error: &StorageError) -> bool {
    use StorageError::{Damaged, Database, Io};
    matches!(error, Damaged { .. } | Io { .. } | Database { .. })
}

/// Like [`is_unreadable`], but excludes a temporary lack of memory or file descriptors. The function compares texts,
/// because RocksDB's errors have only a text.
pub(crate) fn is_damage(error: &StorageError) -> bool {
    let shortages = [
        "Too many open files",
        "No file descriptors",
        "Cannot allocate memory",
    ];
    is_unreadable(error)
        && !shortages
            .iter()
            .any(|text| error.to_string().contains(text))
}
