//! The responses to the applied commands of all sessions, kept for clients that retry.
//!
//! Invariants:
//! - Which responses are kept depends only on the log: the response with the lowest index is dropped first.
//! - Empty responses are not stored here. The outcome in the [`window`](super::window) records that they are empty.
//! - Each response is copied into an allocation of its exact size, so it does not keep a larger buffer alive.

use std::collections::BTreeMap;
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

/// The memory overhead of one stored response, in bytes: its slot in the B-tree, whose nodes can be half empty, and the
/// header of its allocation.
pub(crate) const RESPONSE_OVERHEAD_BYTES: usize = 112;

/// A stored response. Its bytes are shared when the ledger is cloned for a snapshot.
type StoredResponse = Result<Arc<[u8]>, Arc<str>>;

fn response_len(kept: &StoredResponse) -> usize {
    kept.as_ref()
        .map_or_else(|refusal| refusal.len(), |response| response.len())
}

#[derive(Clone, Debug, Default)]
pub(super) struct Responses {
    by_index: BTreeMap<LogIndex, StoredResponse>,
    memory_bytes: usize,
}

impl Responses {
    pub(super) fn get(&self, index: LogIndex) -> Option<MachineResponse> {
        let kept = self.by_index.get(&index)?;
        Some(kept.clone().map(Bytes::from_owner))
    }

    /// Stores the response to the entry at `index`, and evicts the oldest responses if there is no room. A response
    /// that is larger than the whole limit is not stored, and evicts nothing.
    pub(super) fn insert(&mut self, index: LogIndex, answer: &MachineResponse) {
        let cost = memory_cost_bytes(answer);
        if cost > MAX_STORED_RESPONSE_BYTES {
            return;
        }
        while self.memory_bytes + cost > MAX_STORED_RESPONSE_BYTES
            && let Some((_, dropped)) = self.by_index.pop_first()
        {
            self.memory_bytes -= response_len(&dropped) + RESPONSE_OVERHEAD_BYTES;
        }
        self.memory_bytes += cost;
        let own = match answer {
            Ok(response) => Ok(Arc::from(&response[..])),
            Err(refusal) => Err(Arc::clone(refusal)),
        };
        self.by_index.insert(index, own);
    }

    /// Drops a response that no client will ask for.
    pub(super) fn remove(&mut self, index: LogIndex) {
        if let Some(released) = self.by_index.remove(&index) {
            self.memory_bytes -= response_len(&released) + RESPONSE_OVERHEAD_BYTES;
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
