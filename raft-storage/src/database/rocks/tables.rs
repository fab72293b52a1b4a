//! Limits the number of table files of the log.
//!
//! Each restart writes the content of the write-ahead log into a new table file, however small. Because keys only
//! increase, these files never overlap, and RocksDB moves them down its levels without merging them. So neighbouring
//! small files are merged here. Fewer than [`MIN_TABLES_PER_MERGE`] of them then remain between two large files.
//!
//! Invariants:
//! - Only small files are ever rewritten.
//! - A merge takes at most an eighth of the free space, because the store fails if a merge fills the disk.

use std::sync::atomic::Ordering;

use raft_core::LogIndex;
use rocksdb::{BottommostLevelCompaction, CompactOptions};

use super::{RocksDb, database_error, options::LOG};
use crate::{StorageError, format::run, platform};

/// Table files below this size in bytes are merged with their neighbours, if the disk has enough free space.
const SMALL_TABLE_BYTES: usize = 4 << 20;
/// Files with more entries than this are not merged. If commands compress well, even a full memtable produces a small
/// table file. Merging such files would cost a node under full load a tenth of its CPU time.
const SMALL_TABLE_ENTRIES: u64 = 4096;
/// Neighbouring small table files are merged as soon as there are this many.
const MIN_TABLES_PER_MERGE: usize = 8;
/// The maximum number of files that are merged at a time, so that closing the database does not take long.
const MAX_TABLES_PER_MERGE: usize = 16;

/// The key range and the size of a RocksDB table file that contains log entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TableFile {
    pub(super) name: String,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
    size_bytes: usize,
}

impl TableFile {
    /// Returns the indexes at which the first and the last run of the file start.
    pub(super) fn run_starts(&self) -> (LogIndex, LogIndex) {
        let index = |key| run::first_index_from_key(key).unwrap_or_default();
        (index(&self.first_key), index(&self.last_key))
    }

    /// Returns the approximate number of log entries in the file. All entries under the last key are counted as one.
    fn approx_entry_count(&self) -> u64 {
        let (first, last) = self.run_starts();
        last.0.saturating_sub(first.0) + 1
    }
}

impl RocksDb {
    /// Merges small table files of the log until there are only a few, or `should_continue` returns false.
    pub(super) fn merge_small_tables(
        &self,
        should_continue: impl Fn() -> bool,
    ) -> Result<(), StorageError> {
        let free_bytes = platform::free_bytes(&self.path).unwrap_or(u64::MAX);
        let mut tables = self.mergeable_tables()?;

        while should_continue()
            && let Some((first, last)) = next_merge_range(&tables, free_bytes)
        {
            let mut options = CompactOptions::default();
            options.set_exclusive_manual_compaction(false);
            // Without this option, RocksDB would not merge files that do not overlap.
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
            self.db
                .compact_range_cf_opt(self.family(LOG), Some(first), Some(last), &options);

            let before = tables.len();
            tables = self.mergeable_tables()?;
            if tables.len() >= before {
                // The number of files did not decrease. Either the merge has failed, which `Database::check_health`
                // reports, or the node creates files faster than they can be merged.
                break;
            }
        }
        Ok(())
    }

    fn mergeable_tables(&self) -> Result<Vec<TableFile>, StorageError> {
        let mut tables = self.log_tables()?;
        let from = LogIndex(self.merge_from.load(Ordering::Relaxed));
        tables.retain(|table| table.run_starts().0 >= from);
        Ok(tables)
    }

    /// Returns the table files of the log, in the order of their keys.
    pub(super) fn log_tables(&self) -> Result<Vec<TableFile>, StorageError> {
        let mut tables: Vec<_> = self
            .db
            .live_files()
            .map_err(database_error(&self.path, "list its files"))?
            .into_iter()
            .filter(|file| file.column_family_name == LOG)
            .map(|file| TableFile {
                name: file.name.trim_start_matches('/').to_owned(),
                first_key: file.start_key.unwrap_or_default(),
                last_key: file.end_key.unwrap_or_default(),
                size_bytes: file.size,
            })
            .collect();

        tables.sort_by(|one, other| one.first_key.cmp(&other.first_key));
        Ok(tables)
    }
}

/// Returns the first and the last key of the next small files to merge.
fn next_merge_range(tables: &[TableFile], free_bytes: u64) -> Option<(&[u8], &[u8])> {
    let fitting_bytes = free_bytes / 8 / MAX_TABLES_PER_MERGE as u64;
    let small_bytes = fitting_bytes.min(SMALL_TABLE_BYTES as u64) as usize;
    let small = |table: &TableFile| {
        table.size_bytes < small_bytes && table.approx_entry_count() < SMALL_TABLE_ENTRIES
    };

    let group = tables
        .chunk_by(|one, next| small(one) && small(next))
        .find(|group| group.len() >= MIN_TABLES_PER_MERGE)?;
    let last = group.get(MAX_TABLES_PER_MERGE - 1).or(group.last())?;
    Some((&group[0].first_key, &last.last_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the positions of the first and the last table file to merge, given the number of entries per file, the
    /// files' sizes and the free space.
    fn merge_range(entries: u64, sizes: &[usize], free_bytes: u64) -> Option<(u64, u64)> {
        let table = |(at, bytes): (u64, &usize)| TableFile {
            name: String::new(),
            first_key: run::key(LogIndex(at * entries)).into(),
            last_key: run::key(LogIndex((at + 1) * entries - 1)).into(),
            size_bytes: *bytes,
        };
        let tables: Vec<_> = (0..).zip(sizes).map(table).collect();

        let number = |key| run::first_index_from_key(key).unwrap().0 / entries;
        next_merge_range(&tables, free_bytes).map(|(first, last)| (number(first), number(last)))
    }

    fn merge_range_for_sizes(sizes: &[usize]) -> Option<(u64, u64)> {
        merge_range(10, sizes, u64::MAX)
    }

    #[test]
    fn only_neighbouring_small_tables_are_merged() {
        let large = SMALL_TABLE_BYTES;
        assert_eq!(merge_range_for_sizes(&[]), None);
        assert_eq!(merge_range_for_sizes(&[1; MIN_TABLES_PER_MERGE - 1]), None);
        assert_eq!(
            merge_range_for_sizes(&[1; MIN_TABLES_PER_MERGE]),
            Some((0, 7))
        );
        assert_eq!(merge_range_for_sizes(&[large; 100]), None);
        assert_eq!(merge_range_for_sizes(&[1; 100]), Some((0, 15)));

        let mut parted = vec![1; 15];
        parted[7] = large;
        assert_eq!(merge_range_for_sizes(&parted), None);
        parted.push(1);
        assert_eq!(merge_range_for_sizes(&parted), Some((8, 15)));
    }

    #[test]
    fn a_merge_takes_at_most_an_eighth_of_the_free_space() {
        let sizes = [(1 << 20) - 1; 100];
        let ranges = [0, 127, 128].map(|free_mib| merge_range(10, &sizes, free_mib << 20));
        assert_eq!(ranges, [None, None, Some((0, 15))]);
    }

    #[test]
    fn tables_with_many_compressed_entries_are_not_merged() {
        assert_eq!(merge_range(SMALL_TABLE_ENTRIES, &[1; 100], u64::MAX), None);
        assert_eq!(
            merge_range(SMALL_TABLE_ENTRIES - 1, &[1; 100], u64::MAX),
            Some((0, 15))
        );
    }
}
