//! Why a node cannot start with a data folder.

use std::{
    fmt,
    io::{self, ErrorKind},
    path::PathBuf,
};

use raft_core::{HardState, Incarnation, LogId, NodeId, Term};

use super::{REJOIN_ADVICE, StorageError};

/// Why a data folder or a [`MemoryDisk`](crate::MemoryDisk) cannot be opened. The text says what to do.
///
/// A data folder contains a database and a small mark file. The mark file records how much the database must contain,
/// so that the node notices if the disk has lost data. See `docs/durability.md`.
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
        /// The name of one of these files.
        found: String,
    },
    /// The disk has lost synced data: the database contains less than the mark file says.
    #[error(
        "data folder {} has lost synced data: its mark file records {marked}, but its database contains only {found}. With \
         this folder, the node could vote twice or lose acknowledged entries: {REJOIN_ADVICE}", dir.display()
    )]
    LogLost {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// What the database must contain, according to the mark file.
        marked: Box<DurableState>,
        /// What the database contains. `found.position` is the entry at the same index as `marked.position`. If there
        /// is none, it is the last entry in the database.
        found: Box<DurableState>,
    },
    /// The mark file and the database contain votes for different nodes in the same term.
    #[error("data folder {} contradicts itself: in term {term}, its mark file records a vote for node {marked}, but its \
             database a vote for node {found}; {REJOIN_ADVICE}",
            dir.display())]
    VotesConflict {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The term in which the votes conflict.
        term: Term,
        /// The vote in the mark file.
        marked: NodeId,
        /// The vote in the database.
        found: NodeId,
    },
    /// There is a database but no mark file, so the node cannot check whether the database is complete.
    #[error("{} is missing: without this file, the node cannot check whether its database is complete; {REJOIN_ADVICE}", mark.display())]
    MarkMissing {
        /// The path of the missing file.
        mark: PathBuf,
    },
    /// The mark file holds two copies of its record, and both are damaged. A power failure alone damages at most one.
    #[error("{} is damaged in both halves, which a power loss alone cannot cause; {REJOIN_ADVICE}", mark.display())]
    MarkDamaged {
        /// The path of the file.
        mark: PathBuf,
    },
    /// The database is missing, although the mark file shows that it has been used.
    #[error("data folder {} has lost its database: its mark file records {marked}; {REJOIN_ADVICE}", dir.display())]
    DatabaseMissing {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// What the database must contain, according to the mark file.
        marked: DurableState,
    },
    /// The mark file and the database come from different data folders.
    #[error("data folder {} contains files of two data folders: its mark file has incarnation {marked}, its database \
             {found}; {REJOIN_ADVICE}", dir.display())]
    Mixed {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// The id of the data folder in the mark file.
        marked: Incarnation,
        /// The id of the data folder in the database.
        found: Incarnation,
    },
    /// A newer version of this library has written to the folder.
    #[error("{} has format version {found}, but this program supports only versions up to {known}: use the newer program", path.display())]
    NewerFormat {
        /// The file or folder with the newer format.
        path: PathBuf,
        /// Its format version.
        found: u8,
        /// The highest format version that this version of the library supports.
        known: u8,
    },
    /// The folder needs RocksDB, as its existing or requested store, but the feature `rocksdb` is not enabled.
    #[error("data folder {} needs the store rocksdb, but this program was built without the feature `rocksdb`: build it \
             with this feature, or use the store segments. A `raftctl` with this feature can convert an existing folder", dir.display())]
    #[non_exhaustive]
    NoRocksDb {
        /// The path that was given as the data folder.
        dir: PathBuf,
    },
    /// The folder was [converted](crate::offline::convert) to the other store, or is the result of a conversion that
    /// was interrupted.
    #[error("data folder {} was disabled by a conversion to another store: start the node with the new folder. If that one is \
             disabled too, the conversion was interrupted: run `raftctl convert` again with the same arguments", dir.display())]
    #[non_exhaustive]
    Converted {
        /// The path that was given as the data folder.
        dir: PathBuf,
    },
    /// The file of the latest snapshot is missing. Without it, the log is incomplete.
    #[error("{} is missing: the log starts after this snapshot and is incomplete without it; {REJOIN_ADVICE}", file.display())]
    SnapshotMissing {
        /// The path of the missing file.
        file: PathBuf,
    },
    /// A stored value is damaged. The folder was not changed.
    #[error("data folder {} cannot be used, and was left unchanged: {cause}{}", dir.display(), repair_advice(cause))]
    Damaged {
        /// The path that was given as the data folder.
        dir: PathBuf,
        /// What is damaged, and how.
        cause: StorageError,
    },
    /// The operating system or the disk returned an error. The data is probably undamaged.
    #[error("{cause}; {}", advice(cause))]
    Refused {
        /// The failed operation and its underlying error.
        cause: StorageError,
    },
    /// The process cannot open as many files as a node needs.
    #[error(
        "a node needs {needed} more open files, but this process can open only {free} more: raise its limit of {limit} \
         (`ulimit -n 1024`, or LimitNOFILE=1024 in a systemd unit)"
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

/// Returns advice on repairing damage, or an empty string if the message of `cause` already contains it.
fn repair_advice(cause: &StorageError) -> String {
    match cause {
        StorageError::Damaged { .. } => String::new(),
        _ => format!("; {REJOIN_ADVICE}"),
    }
}

/// Returns advice for an error that may have a cause outside the data folder.
fn advice(cause: &StorageError) -> &'static str {
    if let StorageError::Io {
        action: "create",
        cause,
        ..
    } = cause
        && let Some(advice) = path_advice(cause)
    {
        return advice;
    }
    let text = cause.to_string();
    if text.contains("No space left") || text.contains("Disk quota") {
        "free space on this disk and start the node again: no data is lost"
    } else if text.contains("Read-only file system") {
        "mount this file system with write access and start the node again. If the system made it read-only after an \
         error, check the disk first"
    } else if text.contains("Permission denied") {
        "give this user write access and start the node again: no data is lost"
    } else if text.contains("Too many open files") {
        "let this process open more files (`ulimit -n 1024`) and start the node again: no data is lost"
    } else if matches!(cause, StorageError::Io { action: "sync", .. })
        && text.contains("Invalid argument")
    {
        "this file system cannot sync folders, so a power loss could delete the data: use another file system"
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
        _ if cause.to_string().contains("symbolic links") => {
            Some("use another path for the data folder, or correct this link")
        }
        _ => None,
    }
}

/// How much of a log, and of a node's votes, a database contains or must contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurableState {
    /// How often the data folder was opened by a node.
    pub starts: u64,
    /// The number of writes of data other than the log: the cluster id, the members and the cursors.
    pub records: u64,
    /// The latest term, and the node's vote in that term.
    pub hard_state: HardState,
    /// An entry that the log contains.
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
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn operating_system_errors_include_advice() {
        for (error, advice) in [
            (Errno::ROFS, "mount this file system with write access"),
            (Errno::ACCESS, "give this user write access"),
            (Errno::NOSPC, "free space on this disk"),
            (Errno::MFILE, "let this process open more files"),
            (Errno::IO, "check the disk, and that no other program"),
        ] {
            let cause = StorageError::io("open", "data/lock")(error.into());
            let text = OpenError::Refused { cause }.to_string();
            assert!(text.starts_with("cannot open data/lock: "), "{text}");
            assert!(text.contains(&format!("; {advice}")), "{text}");
        }
    }
}
