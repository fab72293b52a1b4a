//! Opens the database with the options that recovery and replication rely on, and watches its files.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use raft_storage::{ExitGuard, GuardedDb, open_or_clean_up};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ChecksumType, ColumnFamily, DBCompressionType,
    DBRecoveryMode, DBWithThreadMode, DEFAULT_COLUMN_FAMILY_NAME, Direction, ErrorKind,
    IteratorMode, SingleThreaded, WriteBatch,
};
use tempfile::TempDir;

use super::Options;
use crate::{Damage, Fatal, damaged_database};

pub(super) const DATABASE: &str = "db";
/// The folder for the RocksDB checkpoints that snapshots need.
const COPIES: &str = "copies";
const RECORDS: &str = "raft_records";
/// Snapshots consist of table files, so a node must write only what the other nodes of a rolling upgrade can read.
const TABLE_FORMAT_VERSION: i32 = 5;

pub(super) type Db = DBWithThreadMode<SingleThreaded>;

pub(super) struct Database {
    pub(super) db: GuardedDb<Db>,
    /// The state folder.
    pub(super) folder: PathBuf,
    /// Whether a read on another thread has met damage, until the node asks for it.
    is_damaged: AtomicBool,
}

impl Database {
    pub(super) fn open(folder: &Path, options: &Options) -> Result<Self, Fatal> {
        // If a copy cannot be deleted now, the next start tries again.
        let _ = fs::remove_dir_all(folder.join(COPIES));
        fs::create_dir_all(folder.join(COPIES))?;

        let path = folder.join(DATABASE);
        fs::create_dir_all(&path)?;
        let logs = log_files(&path)?;
        for log in &logs {
            // RocksDB keeps the log of a killed process without syncing it. If a later power cut tore that file, the
            // database would not open.
            File::options().write(true).open(log)?.sync_all()?;
        }

        let guard = ExitGuard::acquire();
        let open = |database: &_| {
            open_or_clean_up(&path, || {
                Db::open_cf_with_opts(database, &path, families(options))
            })
        };
        let mut database = database_options(options)?;
        // Only `track_and_verify_wals` detects that one log file has lost its end while the next one has survived. It
        // refuses a database without a log file, such as a restored one, so opening it once must create that file.
        if logs.is_empty() {
            open(&database).map_err(read_error)?;
        }

        let database = database.get_options_from_string("track_and_verify_wals=true")?;
        Ok(Self {
            db: GuardedDb::new(open(&database).map_err(read_error)?, &guard),
            folder: folder.to_owned(),
            is_damaged: AtomicBool::new(false),
        })
    }

    pub(super) fn record_family(&self) -> Result<&ColumnFamily, Fatal> {
        let family = self.db.cf_handle(RECORDS);
        Ok(family.ok_or("the column family for records is missing")?)
    }

    pub(super) fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        let from = from.to_be_bytes();
        let start = IteratorMode::From(&from, Direction::Forward);
        self.db
            .iterator_cf(self.record_family()?, start)
            .take(16)
            .map(|record| {
                let (_, value) = record.map_err(read_error)?;
                Ok(value.into_vec())
            })
            .collect()
    }

    pub(super) fn note_damage(&self, error: &rocksdb::Error) {
        if error.kind() != ErrorKind::Corruption {
            return;
        }

        let was_damaged = self.is_damaged.swap(true, Ordering::Relaxed);
        if !was_damaged {
            tracing::error!(
                "a read has met damage in {}: {error}",
                self.folder.display()
            );
        }
    }

    pub(super) fn take_damage(&self) -> Option<Damage> {
        self.is_damaged
            .swap(false, Ordering::Relaxed)
            .then_some(Damage::File)
    }

    /// Creates a folder that is deleted when it is dropped, or else at the next start.
    pub(super) fn temporary_folder(&self) -> io::Result<TempDir> {
        let copies = self.folder.join(COPIES);
        fs::create_dir_all(&copies)?;
        tempfile::tempdir_in(copies)
    }

    /// Creates a RocksDB checkpoint, which consists mostly of hard links, in the subfolder [`DATABASE`] of the result.
    pub(super) fn link_files(&self) -> Result<TempDir, Fatal> {
        let copy = self.temporary_folder()?;
        Checkpoint::new(&*self.db)?
            .create_checkpoint(copy.path().join(DATABASE))
            .map_err(read_error)?;
        Ok(copy)
    }

    pub(super) fn check_files(&self) -> io::Result<()> {
        if (0..3).any(|_| self.has_all_files().unwrap_or(false)) {
            return Ok(());
        }

        // A RocksDB checkpoint flushes the write-ahead log, and then needs every other file except `CURRENT`.
        let check = || -> Result<(), Fatal> {
            fs::metadata(self.folder.join(DATABASE).join("CURRENT"))?;
            self.link_files().map(drop)
        };

        // RocksDB's errors have only a text, which differs between Unix and Windows.
        let is_missing = |text: &str| text.contains("No such file") || text.contains("cannot find");
        check().map_err(|error| {
            if is_missing(&error.to_string()) {
                damaged_database(format!("in {}: {error}", self.folder.display()))
            } else {
                io::Error::other(error)
            }
        })
    }

    /// Checks without a flush that all files exist. If RocksDB replaces a file meanwhile, the answer is a false "no".
    fn has_all_files(&self) -> Result<bool, Fatal> {
        let folder = self.folder.join(DATABASE);
        let log_bytes = || -> io::Result<u64> {
            log_files(&folder)?
                .into_iter()
                .map(|file| Ok(file.metadata()?.len()))
                .sum()
        };

        // The current file of the write-ahead log exists if a write makes it grow. Each running flush needs one
        // older file.
        let before = log_bytes()?;
        let empty = || Ok(WriteBatch::default());
        raft_storage::write_batch(
            &self.db,
            rocksdb::WriteOptions::default(),
            empty,
            Fatal::from,
        )?;

        let count = |property| -> Result<u64, Fatal> {
            let records = self
                .db
                .property_int_value_cf(self.record_family()?, property)?;
            let data = self.db.property_int_value(property)?;
            Ok(data.max(records).ok_or(property)?)
        };
        let running_flushes = count("rocksdb.num-immutable-mem-table")?;
        if log_files(&folder)?.len() as u64 <= running_flushes
            || count("rocksdb.num-blob-files")? > 0
        {
            return Ok(false);
        }

        let mut names = vec![fs::read_to_string(folder.join("CURRENT"))?];
        names.extend(self.db.live_files()?.into_iter().map(|table| table.name));
        let exists = |name: &String| folder.join(name.trim_matches(['/', '\n'])).is_file();
        Ok(log_bytes()? > before && names.iter().all(exists))
    }
}

pub(super) fn database_options(own: &Options) -> Result<rocksdb::Options, rocksdb::Error> {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_open_files(own.open_tables());
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(1 << 20);

    // After a power cut, recovery must stop at the first transaction that is missing from the write-ahead log.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Both column families are flushed together, so that the small records keep no old files of that log.
    options.set_atomic_flush(true);

    // Files reach the disk in small parts, because the syncs of the node's log would wait behind a large part.
    options.set_bytes_per_sync(1 << 20);
    options.set_wal_bytes_per_sync(1 << 20);

    // RocksDB would reserve more than 64 MiB for each log file, which can fill the disk right after a restore.
    options.get_options_from_string("allow_fallocate=false;avoid_flush_during_recovery=false")
}

/// Returns the names and the options of the column families.
pub(super) fn families(own: &Options) -> [(&'static str, rocksdb::Options); 2] {
    let mut table = BlockBasedOptions::default();
    table.set_format_version(TABLE_FORMAT_VERSION);
    table.set_checksum_type(ChecksumType::XXH3);
    table.set_block_cache(&Cache::new_lru_cache(own.cache_bytes));
    table.set_bloom_filter(10.0, false);

    // Partitions of filters and indexes are read through the cache, so they do not grow with the state. With
    // `cache_index_and_filter_blocks`, a file without partitions would load its whole filter again for each read.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);

    let family = |buffer_bytes, compression| {
        let mut options = rocksdb::Options::default();
        options.set_block_based_table_factory(&table);
        options.set_write_buffer_size(buffer_bytes);
        options.set_compression_type(compression);
        options
    };

    let mut data = family(own.write_buffer_bytes, DBCompressionType::Lz4);
    super::deletions::compact_early(&mut data);
    [
        (DEFAULT_COLUMN_FAMILY_NAME, data),
        (RECORDS, family(16 << 20, DBCompressionType::None)),
    ]
}

/// Returns the files of the write-ahead log.
fn log_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(folder)?
        .map(|file| Ok(file?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|end| end == "log"));
    Ok(files)
}

/// Converts the error of a read, so that the node recognises a wrong checksum as damage.
pub(super) fn read_error(error: rocksdb::Error) -> io::Error {
    match error.kind() {
        _ if error.as_ref().contains("Snappy") => io::Error::other(format!(
            "{error}. The database is compressed with Snappy: run `cargo add rocksdb@0.25 --no-default-features \
             --features snappy`, and build the program again"
        )),
        ErrorKind::Corruption => damaged_database(error),
        _ => io::Error::other(error),
    }
}
