//! The entry that a leader writes when the state machine's timer is due.
//!
//! A timer fires at the first entry whose log time has reached its deadline (see `ledger/timer.rs`). So the entry only
//! has to carry a log time. It asks to close session 0, which never exists, and therefore has no other effect.
//!
//! Invariants:
//! - The leader writes no entry before it has applied those of earlier leaders, in which the timer may have fired.
//! - The leader writes no further entry until it has applied the previous one.

use raft_core::{Input, LogId};

use crate::SessionId;
use crate::group::Group;
use crate::group::event_loop::ports::Ports;
use crate::ledger::{RECORDS_VERSION, Request};
use crate::shared::proposal::Proposed;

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
        let is_current = self
            .view
            .raft()
            .is_some_and(|raft| raft.term() == applied.term);
        let is_pending = self.timer.last_entry > Some(LogId::new(applied.term, applied.index));
        if !self.view.leads() || !is_current || is_pending {
            return;
        }
        let now_ms = self.log_time_ms();
        if now_ms < due_ms {
            return;
        }
        if applied.versions.library < RECORDS_VERSION {
            if !std::mem::replace(&mut self.timer.has_warned, true) {
                tracing::warn!(
                    "a deadline of the state machine is due, but timers need version {RECORDS_VERSION} of the library: \
                     upgrade all members, and run `raftctl upgrade` if `automatic_upgrade` is off"
                );
            }
            return;
        }
        self.timer.last_entry = self.write_empty_entry(SessionId(0));
    }

    /// Appends an entry that closes `session`, which must not exist.
    pub(crate) fn write_empty_entry(&mut self, session: SessionId) -> Option<LogId> {
        let (request, mut data): (Request, _) = (Request::Close { session }, Vec::new());
        request.encode_into(self.log_time_ms(), &mut data);
        match self.step(Input::Propose(vec![data.into()]))? {
            Proposed::Appended {
                first_index, term, ..
            } => Some(LogId::new(term, first_index)),
            _ => None,
        }
    }
}
