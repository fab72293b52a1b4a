//! RocksDB as a state machine, for programs that need RocksDB's own transactions or options. All others should use
//! [`raft_actor::rocks`], which has the same folders, snapshots and fingerprints.
//!
//! A copy of this file needs the crates `raft-actor`, `rocksdb`, `self_cell`, `serde` and `tempfile`.
//!
//! - The database is the folder `db` in the node's state folder. The default column family belongs to the application,
//!   and `raft_records` to the library.
//! - A batch collects its writes in memory, and stores them with one `WriteBatch`. A refusal changes nothing.
//! - A snapshot consists of the files of a RocksDB checkpoint, which are mostly hard links. Each file is written as the
//!   length of its name (1 byte), the name, its size (8 bytes, big-endian) and its content. A zero byte ends the list.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_actor::{
    ApplyError, DiskStateMachine, EntryContext, Fatal, FingerprintWriter, Record, SnapshotWriter,
    damaged_database,
};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode,
    DEFAULT_COLUMN_FAMILY_NAME, Direction, ErrorKind, IteratorMode, OptimisticTransactionDB,
    Options, ReadOptions, SingleThreaded, SnapshotWithThreadMode, WriteBatchWithTransaction,
    WriteOptions,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

const DATABASE: &str = "db";
/// The folder for the RocksDB checkpoints that snapshots need.
const COPIES: &str = "copies";
const RECORDS: &str = "raft_records";

/// The database. Only the state machine may write to it.
pub type Database = OptimisticTransactionDB<SingleThreaded>;
/// The state of the database at one moment.
pub type View<'a> = SnapshotWithThreadMode<'a, Database>;

/// The commands of an application. Its methods must be deterministic, and must not use savepoints or `rollback`.
pub trait Application: 'static {
    /// The commands that clients propose.
    type Command: Serialize + DeserializeOwned;
    /// The response to a command.
    type Response: Serialize + DeserializeOwned;

    /// Returns options such as caches and compression. The options for recovery, flushing, the places of
    /// files and prefixes are overwritten.
    ///
    /// Do not set a compaction filter or FIFO compaction: each node would remove keys at another time, and the replicas
    /// would differ. A comparator must not treat different bytes as the same key.
    #[must_use]
    fn options() -> Options {
        Options::default()
    }

    /// Applies a command. The inner error refuses it, and undoes its changes.
    ///
    /// # Errors
    /// The outer error stops this node. Use it only for failures that other nodes do not share, such as a full disk.
    fn apply(
        tx: &Transaction<'_>,
        at: EntryContext,
        command: Self::Command,
    ) -> Result<Result<Self::Response, ApplyError>, Fatal>;

    /// Returns the log time of the next timer.
    ///
    /// # Errors
    /// An error stops this node.
    fn next_deadline(_tx: &Transaction<'_>) -> Result<Option<u64>, Fatal> {
        Ok(None)
    }

    /// Handles the timers that are due.
    ///
    /// # Errors
    /// An error stops this node.
    fn on_deadline(_tx: &Transaction<'_>, _at: EntryContext) -> Result<(), Fatal> {
        Ok(())
    }

    /// Returns the highest version that this program supports.
    #[must_use]
    fn supported_version() -> u32 {
        0
    }

    /// Called when the cluster switches versions, but not at a restart. Store the version if you need it.
    ///
    /// # Errors
    /// An error stops this node.
    fn version_changed(_tx: &Transaction<'_>, _from: u32, _to: u32) -> Result<(), Fatal> {
        Ok(())
    }
}

/// The new value of each key, or `None` for a deleted key.
type Writes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A transaction that reads its own writes. It has all methods of `rocksdb::Transaction`, but [`get`](Self::get),
/// [`put`](Self::put) and [`delete`](Self::delete) are faster until the batch first calls another method.
pub struct Transaction<'a> {
    db: &'a Database,
    earlier_writes: Writes,
    command_writes: RefCell<Writes>,
    /// Once this transaction exists, it replaces both maps. It has a savepoint before the running command.
    native: OnceCell<rocksdb::Transaction<'a, Database>>,
}

impl Transaction<'_> {
    /// Returns the value of `key`.
    pub fn get<K: AsRef<[u8]>>(&self, key: K) -> Result<Option<Vec<u8>>, rocksdb::Error> {
        if let Some(native) = self.native.get() {
            return native.get(key);
        }

        let key = key.as_ref();
        let writes = self.command_writes.borrow();
        match writes.get(key).or_else(|| self.earlier_writes.get(key)) {
            Some(written) => Ok(written.clone()),
            None => self.db.get(key),
        }
    }

    /// Sets the value of `key`.
    pub fn put<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: K,
        value: V,
    ) -> Result<(), rocksdb::Error> {
        self.write(key.as_ref(), Some(value.as_ref()))
    }

    /// Deletes `key`, if it exists.
    pub fn delete<K: AsRef<[u8]>>(&self, key: K) -> Result<(), rocksdb::Error> {
        self.write(key.as_ref(), None)
    }

    fn write(&self, key: &[u8], value: Option<&[u8]>) -> Result<(), rocksdb::Error> {
        if let Some(native) = self.native.get() {
            return match value {
                Some(value) => native.put(key, value),
                None => native.delete(key),
            };
        }

        let mut writes = self.command_writes.borrow_mut();
        writes.insert(key.into(), value.map(Vec::from));
        Ok(())
    }

    /// Makes the writes so far final for this batch.
    fn keep_writes(&mut self) {
        if let Some(native) = self.native.get() {
            native.set_savepoint();
        }
        while let Some((key, value)) = self.command_writes.get_mut().pop_first() {
            self.earlier_writes.insert(key, value);
        }
    }

    /// Undoes the writes since [`keep_writes`](Self::keep_writes).
    fn undo_writes(&mut self) -> Result<(), rocksdb::Error> {
        self.command_writes.get_mut().clear();
        if let Some(native) = self.native.get() {
            native.rollback_to_savepoint()?;
        }
        Ok(())
    }
}

impl<'a> std::ops::Deref for Transaction<'a> {
    type Target = rocksdb::Transaction<'a, Database>;

    fn deref(&self) -> &Self::Target {
        self.native.get_or_init(|| {
            let native = self.db.transaction();
            let add = |writes: &Writes| {
                native
                    .rebuild_from_writebatch(&to_write_batch(writes))
                    .expect("an optimistic transaction takes no locks");
            };

            add(&self.earlier_writes);
            native.set_savepoint();
            add(&self.command_writes.borrow());
            native
        })
    }
}

fn to_write_batch(writes: &Writes) -> WriteBatchWithTransaction<true> {
    let mut batch = WriteBatchWithTransaction::default();
    for (key, value) in writes {
        match value {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        }
    }
    batch
}

/// The state machine of the application `A`. Start a node with `OnDisk::<Rocks<A>>::new()`.
pub struct Rocks<A> {
    db: Arc<Database>,
    folder: PathBuf,
    application: PhantomData<fn() -> A>,
}

/// The transaction for one batch of commands.
pub struct Batch<'a> {
    tx: Transaction<'a>,
    records: &'a ColumnFamily,
    sync: bool,
}

self_cell::self_cell!(
    /// A [`View`] that can move to another thread. It keeps the database open, so drop it before you restart the node
    /// in the same process.
    pub struct Pinned {
        owner: Arc<Database>,
        #[covariant]
        dependent: View,
    }
);

impl Pinned {
    /// Returns the state at the time of [`Rocks::pin`].
    #[must_use]
    pub fn view(&self) -> &View<'_> {
        self.borrow_dependent()
    }
}

impl<A> Rocks<A> {
    /// Returns the database, for short queries inside a read. Never write to it.
    #[must_use]
    pub fn database(&self) -> &Database {
        &self.db
    }

    /// Returns a handle that keeps seeing the current state, for a long query on another thread.
    #[must_use]
    pub fn pin(&self) -> Pinned {
        Pinned::new(Arc::clone(&self.db), |db| db.snapshot())
    }

    /// Creates a RocksDB checkpoint in a temporary folder, which is deleted when it is dropped.
    fn link_files(&self) -> Result<tempfile::TempDir, Fatal> {
        let copies = self.folder.join(COPIES);
        fs::create_dir_all(&copies)?;
        let copy = tempfile::tempdir_in(copies)?;
        Checkpoint::new(&self.db)?.create_checkpoint(copy.path().join(DATABASE))?;
        Ok(copy)
    }

    /// Checks without a flush that all files exist. While RocksDB flushes or compacts, the answer can be a false "no".
    fn has_all_files(&self) -> Result<bool, Fatal> {
        let folder = self.folder.join(DATABASE);
        let log_bytes = || -> io::Result<u64> {
            log_files(&folder)?
                .into_iter()
                .map(|file| Ok(file.metadata()?.len()))
                .sum()
        };

        // The current file of the write-ahead log exists if a write makes it grow. Only a flush needs older files.
        let before = log_bytes()?;
        self.db.write(WriteBatchWithTransaction::default())?;
        for property in ["rocksdb.num-immutable-mem-table", "rocksdb.num-blob-files"] {
            let records = self
                .db
                .property_int_value_cf(self.record_family()?, property)?;
            let application = self.db.property_int_value(property)?;
            if application != Some(0) || records != Some(0) {
                return Ok(false);
            }
        }

        let mut names = vec![fs::read_to_string(folder.join("CURRENT"))?];
        names.extend(self.db.live_files()?.into_iter().map(|table| table.name));
        let exists = |name: &String| folder.join(name.trim_matches(['/', '\n'])).is_file();
        Ok(log_bytes()? > before && names.iter().all(exists))
    }

    fn record_family(&self) -> Result<&ColumnFamily, Fatal> {
        self.db
            .cf_handle(RECORDS)
            .ok_or_else(|| "the column family for records is missing".into())
    }
}

impl<A: Application> DiskStateMachine for Rocks<A> {
    type Command = A::Command;
    type Response = A::Response;
    type Transaction<'a> = Batch<'a>;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        let copies = folder.join(COPIES);
        // If a copy cannot be deleted now, the next start tries again.
        let _ = fs::remove_dir_all(&copies);
        fs::create_dir_all(&copies)?;

        Ok(Self {
            db: Arc::new(open_database(&folder.join(DATABASE), A::options())?),
            folder: folder.into(),
            application: PhantomData,
        })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        // Big-endian keys have the same order as their numbers.
        let from = from.to_be_bytes();
        let start = IteratorMode::From(&from, Direction::Forward);
        self.db
            .iterator_cf(self.record_family()?, start)
            .take(16)
            .map(|record| {
                let (_, value) = record?;
                Ok(value.into_vec())
            })
            .collect()
    }

    fn begin(&mut self, sync: bool) -> Result<Batch<'_>, Fatal> {
        Ok(Batch {
            tx: Transaction {
                db: &self.db,
                earlier_writes: Writes::new(),
                command_writes: RefCell::default(),
                native: OnceCell::new(),
            },
            sync,
            records: self.record_family()?,
        })
    }

    fn apply(
        batch: &mut Batch<'_>,
        at: EntryContext,
        command: A::Command,
    ) -> Result<Result<A::Response, ApplyError>, Fatal> {
        batch.tx.keep_writes();
        let outcome = A::apply(&batch.tx, at, command)?;
        if outcome.is_err() {
            batch.tx.undo_writes()?;
        }
        Ok(outcome)
    }

    fn commit(mut batch: Batch<'_>, record: &Record) -> Result<(), Fatal> {
        batch.tx.keep_writes();
        // There is only one writer, so the check for conflicts in `Transaction::commit` is not needed.
        let mut writes = match batch.tx.native.get() {
            Some(native) => native.get_writebatch(),
            None => to_write_batch(&batch.tx.earlier_writes),
        };

        writes.put_cf(batch.records, record.key.to_be_bytes(), &record.value);
        for key in &record.obsolete {
            writes.delete_cf(batch.records, key.to_be_bytes());
        }

        let mut options = WriteOptions::default();
        options.set_sync(batch.sync);
        Ok(batch.tx.db.write_opt(writes, &options)?)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        let copy = self.link_files()?;
        Ok(Box::new(move |to| {
            let folder = copy.path().join(DATABASE);
            verify(&folder, &A::options()).map_err(read_error)?;
            write_files(&folder, to)
        }))
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        let pinned = self.pin();
        Ok(Some(Box::new(move |to| {
            for row in pinned.view().iterator_opt(IteratorMode::Start, full_scan()) {
                let (key, value) = row.map_err(read_error)?;
                let part = format!("keys {}*", key[..key.len().min(1)].escape_ascii());
                let length = (key.len() as u64).to_be_bytes();
                to.add(&part, &[&length[..], &key, &value].concat())?;
            }
            Ok(())
        })))
    }

    fn snapshot_space(database_bytes: u64) -> u64 {
        // The hard links need no space, except that they keep the files that a compaction replaces meanwhile.
        database_bytes + database_bytes / 10
    }

    fn check_files(&self) -> io::Result<()> {
        if self.has_all_files().unwrap_or(false) {
            return Ok(());
        }

        // A RocksDB checkpoint flushes the write-ahead log, and then needs every other file except `CURRENT`.
        let check = || -> Result<(), Fatal> {
            fs::metadata(self.folder.join(DATABASE).join("CURRENT"))?;
            self.link_files().map(drop)
        };

        // RocksDB's errors have only a text, which differs between Unix and Windows.
        check().map_err(|error| {
            let text = error.to_string();
            let is_missing = text.contains("No such file") || text.contains("cannot find");
            if is_missing {
                damaged_database(format!("in {}: {error}", self.folder.display()))
            } else {
                io::Error::other(error)
            }
        })
    }

    fn restore(empty: &Path, _version: u32, from: &mut dyn Read) -> Result<(), Fatal> {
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

    fn next_deadline(batch: &mut Batch<'_>) -> Result<Option<u64>, Fatal> {
        A::next_deadline(&batch.tx)
    }

    fn on_deadline(batch: &mut Batch<'_>, at: EntryContext) -> Result<(), Fatal> {
        A::on_deadline(&batch.tx, at)
    }

    fn supported_version() -> u32 {
        A::supported_version()
    }

    fn version_changed(batch: &mut Batch<'_>, from: u32, to: u32) -> Result<(), Fatal> {
        A::version_changed(&batch.tx, from, to)
    }
}

/// Writes an existing database to a new `file` for `Config::first_state`. It must have only the default column family.
///
/// # Errors
/// The database cannot be read, or `file` exists or cannot be written.
pub fn write_first_state(database: &rocksdb::DB, file: &Path) -> Result<(), Fatal> {
    let folder = file.parent().ok_or("the file has no name")?;
    let copy = tempfile::tempdir_in(folder)?;
    Checkpoint::new(database)?.create_checkpoint(copy.path().join(DATABASE))?;

    let mut temporary = tempfile::NamedTempFile::new_in(folder)?;
    write_files(&copy.path().join(DATABASE), &mut temporary)?;
    temporary.as_file().sync_all()?;
    temporary.persist_noclobber(file).map_err(io::Error::from)?;
    Ok(())
}

fn open_database(folder: &Path, mut options: Options) -> Result<Database, Fatal> {
    options = without_other_folders(options);
    options.create_if_missing(true);
    options.create_missing_column_families(true);

    // After a power cut, recovery must stop at the first transaction that is missing from the write-ahead log.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_manual_wal_flush(false);
    // Both column families are flushed together, so that the small records keep no old files of that log.
    options.set_atomic_flush(true);
    options.set_enable_pipelined_write(false);

    // Files reach the disk in small parts, because the syncs of the node's log would wait behind a large part.
    options.set_bytes_per_sync(1 << 20);
    options.set_wal_bytes_per_sync(1 << 20);
    // RocksDB would reserve more than 64 MiB for each log file, which can fill the disk right after a restore.
    let mut database = options
        .get_options_from_string("allow_fallocate=false;avoid_flush_during_recovery=false")?;

    // With the default of 0, flushed data would stay in memory for the check for conflicts.
    options.set_max_write_buffer_size_to_maintain(1);
    let mut records = Options::default();
    records.set_max_write_buffer_size_to_maintain(1);
    records.set_write_buffer_size(16 << 20);
    records.set_compression_type(DBCompressionType::None);

    let open = |database: &Options| {
        let families = [
            ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, options.clone()),
            ColumnFamilyDescriptor::new(RECORDS, records.clone()),
        ];
        Database::open_cf_descriptors(database, folder, families)
    };

    fs::create_dir_all(folder)?;
    let logs = log_files(folder)?;
    for log in &logs {
        // RocksDB keeps the log of a killed process without syncing it. If a later power cut tore that file, the
        // database would not open.
        File::options().write(true).open(log)?.sync_all()?;
    }

    // Only `track_and_verify_wals` detects that one log file has lost its end while the next one has survived. It
    // refuses a database without a log file, such as a restored one, so opening it once must create that file.
    if logs.is_empty() {
        open(&database)?;
    }
    let db = open(&database.get_options_from_string("track_and_verify_wals=true")?)?;
    // With a prefix extractor, the keys that an iterator skips depend on each node's files.
    db.set_options(&[("prefix_extractor", "nullptr")])?;
    Ok(db)
}

/// Removes the options with which a snapshot would lack files, and limits the open files.
fn without_other_folders(mut options: Options) -> Options {
    options.set_wal_dir("");
    options.set_db_paths(&[]);
    options.set_max_open_files(256);
    options
}

/// Returns the files of the write-ahead log.
fn log_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(folder)?
        .map(|file| Ok(file?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|end| end == "log"));
    Ok(files)
}

/// Returns the options for reading all keys without filling the cache.
fn full_scan() -> ReadOptions {
    let mut read = ReadOptions::default();
    read.fill_cache(false);
    read.set_total_order_seek(true);
    read
}

/// Converts the error of a read, so that the node recognises a wrong checksum as damage.
fn read_error(error: rocksdb::Error) -> io::Error {
    match error.kind() {
        ErrorKind::Corruption => damaged_database(error),
        _ => io::Error::other(error),
    }
}

/// Reads the whole database in `folder`, which makes RocksDB verify the checksum of each block.
fn verify(folder: &Path, options: &Options) -> Result<(), rocksdb::Error> {
    let options = &without_other_folders(options.clone());
    let families = [
        (DEFAULT_COLUMN_FAMILY_NAME, options.clone()),
        (RECORDS, Options::default()),
    ];
    let db = rocksdb::DB::open_cf_with_opts_for_read_only(options, folder, families, false)?;

    for family in [DEFAULT_COLUMN_FAMILY_NAME, RECORDS]
        .iter()
        .filter_map(|name| db.cf_handle(name))
    {
        let mut rows = db.raw_iterator_cf_opt(&family, full_scan());
        rows.seek_to_first();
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

        let length = u8::try_from(name.len()).map_err(io::Error::other)?;
        to.write_all(&[length])?;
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

    if name.is_empty() {
        Ok(None)
    } else {
        Ok(Some(name))
    }
}

fn copy_exactly(from: &mut dyn Read, to: &mut dyn Write, size: u64) -> io::Result<()> {
    let copied = io::copy(&mut from.take(size), to)?;
    if copied != size {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}
