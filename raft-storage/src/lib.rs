//! Stores the log, the term and the vote of a Raft node on disk.
//!
//! A node must not send a vote or an acknowledgement before the data that it refers to is on disk. So in [`raft_core`],
//! such a message is part of the write on which it depends. Only this crate releases these messages, after the sync.
//!
//! - [`LogStorage`] is the actor that writes, usually on a thread of its own. It writes everything that is waiting as
//!   one [`Batch`] with one sync. [`LogReads`] is the actor that reads old entries, on another thread.
//! - [`LogStore`] and [`LogReader`] are the traits that a store implements. [`open_folder`] opens a data folder, with
//!   either [kind of store](StoreKind). [`MemoryDisk`] is a store for tests, which can simulate a power failure.
//! - [`Snapshots`] replace the beginning of the log. They are stored next to the log, and are written and read in
//!   chunks.
//! - [`StoreState`] and [`SnapshotFiles`] are building blocks for a custom store.
//! - [`suite`] contains the tests that every store must pass.
//!
//! Invariants:
//! - **Durable before sent.** No message is released and no write is confirmed before the sync on which it depends has
//!   completed.
//! - **The first failure is final.** After an error, nothing more is written, repeated or released.
//! - **Lost data at the end of the log is noticed.** A small mark file next to the database records how much the
//!   database must contain. A folder that contains less is refused with a specific error, and is not changed.
//!
//! `docs/durability.md` describes the guarantees, and `DURABILITY.md` in this crate which losses cannot be noticed. A
//! store contains a single Raft group. (Each key has a group number, which is always 0.)

mod actors;
mod batch;
mod database;
mod error;
mod folder;
mod format;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzz;
mod lock;
mod memory;
#[doc(hidden)]
pub mod notes;
pub mod offline;
mod outline;
#[doc(hidden)]
pub mod platform;
mod snapshot;
mod store;
mod store_state;
pub mod suite;

/// The version of the crate `rocksdb` that this crate uses. Cargo allows only one version of it in a program.
///
/// Needs the feature `rocksdb`.
#[cfg(feature = "rocksdb")]
pub use ::rocksdb;
#[doc(hidden)]
pub use actors::run_periodically;
pub use actors::{
    Close, DurableWrites, LogReads, LogStorage, LogStorageHandle, ReadEntries, SaveOutcomes, Write,
    WriteListener, WriteResult,
};
pub use batch::Batch;
pub use database::StoreKind;
#[cfg(feature = "rocksdb")]
#[doc(hidden)]
pub use database::rocks::{
    exit::ExitGuard, exit::GuardedDb, failed_open::open_or_clean_up, stall::write_batch,
};
pub use error::{Cause, Damage, DurableState, InvalidWrite, OpenError, StorageError, StoredItem};
pub use folder::space::{FolderSpace, folder_bytes};
pub use folder::state::StateFolders;
#[cfg(feature = "rocksdb")]
pub use folder::store::open::open_rocksdb;
pub use folder::store::open::{open_folder, open_small_segments};
pub use memory::MemoryDisk;
pub use snapshot::{
    CHUNK_BYTES, SnapshotInfo, SnapshotSink, SnapshotSource, Snapshots, files::SnapshotFiles,
};
pub use store::{Identity, LogReader, LogStore, MetadataUpdate, OpenedStore};
pub use store_state::StoreState;

/// The first byte of a command that switches the cluster to versions which the first release does not support. The
/// first release would misinterpret the commands after the switch. So it refuses a folder whose log contains such a
/// command, and reports the reason.
pub const VERSION_SWITCH: u8 = 6;

#[cfg(test)]
mod model_test;
#[cfg(test)]
mod sync_test;
#[cfg(test)]
mod test_stores;
