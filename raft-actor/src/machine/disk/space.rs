//! The free disk space that a snapshot needs.

use raft_storage::FolderSpace;

const MIB: u64 = 1 << 20;

/// The limit on the space that must stay free for the log. Below this limit, that space is a quarter of the bytes that
/// a snapshot writes.
const MAX_LOG_SPACE_BYTES: u64 = 256 * MIB;

/// A state machine's [`snapshot_space`](crate::DiskStateMachine::snapshot_space).
pub(crate) type SnapshotSpaceFn = fn(u64) -> u64;

/// The free space that a snapshot needs, and the space that is free or that the file `reserve` can give up.
#[derive(Clone, Copy, Debug, Default, thiserror::Error)]
#[error("{}", describe(*.needed_bytes, *.free_bytes))]
pub(crate) struct Space {
    pub(crate) needed_bytes: u64,
    pub(crate) free_bytes: u64,
}

/// Describes how much space a snapshot needs, and what the operator can do. The text completes a sentence whose subject
/// is the snapshot.
pub(crate) fn describe(needed_bytes: u64, free_bytes: u64) -> String {
    let needed = needed_bytes.div_ceil(MIB);
    let free = free_bytes / MIB;
    format!(
        "needs {needed} MiB of free disk space, and {free} MiB are free: free some space, or enlarge the disk"
    )
}

impl Space {
    /// Adds the space for the log to the `bytes` that a snapshot writes.
    pub(crate) fn new(bytes: u64, folder: &FolderSpace) -> Self {
        Self {
            needed_bytes: bytes.saturating_add(MAX_LOG_SPACE_BYTES.min(bytes / 4)),
            free_bytes: folder.free_bytes + folder.reserve_bytes,
        }
    }

    /// Returns the space for a second copy of the database. The reserve does not count, because a conversion can wait.
    pub(crate) fn for_conversion(folder: &FolderSpace) -> Self {
        Self {
            free_bytes: folder.free_bytes,
            ..Self::new(folder.database_bytes, folder)
        }
    }

    pub(crate) fn missing_bytes(self) -> Option<u64> {
        (self.free_bytes < self.needed_bytes).then(|| self.needed_bytes - self.free_bytes)
    }
}
