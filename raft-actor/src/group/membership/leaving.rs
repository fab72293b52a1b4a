//! How a node leaves its cluster: at its own request, or because it was removed.
//!
//! ```text
//! NotLeaving ──Leave──▶ Draining ──1 s, or no proposals──▶ RemovalRequested ──committed──▶ RecordingRemoval ──▶ stops
//!   ▲                                                         │                              ▲
//!   └────────────────── refused, or no leader ────────────────┘     removed by others ───────┘
//! ```
//!
//! Invariants:
//! - A node stops only when its removal is committed. It learns that from its own log, from the leader, or from a
//!   majority of its peers, which refuse it. Before it stops, it records the removal in its data folder, which cannot
//!   be used again.
//! - If the leader refuses the removal, the node continues as before.
//! - The process may crash at any step. After a restart, the node either is still a member and can leave again, or
//!   learns that it was removed.

use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_core::membership::{Configuration, MemberChange};
use raft_core::quorum::majority;
use raft_net::Refusal;
use raft_storage::MetadataUpdate;

use super::requests::{Op, Requester, Response};
use crate::MembershipError;
use crate::config::MAX_TIMEOUT;
use crate::config::step::Step;
use crate::group::{AfterMetadataWrite, Group, GroupView, Lifecycle, Ports};
use crate::members::Leave;
use crate::message::change::DEFAULT_TIMEOUT;
use crate::message::reply::Reply;

/// How long the node waits for earlier proposals to be committed before it requests its removal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) type LeaveResult = Result<(), MembershipError>;

/// The state of this node's attempt to leave the cluster. See the [module documentation](self).
#[derive(Default)]
pub(crate) struct LeaveState {
    stage: LeaveStage,
    /// The callers that have asked the node to leave the cluster and wait for the result.
    callers: Vec<Reply<LeaveResult>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LeaveStage {
    #[default]
    NotLeaving,
    /// New proposals are refused. Earlier proposals have until `until` to commit, and the request to leave fails
    /// at `deadline`.
    Draining { until: Instant, deadline: Instant },
    /// The node has asked the leader to remove it, and waits for the answer.
    RemovalRequested,
    /// The removal is committed, and is being recorded on disk.
    RecordingRemoval,
}

impl LeaveState {
    /// Whether a caller has asked this node to leave the cluster.
    pub(crate) fn is_requested(&self) -> bool {
        !self.callers.is_empty()
    }

    /// Answers all callers that want the node to leave.
    pub(crate) fn answer_callers(&mut self, result: &LeaveResult) {
        for answer in self.callers.drain(..) {
            answer.send(result.clone());
        }
    }
}

impl<P: Ports> Group<P> {
    /// Starts to leave the cluster, at a caller's request.
    pub(crate) fn leave(&mut self, message: &Leave, reply: Reply<LeaveResult>) {
        if self.view.life.running().is_none() {
            let error = match self.check_not_stopping() {
                Ok(()) => MembershipError::NotAMember(self.view.id),
                Err(error) => error,
            };
            reply.send(Err(error));
            return;
        }

        self.leave_state.callers.push(reply);
        if self.leave_state.stage != LeaveStage::NotLeaving {
            return; // All callers receive the same result.
        }

        tracing::info!("leaving the cluster");
        self.view.config.steps.reach(Step::LeaveAsked);
        let now = self.view.now.instant;
        let timeout = message.timeout.unwrap_or(DEFAULT_TIMEOUT);
        self.leave_state.stage = LeaveStage::Draining {
            until: now + DRAIN_TIMEOUT.min(timeout),
            deadline: now + timeout.min(MAX_TIMEOUT),
        };

        self.flush_all_proposals();
        self.queue.close();
    }

    /// Requests the removal when earlier proposals are done, and detects a removal in the committed configuration.
    pub(super) fn continue_leaving(&mut self) {
        let Lifecycle::Running(raft) = &self.view.life else {
            return;
        };
        let committed = raft.committed_configuration();
        let now = self.view.now.instant;

        match self.leave_state.stage {
            LeaveStage::RecordingRemoval => {}
            _ if committed.has_departed(self.view.id) => self.record_removal(committed.clone()),
            LeaveStage::Draining { until, deadline }
                if now >= until || self.queue.waiting_count() == 0 =>
            {
                self.leave_state.stage = LeaveStage::RemovalRequested;
                let op = Op::Change {
                    steps: vec![MemberChange::Remove(self.view.id)],
                    forced: false,
                };
                let timeout = deadline.saturating_duration_since(now);
                self.ask_leader(op, timeout, Requester::Leaving);
            }
            LeaveStage::NotLeaving | LeaveStage::Draining { .. } | LeaveStage::RemovalRequested => {
            }
        }
    }

    /// Handles the result of this node's request to be removed.
    pub(super) fn handle_removal_result(&mut self, result: Result<Response, MembershipError>) {
        if self.leave_state.stage != LeaveStage::RemovalRequested
            || !matches!(self.view.life, Lifecycle::Running(_))
        {
            return; // The log or the peers have reported the removal first, or the node is stopping for another reason.
        }

        let error = match result {
            Ok(Response::Changed(changed)) if changed.configuration.has_departed(self.view.id) => {
                self.record_removal(changed.configuration);
                return;
            }
            Ok(_) => MembershipError::Malformed,
            Err(error) => error,
        };

        tracing::warn!("could not leave the cluster: {error}");
        self.leave_state.stage = LeaveStage::NotLeaving;
        self.queue.reopen();
        self.leave_state.answer_callers(&Err(error));
    }

    /// Handles a peer's refusal of this node. Returns whether the node stops, because it was removed.
    ///
    /// The removal is certain if a majority of the other voters reports it, in any of three configurations: the latest
    /// one in the log, the committed one, or the one recorded on disk. All three are checked because some of the voters
    /// may also have been removed while this node was offline.
    pub(super) fn stop_if_removed(&mut self, refusal: &Refusal) -> bool {
        let view = &self.view;
        let node = view.id;
        if *refusal != (Refusal::Removed { node }) {
            return false;
        }
        if self.leave_state.stage == LeaveStage::RecordingRemoval {
            return true; // Further refusals must not turn the departure into a failure.
        }
        let Lifecycle::Running(raft) = &view.life else {
            return false; // A new data folder with an id that was used before: this node has never been a member.
        };

        let memberships = [
            raft.configuration(),
            raft.committed_configuration(),
            &view.known_members.recorded,
        ];
        let Some(last) = memberships.into_iter().find(|of| is_removed_by(of, view)) else {
            return false;
        };

        let voters: Vec<_> = last
            .voters
            .union(&last.voters_outgoing)
            .copied()
            .filter(|id| *id != node)
            .collect();
        let mut others = last.reduced_to(voters);
        others.last_id = others.last_id.max(node);
        self.record_removal(others);
        true
    }

    /// Writes `without`, a configuration that no longer contains this node, to disk. The node stops once the write is
    /// durable.
    fn record_removal(&mut self, without: Configuration) {
        self.leave_state.stage = LeaveStage::RecordingRemoval;
        tracing::info!("this node is no longer a member: {without}");
        self.view.config.steps.reach(Step::LeaveCommitted);

        let update = MetadataUpdate {
            known: Some(without),
            ..MetadataUpdate::default()
        };
        self.ports.record(update, AfterMetadataWrite::StopAsRemoved);
    }
}

/// Whether a majority of the other voters in `configuration` reports that this node was removed.
fn is_removed_by<L>(configuration: &Configuration, view: &GroupView<L>) -> bool {
    let others = || configuration.voters.iter().filter(|id| **id != view.id);
    let reports = |id: &&NodeId| view.peers.get(id).is_some_and(|peer| peer.reports_removal);
    let all = others().count();
    let reporting = others().filter(reports).count();
    reporting > 0 && reporting >= majority(all + 1).min(all)
}
