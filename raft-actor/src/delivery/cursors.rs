//! Named cursors: subscriber positions that survive a restart of the node.
//!
//! Invariant: a saved cursor is never ahead of the entries that its subscriber has handled.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_core::LogIndex;
use raft_net::lock;
use raft_storage::{LogStorage, MetadataUpdate};

use crate::SubscribeError;
use crate::delivery::subscription::Cursor;
use crate::shared::backlog::BacklogCounters;

/// How often cursors are saved. Each save needs a disk sync.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum length of a cursor's name, in bytes. The storage imposes this limit and [`MAX_CURSORS`].
const MAX_NAME_BYTES: usize = 255;
const MAX_CURSORS: usize = 1000;

/// The named subscriber positions that this node saves to disk. See the [module](self).
pub(crate) struct Cursors {
    cursors: BTreeMap<String, CursorState>,
    storage: Addr<LogStorage>,
    saved_at: Instant,
    counters: Arc<BacklogCounters>,
}

struct CursorState {
    position: Rc<Cell<LogIndex>>,
    /// The position that is saved on disk, or `None` if the cursor has not been saved yet.
    saved_position: Option<LogIndex>,
}

impl Cursors {
    pub(crate) fn new(
        cursors: BTreeMap<String, LogIndex>,
        storage: Addr<LogStorage>,
        counters: Arc<BacklogCounters>,
    ) -> Self {
        *lock(&counters.cursors) = cursors.values().copied().collect();
        let state = |(name, at): (String, LogIndex)| {
            let state = CursorState {
                position: Rc::new(Cell::new(at)),
                saved_position: Some(at),
            };
            (name, state)
        };
        Self {
            cursors: cursors.into_iter().map(state).collect(),
            storage,
            saved_at: Instant::now(),
            counters,
        }
    }

    /// Reserves the cursor with this name for one subscription.
    pub(crate) fn reserve(&mut self, name: &str) -> Result<Cursor, SubscribeError> {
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
        let state = self
            .cursors
            .entry(name.to_owned())
            .or_insert_with(|| CursorState {
                position: Rc::new(Cell::new(LogIndex::ZERO)),
                saved_position: None,
            });
        if Rc::strong_count(&state.position) > 1 {
            return Err(SubscribeError::CursorInUse(name.to_owned()));
        }
        Ok(Cursor(Rc::clone(&state.position)))
    }

    /// Deletes the cursor with this name.
    pub(crate) fn delete(&mut self, name: String) -> ResponseFuture<Result<(), SubscribeError>> {
        let in_use = |state: &CursorState| Rc::strong_count(&state.position) > 1;
        if self.cursors.get(&name).is_some_and(in_use) {
            return Box::pin(std::future::ready(Err(SubscribeError::CursorInUse(name))));
        }
        if self.cursors.remove(&name).is_none() {
            return Box::pin(std::future::ready(Ok(())));
        }
        let sent = self.storage.send(MetadataUpdate {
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
            let at = state.position.get();
            if state
                .saved_position
                .map_or(at > LogIndex::ZERO, |on_disk| on_disk != at)
            {
                state.saved_position = Some(at);
                take_changes.insert(name.clone(), Some(at));
            }
        }
        take_changes
    }

    fn write_changes(&mut self) -> Option<Request<LogStorage, MetadataUpdate>> {
        let cursors = self.take_changes();
        let record = MetadataUpdate {
            cursors,
            ..MetadataUpdate::default()
        };
        (!record.cursors.is_empty()).then(|| self.storage.send(record))
    }

    /// Saves the cursors that have moved, at most once per [`SAVE_INTERVAL`].
    pub(crate) fn save_if_due(&mut self, now: Instant) {
        if now.saturating_duration_since(self.saved_at) < SAVE_INTERVAL {
            return;
        }
        self.saved_at = now;
        *lock(&self.counters.cursors) = self.cursors.values().map(|it| it.position.get()).collect();
        if let Some(sent) = self.write_changes() {
            // The result is ignored, because the storage reports a failed write to the node itself.
            actix_rt::spawn(async move { drop(sent.await) });
        }
    }

    /// Saves all cursors that have moved, before the node ends.
    pub(crate) fn save_all(&mut self) -> impl Future<Output = ()> + use<> {
        let sent = self.write_changes();
        async move {
            if let Some(sent) = sent {
                // The result is ignored, because the storage reports a failed write to the node itself.
                drop(sent.await);
            }
        }
    }
}
