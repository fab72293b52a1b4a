//! The responses to the applied commands of all sessions, kept for clients that retry.
//!
//! Invariants:
//! - Which responses are kept depends only on the log: the response with the lowest index is dropped first.
//! - Empty responses are not stored here. The outcome in the [`window`](super::window) records that they are empty.
//! - Each response is copied into an allocation of its exact size, so it does not keep a larger buffer alive.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use raft_core::LogIndex;

/// The response of a state machine, or the reason why it refused the command.
pub(crate) type MachineResponse = Result<Bytes, Arc<str>>;

/// Returns the bytes of a response, or the error text if the command was refused.
pub(super) fn response_bytes(answer: &MachineResponse) -> &[u8] {
    match answer {
        Ok(response) => response,
        Err(refusal) => refusal.as_bytes(),
    }
}

/// Whether a response is empty. An empty response does not need to be stored.
pub(super) fn is_empty_response(answer: &MachineResponse) -> bool {
    answer.as_ref().is_ok_and(Bytes::is_empty)
}

/// The memory limit for all stored responses, including their overhead.
pub(crate) const MAX_STORED_RESPONSE_BYTES: usize = 64 << 20;

/// The memory overhead of one stored response, in bytes: its slot, its share of the empty slots, and the header of its
/// allocation. It decides which responses are kept, so it must not change.
pub(crate) const RESPONSE_OVERHEAD_BYTES: usize = 112;
/// The buffer of slots never shrinks below this capacity.
const MIN_SLOTS: usize = 4_096;

/// A stored response. Its bytes are shared when the ledger is cloned for a snapshot.
type StoredResponse = Result<Arc<[u8]>, Arc<str>>;

fn response_len(kept: &StoredResponse) -> usize {
    match kept {
        Ok(response) => response.len(),
        Err(refusal) => refusal.len(),
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Responses {
    /// The responses, sorted by index. Most are removed in that order. A response that is removed out of order leaves
    /// an empty slot for a while.
    slots: VecDeque<(LogIndex, Option<StoredResponse>)>,
    empty_slots: usize,
    memory_bytes: usize,
}

impl Responses {
    pub(super) fn get(&self, index: LogIndex) -> Option<MachineResponse> {
        let (_, kept) = &self.slots[self.position(index)?];
        let response = kept.clone()?;
        Some(response.map(Bytes::from_owner))
    }

    fn position(&self, index: LogIndex) -> Option<usize> {
        let &(oldest, _) = self.slots.front()?;
        if oldest == index {
            return Some(0);
        }
        self.slots.binary_search_by_key(&index, |(at, _)| *at).ok()
    }

    /// Stores the response to the entry at `index`, which must be the highest so far. Evicts the oldest responses if
    /// there is no room. A response that is larger than the whole limit is not stored, and evicts nothing.
    pub(super) fn insert(&mut self, index: LogIndex, answer: &MachineResponse) {
        let cost = memory_cost_bytes(answer);
        if cost > MAX_STORED_RESPONSE_BYTES {
            return;
        }

        while self.memory_bytes + cost > MAX_STORED_RESPONSE_BYTES
            && let Some(&(oldest, _)) = self.slots.front()
        {
            self.remove(oldest);
        }

        self.memory_bytes += cost;
        let own = match answer {
            Ok(response) => Ok(Arc::from(&response[..])),
            Err(refusal) => Err(Arc::clone(refusal)),
        };
        self.slots.push_back((index, Some(own)));
    }

    /// Drops a response that no client will ask for.
    pub(super) fn remove(&mut self, index: LogIndex) {
        let Some(position) = self.position(index) else {
            return;
        };
        let (_, kept) = &mut self.slots[position];
        let Some(released) = kept.take() else {
            return;
        };

        self.memory_bytes -= response_len(&released) + RESPONSE_OVERHEAD_BYTES;
        self.empty_slots += 1;

        while let Some((_, None)) = self.slots.front() {
            self.slots.pop_front();
            self.empty_slots -= 1;
        }
        if self.empty_slots > self.slots.len() / 4 {
            self.slots.retain(|(_, kept)| kept.is_some());
            self.empty_slots = 0;
        }

        if self.slots.capacity() > MIN_SLOTS.max(4 * self.slots.len()) {
            self.slots.shrink_to(MIN_SLOTS.max(2 * self.slots.len()));
        }
    }

    /// The memory used by all stored responses, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

/// The memory needed to store a response, in bytes, including the overhead.
pub(super) fn memory_cost_bytes(answer: &MachineResponse) -> usize {
    response_bytes(answer).len() + RESPONSE_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_response_does_not_keep_the_slots_of_later_ones() {
        let response = |index: u64| Ok(Bytes::from(index.to_string()));
        let mut responses = Responses::default();
        for index in 1..=10_000 {
            responses.insert(LogIndex(index), &response(index));
            if index > 11 {
                responses.remove(LogIndex(index - 10));
            }
            assert!(responses.slots.len() <= 16, "{index}");
        }

        for index in 1..=10_000 {
            let expected = (index == 1 || index > 9_990).then(|| response(index));
            assert_eq!(responses.get(LogIndex(index)), expected, "{index}");
        }
    }
}
