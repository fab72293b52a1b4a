//! Keeps the order of batches that a client sends without waiting for the previous answer.
//!
//! Such a batch names its *predecessor*, the last proposal of the batch before it. The server holds the batch until its
//! node has accepted the predecessor, because a node's commands are applied in the order of their acceptance. A load
//! balancer may have sent the predecessor to another node, so the wait also ends when the predecessor is applied.
//!
//! Invariants:
//! - A batch that is refused here has had no effect.
//! - Only the predecessor's commit must happen within [`COMMIT_TIMEOUT`]. A slow state machine causes no refusal.
//! - Held batches occupy only a part of the memory for bodies, and one session can take only a part of that. So
//!   predecessors that never come cannot make another client's commands fail.

use std::collections::VecDeque;
use std::mem::DropGuard;
use std::sync::Mutex;
use std::time::Duration;

use raft_actor::sessions::{ProposalId, SessionId};
use raft_actor::{ProposeError, Raft};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::server::protocol::MAX_BUFFERED_BYTES;
use crate::wire::{Code, MAX_BODY_BYTES, Problem};

/// A predecessor that is not committed after this time has probably been lost.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_HELD_BATCHES: usize = 64;
const MAX_HELD_BYTES: usize = MAX_BUFFERED_BYTES / 4;
/// This allows one body of any size.
const MAX_HELD_BYTES_PER_SESSION: usize = MAX_BODY_BYTES;
/// A client has at most two batches in flight.
const MAX_HELD_BATCHES_PER_SESSION: usize = 2;
/// How many accepted batches the server remembers. For an older one, it asks the node.
const MAX_REMEMBERED_BATCHES: usize = 256;
const MIN_LOOKUP_PAUSE: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct Predecessors {
    /// The last proposal of each batch that the node has recently accepted, newest first.
    accepted: watch::Sender<VecDeque<ProposalId>>,
    held: Mutex<Vec<HeldBatch>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct HeldBatch {
    session: SessionId,
    bytes: usize,
}

impl HeldBatch {
    /// Whether this batch and `others` together are within the limits.
    fn fits<'a>(
        self,
        others: impl Iterator<Item = &'a Self>,
        max_batches: usize,
        max_bytes: usize,
    ) -> bool {
        let mut batches = 1;
        let mut bytes = self.bytes;
        for other in others {
            batches += 1;
            bytes += other.bytes;
        }
        batches <= max_batches && bytes <= max_bytes
    }
}

impl Predecessors {
    /// Records that the node has accepted the batch that ends with `last`, and releases the next batch.
    pub(crate) fn record_accepted(&self, last: ProposalId) {
        self.accepted.send_modify(|accepted| {
            accepted.push_front(last);
            accepted.truncate(MAX_REMEMBERED_BATCHES);
        });
    }

    /// Waits until a batch can no longer overtake `predecessor`. `bytes` is the size of that batch.
    pub(crate) async fn wait_for(
        &self,
        raft: &Raft,
        predecessor: ProposalId,
        bytes: usize,
    ) -> Result<(), Problem> {
        let is_accepted = |accepted: &VecDeque<_>| accepted.contains(&predecessor);
        let mut accepted = self.accepted.subscribe();
        if is_accepted(&accepted.borrow()) {
            return Ok(());
        }

        let session = predecessor.session;
        let _guard = self.hold(HeldBatch { session, bytes })?;

        let started = Instant::now();
        let is_released = tokio::select! {
            biased;
            _ = accepted.wait_for(is_accepted) => true,
            is_settled = wait_until_settled(raft, predecessor) => is_settled,
            () = wait_until_idle(raft) => false,
            () = sleep(raft.propose_timeout()) => false,
        };
        if is_released {
            return Ok(());
        }

        let sequence = predecessor.sequence;
        let waited_ms = started.elapsed().as_millis();
        Err(refusal(format_args!(
            "the node has neither accepted nor applied the sequence number {sequence} within {waited_ms} ms"
        )))
    }

    /// Counts `batch` as held until the result is dropped.
    fn hold(&self, batch: HeldBatch) -> Result<impl Drop, Problem> {
        let mut held = raft_net::lock(&self.held);
        let of_session = held.iter().filter(|other| other.session == batch.session);

        if !batch.fits(held.iter(), MAX_HELD_BATCHES, MAX_HELD_BYTES)
            || !batch.fits(
                of_session,
                MAX_HELD_BATCHES_PER_SESSION,
                MAX_HELD_BYTES_PER_SESSION,
            )
        {
            return Err(refusal("too many batches are waiting for earlier ones"));
        }

        held.push(batch);
        Ok(DropGuard::new(batch, |batch| self.release(batch)))
    }

    fn release(&self, batch: HeldBatch) {
        let mut held = raft_net::lock(&self.held);
        if let Some(position) = held.iter().position(|other| *other == batch) {
            held.swap_remove(position);
        }
    }
}

fn refusal(cause: impl std::fmt::Display) -> Problem {
    let detail = format_args!("{cause}: send this batch again when the previous one is answered");
    Problem::new(Code::Busy, detail)
}

/// Waits until a proposal has been applied, or can no longer be applied. Returns `false` if it was not committed in time.
async fn wait_until_settled(raft: &Raft, id: ProposalId) -> bool {
    let started = Instant::now();
    loop {
        // Each lookup costs a round of heartbeats. The first pause usually saves it, because a predecessor on this node
        // is only still being parsed.
        sleep(MIN_LOOKUP_PAUSE.max(started.elapsed() / 8)).await;

        // A lookup waits until the node has applied everything that was committed when the lookup began.
        let is_last_lookup = started.elapsed() >= COMMIT_TIMEOUT;
        let is_settled = matches!(
            raft.resolve(id).await,
            Ok(Some(_))
                | Err(ProposeError::Refused { .. }
                    | ProposeError::ResponseForgotten { .. }
                    | ProposeError::ResponseNotEncoded { .. }
                    | ProposeError::Cancelled
                    | ProposeError::Done(_)
                    | ProposeError::SessionExpired(_))
        );
        if is_settled || is_last_lookup {
            return is_settled;
        }
    }
}

/// Waits until the node has had nothing to apply for [`COMMIT_TIMEOUT`]. Without a majority, no lookup would end that soon.
async fn wait_until_idle(raft: &Raft) {
    // A predecessor on this node is usually accepted by then, which saves the request for the status.
    sleep(MIN_LOOKUP_PAUSE).await;

    let mut applied_before = None;
    while let Ok(status) = raft.status().await {
        if applied_before.is_some_and(|applied| applied >= status.commit) {
            return;
        }
        applied_before = Some(status.applied);
        sleep(COMMIT_TIMEOUT).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(predecessors: &Predecessors, session: u64, bytes: usize) -> Option<impl Drop> {
        let session = SessionId(session);
        predecessors.hold(HeldBatch { session, bytes }).ok()
    }

    #[test]
    fn one_session_cannot_take_the_places_of_others() {
        let predecessors = Predecessors::default();
        let first = hold(&predecessors, 1, 10).unwrap();
        let _second = hold(&predecessors, 1, 10).unwrap();
        assert!(hold(&predecessors, 1, 10).is_none());
        assert!(hold(&predecessors, 2, 10).is_some());

        drop(first);
        assert!(hold(&predecessors, 1, 10).is_some());
    }

    #[test]
    fn one_session_cannot_take_the_memory_of_others() {
        let predecessors = Predecessors::default();
        let _largest = hold(&predecessors, 1, MAX_BODY_BYTES).unwrap();
        assert!(hold(&predecessors, 1, 10).is_none());
        assert!(hold(&predecessors, 2, MAX_BODY_BYTES).is_some());
    }

    #[test]
    fn the_number_and_the_size_of_held_batches_are_limited() {
        let predecessors = Predecessors::default();
        let small: Vec<_> = (0..100)
            .filter_map(|session| hold(&predecessors, session, 10))
            .collect();
        assert_eq!(small.len(), 64);
        drop(small);

        let large: Vec<_> = (0..100)
            .filter_map(|session| hold(&predecessors, session, 1 << 20))
            .collect();
        assert_eq!(large.len(), 12);
    }
}
