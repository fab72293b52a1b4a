//! RocksDB as the state machine: an ordered map of bytes that can be much larger than memory.
//! Needs the feature `rocksdb`.
//!
//! Implement [`Application`], and start each node with `OnDisk::<Rocks<YourApplication>>::new()`.
//!
//! ```no_run
//! use raft_actor::rocks::{Application, Rocks, Transaction};
//! use raft_actor::{ApplyError, Config, Consistency, EntryContext, OnDisk, Raft};
//!
//! struct Names;
//!
//! impl Application for Names {
//!     type Command = String;
//!     type Response = ();
//!
//!     fn apply(tx: &Transaction<'_>, _: EntryContext, name: String) -> Result<(), ApplyError> {
//!         if tx.get(&name)?.is_some() {
//!             return Err(ApplyError::new("the name is taken"));
//!         }
//!         Ok(tx.put(name, []))
//!     }
//! }
//!
//! # async fn example(config: Config) -> Result<(), Box<dyn std::error::Error>> {
//! let raft = Raft::start_with(config, OnDisk::<Rocks<Names>>::new()).await?;
//! let names = raft.of::<OnDisk<Rocks<Names>>>();
//! names.apply(&"ann".into()).await?;
//! let view = Rocks::<Names>::read(&raft, Consistency::Linearizable).await?;
//! assert!(view.get("ann")?.is_some());
//! # Ok(())
//! # }
//! ```
//!
//! The database is the folder `db` in the node's state folder. Its default column family belongs to the application, and
//! `raft_records` to the library.
//!
//! Wherever the library asks for the type of your state machine, as in `of` and `Api::of`, write `OnDisk<Rocks<Names>>`. A
//! [`Transaction`] reads its own writes. [`Application::options`] tunes the cache, the write buffer and the number of open files.
//!
//! If you need RocksDB's own transactions or options, implement [`DiskStateMachine`]. Code that opens RocksDB itself
//! must call [`Raft::shutdown`] before the program exits, because closing that database during the exit can abort the process.
//!
//! # Start from an existing database
//! 1. Stop the program that uses the database. The database must have only the default column family, the default
//!    comparator and no merge operator. If it uses Snappy, run
//!    `cargo add rocksdb@0.25 --no-default-features --features snappy`.
//! 2. Convert the keys and values to the format that your new program uses at its `supported_version`, because the node
//!    imports them unchanged. The cluster's log time starts at 0, so store each deadline as the milliseconds that remain.
//! 3. Start the first node with an empty data folder and `--cluster-start lead --first-state FOLDER`, or with
//!    `config.lead().first_state(folder)`. The node does not change that folder.
//! 4. Rename that folder, or a node that loses its data folder imports the old data again.
//! 5. Start the other nodes with `--cluster-start join=ADDRESS`, and without `--first-state`.

mod database;
mod deletions;
mod error;
mod snapshot;
#[cfg(test)]
mod tests;
mod transaction;

use std::any::Any;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::database::Database;
pub use self::error::Error;
pub use self::transaction::{Range, Transaction, View};
use crate::{
    ApplyError, Consistency, Damage, DiskStateMachine, EntryContext, Fatal, FingerprintWriter,
    Raft, ReadError, Record, SnapshotWriter,
};

/// The commands of an application. Its methods must be deterministic.
///
/// Needs the feature `rocksdb`.
///
/// If RocksDB fails in one of these methods, the node stops or reports damage, whatever the method does with the error.
pub trait Application: 'static {
    /// The commands that clients propose.
    type Command: Serialize + DeserializeOwned;
    /// The response to a command.
    type Response: Serialize + DeserializeOwned;

    /// Applies a command.
    ///
    /// # Errors
    /// An error refuses the command, and undoes its changes.
    fn apply(
        tx: &Transaction<'_>,
        at: EntryContext,
        command: Self::Command,
    ) -> Result<Self::Response, ApplyError>;

    /// Returns this node's options. They can differ between nodes and between starts.
    #[must_use]
    fn options() -> Options {
        Options::new()
    }

    /// Returns the log time of the next timer. It is called after each command, and its writes are discarded.
    ///
    /// # Errors
    /// An error stops this node.
    fn next_deadline(tx: &Transaction<'_>) -> Result<Option<u64>, Fatal> {
        let _ = tx;
        Ok(None)
    }

    /// Handles the timers that are due at `at.log_time_ms`.
    ///
    /// # Errors
    /// An error stops this node.
    fn on_deadline(tx: &Transaction<'_>, at: EntryContext) -> Result<(), Fatal> {
        let _ = (tx, at);
        Ok(())
    }

    /// Returns the highest version that this program supports.
    #[must_use]
    fn supported_version() -> u32 {
        0
    }

    /// Called when the cluster switches versions, but not at a restart. Commands find the version in their
    /// [context](EntryContext::version).
    ///
    /// # Errors
    /// An error stops this node.
    fn version_changed(tx: &Transaction<'_>, from: u32, to: u32) -> Result<(), Fatal> {
        let _ = (tx, from, to);
        Ok(())
    }
}

/// The resources that the database of one node may use.
///
/// Needs the feature `rocksdb`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    cache_bytes: usize,
    write_buffer_bytes: usize,
    max_open_files: u16,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 32 << 20,
            write_buffer_bytes: 64 << 20,
            max_open_files: 256,
        }
    }
}

impl Options {
    /// Returns the defaults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the memory for recently read data, filters and indexes. The default is 32 MiB. Outside this cache, the open
    /// table files need about 0.5 MiB for each GiB of their size.
    ///
    /// The filters and indexes take about 1.5 bytes for each small key, and reads are fastest if they fit into the cache.
    #[must_use]
    pub fn cache_bytes(mut self, bytes: usize) -> Self {
        self.cache_bytes = bytes;
        self
    }

    /// Sets how much data is collected in memory before it is written to a table file. Two such buffers can exist at a
    /// time. The default is 64 MiB.
    #[must_use]
    pub fn write_buffer_bytes(mut self, bytes: usize) -> Self {
        self.write_buffer_bytes = bytes;
        self
    }

    /// Sets how many table files stay open, each with about 64 MiB of data. The default is 256, and the minimum is 20.
    /// The database uses at most a quarter of the process's limit of open files.
    #[must_use]
    pub fn max_open_files(mut self, count: u16) -> Self {
        self.max_open_files = count;
        self
    }

    /// Returns how many table files may stay open in this process.
    fn open_tables(&self) -> i32 {
        let share = raft_storage::platform::open_files_limit() / 4;
        let share = u16::try_from(share).unwrap_or(u16::MAX);
        self.max_open_files.min(share).into()
    }
}

/// The state machine of the application `A`. Start a node with `OnDisk::<Rocks<A>>::new()`.
///
/// Needs the feature `rocksdb`.
///
/// [`Config::first_state`](crate::Config::first_state) takes the folder of an existing RocksDB database that no program
/// is using. That database must have only the default column family, the default comparator and no merge operator.
pub struct Rocks<A> {
    database: Arc<Database>,
    application: PhantomData<fn() -> A>,
}

impl<A: Application> Rocks<A> {
    /// Returns a view of the node's database. Unlike [`Raft::read`], this does not wait for a command that the view need
    /// not include.
    ///
    /// # Errors
    /// The same errors as [`Raft::read`].
    pub async fn read(raft: &Raft, consistency: Consistency) -> Result<View, ReadError> {
        if let Some(database) = raft.read_handle(consistency).await? {
            return Ok(View::pin(database));
        }

        let read = match consistency {
            Consistency::Stale => raft.read_stale(Self::view).await?,
            Consistency::Linearizable => raft.read(Self::view).await?,
        };
        Ok(read.value)
    }

    /// Returns a view of the current state, for example in a query over HTTP.
    #[must_use]
    pub fn view(&self) -> View {
        View::pin(Arc::clone(&self.database))
    }
}

impl<A> std::fmt::Debug for Rocks<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Rocks").field(&self.database.folder).finish()
    }
}

impl<A: Application> DiskStateMachine for Rocks<A> {
    type Command = A::Command;
    type Response = A::Response;
    type Transaction<'a> = Transaction<'a>;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        Ok(Self {
            database: Arc::new(Database::open(folder, &A::options())?),
            application: PhantomData,
        })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        self.database.records(from)
    }

    fn begin(&mut self, sync: bool) -> Result<Transaction<'_>, Fatal> {
        Ok(Transaction::new(&self.database, sync))
    }

    fn apply(
        tx: &mut Transaction<'_>,
        at: EntryContext,
        command: A::Command,
    ) -> Result<Result<A::Response, ApplyError>, Fatal> {
        let outcome = A::apply(tx, at, command);
        tx.end_call(outcome.is_ok())?;
        Ok(outcome)
    }

    fn commit(tx: Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        tx.commit(record)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        snapshot::take(&self.database)
    }

    fn restore(empty: &Path, _version: u32, from: &mut dyn Read) -> Result<(), Fatal> {
        snapshot::restore(empty, from)
    }

    fn first_state(&self, path: &Path) -> Result<SnapshotWriter, Fatal> {
        snapshot::first_state(&self.database, path)
    }

    fn snapshot_space(database_bytes: u64) -> u64 {
        // The hard links need no space, except that they keep the files that a compaction replaces meanwhile.
        database_bytes + database_bytes / 10
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        let view = self.view();
        Ok(Some(Box::new(move |to| {
            for row in view.scan() {
                let (key, value) = row?;
                let part = format!("keys {}*", key[..key.len().min(1)].escape_ascii());
                let length = (key.len() as u64).to_be_bytes();
                to.add(&part, &[&length[..], &key, &value].concat())?;
            }
            Ok(())
        })))
    }

    fn check_files(&self) -> io::Result<()> {
        self.database.check_files()
    }

    fn take_damage(&self) -> Option<Damage> {
        self.database.take_damage()
    }

    fn read_handle(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        Some(self.database.clone())
    }

    fn next_deadline(tx: &mut Transaction<'_>) -> Result<Option<u64>, Fatal> {
        let deadline = A::next_deadline(tx);
        tx.end_call(false)?;
        deadline
    }

    fn on_deadline(tx: &mut Transaction<'_>, at: EntryContext) -> Result<(), Fatal> {
        let handled = A::on_deadline(tx, at);
        tx.end_call(true)?;
        handled
    }

    fn supported_version() -> u32 {
        A::supported_version()
    }

    fn version_changed(tx: &mut Transaction<'_>, from: u32, to: u32) -> Result<(), Fatal> {
        let changed = A::version_changed(tx, from, to);
        tx.end_call(true)?;
        changed
    }
}
