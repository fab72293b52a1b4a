//! Tells apart the reasons why the log or a snapshot cannot be read or written.

use std::error::Error;
use std::io::{self, ErrorKind};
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

/// Whether `error` or one of its sources says that a disk is full, or that a quota is used up. The function compares texts,
/// because the errors of RocksDB and of state machines arrive only as texts.
#[cfg_attr(
    not(feature = "cli"),
    allow(unreachable_pub, reason = "only `service` exports it")
)]
#[must_use]
pub fn is_out_of_space(error: &(dyn Error + 'static)) -> bool {
    let phrases = [
        "no space left",
        "quota exceeded",
        // Windows
        "not enough space on the disk",
        // SQLite
        "database or disk is full",
    ];

    std::iter::successors(Some(error), |&cause| cause.source()).any(|cause| {
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        let text = cause.to_string().to_lowercase();
        matches!(
            kind,
            Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        ) || phrases.iter().any(|phrase| text.contains(phrase))
    })
}
