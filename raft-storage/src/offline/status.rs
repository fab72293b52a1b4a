//! The status of a data folder, and whether a node would open it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use raft_core::{
    ClusterId, HardState, Incarnation, LogId, LogIndex, NodeId, Term, membership::Configuration,
};

use super::{
    FolderUse, OfflineError,
    consistent::{check_is_data_folder, open_unchecked, read_consistently},
};
use crate::{
    DurableState, OpenError, SnapshotSource as _, StorageError, StoreKind,
    database::{Database, ScanItem},
    folder::{
        DATABASE, Folder, folder_use,
        mark::{self, Mark},
        read_only_error,
        space::folder_bytes,
        store::{content::DatabaseContent, open::inspect, state::NodeRecords},
    },
    format::{records::SnapshotPointer, run},
    notes,
    snapshot::files::SNAPSHOT_FOLDER as SNAPSHOTS,
    store::was_removed,
};

/// The status of a data folder. Parts that cannot be read are `None`, and `refusal` contains the reason.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FolderStatus {
    /// The path of the data folder.
    pub dir: PathBuf,
    /// Which process uses the folder. `By(None)` can also mean that this is unknown: then [`folder_use`] returns the
    /// reason.
    pub used: FolderUse,
    /// The content of the mark file, which records how much the database must contain.
    pub mark: Option<MarkStatus>,
    /// The content of the database.
    pub content: Option<DatabaseStatus>,
    /// The snapshot to which the database refers.
    pub snapshot: Option<SnapshotStatus>,
    /// The disk space that the folder's files take.
    pub disk: DiskUse,
    /// The error with which a node would refuse the folder, if no other process used it. `None` if the node would
    /// start.
    pub refusal: Option<OpenError>,
}

/// The content of a mark file: the file next to the database that records how much the database must contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MarkStatus {
    /// The node to which the folder belongs, or `None` if it does not belong to one yet.
    pub node: Option<NodeId>,
    /// The random id that the data folder was given when it was created.
    pub incarnation: Incarnation,
    /// The state that is known to be synced, and that the database must therefore contain.
    pub claim: DurableState,
}

/// A summary of the log and the other data in a database.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DatabaseStatus {
    /// The node to which the database belongs, if any, with its incarnation and its number of starts. `None` if the
    /// database was never used.
    pub owner: Option<(Option<NodeId>, Incarnation, u64)>,
    /// The term and the vote.
    pub hard_state: HardState,
    /// The id of the cluster, if the node belongs to one.
    pub cluster: Option<ClusterId>,
    /// The cluster members that the node has stored most recently.
    pub known: Option<Configuration>,
    /// The last entry that was removed from the start of the log.
    pub log_start: LogId,
    /// The last entry in the log.
    pub last: LogId,
    /// The number of log entries.
    pub entries: u64,
    /// The total size of the log entries' data, in bytes.
    pub bytes: u64,
    /// The index range of each term in the log.
    pub terms: Vec<TermRange>,
    /// The configuration in effect, with its index. `None` if the initial list of peers is still in effect.
    pub configuration: Option<(LogIndex, Configuration)>,
    /// The configuration that an operator has forced in a recovery, if any.
    pub forced: Option<ForcedStatus>,
    /// The stored positions of the named log readers, by name. Names that begin with `"\0raft "` are the node's own
    /// notes, which [`readers`](Self::readers) omits.
    pub cursors: BTreeMap<String, LogIndex>,
    /// The number of writes of the cluster id, the members or a cursor.
    pub records: u64,
}

impl DatabaseStatus {
    /// Returns how far the database has got, for a comparison with what the mark requires.
    #[must_use]
    pub fn durable_state(&self) -> DurableState {
        DurableState {
            starts: self.owner.map_or(0, |(_, _, starts)| starts),
            records: self.records,
            hard_state: self.hard_state,
            position: self.last,
        }
    }
}

impl DatabaseStatus {
    /// Returns the name and the position of each named log reader.
    pub fn readers(&self) -> impl Iterator<Item = (&String, &LogIndex)> {
        self.cursors
            .iter()
            .filter(|(name, _)| !name.starts_with(notes::PREFIX))
    }

    /// Returns the entry at which the other replicas have outvoted the state, unless the state was replaced since.
    #[must_use]
    pub fn outvoted_at(&self) -> Option<LogIndex> {
        self.cursors.get(notes::OUTVOTED).copied()
    }

    /// Returns whether the node was removed permanently: see [`Identity::has_departed`](crate::Identity::has_departed).
    #[must_use]
    pub fn has_departed(&self) -> bool {
        let node = self.owner.and_then(|(node, ..)| node);
        was_removed(node, self.known.as_ref())
    }
}

/// Consecutive entries of the same term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TermRange {
    /// The term of all entries in the range.
    pub term: Term,
    /// The first entry in the log with this term.
    pub first: LogIndex,
    /// The last entry with this term.
    pub last: LogIndex,
}

/// The configuration from a recovery after the loss of a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForcedStatus {
    /// The forced configuration overrides all configurations in the log up to this index.
    pub through: LogIndex,
    /// The members that the operator has chosen.
    pub configuration: Configuration,
}

/// The snapshot to which a database refers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SnapshotStatus {
    /// The path of the file.
    pub file: PathBuf,
    /// The last entry that the snapshot covers.
    pub last: LogId,
    /// The size of the state in bytes, if the file can be read.
    pub bytes: Option<u64>,
    /// The cluster in which the snapshot was taken, if the file records it.
    pub cluster: Option<ClusterId>,
    /// The problem with the header or the trailer of the file, if there is one. The chunks are not read.
    pub wrong: Option<StorageError>,
}

impl SnapshotStatus {
    /// Whether the file is a checkpoint, which lacks the state because the state machine's own database has it.
    #[must_use]
    pub fn is_checkpoint(&self) -> bool {
        crate::snapshot::reader::SnapshotReader::open(&self.file).is_ok_and(|it| it.is_checkpoint)
    }
}

/// The disk usage in bytes, according to the lengths of the files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskUse {
    /// The size of all files in the folder.
    pub total: u64,
    /// The size of the database's files.
    pub database: u64,
    /// The size of the snapshot files.
    pub snapshots: u64,
}

/// Returns the status of a data folder. Its node can be running.
///
/// # Errors
/// [`OfflineError::NotADataFolder`], [`OfflineError::Inaccessible`] and [`OfflineError::Moving`]. Damage is not an
/// error here, but part of the status.
pub fn status(dir: &Path) -> Result<FolderStatus, OfflineError> {
    check_is_data_folder(dir)?;
    let once = || read_status_once(dir);
    let mut status = read_consistently(dir, once, |status| status.refusal.is_none())?;
    if status.refusal.is_none() {
        status.refusal = read_only_error(dir).map(|cause| OpenError::Refused { cause });
    }
    Ok(status)
}

/// Returns the kind of store that the mark file of a data folder records.
///
/// # Errors
/// [`OfflineError::NotADataFolder`] and [`OfflineError::Inaccessible`], or the mark file is missing or damaged.
pub fn store_kind(dir: &Path) -> Result<StoreKind, OfflineError> {
    check_is_data_folder(dir)?;
    let mark = dir.join(mark::FILE);
    let record = Mark::read(dir)?.ok_or(OpenError::MarkMissing { mark })?;
    Ok(record.store)
}

fn read_status_once(dir: &Path) -> FolderStatus {
    let mark = Mark::read(dir).ok().flatten();

    let mut content = None;
    let mut snapshot = None;
    let mut describe =
        |folder: &Folder, db: &dyn Database, state: &NodeRecords, found: Option<&_>| {
            content = Some(database_status(db, state, found));
            snapshot = state.pointer.as_ref().map(|p| snapshot_status(folder, p));
        };

    let refusal = match inspect(dir) {
        Ok(view) => {
            if let Some((db, found, _)) = &view.database {
                describe(&view.folder, &**db, &found.records, Some(found));
            }
            None
        }
        Err(refusal) => {
            // A node would refuse the folder, but read as much of it as possible anyway.
            if let Ok(Some(db)) = open_unchecked(dir)
                && let Ok(state) = NodeRecords::load(&*db)
            {
                let found = DatabaseContent::load(&*db).ok();
                describe(&Folder::unlocked(dir), &*db, &state, found.as_ref());
            }
            Some(refusal)
        }
    };

    FolderStatus {
        dir: dir.to_owned(),
        used: folder_use(dir).unwrap_or(FolderUse::By(None)),
        mark: mark.map(|record| MarkStatus {
            node: record.owner,
            incarnation: record.incarnation,
            claim: record.required,
        }),
        content,
        snapshot,
        disk: measure_disk_use(dir),
        refusal,
    }
}

/// Summarises a database. `found` is its loaded content, or `None` if the database is incomplete.
fn database_status(
    db: &dyn Database,
    state: &NodeRecords,
    found: Option<&DatabaseContent>,
) -> DatabaseStatus {
    let pointer = state.pointer.clone().unwrap_or_default();
    let log_start = pointer.log_start;

    let mut entries = 0;
    let mut bytes = 0;
    let mut last = log_start;
    let mut terms: Vec<TermRange> = Vec::new();
    db.scan(log_start.index.next(), LogIndex::MAX, &mut |part| {
        let ScanItem::Entries(run, value) = part else {
            return true;
        };

        // If stored entries are damaged, only the entries before the damage are counted. The field `refusal` of the
        // status reports the damage.
        let _ = run::decode(
            run,
            &Bytes::copy_from_slice(value),
            log_start.index.next(),
            |entry| {
                entries += 1;
                bytes += entry.data.len() as u64;
                last = last.max(entry.id);
                match terms.last_mut() {
                    Some(range) if range.term == entry.id.term => range.last = entry.id.index,
                    _ => terms.push(TermRange {
                        term: entry.id.term,
                        first: entry.id.index,
                        last: entry.id.index,
                    }),
                }
                true
            },
        );
        true
    });

    let in_log = found.and_then(|found| found.configurations.last().cloned());
    let in_snapshot = state.pointer.as_ref().map(|pointer| {
        let configuration = (*pointer.meta.configuration).clone();
        (pointer.meta.last.index, configuration)
    });

    DatabaseStatus {
        owner: state
            .owner
            .map(|owner| (owner.node, owner.incarnation, owner.start_count)),
        hard_state: state.hard_state,
        cluster: state.cluster,
        known: state.last_known_members(),
        log_start,
        last,
        entries,
        bytes,
        terms,
        configuration: in_log.or(in_snapshot),
        forced: state.forced.as_ref().map(|forced| ForcedStatus {
            through: forced.through,
            configuration: forced.configuration.clone(),
        }),
        cursors: state.cursors.clone(),
        records: state.revision,
    }
}

fn snapshot_status(folder: &Folder, pointer: &SnapshotPointer) -> SnapshotStatus {
    let last = pointer.meta.last;
    let file = folder.snapshot_path(last);
    let opened = folder.snapshot(pointer.file_id());
    let info = opened.as_ref().ok().map(|source| source.info());
    SnapshotStatus {
        file,
        last,
        bytes: info.map(|info| info.bytes),
        cluster: info.and_then(|info| info.cluster),
        wrong: opened.err(),
    }
}

fn measure_disk_use(dir: &Path) -> DiskUse {
    DiskUse {
        total: folder_bytes(dir),
        database: folder_bytes(&dir.join(DATABASE)),
        snapshots: folder_bytes(&dir.join(SNAPSHOTS)),
    }
}
