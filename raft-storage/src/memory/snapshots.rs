//! Snapshots on the memory disk. A snapshot only becomes visible when it is finished, like a file that is renamed.

use bytes::Bytes;
use raft_core::{LogId, SnapshotMeta};

use super::{DISPLAY_PATH, store::OpenStoreHandle};
use crate::{
    CHUNK_BYTES, Damage, SnapshotInfo, SnapshotSink, SnapshotSource, Snapshots, StorageError,
    StoredItem, snapshot::random_id,
};

/// A finished snapshot on the memory disk. Clones share the snapshot's bytes.
#[derive(Clone)]
pub(super) struct MemorySnapshot {
    info: SnapshotInfo,
    data: Bytes,
}

impl Snapshots for OpenStoreHandle {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        let info = SnapshotInfo {
            meta: meta.clone(),
            cluster: self.lock_disk()?.state.cluster,
            id: random_id()?,
            bytes: 0,
        };
        Ok(Box::new(MemorySink {
            view: self.clone(),
            info,
            data: Vec::new(),
        }))
    }

    fn open(&self, last: LogId) -> Result<Box<dyn SnapshotSource>, StorageError> {
        let snapshot = self.lock_disk()?.snapshots.get(&last).cloned();
        Ok(Box::new(snapshot.ok_or(StorageError::NoSnapshot { last })?))
    }

    fn remove(&self, last: LogId) -> Result<(), StorageError> {
        if let Ok(mut disk) = self.lock_disk()
            && disk.state.snapshot.as_ref().map(|meta| meta.last) != Some(last)
        {
            disk.snapshots.remove(&last);
        }
        Ok(())
    }
}

struct MemorySink {
    view: OpenStoreHandle,
    info: SnapshotInfo,
    data: Vec<u8>,
}

impl SnapshotSink for MemorySink {
    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        drop(self.view.lock_disk()?);
        self.data.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<SnapshotInfo, StorageError> {
        let mut info = self.info;
        let data = Bytes::from(self.data);
        info.bytes = data.len() as u64;

        let snapshot = MemorySnapshot {
            info: info.clone(),
            data,
        };
        self.view
            .lock_disk()?
            .snapshots
            .insert(info.meta.last, snapshot);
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
        let end = (from + CHUNK_BYTES).min(self.data.len());
        Ok(self.data.slice(from..end))
    }
}
