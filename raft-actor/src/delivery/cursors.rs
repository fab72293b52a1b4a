//! Named cursors: subscriber positions that survive a restart of the node.
//!
//! Invariants:
//! - A saved cursor is never ahead of the entries that its subscriber has handled.
//! - No cursor is saved after a request has [failed during a stop](crate::shared::stop_failures).
//! - A position is saved only if the subscriber's actix system was seen running after the subscriber had reached that
//!   position. `System::stop` ends some actors before others, so a handler can return without having done its work.
//!   An address does not reveal its system, so the system in which `Subscribe` was created stands in for it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_core::{LogIndex, NodeId};
use raft_net::lock;
use raft_storage::LogStorage;
use tokio::sync::watch;

use super::cursor_store::{CursorId, CursorStore};
use super::cursor_watch::LostSubscriber;
use super::stall_watch::StallWatch;
use super::subscription::SubscriptionLog;
use super::{Delivery, SystemWatch};
use crate::SubscribeError;
use crate::errors::NodeEnded;
use crate::messages::GetCursors;
use crate::monitoring::{ErrorText, HealthWarning};
use crate::shared::memory::SharedMemory;
use crate::subscriptions::CursorStatus;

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
    pub(super) store: Arc<Mutex<CursorStore>>,
    /// Has one receiver for each save that has not reached the storage yet.
    pub(super) running_saves: watch::Sender<()>,
    saved_at: Instant,
    has_logged_system_stop: bool,
    memory: Arc<SharedMemory>,
}

/// The position of a named subscriber. While a subscription has a reference to it, no other one can use the name.
#[derive(Default)]
pub(crate) struct Cursor {
    /// The last entry that the subscriber has handled.
    pub(super) position: Cell<LogIndex>,
    /// The position and the time at which the latest subscription sent its first batch.
    last_attempt: Cell<Option<(LogIndex, tokio::time::Instant)>>,
    /// Set from the failure of a subscription until the next one begins.
    pub(super) lost_subscriber: RefCell<Option<LostSubscriber>>,
    /// The first event that the previous subscription has left unhandled.
    pub(super) unhandled_event: Cell<Option<LogIndex>>,
    pub(super) stall_watch: RefCell<StallWatch>,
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

struct CursorState {
    id: CursorId,
    cursor: Rc<Cursor>,
    /// Watches the actix system of the latest subscriber, if it has one.
    system_watch: Option<Arc<SystemWatch>>,
}

impl CursorState {
    fn new(store: &mut CursorStore, name: &str, position: LogIndex) -> Self {
        let cursor = Rc::<Cursor>::default();
        cursor.position.set(position);
        Self {
            id: store.add(name, position),
            cursor,
            system_watch: None,
        }
    }

    /// Whether a subscription has reserved the cursor.
    fn is_in_use(&self) -> bool {
        Rc::strong_count(&self.cursor) > 1
    }
}

/// The new positions of the subscribers in one actix system, or outside of any system.
struct Changes {
    system_watch: Option<Arc<SystemWatch>>,
    positions: Vec<(CursorId, LogIndex)>,
}

impl Cursors {
    pub(crate) fn new(
        cursors: BTreeMap<String, LogIndex>,
        storage: Addr<LogStorage>,
        memory: Arc<SharedMemory>,
    ) -> Self {
        let mut store = CursorStore::new(storage, Arc::clone(&memory));
        let mut states = BTreeMap::new();
        for (name, position) in cursors {
            let state = CursorState::new(&mut store, &name, position);
            states.insert(name, state);
        }

        Self {
            cursors: states,
            store: Arc::new(Mutex::new(store)),
            running_saves: watch::Sender::new(()),
            saved_at: Instant::now(),
            has_logged_system_stop: false,
            memory,
        }
    }

    /// Reserves the cursor with this name for one subscription, whose subscriber runs in `system`.
    pub(crate) fn reserve(
        &mut self,
        name: &str,
        system: Option<System>,
    ) -> Result<Rc<Cursor>, SubscribeError> {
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

        let system_watch = system
            .map(|system| self.watch_of(system))
            .transpose()
            .map_err(|error| refused(format!("cannot start a thread: {error}")))?;

        let mut store = lock(&self.store);
        let state = self
            .cursors
            .entry(name.to_owned())
            .or_insert_with(|| CursorState::new(&mut store, name, LogIndex::ZERO));
        if state.is_in_use() {
            return Err(SubscribeError::CursorInUse(name.to_owned()));
        }

        // A node can outlive the system of the previous subscriber, whose last events must then be repeated.
        if state
            .system_watch
            .as_ref()
            .is_some_and(|watch| watch.has_seen_stop())
        {
            state.cursor.position.set(store.position(state.id));
        }
        state.system_watch = system_watch;
        Ok(Rc::clone(&state.cursor))
    }

    /// Returns the watch that all cursors of `system` share.
    fn watch_of(&self, system: System) -> io::Result<Arc<SystemWatch>> {
        let existing = self
            .cursors
            .values()
            .filter_map(|state| state.system_watch.as_ref())
            .find(|watch| watch.system_id() == system.id());

        match existing {
            Some(watch) => Ok(Arc::clone(watch)),
            None => SystemWatch::new(system).map(Arc::new),
        }
    }

    /// Deletes the cursor with this name.
    pub(crate) fn delete(&mut self, name: String) -> ResponseFuture<Result<(), SubscribeError>> {
        if self.cursors.get(&name).is_some_and(CursorState::is_in_use) {
            return Box::pin(std::future::ready(Err(SubscribeError::CursorInUse(name))));
        }
        let Some(state) = self.cursors.remove(&name) else {
            return Box::pin(std::future::ready(Ok(())));
        };

        let sent = lock(&self.store).delete(state.id);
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

    /// Returns a warning if events have waited too long for a cursor that has lost its subscriber.
    pub(super) fn check_subscribers(
        &self,
        node: NodeId,
        log: &SubscriptionLog,
        now: Instant,
    ) -> Option<HealthWarning> {
        let waiting_events = self.cursors.iter().filter_map(|(name, state)| {
            let mut lost = state.cursor.lost_subscriber.borrow_mut();
            let index = lost.as_mut()?.check(node, name, log, now)?;
            Some((index, name))
        });

        let (index, name) = waiting_events.min()?;
        let cursor = ErrorText::new(name);
        Some(HealthWarning::SubscriberGone { index, cursor })
    }

    /// Returns the cursors that have moved since they were last saved.
    fn changes(&self) -> Vec<Changes> {
        let store = lock(&self.store);
        let mut by_system = BTreeMap::new();
        for state in self.cursors.values() {
            let position = state.cursor.position.get();
            if position <= store.position(state.id) {
                continue;
            }

            let system_id = state.system_watch.as_ref().map(|watch| watch.system_id());
            let changes = by_system.entry(system_id).or_insert_with(|| Changes {
                system_watch: state.system_watch.clone(),
                positions: Vec::new(),
            });
            changes.positions.push((state.id, position));
        }
        by_system.into_values().collect()
    }

    /// Begins to save the cursors that have moved. The rest of the save does not need this thread.
    pub(crate) fn save(&mut self) {
        if self.memory.stop_failures.has_failure() {
            return;
        }

        for changes in self.changes() {
            let Some(watch) = changes.system_watch else {
                lock(&self.store).save(&changes.positions);
                continue;
            };

            if watch.has_seen_stop() && !self.has_logged_system_stop {
                self.has_logged_system_stop = true;
                tracing::info!(
                    "a cursor is no longer saved, because its subscriber's actix system has stopped: its last events will \
                     be delivered again"
                );
            }

            let store = Arc::clone(&self.store);
            let running = self.running_saves.subscribe();
            watch.run_unless_stopped(move || {
                lock(&store).save(&changes.positions);
                drop(running);
            });
        }
    }

    /// Saves the cursors that have moved, at most once per [`SAVE_INTERVAL`].
    pub(crate) fn save_if_due(&mut self, now: Instant) {
        if now.saturating_duration_since(self.saved_at) < SAVE_INTERVAL {
            return;
        }

        self.saved_at = now;
        self.save();
    }
}

impl Handler<GetCursors> for Delivery {
    type Result = Result<Vec<CursorStatus>, NodeEnded>;

    fn handle(&mut self, _: GetCursors, _: &mut Self::Context) -> Self::Result {
        let cursors = self.cursors.cursors.iter();
        let statuses = cursors.map(|(name, state)| CursorStatus {
            name: name.clone(),
            position: state.cursor.position.get(),
            is_in_use: state.is_in_use(),
        });
        Ok(statuses.collect())
    }
}

/// Saves the cursors that have moved. The response comes when they are on disk, or if they must not be saved.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct SaveCursors;

impl Handler<SaveCursors> for Delivery {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: SaveCursors, _: &mut Self::Context) -> Self::Result {
        if !self.applier.has_ended {
            self.cursors.save();
        }

        let running_saves = self.cursors.running_saves.clone();
        let store = Arc::clone(&self.cursors.store);
        Box::pin(async move {
            running_saves.closed().await;
            let written = lock(&store).wait_for_earlier_writes();
            // The storage reports a failed write to the node itself.
            let _ = written.await;
        })
    }
}
