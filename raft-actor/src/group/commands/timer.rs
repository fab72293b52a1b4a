//! The entry that a leader writes when the state machine's timer is due.
//!
//! A timer fires at the first entry whose log time has reached its deadline (see `ledger/timer.rs`). So the entry only
//! has to carry a log time. It is an [empty entry](crate::ledger::empty).
//!
//! Invariants:
//! - The leader writes no entry before it has applied those of earlier leaders, in which the timer may have fired.
//! - The leader writes no further entry until it has applied the previous one.

use raft_core::LogId;

use crate::group::{Group, Ports};
use crate::ledger::RECORDS_VERSION;
use crate::ledger::empty::TIMER_SESSION;

/// What a leader has done for the timer so far.
#[derive(Default)]
pub(crate) struct TimerState {
    last_entry: Option<LogId>,
    has_warned: bool,
}

impl<P: Ports> Group<P> {
    /// Writes an entry if this node leads and the timer is due. Called with every tick.
    pub(crate) fn write_timer_entry(&mut self) {
        let applied = self.ports.applied();
        let Some(due_ms) = applied.timer_due_ms else {
            return;
        };

        let is_current = self.view.term() == applied.term;
        let last_applied = LogId::new(applied.term, applied.index);
        let is_pending = self
            .timer
            .last_entry
            .is_some_and(|entry| entry > last_applied);
        if !self.view.leads() || !is_current || is_pending {
            return;
        }

        let now_ms = self.log_time_ms();
        if now_ms < due_ms {
            return;
        }

        if applied.versions.library < RECORDS_VERSION {
            if !self.timer.has_warned {
                self.timer.has_warned = true;
                tracing::warn!(
                    "a deadline of the state machine is due, but timers need version {RECORDS_VERSION} of the library: \
                     upgrade all members, and run `raftctl upgrade` if `automatic_upgrade` is off"
                );
            }
            return;
        }

        self.timer.last_entry = self.write_empty_entry(TIMER_SESSION);
    }
}
