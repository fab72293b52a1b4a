//! The commands that [`CommandSender`](crate::CommandSender)s have accepted. No caller waits for their outcomes.
//!
//! Invariant: every accepted command is committed before the node stops, or else the node reports a failure.

use std::time::Duration;

use actix::prelude::*;
use tokio::sync::watch;

use crate::group::Ending;
use crate::{MembershipError, NodeFailure, RaftActor};

/// How long to wait at most for pending commands. The limit leaves time for the rest of a shutdown.
const MAX_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts the accepted commands that are still pending or have failed. Clones share the counts.
#[derive(Clone, Default)]
pub(crate) struct Unconfirmed {
    counts: watch::Sender<Counts>,
    drain_timeout: Duration,
}

#[derive(Default)]
struct Counts {
    pending: usize,
    failed: usize,
    is_closed: bool,
}

impl Unconfirmed {
    pub(crate) fn new(propose_timeout: Duration) -> Self {
        let (counts, drain_timeout) = (
            watch::Sender::default(),
            propose_timeout.min(MAX_DRAIN_TIMEOUT),
        );
        Self {
            counts,
            drain_timeout,
        }
    }

    /// Counts a new command, or returns `false` if the node is about to end.
    pub(crate) fn accept(&self) -> bool {
        self.counts.send_if_modified(|counts| {
            counts.pending += usize::from(!counts.is_closed);
            !counts.is_closed
        })
    }

    /// Counts a command as committed or as failed.
    pub(crate) fn finish(&self, is_committed: bool) {
        self.counts.send_modify(|counts| {
            counts.pending -= 1;
            counts.failed += usize::from(!is_committed);
        });
    }

    /// Refuses further commands. Returns whether any accepted commands are still pending.
    pub(crate) fn close(&self) -> bool {
        self.counts.send_modify(|counts| counts.is_closed = true);
        self.counts.borrow().pending > 0
    }

    /// Accepts commands again if `error` means that the node stays in its cluster.
    pub(crate) fn reopen_after(&self, error: &MembershipError) {
        if *error != MembershipError::NodeEnded {
            self.reopen();
        }
    }

    pub(crate) fn reopen(&self) {
        self.counts.send_modify(|counts| counts.is_closed = false);
    }

    /// Refuses further commands, and waits for the pending ones.
    pub(crate) async fn drain(&self) -> Result<(), MembershipError> {
        self.close();
        let (mut counts, waited) = (self.counts.subscribe(), self.drain_timeout);
        let drained = counts.wait_for(|counts| counts.pending == 0);
        let drained = tokio::time::timeout(waited, drained).await;
        drained
            .map(drop)
            .map_err(|_| MembershipError::TimedOut { waited })
    }

    /// Fails if a command may be missing from the log. Called when the node has ended.
    pub(crate) fn check(&self) -> Ending {
        let counts = self.counts.borrow();
        match counts.pending + counts.failed {
            0 => Ok(()),
            count => Err(NodeFailure::Storage(format!(
                "{count} of the commands that were sent through channels may be missing from the log: no majority \
                 committed them before the node ended, or an earlier warning names the reason"
            ))),
        }
    }
}

/// Asks for the [`Unconfirmed`] of a node.
#[derive(Message)]
#[rtype(result = "Unconfirmed")]
pub(crate) struct GetUnconfirmed;

impl Handler<GetUnconfirmed> for RaftActor {
    type Result = MessageResult<GetUnconfirmed>;

    fn handle(&mut self, _: GetUnconfirmed, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.unconfirmed.clone())
    }
}
