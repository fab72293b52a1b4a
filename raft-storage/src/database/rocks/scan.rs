//! Scans the log, and continues after damage.
//!
//! Invariants:
//! - An iterator shows the data of a single moment. It keeps its files open, even if they are deleted.
//! - When an iteration ends, its status is always checked. RocksDB also ends an iteration at a block that it cannot
//!   read, and reports this only in the status.

use raft_core::LogIndex;
use rocksdb::DBRawIterator;

use super::{RocksDb, database_error, options};
use crate::{
    Damage, StorageError, StoredItem,
    database::{Database, ScanItem},
    format::{
        records::{self, SnapshotPointer},
        run::{self, MAX_RUN_ENTRIES, Run},
    },
};

/// Implements [`Database::scan`] for RocksDB.
pub(super) fn scan(
    db: &RocksDb,
    from: LogIndex,
    through: LogIndex,
    each: &mut dyn FnMut(ScanItem<'_>) -> bool,
) {
    let bounds = options::iterator_options(through);
    let mut runs = db.db.raw_iterator_cf_opt(db.family(options::LOG), bounds);
    seek_run(db, &mut runs, from);
    // The first index that has not been passed to `each` yet.
    let mut next = from;
    loop {
        let should_continue = match current_run(db, &runs) {
            Ok(None) => false,
            Ok(Some((run, value))) => {
                next = next.max(run.last_index().next());
                run.last_index() < from || each(ScanItem::Entries(run, value))
            }
            Err(error @ StorageError::Damaged { .. }) => each(ScanItem::Damaged(error)),
            Err(cause) => {
                let found = skip_unreadable(db, &mut runs, next);
                let unreadable = ScanItem::Unreadable {
                    from: next,
                    through: found.map(LogIndex::prev),
                    cause,
                };
                let (true, Some(found)) = (each(unreadable), found) else {
                    return;
                };
                next = found;
                runs.seek(run::key(found));
                continue;
            }
        };
        if !should_continue {
            return;
        }
        runs.next();
    }
}

/// Moves the iterator to the run that contains `from`, which can start at a lower index, or to a neighbouring run.
fn seek_run(db: &RocksDb, runs: &mut DBRawIterator<'_>, from: LogIndex) {
    let key = run::key(from);
    runs.seek_for_prev(key);
    if !runs.valid() && runs.status().is_ok() {
        runs.seek_to_first();
    }
    if current_run(db, runs).is_ok() {
        return;
    }
    // Seeking backwards also reads the end of older files, and can fail on damage there that does not affect `from`. So
    // only seek forward.
    for start in (earliest_run_start(db, from).0..=from.0).rev() {
        runs.seek(run::key(LogIndex(start)));
        if runs.status().is_err() || runs.key().is_some_and(|found| *found <= key[..]) {
            return;
        }
    }
}

/// Returns the lowest index at which the run that contains `index` can start, without reading the log.
pub(super) fn earliest_run_start(db: &RocksDb, index: LogIndex) -> LogIndex {
    let records = db.records().unwrap_or_default();
    let pointer = records::find::<SnapshotPointer>(&records, "snapshot").unwrap_or_default();
    let pointer = pointer.filter(|pointer| pointer.log_start.index < index);
    let earliest = LogIndex(index.0.saturating_sub(MAX_RUN_ENTRIES as u64 - 1));
    pointer.map_or(earliest, |pointer| {
        pointer.first_run_index.clamp(earliest, index)
    })
}

/// Returns the run of entries at the iterator's position, and its value. Only the header and the checksum are checked.
fn current_run<'i>(
    db: &dyn Database,
    runs: &'i DBRawIterator<'_>,
) -> Result<Option<(Run, &'i [u8])>, StorageError> {
    let Some((key, value)) = runs.item() else {
        runs.status().map_err(database_error(db.path(), "read"))?;
        return Ok(None);
    };
    let first = run::first_index_from_key(key)
        .ok_or_else(|| db.damage_error(StoredItem::Key, Damage::Length))?;
    match run::decode_header(first, value) {
        Ok(run) => Ok(Some((run, value))),
        Err(damage) => Err(db.damage_error(StoredItem::Run(first), damage)),
    }
}

/// Returns the index of the first readable run after an unreadable range that starts at or before `from`. The search
/// seeks forward in growing steps, and then moves back to the end of the unreadable range.
fn skip_unreadable(db: &RocksDb, runs: &mut DBRawIterator<'_>, from: LogIndex) -> Option<LogIndex> {
    let mut distance: u64 = 1;
    let mut first = loop {
        runs.seek(run::key(LogIndex(from.0.checked_add(distance)?)));
        if let Ok(found) = current_run(db, runs) {
            break found?.0.first.index;
        }
        distance = distance.checked_mul(2)?;
    };
    loop {
        runs.prev();
        match current_run(db, runs) {
            Ok(Some((run, _))) if run.first.index >= from => first = run.first.index,
            _ => return Some(first),
        }
    }
}
