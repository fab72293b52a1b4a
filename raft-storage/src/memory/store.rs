//! The log store on a [`MemoryDisk`](super::MemoryDisk).

use std::sync::{Arc, MutexGuard};

use raft_core::{Entry, LogIndex, SnapshotMeta};

use super::{Disk, SharedDisk};
use crate::lock::unpoisoned;
use crate::{Batch, InvalidWrite, LogReader, LogStore, MetadataUpdate, Snapshots, StorageError};

/// Each write frees at least this many of the entries that were removed from the start of the log, and twice as many as
/// it adds.
const MIN_FREED_ENTRIES: usize = 64;

/// Access to the disk until it crashes.
#[derive(Clone)]
struct DiskHandle {
    shared: Arc<SharedDisk>,
    /// The number of crashes when the disk was opened.
    crashes: u64,
}

impl DiskHandle {
    fn disk(&self) -> Result<MutexGuard<'_, Disk>, StorageError> {
        let disk = self.shared.lock();
        if disk.crashes != self.crashes {
            return Err(StorageError::Crashed);
        }
        Ok(disk)
    }

    /// Waits until the next write can be durable, and then returns the disk.
    fn synced(&self) -> Result<MutexGuard<'_, Disk>, StorageError> {
        let mut disk = self.disk()?;
        if let Some(left) = disk.writes_until_failure {
            disk.writes_until_failure = (left > 1).then(|| left - 1);
            if left <= 1 {
                return Err(StorageError::Injected);
            }
        }
        if disk.held {
            disk.waiting = true;
            self.shared.changed.notify_all();
            let waits = |disk: &mut Disk| disk.held && disk.crashes == self.crashes;
            disk = unpoisoned(self.shared.changed.wait_while(disk, waits));
            disk.waiting = false;
        }
        if disk.crashes != self.crashes {
            return Err(StorageError::Crashed);
        }
        disk.syncs += 1;
        Ok(disk)
    }
}

pub(super) struct MemoryStore {
    handle: DiskHandle,
    /// The reason why nothing more is written.
    failed: Option<StorageError>,
}

impl MemoryStore {
    /// Opens a disk that has crashed this number of times.
    pub(super) fn new(shared: Arc<SharedDisk>, crashes: u64) -> Self {
        Self {
            handle: DiskHandle { shared, crashes },
            failed: None,
        }
    }

    /// Runs a call that writes. If it fails, no further call is run.
    fn run_write(
        &mut self,
        call: impl FnOnce(&Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if self.failed.is_none() {
            self.failed = call(self).err();
        }
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn try_write(&self, batch: &Batch) -> Result<(), StorageError> {
        if batch.is_empty() {
            return self.handle.disk().map(drop);
        }
        let disk = &mut *self.handle.synced()?;
        if let Some((SnapshotMeta { last, .. }, _)) = batch.snapshot()
            && !disk.snapshots.contains_key(last)
        {
            let last = *last;
            return Err(StorageError::Refused(InvalidWrite::SnapshotAbsent { last }));
        }
        disk.state.write(batch)?;
        if batch.replaced().is_some() {
            disk.log.clear();
        }
        if let Some(from) = batch.truncate_from() {
            disk.log.truncate(from);
        }
        let mut count = 0;
        for (run, len) in batch.runs() {
            disk.log.push(run, len);
            count += len;
        }
        disk.log.free(2 * count + MIN_FREED_ENTRIES);
        if let Some((meta, log_start)) = batch.snapshot() {
            disk.log.cut(log_start.index);
            disk.snapshots
                .retain(|last, _| *last == meta.last || last.index > meta.last.index);
        }
        Ok(())
    }
}

impl LogStore for MemoryStore {
    fn write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        self.run_write(|store| store.try_write(batch))
    }

    fn record(&mut self, record: &MetadataUpdate) -> Result<(), StorageError> {
        self.run_write(|store| store.handle.synced()?.state.record(record))
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(self.handle.view())
    }

    fn snapshots(&self) -> Arc<dyn Snapshots> {
        Arc::new(self.handle.view())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        if let Ok(mut disk) = self.handle.disk()
            && !matches!(self.failed, Some(StorageError::Closed))
        {
            disk.in_use = false;
        }
        let failed = self.failed.replace(StorageError::Closed);
        failed.map_or(Ok(()), Err)
    }
}

impl Drop for MemoryStore {
    fn drop(&mut self) {
        let _ = self.close();
    }
}

/// Access to the disk while the store is open.
#[derive(Clone)]
pub(super) struct StoreView {
    handle: DiskHandle,
    /// The number of starts when the disk was opened.
    starts: u64,
}

impl DiskHandle {
    fn view(&self) -> StoreView {
        StoreView {
            handle: self.clone(),
            starts: self.shared.lock().state.starts,
        }
    }
}

impl StoreView {
    pub(super) fn disk(&self) -> Result<MutexGuard<'_, Disk>, StorageError> {
        let disk = self.handle.disk()?;
        if !disk.in_use || disk.state.starts != self.starts {
            return Err(StorageError::Closed);
        }
        Ok(disk)
    }
}

impl LogReader for StoreView {
    fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let disk = self.disk()?;
        let stored = disk.log.since(from).cloned().map(Ok);
        disk.state.read(from, through, bytes_max, stored)
    }
}
