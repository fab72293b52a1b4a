//! How a leader changes the membership and transfers the leadership: one request at a time, in the order in which they
//! arrived.
//!
//! Invariants:
//! - At most [`MAX_QUEUED_REQUESTS`] requests are queued, each with a deadline. Once a request has begun, it ends only
//!   when the change completes or this node stops leading.
//! - No change begins that would leave less than a majority of healthy voters, unless it is forced.
//! - A leader transfers the leadership before it removes itself as a voter. So the cluster is without a leader for only
//!   one or two round trips, instead of an election timeout.
//! - If the only voter leaves, a learner that has joined and caught up becomes a voter first.
//! - All changes are made here, except for those that the protocol makes itself: it leaves joint configurations, and
//!   promotes learners.

pub(crate) mod begin;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use raft_core::membership::{Configuration, MemberChange};
use raft_core::{Incarnation, LogIndex, NodeId, Raft, Role, Term};
use raft_net::{PeerCertificate, Refusal};

use super::requests::Response;
use crate::MembershipError;
use crate::config::step::Step;
use crate::group::view::messages::inquiry::JoinRequest;
use crate::group::{Group, GroupView, Ports};
use crate::members::MembershipChanged;
use crate::metrics::ChangeOutcome;

/// The maximum number of membership changes and leadership transfers that wait in the leader's queue.
const MAX_QUEUED_REQUESTS: usize = 64;

/// How long a request stays queued unless it is repeated. Nodes repeat their requests every two seconds.
pub(super) const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The source of a membership change or leadership transfer. The result is sent to this source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A request from this node, identified by its request number.
    Local(u64),
    /// A request from a peer, identified by the peer's request number.
    Peer { node: NodeId, request: u64 },
    /// A joining node, identified by the id of its data folder.
    JoiningNode(Incarnation),
    /// The leader has requested the change itself. The text describes the change, and is logged after "could not" if
    /// the change fails.
    Maintenance(&'static str),
}

/// What the leader is asked to do. The steps of a change are checked or computed when the change begins. At that point,
/// this node is the leader, and its configuration is committed and not joint.
pub(crate) enum Action {
    /// Apply these membership changes, provided that they refer to members. If `forced` is set, apply them even if
    /// too few healthy voters remain.
    Change {
        steps: Vec<MemberChange>,
        forced: bool,
    },
    /// Apply membership changes that the leader has chosen itself, and that therefore need no validation.
    Maintenance(Vec<MemberChange>),
    /// Add a joining node. The certificate is the one that the node presented, if any.
    Admit(JoinRequest, Option<PeerCertificate>),
    /// Transfer the leadership to `target`, or to the most suitable voter if `target` is `None`.
    Transfer { target: Option<NodeId> },
}

/// Why a request has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestFailure {
    /// This node is not the leader, and has not executed the request.
    NotLeader,
    /// This node has lost the leadership. The change may still be committed.
    LeadershipLost,
    /// The request has failed and is not retried.
    Error(MembershipError),
    /// The leader refuses to admit a joining node.
    JoinRefused(Box<Refusal>),
}

pub(crate) type RequestResult = Result<Response, RequestFailure>;

impl From<MembershipError> for RequestFailure {
    fn from(error: MembershipError) -> Self {
        Self::Error(error)
    }
}

/// The leader's queue of membership changes and leadership transfers. See the [module documentation](self).
#[derive(Default)]
pub(crate) struct Changes {
    /// The membership changes and leadership transfers that have not begun yet.
    queue: VecDeque<QueuedRequest>,
    in_progress: Option<InProgress>,
    /// The target of a leadership transfer that has ended during the current event, and whether this node is still the
    /// leader.
    ended_transfer: Option<(NodeId, bool)>,
    /// Finished requests, whose results are reported once the current event has been handled.
    pub(super) ended: VecDeque<(Origin, RequestKind, RequestResult)>,
}

/// Distinguishes membership changes from transfers, because the metrics count only the former.
pub(super) enum RequestKind {
    Change,
    Transfer,
}

/// A membership change or a leadership transfer that waits in the leader's queue.
struct QueuedRequest {
    origin: Origin,
    queued_at: Instant,
    deadline: Instant,
    action: Action,
    /// Whether this leader removes itself as a voter without transferring the leadership first, because no other node
    /// can take over or the transfer has failed.
    skip_handover: bool,
}

#[derive(Clone, Copy)]
enum InProgress {
    /// A membership change whose first entry is in this leader's log at `first_index`.
    Change {
        origin: Origin,
        first_index: LogIndex,
        term: Term,
    },
    /// A leadership transfer that a node has requested.
    Transfer { origin: Origin },
    /// A leadership transfer that precedes the first queued change, which removes this leader's vote.
    TransferBeforeChange,
}

impl<P: Ports> Group<P> {
    /// Reports the results of finished membership changes and leadership transfers, and begins queued ones until one
    /// has to wait.
    pub(super) fn continue_changes(&mut self) {
        if !self.changes.end_finished_requests(&self.view) {
            return;
        }

        loop {
            while let Some((origin, kind, result)) = self.changes.ended.pop_front() {
                if matches!(kind, RequestKind::Change)
                    && let Some(outcome) = metrics_outcome(&result)
                {
                    self.metrics.count_membership_change(outcome);
                }
                self.report_result(origin, result);
            }

            if !self.begin_first_request() {
                return;
            }
        }
    }

    /// Handles the end of a leadership transfer to `to`, whether or not it has succeeded.
    pub(crate) fn on_transfer_ended(&mut self, to: NodeId) {
        let still_leads = self.view.as_leader().is_some();
        if still_leads {
            tracing::info!(%to, "node {to} did not take over the leadership");
        } else {
            tracing::info!(%to, "transferred the leadership to node {to}");
        }
        self.changes.ended_transfer = Some((to, still_leads));
    }
}

impl Changes {
    /// Queues a request if this node is the leader. The request fails unless it begins within `timeout`.
    pub(crate) fn enqueue<L>(
        &mut self,
        origin: Origin,
        action: Action,
        timeout: Duration,
        view: &GroupView<L>,
    ) {
        let deadline = view.now.instant + timeout;
        let pending = QueuedRequest {
            origin,
            queued_at: view.now.instant,
            deadline,
            action,
            skip_handover: false,
        };

        if !view.leads() {
            self.end_request(pending, Err(RequestFailure::NotLeader));
        } else if self.is_duplicate(origin, deadline) {
            // The request is a duplicate. Its origin will receive the result of the earlier copy.
        } else if self.queue.len() >= MAX_QUEUED_REQUESTS {
            self.end_request(pending, Err(MembershipError::Busy.into()));
        } else {
            self.queue.push_back(pending);
        }
    }

    /// Whether the same request is already queued or in progress. A queued request's deadline is extended to
    /// `deadline`.
    fn is_duplicate(&mut self, origin: Origin, deadline: Instant) -> bool {
        if !matches!(origin, Origin::Local(_) | Origin::Peer { .. }) {
            return false; // Only nodes repeat their requests.
        }

        if let Some(pending) = self.queue.iter_mut().find(|queued| queued.origin == origin) {
            pending.deadline = pending.deadline.max(deadline);
            return true;
        }

        match self.in_progress {
            Some(
                InProgress::Change { origin: other, .. } | InProgress::Transfer { origin: other },
            ) => other == origin,
            Some(InProgress::TransferBeforeChange) | None => false,
        }
    }

    /// Discards all requests, because the node is stopping.
    pub(crate) fn discard_all(&mut self) {
        *self = Self::default();
    }

    /// Ends the requests that have succeeded, failed or timed out. Returns `false` if there are no requests at all.
    pub(super) fn end_finished_requests<L>(&mut self, view: &GroupView<L>) -> bool {
        let ended_transfer = self.ended_transfer.take();
        if self.queue.is_empty() && self.in_progress.is_none() {
            return !self.ended.is_empty();
        }

        if let Some(in_progress) = self.in_progress
            && let Some(raft) = view.raft()
            && self.try_finish(in_progress, ended_transfer, raft, view)
        {
            self.in_progress = None;
        }

        let now = view.now.instant;
        let leads = view.leads();
        if leads && self.in_progress.is_some() {
            return true;
        }

        for pending in std::mem::take(&mut self.queue) {
            if !leads {
                self.end_request(pending, Err(RequestFailure::NotLeader));
            } else if pending.deadline <= now {
                let waited = now.saturating_duration_since(pending.queued_at);
                let error = MembershipError::TimedOut { waited };
                self.end_request(pending, Err(RequestFailure::Error(error)));
            } else {
                self.queue.push_back(pending);
            }
        }
        true
    }

    /// Ends the change or transfer in progress if its result is known. Returns `true` in that case.
    fn try_finish<L>(
        &mut self,
        in_progress: InProgress,
        ended_transfer: Option<(NodeId, bool)>,
        raft: &Raft,
        view: &GroupView<L>,
    ) -> bool {
        let leads = raft.role() == Role::Leader;
        match in_progress {
            InProgress::Change {
                origin,
                first_index: first,
                term,
            } => {
                // Only the leader of a term appends entries in that term, and it never truncates its own log. So while
                // the term is unchanged, the committed entry at this index is the requested change.
                let is_same_term = raft.term() == term;
                let configuration = raft.committed_configuration();
                let is_committed =
                    is_same_term && raft.commit() >= first && !configuration.is_joint();

                let result = if is_committed {
                    tracing::debug!(at = first.0, "the membership is committed: {configuration}");
                    Ok(change_response(Some(first), configuration, raft))
                } else if is_same_term && leads {
                    return false;
                } else {
                    Err(RequestFailure::LeadershipLost)
                };
                self.ended.push_back((origin, RequestKind::Change, result));
            }
            InProgress::Transfer { origin } => {
                let failure = match ended_transfer {
                    // The request is resent to the next leader, which can check whether it is the requested target of
                    // the transfer.
                    Some((_, false)) => RequestFailure::LeadershipLost,
                    Some((to, true)) => MembershipError::NotTransferred { to }.into(),
                    None if leads => return false,
                    None => RequestFailure::NotLeader,
                };
                self.ended
                    .push_back((origin, RequestKind::Transfer, Err(failure)));
            }
            InProgress::TransferBeforeChange => match (ended_transfer, self.queue.front_mut()) {
                (Some((_, false)), _) => view.config.steps.reach(Step::LeaveTransferred),
                (Some((to, true)), Some(first)) => {
                    tracing::warn!(
                        "node {to} did not take over the leadership: stepping down without transferring it"
                    );
                    first.skip_handover = true;
                }
                (Some(_), None) => {}
                (None, _) => return !leads,
            },
        }
        true
    }

    fn end_first_request(&mut self, result: RequestResult) {
        if let Some(first) = self.queue.pop_front() {
            self.end_request(first, result);
        }
    }

    fn end_request(&mut self, pending: QueuedRequest, result: RequestResult) {
        let kind = match pending.action {
            Action::Transfer { .. } => RequestKind::Transfer,
            _ => RequestKind::Change,
        };
        self.ended.push_back((pending.origin, kind, result));
    }
}

/// Converts a result into the outcome for the metrics. Returns `None` if this node was not the leader.
fn metrics_outcome(result: &RequestResult) -> Option<ChangeOutcome> {
    Some(match result {
        Ok(Response::Changed(MembershipChanged { index: None, .. })) => ChangeOutcome::Unneeded,
        Ok(_) => ChangeOutcome::Committed,
        Err(RequestFailure::NotLeader) => return None,
        Err(RequestFailure::LeadershipLost) => ChangeOutcome::LeadershipLost,
        Err(RequestFailure::Error(MembershipError::TimedOut { .. })) => ChangeOutcome::TimedOut,
        Err(RequestFailure::Error(_) | RequestFailure::JoinRefused(_)) => ChangeOutcome::Refused,
    })
}

/// The response to a change that has resulted in `configuration`. Only the learners whose promotion was requested are
/// reported as catching up. The others remain learners until they are needed.
fn change_response(
    index: Option<LogIndex>,
    configuration: &Configuration,
    raft: &Raft,
) -> Response {
    let will_vote = |id: &NodeId| raft.is_promotion_pending(*id) || raft.configuration().votes(*id);
    Response::Changed(MembershipChanged {
        index,
        configuration: configuration.clone(),
        catching_up: configuration
            .joining
            .iter()
            .copied()
            .filter(will_vote)
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_request_is_queued_once_and_waits_longer() {
        let now = Instant::now();
        let node = NodeId(2);
        let origin = Origin::Peer { node, request: 7 };
        let pending = |origin| QueuedRequest {
            origin,
            queued_at: now,
            deadline: now + QUEUE_TIMEOUT,
            action: Action::Transfer { target: None },
            skip_handover: false,
        };

        let mut changes = Changes::default();
        let later = now + 2 * QUEUE_TIMEOUT;
        assert!(!changes.is_duplicate(origin, later));
        changes.queue.push_back(pending(origin));
        assert!(changes.is_duplicate(origin, later));
        assert_eq!(changes.queue[0].deadline, later);
        assert!(changes.is_duplicate(origin, now));
        assert_eq!(changes.queue[0].deadline, later);

        // A request is no duplicate if it has the same number but comes from another peer or from this node, or if it
        // comes from the same peer with another number.
        for (node, request) in [(NodeId(3), 7), (node, 8)] {
            assert!(!changes.is_duplicate(Origin::Peer { node, request }, later));
        }
        assert!(!changes.is_duplicate(Origin::Local(7), later));

        // The leader's own changes never count as duplicates.
        let upkeep = Origin::Maintenance("test");
        changes.queue.push_back(pending(upkeep));
        assert!(!changes.is_duplicate(upkeep, later));

        changes.queue.clear();
        changes.in_progress = Some(InProgress::Transfer { origin });
        assert!(changes.is_duplicate(origin, later) && !changes.is_duplicate(upkeep, later));
        changes.in_progress = Some(InProgress::TransferBeforeChange);
        assert!(!changes.is_duplicate(origin, later));
    }
}
