//! The lifecycle of a node: it forms a cluster or resumes from its log, runs, and then shuts down cleanly or fails.

use std::time::Duration;

use raft_core::Input;

use crate::group::ports::{Ports, Task};
use crate::group::{Ending as NodeEnding, Group};
use crate::message::reply::Reply;
use crate::view::Lifecycle;
use crate::{MembershipError, NodeFailure, ProposeError, ReadError};

/// How long a shutdown waits for earlier proposals to be committed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for another node to take over the leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`WaitForEnd`](crate::WaitForEnd) waits for a failed node to close its store. Applications usually exit
/// when the node has stopped, and RocksDB's threads must end before that. But a hanging disk must not prevent the exit.
const STORE_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The callers that are waiting for the node to stop.
#[derive(Default)]
pub(crate) struct EndCallers {
    pub(super) node: Vec<Reply<NodeEnding>>,
    /// The callers that also wait until all parts of the node have stopped.
    pub(super) parts: Vec<Reply<NodeEnding>>,
}

fn answer_all(callers: &mut Vec<Reply<NodeEnding>>, result: &NodeEnding) {
    for caller in callers.drain(..) {
        caller.give(result.clone());
    }
}

impl<P: Ports> Group<P> {
    /// Ends the node if one of its parts has stopped by itself, for example because of a panic.
    pub(crate) fn check_parts(&mut self) {
        self.drain();
        if let Lifecycle::Failed {
            since,
            is_reported: false,
            ..
        } = self.view.life
            && self.view.now.instant >= since + STORE_CLOSE_TIMEOUT
        {
            self.report_failure();
        }
        if !self.view.life.has_ended()
            && let Some(part) = self.ports.stopped_part()
        {
            self.fail(NodeFailure::PartStopped(part));
        }
    }

    /// Continues a shutdown: first, earlier proposals have time to be committed, and then the leadership is
    /// transferred.
    fn drain(&mut self) {
        let Lifecycle::Draining {
            until, hands_over, ..
        } = &self.view.life
        else {
            return;
        };
        let (late, hands_over) = (self.view.now.instant >= *until, *hands_over);
        if hands_over {
            if late || self.has_transferred() {
                self.close();
            }
        } else if late || self.queue.waiting_count() == 0 {
            if !self.transfer_before_end() {
                return self.close();
            }
            if let Lifecycle::Draining {
                until, hands_over, ..
            } = &mut self.view.life
            {
                (*until, *hands_over) = (self.view.now.instant + HANDOVER_TIMEOUT, true);
            }
        }
    }

    /// Fails the node: answers all callers and stops all parts. The actor keeps running, so that it can report the
    /// reason.
    pub(crate) fn fail(&mut self, why: NodeFailure) {
        if self.view.life.has_ended() {
            return;
        }
        tracing::error!("the node has failed: {why}");
        self.queue.fail(why.clone());
        self.view.life = Lifecycle::Failed {
            why: why.clone(),
            since: self.view.now.instant,
            is_closed: false,
            is_reported: false,
        };
        self.end_proposals(&ProposeError::Failed(why.clone()));
        self.pending_reads.end(&ReadError::Failed(why.clone()));
        self.end_requests(&MembershipError::Failed(why.clone()));
        self.leaving
            .answer_callers(&Err(MembershipError::Failed(why)));
        self.close_parts();
        self.observe();
    }

    /// Reports the failure to the callers that are waiting for the node to stop. Later callers are answered
    /// immediately.
    fn report_failure(&mut self) {
        if let Lifecycle::Failed {
            why, is_reported, ..
        } = &mut self.view.life
        {
            *is_reported = true;
            answer_all(&mut self.end_callers.node, &Err(why.clone()));
        }
    }

    /// Begins a shutdown. Proposals and reads that arrived before it are sent first.
    pub(crate) fn shut_down(&mut self) {
        self.flush_everything();
        self.router.stop_waiting_for_ids();
        self.flush_everything();
        self.confirm_reads();
        self.queue.shut();
        self.leaving
            .answer_callers(&Err(MembershipError::NodeEnded));
        let now = self.view.now.instant;
        if let Lifecycle::Failed {
            why,
            is_closed: true,
            ..
        } = &self.view.life
        {
            answer_all(&mut self.end_callers.parts, &Err(why.clone()));
        }
        let draining = |raft, until| Lifecycle::Draining {
            raft,
            until,
            hands_over: false,
        };
        self.view.life = match std::mem::replace(&mut self.view.life, Lifecycle::Closing) {
            Lifecycle::Running(raft) => draining(Some(raft), now + DRAIN_TIMEOUT),
            Lifecycle::Forming { .. } => draining(None, now),
            other => other,
        };
        self.router.refuse_waiting(now);
        self.check_parts();
    }

    pub(crate) fn close(&mut self) {
        tracing::info!("shutting down");
        self.view.life = Lifecycle::Closing;
        self.end_proposals(&ProposeError::ShuttingDown);
        self.pending_reads.end(&ReadError::NodeEnded);
        self.end_requests(&MembershipError::NodeEnded);
        self.close_parts();
    }

    /// Called when all parts have stopped, so the address and the data folder are free.
    pub(crate) fn on_parts_closed(&mut self, result: NodeEnding) {
        if let Err(error) = &result {
            tracing::error!("could not close the node cleanly: {error}");
        }
        if let Lifecycle::Failed { why, is_closed, .. } = &mut self.view.life {
            *is_closed = true;
            answer_all(&mut self.end_callers.parts, &Err(why.clone()));
            return self.report_failure();
        }
        self.leaving
            .answer_callers(&result.clone().map_err(MembershipError::Failed));
        answer_all(&mut self.end_callers.node, &result);
        answer_all(&mut self.end_callers.parts, &result);
        self.ports.start(Task::Stop);
    }

    fn end_proposals(&mut self, error: &ProposeError) {
        let now = self.view.now.instant;
        for proposal in self.queue.take() {
            proposal.answer(Err(error.clone()), now);
        }
        self.router.end(error, now);
    }

    /// Stops all parts of the node.
    fn close_parts(&mut self) {
        self.turn.clear();
        self.snapshots.end();
        self.changes.end();
        for peer in self.view.peers.values_mut() {
            peer.connected = false;
        }
        self.ports.start(Task::Close);
    }

    /// Begins a leadership transfer before the node stops. Returns `false` if this node is not the leader, or if no
    /// other node can take over.
    fn transfer_before_end(&mut self) -> bool {
        let Some(raft) = self.view.leading() else {
            return false;
        };
        // If no voter is healthy, the protocol chooses the successor. That is still faster than an election after the
        // shutdown.
        let to = self.view.successor(raft, |_| true);
        self.view.peers.values().any(|peer| peer.connected)
            && self.step(Input::TransferLeadership { to }).is_none()
    }

    /// Whether another node leads now.
    fn has_transferred(&self) -> bool {
        self.view.raft().is_none() || self.view.leader().is_some_and(|id| id != self.view.id)
    }
}
