//! The queue of scheduled events, in virtual time. Events that are due at the same time happen in the order in which
//! they were scheduled.

use std::collections::BTreeMap;
use std::time::Duration;

/// The current virtual time and the scheduled events.
pub(crate) struct Queue<T> {
    now: Duration,
    scheduled: BTreeMap<(Duration, u64), T>,
    last_sequence: u64,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self {
            now: Duration::ZERO,
            scheduled: BTreeMap::new(),
            last_sequence: 0,
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Schedules an event for time `due`, or for now if that time has passed.
    pub(crate) fn at(&mut self, due: Duration, event: T) {
        self.last_sequence += 1;
        self.scheduled
            .insert((due.max(self.now), self.last_sequence), event);
    }

    pub(crate) fn after(&mut self, delay: Duration, event: T) {
        self.at(self.now + delay, event);
    }

    pub(crate) fn next(&mut self) -> Option<T> {
        let ((due, _), event) = self.scheduled.pop_first()?;
        self.now = due;
        Some(event)
    }
}
