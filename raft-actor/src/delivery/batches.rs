//! Limits the memory used by unhandled batches when there are many subscribers.
//!
//! A batch cannot be taken back once it is sent, and any subscriber may stall. So a large batch needs a permit from a
//! shared budget. If no permit is available, the subscriber gets a small batch instead of waiting.
//!
//! Invariants:
//! - Without a permit, a batch holds at most about [`SMALL_BATCH_BYTES`], or a single command.
//! - Short commands are copied into the batch, so a batch does not keep the buffers of other entries alive.
//! - Subscribers that read the same long command from the log share one copy of it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use raft_core::LogIndex;

use crate::Delivered;
use crate::shared::proposal::{Budget, Permit};

/// With up to this many subscriptions, event batches are not counted against the shared memory budget.
pub(super) const MAX_SUBSCRIPTIONS_WITHOUT_BUDGET: usize = 16;
/// The maximum size in bytes of a batch that is not counted against the shared memory budget.
pub(super) const SMALL_BATCH_BYTES: usize = 48 << 10;
/// The shared memory budget: the maximum total size in bytes of all large batches that subscribers have not handled
/// yet.
const MAX_LARGE_BATCH_TOTAL_BYTES: usize = 32 << 20;
/// Commands of up to this many bytes are copied into a batch. Longer commands are shared.
const MAX_COPIED_COMMAND_BYTES: usize = 128 << 10;

/// Limits the memory used by the event batches that subscribers have not handled yet. See the [module](self).
pub(crate) struct BatchMemory {
    budget: Arc<Budget>,
    long_commands: BTreeMap<LogIndex, Weak<Bytes>>,
}

struct SharedLongCommand(Arc<Bytes>);

impl AsRef<[u8]> for SharedLongCommand {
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
    /// Reserves `bytes` of the memory budget for a large batch. Returns `None` if the budget is exhausted.
    pub(super) fn reserve(&self, bytes: usize) -> Option<Permit> {
        self.budget.try_reserve(bytes)
    }

    /// Prepares a batch for a subscriber that may stall. `last` is the batch's last entry, and `other_bytes` its size
    /// without `events`. Returns the memory permit for the batch, if one is needed.
    pub(super) fn prepare_batch(
        &mut self,
        events: &mut Vec<Delivered>,
        last: &mut LogIndex,
        other_bytes: usize,
        reserved: Option<Permit>,
    ) -> Option<Permit> {
        // The last entry of a batch can exceed the batch's size limit by a large amount.
        let is_long = |event: &Delivered| event.command.len() > MAX_COPIED_COMMAND_BYTES;
        if reserved.is_none()
            && events.len() > 1
            && let Some(long) = events.pop_if(|event| is_long(event))
        {
            *last = long.index.prev();
        }
        events.shrink_to_fit();

        let short_bytes = events
            .iter()
            .filter(|event| !is_long(event))
            .map(|event| event.command.len())
            .sum();
        let mut copies = BytesMut::with_capacity(short_bytes);
        let mut bytes = other_bytes + size_of_val(events.as_slice());
        for event in events {
            bytes += event.command.len();
            event.command = if is_long(event) {
                self.share_long_command(event)
            } else {
                copies.extend_from_slice(&event.command);
                copies.split().freeze()
            };
        }

        if bytes <= SMALL_BATCH_BYTES {
            return None;
        }

        // The batch may be smaller than the reservation, or exceed it by the size of the last entry.
        reserved.map(|permit| permit.resize(bytes))
    }

    fn share_long_command(&mut self, event: &Delivered) -> Bytes {
        self.long_commands.retain(|_, long| long.strong_count() > 0);

        let known = self.long_commands.get(&event.index).and_then(Weak::upgrade);
        let long = known.unwrap_or_else(|| Arc::new(Bytes::copy_from_slice(&event.command)));
        self.long_commands
            .insert(event.index, Arc::downgrade(&long));
        Bytes::from_owner(SharedLongCommand(long))
    }
}
