//! The outcomes of one session's proposals: a ring that begins at the client's lowest outstanding sequence number.
//!
//! Invariants:
//! - `low`, the lowest sequence number whose outcome the client has not confirmed, is at least 1 and never decreases.
//! - `outcomes[i]` belongs to the sequence number `low + i`. There are at most [`WINDOW`] of them, and the last one is
//!   settled, so numbers without an outcome take room only below one that has an outcome.

use std::collections::VecDeque;

use raft_core::LogId;

/// How many sequence numbers can have an outcome, counted from the lowest one that the client has not confirmed.
pub(crate) const WINDOW: u64 = 65_536;

/// A window never shrinks its capacity below this many outcomes.
const MIN_CAPACITY: usize = 64;

/// The outcome of a proposal, as its session stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordedOutcome {
    /// The command was applied at `at`.
    Applied {
        at: LogId,
        /// Whether the response was not empty. It may have been dropped since.
        answered: bool,
    },
    /// The command was cancelled at `at`, before it was applied.
    Cancelled { at: LogId },
}

/// The position of a sequence number relative to the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WindowPosition {
    /// The number is below the window: the client has confirmed its outcome.
    Below,
    Within {
        /// The distance from the start of the window.
        offset: usize,
        outcome: Option<RecordedOutcome>,
    },
    /// The number is above the window.
    Beyond,
}

#[derive(Clone, Debug)]
pub(super) struct Window {
    pub(super) low: u64,
    pub(super) outcomes: VecDeque<Option<RecordedOutcome>>,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            low: 1,
            outcomes: VecDeque::new(),
        }
    }

    pub(super) fn place(&self, sequence: u64) -> WindowPosition {
        match sequence.checked_sub(self.low) {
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
    pub(super) fn settle(&mut self, offset: usize, outcome: RecordedOutcome) {
        if offset == self.outcomes.len() {
            self.outcomes.push_back(Some(outcome));
            return;
        }
        if offset > self.outcomes.len() {
            self.outcomes.resize(offset + 1, None);
        }
        self.outcomes[offset] = Some(outcome);
    }

    /// Moves the start of the window up to `low`, and passes the removed outcomes to `forgotten`.
    pub(super) fn raise_low(&mut self, low: u64, forgotten: impl FnMut(RecordedOutcome)) {
        let Some(up) = low.checked_sub(self.low).filter(|up| *up > 0) else {
            return;
        };
        self.low = low;
        let up = usize::try_from(up).unwrap_or(usize::MAX);
        let gone = self.outcomes.drain(..up.min(self.outcomes.len()));
        gone.flatten().for_each(forgotten);
        // Release the memory of a burst, but keep enough for the next batch of the usual size.
        if self.outcomes.capacity() > MIN_CAPACITY.max(4 * self.outcomes.len()) {
            self.outcomes
                .shrink_to(MIN_CAPACITY.max(2 * self.outcomes.len()));
        }
    }
}
