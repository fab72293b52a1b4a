//! Reading and writing keys: in the transaction of a batch of commands, and in a pinned view.
//!
//! Invariant: a transaction collects its writes in memory, and stores them with one `WriteBatch`. So a view never sees a
//! part of a batch.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::identity;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use rocksdb::{
    DBRawIteratorWithThreadMode, ReadOptions, SnapshotWithThreadMode, WriteBatch, WriteOptions,
};

use super::database::{Database, Db, read_error};
use super::{Error, deletions};
use crate::{Fatal, Record};

/// The new value of a key, or `None` if it is deleted.
type Write = Option<Vec<u8>>;
type Snapshot<'a> = SnapshotWithThreadMode<'a, Db>;

/// The changes of a command. Its reads see these changes, and those of all earlier commands.
///
/// Needs the feature `rocksdb`.
pub struct Transaction<'a> {
    database: &'a Database,
    sync: bool,
    writes: RefCell<BTreeMap<Vec<u8>, Write>>,
    /// What `writes` contained before each write of the running command.
    undo: RefCell<Vec<(Vec<u8>, Option<Write>)>>,
    /// The error of a read. Other nodes do not share it, so it must not become a refusal.
    failure: Cell<Option<rocksdb::Error>>,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(database: &'a Database, sync: bool) -> Self {
        Self {
            database,
            sync,
            writes: RefCell::default(),
            undo: RefCell::default(),
            failure: Cell::new(None),
        }
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// RocksDB has failed. Pass the error on with `?`.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        match self.writes.borrow().get(key.as_ref()) {
            Some(write) => Ok(write.clone()),
            None => {
                let stored = self.database.db.get(key);
                stored.map_err(|error| Error(self.fail(error)))
            }
        }
    }

    /// Sets the value of `key`.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.write(key.as_ref(), Some(value.as_ref().to_vec()));
    }

    /// Deletes `key`, if it exists.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.write(key.as_ref(), None);
    }

    /// Returns the keys in `keys` with their values. The iterator also sees changes that you make while it runs.
    pub fn range<K: AsRef<[u8]>>(&self, keys: impl RangeBounds<K>) -> Range<'_, Error> {
        Range::new(Source::Transaction(self), keys, Error)
    }

    fn write(&self, key: &[u8], write: Write) {
        let previous = self.writes.borrow_mut().insert(key.to_vec(), write);
        self.undo.borrow_mut().push((key.to_vec(), previous));
    }

    fn fail(&self, error: rocksdb::Error) -> io::Error {
        self.failure.set(Some(error.clone()));
        read_error(error)
    }

    /// Keeps or undoes the writes of a call to the application. Fails if a read has failed in that call.
    pub(super) fn end_call(&mut self, keeps_writes: bool) -> Result<(), Fatal> {
        let undo = self.undo.get_mut();
        if keeps_writes {
            undo.clear();
        } else {
            let writes = self.writes.get_mut();
            for (key, previous) in undo.drain(..).rev() {
                match previous {
                    Some(write) => writes.insert(key, write),
                    None => writes.remove(&key),
                };
            }
        }

        match self.failure.take() {
            Some(error) => Err(read_error(error).into()),
            None => Ok(()),
        }
    }

    pub(super) fn commit(self, record: &Record) -> Result<(), Fatal> {
        let mut options = WriteOptions::default();
        options.set_sync(self.sync);

        // After a compaction has met damage, RocksDB fails every write with that error.
        let failed = |error| read_error(error).into();
        raft_storage::write_batch(
            &self.database.db,
            options,
            || self.batch_with(record),
            failed,
        )
    }

    fn batch_with(&self, record: &Record) -> Result<WriteBatch, Fatal> {
        let mut batch = WriteBatch::default();
        for (key, write) in self.writes.borrow().iter() {
            match write {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }

        // Big-endian keys have the same order as their numbers.
        let records = self.database.record_family()?;
        batch.put_cf(records, record.key.to_be_bytes(), &record.value);
        for key in &record.obsolete {
            batch.delete_cf(records, key.to_be_bytes());
        }
        Ok(batch)
    }
}

self_cell::self_cell!(
    struct Pinned {
        owner: Arc<Database>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// The state of the database at one moment. It does not change while the node applies further commands.
///
/// Needs the feature `rocksdb`.
///
/// Its methods can wait for the disk, so run long queries with `spawn_blocking`. A view keeps the database open: drop it
/// before you restart the node in the same process. If the node replaces its database with a snapshot, the methods of
/// an older view can fail. Take a new view then.
pub struct View(Pinned);

impl View {
    pub(super) fn pin(database: Arc<Database>) -> Self {
        Self(Pinned::new(database, |database| database.db.snapshot()))
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// RocksDB has failed. If the database is damaged, the node reports that too.
    pub fn get(&self, key: impl AsRef<[u8]>) -> io::Result<Option<Vec<u8>>> {
        self.0
            .borrow_dependent()
            .get(key)
            .map_err(|error| self.fail(error))
    }

    /// Returns the keys in `keys` with their values. For all keys, pass `""..`.
    pub fn range<K: AsRef<[u8]>>(&self, keys: impl RangeBounds<K>) -> Range<'_> {
        Range::new(Source::View(self), keys, identity)
    }

    /// Returns all keys without filling the cache.
    pub(super) fn scan(&self) -> Range<'_> {
        Range {
            fills_cache: false,
            ..self.range(""..)
        }
    }

    fn fail(&self, error: rocksdb::Error) -> io::Error {
        self.0.borrow_owner().note_damage(&error);
        read_error(error)
    }
}

#[derive(Clone, Copy)]
enum Source<'a> {
    Transaction(&'a Transaction<'a>),
    View(&'a View),
}

/// An iterator over keys and their values, in the order of the keys' bytes. `rev` reverses it. It ends after an error,
/// which is an [`Error`] in a transaction.
///
/// Needs the feature `rocksdb`.
pub struct Range<'a, E = io::Error> {
    source: Source<'a>,
    /// The keys that are left begin at `start`, and end before `end`.
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// RocksDB's iterators for going forward and backward.
    cursors: [Option<DBRawIteratorWithThreadMode<'a, Db>>; 2],
    fills_cache: bool,
    wrap_error: fn(io::Error) -> E,
}

/// Returns the lowest key after `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

impl<'a, E> Range<'a, E> {
    fn new<K: AsRef<[u8]>>(
        source: Source<'a>,
        keys: impl RangeBounds<K>,
        wrap_error: fn(io::Error) -> E,
    ) -> Self {
        Self {
            source,
            start: match keys.start_bound() {
                Bound::Included(key) => key.as_ref().to_vec(),
                Bound::Excluded(key) => successor(key.as_ref()),
                Bound::Unbounded => Vec::new(),
            },
            end: match keys.end_bound() {
                Bound::Included(key) => Some(successor(key.as_ref())),
                Bound::Excluded(key) => Some(key.as_ref().to_vec()),
                Bound::Unbounded => None,
            },
            cursors: [None, None],
            fills_cache: true,
            wrap_error,
        }
    }

    /// Returns the first or the last stored key that is left.
    fn peek_stored(
        &mut self,
        is_backward: bool,
    ) -> Result<Option<(Vec<u8>, Write)>, rocksdb::Error> {
        let start = &self.start[..];
        let end = self.end.as_deref();

        let [forward, backward] = &mut self.cursors;
        let slot = if is_backward { backward } else { forward };
        let cursor = slot.get_or_insert_with(|| {
            let mut options = ReadOptions::default();
            options.fill_cache(self.fills_cache);
            // With bounds, RocksDB does not step over deleted keys outside the range.
            options.set_iterate_lower_bound(start);
            if let Some(end) = end {
                options.set_iterate_upper_bound(end);
            }

            let mut cursor = match self.source {
                Source::Transaction(tx) => tx.database.db.raw_iterator_opt(options),
                Source::View(view) => view.0.borrow_dependent().raw_iterator_opt(options),
            };
            if is_backward {
                cursor.seek_to_last();
            } else {
                cursor.seek_to_first();
            }
            cursor
        });

        while let Some((key, value)) = cursor.item() {
            let is_before = key < start;
            let is_after = end.is_some_and(|end| key >= end);
            if !is_before && !is_after {
                return Ok(Some((key.to_vec(), Some(value.to_vec()))));
            }

            if is_before && !is_backward {
                cursor.next();
            } else if is_after && is_backward {
                cursor.prev();
            } else {
                break;
            }
        }

        cursor.status()?;
        Ok(None)
    }

    /// Returns the first or the last key that is left and that the transaction has written, unless `stored` precedes it.
    fn peek_written(&self, is_backward: bool, stored: Option<&[u8]>) -> Option<(Vec<u8>, Write)> {
        let Source::Transaction(tx) = self.source else {
            return None;
        };

        let start = Bound::Included(&self.start[..]);
        let end = self
            .end
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded);

        let writes = tx.writes.borrow();
        let found = if is_backward {
            let start = stored.map_or(start, Bound::Included);
            writes.range::<[u8], _>((start, end)).next_back()
        } else {
            let end = stored.map_or(end, Bound::Included);
            writes.range::<[u8], _>((start, end)).next()
        };
        found.map(|(key, write)| (key.clone(), write.clone()))
    }

    fn step(&mut self, is_backward: bool) -> Option<<Self as Iterator>::Item> {
        let database = match self.source {
            Source::Transaction(tx) => tx.database,
            Source::View(view) => view.0.borrow_owner(),
        };

        while self.end.as_ref().is_none_or(|end| self.start < *end) {
            let stored = match deletions::watch(database, || self.peek_stored(is_backward)) {
                Ok(stored) => stored,
                Err(error) => {
                    self.end = Some(Vec::new());
                    let error = match self.source {
                        Source::Transaction(tx) => tx.fail(error),
                        Source::View(view) => view.fail(error),
                    };
                    return Some(Err((self.wrap_error)(error)));
                }
            };

            let stored_key = stored.as_ref().map(|(key, _)| key.as_slice());
            let written = self.peek_written(is_backward, stored_key);
            let (key, value) = written.or(stored)?;
            if is_backward {
                self.end = Some(key.clone());
            } else {
                self.start = successor(&key);
            }

            if let Some(value) = value {
                return Some(Ok((key, value)));
            }
        }
        None
    }
}

impl<E> Iterator for Range<'_, E> {
    type Item = Result<(Vec<u8>, Vec<u8>), E>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

impl<E> DoubleEndedIterator for Range<'_, E> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}

macro_rules! opaque_debug {
    ($($name:ident $(<$lifetime:lifetime $(, $error:ident)?>)?),*) => {$(
        impl $($(<$error>)?)? std::fmt::Debug for $name $(<$lifetime $(, $error)?>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

opaque_debug!(Transaction<'_>, View, Range<'_, E>);
