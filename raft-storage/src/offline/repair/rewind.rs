//! Restores a cluster to just before an entry, from an earlier state and the logs of several [sources](super::sources).
//!
//! Invariants:
//! - No source is changed.
//! - Neither the new log nor its snapshot contains the entry. A state machine's database cannot be checked here,
//!   because only its node can read it. So the report says that the database was copied, and the node does not start if
//!   the database is ahead of the log.
//! - An outvoted source gives its log, but never its state.

use std::path::{Path, PathBuf};

use raft_core::{Entry, HardState, LogId, LogIndex};

use super::{
    copy::copy_records,
    sources::{ProvenLog, Snapshot, Source},
};
use crate::{
    DurableState,
    database::Change,
    folder::{
        mark::{Mark, MarkRecord},
        state::{STATE_FOLDER, copy_state},
        store::state::{self, NodeRecords},
    },
    format::records::{FolderOwner, ForcedConfiguration},
    offline::{
        BackupSummary, OfflineError,
        backup::{TemporaryFolder, check_backup_target, create_folder, finish_restore},
        backup_file::unpack,
        consistent::{check_is_stopped, read_folder},
        recover::RestoredCursors,
    },
    store::was_removed,
};

/// The result of [`restore_before`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoreReport {
    /// What the new folder contains.
    pub copy: BackupSummary,
    /// The first entry that was left out, or `None` if the log ended before it.
    pub left_out: Option<Entry>,
    /// The last entry of the newest source.
    pub newest: LogId,
    /// Whether the state machine's database was copied unchecked. If the database contains an entry that was left out,
    /// the node does not start.
    pub has_copied_database: bool,
    /// Descriptions of what was taken from the other sources.
    pub notes: Vec<String>,
}

/// Like [`restore`](crate::offline::restore), but the new cluster has exactly the entries before the index `before`.
/// `from` and `logs` are intact backups or data folders of one cluster. The new folder belongs to the node of `from`.
///
/// The state comes from a full snapshot before that index, or from a log that begins at entry 1. If the sources have
/// neither, the database of `from` is [copied](RestoreReport::has_copied_database), and its node must be stopped.
///
/// # Errors
/// See [`OfflineError`], in particular [`OfflineError::CannotRestore`]. After an error, there is nothing at `to`.
pub fn restore_before(
    from: &Path,
    to: &Path,
    before: LogIndex,
    logs: &[PathBuf],
) -> Result<RestoreReport, OfflineError> {
    restore_before_with(from, to, before, logs, RestoredCursors::Forget)
}

/// Like [`restore_before`], but the caller chooses what happens to the cursors. For internal use only.
#[doc(hidden)]
pub fn restore_before_with(
    from: &Path,
    to: &Path,
    before: LogIndex,
    logs: &[PathBuf],
    cursors: RestoredCursors,
) -> Result<RestoreReport, OfflineError> {
    let refuse = |why| OfflineError::CannotRestore { before, why };
    check_backup_target(from, to)?;
    let temporary = TemporaryFolder::create(to)?;
    let unpacked = TemporaryFolder::create(&temporary.dir.join("backups"))?;

    let (own, own_mark) = open_source(from, unpacked.dir.join("0"), before)?;
    let mut sources = vec![own];
    for path in logs {
        let scratch = unpacked.dir.join(sources.len().to_string());
        let (source, _) = open_source(path, scratch, before)?;
        sources.push(source);
    }

    let records = NodeRecords::load(&*sources[0].db)?;
    let owner = check_is_member(from, &records)?;
    check_sources(&sources, before).map_err(refuse)?;
    let (log, next) = choose_log(&sources, before).map_err(refuse)?;
    let has_copied_database = log.has_checkpoint();
    let mut notes = describe_snapshot(&log, &sources[0]);

    // The folder is first written as a backup, with a start count of 0. `finish_restore` then gives it a new cluster.
    let mut change = Change::new();
    let records = copy_records(&sources[0], Some(records), &mut change);
    let identity = FolderOwner {
        start_count: 0,
        ..owner
    };
    let hard_state = highest_term(&sources);
    state::put(&mut change, "identity", &identity);
    state::put(&mut change, "hard_state", &hard_state);

    let mut mark = MarkRecord::new(owner.node, owner.incarnation, own_mark.store);
    mark.has_format_5 = own_mark.has_format_5;
    mark.required = DurableState {
        starts: 0,
        records: records.revision,
        hard_state,
        position: log.last,
    };
    let copy = create_folder(&temporary.dir, mark, |db, to| {
        if has_copied_database {
            copy_database(from, own_mark, to)?;
        }
        log.copy_snapshot(to, &mut change)?;
        log.copy_entries(db, &mut change, &mut notes)?;
        Ok(db.write(&mut change)?.frame)
    })?;

    let left_out = next.and_then(|id| sources.iter().find_map(|it| it.entry(id)));
    let newest = sources.iter().map(Source::last).max().unwrap_or_default();
    // The unpacked backups are inside the new folder, and must not stay there.
    drop((sources, unpacked));

    let copy = finish_restore(from, temporary, to, copy, cursors)?;
    Ok(RestoreReport {
        copy,
        left_out,
        newest,
        has_copied_database,
        notes,
    })
}

/// Reads an intact data folder or backup file, and its mark file. A backup is unpacked into `scratch`.
fn open_source(
    path: &Path,
    scratch: PathBuf,
    before: LogIndex,
) -> Result<(Source, MarkRecord), OfflineError> {
    let folder = if path.is_file() {
        unpack(path, &scratch)?;
        scratch
    } else {
        path.to_owned()
    };

    // This rejects a damaged log, because a lost write may have overwritten the last intact entry of such a log.
    let mark = read_folder(&folder)?.mark;
    match Source::open(&folder, path)? {
        Ok(source) => Ok((source, mark)),
        Err(why) => {
            let why = format!("{}: {why}", path.display());
            Err(OfflineError::CannotRestore { before, why })
        }
    }
}

/// Returns the owner of the folder `dir`, which becomes the only voter and must therefore be a member of a cluster.
fn check_is_member(dir: &Path, records: &NodeRecords) -> Result<FolderOwner, OfflineError> {
    let dir = dir.to_owned();
    let owner = match records.owner {
        Some(owner) if records.cluster.is_some() => owner,
        _ => return Err(OfflineError::NoCluster { dir }),
    };
    let Some(node) = owner.node else {
        return Err(OfflineError::NoCluster { dir });
    };

    if was_removed(owner.node, records.last_known_members().as_ref()) {
        return Err(OfflineError::Departed { dir, node });
    }
    Ok(owner)
}

/// Returns the notes that tell the operator where the snapshot comes from, and whether it is doubtful.
fn describe_snapshot(log: &ProvenLog<'_>, own: &Source) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(donor) = log.donor {
        notes.push(format!("took the snapshot from {}", donor.name.display()));
    }
    if log.snapshot.is_some() && log.donor.unwrap_or(own).is_tied() {
        notes.push(
            "warning: this state is from a time when the replicas differed, so it may be wrong"
                .to_owned(),
        );
    }
    notes
}

/// Returns the vote with the highest term. The new log can have entries from any source, and a node's term must not be
/// lower than those of its entries.
fn highest_term(sources: &[Source]) -> HardState {
    sources
        .iter()
        .filter_map(|source| source.record::<HardState>("hard_state"))
        .max_by_key(|state| state.term)
        .unwrap_or_default()
}

/// Copies the state machine's database from the data folder `from`, whose mark file was `mark` when its log was read.
///
/// The files are consistent with each other and with that log only if the node has not run since. Each start changes the
/// mark file, so this also detects a node that has started and stopped again.
fn copy_database(from: &Path, mark: MarkRecord, to: &Path) -> Result<(), OfflineError> {
    check_is_stopped(from)?;
    copy_state(&from.join(STATE_FOLDER), &to.join(STATE_FOLDER))?;

    check_is_stopped(from)?;
    if Mark::read(from)? != Some(mark) {
        let dir = from.to_owned();
        return Err(OfflineError::Moving { dir, tries: 1 });
    }
    Ok(())
}

/// Checks that all sources describe one cluster that already existed at the index `before`.
fn check_sources(sources: &[Source], before: LogIndex) -> Result<(), String> {
    if before.0 < 2 {
        return Err("a cluster needs its first entry, so the lowest index is 2".to_owned());
    }

    for source in sources {
        let name = source.name.display();
        let first = sources[0].name.display();
        if source.cluster() != sources[0].cluster() {
            return Err(format!(
                "{name} and {first} do not record the same cluster. Each restore or recovery creates a new cluster"
            ));
        }
        if let Some(ForcedConfiguration { through, .. }) = source.record("forced")
            && before <= through
        {
            return Err(format!(
                "the cluster of {name} was restored or recovered at entry {through}. Use backups and folders from before that"
            ));
        }
    }
    Ok(())
}

/// Returns the log that ends just before `before`, with its snapshot, and the id of the next entry.
fn choose_log(
    sources: &[Source],
    before: LogIndex,
) -> Result<(ProvenLog<'_>, Option<LogId>), String> {
    let (last, next) = find_cut(sources, before)?;
    let mut log = ProvenLog::prove(sources, last);

    // A stored run can still begin with compacted entries, so the proof can reach further back than the log of any
    // source. The new log has only entries that some source has not compacted.
    let earliest_start = sources
        .iter()
        .map(|source| source.pointer().log_start)
        .min()
        .unwrap_or_default();
    log.start_after(earliest_start);

    match best_snapshot(sources, &log) {
        Some(candidate) => {
            log.snapshot = Some(candidate.snapshot);
            log.donor = (!candidate.is_own).then_some(candidate.source);
        }
        // A log that begins at entry 1 needs no snapshot.
        None if log.start == LogId::ZERO => {}
        None => return Err(describe_gap(sources, before, log.start.index)),
    }
    Ok((log, next))
}

/// Returns the ids of the last entry to keep, and of the entry at `before`, if a source has one.
fn find_cut(sources: &[Source], before: LogIndex) -> Result<(LogId, Option<LogId>), String> {
    // The end of a log may be uncommitted, so the sources can have different entries at this index. The newest log that
    // reaches back to the index decides which entry is used.
    let mut ends: Vec<_> = sources.iter().map(Source::last).collect();
    ends.sort();
    let found = ends.iter().rev().find_map(|end| {
        let log = ProvenLog::prove(sources, *end);
        Some((log.id_at(before.prev())?, log.id_at(before)))
    });
    let (last, next) = found.ok_or_else(|| describe_gap(sources, before, before.prev()))?;

    // The newest log has replaced the entries beyond its end, so no source shows that they are committed.
    if let Some(&LogId { index, .. }) = ends.last()
        && index < last.index
    {
        return Err(format!(
            "the newest log ends at entry {index}, and has replaced the later entries of the other sources"
        ));
    }
    Ok((last, next))
}

/// A snapshot with which the restored log could begin.
struct Candidate<'s> {
    source: &'s Source,
    /// Whether `source` is the folder of the node that is restored.
    is_own: bool,
    snapshot: &'s Snapshot,
}

/// Returns the most trustworthy snapshot that ends at an entry of `log`. A full snapshot is better than a checkpoint,
/// whose database cannot be checked. Among those, a state that no comparison has disputed is better.
fn best_snapshot<'s>(sources: &'s [Source], log: &ProvenLog<'_>) -> Option<Candidate<'s>> {
    // The whole log can rebuild the state, which is better than using a disputed state or an unchecked database.
    let has_whole_log = log.start == LogId::ZERO;

    let mut candidates = Vec::new();
    for (number, source) in sources.iter().enumerate() {
        if source.is_outvoted() || (source.is_tied() && has_whole_log) {
            continue;
        }

        let is_own = number == 0;
        for snapshot @ (meta, file) in &source.snapshots {
            let ends_in_log = log.id_at(meta.last.index) == Some(meta.last);
            // A checkpoint needs its database, and only that of the node's own folder is copied.
            let provides_state = !file.is_checkpoint || (is_own && !has_whole_log);
            if ends_in_log && provides_state {
                candidates.push(Candidate {
                    source,
                    is_own,
                    snapshot,
                });
            }
        }
    }

    candidates.into_iter().min_by_key(|candidate| {
        let (_, file) = candidate.snapshot;
        (file.is_checkpoint, candidate.source.is_tied())
    })
}

/// Names the missing entries, which end at `through`, and says why no later state replaces them.
fn describe_gap(sources: &[Source], before: LogIndex, through: LogIndex) -> String {
    let through = through.min(before.prev());
    // A source whose log starts after the gap can still have some compacted runs.
    let earlier = sources
        .iter()
        .filter(|it| it.pointer().log_start.index < through)
        .filter_map(|it| it.last_before(through));
    let first = earlier.map(|id| id.index).max().unwrap_or_default().next();

    let mut why = format!("the entries from {first} through {through} are missing");
    for source in sources {
        let name = source.name.display();
        let covered = source.pointer().meta.last.index;
        if source.is_outvoted() {
            why += &format!(". {name} was outvoted, so its state is not used");
        } else if covered >= before {
            why += &format!(". The state in {name} is too new: it reaches entry {covered}");
        }
    }
    why + ". With --log, add a backup or a data folder that has these entries, or a snapshot of them"
}
