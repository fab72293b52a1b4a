//! Rereads the entries in the table files of a running node from the disk.
//!
//! RocksDB cannot reread its other data while it is open: the write-ahead log, the MANIFEST, and the index and the
//! footer of a table file. The table files with the records are not checked, because no compaction of the log heals them.

use std::{fs::File, sync::atomic::Ordering};

use raft_core::LogIndex;

use super::{RocksDb, options, tables::TableFile};
use crate::{
    database::{CHECK_STEP_BYTES, CheckResult, Database},
    format::run::{self, MAX_RUN_ENTRIES},
    platform,
};

/// The position of the check before its first step.
const START_OF_PASS: u64 = 0;
/// The position of the check after its last step.
const END_OF_PASS: u64 = u64::MAX;

/// The entries from the start of one table file to the start of the next. Files can overlap, so several of them can
/// contain entries of one section.
struct Section {
    first: LogIndex,
    last: LogIndex,
    /// The first entry of the section before this one.
    previous: Option<LogIndex>,
}

impl Section {
    /// Returns the section that contains the entry `index`. `tables` are sorted, and the log begins at `log_first`.
    fn containing(index: LogIndex, tables: &[TableFile], log_first: LogIndex) -> Option<Self> {
        let starts = || tables.iter().map(|table| first_entry(table).max(log_first));

        let first = starts().rfind(|start| *start <= index)?;
        let last = match starts().find(|start| *start > index) {
            Some(next) => next.prev(),
            None => tables.iter().map(last_entry_bound).max()?,
        };
        let previous = starts().rfind(|start| *start < first);

        Some(Self {
            first,
            last,
            previous,
        })
    }
}

impl RocksDb {
    /// Implements [`Database::check`]. `position` is the index of the next entry to check.
    ///
    /// A pass goes from the newest [`Section`] to the oldest one, and reads each of them forwards.
    pub(super) fn check_next(&self, first: LogIndex, position: &mut u64) -> CheckResult {
        let tables = self.log_tables().map_err(|error| (LogIndex::ZERO, error))?;

        let from = match (*position, tables.last()) {
            (END_OF_PASS, _) | (_, None) => return Ok(None),
            (START_OF_PASS, Some(newest)) => first_entry(newest),
            (index, _) => LogIndex(index),
        };
        // The log may have been compacted since the last step.
        let from = from.max(first);
        let Some(section) = Section::containing(from, &tables, first) else {
            return Ok(None);
        };

        if from == section.first {
            self.drop_cached_tables(&tables, from);
        }

        // Reading a run verifies its checksum.
        let mut next = from;
        let mut bytes = 0;
        let read = (self as &dyn Database).for_each_run(from, section.last, |run, value| {
            next = run.last_index().next();
            bytes += value.len() as u64;
            Ok(bytes < CHECK_STEP_BYTES)
        });

        // After an error, the check continues with the previous section, so that it also finds older damage.
        let is_section_unfinished = bytes >= CHECK_STEP_BYTES && next <= section.last;
        *position = if is_section_unfinished {
            next.0
        } else {
            section.previous.map_or(END_OF_PASS, |previous| previous.0)
        };

        match read {
            Ok(()) => Ok(Some(bytes)),
            Err(error) => Err((self.isolate_table(next), error)),
        }
    }

    /// Removes the table files that can contain `index` from the page cache, which would hide damage on the disk.
    fn drop_cached_tables(&self, tables: &[TableFile], index: LogIndex) {
        for table in tables {
            let can_contain = first_entry(table) <= index && index <= last_entry_bound(table);
            if can_contain && let Ok(file) = File::open(self.path.join(&table.name)) {
                platform::drop_cache(&file);
            }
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

fn first_entry(table: &TableFile) -> LogIndex {
    let (first_run, _) = table.run_starts();
    first_run
}

/// Returns the highest index that a table file can contain. Its keys only say where its last run starts.
fn last_entry_bound(table: &TableFile) -> LogIndex {
    let (_, last_run) = table.run_starts();
    last_possible_entry(last_run)
}

/// Returns the highest index that a run can contain if it starts at `first`.
fn last_possible_entry(first: LogIndex) -> LogIndex {
    LogIndex(first.0.saturating_add(MAX_RUN_ENTRIES as u64 - 1))
}
