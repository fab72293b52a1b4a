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

use crate::config::step::Step;
use crate::group::Group;
use crate::group::ports::{AfterRecord, Ports, Task};
use crate::membership::requests::{Op, Requester, Response};
use crate::message::change::DEFAULT_TIMEOUT;
use crate::message::reply::Reply;
use crate::proposals::queue::MAX_TIMEOUT;
use crate::view::{GroupView, Lifecycle};
use crate::{Leave, MembershipError, NodeFailure};

/// How long the node waits for earlier proposals to be committed before it requests its removal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) type LeaveResult = Result<(), MembershipError>;

/// The state of this node's attempt to leave the cluster. See the [module documentation](self).
#[derive(Default)]
pub(crate) struct Leaving {
    stage: Stage,
    /// The callers that want the node to leave.
    callers: Vec<Reply<LeaveResult>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    NotLeaving,
    /// New proposals are refused. Earlier ones can be committed before `until`, and the request fails at `deadline`.
    Draining { until: Instant, deadline: Instant },
    /// The node waits for the leader's answer.
    RemovalRequested,
    /// The removal is committed, and is being recorded on disk.
    RecordingRemoval,
}

impl Leaving {
    /// Whether a caller wants the node to leave.
    pub(crate) fn is_requested(&self) -> bool {
        !self.callers.is_empty()
    }

    /// Answers all callers that want the node to leave.
    pub(crate) fn answer_callers(&mut self, result: &LeaveResult) {
        for answer in self.callers.drain(..) {
            answer.give(result.clone());
        }
    }
}

impl<P: Ports> Group<P> {
    /// Starts to leave the cluster, at a caller's request.
    pub(crate) fn leave(&mut self, message: &Leave, reply: Reply<LeaveResult>) {
        if self.view.life.running().is_none() {
            let while_forming = Err(MembershipError::NotAMember(self.view.id));
            return reply.give(self.check_not_stopping().and(while_forming));
        }
        self.leaving.callers.push(reply);
        if self.leaving.stage != Stage::NotLeaving {
            return; // All callers receive the same result.
        }
        tracing::info!("leaving the cluster");
        self.view.config.steps.at(Step::LeaveAsked);
        let now = self.view.now.instant;
        let timeout = message.timeout.unwrap_or(DEFAULT_TIMEOUT);
        self.leaving.stage = Stage::Draining {
            until: now + DRAIN_TIMEOUT.min(timeout),
            deadline: now + timeout.min(MAX_TIMEOUT),
        };
        self.flush_everything();
        self.queue.shut();
    }

    /// Requests the removal when earlier proposals are done, and detects a removal in the committed configuration.
    pub(super) fn continue_leaving(&mut self) {
        let Lifecycle::Running(raft) = &self.view.life else {
            return;
        };
        let (committed, now) = (raft.committed_configuration(), self.view.now.instant);
        match self.leaving.stage {
            Stage::RecordingRemoval => {}
            _ if committed.has_departed(self.view.id) => self.depart(committed.clone()),
            Stage::Draining { until, deadline }
                if now >= until || self.queue.waiting_count() == 0 =>
            {
                self.leaving.stage = Stage::RemovalRequested;
                let (steps, forced) = (vec![MemberChange::Remove(self.view.id)], false);
                let timeout = deadline.saturating_duration_since(now);
                self.ask_leader(Op::Change { steps, forced }, timeout, Requester::Leaving);
            }
            Stage::NotLeaving | Stage::Draining { .. } | Stage::RemovalRequested => {}
        }
    }

    /// Handles the result of this node's request to be removed.
    pub(super) fn handle_removal_result(&mut self, result: Result<Response, MembershipError>) {
        if self.leaving.stage != Stage::RemovalRequested
            || !matches!(self.view.life, Lifecycle::Running(_))
        {
            return; // The log or the peers have reported the removal first, or the node is stopping for another reason.
        }
        let error = match result {
            Ok(Response::Changed(changed)) if changed.configuration.has_departed(self.view.id) => {
                return self.depart(changed.configuration);
            }
            Ok(_) => MembershipError::Malformed,
            Err(error) => error,
        };
        tracing::warn!("could not leave the cluster: {error}");
        self.leaving.stage = Stage::NotLeaving;
        self.queue.reopen();
        self.leaving.answer_callers(&Err(error));
    }

    /// Handles a peer's refusal of this node. Returns whether the node stops, because it was removed.
    ///
    /// The removal is certain if a majority of the other voters reports it, in any of three configurations: the latest
    /// one in the log, the committed one, or the one recorded on disk. All three are checked because some of the voters
    /// may also have been removed while this node was offline.
    pub(crate) fn depart_if_removed(&mut self, refusal: &Refusal) -> bool {
        let (view, node) = (&self.view, self.view.id);
        if *refusal != (Refusal::Removed { node }) {
            return false;
        }
        if self.leaving.stage == Stage::RecordingRemoval {
            return true; // Further refusals must not turn the departure into a failure.
        }
        let Lifecycle::Running(raft) = &view.life else {
            return false; // A new data folder with an id that was used before: this node has never been a member.
        };
        let committed = raft.committed_configuration();
        let memberships = [raft.configuration(), committed, &view.known_members.known];
        let Some(last) = memberships.into_iter().find(|of| is_removed_by(of, view)) else {
            return false;
        };
        let voters = last.voters.union(&last.voters_outgoing);
        let mut others =
            last.reduced_to(voters.copied().filter(|id| *id != node).collect::<Vec<_>>());
        others.last_id = others.last_id.max(node);
        self.depart(others);
        true
    }

    /// Writes `without`, a configuration that no longer contains this node, to disk. The node stops once the write is
    /// durable.
    fn depart(&mut self, without: Configuration) {
        self.leaving.stage = Stage::RecordingRemoval;
        tracing::info!("this node is no longer a member: {without}");
        self.view.config.steps.at(Step::LeaveCommitted);
        let record = MetadataUpdate {
            known: Some(without),
            ..MetadataUpdate::default()
        };
        let then = AfterRecord::Depart;
        self.ports.start(Task::Record { record, then });
    }

    /// Stops the node, now that its removal is recorded on disk.
    pub(crate) fn stop_after_removal(&mut self) {
        self.view.config.steps.at(Step::LeaveRecorded);
        if self.view.raft().is_none() {
            return; // The node has failed in the meantime.
        }
        if self.leaving.is_requested() {
            self.close();
        } else {
            let cluster = self.view.cluster;
            self.fail(NodeFailure::Removed { cluster });
        }
    }
}

/// Whether a majority of the other voters in `configuration` reports that this node was removed.
fn is_removed_by<L>(configuration: &Configuration, view: &GroupView<L>) -> bool {
    let others = || configuration.voters.iter().filter(|id| **id != view.id);
    let reports = |id: &&NodeId| view.peers.get(id).is_some_and(|peer| peer.reports_removal);
    let (all, reporting) = (others().count(), others().filter(reports).count());
    reporting > 0 && reporting >= majority(all + 1).min(all)
}
