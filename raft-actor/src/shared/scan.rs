//! Limits how often a node scans its subscribers or watchers. Actix does not report that an actor has stopped, so even
//! an idle node must look at each one.

use std::time::{Duration, Instant};

/// Up to this many actors are scanned at every tick.
const MAX_ACTORS_PER_TICK: usize = 100;
/// The time between two scans of more actors.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);

/// See the [module](self).
#[derive(Default)]
pub(crate) struct ScanLimiter {
    last_scan: Option<Instant>,
}

impl ScanLimiter {
    /// Returns whether a scan is due, and if so, records it as done.
    pub(crate) fn allow(&mut self, actor_count: usize, now: Instant) -> bool {
        let is_recent = self.last_scan.is_some_and(|at| now < at + SLOW_INTERVAL);
        if actor_count > MAX_ACTORS_PER_TICK && is_recent {
            return false;
        }

        self.last_scan = Some(now);
        true
    }
}
