//! The commands that [`CommandSender`](crate::subscriptions::CommandSender)s have accepted. No caller waits for their outcomes.
//!
//! Invariant: every accepted command is committed before the node stops, or else the node reports a failure.

use std::time::Duration;

use tokio::sync::watch;

use crate::group::StopResult;
use crate::shared::stop_failures::StopFailures;
use crate::{MembershipError, NodeFailure};

/// The maximum time that a stopping node waits for pending commands. The limit leaves time for the rest of the
/// shutdown.
const MAX_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts the commands that a `CommandSender` has accepted and that are still pending or have failed. Clones share the
/// counts.
#[derive(Clone, Default)]
pub(crate) struct UnconfirmedCommands {
    counts: watch::Sender<CommandCounts>,
    drain_timeout: Duration,
    stop_failures: StopFailures,
}

#[derive(Default)]
struct CommandCounts {
    pending_count: usize,
    failed_count: usize,
    is_closed: bool,
}

impl UnconfirmedCommands {
    pub(crate) fn new(propose_timeout: Duration, stop_failures: StopFailures) -> Self {
        Self {
            counts: watch::Sender::default(),
            drain_timeout: propose_timeout.min(MAX_DRAIN_TIMEOUT),
            stop_failures,
        }
    }

    /// Counts a new command as pending and returns `true`. Returns `false` instead if the node is about to end.
    pub(crate) fn try_accept(&self) -> bool {
        self.counts.send_if_modified(|counts| {
            if counts.is_closed {
                return false;
            }
            counts.pending_count += 1;
            true
        })
    }

    /// Records that a pending command was committed or has failed.
    pub(crate) fn record_outcome(&self, is_committed: bool) {
        self.counts.send_modify(|counts| {
            counts.pending_count -= 1;
            if !is_committed {
                counts.failed_count += 1;
            }
        });
    }

    /// Refuses further commands. Returns whether any accepted commands are still pending.
    pub(crate) fn close(&self) -> bool {
        self.counts.send_modify(|counts| counts.is_closed = true);
        self.counts.borrow().pending_count > 0
    }

    /// Resumes accepting commands if a request to leave failed with an `error` that keeps the node in its cluster.
    pub(crate) fn reopen_after_failed_leave(&self, error: &MembershipError) {
        if *error != MembershipError::NodeEnded {
            self.reopen();
        }
    }

    pub(crate) fn reopen(&self) {
        self.counts.send_modify(|counts| counts.is_closed = false);
        self.stop_failures.cancel_leaving();
    }

    /// Refuses further commands, and waits for the pending ones.
    pub(crate) async fn drain(&self) -> Result<(), MembershipError> {
        self.close();

        let mut counts = self.counts.subscribe();
        let drained = counts.wait_for(|counts| counts.pending_count == 0);
        match tokio::time::timeout(self.drain_timeout, drained).await {
            Ok(_) => Ok(()),
            Err(_) => Err(MembershipError::TimedOut {
                waited: self.drain_timeout,
            }),
        }
    }

    /// The first step of leaving the cluster. [`reopen`](Self::reopen) undoes it.
    pub(crate) async fn drain_before_leaving(&self) -> Result<(), MembershipError> {
        self.stop_failures.begin_leaving();
        self.drain().await
    }

    /// Returns an error if an accepted command may be missing from the log. It is called after the node has ended.
    pub(crate) fn check_all_committed(&self) -> StopResult {
        let counts = self.counts.borrow();
        match counts.pending_count + counts.failed_count {
            0 => Ok(()),
            count => Err(NodeFailure::UnconfirmedCommands { count }),
        }
    }
}
