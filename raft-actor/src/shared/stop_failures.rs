//! Remembers whether a request has failed while the node was stopping.
//!
//! That request may have come from a handler, which then finishes without doing its work. The node cannot tell which
//! handler it was, so it no longer saves any cursor, and the handlers repeat their last events after the next start.
//!
//! Invariants:
//! - A stop is recorded before it makes any request fail.
//! - A failure is recorded before its caller receives the error.

use std::sync::{Arc, Mutex};

use raft_net::lock;

/// See the [module](self). Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct StopFailures(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_ending: bool,
    is_leaving: bool,
    has_failure: bool,
}

impl StopFailures {
    /// Records that the node shuts down or has failed. Neither can be undone.
    pub(crate) fn begin_ending(&self) {
        lock(&self.0).is_ending = true;
    }

    pub(crate) fn is_ending(&self) -> bool {
        lock(&self.0).is_ending
    }

    pub(crate) fn begin_leaving(&self) {
        lock(&self.0).is_leaving = true;
    }

    /// Records that the node could not leave its cluster. A failure stays recorded, because a shutdown often follows.
    pub(crate) fn cancel_leaving(&self) {
        lock(&self.0).is_leaving = false;
    }

    /// Called for each commit. A node that continues after it could not leave must save its cursors again.
    pub(crate) fn clear_if_running(&self) {
        let mut state = lock(&self.0);
        if !state.is_ending && !state.is_leaving {
            state.has_failure = false;
        }
    }

    /// Records that a request has failed. This has no effect unless the node is stopping.
    pub(crate) fn record(&self) {
        let mut state = lock(&self.0);
        if state.is_ending || state.is_leaving {
            state.has_failure = true;
        }
    }

    pub(crate) fn has_failure(&self) -> bool {
        lock(&self.0).has_failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_during_a_stop_does_not_clear_a_failure() {
        for begin_stop in [StopFailures::begin_ending, StopFailures::begin_leaving] {
            let failures = StopFailures::default();
            failures.record();
            assert!(!failures.has_failure());

            begin_stop(&failures);
            failures.record();
            failures.clear_if_running();
            assert!(failures.has_failure());
        }
    }
}
