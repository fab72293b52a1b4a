//! Writes to a store batch by batch, as `LogStorage` does. A store on disk syncs every batch.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use raft_core::{LogIndex, NodeId};
use raft_storage::{Batch, LogStore, MemoryDisk, StoreKind, open_folder};

use crate::Entries;

/// A store and a generator of entries for it.
pub struct Storage {
    store: Box<dyn LogStore>,
    entries: Entries,
    next: LogIndex,
}

impl Storage {
    /// Opens an in-memory store, which grows with every write.
    ///
    /// # Errors
    /// The store could not be opened.
    pub fn memory() -> Result<Self> {
        Ok(Self::new(MemoryDisk::new().open(Some(NodeId(1)))?.store))
    }

    /// Opens a store in an empty folder.
    ///
    /// # Errors
    /// The store could not be opened.
    pub fn in_folder(folder: &Path, store: StoreKind) -> Result<Self> {
        Ok(Self::new(
            open_folder(folder, Some(NodeId(1)), store)?.store,
        ))
    }

    fn new(store: Box<dyn LogStore>) -> Self {
        Self {
            store,
            entries: Entries::new(),
            next: LogIndex(1),
        }
    }

    /// Writes `batches` batches of `size` entries, one after the other.
    ///
    /// # Errors
    /// A write failed.
    pub fn run(&mut self, batches: usize, size: usize) -> Result<()> {
        for _ in 0..batches {
            let mut batch = Batch::new();
            batch.push(None, None, Arc::from(self.entries.make(self.next, size)));
            self.store.write(&batch)?;
            self.next.0 += size as u64;
        }
        Ok(())
    }
}
