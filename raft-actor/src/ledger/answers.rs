//! The responses to applied commands of all sessions, kept for clients that ask again.
//!
//! Invariants:
//! - Which responses are kept depends only on the log: the one with the lowest index is dropped first.
//! - Empty responses are not stored here, because the outcome says that they are empty ([`window`](super::window)).
//! - A response is a copy of exactly its length, so it does not keep a larger buffer of the state machine in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use raft_core::LogIndex;

/// The response of a state machine, or the reason why it refused the command.
pub(crate) type MachineResponse = Result<Bytes, Arc<str>>;

/// The bytes of a response, or of the text of a refusal.
pub(super) fn bytes(answer: &MachineResponse) -> &[u8] {
    match answer {
        Ok(response) => response,
        Err(refusal) => refusal.as_bytes(),
    }
}

/// Whether a response is empty, so that the outcome alone describes it.
pub(super) fn is_empty(answer: &MachineResponse) -> bool {
    answer.as_ref().is_ok_and(Bytes::is_empty)
}

/// The memory limit for all stored responses, including their overhead.
pub(crate) const MAX_ANSWER_BYTES: usize = 64 << 20;

/// The memory that a response needs in addition to its bytes: its slot in the B-tree, whose nodes can be half empty,
/// and the header of its allocation.
pub(crate) const ANSWER_OVERHEAD_BYTES: usize = 112;

/// A response. Clones of the ledger, which snapshots need, share its bytes.
type StoredResponse = Result<Arc<[u8]>, Arc<str>>;

fn len(kept: &StoredResponse) -> usize {
    kept.as_ref()
        .map_or_else(|refusal| refusal.len(), |response| response.len())
}

#[derive(Clone, Debug, Default)]
pub(super) struct Answers {
    by_index: BTreeMap<LogIndex, StoredResponse>,
    bytes: usize,
}

impl Answers {
    pub(super) fn get(&self, index: LogIndex) -> Option<MachineResponse> {
        let kept = self.by_index.get(&index)?;
        Some(kept.clone().map(Bytes::from_owner))
    }

    /// Keeps the response to the entry at `index`, and drops the oldest responses if there is no room. A response that
    /// exceeds the limit alone is not kept, and displaces no others.
    pub(super) fn keep(&mut self, index: LogIndex, answer: &MachineResponse) {
        let cost = cost(answer);
        if cost > MAX_ANSWER_BYTES {
            return;
        }
        while self.bytes + cost > MAX_ANSWER_BYTES
            && let Some((_, dropped)) = self.by_index.pop_first()
        {
            self.bytes -= len(&dropped) + ANSWER_OVERHEAD_BYTES;
        }
        self.bytes += cost;
        let own = match answer {
            Ok(response) => Ok(Arc::from(&response[..])),
            Err(refusal) => Err(Arc::clone(refusal)),
        };
        self.by_index.insert(index, own);
    }

    /// Drops a response that no client will ask for.
    pub(super) fn release(&mut self, index: LogIndex) {
        if let Some(released) = self.by_index.remove(&index) {
            self.bytes -= len(&released) + ANSWER_OVERHEAD_BYTES;
        }
    }

    /// The memory that all kept responses need.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The memory that a response needs.
pub(super) fn cost(answer: &MachineResponse) -> usize {
    bytes(answer).len() + ANSWER_OVERHEAD_BYTES
}
