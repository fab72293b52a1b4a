//! Why a node cannot start with a data folder.

use std::{
    fmt,
    io::{self, ErrorKind},
    path::PathBuf,
};

use raft_core::{HardState, Incarnation, LogId, NodeId, Term};

use super::{REJOIN_ADVICE, StorageError};
use crate::platform;

/// Why a data folder or a [`MemoryDisk`](crate::MemoryDisk) cannot be opened. The text says what to do.
///
/// A data folder contains a database and a small mark file. The mark file records how much the database must contain,
/// so that the node notices if the disk has lost data. See `DURABILITY.md`.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another node is using the folder, in this or another process.
    #[error("data folder {} is in use by another process, or by another node in this process: stop that node, or use another \
             folder", dir.display())]
    Locked {
        /// The path that was given as the data folder.
        dir: PathBuf,
    },
    /// The path of the data folder is empty.
    #[error("the path of the data folder is empty: use the path of a folder, for example data/1")]
    EmptyPath,
    /// The folder belongs to another node.
    #[error("data folder {} belongs to node {belongs_to}, not to node {asked}: use the folder of node {asked}, or start node \
             {belongs_to}. A node that has joined a cluster is started with its own address, without an id and a list of \
             peers", dir.display())]
    WrongNode {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The node to which the folder belongs.
        belongs_to: NodeId,
        /// The node that tried to open the folder.
        asked: NodeId,
    },
    /// The folder is not a data folder, and contains other files.
    #[error("{} is neither empty nor a data folder: it contains \"{found}\". Use another folder", dir.display())]
    NotEmpty {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The name of one of the unrelated files in the folder.
        found: String,
    },
    /// The disk has lost synced data: the database contains less than the mark file, which records the last durable
    /// state, requires.
    #[error(
        "data folder {} has lost synced data: its mark file records {marked}, but its log store contains only {found}. With \
         this folder, the node could vote twice or lose acknowledged entries: {REJOIN_ADVICE}", dir.display()
    )]
    LogLost {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The state that the database must contain, according to the mark file (the separate record of what was
        /// synced).
        marked: Box<DurableState>,
        /// What the database contains. `found.position` is the entry at the same index as `marked.position`. If there
        /// is none, `found.position` is the last entry in the database.
        found: Box<DurableState>,
    },
    /// The database and the mark file (the separate record of what was synced) contain votes for different nodes in the
    /// same term.
    #[error("data folder {} contradicts itself: in term {term}, its mark file records a vote for node {marked}, but its \
             log store a vote for node {found}; {REJOIN_ADVICE}",
            dir.display())]
    VotesConflict {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The term in which the votes conflict.
        term: Term,
        /// The node that was voted for according to the mark file.
        marked: NodeId,
        /// The node that was voted for according to the database.
        found: NodeId,
    },
    /// The folder has a database, but lacks the mark file that records how much the database must contain. So the node
    /// cannot check whether the database is complete.
    #[error("{} is missing: without this file, the node cannot check whether its log store is complete; {REJOIN_ADVICE}", mark.display())]
    MarkMissing {
        /// The path of the missing file.
        mark: PathBuf,
    },
    /// Both copies of the data in the mark file, which records how much the database must contain, are damaged. A power
    /// failure alone damages at most one copy.
    #[error("{} is damaged in both halves, which a power loss alone cannot cause; {REJOIN_ADVICE}", mark.display())]
    MarkDamaged {
        /// The path of the damaged mark file.
        mark: PathBuf,
    },
    /// The database is missing, although the mark file (the separate record of what was synced) shows that the database
    /// has been used.
    #[error("data folder {} has lost its log store: its mark file records {marked}; {REJOIN_ADVICE}", dir.display())]
    DatabaseMissing {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The state that the database must contain, according to the mark file (the separate record of what was
        /// synced).
        marked: DurableState,
    },
    /// The database and the mark file (the separate record of what was synced) come from different data folders.
    #[error("data folder {} contains files of two data folders: its mark file has incarnation {marked}, its log store \
             {found}; {REJOIN_ADVICE}", dir.display())]
    Mixed {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The random id of the data folder, as stored in the mark file.
        marked: Incarnation,
        /// The random id of the data folder, as stored in the database.
        found: Incarnation,
    },
    /// A newer version of this library has written to the folder.
    #[error("{} has format version {found}, but this program supports only versions up to {known}: use the newer program", path.display())]
    NewerFormat {
        /// The file or folder with the newer format.
        path: PathBuf,
        /// The format version that was found in the file or folder.
        found: u8,
        /// The highest format version that this version of the library supports.
        known: u8,
    },
    /// The folder uses RocksDB, or was to be created with RocksDB, but the feature `rocksdb` is not enabled.
    #[error("data folder {} needs the store rocksdb, but this program was built without the feature `rocksdb`: build it \
             with this feature, or use the store segments. A `raftctl` with this feature can convert an existing folder", dir.display())]
    #[non_exhaustive]
    NoRocksDb {
        /// The path that was given as the data folder.
        dir: PathBuf,
    },
    /// The folder uses RocksDB, or was to be created with RocksDB, but a power loss could take what RocksDB has synced.
    ///
    /// This only happens on Apple systems, where RocksDB must be compiled with `-DHAVE_FULLFSYNC` in the environment
    /// variable `CXXFLAGS`. If you link a prebuilt RocksDB that has this flag, set the variable too. Without the flag,
    /// a folder can still be inspected, and converted to segments.
    #[error("data folder {} needs the store rocksdb, but this program's RocksDB does not flush the drive's cache, so \
             a power loss could lose acknowledged data: add the line CXXFLAGS = \"-DHAVE_FULLFSYNC\" below [env] in \
             .cargo/config.toml and build again, or use the store segments. `raftctl convert` converts an existing \
             folder", dir.display())]
    #[non_exhaustive]
    RocksDbCannotSync {
        /// The path that was given as the data folder.
        dir: PathBuf,
    },
    /// The folder is disabled, because it was [converted](crate::offline::convert) to the other kind of store, or is
    /// the result of a conversion that was interrupted.
    #[error("data folder {} was disabled by a conversion to another store: start the node with the new folder. If that one is \
             disabled too, the conversion was interrupted: run `raftctl convert` again with the same arguments. If it \
             is lost, `raftctl backup` and `raftctl recover` still accept this one", dir.display())]
    #[non_exhaustive]
    Converted {
        /// The path that was given as the data folder.
        dir: PathBuf,
    },
    /// The folder is disabled, because the [repair](crate::offline::repair) that wrote it was incomplete.
    #[error("data folder {} is an incomplete repair, and may lack acknowledged entries or votes. If `raftctl status` shows a \
             healthy majority without this node, `join` again with an empty folder. Otherwise, repeat the repair with more \
             sources, or use `raftctl recover`", dir.display())]
    #[non_exhaustive]
    IncompleteRepair {
        /// The path that was given as the data folder.
        dir: PathBuf,
    },
    /// The file of the latest snapshot is missing. Without it, the log is incomplete.
    #[error("{} is missing: the log starts after this snapshot and is incomplete without it; {REJOIN_ADVICE}", file.display())]
    SnapshotMissing {
        /// The path of the missing file.
        file: PathBuf,
    },
    /// A stored value is damaged. The folder was not changed, unless RocksDB found the damage when it rewrote a table file.
    #[error("data folder {} cannot be used: {cause}; {REJOIN_ADVICE}", dir.display())]
    Damaged {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The storage error that names the damaged value and the kind of damage.
        cause: StorageError,
    },
    /// The operating system or the disk returned an error. The data is probably undamaged.
    #[error("{cause}; {}", system_error_advice(cause))]
    Refused {
        /// The failed operation and its underlying error.
        cause: StorageError,
    },
    /// The process cannot open as many files as a node needs.
    #[error(
        "a node needs {needed} more open files, but this process can open only {free} more: raise its limit of {limit} \
         (`ulimit -n {higher}`, or LimitNOFILE={higher} in a systemd unit)",
        higher = limit.saturating_mul(2).max(1024)
    )]
    #[non_exhaustive]
    TooFewFiles {
        /// How many files the process can have open in total.
        limit: u64,
        /// How many more files the process can open.
        free: u64,
        /// How many more files the node needs.
        needed: u64,
    },
    /// The process cannot start as many threads as a node needs.
    #[error(
        "a node needs {needed} more threads, but this process can start only {free} more: raise the limit of its user \
         (`ulimit -u`), of its systemd unit (TasksMax=) or of its container (pids)"
    )]
    #[non_exhaustive]
    TooFewThreads {
        /// How many more threads the process can start.
        free: u64,
        /// How many more threads the node needs.
        needed: u64,
    },
    /// The operating system returned no random number for the id of a new data folder.
    #[error(
        "cannot create a data folder, because the operating system returned no random number: {0}"
    )]
    NoRandomness(getrandom::Error),
    /// Any other error from the log store.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Returns advice for an error that may have a cause outside the data folder.
fn system_error_advice(cause: &StorageError) -> &'static str {
    let (action, error) = match cause {
        StorageError::Io { action, cause, .. } => (*action, Some(&**cause)),
        _ => ("", None),
    };
    if action == "create"
        && let Some(advice) = error.and_then(path_advice)
    {
        return advice;
    }

    // The errors of RocksDB have only a text. The texts differ between systems, so prefer the kind.
    let text = cause.to_string();
    let is = |kind, words| error.is_some_and(|error| error.kind() == kind) || text.contains(words);
    if is(ErrorKind::StorageFull, "No space left") || is(ErrorKind::QuotaExceeded, "Disk quota") {
        "free space on this disk and start the node again: no data is lost"
    } else if is(ErrorKind::ReadOnlyFilesystem, "Read-only file system") {
        "mount this file system with write access and start the node again. If the system made it read-only after an \
         error, check the disk first"
    } else if is(ErrorKind::PermissionDenied, "Permission denied") {
        "give this user write access and start the node again: no data is lost"
    } else if text.contains("Too many open files") || text.contains("No file descriptors") {
        "let this process open more files (`ulimit -n`, or LimitNOFILE= in a systemd unit) and start the node again: \
         no data is lost"
    } else if action == "sync" && error.is_some_and(platform::is_unsupported) {
        "this file system cannot sync folders or files, so a power loss could delete the data: use another file system"
    } else {
        "check the disk, and that no other program uses the folder, then start the node again"
    }
}

/// Returns advice for a folder that cannot be created because its path is wrong.
fn path_advice(cause: &io::Error) -> Option<&'static str> {
    match cause.kind() {
        ErrorKind::NotADirectory => {
            Some("use another path for the data folder, or move this file away")
        }
        ErrorKind::NotFound => Some(
            "use another path for the data folder, create the missing folder, or mount its disk",
        ),
        ErrorKind::InvalidFilename => Some("use a shorter path for the data folder"),
        _ if cause.to_string().to_lowercase().contains("symbolic link") => {
            Some("use another path for the data folder, or correct this link")
        }
        _ => None,
    }
}

/// The durable state that a database contains or must contain: a log position, the term and the vote, and two counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DurableState {
    /// How often the data folder was opened by a node.
    pub starts: u64,
    /// The number of writes of data other than the log: the cluster id, the members and the cursors.
    pub records: u64,
    /// The latest term, and the node's vote in that term.
    pub hard_state: HardState,
    /// A log entry that the database contains or must contain.
    pub position: LogId,
}

impl fmt::Display for DurableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            starts,
            records,
            hard_state: HardState { term, voted_for },
            position: LogId { term: of, index },
        } = self;

        write!(f, "start {starts}, {records} records, term {term}, ")?;
        match voted_for {
            Some(node) => write!(f, "a vote for node {node}, ")?,
            None => f.write_str("no vote, ")?,
        }
        match index.0 {
            0 => f.write_str("no entry"),
            _ => write!(f, "entries up to {index} (of term {of})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operating_system_errors_include_advice() {
        let system = io::Error::from_raw_os_error;
        // Unix and Windows have different numbers for the same error.
        let code = |unix, windows| system(if cfg!(unix) { unix } else { windows });

        for (error, advice) in [
            (code(30, 19), "mount this file system with write access"),
            (code(13, 5), "give this user write access"),
            (code(28, 112), "free space on this disk"),
            #[cfg(unix)]
            (system(24), "let this process open more files"),
            (code(5, 1117), "check the disk, and that no other program"),
        ] {
            let cause = StorageError::io("open", "data/lock")(error);
            let text = OpenError::Refused { cause }.to_string();
            assert!(text.starts_with("cannot open data/lock: "), "{text}");
            assert!(text.contains(&format!("; {advice}")), "{text}");
        }
    }
}
