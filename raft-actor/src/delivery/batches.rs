//! Limits the memory of the batches that subscribers have not handled, when there are many subscribers.
//!
//! A batch cannot be taken back once it is sent, and any subscriber may stall. So a large batch needs a permit from a
//! shared budget. Without one, the subscriber gets a small batch instead of waiting.
//!
//! Invariants:
//! - Without a permit, a batch has about [`SMALL_BATCH_BYTES`], or a single command.
//! - A batch keeps no buffers of other entries in memory: its short commands are copied.
//! - Subscribers that read the same long command from the log share it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use raft_core::LogIndex;

use crate::Delivered;
use crate::proposals::{Budget, Permit};

/// With up to this many subscriptions, batches need no permit.
pub(super) const MAX_SUBSCRIPTIONS_WITHOUT_BUDGET: usize = 16;
/// The size of a batch that needs no permit.
pub(super) const SMALL_BATCH_BYTES: usize = 48 << 10;
/// The limit for the total size of all batches that need a permit.
const MAX_LARGE_BATCH_TOTAL_BYTES: usize = 32 << 20;
/// Commands up to this length are copied into a batch. Longer ones are shared.
const MAX_COPIED_BYTES: usize = 128 << 10;

/// See the [module](self).
pub(crate) struct BatchMemory {
    budget: Arc<Budget>,
    long_commands: BTreeMap<LogIndex, Weak<Bytes>>,
}

struct LongCommand(Arc<Bytes>);

impl AsRef<[u8]> for LongCommand {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Default for BatchMemory {
    fn default() -> Self {
        Self {
            budget: Budget::new(usize::MAX, MAX_LARGE_BATCH_TOTAL_BYTES),
            long_commands: BTreeMap::new(),
        }
    }
}

impl BatchMemory {
    /// Reserves room for a large batch.
    pub(super) fn reserve(&self, bytes: usize) -> Option<Permit> {
        self.budget.take(bytes)
    }

    /// Prepares a batch for a subscriber that may stall. `last` is its last entry. Returns the permit that it needs.
    pub(super) fn prepare_batch(
        &mut self,
        events: &mut Vec<Delivered>,
        last: &mut LogIndex,
        reserved: Option<Permit>,
    ) -> Option<Permit> {
        // The entry that has reached the limit may be far longer than the limit.
        let is_long = |event: &Delivered| event.command.len() > MAX_COPIED_BYTES;
        if reserved.is_none()
            && events.len() > 1
            && let Some(long) = events.pop_if(|event| is_long(event))
        {
            *last = long.index.prev();
        }
        events.shrink_to_fit();
        let short = events.iter().filter(|event| !is_long(event));
        let mut copies = BytesMut::with_capacity(short.map(|event| event.command.len()).sum());
        let mut bytes = size_of_val(events.as_slice());
        for event in events {
            bytes += event.command.len();
            event.command = if is_long(event) {
                self.share(event)
            } else {
                copies.extend_from_slice(&event.command);
                copies.split().freeze()
            };
        }
        // The batch may have turned out smaller than what was reserved, or larger by its last entry.
        let reserved = reserved.filter(|_| bytes > SMALL_BATCH_BYTES)?;
        Some(reserved.resize(bytes))
    }

    fn share(&mut self, event: &Delivered) -> Bytes {
        self.long_commands.retain(|_, long| long.strong_count() > 0);
        let known = self.long_commands.get(&event.index).and_then(Weak::upgrade);
        let long = known.unwrap_or_else(|| Arc::new(Bytes::copy_from_slice(&event.command)));
        self.long_commands
            .insert(event.index, Arc::downgrade(&long));
        Bytes::from_owner(LongCommand(long))
    }
}
