//! Snapshots: the state that replaces the beginning of the log (paper §7). They are stored next to the log.
//!
//! A snapshot is written as a stream and read in chunks, so it can be larger than the available memory. Any thread can
//! write or read a snapshot, so neither the log nor the state machine is blocked.
//!
//! [`Snapshots::create`] returns a [`SnapshotSink`], which writes to a file with a temporary name.
//! [`SnapshotSink::finish`] makes the file durable and gives it its name. Nothing refers to the snapshot yet. The
//! caller reports it to `raft_core` ([`Input::SnapshotTaken`](raft_core::Input::SnapshotTaken) or `SnapshotReceived`),
//! whose next write refers to the snapshot and changes the log accordingly. After this write, all older snapshots are
//! deleted.
//!
//! Invariants:
//! - Only complete snapshots can be opened. One that was not finished, or was damaged by a crash, does not exist.
//! - Each chunk is checked when it is read: its content, its position and its snapshot.
//! - A snapshot to which a durable write refers stays until a later durable write refers to another one. A reader that
//!   has opened it can read it to its end.
//! - If a snapshot cannot be written, for example because the disk is full, the log does not fail. The sink returns the
//!   error and leaves no file.

pub(crate) mod files;
pub(crate) mod format;
pub(crate) mod reader;
mod writer;

use bytes::Bytes;
use raft_core::{ClusterId, LogId, SnapshotMeta};

use crate::StorageError;

/// The size of each chunk of a snapshot except the last one.
pub const CHUNK_BYTES: usize = 256 << 10;

/// Creates, opens and deletes the snapshots of one node.
pub trait Snapshots: Send + Sync + 'static {
    /// Starts to write a snapshot of the state at `meta.last`. If the sink is dropped before it is finished, nothing
    /// remains.
    ///
    /// # Errors
    /// [`Closed`](StorageError::Closed), or an error of the operating system.
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError>;

    /// Starts to write a checkpoint: a snapshot that lacks the state, because the state machine's own database has it.
    #[doc(hidden)]
    fn create_checkpoint(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.create(meta)
    }

    /// Opens the snapshot that ends at `last`, and checks that it is complete. The content is checked when it is read.
    ///
    /// # Errors
    /// [`NoSnapshot`](StorageError::NoSnapshot) if there is none, or [`Damaged`](StorageError::Damaged) if it is not
    /// what was written.
    fn open(&self, last: LogId) -> Result<Box<dyn SnapshotSource>, StorageError>;

    /// Deletes a snapshot, unless a write has referred to it. This is for snapshots that came from a leader and were
    /// not needed. The caller makes sure that no write in progress refers to it, because a snapshot can arrive a second
    /// time.
    ///
    /// # Errors
    /// An error of the operating system.
    fn remove(&self, last: LogId) -> Result<(), StorageError>;
}

/// A snapshot that is being written.
pub trait SnapshotSink: Send {
    /// Appends `bytes`, which can have any length.
    ///
    /// # Errors
    /// After the first error, each later call returns it again.
    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError>;

    /// Makes the snapshot durable and complete. An earlier snapshot that ends at the same entry is replaced.
    ///
    /// # Errors
    /// If this returns an error, nothing of the snapshot remains.
    fn finish(self: Box<Self>) -> Result<SnapshotInfo, StorageError>;
}

/// A snapshot that is being read.
pub trait SnapshotSource: Send + Sync {
    /// Returns the description of the snapshot.
    fn info(&self) -> &SnapshotInfo;

    /// Returns the chunk with this number, starting from 0. It has [`CHUNK_BYTES`], or less if it is the last one.
    ///
    /// # Errors
    /// [`Damaged`](StorageError::Damaged) if the chunk is not what was written, or does not exist.
    fn read_chunk(&self, number: u64) -> Result<Bytes, StorageError>;

    /// Removes the snapshot from the page cache, so that the next reads reach the disk.
    #[doc(hidden)]
    fn drop_cache(&self) {}
}

/// The description of a complete snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The last log entry that the snapshot covers, and the configuration at that entry.
    pub meta: SnapshotMeta,
    /// The cluster in which the snapshot was taken, if its id was known at that time.
    pub cluster: Option<ClusterId>,
    /// A random id, chosen when the snapshot is created. Two snapshots that end at the same entry can have different
    /// bytes, so the transfer of one cannot be resumed with the other.
    pub id: u128,
    /// The size of the snapshot's data in bytes.
    pub bytes: u64,
}

impl SnapshotInfo {
    /// Returns the number of chunks.
    #[must_use]
    pub fn chunks(&self) -> u64 {
        self.bytes.div_ceil(CHUNK_BYTES as u64)
    }
}

/// Returns the random id of a new snapshot.
pub(crate) fn random_id() -> Result<u128, StorageError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(StorageError::NoRandomness)?;
    Ok(u128::from_be_bytes(bytes))
}
