//! Scans the log, and continues after damage.
//!
//! Invariants:
//! - An iterator shows the data of a single moment. It keeps its files open, even if they are deleted.
//! - When an iteration ends, its status is always checked. RocksDB also ends an iteration at a block that it cannot
//!   read, and reports this only in the status.
//! - An iterator is not used after an error, because it can repeat that error for an intact block.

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
    let mut runs = seek_run(db, from, through);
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
                let found = skip_unreadable(db, next, through);
                let unreadable = ScanItem::Unreadable {
                    from: next,
                    through: found.map(LogIndex::prev),
                    cause,
                };
                if !each(unreadable) {
                    return;
                }

                let Some(found) = found else {
                    return;
                };
                next = found;
                runs = new_iterator(db, through);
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

fn new_iterator(db: &RocksDb, through: LogIndex) -> DBRawIterator<'_> {
    let bounds = options::iterator_options(through);
    db.db.raw_iterator_cf_opt(db.family(options::LOG), bounds)
}

/// Returns an iterator at the run that contains `from`, which can start at a lower index, or at a neighbouring run.
fn seek_run(db: &RocksDb, from: LogIndex, through: LogIndex) -> DBRawIterator<'_> {
    let key = run::key(from);
    let mut runs = new_iterator(db, through);
    runs.seek_for_prev(key);
    if !runs.valid() && runs.status().is_ok() {
        runs.seek_to_first();
    }
    if current_run(db, &runs).is_ok() {
        return runs;
    }

    // Seeking backwards also reads the end of older files, and can fail on damage there that does not affect `from`. So
    // only seek forward.
    let mut runs = new_iterator(db, through);
    for start in (earliest_run_start(db, from).0..=from.0).rev() {
        runs.seek(run::key(LogIndex(start)));
        if runs.status().is_err() || runs.key().is_some_and(|found| *found <= key[..]) {
            break;
        }
    }
    runs
}

/// Returns the lowest index at which the run that contains `index` can start, without reading the log.
pub(super) fn earliest_run_start(db: &RocksDb, index: LogIndex) -> LogIndex {
    let records = db.records().unwrap_or_default();
    let pointer = records::find::<SnapshotPointer>(&records, "snapshot").unwrap_or_default();

    let earliest = LogIndex(index.0.saturating_sub(MAX_RUN_ENTRIES as u64 - 1));
    match pointer {
        Some(pointer) if pointer.log_start.index < index => {
            pointer.first_run_index.clamp(earliest, index)
        }
        _ => earliest,
    }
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
/// seeks forward in growing steps, and then bisects the last step, which can pass readable runs and the end of the log.
fn skip_unreadable(db: &RocksDb, from: LogIndex, through: LogIndex) -> Option<LogIndex> {
    let seek = |distance: u64| {
        let mut runs = new_iterator(db, through);
        runs.seek(run::key(LogIndex(from.0.saturating_add(distance))));
        current_run(db, &runs).map(|found| found.map(|(run, _)| run.first.index))
    };

    let mut unreadable = 0_u64;
    let mut readable = 1_u64;
    let mut first = loop {
        match seek(readable) {
            Ok(found) => break found,
            Err(_) => {
                unreadable = readable;
                readable = readable.checked_mul(2)?;
            }
        }
    };

    while readable - unreadable > 1 {
        let middle = unreadable.midpoint(readable);
        match seek(middle) {
            Ok(found) => {
                readable = middle;
                first = found;
            }
            Err(_) => unreadable = middle,
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use std::fs;

    use raft_core::{Entry, EntryKind, Term};

    use super::*;
    use crate::database::{Change, OpenMode};

    /// Writes runs that start at `indexes`, damages the one at `damaged`, and returns those that a scan finds.
    fn readable_runs(indexes: [u64; 4], damaged: u64) -> Vec<u64> {
        let dir = tempfile::tempdir().unwrap();
        let rocks = RocksDb::open(dir.path(), OpenMode::Create).unwrap();
        let text = |index: u64| format!("command number {index}").into_bytes();
        for index in indexes {
            // Each entry fills a block.
            let data = [text(index), vec![0; 40 << 10]].concat();
            let entry = Entry::new(Term(1), LogIndex(index), EntryKind::Command, data.into());
            let mut change = Change::new();
            change.put_entries(Term(1), &[&entry]);
            rocks.write(&mut change).unwrap();
        }

        rocks.db.flush_cf(rocks.family(options::LOG)).unwrap();
        let table = dir.path().join(&rocks.log_tables().unwrap()[0].name);
        drop(rocks);

        let mut bytes = fs::read(&table).unwrap();
        let wanted = text(damaged);
        let at = bytes
            .windows(wanted.len())
            .position(|window| window == wanted);
        bytes[at.unwrap()] ^= 1;
        fs::write(&table, bytes).unwrap();

        let rocks = RocksDb::open(dir.path(), OpenMode::ReadWhileInUse).unwrap();
        let mut readable = Vec::new();
        rocks.scan(LogIndex::ZERO, LogIndex::MAX, &mut |item| {
            if let ScanItem::Entries(run, _) = item {
                readable.push(run.first.index.0);
            }
            true
        });

        for index in readable.iter().map(|index| LogIndex(*index)) {
            let mut items = Vec::new();
            rocks.scan(index, index, &mut |item| {
                items.push(matches!(item, ScanItem::Entries(..)));
                false
            });
            assert_eq!(items, [true], "a scan from {index}");
        }
        readable
    }

    #[test]
    fn a_scan_finds_every_run_beside_a_damaged_block() {
        for indexes in [[9000, 9001, 9002, 9003], [11_130, 11_195, 11_273, 12_290]] {
            for damaged in indexes {
                let others: Vec<_> = indexes
                    .into_iter()
                    .filter(|index| *index != damaged)
                    .collect();
                assert_eq!(readable_runs(indexes, damaged), others);
            }
        }
    }
}
