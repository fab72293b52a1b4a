//! The planned events, in virtual time. Events that are due at the same time happen in the order in which they were
//! planned.

use std::collections::BTreeMap;
use std::time::Duration;

/// See the [module](self).
pub(crate) struct Queue<T> {
    now: Duration,
    scheduled: BTreeMap<(Duration, u64), T>,
    number: u64,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self {
            now: Duration::ZERO,
            scheduled: BTreeMap::new(),
            number: 0,
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Plans an event at `due`, or at once if that time has passed.
    pub(crate) fn at(&mut self, due: Duration, what: T) {
        self.number += 1;
        self.scheduled
            .insert((due.max(self.now), self.number), what);
    }

    pub(crate) fn after(&mut self, delay: Duration, what: T) {
        self.at(self.now + delay, what);
    }

    pub(crate) fn next(&mut self) -> Option<T> {
        let ((due, _), what) = self.scheduled.pop_first()?;
        self.now = due;
        Some(what)
    }
}
