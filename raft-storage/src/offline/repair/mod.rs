//! Writes a repaired copy of a damaged data folder.
//!
//! The repair first finds the [last entry](end) of the undamaged log, and then [proves](sources) the entries before it,
//! backwards. Intact runs of the damaged folder need this proof too, because a lost write may have truncated them.
//!
//! Invariants:
//! - Neither the damaged folder nor another source is changed.
//! - The identity, the term, the vote and the other records come only from the damaged folder.
//! - No snapshot is taken from an outvoted source. With a snapshot from another source, the node has the note [`COPY`].
//! - A copy that may lack anything that the node has acknowledged is disabled from the start.

mod end;
mod rewind;
mod sources;

use std::path::{Path, PathBuf};

use raft_core::{HardState, LogId};

use super::{
    BackupSummary, OfflineError,
    backup::{TemporaryFolder, check_backup_target, create_folder},
    backup_file::{check_backup_file, unpack},
    consistent::{check_is_data_folder, check_is_stopped},
    verify,
};
use crate::{
    DurableState, OpenError, StoreKind,
    database::Change,
    folder::{
        mark::{INCOMPLETE_REPAIR, Mark, MarkRecord},
        state::{SET_ASIDE_FOLDER, STATE_FOLDER, copy_state, set_state_aside},
        store::{
            open::inspect,
            state::{self, NodeRecords},
        },
    },
    format::records::{self, FolderOwner},
    notes::{COPY, OUTVOTED, TIE},
};
pub use rewind::{RestoreReport, restore_before};
use sources::{ProvenLog, Source};

/// The result of a [`repair`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairReport {
    /// What the copy contains, or `None` if too little is left to write a copy.
    pub copy: Option<BackupSummary>,
    /// Descriptions of what could not be repaired. The copy starts as the same node only if this list is empty.
    pub missing: Vec<String>,
    /// Descriptions of what was taken from each source, why a source was ignored, and which old entries were dropped.
    pub notes: Vec<String>,
}

/// Writes a repaired copy of the damaged data folder `dir` to `to`, which must be missing or empty. `from` lists data
/// folders and backup files of the same cluster. These sources can be damaged too, and their nodes can be running.
///
/// If nothing is [missing](RepairReport::missing), the node continues with the copy, and `dir` must never be started
/// again. Otherwise, the copy ends before the first missing entry, and only starts after a [`Recovery`](super::Recovery).
///
/// With RocksDB, this repairs the snapshot and the blocks of table files, except the blocks with the records or the
/// last entry.
///
/// # Errors
/// See [`OfflineError`]. Returns [`OfflineError::Intact`] if there is nothing to repair, and [`OpenError::Locked`] while
/// the node is running. After an error, there is nothing at `to`.
pub fn repair(dir: &Path, to: &Path, from: &[PathBuf]) -> Result<RepairReport, OfflineError> {
    check_is_stopped(dir)?;
    check_backup_target(dir, to)?;

    let mark = Mark::read(dir).ok().flatten();
    if !verify(dir)?.has_damage() {
        let dir = dir.to_owned();
        return Err(OfflineError::Intact { dir });
    }
    if let Err(error @ (OpenError::NewerFormat { .. } | OpenError::Mixed { .. })) = inspect(dir) {
        return Err(error.into());
    }

    let mut report = RepairReport::default();
    let temporary = TemporaryFolder::create(to)?;
    let mut sources = match Source::open(dir, dir)? {
        Ok(own) => vec![own],
        Err(reason) => {
            report.missing.push(format!("the whole log: {reason}"));
            return Ok(report);
        }
    };

    let unpacked = TemporaryFolder::create(&temporary.dir.join("backups"))?;
    for (number, path) in from.iter().enumerate() {
        let mut folder = path.clone();
        if path.is_file() {
            folder = unpacked.dir.join(number.to_string());
            if let Err(OfflineError::BackupDamaged { why, .. }) = check_backup_file(path) {
                let path = path.display();
                report.notes.push(format!(
                    "ignored {path}, which is not an intact backup: {why}"
                ));
                continue;
            }
            unpack(path, &folder)?;
        }

        check_is_data_folder(&folder)?;
        let cluster = sources[0].cluster();
        let reason = match Source::open(&folder, path)? {
            Ok(source) if cluster.is_some() && source.cluster() == cluster => {
                sources.push(source);
                continue;
            }
            Ok(_) => "it does not record the same cluster".to_owned(),
            Err(reason) => reason,
        };
        let path = path.display();
        report.notes.push(format!("ignored {path}: {reason}"));
    }

    report.copy = write_copy(dir, mark, &sources, &temporary.dir, &mut report)?;
    drop((sources, unpacked));

    // A node can start on a folder whose only damage is in its snapshot.
    check_is_stopped(dir)?;
    if Mark::read(dir).ok().flatten() != mark {
        return Err(OfflineError::Moving {
            dir: dir.to_owned(),
            tries: 1,
        });
    }

    if report.copy.is_some() {
        temporary.rename_to(to)?;
    }
    Ok(report)
}

/// Writes a copy with the entries that can be proven. The first source is the damaged folder `dir`, and `mark` is its
/// mark file.
fn write_copy(
    dir: &Path,
    mark: Option<MarkRecord>,
    sources: &[Source],
    to: &Path,
    report: &mut RepairReport,
) -> Result<Option<BackupSummary>, OfflineError> {
    let own = &sources[0];
    let mut change = Change::new();

    // The remaining half of a damaged mark file may be outdated.
    let certain = match mark {
        Some(mark) if matches!(Mark::find_damage(dir), Ok([None, None])) => Some(mark),
        _ => None,
    };
    let last = match certain {
        Some(mark) => end::last_entry(dir, mark, own)?,
        None => None,
    };

    let mut add_missing_if = |is_missing: bool, what: &str| {
        if is_missing {
            report.missing.push(what.to_owned());
        }
    };
    add_missing_if(
        certain.is_none(),
        "the mark file, which records the last vote and the end of the log",
    );
    add_missing_if(
        certain.is_some() && last.is_none(),
        "the last write, which may have been acknowledged",
    );
    add_missing_if(
        mark.is_some_and(|mark| mark.conversion_id.is_some()),
        "all writes since this folder was disabled",
    );

    let marked = mark.map(|mark| mark.required).unwrap_or_default();
    let stored: HardState = own.record("hard_state").unwrap_or_default();
    let order = |vote: &HardState| (vote.term, vote.voted_for.is_some());
    let hard_state = std::cmp::max_by_key(stored, marked.hard_state, order);
    let conflicts = order(&stored) == order(&hard_state) && stored != hard_state;
    add_missing_if(conflicts, "the last vote");

    let loaded = NodeRecords::load(&*own.db).ok();
    let is_current = |records: &NodeRecords| records.revision >= marked.records;
    add_missing_if(
        !loaded.as_ref().is_some_and(is_current),
        "a change of the members, the cluster id or the cursors",
    );
    let mut records = copy_records(own, loaded, &mut change);

    let stored: Option<FolderOwner> = own.record("identity");
    let incarnation = match (mark, stored) {
        (Some(mark), _) => mark.incarnation,
        (None, Some(owner)) => owner.incarnation,
        (None, None) => return Ok(None),
    };
    add_missing_if(
        stored.is_some_and(|owner| owner.incarnation != incarnation),
        "the log store of this folder",
    );

    let owner = FolderOwner {
        node: mark
            .and_then(|mark| mark.owner)
            .or(stored.and_then(|owner| owner.node)),
        incarnation,
        start_count: marked
            .starts
            .max(stored.map_or(0, |owner| owner.start_count)),
    };
    state::put(&mut change, "identity", &owner);
    state::put(&mut change, "hard_state", &hard_state);

    let last = last.unwrap_or(std::cmp::max_by_key(own.last(), marked.position, index));
    let Some(log) = ProvenLog::longest(sources, last, report) else {
        return Ok(None);
    };
    let copied_at = match log.snapshot {
        Some((meta, _)) if log.donor.is_some() => Some(meta.last.index),
        _ => None,
    };
    if copied_at.is_some() {
        records.set_cursor(&mut change, COPY, copied_at);
        records.set_cursor(&mut change, OUTVOTED, None);
        records.count_change(&mut change);
    }

    let store = mark.map_or(StoreKind::Segments, |mark| mark.store);
    let mut mark = MarkRecord::new(owner.node, incarnation, store);
    mark.conversion_id = (!report.missing.is_empty()).then_some(INCOMPLETE_REPAIR);
    mark.required = DurableState {
        starts: owner.start_count,
        records: records.revision,
        hard_state,
        position: log.last,
    };

    let copy = create_folder(to, mark, |db, to| {
        log.copy_snapshot(to, &mut change)?;
        copy_state(&dir.join(SET_ASIDE_FOLDER), &to.join(SET_ASIDE_FOLDER))?;

        // A node rejects a state that is ahead of its log. So an incomplete copy gets the state machine's database only
        // if the node could not rebuild that database from the snapshot.
        if report.missing.is_empty() || log.snapshot.is_some_and(|(_, file)| file.is_checkpoint) {
            copy_state(&dir.join(STATE_FOLDER), &to.join(STATE_FOLDER))?;
        }
        if let Some(index) = copied_at
            && own.is_outvoted()
        {
            set_state_aside(to, index)?;
        }

        log.copy_entries(db, &mut change, &mut report.notes)?;
        Ok(db.write(&mut change)?.frame)
    })?;
    Ok(Some(copy))
}

fn index(id: &LogId) -> u64 {
    id.index.0
}

/// Adds all records except the snapshot pointer to `change`, and returns them. `loaded` is `None` if the records do not
/// match their checksum. In that case, only the readable notes and the records that a recovery needs are kept.
fn copy_records(own: &Source, loaded: Option<NodeRecords>, change: &mut Change) -> NodeRecords {
    if let Some(loaded) = loaded {
        let pointer = records::key("snapshot");
        for (key, value) in own.records.iter().filter(|(key, _)| **key != pointer) {
            change.put_record(key, value);
        }
        return loaded;
    }

    let mut kept = NodeRecords {
        cluster: own.cluster(),
        forced: own.record("forced"),
        ..NodeRecords::default()
    };
    if let Some(cluster) = &kept.cluster {
        state::put(change, "cluster", cluster);
    }
    if let Some(forced) = &kept.forced {
        state::put(change, "forced", forced);
    }
    if let Some(known) = own.record("known") {
        kept.set_known_members(change, &known);
    }
    for name in [COPY, OUTVOTED, TIE] {
        kept.set_cursor(change, name, own.note(name));
    }
    kept.count_change(change);
    kept
}
