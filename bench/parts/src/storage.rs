//! Writes to a store batch by batch, as `LogStorage` does. A store on disk syncs every batch.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use raft_core::{LogIndex, NodeId};
use raft_storage::{Batch, LogStore, MemoryDisk, StoreKind, open_folder};

use crate::EntryGenerator;

/// A store and a generator of entries for it.
pub struct StorageBench {
    store: Box<dyn LogStore>,
    entry_generator: EntryGenerator,
    next_index: LogIndex,
}

impl StorageBench {
    /// Opens an in-memory store, which grows with every write.
    ///
    /// # Errors
    /// The store could not be opened.
    pub fn in_memory() -> Result<Self> {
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
            entry_generator: EntryGenerator::new(),
            next_index: LogIndex(1),
        }
    }

    /// Writes `batches` batches of `size` entries, one after the other.
    ///
    /// # Errors
    /// A write failed.
    pub fn write_batches(&mut self, batches: usize, size: usize) -> Result<()> {
        for _ in 0..batches {
            let mut batch = Batch::new();
            batch.push(
                None,
                None,
                Arc::from(self.entry_generator.generate(self.next_index, size)),
            );
            self.store.write(&batch)?;
            self.next_index.0 += size as u64;
        }
        Ok(())
    }
}
