//! Named cursors: subscriber positions that survive a restart of the node.
//!
//! Invariants:
//! - A saved cursor is never ahead of the entries that its subscriber has handled.
//! - No cursor is saved after a request has [failed during a stop](crate::shared::stop_failures).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_core::LogIndex;
use raft_net::lock;
use raft_storage::{LogStorage, MetadataUpdate};

use crate::SubscribeError;
use crate::shared::memory::SharedMemory;

/// How often cursors are saved. Each save needs a disk sync.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum length of a cursor's name, in bytes. The storage imposes this limit and [`MAX_CURSORS`].
const MAX_NAME_BYTES: usize = 255;
const MAX_CURSORS: usize = 1000;
/// The minimum time between two subscriptions of a cursor that begin by sending the same entry.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The named subscriber positions that this node saves to disk. See the [module](self).
pub(crate) struct Cursors {
    cursors: BTreeMap<String, CursorState>,
    storage: Addr<LogStorage>,
    saved_at: Instant,
    memory: Arc<SharedMemory>,
}

/// The position of a named subscriber. While a subscription has a reference to it, no other one can use the name.
#[derive(Default)]
pub(crate) struct Cursor {
    /// The last entry that the subscriber has handled.
    pub(super) position: Cell<LogIndex>,
    /// The position and the time at which the latest subscription sent its first batch.
    last_attempt: Cell<Option<(LogIndex, tokio::time::Instant)>>,
}

impl Cursor {
    /// If the latest subscription made no progress, returns when the next one may begin to send. Without this delay, a
    /// supervised actor that always fails at one event would restart in a busy loop.
    pub(super) fn next_attempt(&self) -> Option<tokio::time::Instant> {
        let (position, at) = self.last_attempt.get()?;
        (position == self.position.get()).then(|| at + REPEAT_INTERVAL)
    }

    pub(super) fn record_attempt(&self) {
        self.last_attempt
            .set(Some((self.position.get(), tokio::time::Instant::now())));
    }
}

#[derive(Default)]
struct CursorState {
    cursor: Rc<Cursor>,
    /// The position that is saved on disk, or `None` if the cursor has not been saved yet.
    saved_position: Option<LogIndex>,
}

impl Cursors {
    pub(crate) fn new(
        cursors: BTreeMap<String, LogIndex>,
        storage: Addr<LogStorage>,
        memory: Arc<SharedMemory>,
    ) -> Self {
        *lock(&memory.cursors) = cursors.values().copied().collect();

        let state = |(name, at): (String, LogIndex)| {
            let state = CursorState {
                cursor: Rc::default(),
                saved_position: Some(at),
            };
            state.cursor.position.set(at);
            (name, state)
        };
        Self {
            cursors: cursors.into_iter().map(state).collect(),
            storage,
            saved_at: Instant::now(),
            memory,
        }
    }

    /// Reserves the cursor with this name for one subscription.
    pub(crate) fn reserve(&mut self, name: &str) -> Result<Rc<Cursor>, SubscribeError> {
        let refused = |why: String| SubscribeError::Cursor {
            name: name.to_owned(),
            why,
        };
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            let len = name.len();
            return Err(refused(format!(
                "its name has {len} bytes, but must have from 1 to {MAX_NAME_BYTES}"
            )));
        }
        if name.starts_with(raft_storage::notes::PREFIX) {
            return Err(refused("its name is reserved".to_owned()));
        }
        if !self.cursors.contains_key(name) && self.cursors.len() >= MAX_CURSORS {
            return Err(refused(format!(
                "there are already {MAX_CURSORS} cursors, which is the limit"
            )));
        }

        let state = self.cursors.entry(name.to_owned()).or_default();
        if Rc::strong_count(&state.cursor) > 1 {
            return Err(SubscribeError::CursorInUse(name.to_owned()));
        }
        Ok(Rc::clone(&state.cursor))
    }

    /// Deletes the cursor with this name.
    pub(crate) fn delete(&mut self, name: String) -> ResponseFuture<Result<(), SubscribeError>> {
        let in_use = |state: &CursorState| Rc::strong_count(&state.cursor) > 1;
        if self.cursors.get(&name).is_some_and(in_use) {
            return Box::pin(std::future::ready(Err(SubscribeError::CursorInUse(name))));
        }
        if self.cursors.remove(&name).is_none() {
            return Box::pin(std::future::ready(Ok(())));
        }

        // A new address puts the message into the mailbox even if that is full, so no later save overtakes it.
        let sent = self.storage.clone().send(MetadataUpdate {
            cursors: [(name.clone(), None)].into(),
            ..MetadataUpdate::default()
        });
        Box::pin(async move {
            match sent.await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(error)) => Err(SubscribeError::Cursor {
                    name,
                    why: error.to_string(),
                }),
                Err(_) => Err(SubscribeError::NodeEnded),
            }
        })
    }

    /// Returns the cursors that have moved since they were last saved.
    fn take_changes(&mut self) -> BTreeMap<String, Option<LogIndex>> {
        let mut take_changes = BTreeMap::new();
        for (name, state) in &mut self.cursors {
            let at = state.cursor.position.get();
            let has_moved = at != state.saved_position.unwrap_or(LogIndex::ZERO);
            if has_moved {
                state.saved_position = Some(at);
                take_changes.insert(name.clone(), Some(at));
            }
        }
        take_changes
    }

    /// Asks the storage to save the cursors that have moved. It does so before it handles a later request to close, and
    /// reports a failed write to the node itself.
    pub(crate) fn save(&mut self) {
        if self.memory.stop_failures.has_failure() {
            return;
        }

        let cursors = self.take_changes();
        if !cursors.is_empty() {
            self.storage.do_send(MetadataUpdate {
                cursors,
                ..MetadataUpdate::default()
            });
        }
    }

    /// Saves the cursors that have moved, at most once per [`SAVE_INTERVAL`].
    pub(crate) fn save_if_due(&mut self, now: Instant) {
        if now.saturating_duration_since(self.saved_at) < SAVE_INTERVAL {
            return;
        }

        self.saved_at = now;
        *lock(&self.memory.cursors) = self
            .cursors
            .values()
            .map(|it| it.cursor.position.get())
            .collect();
        self.save();
    }
}
