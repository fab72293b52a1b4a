//! The error types of this crate.
//!
//! An [`OpenError`] occurs when a node starts. It names the folder or file and the problem, and says what to do unless
//! that is obvious. A [`StorageError`] occurs in a running node. After a failed write, every later call returns the
//! same error. Both types are cheap to clone, because actors send them to each other.

mod damage;
mod invalid_write;
mod open;

use std::{io, path::PathBuf, sync::Arc};

use raft_core::{LogId, LogIndex};

pub use damage::{Damage, StoredItem};
pub use invalid_write::InvalidWrite;
pub use open::{DurableState, OpenError};

/// The advice for a folder that has lost data. The folder may have the only copy of an entry, and its node may be the
/// only voter.
const REJOIN_ADVICE: &str = "keep this folder, and use `raftctl repair DIR TO --from OTHER...`. If it was copied or moved, \
     copy it again completely. Only if `raftctl status` shows a healthy majority without this node, it can instead `join` again from the same address \
     with an empty folder. The last resort is a backup";

/// An underlying error from another library. It is reference-counted, so that our errors can be cloned.
pub type Cause = Arc<dyn std::error::Error + Send + Sync>;

/// Why a log store failed.
///
/// After a failed write, the store accepts no further writes and returns the same error again.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The operating system returned an error.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// What the store tried to do, as a verb: for example, "sync".
        action: &'static str,
        /// The file or folder on which the operation failed.
        path: PathBuf,
        /// The error of the operating system.
        cause: Arc<io::Error>,
    },
    /// The database returned an error.
    #[error("the log store {} cannot {action}: {cause}", path.display())]
    Database {
        /// What the store tried to do, as a verb.
        action: &'static str,
        /// The folder of the database.
        path: PathBuf,
        /// The error of the database.
        cause: Cause,
    },
    /// A stored value is damaged or missing. The text has no advice, because a running node may repair the damage.
    #[error("{}: {item} {damage}", path.display())]
    Damaged {
        /// The damaged file, or the folder of the damaged database.
        path: PathBuf,
        /// Which stored value is damaged or missing.
        item: StoredItem,
        /// What is wrong with the value.
        damage: Damage,
    },
    /// The data folder, or a file in it, was deleted, moved or replaced while the store was open.
    #[error("{} was deleted or replaced while the node was running, so it can no longer store anything: move the folder back \
             if it was only moved. Otherwise, if `raftctl status` shows a healthy majority without this node, `join` again \
             from the same address with an empty folder. If not, use `raftctl recover` on the other nodes, or a backup", path.display())]
    #[non_exhaustive]
    Deleted {
        /// The first file that was found to be missing or different.
        path: PathBuf,
    },
    /// The first requested entry was removed from the start of the log.
    #[error("entries before {first} have been compacted")]
    Compacted {
        /// The index of the first entry that is still in the log.
        first: LogIndex,
    },
    /// The first requested entry is not in the log yet.
    #[error("entry {index} is not in the log, which ends at {last}")]
    Missing {
        /// The index of the requested entry.
        index: LogIndex,
        /// The index of the last entry in the log, or 0 if the log is empty.
        last: LogIndex,
    },
    /// The requested range contains no entry, because its end is before its start.
    #[error("the range from entry {from} through entry {through} is empty")]
    EmptyRange {
        /// The first requested index.
        from: LogIndex,
        /// The last requested index.
        through: LogIndex,
    },
    /// There is no snapshot that ends at the requested entry. Only the latest snapshot is kept.
    #[error("there is no snapshot that ends at entry {last}")]
    NoSnapshot {
        /// The last entry that the requested snapshot would cover.
        last: LogId,
    },
    /// The operating system returned no random number for the id of a snapshot.
    #[error("the operating system returned no random number: {0}")]
    NoRandomness(getrandom::Error),
    /// The store refused a write, because it contradicts what is stored. This is a bug in the caller.
    #[error("refused to write: {0}")]
    Refused(InvalidWrite),
    /// The store has already been closed.
    #[error("the store is closed")]
    Closed,
    /// The code that writes to the store panicked. The string is the panic message. Nothing was written after the
    /// panic.
    #[error("the store stopped after a panic: {0}")]
    Panicked(String),
    /// The actor that writes to the store stopped without closing it, for example because the actor system stopped.
    #[error("the storage actor ended before it was closed")]
    Ended,
    /// A test has [crashed](crate::MemoryDisk::crash) the [`MemoryDisk`](crate::MemoryDisk) while the store was open.
    #[error("the memory disk has crashed")]
    Crashed,
    /// A test has requested this failure with [`MemoryDisk::fail_write`](crate::MemoryDisk::fail_write).
    #[error("a failure that a test has injected")]
    Injected,
}

impl StorageError {
    /// Returns whether the database reports damaged data, as opposed to a lack of resources.
    pub(crate) fn is_corruption(&self) -> bool {
        #[cfg(feature = "rocksdb")]
        if let Self::Database { cause, .. } = self
            && let Some(error) = cause.downcast_ref::<rocksdb::Error>()
        {
            use rocksdb::ErrorKind::{Corruption, InvalidArgument, NotFound};
            return matches!(error.kind(), Corruption | InvalidArgument | NotFound)
                || error.as_ref().contains("No such file");
        }
        false
    }

    /// Returns a function for `map_err` that makes an [`Io`](Self::Io) error with this action and path.
    pub fn io(
        action: &'static str,
        path: impl AsRef<std::path::Path>,
    ) -> impl FnOnce(io::Error) -> Self {
        move |cause| Self::Io {
            action,
            path: path.as_ref().to_owned(),
            cause: Arc::new(cause),
        }
    }
}
