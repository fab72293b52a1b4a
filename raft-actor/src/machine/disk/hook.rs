//! The interface through which a replica uses a [`DiskStateMachine`] without knowing its types.
//!
//! Snapshots and restores use the methods of [`StateMachine`]. Everything else goes through [`DiskHook`].

use std::any::Any;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use raft_storage::StateFolders;

use super::conversion::IsCancelled;
use super::damage::Damage;
use super::{
    DiskStateMachine, Fatal, NOT_OPEN, OnDisk, Record, copy_file, damaged_database, has_files,
    prefix,
};
use crate::FingerprintWriter;
use crate::machine::{
    ApplyError, EntryContext, SnapshotCheck, SnapshotWriter, StateMachine, apply_encoded,
};

/// A call with which a log entry changes the state.
#[derive(Clone, Copy, Debug)]
pub enum MachineCall<'c> {
    /// Applies an encoded command.
    Apply(EntryContext, &'c Bytes),
    /// Fires the timer.
    Deadline(EntryContext),
    /// Switches the version of the state machine.
    VersionChanged {
        /// The entry of the switch.
        at: EntryContext,
        /// The previous version.
        from: u32,
        /// The new version.
        to: u32,
        /// Whether this is the switch with which a cluster begins.
        is_new_cluster: bool,
    },
}

/// A `SqlHook`, whose type depends on the handle `Raft` and so belongs to a higher layer.
pub(crate) type AnySqlHook = Arc<dyn Any + Send + Sync>;

/// The database of a state machine.
pub trait DiskHook {
    /// Opens the database of the node with this data folder. Returns `false` if there is no database.
    fn open(&mut self, data_dir: Option<&Path>) -> Result<bool, Fatal>;
    /// Replaces the database with an empty one.
    fn clear(&mut self) -> Result<(), Fatal>;
    /// Closes the database, so that another node can open it.
    fn close(&mut self);
    /// See [`DiskStateMachine::check_files`].
    fn check_files(&self) -> io::Result<()> {
        Ok(())
    }
    /// See [`DiskStateMachine::take_damage`].
    fn take_damage(&self) -> Option<Damage> {
        None
    }
    /// See [`DiskStateMachine::deadline_error`].
    fn deadline_error(&self) -> Option<ApplyError> {
        None
    }
    /// See [`DiskStateMachine::warning`].
    fn warning(&self) -> Option<crate::monitoring::HealthWarning> {
        None
    }
    /// See [`DiskStateMachine::first_state`].
    fn first_state(&self, file: &Path) -> Result<SnapshotWriter, Fatal> {
        Ok(copy_file(file)?)
    }
    /// Checks that a snapshot of this version can be restored and opened, without changing the current database.
    fn check_restore(&mut self, _version: u32, _snapshot: &mut dyn io::Read) -> Result<(), Fatal> {
        Ok(())
    }
    /// See [`DiskStateMachine::sql_hook`].
    fn sql_hook(&self) -> Option<AnySqlHook> {
        None
    }
    /// See [`DiskStateMachine::read_handle`].
    fn read_handle(&self) -> Option<Weak<dyn Any + Send + Sync>> {
        None
    }
    /// See [`DiskStateMachine::content_bytes`].
    fn content_bytes(&self) -> Option<u64> {
        None
    }
    /// See [`DiskStateMachine::export`].
    fn export(&self) -> Option<Result<SnapshotWriter, Fatal>> {
        None
    }
    /// See [`DiskStateMachine::lacks_checksums`].
    fn lacks_checksums(&self) -> bool {
        false
    }
    /// Fails if the disk has too little space for [`write_converted`](Self::write_converted).
    fn check_conversion_space(&self) -> Result<(), Fatal> {
        Ok(())
    }
    /// Writes a copy with checksums, without changing the current database.
    fn write_converted(&self, _: IsCancelled) -> Result<(), Fatal> {
        Ok(())
    }
    /// Replaces the database with that copy.
    fn switch_to_converted(&mut self) -> Result<(), Fatal> {
        Ok(())
    }
    /// Sets the version that the cluster uses.
    fn set_version(&mut self, _: u32) {}
    /// See [`DiskStateMachine::records`].
    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal>;
    /// See [`DiskStateMachine::begin`].
    fn begin(&mut self, sync: bool) -> Result<Box<dyn DiskTransaction + '_>, Fatal>;
    /// Returns [`DiskStateMachine::snapshot_space`], which other threads call.
    fn snapshot_space(&self) -> fn(u64) -> u64 {
        |bytes| bytes
    }
}

/// A transaction, which is rolled back when it is dropped.
pub trait DiskTransaction {
    /// Returns the encoded response, which is empty except for a command. A local error is [`ApplyError::fatal`].
    fn call(&mut self, call: MachineCall<'_>) -> Result<Bytes, ApplyError>;
    /// See [`DiskStateMachine::next_deadline`].
    fn next_deadline(&mut self) -> Result<Option<u64>, Fatal>;
    /// See [`DiskStateMachine::commit`].
    fn commit(self: Box<Self>, record: &Record) -> Result<(), Fatal>;
}

impl<D: DiskStateMachine> StateMachine for OnDisk<D> {
    type Command = D::Command;
    type Response = D::Response;

    fn apply(&mut self, _: EntryContext, _: D::Command) -> Result<D::Response, ApplyError> {
        Err(ApplyError::fatal(NOT_OPEN))
    }

    fn snapshot(&self) -> SnapshotWriter {
        match self.begin_snapshot() {
            Ok(writer) => writer,
            Err(error) => Box::new(|_| Err(io::Error::other(error))),
        }
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.replace(Some(from)).map_err(io::Error::other)
    }

    fn supported_version(&self) -> u32 {
        D::supported_version()
    }

    fn version_changed(&mut self, _: u32, to: u32) {
        self.version = to;
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        let writer = self.database.as_ref().ok_or(NOT_OPEN)?.fingerprint();
        DiskHook::check_files(self)?;
        writer
    }

    fn snapshot_check(&self) -> SnapshotCheck {
        // The automatic check keeps the encoded state in memory, and a database can be larger.
        SnapshotCheck::none()
    }

    fn disk_hook(&mut self) -> Option<&mut dyn DiskHook> {
        Some(self)
    }

    fn disk_machine(&self) -> Option<&dyn Any> {
        Some(self.database.as_ref()?)
    }
}

impl<D: DiskStateMachine> DiskHook for OnDisk<D> {
    fn open(&mut self, data_dir: Option<&Path>) -> Result<bool, Fatal> {
        let folders = self
            .folders
            .insert(StateFolders::new(data_dir.ok_or(NOT_OPEN)?));
        let Some(folder) = folders.current()? else {
            return Ok(false);
        };

        self.open_in(&folder)?;

        // A crash during a conversion leaves a second database behind.
        if let Some(folders) = &self.folders {
            folders.remove_old();
        }
        Ok(true)
    }

    fn clear(&mut self) -> Result<(), Fatal> {
        self.replace(None)
    }

    fn close(&mut self) {
        self.database = None;
    }

    fn check_files(&self) -> io::Result<()> {
        if let Some(folder) = &self.folder_with_files
            && !has_files(folder)?
        {
            let folder = folder.display();
            return Err(damaged_database(format!(
                "all files in {folder} were deleted"
            )));
        }

        self.database.as_ref().map_or(Ok(()), D::check_files)
    }

    fn take_damage(&self) -> Option<Damage> {
        self.database.as_ref()?.take_damage()
    }

    fn deadline_error(&self) -> Option<ApplyError> {
        self.database.as_ref()?.deadline_error()
    }

    fn warning(&self) -> Option<crate::monitoring::HealthWarning> {
        self.database.as_ref()?.warning()
    }

    fn first_state(&self, file: &Path) -> Result<SnapshotWriter, Fatal> {
        self.database.as_ref().ok_or(NOT_OPEN)?.first_state(file)
    }

    fn check_restore(&mut self, version: u32, snapshot: &mut dyn io::Read) -> Result<(), Fatal> {
        let folders = self.folders.as_ref().ok_or(NOT_OPEN)?;
        folders.with_trial_folder(|folder| {
            D::restore(folder, version, &mut io::BufReader::new(snapshot))?;
            (self.open)(folder).map(drop)
        })?
    }

    fn sql_hook(&self) -> Option<AnySqlHook> {
        D::sql_hook()
    }

    fn read_handle(&self) -> Option<Weak<dyn Any + Send + Sync>> {
        Some(Arc::downgrade(&self.database.as_ref()?.read_handle()?))
    }

    fn content_bytes(&self) -> Option<u64> {
        self.database.as_ref()?.content_bytes()
    }

    fn export(&self) -> Option<Result<SnapshotWriter, Fatal>> {
        self.database.as_ref().map(D::export)
    }

    fn lacks_checksums(&self) -> bool {
        self.database.as_ref().is_some_and(D::lacks_checksums)
    }

    fn check_conversion_space(&self) -> Result<(), Fatal> {
        self.check_space_for_copy().map(drop)
    }

    fn write_converted(&self, is_cancelled: IsCancelled) -> Result<(), Fatal> {
        self.write_copy(is_cancelled)
    }

    fn switch_to_converted(&mut self) -> Result<(), Fatal> {
        self.switch_to_copy()
    }

    fn set_version(&mut self, version: u32) {
        if let Some(database) = &mut self.database {
            database.set_version(version);
        }
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        self.database.as_ref().ok_or(NOT_OPEN)?.records(from)
    }

    fn begin(&mut self, sync: bool) -> Result<Box<dyn DiskTransaction + '_>, Fatal> {
        let database = self.database.as_mut().ok_or(NOT_OPEN)?;
        Ok(Box::new(TypedTransaction::<D>(database.begin(sync)?)))
    }

    fn snapshot_space(&self) -> fn(u64) -> u64 {
        D::snapshot_space
    }
}

struct TypedTransaction<'a, D: DiskStateMachine>(D::Transaction<'a>);

impl<D: DiskStateMachine> DiskTransaction for TypedTransaction<'_, D> {
    fn call(&mut self, call: MachineCall<'_>) -> Result<Bytes, ApplyError> {
        match call {
            MachineCall::Apply(at, command) => {
                let mut command = &command[..];
                if let Some((prefix, rest)) = prefix::split(command) {
                    let response = D::apply_prefix(&mut self.0, at, prefix, !rest.is_empty())
                        .map_err(ApplyError::of_database)??;
                    if rest.is_empty() {
                        return Ok(response.into());
                    }
                    command = rest;
                }

                apply_encoded(at, command, |command| {
                    D::apply(&mut self.0, at, command).map_err(ApplyError::of_database_command)?
                })
            }
            MachineCall::Deadline(at) => {
                D::try_deadline(&mut self.0, at).map_err(ApplyError::of_database)??;
                Ok(Bytes::new())
            }
            MachineCall::VersionChanged {
                at,
                from,
                to,
                is_new_cluster,
            } => {
                if from != to {
                    D::version_changed_at(&mut self.0, at, from, to, is_new_cluster)
                        .map_err(ApplyError::of_database)?;
                }
                Ok(Bytes::new())
            }
        }
    }

    fn next_deadline(&mut self) -> Result<Option<u64>, Fatal> {
        D::next_deadline(&mut self.0)
    }

    fn commit(self: Box<Self>, record: &Record) -> Result<(), Fatal> {
        D::commit(self.0, record)
    }
}
