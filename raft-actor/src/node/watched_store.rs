//! Finds damage: tells the node about every failed read, and rereads the log and the snapshot in the background.
//!
//! Invariant: the check keeps no file open between its steps, so the space of a deleted file is freed.

use std::sync::Arc;

use actix::Addr;
use bytes::Bytes;
use raft_core::{Entry, LogId, LogIndex, SnapshotMeta};
use raft_storage::{
    LogReader, LogStore, SnapshotInfo, SnapshotSink, SnapshotSource, Snapshots, StorageError,
};

use crate::error::storage::{is_damage, is_unreadable};
use crate::group::event_loop::event::Event;
use crate::group::snapshots::damage::watch::DamagedPart;
use crate::group::view::ports::CheckPosition;
use crate::node::Node;

/// How many chunks of the snapshot one step of the check reads.
const CHUNKS_PER_STEP: u64 = 16;

/// Reads the log and the snapshots of a store, and reports damage to the node.
#[derive(Clone)]
pub(crate) struct WatchedStore {
    log: Arc<dyn LogReader>,
    snapshots: Arc<dyn Snapshots>,
    node: Addr<Node>,
}

impl WatchedStore {
    pub(crate) fn new(store: &dyn LogStore, node: Addr<Node>) -> Self {
        Self {
            log: store.reader(),
            snapshots: store.snapshots(),
            node,
        }
    }

    fn report(&self, error: &StorageError, part: impl FnOnce() -> DamagedPart) {
        if is_damage(error) {
            self.node.do_send(Event::DamageFound(part(), error.clone()));
        }
    }

    /// Runs one step of the check, which blocks. Returns the bytes read, and the next position if the pass continues.
    pub(crate) fn check_next(&self, position: CheckPosition) -> (u64, Option<CheckPosition>) {
        let is_shortage = |error: &_| is_unreadable(error) && !is_damage(error);
        match position {
            CheckPosition::Snapshot { last, chunk } => {
                let mut bytes = 0;
                let end = chunk + CHUNKS_PER_STEP;
                let has_more = self.snapshots.open(last).and_then(|source| {
                    if chunk == 0 {
                        source.drop_cache();
                    }
                    for number in chunk..end.min(source.info().chunks()) {
                        bytes += source.read_chunk(number)?.len() as u64;
                    }
                    Ok(end < source.info().chunks())
                });
                if let Err(error) = &has_more {
                    self.report(error, || DamagedPart::Snapshot(last));
                }

                match has_more {
                    Ok(true) => (bytes, Some(CheckPosition::Snapshot { last, chunk: end })),
                    Err(error) if is_shortage(&error) => (bytes, Some(position)),
                    _ => (bytes, Some(CheckPosition::Log(0))),
                }
            }
            CheckPosition::Log(mut at) => match self.log.check(&mut at) {
                Ok(Some(bytes)) => (bytes, Some(CheckPosition::Log(at))),
                Ok(None) => (0, None),
                Err((_, error)) if is_shortage(&error) => (0, Some(position)),
                Err((through, error)) => {
                    self.report(&error, || DamagedPart::Log(through));
                    (0, is_damage(&error).then_some(CheckPosition::Log(at)))
                }
            },
        }
    }
}

impl LogReader for WatchedStore {
    fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        self.log
            .read(from, through, bytes_max)
            .inspect_err(|error| {
                self.report(error, || DamagedPart::Log(self.log.isolate_damage(from)))
            })
    }
}

impl Snapshots for WatchedStore {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.snapshots.create(meta)
    }

    fn create_checkpoint(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.snapshots.create_checkpoint(meta)
    }

    fn open(&self, last: LogId) -> Result<Box<dyn SnapshotSource>, StorageError> {
        let source = self
            .snapshots
            .open(last)
            .inspect_err(|error| self.report(error, || DamagedPart::Snapshot(last)))?;
        Ok(Box::new(WatchedSnapshot(source, self.clone())))
    }

    fn remove(&self, last: LogId) -> Result<(), StorageError> {
        self.snapshots.remove(last)
    }
}

struct WatchedSnapshot(Box<dyn SnapshotSource>, WatchedStore);

impl SnapshotSource for WatchedSnapshot {
    fn info(&self) -> &SnapshotInfo {
        self.0.info()
    }

    fn read_chunk(&self, number: u64) -> Result<Bytes, StorageError> {
        let Self(source, store) = self;
        source.read_chunk(number).inspect_err(|error| {
            store.report(error, || DamagedPart::Snapshot(self.info().meta.last))
        })
    }
}
