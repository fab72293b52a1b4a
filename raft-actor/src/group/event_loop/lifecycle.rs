//! The lifecycle of a node: it forms a cluster or resumes from its log, runs, and then shuts down cleanly or fails.

use std::time::Duration;

use raft_core::Input;
use raft_storage::StorageError;

use crate::config::step::Step;
use crate::group::{
    AfterMetadataWrite, Group, Lifecycle, Ports, StopMode, StopResult as NodeEnding, Task,
};
use crate::message::reply::Reply;
use crate::{MembershipError, NodeFailure, ProposeError, ReadError};

/// How long a shutdown waits for earlier proposals to be applied.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for another node to take over the leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`WaitForEnd`](crate::WaitForEnd) waits for a failed node to close its store. Applications usually exit
/// when the node has stopped, and RocksDB's threads must end before that. But a hanging disk must not prevent the exit.
const STORE_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The callers that are waiting for the node to stop.
#[derive(Default)]
pub(crate) struct StopWaiters {
    pub(super) waiting_for_node: Vec<Reply<NodeEnding>>,
    /// The callers that wait until all components of the node have stopped as well.
    pub(super) components: Vec<Reply<NodeEnding>>,
}

fn answer_all(callers: &mut Vec<Reply<NodeEnding>>, result: &NodeEnding) {
    for caller in callers.drain(..) {
        caller.send(result.clone());
    }
}

impl<P: Ports> Group<P> {
    /// Fails the node if one of its components has stopped unexpectedly, for example because of a panic.
    pub(super) fn check_components(&mut self) {
        self.advance_shutdown();

        if let Lifecycle::Failed {
            failed_at,
            is_reported: false,
            ..
        } = self.view.life
            && self.view.now.instant >= failed_at + STORE_CLOSE_TIMEOUT
        {
            self.report_failure();
        }

        if !self.view.life.has_ended()
            && let Some(part) = self.ports.stopped_component()
        {
            self.fail(NodeFailure::PartStopped(part));
        }
    }

    /// Advances a shutdown that is in progress: first waits for earlier proposals to be applied, and then transfers
    /// the leadership.
    fn advance_shutdown(&mut self) {
        let Lifecycle::Draining {
            deadline,
            is_handing_over,
            ..
        } = &self.view.life
        else {
            return;
        };

        let late = self.view.now.instant >= *deadline;
        if *is_handing_over {
            if late || self.has_transferred_leadership() {
                self.close_node(StopMode::Clean);
            }
        } else if late || self.has_applied_own_proposals() {
            if !self.transfer_before_shutdown() {
                self.close_node(StopMode::Clean);
                return;
            }

            if let Lifecycle::Draining {
                deadline,
                is_handing_over,
                ..
            } = &mut self.view.life
            {
                *deadline = self.view.now.instant + HANDOVER_TIMEOUT;
                *is_handing_over = true;
            }
        }
    }

    /// Whether all proposals are answered, and can reach this node's subscribers. The leader's answer can arrive before
    /// a follower has applied the command.
    fn has_applied_own_proposals(&self) -> bool {
        self.queue.waiting_count() == 0
            && self.ports.applied().index >= self.memory.direct_reads.acknowledged()
    }

    /// Fails the node: answers all callers and stops all components. The actor keeps running, so that it can report the
    /// reason.
    pub(crate) fn fail(&mut self, why: NodeFailure) {
        if self.view.life.has_ended() {
            return;
        }

        match why {
            NodeFailure::Removed { .. } => tracing::info!("stopping: {why}"),
            _ => tracing::error!("the node has failed: {why}"),
        }
        self.queue.fail(why.clone());
        self.view.life = Lifecycle::Failed {
            why: why.clone(),
            failed_at: self.view.now.instant,
            is_closed: false,
            is_reported: false,
        };

        self.fail_pending_proposals(&ProposeError::Failed(why.clone()));
        self.pending_reads.fail_all(&ReadError::Failed(why.clone()));
        self.memory.direct_reads.end();
        self.fail_all_requests(&MembershipError::Failed(why.clone()));
        self.leave_state
            .answer_callers(&Err(MembershipError::Failed(why)));

        self.close_components(StopMode::Abrupt);
        self.publish_status();
    }

    pub(super) fn fail_on_error(&mut self, result: Result<(), NodeFailure>) {
        if let Err(why) = result {
            self.fail(why);
        }
    }

    /// Reports the failure to the callers that are waiting for the node to stop. Later callers are answered
    /// immediately.
    fn report_failure(&mut self) {
        if let Lifecycle::Failed {
            why, is_reported, ..
        } = &mut self.view.life
        {
            *is_reported = true;
            answer_all(&mut self.stop_waiters.waiting_for_node, &Err(why.clone()));
        }
    }

    /// Begins a shutdown. Proposals and reads that arrived before it are sent first.
    pub(super) fn begin_shutdown(&mut self) {
        self.flush_all_proposals();
        self.router.stop_waiting_for_ids();
        self.flush_all_proposals();
        self.confirm_reads();

        self.queue.close();
        self.leave_state
            .answer_callers(&Err(MembershipError::NodeEnded));
        if let Lifecycle::Failed {
            why,
            is_closed: true,
            ..
        } = &self.view.life
        {
            answer_all(&mut self.stop_waiters.components, &Err(why.clone()));
        }

        let now = self.view.now.instant;
        let draining = |raft, deadline| Lifecycle::Draining {
            raft,
            deadline,
            is_handing_over: false,
        };
        self.view.life = match std::mem::replace(&mut self.view.life, Lifecycle::Closing) {
            Lifecycle::Running(raft) => draining(Some(raft), now + DRAIN_TIMEOUT),
            Lifecycle::Forming { .. } => draining(None, now),
            other => other,
        };

        self.router.refuse_waiting(now);
        self.check_components();
    }

    pub(crate) fn close_node(&mut self, mode: StopMode) {
        tracing::info!("shutting down");
        self.memory.stop_failures.begin_ending();
        self.view.life = Lifecycle::Closing;

        self.fail_pending_proposals(&ProposeError::ShuttingDown);
        self.pending_reads.fail_all(&ReadError::NodeEnded);
        self.fail_all_requests(&MembershipError::NodeEnded);
        self.close_components(mode);
    }

    /// Finishes stopping the node once all its components have stopped and its address and data folder are free.
    pub(super) fn on_components_closed(&mut self, result: NodeEnding) {
        if let Err(error) = &result {
            tracing::error!("could not close the node cleanly: {error}");
        }

        if let Lifecycle::Failed { why, is_closed, .. } = &mut self.view.life {
            *is_closed = true;
            answer_all(&mut self.stop_waiters.components, &Err(why.clone()));
            self.report_failure();
            return;
        }

        self.leave_state
            .answer_callers(&result.clone().map_err(MembershipError::Failed));
        answer_all(&mut self.stop_waiters.waiting_for_node, &result);
        answer_all(&mut self.stop_waiters.components, &result);
        self.ports.start(Task::StopActor);
    }

    fn fail_pending_proposals(&mut self, error: &ProposeError) {
        let now = self.view.now.instant;
        for proposal in self.queue.take_all() {
            proposal.answer(Err(error.clone()), now);
        }
        self.router.fail_all(error, now);
    }

    /// Stops all components of the node.
    fn close_components(&mut self, mode: StopMode) {
        self.outbox.clear();
        self.snapshots.on_shutdown();
        self.changes.discard_all();
        for peer in self.view.peers.values_mut() {
            peer.connected = false;
        }
        self.cancel_comparison();
        self.end_conversion();

        // Closing a connection drops its queued frames, one of which tells the peer that this node has diverged.
        let delay = match self.view.life {
            Lifecycle::Failed {
                why: NodeFailure::Diverged { .. },
                ..
            } => Duration::from_millis(200),
            _ => Duration::ZERO,
        };
        self.ports.start(Task::CloseComponents(delay, mode));
    }

    /// Begins a leadership transfer before the node stops. Returns `false` if this node is not the leader, or if no
    /// other node can take over.
    fn transfer_before_shutdown(&mut self) -> bool {
        let Some(raft) = self.view.as_leader() else {
            return false;
        };
        if !self.view.peers.values().any(|peer| peer.connected) {
            return false;
        }

        // If no voter is healthy, the protocol chooses the successor. That is still faster than an election after the
        // shutdown.
        let to = self.view.best_successor(raft, |_| true);
        let rejection = self.step(Input::TransferLeadership { to });
        rejection.is_none()
    }

    /// Whether another node has become the leader.
    fn has_transferred_leadership(&self) -> bool {
        self.view.raft().is_none() || self.view.leader().is_some_and(|id| id != self.view.id)
    }

    /// Handles the result of writing the cluster id or the members to disk.
    pub(super) fn on_metadata_written(
        &mut self,
        then: AfterMetadataWrite,
        result: Result<(), StorageError>,
    ) {
        match (result, then) {
            (Ok(()), AfterMetadataWrite::StartRaft) => {
                let started = self.start_protocol();
                self.fail_on_error(started);
            }
            (Ok(()), AfterMetadataWrite::StopAsRemoved) => self.stop_after_removal(),
            (Ok(()), AfterMetadataWrite::DoNothing) | (Err(StorageError::Closed), _) => {}
            (Err(error), _) => self.fail(error.into()),
        }
    }

    /// Stops the node, now that its removal is recorded on disk.
    fn stop_after_removal(&mut self) {
        self.view.config.steps.reach(Step::LeaveRecorded);
        if self.view.raft().is_none() {
            return; // The node has failed in the meantime.
        }

        if self.leave_state.is_requested() {
            self.close_node(StopMode::Clean);
        } else {
            self.fail(NodeFailure::Removed {
                cluster: self.view.cluster,
            });
        }
    }
}
