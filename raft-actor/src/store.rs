//! Building blocks for a custom log store; see [`Config::custom_store`](crate::Config::custom_store).
//!
//! Implement [`LogStore`] and [`LogReader`], and write a function that returns the store as an [`OpenedStore`].
//! [`StoreState`] checks each write and keeps everything except the entries, and [`SnapshotFiles`] stores the
//! snapshots. So your code only has to write the entries and the encoded state atomically, and to sync them. Test it
//! with [`suite::check`].
//!
//! The repository has a complete store in `examples/src/bin/store.rs`.

#[doc(no_inline)]
pub use bytes::Bytes;
pub use raft_core::membership::DecodeError;
pub use raft_core::{Entry, EntryKind, HardState, Recovered, SnapshotMeta, SnapshotWrite};
#[doc(inline)]
pub use raft_storage::platform::sync_folder;
pub use raft_storage::{
    Batch, CHUNK_BYTES, Cause, Damage, Identity, InvalidWrite, LogReader, LogStore, MetadataUpdate,
    OpenedStore, SnapshotFiles, SnapshotInfo, SnapshotSink, SnapshotSource, Snapshots, StoreState,
    StoredItem, suite,
};
