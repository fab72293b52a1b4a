//! The replicated rules for the state machine's timer: when it fires, and at which entries it has fired.
//!
//! Invariant: the timer fires twice at one entry only if the deadline has advanced in between. Otherwise it pauses for
//! [`RETRY_MS`], so a state machine can neither block its node nor flood the log with a deadline that stays due.

use raft_core::LogIndex;

use super::{Ledger, RECORDS_VERSION};

/// The log time after which the timer fires again for a deadline that its last call has left in the past.
const RETRY_MS: u64 = 1000;

impl Ledger {
    /// Returns the log time at which the timer fires if the state machine's next deadline is `deadline_ms`.
    pub(crate) fn timer_due_ms(&self, deadline_ms: u64) -> u64 {
        match self.overdue_timer {
            Some((overdue_ms, retry_ms)) if deadline_ms <= overdue_ms => retry_ms,
            _ => deadline_ms,
        }
    }

    /// Whether the timer fires at the current entry.
    pub(crate) fn is_timer_due(&self, deadline_ms: u64) -> bool {
        self.versions.library >= RECORDS_VERSION
            && self.timer_due_ms(deadline_ms) <= self.log_time_ms
    }

    /// Records that the timer has fired at `index`, and has changed the deadline from `deadline_ms` to `next_ms`.
    pub(crate) fn record_timer(&mut self, index: LogIndex, deadline_ms: u64, next_ms: Option<u64>) {
        if !self.has_timer_fired(index) {
            self.timer_indexes.push(index);
        }
        let overdue_ms = next_ms.filter(|next_ms| *next_ms <= deadline_ms);
        self.overdue_timer = overdue_ms.map(|ms| (ms, self.log_time_ms + RETRY_MS));
        // A replica whose deadlines differ from those of the others has diverged.
        self.digest = self.digest.wrapping_add(u128::from(deadline_ms) + 1);
    }

    /// Whether the timer has fired at the entry `index`, before the entry's command was applied.
    pub(crate) fn has_timer_fired(&self, index: LogIndex) -> bool {
        self.timer_indexes.contains(index)
    }
}
