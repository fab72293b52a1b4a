//! A log store that imitates a slow disk. The delay belongs to the process, which runs only one such node.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use raft_actor::NodeId;
use raft_storage::{
    Batch, LogReader, LogStore, MetadataUpdate, OpenError, OpenedStore, Snapshots, StorageError,
    StoreKind, open_folder,
};

static DELAY_MS: AtomicU64 = AtomicU64::new(0);

/// Makes every later sync of the log take `ms` milliseconds longer.
pub(crate) fn set_delay(ms: u64) {
    DELAY_MS.store(ms, Relaxed);
}

/// Opens a data folder. It has its normal speed until [`set_delay`] is called.
pub(crate) fn open(
    folder: &Path,
    node: Option<NodeId>,
    kind: StoreKind,
) -> Result<OpenedStore, OpenError> {
    let mut opened = open_folder(folder, node, kind)?;
    opened.store = Box::new(SlowStore(opened.store));
    Ok(opened)
}

struct SlowStore(Box<dyn LogStore>);

fn wait() {
    thread::sleep(Duration::from_millis(DELAY_MS.load(Relaxed)));
}

impl LogStore for SlowStore {
    fn write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        if !batch.is_empty() {
            wait();
        }
        self.0.write(batch)
    }

    fn record(&mut self, record: &MetadataUpdate) -> Result<(), StorageError> {
        wait();
        self.0.record(record)
    }

    fn settle(&mut self) -> Result<(), StorageError> {
        self.0.settle()
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.0.reader()
    }

    fn snapshots(&self) -> Arc<dyn Snapshots> {
        self.0.snapshots()
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.0.close()
    }
}
