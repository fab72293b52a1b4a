//! A node with a log store of its own.
//!
//! Each write becomes a numbered file, which contains the new entries and the whole [`StoreState`]. A rename makes it
//! atomic. To stay short, this store keeps all entries in memory too, and notices neither a lost file nor a changed
//! entry. A store for production needs checksums for its entries, and should append to a file, which is faster.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use clap::Parser;
use raft_actor::errors::{OpenError, StorageError};
use raft_actor::store::{
    Batch, Entry, EntryKind, LogReader, LogStore, MetadataUpdate, OpenedStore, SnapshotFiles,
    Snapshots, StoreState,
};
use raft_actor::{Config, LogIndex, NodeId, Raft, Term, block_on};

/// Runs a node with a log store of its own, and restarts it twice.
#[derive(Parser)]
#[command(name = "store")]
struct Args;

/// The content of a file: the encoded state, and the term, index, kind and data of each entry.
type Content = (Vec<u8>, Vec<(u64, u64, u8, Vec<u8>)>);

/// What readers see: the result of the last durable write.
#[derive(Default)]
struct Log {
    state: StoreState,
    /// It can contain truncated entries, which `state` hides.
    entries: BTreeMap<LogIndex, Entry>,
    closed: bool,
}

#[derive(Default)]
struct Reader(Mutex<Log>);

impl Reader {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogReader for Reader {
    fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let log = self.log();
        if log.closed {
            return Err(StorageError::Closed);
        }

        let stored = log
            .entries
            .range(from..)
            .map(|(_, entry)| Ok(entry.clone()));
        log.state.read(from, through, bytes_max, stored)
    }
}

struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a starting child process shares the file.
        let _ = self.0.unlock();
    }
}

struct FileStore {
    dir: PathBuf,
    /// The locked file, until the store is closed.
    lock: Option<Lock>,
    /// The first error, which all later calls return.
    failed: Option<StorageError>,
    /// The number of each file, and the highest index in it.
    files: BTreeMap<u64, LogIndex>,
    reader: Arc<Reader>,
    snapshots: SnapshotFiles,
}

/// Opens the store in the folder `dir`, which must exist.
fn open(dir: &Path, node: Option<NodeId>) -> Result<OpenedStore, OpenError> {
    let lock = File::create(dir.join("lock")).map_err(StorageError::io("open", dir))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => OpenError::Locked { dir: dir.into() },
        TryLockError::Error(error) => StorageError::io("lock", dir)(error).into(),
    })?;

    let mut files = BTreeMap::new();
    let mut entries = BTreeMap::new();
    let stored = load(dir, &mut files, &mut entries).map_err(StorageError::io("read", dir))?;
    let mut state = StoreState::load(dir, stored.as_deref())?;
    state.start(node)?;

    let mut store = FileStore {
        dir: dir.into(),
        lock: Some(Lock(lock)),
        failed: None,
        files,
        reader: Arc::default(),
        snapshots: SnapshotFiles::load(dir, &state)?,
    };
    store.reader.log().entries = entries;
    store.commit(state.clone(), &Batch::new())?;
    Ok(state.opened(store))
}

/// Reads all files in the order in which they were written, and returns the state in the last one.
fn load(
    dir: &Path,
    files: &mut BTreeMap<u64, LogIndex>,
    entries: &mut BTreeMap<LogIndex, Entry>,
) -> io::Result<Option<Vec<u8>>> {
    for file in fs::read_dir(dir)? {
        if let Ok(number) = file?.file_name().to_string_lossy().parse() {
            files.insert(number, LogIndex::ZERO);
        }
    }

    let mut last_state = None;
    for (number, highest) in files {
        let bytes = fs::read(dir.join(number.to_string()))?;
        let (state, added): Content = rmp_serde::from_slice(&bytes).map_err(io::Error::other)?;
        for (term, index, kind, data) in added {
            let kind = EntryKind::from_number(kind).ok_or(io::ErrorKind::InvalidData)?;
            let index = LogIndex(index);
            entries.insert(index, Entry::new(Term(term), index, kind, data.into()));
            *highest = index;
        }
        last_state = Some(state);
    }
    Ok(last_state)
}

impl FileStore {
    /// Lets `check` change a copy of the state, and commits that with `batch`. The first error is final.
    fn change(
        &mut self,
        batch: &Batch,
        check: impl FnOnce(&mut StoreState) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.settle()?;

        let mut state = self.reader.log().state.clone();
        let result = check(&mut state).and_then(|()| self.commit(state, batch));
        if let Err(error) = &result {
            self.failed = Some(error.clone());
        }
        result
    }

    fn commit(&mut self, state: StoreState, batch: &Batch) -> Result<(), StorageError> {
        self.snapshots.before_write(batch)?;
        let number = self.files.last_key_value().map_or(1, |(last, _)| last + 1);
        self.write_file(number, &state, batch)
            .map_err(StorageError::io("write to", &self.dir))?;
        self.snapshots.after_write(&state)?;

        let first = *state.indexes().start();
        let mut log = self.reader.log();
        log.state = state;
        log.entries
            .extend(batch.entries().map(|entry| (entry.id.index, entry.clone())));

        if batch.snapshot().is_some() {
            log.entries = log.entries.split_off(&first);
            // A file that cannot be deleted does no harm, and stays in the list for the next attempt.
            self.files.retain(|number, highest| {
                if *highest >= first {
                    return true;
                }
                fs::remove_file(self.dir.join(number.to_string())).is_err()
            });
        }

        let highest = batch.entries().last().map(|entry| entry.id.index);
        self.files.insert(number, highest.unwrap_or_default());
        Ok(())
    }

    /// After a crash, the file is complete or does not exist.
    fn write_file(&self, number: u64, state: &StoreState, batch: &Batch) -> io::Result<()> {
        let fields = |e: &Entry| (e.id.term.0, e.id.index.0, e.kind as u8, e.data.to_vec());
        let content: Content = (state.encode(), batch.entries().map(fields).collect());

        let temporary = self.dir.join("temporary");
        let mut file = File::create(&temporary)?;
        file.write_all(&rmp_serde::to_vec(&content).map_err(io::Error::other)?)?;
        file.sync_all()?;

        fs::rename(temporary, self.dir.join(number.to_string()))?;
        raft_actor::store::sync_folder(&self.dir)
    }
}

impl LogStore for FileStore {
    fn write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        if batch.is_empty() {
            return self.settle();
        }
        self.change(batch, |state| state.write(batch))
    }

    fn record(&mut self, update: &MetadataUpdate) -> Result<(), StorageError> {
        self.change(&Batch::new(), |state| state.record(update))
    }

    fn settle(&mut self) -> Result<(), StorageError> {
        match &self.failed {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.reader.clone()
    }

    fn snapshots(&self) -> Arc<dyn Snapshots> {
        Arc::new(self.snapshots.clone())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.reader.log().closed = true;
        self.snapshots.close();
        self.lock = None;

        match self.failed.replace(StorageError::Closed) {
            Some(earlier) => Err(earlier),
            None => Ok(()),
        }
    }
}

impl Drop for FileStore {
    fn drop(&mut self) {
        // Everything is durable already, and an earlier error has been reported.
        let _ = self.close();
    }
}

fn main() -> anyhow::Result<()> {
    Args::parse();
    let folder = tempfile::tempdir()?;
    let dir = folder.path().to_owned();
    let config = Config::new(NodeId(1))
        .peers([(NodeId(1), "memory/store:1")])
        .custom_store(move |node| open(&dir, node));

    for start in 1..=3 {
        let raft = block_on(Raft::start(config.clone()))?;
        let committed = block_on(raft.propose("hello"))?;
        println!("start {start}: committed entry {}", committed.index);
        block_on(raft.shutdown())?;
    }
    Ok(())
}

#[test]
fn the_store_passes_the_suite() {
    raft_actor::store::suite::check(|| {
        let folder = tempfile::tempdir().unwrap();
        Box::new(move |node| open(folder.path(), node))
    });
}
