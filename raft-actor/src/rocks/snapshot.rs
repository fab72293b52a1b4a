//! Snapshots, which consist of the files of a RocksDB checkpoint.
//!
//! Each file is written as the length of its name (1 byte), the name, its size (8 bytes, big-endian) and its content. A
//! zero byte ends the list.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use raft_storage::{ExitGuard, GuardedDb};
use rocksdb::{
    Cache, DBRawIteratorWithThreadMode, DEFAULT_COLUMN_FAMILY_NAME, Env, ReadOptions, WriteBatch,
    WriteOptions,
};

use super::Options;
use super::database::{DATABASE, Database, Db, database_options, families, read_error};
use crate::machine::disk::copy_file;
use crate::{Fatal, SnapshotWriter};

pub(super) fn take(database: &Database) -> Result<SnapshotWriter, Fatal> {
    let copy = database.link_files()?;
    Ok(Box::new(move |to| {
        let folder = copy.path().join(DATABASE);
        verify(&folder).map_err(read_error)?;
        write_files(&folder, to)
    }))
}

pub(super) fn restore(empty: &Path, from: &mut dyn Read) -> Result<(), Fatal> {
    let folder = empty.join(DATABASE);
    fs::create_dir(&folder)?;

    while let Some(name) = read_name(from)? {
        let mut size = [0; 8];
        from.read_exact(&mut size)?;
        let mut file = File::create_new(folder.join(name))?;
        copy_exactly(from, &mut file, u64::from_be_bytes(size))?;
    }

    // Without this file, `open` would create an empty database.
    if !folder.join("CURRENT").try_exists()? {
        return Err("the snapshot contains no RocksDB database".into());
    }
    Ok(())
}

/// Returns the file `path`, which has the format of a snapshot, or the keys of the database in the folder `path`. The keys
/// are written to new table files, so that nothing depends on the options of that database.
pub(super) fn first_state(own: &Database, path: &Path) -> Result<SnapshotWriter, Fatal> {
    if !path.is_dir() {
        return Ok(copy_file(path)?);
    }

    let guard = ExitGuard::acquire();
    // Only the stored options say where the write-ahead log is.
    let (mut options, _) =
        rocksdb::Options::load_latest(path, Env::new()?, true, Cache::new_lru_cache(0)).map_err(
            |error| format!("this folder has no RocksDB database that can be read: {error}"),
        )?;
    options.set_max_open_files(Options::new().open_tables());

    let mut names = Db::list_cf(&options, path)?;
    names.retain(|name| name != DEFAULT_COLUMN_FAMILY_NAME);
    if !names.is_empty() {
        return Err(format!(
            "the database must have only the default column family, but has {names:?}"
        )
        .into());
    }

    let source = Db::open_for_read_only(&options, path, false).map_err(read_error)?;
    let source = GuardedDb::new(source, &guard);
    drop(guard);

    let folder = own.temporary_folder()?;
    let target = Database::open(folder.path(), &Options::new())?;

    let mut rows = full_scan(|options| source.raw_iterator_opt(options));
    while rows.valid() {
        let mut batch = WriteBatch::default();
        while let Some((key, value)) = rows.item()
            && batch.size_in_bytes() < 1 << 20
        {
            batch.put(key, value);
            rows.next();
        }

        let mut without_log = WriteOptions::default();
        without_log.disable_wal(true);
        let copy = || Ok(WriteBatch::from_data(batch.data()));
        raft_storage::write_batch(&target.db, without_log, copy, Fatal::from)?;
    }
    rows.status().map_err(read_error)?;

    let write = take(&target)?;
    Ok(Box::new(move |to| {
        let _folder = folder;
        write(to)
    }))
}

/// Returns an iterator at the first key, which does not fill the cache.
fn full_scan<'a>(
    iterator: impl FnOnce(ReadOptions) -> DBRawIteratorWithThreadMode<'a, Db>,
) -> DBRawIteratorWithThreadMode<'a, Db> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let mut rows = iterator(options);
    rows.seek_to_first();
    rows
}

/// Reads the whole database in `folder`, which makes RocksDB verify the checksum of each block.
fn verify(folder: &Path) -> Result<(), rocksdb::Error> {
    let guard = ExitGuard::acquire();
    let options = Options::new().max_open_files(32);
    let families = families(&options);
    let names = families.each_ref().map(|(name, _)| *name);
    let db =
        Db::open_cf_with_opts_for_read_only(&database_options(&options)?, folder, families, false)?;
    let db = GuardedDb::new(db, &guard);
    drop(guard);

    for family in names.iter().filter_map(|name| db.cf_handle(name)) {
        let mut rows = full_scan(|options| db.raw_iterator_cf_opt(&family, options));
        while rows.valid() {
            rows.next();
        }
        rows.status()?;
    }
    Ok(())
}

fn write_files(folder: &Path, to: &mut dyn Write) -> io::Result<()> {
    // The list comes first, so that a folder that is deleted meanwhile causes an error instead of a shorter snapshot.
    for entry in fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        let mut file = File::open(entry.path())?;
        let size = file.metadata()?.len();

        to.write_all(&[u8::try_from(name.len()).map_err(io::Error::other)?])?;
        to.write_all(name.as_encoded_bytes())?;
        to.write_all(&size.to_be_bytes())?;
        copy_exactly(&mut file, to, size)?;
    }
    to.write_all(&[0])
}

/// Reads the name of the next file, or `None` at the end. It cannot name a file in another folder.
fn read_name(from: &mut dyn Read) -> Result<Option<String>, Fatal> {
    let mut length = [0];
    from.read_exact(&mut length)?;
    let mut name = vec![0; length[0].into()];
    from.read_exact(&mut name)?;
    let name = String::from_utf8(name)?;

    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if name.starts_with('.') || !name.chars().all(is_plain) {
        return Err(format!("the snapshot contains the invalid file name {name:?}").into());
    }
    Ok(if name.is_empty() { None } else { Some(name) })
}

fn copy_exactly(from: &mut dyn Read, to: &mut dyn Write, size: u64) -> io::Result<()> {
    let copied = io::copy(&mut from.take(size), to)?;
    if copied != size {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}
