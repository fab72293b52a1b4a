//! The replicated rules for the state machine's timer: when it fires, and at which entries it has fired.
//!
//! Invariant: the timer fires twice at one entry only if the deadline has advanced in between. Otherwise it pauses for
//! [`RETRY_MS`], so a state machine can neither block its node nor flood the log with a deadline that stays due.
//! Each refused call doubles the pause, because such a call can take seconds.

use raft_core::LogIndex;

use super::time_of_day::TIME_OF_DAY_VERSION;
use super::{Ledger, RECORDS_VERSION};

/// The log time after which the timer fires again for a deadline that its last call has left in the past.
const RETRY_MS: u64 = 1000;
pub(super) const MAX_BACKOFF_MS: u64 = 30_000;

impl Ledger {
    /// Returns the log time at which the timer fires if the state machine's next deadline is `deadline_ms`.
    pub(crate) fn timer_due_ms(&self, deadline_ms: u64) -> u64 {
        match self.overdue_timer {
            Some((overdue_ms, retry_ms))
                if deadline_ms <= overdue_ms || self.timer_backoff_ms > 0 =>
            {
                retry_ms
            }
            _ => deadline_ms,
        }
    }

    /// Whether the timer fires at the current entry.
    pub(crate) fn is_timer_due(&self, deadline_ms: u64) -> bool {
        self.versions.library >= RECORDS_VERSION
            && self.timer_due_ms(deadline_ms) <= self.log_time_ms
    }

    /// Records that the timer has fired at `index`, and has changed the deadline from `deadline_ms` to `next_ms`.
    pub(crate) fn record_timer(
        &mut self,
        index: LogIndex,
        deadline_ms: u64,
        next_ms: Option<u64>,
        is_refused: bool,
    ) {
        if !self.has_timer_fired(index) {
            self.timer_indexes.push(index);
        }

        self.timer_backoff_ms = if is_refused && self.versions.library >= TIME_OF_DAY_VERSION {
            (2 * self.timer_backoff_ms.max(RETRY_MS)).min(MAX_BACKOFF_MS)
        } else {
            0
        };

        let retry_ms = self.log_time_ms + self.timer_backoff_ms.max(RETRY_MS);
        self.overdue_timer = match next_ms {
            Some(next_ms) if next_ms <= deadline_ms => Some((next_ms, retry_ms)),
            _ => None,
        };

        // A replica whose deadlines differ from those of the others has diverged.
        self.digest = self.digest.wrapping_add(u128::from(deadline_ms) + 1);
    }

    /// Ends the backoff if nothing is due any more, so that it does not delay later deadlines.
    #[inline]
    pub(crate) fn track_deadline(&mut self, deadline_ms: Option<u64>) {
        if self.timer_backoff_ms > 0 && deadline_ms.is_none_or(|ms| ms > self.log_time_ms) {
            self.timer_backoff_ms = 0;
            self.overdue_timer = None;
        }
    }

    /// Whether the timer is pausing, although `deadline_ms` is in the past.
    pub(crate) fn is_timer_overdue(&self, deadline_ms: u64) -> bool {
        self.timer_due_ms(deadline_ms) > deadline_ms
    }

    /// Whether the timer has fired at the entry `index`, before the entry's command was applied.
    pub(crate) fn has_timer_fired(&self, index: LogIndex) -> bool {
        self.timer_indexes.contains(index)
    }
}
