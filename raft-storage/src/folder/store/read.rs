//! Reading the log from any thread while it is being written.
//!
//! Invariants:
//! - The entries of a read belong to the log of a single moment.
//! - If a snapshot replaces the log, the old entries are marked as compacted before the write, and the new start is
//!   published right after it.
//! - The new start of the log is published before any older file is deleted or reused, and readers check it after a
//!   read. So an unreadable entry before the start was compacted, and one after the start means that the disk failed.

use std::{
    sync::{
        Arc, RwLock, RwLockReadGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_core::{Entry, LogIndex};

use super::content::for_each_entry;
use crate::{
    LogReader, StorageError,
    database::{CheckResult, Database},
    lock::unpoisoned,
    outline::LogSummary,
};

/// The database and the bounds of the log, shared between the writing thread and the readers.
pub(super) struct SharedDatabase {
    /// The database, or `None` after the store was closed.
    db: RwLock<Option<Box<dyn Database>>>,
    /// The index of the last entry that was removed from the start of the log.
    compacted_index: AtomicU64,
    /// The last log index, used in error messages.
    last_index: AtomicU64,
    /// While a snapshot is replacing the log, the last index of the old log. Otherwise 0.
    replaced_through: AtomicU64,
}

impl SharedDatabase {
    pub(super) fn new(db: Box<dyn Database>, log: &LogSummary) -> Arc<Self> {
        Arc::new(Self {
            db: Some(db).into(),
            compacted_index: log.start().index.0.into(),
            last_index: log.last().index.0.into(),
            replaced_through: 0.into(),
        })
    }

    pub(super) fn read_lock(&self) -> RwLockReadGuard<'_, Option<Box<dyn Database>>> {
        unpoisoned(self.db.read())
    }

    pub(super) fn close(&self) {
        // Taking the write lock waits for the reads in progress. Each read has a size limit, so the wait is bounded.
        *unpoisoned(self.db.write()) = None;
    }

    /// Announces that the next write removes the whole log, which ends at `last`. From now on, missing entries are
    /// reported as compacted, because readers can see the write before it returns.
    pub(super) fn announce_replacement(&self, last: LogIndex) {
        self.replaced_through.store(last.0, Ordering::Release);
    }

    /// Publishes the start and the end of the durable log.
    pub(super) fn publish_log_bounds(&self, log: &LogSummary) {
        self.compacted_index
            .store(log.start().index.0, Ordering::Release);
        self.last_index.store(log.last().index.0, Ordering::Release);
        self.replaced_through.store(0, Ordering::Release);
    }

    /// Returns the error for an entry that was not found.
    fn missing_entry_error(&self, index: LogIndex) -> StorageError {
        let replaced = LogIndex(self.replaced_through.load(Ordering::Acquire));
        let start = self.last_compacted_index().max(replaced);
        if index <= start {
            let first = start.next();
            return StorageError::Compacted { first };
        }

        let last = self.last_index().min(index.prev());
        StorageError::Missing { index, last }
    }

    fn last_compacted_index(&self) -> LogIndex {
        LogIndex(self.compacted_index.load(Ordering::Acquire))
    }

    fn last_index(&self) -> LogIndex {
        LogIndex(self.last_index.load(Ordering::Acquire))
    }

    /// Deletes the files before the start of the log.
    pub(super) fn drop_files(&self) -> Result<(), StorageError> {
        let guard = self.read_lock();
        let db = guard.as_ref().ok_or(StorageError::Closed)?;
        db.drop_before(self.last_compacted_index().next())
    }

    /// Runs the database's background work. See [`Database::maintain`].
    pub(super) fn maintain(
        &self,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<Duration, StorageError> {
        let guard = self.read_lock();
        let db = guard.as_ref().ok_or(StorageError::Closed)?;
        db.maintain(should_continue)
    }
}

impl LogReader for SharedDatabase {
    fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        if from > through {
            return Err(StorageError::EmptyRange { from, through });
        }

        let guard = self.read_lock();
        let db = guard.as_deref().ok_or(StorageError::Closed)?;

        let mut entries = Vec::new();
        let mut bytes = 0;
        let read = for_each_entry(db, from, through, |entry| {
            bytes += entry.size_bytes();
            entries.push(entry);
            bytes < bytes_max
        });

        let found_nothing = read.is_ok() && entries.is_empty();
        if from <= self.last_compacted_index() || found_nothing {
            return Err(self.missing_entry_error(from));
        }
        match read {
            Err(error) if entries.is_empty() => Err(error),
            _ => Ok(entries),
        }
    }

    fn check(&self, position: &mut u64) -> CheckResult {
        let guard = self.read_lock();
        let db = guard
            .as_deref()
            .ok_or((LogIndex::ZERO, StorageError::Closed))?;

        let start = self.last_compacted_index();
        let (through, error) = match db.check(start.next(), position) {
            Ok(bytes) => return Ok(bytes),
            Err(failure) => failure,
        };

        let through = through.min(self.last_index());
        let new_start = self.last_compacted_index();
        // A compaction during the check may have removed the file.
        if new_start > start && new_start >= through {
            Ok(Some(0))
        } else {
            Err((through, error))
        }
    }

    fn isolate_damage(&self, index: LogIndex) -> LogIndex {
        let through = match self.read_lock().as_deref() {
            Some(db) => db.isolate_damage(index),
            None => return index,
        };
        through.min(self.last_index()).max(index)
    }
}
