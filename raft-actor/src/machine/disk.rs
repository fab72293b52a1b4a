//! A state machine that keeps its state in a transactional database of the application's choice.

pub(crate) mod conversion;
pub(crate) mod damage;
pub(crate) mod hook;
pub(crate) mod prefix;
pub(crate) mod space;

use std::io::{self, Read};
use std::ops::Deref;
use std::path::{Path, PathBuf};

use raft_storage::StateFolders;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ApplyError, EntryContext, SnapshotWriter};
use crate::FingerprintWriter;
use crate::machine::disk::space::Space;
use conversion::IsCancelled;
use damage::Damage;
pub use damage::damaged_database;

/// An error of one node's own database, such as a full disk. It stops only this node, and the outcomes of the commands
/// in the failed transaction are unknown to their callers. `?` converts other errors and strings into a `Fatal`.
///
/// **A fatal error must not depend on the command.** If you use `?` on a constraint violation, the same command stops
/// every node, and does so again after each restart. Return an [`ApplyError`] for an error that the command causes.
pub type Fatal = Box<dyn std::error::Error + Send + Sync>;

/// A state machine whose state is in a transactional database, such as SQLite, RocksDB or redb. Start a node with
/// [`OnDisk`].
///
/// The node applies each batch of commands in one transaction, and adds a [`Record`] to it. The records tell the node
/// which log entries the database contains. So the state can be larger than memory, a restart applies no command again,
/// and the database is copied only when another node or a backup needs it. For RocksDB, see the module `rocks`.
///
/// The database must give two guarantees:
///
/// - Each transaction is atomic.
/// - A power failure loses only the newest transactions. It never loses a committed transaction that was
///   [begun](Self::begin) with `sync`, or any earlier transaction.
///
#[doc = include_str!("disk/guide.md")]
pub trait DiskStateMachine: Sized + Send + 'static {
    /// The commands that clients propose; see [`StateMachine::Command`](crate::StateMachine::Command).
    type Command: Serialize + DeserializeOwned;
    /// The response to a command; see [`StateMachine::Response`](crate::StateMachine::Response).
    type Response: Serialize + DeserializeOwned;
    /// A transaction that sees its own writes, and is rolled back when it is dropped. It can be a struct of your own.
    type Transaction<'a>;

    /// Opens the database in `folder`, or creates an empty one. It must not change replicated data. The folder exists,
    /// and is inside the node's data folder. To pass options, use [`OnDisk::with`].
    fn open(folder: &Path) -> Result<Self, Fatal>;

    /// Returns the [values](Record::value) of the records whose keys are at least `from`, in the order of their keys.
    /// Return only the first few, for example 16: the library asks again for more. The result may be empty only if
    /// there is no such record.
    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal>;

    /// Begins a transaction. If `sync` is true, the commit must make this transaction and all earlier ones durable.
    /// `sync` is rarely true. When it is false, let the commit return without a sync.
    fn begin(&mut self, sync: bool) -> Result<Self::Transaction<'_>, Fatal>;

    /// Applies a command. It must be deterministic, as [`StateMachine::apply`](crate::StateMachine::apply) is.
    ///
    /// # Errors
    /// `Ok(Err(_))` refuses the command on all nodes, and must change nothing: check first, or use a savepoint.
    /// `Err(_)` is [`Fatal`], unless it contains such a refusal, as it does after `?` on an [`ApplyError`].
    fn apply(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
        command: Self::Command,
    ) -> Result<Result<Self::Response, ApplyError>, Fatal>;

    /// Stores `record`, deletes the [obsolete](Record::obsolete) records, and commits the transaction.
    fn commit(tx: Self::Transaction<'_>, record: &Record) -> Result<(), Fatal>;

    /// Returns a function that writes the whole state, with or without the records. That function runs later, on another
    /// thread, so this method must pin the current state before it returns, for example with a read transaction.
    ///
    /// # Errors
    /// An error from this method or from the returned function fails only this snapshot, and the node tries again
    /// later. Let the function verify the database's checksums and return [`damaged_database`] if they are wrong, so
    /// that damage reaches no other node and no backup.
    fn snapshot(&self) -> Result<SnapshotWriter, Fatal>;

    /// Returns a function that hashes the whole state; see [`StateMachine::fingerprint`](crate::StateMachine::fingerprint).
    /// Leave out the [records](Record), and anything else that depends on where transactions end.
    ///
    /// With `Ok(None)`, the nodes compare only their responses, so nothing notices a database that was edited.
    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal>;

    /// Returns how many bytes of free disk space a [snapshot](Self::snapshot) needs. `database_bytes` is the size of
    /// the files in the database's folder. Count what the snapshot writes, and any temporary copy. The default is twice
    /// `database_bytes`.
    ///
    /// With less free space, the node takes no snapshot. It [warns](crate::monitoring::HealthWarning::LowDiskSpace) beforehand.
    #[must_use]
    fn snapshot_space(database_bytes: u64) -> u64 {
        database_bytes.saturating_mul(2)
    }

    /// Checks quickly that the database's files still exist. Writes to a deleted file succeed, but are lost at the next
    /// start. The node calls this method before each checkpoint, snapshot and fingerprint. If you do not implement it,
    /// the node notices a loss only when all files are gone.
    ///
    /// # Errors
    /// Return [`damaged_database`] if a file is missing. After any error, the node keeps its log, and tries again later.
    fn check_files(&self) -> io::Result<()> {
        Ok(())
    }

    /// Creates a database in the folder `empty` from what a [snapshot](Self::snapshot) has written, and closes it.
    /// `version` is the state's [version](Self::supported_version). The node then syncs the files, renames the folder,
    /// and [opens](Self::open) it.
    fn restore(empty: &Path, version: u32, from: &mut dyn Read) -> Result<(), Fatal>;

    /// Returns the log time of the next timer; see [`StateMachine::next_deadline`](crate::StateMachine::next_deadline).
    /// It is called after each command, and must not write.
    fn next_deadline(tx: &mut Self::Transaction<'_>) -> Result<Option<u64>, Fatal> {
        let _ = tx;
        Ok(None)
    }

    /// Called when the next deadline is due; see [`StateMachine::on_deadline`](crate::StateMachine::on_deadline).
    fn on_deadline(tx: &mut Self::Transaction<'_>, at: EntryContext) -> Result<(), Fatal> {
        let _ = (tx, at);
        Ok(())
    }

    /// Returns the highest supported version; see
    /// [`StateMachine::supported_version`](crate::StateMachine::supported_version).
    #[must_use]
    fn supported_version() -> u32 {
        0
    }

    /// Called once when the cluster switches to a higher version, to migrate the state. It is not called at a start or a
    /// restore. Commands find the version in their [context](EntryContext::version).
    fn version_changed(tx: &mut Self::Transaction<'_>, from: u32, to: u32) -> Result<(), Fatal> {
        let _ = (tx, from, to);
        Ok(())
    }

    /// Returns a function that writes the [first state](crate::Config::first_state) in `file` as a snapshot. The default
    /// copies the file. Override it to check the file, or to include other files that belong to it.
    ///
    /// # Errors
    /// If this method or the returned function fails, the node does not start.
    fn first_state(&self, file: &Path) -> Result<SnapshotWriter, Fatal> {
        Ok(copy_file(file)?)
    }

    /// Applies the prefix of a command; see [`Propose::with_prefix`](crate::Propose::with_prefix). If a typed command
    /// follows, [`apply`](Self::apply) is called next. Otherwise, the result is the response.
    #[doc(hidden)]
    fn apply_prefix(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
        prefix: &[u8],
        has_command: bool,
    ) -> Result<Result<Vec<u8>, ApplyError>, Fatal> {
        let _ = (tx, at, prefix, has_command);
        Ok(Err(ApplyError::unknown_command()))
    }

    /// Like [`on_deadline`](Self::on_deadline), but can refuse the call. The timer then backs off, so all nodes must
    /// refuse the same calls. The text of the error can differ.
    #[doc(hidden)]
    fn try_deadline(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
    ) -> Result<Result<(), ApplyError>, Fatal> {
        Self::on_deadline(tx, at).map(Ok)
    }

    /// Like [`version_changed`](Self::version_changed), but with the entry of the switch, and whether the cluster begins
    /// with it.
    #[doc(hidden)]
    fn version_changed_at(
        tx: &mut Self::Transaction<'_>,
        at: EntryContext,
        from: u32,
        to: u32,
        is_new_cluster: bool,
    ) -> Result<(), Fatal> {
        let _ = (at, is_new_cluster);
        Self::version_changed(tx, from, to)
    }

    /// Returns the error because of which [`next_deadline`](Self::next_deadline) finds no deadline.
    #[doc(hidden)]
    fn deadline_error(&self) -> Option<ApplyError> {
        None
    }

    /// Returns a warning that the node reports among its own. It is called often, so it must be cheap.
    #[doc(hidden)]
    fn warning(&self) -> Option<crate::monitoring::HealthWarning> {
        None
    }

    /// Returns the functions with which an operator runs SQL.
    #[doc(hidden)]
    #[must_use]
    fn sql_hook() -> Option<hook::AnySqlHook> {
        None
    }

    /// Returns a part of the database through which other threads see all committed transactions, and nothing else.
    #[doc(hidden)]
    fn read_handle(&self) -> Option<std::sync::Arc<dyn std::any::Any + Send + Sync>> {
        None
    }

    /// Returns the size of the data, without files whose size differs between equal nodes.
    #[doc(hidden)]
    fn content_bytes(&self) -> Option<u64> {
        None
    }

    /// Like [`snapshot`](Self::snapshot), but for a file that leaves the cluster.
    #[doc(hidden)]
    fn export(&self) -> Result<SnapshotWriter, Fatal> {
        self.snapshot()
    }

    /// Receives the version that the cluster uses, before each transaction.
    #[doc(hidden)]
    fn set_version(&mut self, version: u32) {
        let _ = version;
    }

    /// Whether [`convert`](Self::convert) would give the database checksums. It is called often, so it must be cheap.
    #[doc(hidden)]
    fn lacks_checksums(&self) -> bool {
        false
    }

    /// Writes a copy with checksums and with the same records into the folder `empty`, and closes it.
    #[doc(hidden)]
    fn convert(&self, empty: &Path, is_cancelled: &IsCancelled) -> Result<(), Fatal> {
        let _ = (empty, is_cancelled);
        Err("this database needs no conversion".into())
    }

    /// Returns the damage that queries on other threads have met since the last call. It must not block.
    #[doc(hidden)]
    fn take_damage(&self) -> Option<Damage> {
        None
    }
}

/// What the library adds to a transaction of a [`DiskStateMachine`]. Store it apart from the application's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The key of the new record. It is higher than all stored keys that are not obsolete, and below 2⁶³.
    pub key: u64,
    /// The value of the new record, which only the library reads. It contains the responses to the commands.
    pub value: Vec<u8>,
    /// The keys of the records to delete.
    pub obsolete: Vec<u64>,
}

/// Makes a [`DiskStateMachine`] a [`StateMachine`](crate::StateMachine):
/// `Raft::start_with(config, OnDisk::<Bank>::new())`. The node needs a [data folder](crate::Config::data_dir), in which
/// it opens the database.
///
/// The closure of a [read](crate::Raft::read) runs between two transactions, and can take `&D` or `&OnDisk<D>`. For a
/// long query, let it return a handle that pins the current state, and use that handle on another thread. The handle
/// must keep the database open, because a node that receives a snapshot drops its `D`.
pub struct OnDisk<D> {
    open: Box<OpenFn<D>>,
    folders: Option<StateFolders>,
    database: Option<D>,
    /// The folder of the open database, unless the database had no files when it was opened.
    folder_with_files: Option<PathBuf>,
    /// The version of the state that is restored next.
    version: u32,
}

type OpenFn<D> = dyn FnMut(&Path) -> Result<D, Fatal> + Send;

const NOT_OPEN: &str =
    "only a node can use `OnDisk`: pass it to the node directly, not inside another state machine";

impl<D: DiskStateMachine> OnDisk<D> {
    /// Creates a state machine that the node opens with [`DiskStateMachine::open`].
    #[must_use]
    pub fn new() -> Self {
        Self::with(D::open)
    }

    /// Like [`new`](Self::new), but the node calls `open` instead, at its start and whenever it replaces the
    /// database. Before a [rebuild](crate::Raft::trust), the node also calls it for a trial database, which it closes at once.
    #[must_use]
    pub fn with(open: impl FnMut(&Path) -> Result<D, Fatal> + Send + 'static) -> Self {
        Self {
            open: Box::new(open),
            folders: None,
            database: None,
            folder_with_files: None,
            version: 0,
        }
    }

    /// Replaces the database with the one in a snapshot, or with an empty one.
    fn replace(&mut self, snapshot: Option<&mut dyn Read>) -> Result<(), Fatal> {
        let folders = self.folders.as_ref().ok_or(NOT_OPEN)?;
        self.database = None;

        let empty = folders.begin()?;
        if let Some(from) = snapshot {
            D::restore(&empty, self.version, &mut io::BufReader::new(from))?;
        }
        let complete = folders.finish(&empty)?;

        let opened = self.open_in(&complete);
        if opened.is_err()
            && let Some(folders) = &self.folders
        {
            // Discard the new database. Otherwise, the next start would reject it instead of restoring again.
            drop(folders.begin());
        }
        opened
    }

    fn open_in(&mut self, folder: &Path) -> Result<(), Fatal> {
        self.database = Some((self.open)(folder)?);
        self.folder_with_files = has_files(folder)?.then(|| folder.to_owned());
        Ok(StateFolders::sync_names(folder)?)
    }

    /// Begins a snapshot, unless the snapshot could fill the disk. A full disk would stop this leader, and then each
    /// following leader that takes the same snapshot.
    fn begin_snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        let folders = self.folders.as_ref().ok_or(NOT_OPEN)?;
        folders.remove_old();
        hook::DiskHook::check_files(self)?;

        if let Some(folder) = folders.space() {
            let space = Space::new(D::snapshot_space(folder.database_bytes), &folder);
            if let Some(missing) = space.missing_bytes() {
                let or_wait = if missing <= folder.snapshot_bytes {
                    ", or wait until a checkpoint has replaced the previous snapshot"
                } else {
                    ""
                };
                return Err(format!("a snapshot {space}{or_wait}").into());
            }
            folders.make_room(space.needed_bytes);
        }

        self.database.as_ref().ok_or(NOT_OPEN)?.snapshot()
    }
}

/// Returns a function that writes the content of a file.
pub(crate) fn copy_file(path: &Path) -> io::Result<SnapshotWriter> {
    let mut file = std::fs::File::open(path)?;
    Ok(Box::new(move |to| io::copy(&mut file, to).map(drop)))
}

/// Whether there is a file in `folder` or below it.
fn has_files(folder: &Path) -> io::Result<bool> {
    let entries = match folder.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };

    for entry in entries {
        let path = entry?.path();
        if !path.is_dir() || has_files(&path)? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl<D: DiskStateMachine> Default for OnDisk<D> {
    fn default() -> Self {
        Self::new()
    }
}

/// Gives reads access to the database. Outside of a read, the database is not open, and this panics.
impl<D> Deref for OnDisk<D> {
    type Target = D;

    fn deref(&self) -> &D {
        self.database.as_ref().expect(NOT_OPEN)
    }
}

impl<D> std::fmt::Debug for OnDisk<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OnDisk").finish_non_exhaustive()
    }
}
