//! Sends the positions of [cursors](super::cursors) to the storage, from any thread.
//!
//! Invariants:
//! - A late save neither moves a cursor back, nor recreates a deleted cursor, nor undoes a [rewind](CursorStore::rewind).
//! - Compaction sees the saved positions, because the subscribers continue there after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::Addr;
use actix::dev::Request;
use raft_core::LogIndex;
use raft_net::lock;
use raft_storage::{LogStorage, MetadataUpdate};

use crate::shared::memory::SharedMemory;

/// Tells a cursor from a deleted cursor with the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CursorId(u64);

struct SavedCursor {
    name: String,
    position: LogIndex,
    position_at_start: LogIndex,
}

/// See the [module](self).
pub(super) struct CursorStore {
    saved: BTreeMap<CursorId, SavedCursor>,
    next_id: u64,
    is_rewound: bool,
    storage: Addr<LogStorage>,
    memory: Arc<SharedMemory>,
}

impl CursorStore {
    pub(super) fn new(storage: Addr<LogStorage>, memory: Arc<SharedMemory>) -> Self {
        Self {
            saved: BTreeMap::new(),
            next_id: 0,
            is_rewound: false,
            storage,
            memory,
        }
    }

    /// Adds a cursor that the storage has at `position`. A new cursor has the position 0.
    pub(super) fn add(&mut self, name: &str, position: LogIndex) -> CursorId {
        let id = CursorId(self.next_id);
        self.next_id += 1;

        let name = name.to_owned();
        lock(&self.memory.cursors).insert(name.clone(), position);
        let saved = SavedCursor {
            name,
            position,
            position_at_start: position,
        };
        self.saved.insert(id, saved);
        id
    }

    pub(super) fn position(&self, id: CursorId) -> LogIndex {
        self.saved
            .get(&id)
            .map_or(LogIndex::ZERO, |saved| saved.position)
    }

    /// Asks the storage to save these positions. It does so before it handles a later request to close, and reports a
    /// failed write to the node itself.
    pub(super) fn save(&mut self, positions: &[(CursorId, LogIndex)]) {
        if self.is_rewound {
            return;
        }

        let mut update = MetadataUpdate::default();
        for &(id, position) in positions {
            if let Some(saved) = self.saved.get_mut(&id)
                && saved.position < position
            {
                saved.position = position;
                update.cursors.insert(saved.name.clone(), Some(position));
            }
        }

        if !update.cursors.is_empty() {
            self.storage.do_send(update);
            // Only now, or a compaction that relies on the new positions could be written before them.
            self.publish_positions();
        }
    }

    /// Moves the cursors back to `position`, and ignores all later saves. A cursor keeps what it had reached before this
    /// start, because a new process knows of no agreement, and would otherwise repeat the whole log.
    pub(super) fn rewind(&mut self, position: LogIndex) {
        self.is_rewound = true;

        let mut update = MetadataUpdate::default();
        for saved in self.saved.values_mut() {
            let earlier = position.max(saved.position_at_start);
            if earlier < saved.position {
                tracing::warn!(
                    cursor = saved.name,
                    "moving a cursor back from entry {} to {earlier}, because this node may have wrongly refused a command \
                     between them. A subscriber that skips repeats by their index would miss that command",
                    saved.position
                );
                saved.position = earlier;
                update.cursors.insert(saved.name.clone(), Some(earlier));
            }
        }

        self.publish_positions();
        self.storage.do_send(update);
    }

    pub(super) fn delete(&mut self, id: CursorId) -> Request<LogStorage, MetadataUpdate> {
        let mut update = MetadataUpdate::default();
        if let Some(saved) = self.saved.remove(&id) {
            update.cursors.insert(saved.name, None);
        }
        self.publish_positions();

        // A new address puts the message into the mailbox even if that is full, so no later save overtakes it.
        self.storage.clone().send(update)
    }

    /// Returns a request that the storage answers after it has handled all earlier saves.
    pub(super) fn wait_for_earlier_writes(&self) -> Request<LogStorage, MetadataUpdate> {
        self.storage.send(MetadataUpdate::default())
    }

    fn publish_positions(&self) {
        let positions = self
            .saved
            .values()
            .map(|saved| (saved.name.clone(), saved.position));
        *lock(&self.memory.cursors) = positions.collect();
    }
}
