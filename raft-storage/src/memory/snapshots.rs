//! Snapshots on the memory disk. They appear when they are finished, like a file that is renamed.

use bytes::Bytes;
use raft_core::{LogId, SnapshotMeta};

use super::{DISPLAY_PATH, store::StoreView};
use crate::{
    CHUNK_BYTES, Damage, SnapshotInfo, SnapshotSink, SnapshotSource, Snapshots, StorageError,
    StoredItem, snapshot::random_id,
};

/// A complete snapshot. Clones share its state.
#[derive(Clone)]
pub(super) struct MemorySnapshot {
    info: SnapshotInfo,
    state: Bytes,
}

impl Snapshots for StoreView {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        let info = SnapshotInfo {
            meta: meta.clone(),
            cluster: self.disk()?.state.cluster,
            id: random_id()?,
            bytes: 0,
        };
        let (view, state) = (self.clone(), Vec::new());
        Ok(Box::new(MemorySink { view, info, state }))
    }

    fn open(&self, last: LogId) -> Result<Box<dyn SnapshotSource>, StorageError> {
        let snapshot = self.disk()?.snapshots.get(&last).cloned();
        Ok(Box::new(snapshot.ok_or(StorageError::NoSnapshot { last })?))
    }

    fn remove(&self, last: LogId) -> Result<(), StorageError> {
        if let Ok(mut disk) = self.disk()
            && disk.state.snapshot.as_ref().map(|meta| meta.last) != Some(last)
        {
            disk.snapshots.remove(&last);
        }
        Ok(())
    }
}

struct MemorySink {
    view: StoreView,
    info: SnapshotInfo,
    state: Vec<u8>,
}

impl SnapshotSink for MemorySink {
    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        drop(self.view.disk()?);
        self.state.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<SnapshotInfo, StorageError> {
        let (mut info, state) = (self.info, Bytes::from(self.state));
        info.bytes = state.len() as u64;
        let snapshot = MemorySnapshot {
            info: info.clone(),
            state,
        };
        self.view.disk()?.snapshots.insert(info.meta.last, snapshot);
        Ok(info)
    }
}

impl SnapshotSource for MemorySnapshot {
    fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    fn read_chunk(&self, number: u64) -> Result<Bytes, StorageError> {
        if number >= self.info.chunks() {
            return Err(StorageError::Damaged {
                path: DISPLAY_PATH.into(),
                item: StoredItem::Chunk(number),
                damage: Damage::Absent,
            });
        }
        let from = number as usize * CHUNK_BYTES;
        let end = (from + CHUNK_BYTES).min(self.state.len());
        Ok(self.state.slice(from..end))
    }
}
