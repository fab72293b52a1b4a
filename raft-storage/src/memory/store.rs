//! The log store on a [`MemoryDisk`](super::MemoryDisk).

use std::sync::{Arc, MutexGuard};

use raft_core::{Entry, LogIndex, SnapshotMeta};

use super::{DiskState, SharedDisk};
use crate::lock::unpoisoned;
use crate::{Batch, InvalidWrite, LogReader, LogStore, MetadataUpdate, Snapshots, StorageError};

/// The minimum number of compacted entries that each write frees. A write also frees at least twice as many entries
/// as it appends.
const MIN_FREED_ENTRIES: usize = 64;

/// A handle to the disk. It becomes invalid when the disk crashes.
#[derive(Clone)]
struct DiskHandle {
    shared: Arc<SharedDisk>,
    /// The disk's crash count at the time it was opened.
    crashes: u64,
}

impl DiskHandle {
    fn lock_disk(&self) -> Result<MutexGuard<'_, DiskState>, StorageError> {
        let disk = self.shared.lock();
        if disk.crash_count != self.crashes {
            return Err(StorageError::Crashed);
        }
        Ok(disk)
    }

    /// Waits until the disk allows the next write to be synced, and then returns the disk.
    fn wait_for_sync(&self) -> Result<MutexGuard<'_, DiskState>, StorageError> {
        let mut disk = self.lock_disk()?;
        if let Some(left) = disk.writes_until_failure {
            if left <= 1 {
                disk.writes_until_failure = None;
                return Err(StorageError::Injected);
            }
            disk.writes_until_failure = Some(left - 1);
        }

        if disk.syncs_paused {
            disk.is_write_waiting = true;
            self.shared.state_changed.notify_all();
            let waits =
                |disk: &mut DiskState| disk.syncs_paused && disk.crash_count == self.crashes;
            disk = unpoisoned(self.shared.state_changed.wait_while(disk, waits));
            disk.is_write_waiting = false;
        }

        if disk.crash_count != self.crashes {
            return Err(StorageError::Crashed);
        }
        disk.sync_count += 1;
        Ok(disk)
    }
}

pub(super) struct MemoryStore {
    handle: DiskHandle,
    /// The error that has disabled further writes.
    failure: Option<StorageError>,
}

impl MemoryStore {
    /// Creates a store for a disk that has crashed `crashes` times so far.
    pub(super) fn new(shared: Arc<SharedDisk>, crashes: u64) -> Self {
        Self {
            handle: DiskHandle { shared, crashes },
            failure: None,
        }
    }

    /// Runs a write operation. If it fails, all later operations are refused.
    fn run_write(
        &mut self,
        call: impl FnOnce(&Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }

        let result = call(self);
        self.failure = result.clone().err();
        result
    }

    fn try_write(&self, batch: &Batch) -> Result<(), StorageError> {
        if batch.is_empty() {
            return self.handle.lock_disk().map(drop);
        }

        let disk = &mut *self.handle.wait_for_sync()?;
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
        for (run, len) in batch.entry_slices() {
            disk.log.push(run, len);
            count += len;
        }
        disk.log.free_removed(2 * count + MIN_FREED_ENTRIES);

        if let Some((meta, log_start)) = batch.snapshot() {
            disk.log.compact(log_start.index);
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
        self.run_write(|store| store.handle.wait_for_sync()?.state.record(record))
    }

    fn save_outcomes(&mut self, outcomes: &[u8]) -> Result<(), StorageError> {
        self.handle.lock_disk()?.outcomes = Some(outcomes.to_vec());
        Ok(())
    }

    fn load_outcomes(&self) -> Option<Vec<u8>> {
        self.handle.lock_disk().ok()?.outcomes.clone()
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(self.handle.open_store_handle())
    }

    fn snapshots(&self) -> Arc<dyn Snapshots> {
        Arc::new(self.handle.open_store_handle())
    }

    fn close(&mut self) -> Result<(), StorageError> {
        if let Ok(mut disk) = self.handle.lock_disk()
            && !matches!(self.failure, Some(StorageError::Closed))
        {
            disk.in_use = false;
        }

        let failure = self.failure.replace(StorageError::Closed);
        match failure {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

impl Drop for MemoryStore {
    fn drop(&mut self) {
        let _ = self.close();
    }
}

/// A handle to the disk that is valid only while the store is open.
#[derive(Clone)]
pub(super) struct OpenStoreHandle {
    handle: DiskHandle,
    /// How often the disk had been opened at the time this store was opened.
    start_count_at_open: u64,
}

impl DiskHandle {
    fn open_store_handle(&self) -> OpenStoreHandle {
        OpenStoreHandle {
            handle: self.clone(),
            start_count_at_open: self.shared.lock().state.start_count,
        }
    }
}

impl OpenStoreHandle {
    pub(super) fn lock_disk(&self) -> Result<MutexGuard<'_, DiskState>, StorageError> {
        let disk = self.handle.lock_disk()?;
        if !disk.in_use || disk.state.start_count != self.start_count_at_open {
            return Err(StorageError::Closed);
        }
        Ok(disk)
    }
}

impl LogReader for OpenStoreHandle {
    fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let disk = self.lock_disk()?;
        let stored = disk.log.iter_from(from).cloned().map(Ok);
        disk.state.read(from, through, bytes_max, stored)
    }
}
