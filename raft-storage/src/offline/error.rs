//! The errors of offline operations.

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use raft_core::{ClusterId, LogId, LogIndex, NodeId};

use super::FileKind;
use crate::{Damage, OpenError, StorageError, StoredItem};

/// Why an offline operation failed. Nothing was changed, unless the variant says otherwise.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OfflineError {
    /// There is no such folder, or it is not a data folder.
    #[error("{} is not a data folder: {}", dir.display(), describe_path(dir))]
    NotADataFolder {
        /// The path that was given as the data folder.
        dir: PathBuf,
    },
    /// This process has no access to the folder, so it is unknown whether it is a data folder.
    #[error("this folder cannot be read: {cause}")]
    #[non_exhaustive]
    Inaccessible {
        /// The error, which contains the path.
        cause: StorageError,
    },
    /// The folder cannot be opened. A starting node would fail with the same error.
    #[error(transparent)]
    Open(Box<OpenError>),
    /// A running node changed its files during every attempt to read them.
    #[error(
        "the node that runs on {} replaced its files during each of {tries} attempts to read them: try again",
        dir.display()
    )]
    Moving {
        /// The path of the data folder.
        dir: PathBuf,
        /// How many times the read was attempted.
        tries: usize,
    },
    /// Reading the folder needs more open files than this process can have.
    #[error(
        "reading data folder {} needs {needed} open files, but this process can open only {limit}: raise its limit (`ulimit \
         -n {needed}`)",
        dir.display()
    )]
    #[non_exhaustive]
    TooFewFiles {
        /// The path of the data folder.
        dir: PathBuf,
        /// The number of files that are needed.
        needed: u64,
        /// The number of files that this process can open.
        limit: u64,
    },
    /// The folder was created, but no node has ever written to it.
    #[error("data folder {} is empty: no node has written to it yet", dir.display())]
    Empty {
        /// The path of the data folder.
        dir: PathBuf,
    },
    /// The folder has no snapshot.
    #[error("data folder {} has no snapshot", dir.display())]
    NoSnapshot {
        /// The path of the data folder.
        dir: PathBuf,
    },
    /// The target file already exists.
    #[error("{} already exists: use another file name", path.display())]
    Exists {
        /// The path that was given as the target.
        path: PathBuf,
    },
    /// The target folder of a backup is not empty.
    #[error("{} exists and is not empty: use a new folder", path.display())]
    NotEmpty {
        /// The path that was given as the target.
        path: PathBuf,
    },
    /// The target of a backup or an exported snapshot is inside a data folder.
    #[error("{} is inside a data folder: use a path outside of it", path.display())]
    Inside {
        /// The path that was given as the target.
        path: PathBuf,
    },
    /// The file is not a snapshot.
    #[error(
        "{} is not an exported snapshot: {}", file.display(),
        FileKind::of(file).map_or("use a file that `raftctl snapshot export` has written without --raw", FileKind::advice)
    )]
    #[non_exhaustive]
    NotASnapshot {
        /// The path of the file that is not a snapshot.
        file: PathBuf,
    },
    /// The exported snapshot is damaged or incomplete. The data folder is not the cause.
    #[error(
        "{} is damaged: {item} {damage}. Copy this file again completely, or export the snapshot again",
        file.display()
    )]
    #[non_exhaustive]
    SnapshotDamaged {
        /// The path of the snapshot file.
        file: PathBuf,
        /// Which part of the snapshot file is damaged.
        item: StoredItem,
        /// What is wrong with the damaged part.
        damage: Damage,
    },
    /// The file is not a backup file, or is incomplete or damaged.
    #[error("{} is not an intact backup file: {}", file.display(), describe_backup(file, why))]
    #[non_exhaustive]
    BackupDamaged {
        /// The path of the file.
        file: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
    /// The snapshot does not contain the id of its cluster.
    #[error("{} does not record its cluster, so it cannot be imported: export a snapshot from the data folder of a member", file.display())]
    SnapshotOfNone {
        /// The path of the snapshot file.
        file: PathBuf,
    },
    /// The snapshot belongs to another cluster.
    #[error(
        "{} belongs to cluster {theirs}, but data folder {} belongs to cluster {ours}: use a snapshot of the same cluster",
        file.display(), dir.display()
    )]
    OtherCluster {
        /// The path of the snapshot file.
        file: PathBuf,
        /// The cluster to which the snapshot belongs.
        theirs: ClusterId,
        /// The path of the data folder.
        dir: PathBuf,
        /// The cluster to which the folder belongs.
        ours: ClusterId,
    },
    /// The folder does not contain the id of a cluster.
    #[error(
        "data folder {} does not record its cluster, because its node has not seen a committed entry yet: start the node \
         together with its peers instead", dir.display()
    )]
    NoCluster {
        /// The path of the data folder.
        dir: PathBuf,
    },
    /// The folder already has a snapshot that covers at least as much.
    #[error(
        "{} ends at entry {} of term {}, but data folder {} already has a snapshot that ends at entry {} of term {}: \
         only a newer one can be imported",
        file.display(), theirs.index, theirs.term, dir.display(), ours.index, ours.term
    )]
    NotNewer {
        /// The path of the snapshot file.
        file: PathBuf,
        /// The last entry that the snapshot to be imported covers.
        theirs: LogId,
        /// The path of the data folder.
        dir: PathBuf,
        /// The last entry that the folder's own snapshot covers.
        ours: LogId,
    },
    /// The list of voters for a recovery is empty.
    #[error("the list of voters is empty: it must name the remaining nodes")]
    NoVoters,
    /// The list of voters contains a node that is not a member.
    #[error(
        "node {node} is not a member of this cluster, whose members are {}: name only remaining members, and let new nodes \
         join later",
        format_node_list(members)
    )]
    NotAMember {
        /// The id that is not a member.
        node: NodeId,
        /// The ids of all members.
        members: BTreeSet<NodeId>,
    },
    /// The list of voters does not contain the node of this folder.
    #[error(
        "data folder {} belongs to node {node}, which is not one of the voters {}: recover only the folders of these voters",
        dir.display(), format_node_list(voters)
    )]
    NotAVoter {
        /// The path of the data folder.
        dir: PathBuf,
        /// The node to which the folder belongs.
        node: NodeId,
        /// The voters that were requested for the recovery.
        voters: BTreeSet<NodeId>,
    },
    /// The node of this folder was removed from the cluster permanently.
    #[error(
        "data folder {} belongs to node {node}, which has left its cluster, or was removed: recover the folders of current \
         members", dir.display()
    )]
    Departed {
        /// The path of the data folder.
        dir: PathBuf,
        /// The node to which the folder belongs.
        node: NodeId,
    },
    /// Reading or writing failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state is in the state machine's own database, and the snapshot is only a checkpoint.
    #[error(
        "{} has no snapshot of the state, which is in the state machine's own database: run `raftctl snapshot` on the \
         running node or call `Raft::take_snapshot`, and repeat this within five minutes", path.display()
    )]
    #[non_exhaustive]
    Checkpoint {
        /// The path of the data folder or of the file.
        path: PathBuf,
    },
    /// The folder needs no repair.
    #[error("data folder {} is intact, so there is nothing to repair", dir.display())]
    #[non_exhaustive]
    Intact {
        /// The path of the data folder.
        dir: PathBuf,
    },
    /// The node's state has differed from the other replicas, and has not been replaced since.
    #[error(
        "the state in data folder {} was outvoted at entry {index}, because it differs from the other replicas: use \
         another node. If this state is the correct one, start the node, and follow docs/compare.md", dir.display()
    )]
    #[non_exhaustive]
    Outvoted {
        /// The path of the data folder.
        dir: PathBuf,
        /// The entry at which the difference was found.
        index: LogIndex,
    },
    /// The state before an entry cannot be rebuilt from the sources, for example because the log has a gap.
    #[error("cannot restore to just before entry {before}: {why}")]
    #[non_exhaustive]
    CannotRestore {
        /// The first entry that was to be left out.
        before: LogIndex,
        /// The reason, which names any missing entries.
        why: String,
    },
    /// The file contains another snapshot than when its import was planned.
    #[error("{} was replaced after it was checked, so nothing was imported: try again", file.display())]
    #[non_exhaustive]
    SnapshotReplaced {
        /// The path of the file.
        file: PathBuf,
    },
}

impl From<OpenError> for OfflineError {
    fn from(error: OpenError) -> Self {
        Self::Open(Box::new(error))
    }
}

/// Describes why a path is not a data folder. The path is examined when the error is displayed, because the error has
/// no field for the reason.
fn describe_path(dir: &Path) -> String {
    if let Some(kind) = FileKind::of(dir) {
        return kind.advice().to_owned();
    }

    let reason = match (fs::metadata(dir), fs::read_link(dir)) {
        (Ok(found), _) if found.is_dir() => {
            "contains neither a mark file nor a log store".to_owned()
        }
        (Ok(_), _) => "is a file".to_owned(),
        (Err(error), Ok(target)) if error.kind() == ErrorKind::NotFound => {
            format!("is a link to {}, which does not exist", target.display())
        }
        (Err(_), _) => "does not exist".to_owned(),
    };
    format!("it {reason}. Use the folder that the node is started with")
}

fn describe_backup(file: &Path, why: &str) -> String {
    match FileKind::of(file) {
        Some(FileKind::Backup) => format!("{why}. Download or copy it again"),
        Some(other) => other.advice().to_owned(),
        None => format!("{why}. Use a complete file from `raftctl --node URL backup FILE`"),
    }
}

fn format_node_list(nodes: &BTreeSet<NodeId>) -> String {
    let nodes: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
    nodes.join(", ")
}
