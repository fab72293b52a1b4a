//! Tracks which sequence numbers of the node's own session have no known outcome yet.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// The sequence numbers of a session whose outcomes are not known.
#[derive(Debug)]
pub(crate) struct OutstandingSequences {
    /// The lowest outstanding sequence number. Written under the lock, but read lock-free once for each proposal.
    pub(crate) lowest_pending: AtomicU64,
    /// For each sequence number starting at `lowest_pending`, whether its outcome is known.
    pub(crate) is_outcome_known: Mutex<VecDeque<bool>>,
}

/// Tracks one sequence number whose outcome is not known yet. The number stays outstanding unless
/// [`mark_done`](Self::mark_done) is called.
#[derive(Debug)]
pub(crate) struct SequenceTracker {
    pub(crate) sequence: u64,
    pub(crate) outstanding: Arc<OutstandingSequences>,
}

impl OutstandingSequences {
    pub(crate) fn lock_done(&self) -> MutexGuard<'_, VecDeque<bool>> {
        raft_net::lock(&self.is_outcome_known)
    }

    pub(crate) fn lowest_pending(&self) -> u64 {
        self.lowest_pending.load(Ordering::Acquire)
    }
}

impl SequenceTracker {
    /// The lowest outstanding sequence number of the session.
    pub(crate) fn lowest_pending(&self) -> u64 {
        self.outstanding.lowest_pending()
    }

    /// Records that the outcome is known, so that the cluster may forget it.
    pub(crate) fn mark_done(self) {
        let mut done = self.outstanding.lock_done();
        let mut lowest_pending = self.outstanding.lowest_pending();
        let at = usize::try_from(self.sequence - lowest_pending).unwrap_or(usize::MAX);
        if let Some(done) = done.get_mut(at) {
            *done = true;
        }

        while done.front() == Some(&true) {
            done.pop_front();
            lowest_pending += 1;
        }
        self.outstanding
            .lowest_pending
            .store(lowest_pending, Ordering::Release);
    }
}
