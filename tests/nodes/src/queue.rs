//! The queue of scheduled events, in virtual time. Events that are due at the same time happen in the order in which
//! they were scheduled.

use std::collections::BTreeMap;
use std::time::Duration;

/// The current virtual time and the scheduled events.
pub(crate) struct EventQueue<T> {
    now: Duration,
    scheduled_events: BTreeMap<(Duration, u64), T>,
    last_sequence: u64,
}

impl<T> EventQueue<T> {
    pub(crate) fn new() -> Self {
        Self {
            now: Duration::ZERO,
            scheduled_events: BTreeMap::new(),
            last_sequence: 0,
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Schedules an event for time `due`, or for now if that time has passed.
    pub(crate) fn push(&mut self, due: Duration, event: T) {
        self.last_sequence += 1;
        self.scheduled_events
            .insert((due.max(self.now), self.last_sequence), event);
    }

    pub(crate) fn schedule_after(&mut self, delay: Duration, event: T) {
        self.push(self.now + delay, event);
    }

    pub(crate) fn pop_next(&mut self) -> Option<T> {
        let ((due, _), event) = self.scheduled_events.pop_first()?;
        self.now = due;
        Some(event)
    }
}
