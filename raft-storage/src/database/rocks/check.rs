//! Rereads the entries in the table files of a running node from the disk.
//!
//! RocksDB cannot reread its other data while it is open: the write-ahead log, the MANIFEST, and the index and the
//! footer of a table file. The table files with the records are not checked, because no compaction of the log heals them.

use std::{fs::File, sync::atomic::Ordering};

use raft_core::LogIndex;

use super::{RocksDb, options};
use crate::{
    database::{CHECK_STEP_BYTES, CheckResult, Database},
    format::run::{self, MAX_RUN_ENTRIES},
    platform,
};

/// The position of the check after its last step.
const END_OF_PASS: u64 = u64::MAX;

impl RocksDb {
    /// Implements [`Database::check`]. `position` is the index of the next entry to check.
    pub(super) fn check_next(&self, first: LogIndex, position: &mut u64) -> CheckResult {
        let tables = self.log_tables().map_err(|error| (LogIndex::ZERO, error))?;
        let starts = || tables.iter().map(|table| table.run_starts().0.max(first));

        let from = match *position {
            0 => starts().next_back(),
            END_OF_PASS => None,
            index => Some(LogIndex(index).max(first)),
        };
        let Some(from) = from else {
            return Ok(None);
        };
        let Some(start) = starts().rfind(|start| *start <= from) else {
            return Ok(None);
        };

        let mut last = LogIndex::ZERO;
        for table in tables.iter().filter(|table| table.run_starts().0 <= from) {
            let table_last = last_possible_entry(table.run_starts().1);
            last = last.max(table_last);
            if from == start
                && from <= table_last
                && let Ok(file) = File::open(self.path.join(&table.name))
            {
                platform::drop_cache(&file);
            }
        }
        let through = starts()
            .find(|start| *start > from)
            .map_or(last, LogIndex::prev);

        let mut next = from;
        let mut bytes = 0;
        let read = (self as &dyn Database).for_each_run(from, through, |run, value| {
            next = run.last_index().next();
            bytes += value.len() as u64;
            Ok(bytes < CHECK_STEP_BYTES)
        });

        *position = if bytes >= CHECK_STEP_BYTES && next <= through {
            next.0
        } else {
            starts()
                .rfind(|older| *older < start)
                .map_or(END_OF_PASS, |older| older.0)
        };

        match read {
            Ok(()) => Ok(Some(bytes)),
            Err(error) => Err((self.isolate_table(next), error)),
        }
    }

    /// Stops merging the table files that can contain `index`, and returns their last entry.
    pub(super) fn isolate_table(&self, index: LogIndex) -> LogIndex {
        let tables = self.log_tables().unwrap_or_default();
        let last_run = tables
            .iter()
            .map(|table| table.run_starts())
            .filter(|(first, _)| *first <= index)
            .map(|(_, last)| last)
            .max();
        let Some(last_run) = last_run else {
            return index;
        };
        self.merge_from
            .fetch_max(last_run.next().0, Ordering::Relaxed);

        // The last run may be unreadable, so find its end from the start of the next one.
        let latest = last_possible_entry(last_run);
        let bounds = options::iterator_options(latest);
        let mut runs = self
            .db
            .raw_iterator_cf_opt(self.family(options::LOG), bounds);
        runs.seek(run::key(last_run.next()));
        let next = runs.key().and_then(run::first_index_from_key);
        next.map_or(latest, LogIndex::prev).max(index)
    }
}

/// Returns the highest index that a run can contain if it starts at `first`.
fn last_possible_entry(first: LogIndex) -> LogIndex {
    LogIndex(first.0.saturating_add(MAX_RUN_ENTRIES as u64 - 1))
}
