//! Writes the copy of a damaged data folder, and reports what that copy lacks.
//!
//! The damaged folder has most facts twice: in its store and in its mark file. The copy takes the newer of the two. If a
//! fact is not certain, it is reported as [missing](RepairReport::missing). Such a copy is disabled, because its node
//! could vote twice, or lack an entry that counts towards a majority.

use std::{cmp::Ordering, path::Path};

use raft_core::{HardState, LogId};

use super::{
    RepairReport, end, index,
    sources::{ProvenLog, Source},
};
use crate::{
    DurableState, StorageError, StoreKind,
    database::Change,
    folder::{
        mark::{INCOMPLETE_REPAIR, Mark, MarkRecord},
        state::{SET_ASIDE_FOLDER, STATE_FOLDER, copy_state, set_state_aside},
        store::state::{self, NodeRecords},
    },
    format::records::{self, FolderOwner},
    notes::{COPY, DECLARED_WRONG, DOUBT, MINORITY, OUTVOTED, RESPONSES_CONFIRMED, TIE},
    offline::{BackupSummary, OfflineError, backup::create_folder},
};

/// Creates the folder `to` with the entries that can be proven, and adds whatever it lacks to `report`. The first source
/// is the damaged folder `dir`, and `mark` is its mark file, if that is readable.
///
/// Returns `None`, and writes nothing, if the folder's identity is lost or no intact snapshot fits the remaining log.
pub(super) fn write_copy(
    dir: &Path,
    mark: Option<MarkRecord>,
    sources: &[Source],
    to: &Path,
    report: &mut RepairReport,
) -> Result<Option<BackupSummary>, OfflineError> {
    let own = &sources[0];
    let marked = mark.map(|mark| mark.required).unwrap_or_default();
    let missing = &mut report.missing;
    let mut change = Change::new();

    let certain_end = find_certain_end(dir, mark, own, missing)?;
    let hard_state = find_last_vote(own, marked.hard_state, missing);
    let loaded = load_records(own, marked.records, missing);
    let mut records = copy_records(own, loaded, &mut change);
    let Some(owner) = find_owner(own, mark, missing) else {
        return Ok(None);
    };
    state::put(&mut change, "identity", &owner);
    state::put(&mut change, "hard_state", &hard_state);

    // Without a certain end, the copy is disabled anyway, and keeps as many entries as possible for a recovery.
    let last = certain_end.unwrap_or(std::cmp::max_by_key(own.last(), marked.position, index));
    let Some(log) = ProvenLog::longest(sources, last, report) else {
        return Ok(None);
    };

    // If the snapshot comes from another node, this node no longer has an outvoted state. But it only repeats that node's
    // state, so it must have no vote in comparisons.
    let copied_at = log.copied_snapshot_index();
    if copied_at.is_some() {
        records.set_cursor(&mut change, COPY, copied_at);
        records.set_cursor(&mut change, OUTVOTED, None);
        records.count_change(&mut change);
    }

    let is_complete = report.missing.is_empty();
    let store = mark.map_or(StoreKind::Segments, |mark| mark.store);
    let mut new_mark = MarkRecord::new(owner.node, owner.incarnation, store);
    new_mark.has_format_5 = mark.is_some_and(|mark| mark.has_format_5);
    if !is_complete {
        // A node does not start on a folder that has a conversion id.
        new_mark.conversion_id = Some(INCOMPLETE_REPAIR);
    }
    new_mark.required = DurableState {
        starts: owner.start_count,
        records: records.revision,
        hard_state,
        position: log.last,
    };

    let copy = create_folder(to, new_mark, |db, to| {
        log.copy_snapshot(to, &mut change)?;
        copy_state(&dir.join(SET_ASIDE_FOLDER), &to.join(SET_ASIDE_FOLDER))?;

        // A node rejects a database that is ahead of its log, or whose snapshot was dropped. So such a copy gets the
        // state machine's database only if the node could not rebuild that database from the snapshot and the log.
        let accepts_database = is_complete && !log.has_dropped_snapshot();
        if accepts_database || log.has_checkpoint() {
            copy_state(&dir.join(STATE_FOLDER), &to.join(STATE_FOLDER))?;
        }
        // The note `OUTVOTED` is gone, so the node must not continue with the outvoted database.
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

/// Returns the entry that was the last one before the damage, if that is certain.
fn find_certain_end(
    dir: &Path,
    mark: Option<MarkRecord>,
    own: &Source,
    missing: &mut Vec<String>,
) -> Result<Option<LogId>, StorageError> {
    let mut last = None;
    match mark {
        // The remaining half of a damaged mark file may be outdated, so both halves must be intact.
        Some(mark) if matches!(Mark::find_damage(dir), Ok([None, None])) => {
            last = end::last_entry(dir, mark, own)?;
            if last.is_none() {
                missing.push("the last write, which may have been acknowledged".to_owned());
            }
        }
        _ => missing
            .push("the mark file, which records the last vote and the end of the log".to_owned()),
    }

    // A conversion or an earlier repair has disabled this folder, so the node may have continued in another one.
    if mark.is_some_and(|mark| mark.conversion_id.is_some()) {
        missing.push("all writes since this folder was disabled".to_owned());
    }
    Ok(last)
}

/// Returns the later of the votes in the store and in the mark file. Within a term, a vote is later than no vote.
fn find_last_vote(own: &Source, marked: HardState, missing: &mut Vec<String>) -> HardState {
    let stored: HardState = own.record("hard_state").unwrap_or_default();
    let rank = |state: HardState| (state.term, state.voted_for.is_some());

    match rank(stored).cmp(&rank(marked)) {
        Ordering::Greater => stored,
        Ordering::Less => marked,
        Ordering::Equal => {
            // A node votes once in a term, so one of two different votes is wrong.
            if stored != marked {
                missing.push("the last vote".to_owned());
            }
            marked
        }
    }
}

/// Returns the records if they match their checksum. They are outdated if the mark file has a higher revision.
fn load_records(
    own: &Source,
    marked_revision: u64,
    missing: &mut Vec<String>,
) -> Option<NodeRecords> {
    let loaded = NodeRecords::load(&*own.db).ok();

    let is_current = loaded
        .as_ref()
        .is_some_and(|records| records.revision >= marked_revision);
    if !is_current {
        missing.push("a change of the members, the cluster id or the cursors".to_owned());
    }
    loaded
}

/// Combines the identities in the mark file and in the store. Returns `None` if neither is readable.
fn find_owner(
    own: &Source,
    mark: Option<MarkRecord>,
    missing: &mut Vec<String>,
) -> Option<FolderOwner> {
    let stored: Option<FolderOwner> = own.record("identity");
    let Some(mark) = mark else {
        return stored;
    };

    // A store with another incarnation comes from another data folder.
    if stored.is_some_and(|owner| owner.incarnation != mark.incarnation) {
        missing.push("the log store of this folder".to_owned());
    }

    // Peers take a folder with fewer starts than they have seen for an old copy, and refuse it.
    let stored_starts = stored.map_or(0, |owner| owner.start_count);
    Some(FolderOwner {
        node: mark.owner.or(stored.and_then(|owner| owner.node)),
        incarnation: mark.incarnation,
        start_count: mark.required.starts.max(stored_starts),
    })
}

/// Adds all records except the snapshot pointer to `change`, and returns them. `loaded` is `None` if the records do not
/// match their checksum. In that case, only the readable notes and the records that a recovery needs are kept.
pub(super) fn copy_records(
    own: &Source,
    loaded: Option<NodeRecords>,
    change: &mut Change,
) -> NodeRecords {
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
    for name in [
        COPY,
        DECLARED_WRONG,
        DOUBT,
        MINORITY,
        OUTVOTED,
        RESPONSES_CONFIRMED,
        TIE,
    ] {
        kept.set_cursor(change, name, own.note(name));
    }
    kept.count_change(change);
    kept
}
