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
    copy_records, copy_state,
    sources::{ProvenLog, Source},
};
use crate::{
    DurableState,
    database::Change,
    folder::{
        mark::{Mark, MarkRecord},
        state::STATE_FOLDER,
        store::state::{self, NodeRecords},
    },
    format::records::{FolderOwner, ForcedConfiguration},
    offline::{
        BackupSummary, OfflineError,
        backup::{TemporaryFolder, check_backup_target, create_folder, finish_restore},
        backup_file::unpack,
        consistent::{check_is_stopped, read_folder},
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
    let refuse = |why| OfflineError::CannotRestore { before, why };
    check_backup_target(from, to)?;
    let temporary = TemporaryFolder::create(to)?;
    let unpacked = TemporaryFolder::create(&temporary.dir.join("backups"))?;

    let mut sources = Vec::new();
    let mut marks = Vec::new();
    for path in std::iter::once(from).chain(logs.iter().map(PathBuf::as_path)) {
        let mut folder = path.to_owned();
        if path.is_file() {
            folder = unpacked.dir.join(sources.len().to_string());
            unpack(path, &folder)?;
        }

        // This rejects a damaged log, because a lost write may have overwritten the last intact entry of such a log.
        marks.push(read_folder(&folder)?.mark);
        let source = Source::open(&folder, path)?
            .map_err(|why| refuse(format!("{}: {why}", path.display())))?;
        sources.push(source);
    }

    let records = NodeRecords::load(&*sources[0].db)?;
    let dir = from.to_owned();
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

    check_sources(&sources, before).map_err(refuse)?;
    let (log, next) = choose_log(&sources, before).map_err(refuse)?;
    let has_copied_database = log.snapshot.is_some_and(|(_, file)| file.is_checkpoint);

    let mut notes = Vec::new();
    if let Some(donor) = log.donor {
        notes.push(format!("took the snapshot from {}", donor.name.display()));
    }
    if log.snapshot.is_some() && log.donor.unwrap_or(&sources[0]).is_tied() {
        notes.push(
            "warning: this state is from a time when the replicas differed, so it may be wrong"
                .to_owned(),
        );
    }

    let mut change = Change::new();
    let votes = sources
        .iter()
        .filter_map(|it| it.record::<HardState>("hard_state"));
    let mut mark = MarkRecord::new(owner.node, owner.incarnation, marks[0].store);
    mark.required = DurableState {
        starts: 0,
        records: copy_records(&sources[0], Some(records), &mut change).revision,
        hard_state: votes.max_by_key(|it| it.term).unwrap_or_default(),
        position: log.last,
    };
    let identity = FolderOwner {
        start_count: 0,
        ..owner
    };
    state::put(&mut change, "identity", &identity);
    state::put(&mut change, "hard_state", &mark.required.hard_state);

    let copy = create_folder(&temporary.dir, mark, |db, to| {
        if has_copied_database {
            check_is_stopped(from)?;
            copy_state(&from.join(STATE_FOLDER), &to.join(STATE_FOLDER))?;
            check_is_stopped(from)?;
            if Mark::read(from)? != Some(marks[0]) {
                return Err(OfflineError::Moving { dir, tries: 1 });
            }
        }

        log.copy_snapshot(to, &mut change)?;
        log.copy_entries(db, &mut change, &mut notes)?;
        Ok(db.write(&mut change)?.frame)
    })?;

    let left_out = next.and_then(|id| sources.iter().find_map(|it| it.entry(id)));
    let newest = sources.iter().map(Source::last).max().unwrap_or_default();
    drop((sources, unpacked));

    let copy = finish_restore(from, temporary, to, copy)?;
    Ok(RestoreReport {
        copy,
        left_out,
        newest,
        has_copied_database,
        notes,
    })
}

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
    // The end of a log may be uncommitted, so the sources can have different entries at this index. The newest log that
    // reaches back to the index decides which entry is used.
    let mut ends: Vec<_> = sources.iter().map(Source::last).collect();
    ends.sort();
    let found = ends.iter().rev().find_map(|end| {
        let log = ProvenLog::prove(sources, *end);
        Some((log.id_at(before.prev())?, log.id_at(before)))
    });
    let (last, next) = found.ok_or_else(|| describe_gap(sources, before, before.prev()))?;

    if let Some(&LogId { index, .. }) = ends.last()
        && index < last.index
    {
        return Err(format!(
            "the newest log ends at entry {index}, and has replaced the later entries of the other sources"
        ));
    }

    let mut log = ProvenLog::prove(sources, last);
    // A run can still contain compacted entries.
    let earliest_start = sources
        .iter()
        .map(|source| source.pointer().log_start)
        .min()
        .unwrap_or_default();
    log.start_after(earliest_start);

    let is_whole = log.start == LogId::ZERO;
    let is_doubtful = |source: &Source| source.is_outvoted() || (source.is_tied() && is_whole);
    let best = sources
        .iter()
        .enumerate()
        .filter(|(_, source)| !is_doubtful(source))
        .flat_map(|(number, source)| {
            source
                .snapshots
                .iter()
                .map(move |snapshot| (number, snapshot))
        })
        .filter(|(_, (meta, _))| log.id_at(meta.last.index) == Some(meta.last))
        .filter(|(number, (_, file))| !file.is_checkpoint || (*number == 0 && !is_whole))
        .min_by_key(|(number, (_, file))| (file.is_checkpoint, sources[*number].is_tied()));

    match best {
        Some((number, snapshot)) => {
            log.snapshot = Some(snapshot);
            log.donor = (number > 0).then(|| &sources[number]);
        }
        None if is_whole => {}
        None => return Err(describe_gap(sources, before, log.start.index)),
    }
    Ok((log, next))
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
