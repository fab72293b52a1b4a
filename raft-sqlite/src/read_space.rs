//! Keeps the temporary files of reads from filling the disk, which would stop the node at its next write.
//!
//! Invariant: only a thread inside [`limit`] is affected, and never a command, a snapshot or a comparison.

use std::cell::Cell;
use std::mem::DropGuard;
use std::path::Path;

/// The free space that reads leave for the log and the WAL.
const RESERVE_BYTES: u64 = 64 << 20;
/// A read measures the free space again when it has written this many bytes.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;

pub(crate) const TOO_LITTLE_SPACE: &str = "the query's temporary files would leave less than 64 MiB free on the node's \
    disk: check its joins, or add a LIMIT or an index for its order";

thread_local! {
    /// While this thread runs a read, how many bytes it may write before the next measurement.
    static ALLOWED_BYTES: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Applies the limit while `read` runs.
pub(crate) fn limit<T>(read: impl FnOnce() -> T) -> T {
    let before = ALLOWED_BYTES.replace(Some(0));
    let _restore = DropGuard::new(before, |before| ALLOWED_BYTES.set(before));

    read()
}

pub(crate) fn is_limited() -> bool {
    ALLOWED_BYTES.get().is_some()
}

/// Whether this thread may write `bytes` more bytes to a temporary file in `folder`.
pub(crate) fn may_write(folder: &Path, bytes: u64) -> bool {
    let Some(allowed) = ALLOWED_BYTES.get() else {
        return true;
    };

    if bytes > allowed
        && raft_actor::free_bytes(folder)
            .is_some_and(|free| free < RESERVE_BYTES + CHECK_INTERVAL_BYTES)
    {
        return false;
    }

    let remaining = allowed.checked_sub(bytes).unwrap_or(CHECK_INTERVAL_BYTES);
    ALLOWED_BYTES.set(Some(remaining));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_ends_with_the_read() {
        assert!(limit(is_limited));
        assert!(!is_limited());
    }
}
