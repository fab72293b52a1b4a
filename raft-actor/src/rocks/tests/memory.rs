//! Tests that the filters and indexes of the table files stay within `cache_bytes`.

use rocksdb::{BlockBasedOptions, WriteBatch};

use super::super::database::{DATABASE, Database, Db, database_options, families};
use super::*;

const KEYS: u32 = 400_000;
/// The filters take 10 bits for each key.
const FILTER_BYTES: u64 = KEYS as u64 * 10 / 8;
const CACHE_BYTES: usize = 128 << 10;

fn open(folder: &Path) -> Database {
    Database::open(folder, &Options::new().cache_bytes(CACHE_BYTES)).unwrap()
}

/// Opens the database with the options of an older release, which writes one filter and one index for each file.
fn open_without_partitions(folder: &Path) -> Db {
    let mut table = BlockBasedOptions::default();
    table.set_format_version(5);
    table.set_bloom_filter(10.0, false);

    let own = Options::new();
    let families = families(&own).map(|(name, mut options)| {
        options.set_block_based_table_factory(&table);
        (name, options)
    });
    let options = database_options(&own).unwrap();
    Db::open_cf_with_opts(&options, folder.join(DATABASE), families).unwrap()
}

/// Writes the even keys into a table file.
fn fill(db: &Db) {
    let mut batch = WriteBatch::default();
    for number in 0..KEYS {
        batch.put((2 * number).to_be_bytes(), [0; 16]);
    }
    db.write(batch).unwrap();
    db.flush().unwrap();
}

/// Reads present and absent keys from all parts of the file.
fn check_keys(db: &Db) {
    for key in (0..2 * KEYS).step_by(101) {
        let value = db.get(key.to_be_bytes()).unwrap();
        assert_eq!(value.is_some(), key.is_multiple_of(2), "key {key}");
    }
}

#[test]
fn filters_and_indexes_stay_within_the_cache() {
    let folder = tempfile::tempdir().unwrap();
    let database = open(folder.path());
    fill(&database.db);
    check_keys(&database.db);

    let bytes = |property| database.db.property_int_value(property).unwrap().unwrap();
    let outside = bytes("rocksdb.estimate-table-readers-mem");
    assert!(outside < FILTER_BYTES / 20, "{outside} bytes");
    assert!(bytes("rocksdb.block-cache-usage") <= CACHE_BYTES as u64);
}

/// In a rolling upgrade, snapshots carry table files in both directions.
#[test]
fn files_with_and_without_partitions_can_be_exchanged() {
    let folder = tempfile::tempdir().unwrap();
    fill(&open(folder.path()).db);
    check_keys(&open_without_partitions(folder.path()));

    let folder = tempfile::tempdir().unwrap();
    fill(&open_without_partitions(folder.path()));
    check_keys(&open(folder.path()).db);
}
