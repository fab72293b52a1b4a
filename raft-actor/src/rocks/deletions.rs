//! Makes RocksDB remove deleted keys when they slow a range down. Until a compaction, a range steps over each of them.
//!
//! RocksDB's own `memtable_op_scan_flush_trigger` ignores reverse ranges, and acts only at the next write of a key.
//!
//! Invariant: nothing here changes a result, or waits for a compaction.

use rocksdb::perf::{PerfContext, PerfMetric};
use rocksdb::{DEFAULT_COLUMN_FAMILY_NAME, FlushOptions};

use super::database::Database;
use crate::Fatal;

/// The removal begins when a range meets this many deleted keys in a row.
const MAX_SKIPPED_KEYS: usize = 4096;
/// Fewer deleted keys than this are not worth a flush or a compaction.
const MIN_REMOVED_KEYS: usize = 1024;

/// Makes RocksDB compact each new file that has many deleted keys close together.
pub(super) fn compact_early(options: &mut rocksdb::Options) {
    options.add_compact_on_deletion_collector_factory(
        MIN_REMOVED_KEYS,
        MIN_REMOVED_KEYS * 3 / 4,
        0.0,
    );
}

/// Calls `seek`, and begins the removal if it steps over too many deleted keys.
pub(super) fn watch<T>(database: &Database, seek: impl FnOnce() -> T) -> T {
    let counters = PerfContext::default();
    let skipped = || counters.metric(PerfMetric::InternalDeleteSkippedCount);

    let before = skipped();
    let found = seek();
    if skipped() - before >= MAX_SKIPPED_KEYS as u64 {
        // After a failed flush, the next write fails and reports the cause.
        let _ = begin_removal(database);
    }
    found
}

fn begin_removal(database: &Database) -> Result<(), Fatal> {
    let db = &database.db;
    let count = |name| db.property_int_value(name).map(Option::unwrap_or_default);

    // RocksDB can move a file to the last level unchanged. It looks for such files when a snapshot is released.
    drop(db.snapshot());

    // If flushes outpaced the compactions, RocksDB would delay the writes.
    let is_idle =
        count("rocksdb.num-immutable-mem-table")? + count("rocksdb.num-running-compactions")? == 0;
    if is_idle && count("rocksdb.num-deletes-active-mem-table")? >= MIN_REMOVED_KEYS as u64 {
        let data = db
            .cf_handle(DEFAULT_COLUMN_FAMILY_NAME)
            .ok_or("the default column family is missing")?;
        let mut options = FlushOptions::default();
        options.set_wait(false);
        // The data must not become durable without its records.
        db.flush_cfs_opt(&[data, database.record_family()?], &options)?;
    }
    Ok(())
}
