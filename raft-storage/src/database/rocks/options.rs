//! The settings of the database, with the reasons for them. All other settings have RocksDB's default values on
//! purpose.

use raft_core::LogIndex;
use rocksdb::{
    BlockBasedOptions, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, Options,
    ReadOptions, WriteOptions,
};

use crate::{format::run, platform::open_files_limit};

/// The column family of the log entries.
pub(super) const LOG: &str = "log";
/// The column family for everything other than log entries, such as the term and the vote.
pub(super) const STATE: &str = "state";

/// The size of a memtable with log entries. A restart has to read up to this much from the write-ahead log, and a
/// compaction cannot free that space yet. Measured in November 2026 on a shared disk: 16, 32 and 64 MiB have the same
/// write throughput. 64 MiB needs twice the memory and disk space of 32 MiB, and takes 1.7 times as long to open. In
/// one measurement, 8 MiB halved the throughput with batches of 1,024 entries.
const MEMTABLE_BYTES: usize = 32 << 20;
/// RocksDB's default size for the files that a compaction writes.
const MAX_TABLE_BYTES: u64 = 64 << 20;
/// RocksDB writes table files to the disk in pieces of this many bytes.
const TABLE_WRITE_BYTES: u64 = 256 << 10;
/// The highest rate at which RocksDB writes table files. A lower limit shortens the slowest commits further, but delays
/// a sudden burst of large commands.
const MAX_FLUSH_BYTES_PER_SECOND: i64 = 1920 << 20;
/// The number of old write-ahead log files that are kept for reuse.
const RECYCLED_WAL_FILES: usize = 2;
/// The minimum and the maximum number of table files that stay open. Within this range, the number is an eighth of the
/// process's limit of open files, so that enough file descriptors are left for connections.
const OPEN_TABLES_RANGE: (u64, u64) = (20, 128);
/// The memtable size for records other than log entries. These records take a few hundred bytes, and are rewritten with
/// each vote.
const STATE_MEMTABLE_BYTES: usize = 4 << 20;

/// Returns the options of the database. If `fresh` is set, the database may be created, because nothing depends on it
/// yet. Otherwise, a missing database or column family means that data was lost, and must be reported.
pub(super) fn database_options(fresh: bool) -> Options {
    let mut options = Options::default();
    options.create_if_missing(fresh);
    options.create_missing_column_families(fresh);

    // Every write is passed to the file at once and synced by its own call. So acknowledged data cannot wait in another
    // buffer.
    options.set_manual_wal_flush(false);
    // Every write is synced anyway. An additional sync in the background would only slow it down.
    options.set_wal_bytes_per_sync(0);

    // Sync table files in small pieces. Otherwise, a whole table file reaches the disk at once, and the syncs of the
    // log wait behind it.
    options.set_bytes_per_sync(TABLE_WRITE_BYTES);
    options.set_writable_file_max_buffer_size(TABLE_WRITE_BYTES);
    // Spread each flush over time, so that the syncs of the log do not wait behind it. RocksDB adapts the rate to the
    // writes, between this limit and a twentieth of it. The rate limiter is refilled every 1,000 µs, and the rate is
    // adapted after 100 refills.
    options.set_auto_tuned_ratelimiter(MAX_FLUSH_BYTES_PER_SECOND, 1_000, 10);

    // A power failure can damage the last record, and after that, the database must open. So recovery stops at the
    // first damaged record instead of failing. It does the same, without an error, if the damage is in the middle; the
    // mark file detects this. The alternatives are worse: tolerate-tail refuses some ordinary power failures and
    // accepts some real losses, and skip-any opens a database with gaps.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Make RocksDB refuse to open if a closed write-ahead log file is missing or too short.
    options.set_track_and_verify_wals_in_manifest(true);

    // Log files are written over old ones, whose blocks and length are already on disk. So a sync does not have to wait
    // for the journal of the file system. In a direct comparison, this gave 1.4 to 1.9 times the entries per second,
    // and 0.5 to 0.7 times the median latency. Each record contains the number of its log file, so that old records
    // after the end are recognised. Point-in-time recovery continues with the next file only if it continues where this
    // one ends (tests/recycled_log.rs simulates incomplete writes). The first two log files after a restart are new,
    // because RocksDB does not reuse the files of an earlier process.
    options.set_recycle_log_file_num(RECYCLED_WAL_FILES);

    // Both column families are flushed together. Otherwise, if a log file is damaged, recovery could find entries
    // without the vote from the same time.
    options.set_atomic_flush(true);
    options.set_paranoid_checks(true);
    // Recovery writes the content of the log files into synced table files before anything is read
    // (`avoid_flush_during_recovery` stays off). After a kill, this content may only have been in the page cache.

    // Without a limit, every table file would stay open. Their number grows with the log, until the process cannot open
    // more files. If a file was closed, reading old entries has to open it and read its index again. The limit also
    // bounds the memory for these indexes, which take about 30 KiB for each file.
    let (min_tables, max_tables) = OPEN_TABLES_RANGE;
    let open_tables = (open_files_limit() / 8).clamp(min_tables, max_tables);
    options.set_max_open_files(open_tables as i32);
    // By default, RocksDB starts 16 threads per column family at startup, although there are only a few files to open.
    options.set_max_file_opening_threads(1);

    // Nothing reads the statistics that RocksDB would add to its log messages.
    options.set_stats_dump_period_sec(0);
    options
}

/// Returns the options for a read-only database. If another process is writing to it, all its files are opened up
/// front, so that they stay readable if that process deletes them. A long log then needs a high limit of open files.
pub(super) fn read_only_options(written: bool) -> Options {
    let mut options = database_options(false);
    if written {
        options.set_max_open_files(-1);
    }
    options
}

/// Returns our column families and any others that exist. RocksDB only opens a database if all its column families are
/// listed. If a newer version has added some, the user should get a version error instead of RocksDB's error.
pub(super) fn column_families(
    existing_families: &[String],
    max_file_bytes: u64,
) -> Vec<ColumnFamilyDescriptor> {
    // The unused default family is listed because RocksDB preallocates log files for the largest memtable.
    let own = [LOG, STATE, rocksdb::DEFAULT_COLUMN_FAMILY_NAME];
    let others = existing_families
        .iter()
        .map(String::as_str)
        .filter(|name| !own.contains(name));
    let mut names = own.to_vec();
    names.extend(others);

    names
        .into_iter()
        .map(|name| ColumnFamilyDescriptor::new(name, column_family_options(name, max_file_bytes)))
        .collect()
}

fn column_family_options(name: &str, max_file_bytes: u64) -> Options {
    let mut options = Options::default();
    let memtable = if name == LOG {
        MEMTABLE_BYTES
    } else {
        STATE_MEMTABLE_BYTES
    };
    options.set_write_buffer_size(max_file_bytes.min(memtable as u64) as usize);
    options.set_target_file_size_base(max_file_bytes.min(MAX_TABLE_BYTES));

    // Old entries are deleted as whole table files, which RocksDB does not do in level 0. A flushed file does not
    // overlap with any other, so it is moved to level 1 without rewriting it.
    options.set_level_zero_file_num_compaction_trigger(1);
    // LZ4 needs little CPU time. It only applies to table files: data in memory is not compressed.
    options.set_compression_type(DBCompressionType::Lz4);

    let mut table = BlockBasedOptions::default();
    // There is no Bloom filter, because the log is read in order, starting from an existing key. Values have up to 64
    // KiB, so smaller blocks would contain only one value, too.
    table.set_block_size(32 << 10);
    options.set_block_based_table_factory(&table);
    options
}

/// Returns the options for writes. Every write is synced.
pub(super) fn write_options() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    options.disable_wal(false);
    options
}

/// Returns the options for an iterator over the runs of entries of this Raft group that start at or before `through`.
/// Without limits, an iterator would also visit the tombstones of removed entries, and other groups.
pub(super) fn iterator_options(through: LogIndex) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(run::key(LogIndex::ZERO));
    options.set_iterate_upper_bound(upper_bound(through));
    options.set_verify_checksums(true);
    // The log is read in order, so what was read is not needed again. Not caching it saves a quarter of the reader's
    // CPU time per megabyte.
    options.fill_cache(false);
    options
}

/// Returns the first key after all runs of entries of this Raft group that start at or before `last`.
pub(super) fn upper_bound(last: LogIndex) -> [u8; 16] {
    match last.0.checked_add(1) {
        Some(next) => run::key(LogIndex(next)),
        None => run::key_of_next_group(),
    }
}
