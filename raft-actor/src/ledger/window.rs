//! The outcomes of one session's proposals, in a ring buffer that starts at the lowest unconfirmed sequence number.
//!
//! Invariants:
//! - `lowest_pending`, the lowest sequence number whose outcome the client has not confirmed, is at least 1 and never
//!   decreases.
//! - `outcomes[i]` belongs to the sequence number `lowest_pending` + `i`. There are at most [`WINDOW`] slots, and the
//!   last slot always has an outcome. So empty slots occur only below a sequence number that has an outcome.

use std::collections::VecDeque;

use raft_core::LogId;

/// How many sequence numbers can have an outcome, counted from the lowest one that the client has not confirmed.
pub(crate) const WINDOW: u64 = 65_536;

/// The buffer of a session's outcomes never shrinks below this capacity.
const MIN_CAPACITY: usize = 64;

/// The outcome of a proposal, as its session stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordedOutcome {
    /// The command was applied at the log entry `log_id`.
    Applied {
        log_id: LogId,
        /// Whether the command had a non-empty response. The response may have been evicted since.
        has_reply: bool,
    },
    /// The command was cancelled by the log entry `log_id` before it could be applied.
    Cancelled { log_id: LogId },
}

/// The position of a sequence number relative to the window, the range of numbers whose outcomes a session can store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WindowPosition {
    /// The client has already confirmed the outcome of this sequence number, so the outcome is no longer stored.
    Below,
    Within {
        /// The sequence number minus the session's lowest unconfirmed sequence number.
        offset: usize,
        outcome: Option<RecordedOutcome>,
    },
    /// The sequence number is too far above the lowest unconfirmed one for its outcome to be stored.
    Beyond,
}

#[derive(Clone, Debug)]
pub(super) struct OutcomeWindow {
    pub(super) lowest_pending: u64,
    pub(super) outcomes: VecDeque<Option<RecordedOutcome>>,
}

impl OutcomeWindow {
    pub(super) fn new() -> Self {
        Self {
            lowest_pending: 1,
            outcomes: VecDeque::new(),
        }
    }

    pub(super) fn position_of(&self, sequence: u64) -> WindowPosition {
        match sequence.checked_sub(self.lowest_pending) {
            None => WindowPosition::Below,
            Some(ahead) if ahead >= WINDOW => WindowPosition::Beyond,
            Some(ahead) => {
                let offset = ahead as usize;
                let outcome = self.outcomes.get(offset).copied().flatten();
                WindowPosition::Within { offset, outcome }
            }
        }
    }

    /// Records the outcome of the sequence number at `offset`.
    pub(super) fn record(&mut self, offset: usize, outcome: RecordedOutcome) {
        if offset == self.outcomes.len() {
            self.outcomes.push_back(Some(outcome));
            return;
        }

        if offset > self.outcomes.len() {
            self.outcomes.resize(offset + 1, None);
        }
        self.outcomes[offset] = Some(outcome);
    }

    /// Moves the start of the window up to `lowest_pending`, and passes the removed outcomes to `forgotten`.
    pub(super) fn advance_to(
        &mut self,
        lowest_pending: u64,
        forgotten: impl FnMut(RecordedOutcome),
    ) {
        if lowest_pending <= self.lowest_pending {
            return;
        }

        let distance = usize::try_from(lowest_pending - self.lowest_pending).unwrap_or(usize::MAX);
        let count = distance.min(self.outcomes.len());
        self.lowest_pending = lowest_pending;
        self.outcomes.drain(..count).flatten().for_each(forgotten);

        // Free the memory that a burst of proposals has allocated, but keep enough for the next batch of the usual
        // size.
        if self.outcomes.capacity() > MIN_CAPACITY.max(4 * self.outcomes.len()) {
            self.outcomes
                .shrink_to(MIN_CAPACITY.max(2 * self.outcomes.len()));
        }
    }
}
