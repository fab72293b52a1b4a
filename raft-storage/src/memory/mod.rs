//! A disk in memory with a complete log store, for tests and simulations. It can simulate a power failure.
//!
//! Invariants:
//! - Data that a write has made durable survives [`MemoryDisk::crash`]. A write that waits for its sync does not.
//! - `log` contains exactly the entries that `state` describes.
//! - Only one store can have the disk open. A store that was open during a crash stays unusable, so that its late
//!   writes do not reach a store that is opened later.

mod runs;
mod snapshots;
mod store;

use std::{
    collections::BTreeMap,
    sync::{Arc, Condvar, Mutex, MutexGuard},
};

use raft_core::{Incarnation, LogId, LogIndex, NodeId};

use crate::lock::{lock, unpoisoned};
use crate::{OpenError, OpenedStore, StoreState};
use runs::SlicedLog;
use snapshots::MemorySnapshot;
use store::MemoryStore;

/// The path that error messages show for a memory disk.
const DISPLAY_PATH: &str = "memory";

/// A disk in memory, for tests. A node uses it instead of a data folder.
///
/// Clones refer to the same disk. Keep one to simulate failures while a node runs, and to restart the node with its
/// data.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    shared: Arc<SharedDisk>,
}

#[derive(Default)]
struct SharedDisk {
    disk: Mutex<DiskState>,
    /// Notified when `syncs_paused`, `is_write_waiting` or `crash_count` change.
    state_changed: Condvar,
}

#[derive(Default)]
struct DiskState {
    state: StoreState,
    log: SlicedLog,
    /// The finished snapshots on the disk, by the last entry that each one covers.
    snapshots: BTreeMap<LogId, MemorySnapshot>,
    outcomes: Option<Vec<u8>>,

    in_use: bool,
    crash_count: u64,
    sync_count: u64,
    syncs_paused: bool,
    is_write_waiting: bool,
    writes_until_failure: Option<u64>,
}

impl MemoryDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty disk with this id instead of a random one, for deterministic tests.
    #[must_use]
    pub fn with_incarnation(incarnation: Incarnation) -> Self {
        let disk = Self::default();
        disk.shared.lock().state.incarnation = Some(incarnation);
        disk
    }

    /// Opens the disk as a log store. A node does this itself when it starts.
    ///
    /// From then on, the disk belongs to `node`. With `None`, the disk is opened regardless of its owner.
    ///
    /// # Errors
    /// [`Locked`](OpenError::Locked) if another store has the disk open, [`WrongNode`](OpenError::WrongNode) if it
    /// belongs to another node, [`Damaged`](OpenError::Damaged) if the log contains an invalid list of members, and
    /// [`Storage`](OpenError::Storage) if the id is 0.
    pub fn open(&self, node: Option<NodeId>) -> Result<OpenedStore, OpenError> {
        let disk = &mut *self.shared.lock();
        if disk.in_use {
            return Err(OpenError::Locked {
                dir: DISPLAY_PATH.into(),
            });
        }

        disk.state.path = DISPLAY_PATH.into();
        disk.state.start(node)?;
        disk.in_use = true;

        let current = disk.state.snapshot.as_ref().map(|meta| meta.last);
        disk.snapshots.retain(|last, _| Some(*last) == current);

        let store = MemoryStore::new(self.shared.clone(), disk.crash_count);
        let mut opened = disk.state.opened(store);
        opened.recovered.tail = disk.log.iter().cloned().collect();
        Ok(opened)
    }

    /// Simulates a power failure: writes that are not synced are lost. A node that uses the disk fails at its next
    /// write. To restart it, shut it down, ignore the error, and start it again with the same disk.
    pub fn crash(&self) {
        let mut disk = self.shared.lock();
        disk.crash_count += 1;
        disk.in_use = false;
        disk.syncs_paused = false;
        disk.writes_until_failure = None;
        self.shared.state_changed.notify_all();
    }

    /// Simulates a faulty disk: removes all log entries from the index `from` on, although they were synced. The disk
    /// itself shows no trace of the loss.
    pub fn lose_from(&self, from: LogIndex) {
        let disk = &mut *self.shared.lock();
        disk.log.truncate(from);
        disk.state.truncate(from);
    }

    /// Makes the disk hang: from now on, no write is synced before [`release`](Self::release). If the disk
    /// [crashes](Self::crash) before that, the waiting write is lost.
    pub fn hold(&self) {
        self.shared.lock().syncs_paused = true;
    }

    /// Ends [`hold`](Self::hold): syncs the waiting write, and lets further ones complete.
    pub fn release(&self) {
        self.shared.lock().syncs_paused = false;
        self.shared.state_changed.notify_all();
    }

    /// Blocks the current thread until a write waits because of [`hold`](Self::hold).
    pub fn wait_until_held(&self) {
        let disk = self.shared.lock();
        let waits = self
            .shared
            .state_changed
            .wait_while(disk, |disk| !disk.is_write_waiting);
        drop(unpoisoned(waits));
    }

    /// Makes the `nth` write from now fail, which also makes the node fail. Pass 1 for the next write. No part of the
    /// failed write is stored.
    pub fn fail_write(&self, nth: u64) {
        self.shared.lock().writes_until_failure = Some(nth);
    }

    /// Returns the number of writes that were synced since the disk was created.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.shared.lock().sync_count
    }
}

impl SharedDisk {
    fn lock(&self) -> MutexGuard<'_, DiskState> {
        lock(&self.disk)
    }
}

#[cfg(test)]
mod tests;
