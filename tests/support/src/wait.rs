//! Waits for a condition by blocking the thread.

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for something that must happen, even on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Calls `poll` until it returns a value. Returns `None` after `timeout`.
pub fn wait_for<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        // Poll once more after the deadline, because this thread may not have run for a while.
        let timed_out = Instant::now() > deadline;
        let found = poll();
        if found.is_some() || timed_out {
            return found;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Calls `holds` until it returns `true`. Panics after [`TIMEOUT`].
#[track_caller]
pub fn wait_until(what: impl Display, mut holds: impl FnMut() -> bool) {
    let found = wait_for(TIMEOUT, || holds().then_some(()));
    assert!(found.is_some(), "timed out waiting for {what}");
}
