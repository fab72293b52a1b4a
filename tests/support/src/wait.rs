//! Waits for a condition by blocking the thread.

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use crate::TIMEOUT;

/// Returns the pause before the next poll. It grows with the wait, because polls take CPU time from the nodes.
pub(crate) fn poll_interval(waited: Duration) -> Duration {
    (waited / 20).clamp(Duration::from_millis(10), Duration::from_millis(100))
}

/// Calls `poll` until it returns a value. Returns `None` after `timeout`.
pub fn wait_for<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        // Poll once more after the deadline, because this thread may not have run for a while.
        let timed_out = began.elapsed() > timeout;
        let found = poll();
        if found.is_some() || timed_out {
            return found;
        }
        thread::sleep(poll_interval(began.elapsed()));
    }
}

/// Calls `holds` until it returns `true`. Panics after [`TIMEOUT`].
#[track_caller]
pub fn wait_until(what: impl Display, mut holds: impl FnMut() -> bool) {
    let found = wait_for(TIMEOUT, || holds().then_some(()));
    assert!(found.is_some(), "timed out waiting for {what}");
}
