//! Requests for the leader. A node resends its own requests until they are answered or time out. While it is the
//! leader, it also executes the requests of its peers.
//!
//! To add a request, define its message in `message/change.rs` and export it in `lib.rs`, add variants to [`Op`]
//! and [`Response`] and an arm to `execute_request` in this file, and give it a number in `wire.rs`.
//!
//! Invariants:
//! - At most [`MAX_PENDING_REQUESTS`] of this node's requests wait, and each has a deadline.
//! - Requests can be repeated, because they describe the desired state. The exception is a transfer without a specific
//!   target: it is complete as soon as there is another leader, so it is not resent to that leader.
//! - A node that is not the leader never forwards a peer's request. It answers that it is not the leader.

pub(crate) mod wire;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::NodeId;
use raft_core::membership::{ChangeError, MemberChange};
use raft_net::Frame;

use super::changes::{Action, Origin, QUEUE_TIMEOUT, RequestFailure, RequestResult};
use crate::MembershipError;
use crate::config::MAX_TIMEOUT;
use crate::config::step::Step;
use crate::group::{Group, Lifecycle, Ports};
use crate::members::{Members, MembershipChanged};

/// The maximum number of this node's requests that wait for an answer.
const MAX_PENDING_REQUESTS: usize = 64;
/// The time without an answer after which the leader is asked again, because the request or the answer may be lost.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait before asking a node again that has answered that it is not the leader.
const NOT_LEADER_BACKOFF: Duration = Duration::from_millis(100);
/// The low bits of a request number count the requests of one process. The high bits are the node's start count.
const SEQUENCE_BITS: u32 = 40;

/// A request that only the leader can carry out or answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    /// Changes members, as [`ChangeMembership`](crate::members::ChangeMembership) describes.
    Change {
        steps: Vec<MemberChange>,
        forced: bool,
    },
    Transfer {
        target: Option<NodeId>,
    },
    GetMembers,
}

/// The result of a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Changed(MembershipChanged),
    Transferred(NodeId),
    Members(Members),
}

/// The answer to a [`Op`] from the node that was assumed to be the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LeaderAnswer {
    Success(Response),
    /// The node is not the leader, and has not executed the request.
    NotLeader,
    Error(MembershipError),
}

/// The receiver of a request's result.
pub(crate) enum Requester {
    /// A function that answers the caller. If the function is dropped, the caller gets an error that the node has
    /// stopped.
    Caller(Box<dyn FnOnce(Result<Response, MembershipError>) + Send>),
    /// This node itself, which is leaving the cluster.
    Leaving,
}

/// This node's pending requests to the leader. See the [module documentation](self).
pub(crate) struct PendingRequests {
    pending: BTreeMap<u64, PendingRequest>,
    pub(super) last_request: u64,
}

struct PendingRequest {
    op: Op,
    created_at: Instant,
    deadline: Instant,
    /// The node to which the request was last sent.
    sent_to: Option<NodeId>,
    /// Whether the node `sent_to` may have executed the request, or may still do so.
    may_be_executed: bool,
    /// Whether an earlier attempt to send this request may have been executed, or may still be executed.
    earlier_attempt_may_be_executed: bool,
    /// The request is not sent to the same node again before this time.
    resend_at: Instant,
    requester: Requester,
}

impl PendingRequests {
    /// `starts` is how many times the node has been started. This count becomes part of each request number, so that
    /// answers to requests from before a restart are ignored.
    pub(crate) fn new(starts: u64) -> Self {
        Self {
            pending: BTreeMap::new(),
            last_request: starts << SEQUENCE_BITS,
        }
    }

    fn check_limits(&self, op: &Op) -> Result<(), MembershipError> {
        match op {
            Op::Change { steps, .. } if steps.len() > wire::MAX_STEPS => {
                Err(ChangeError::TooManyMembers(steps.len()).into())
            }
            _ if self.pending.len() >= MAX_PENDING_REQUESTS => Err(MembershipError::Busy),
            _ => Ok(()),
        }
    }

    pub(super) fn mark_sent(&mut self, request: u64, leader: NodeId, now: Instant) {
        if let Some(request) = self.pending.get_mut(&request) {
            request.earlier_attempt_may_be_executed |= request.may_be_executed;
            request.sent_to = Some(leader);
            request.may_be_executed = true;
            request.resend_at = now + RESEND_INTERVAL;
        }
    }

    /// Schedules the requests that were sent to `peer` for resending, because the connection broke and answers may be
    /// lost.
    pub(crate) fn on_connection_lost(&mut self, peer: NodeId, now: Instant) {
        for request in self.pending.values_mut() {
            if request.sent_to == Some(peer) {
                request.resend_at = now;
            }
        }
    }
}

impl<P: Ports> Group<P> {
    /// Sends a request to the leader, whichever node that is, until there is an answer or `timeout` has passed.
    pub(crate) fn ask_leader(&mut self, op: Op, timeout: Duration, requester: Requester) {
        if let Err(error) = self
            .check_not_stopping()
            .and_then(|()| self.leader_requests.check_limits(&op))
        {
            self.finish_request(requester, Err(error));
            return;
        }

        let requests = &mut self.leader_requests;
        let now = self.view.now.instant;
        let request = PendingRequest {
            op,
            created_at: now,
            deadline: now + timeout.min(MAX_TIMEOUT),
            sent_to: None,
            may_be_executed: false,
            earlier_attempt_may_be_executed: false,
            resend_at: now,
            requester,
        };
        requests.last_request += 1;
        requests.pending.insert(requests.last_request, request);
    }

    /// Returns the error for new requests if this node is stopping or has failed.
    pub(super) fn check_not_stopping(&self) -> Result<(), MembershipError> {
        match &self.view.life {
            Lifecycle::Forming { .. } | Lifecycle::Running(_) => Ok(()),
            Lifecycle::Draining { .. } | Lifecycle::Closing => Err(MembershipError::NodeEnded),
            Lifecycle::Failed { why, .. } => Err(MembershipError::Failed(why.clone())),
        }
    }

    /// Sends or resends pending requests to the leader, and then finishes those that have timed out or that the
    /// election of a new leader has fulfilled.
    pub(super) fn continue_requests(&mut self) {
        if self.leader_requests.pending.is_empty() {
            return;
        }

        let now = self.view.now.instant;
        let leader = self.view.life.running().and_then(|raft| raft.leader());
        let mut due = Vec::new();
        let mut ended = Vec::new();
        for (number, request) in &self.leader_requests.pending {
            match leader {
                _ if now >= request.deadline => {
                    ended.push((*number, Err(request.timeout_error(now))))
                }
                Some(leader) if request.is_fulfilled_by(leader) => {
                    ended.push((*number, Ok(Response::Transferred(leader))));
                }
                Some(leader) if request.sent_to != Some(leader) || now >= request.resend_at => {
                    due.push((*number, leader, request.op.clone()));
                }
                _ => {}
            }
        }

        for (request, leader, op) in due {
            let data = op.encode();
            if leader == self.view.id {
                self.leader_requests.mark_sent(request, leader, now);
                self.execute_request(op, Origin::Local(request));
            } else if self.send_frame(leader, Frame::Manage { request, data }) {
                self.leader_requests.mark_sent(request, leader, now);
            }
        }

        for (number, result) in ended {
            self.finish_pending_request(number, result);
        }
    }

    /// Handles a peer's answer to a request of this node.
    pub(crate) fn handle_answer_frame(&mut self, from: NodeId, request: u64, data: &Bytes) {
        let unreadable = LeaderAnswer::Error(MembershipError::Malformed);
        let answer = LeaderAnswer::decode(data).unwrap_or(unreadable);
        self.handle_leader_answer(from, request, answer);
    }

    /// Handles the answer to a request. The answer is ignored if the request has since been sent to another node.
    pub(super) fn handle_leader_answer(&mut self, from: NodeId, number: u64, answer: LeaderAnswer) {
        let Some(request) = self.leader_requests.pending.get_mut(&number) else {
            return;
        };
        if request.sent_to != Some(from) {
            return;
        }

        match answer {
            LeaderAnswer::NotLeader => {
                request.may_be_executed = false;
                request.resend_at = self.view.now.instant + NOT_LEADER_BACKOFF;
            }
            LeaderAnswer::Success(done) => self.finish_pending_request(number, Ok(done)),
            // These errors do not rule out that an earlier attempt has succeeded. That attempt may even be the reason
            // why the node id is used.
            LeaderAnswer::Error(MembershipError::Busy | MembershipError::IdUsed(_))
                if request.earlier_attempt_may_be_executed =>
            {
                let error = request.timeout_error(self.view.now.instant);
                self.finish_pending_request(number, Err(error));
            }
            LeaderAnswer::Error(error) => self.finish_pending_request(number, Err(error)),
        }
    }

    /// Fails all requests of this node with `error`, because the node is stopping.
    pub(crate) fn fail_all_requests(&mut self, error: &MembershipError) {
        for request in std::mem::take(&mut self.leader_requests.pending).into_values() {
            self.finish_request(request.requester, Err(error.clone()));
        }
    }

    fn finish_pending_request(&mut self, number: u64, result: Result<Response, MembershipError>) {
        if let Some(request) = self.leader_requests.pending.remove(&number) {
            self.finish_request(request.requester, result);
        }
    }

    fn finish_request(&mut self, requester: Requester, result: Result<Response, MembershipError>) {
        match requester {
            Requester::Caller(answer) => answer(result),
            Requester::Leaving => self.handle_removal_result(result),
        }
    }

    /// Handles a request that a peer has sent to this node as its leader.
    pub(crate) fn handle_request_frame(&mut self, node: NodeId, request: u64, data: &Bytes) {
        let origin = Origin::Peer { node, request };
        match Op::decode(data) {
            Ok(op) => self.execute_request(op, origin),
            Err(_) => self.report_result(origin, Err(MembershipError::Malformed.into())),
        }
    }

    /// Executes a request if this node is the leader. A request that is repeated while it is queued is executed once.
    fn execute_request(&mut self, op: Op, origin: Origin) {
        let goal = match op {
            Op::Change { steps, forced } => Action::Change { steps, forced },
            Op::Transfer { target } => Action::Transfer { target },
            Op::GetMembers => {
                let members = self.view.members_as_leader().map(Response::Members);
                self.report_result(origin, members.ok_or(RequestFailure::NotLeader));
                return;
            }
        };

        self.changes
            .enqueue(origin, goal, QUEUE_TIMEOUT, &self.view);
    }

    /// Reports the result of a request to its origin.
    pub(super) fn report_result(&mut self, origin: Origin, result: RequestResult) {
        let answer = match (origin, result) {
            (Origin::JoiningNode(folder), result) => {
                self.admissions
                    .handle_admission_result(folder, result, &self.view);
                return;
            }
            (Origin::Maintenance(what), Err(RequestFailure::Error(error))) => {
                tracing::warn!("could not {what}, trying again: {error}");
                return;
            }
            // The change may still be committed, so there is no answer: the request is repeated to the next leader.
            (_, Err(RequestFailure::LeadershipLost)) => return,
            // Only the request of a joining node fails in this way.
            (_, Err(RequestFailure::JoinRefused(_))) => return,
            (_, Err(RequestFailure::NotLeader)) => LeaderAnswer::NotLeader,
            (_, Err(RequestFailure::Error(error))) => LeaderAnswer::Error(error),
            (_, Ok(done)) => LeaderAnswer::Success(done),
        };

        match origin {
            Origin::Local(request) => self.handle_leader_answer(self.view.id, request, answer),
            Origin::Peer { node, request } => {
                if answer == LeaderAnswer::NotLeader {
                    self.view.config.steps.reach(Step::Redirecting);
                }
                if let Some(data) = answer.encode() {
                    // If the answer is lost, the peer asks again.
                    self.send_frame(node, Frame::Managed { request, data });
                }
            }
            Origin::JoiningNode(_) | Origin::Maintenance(_) => {}
        }
    }
}

impl PendingRequest {
    /// Returns the error for a request that has timed out. The error depends on whether a leader may have executed it.
    fn timeout_error(&self, now: Instant) -> MembershipError {
        let waited = now.saturating_duration_since(self.created_at);
        if self.may_be_executed || self.earlier_attempt_may_be_executed {
            MembershipError::TimedOut { waited }
        } else {
            MembershipError::NoLeader { waited }
        }
    }

    /// Whether this request is a transfer without a specific target, and was sent to a node other than the current
    /// `leader`.
    fn is_fulfilled_by(&self, leader: NodeId) -> bool {
        let has_no_target = matches!(self.op, Op::Transfer { target: None });
        has_no_target && self.may_be_executed && self.sent_to.is_some_and(|to| to != leader)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::group::view::tests::follower_view;
    use crate::simulation::Node;

    #[actix::test]
    async fn the_refusal_of_a_repetition_does_not_deny_the_effect_of_the_first_attempt() {
        let leader = NodeId(3);
        let waited = Duration::ZERO;
        let busy = MembershipError::Busy;
        let used = MembershipError::IdUsed(NodeId(4));
        for (attempts, refusal, expected) in [
            (1, busy.clone(), busy.clone()),
            (1, used.clone(), used.clone()),
            (2, busy, MembershipError::TimedOut { waited }),
            (2, used, MembershipError::TimedOut { waited }),
            (2, MembershipError::LastVoter, MembershipError::LastVoter),
        ] {
            let mut node = Node::from_view(&mut follower_view(NodeId(1)));
            let group = node.group();
            let (caller, mut result) = oneshot::channel();
            let op = Op::Change {
                steps: vec![MemberChange::Remove(NodeId(4))],
                forced: false,
            };
            let requester = Requester::Caller(Box::new(|result| drop(caller.send(result))));
            group.ask_leader(op, QUEUE_TIMEOUT, requester);

            let number = group.leader_requests.last_request;
            let now = group.view.now.instant;
            for _ in 0..attempts {
                group.leader_requests.mark_sent(number, leader, now);
            }

            group.handle_leader_answer(leader, number, LeaderAnswer::Error(refusal));
            assert_eq!(result.try_recv(), Ok(Err(expected)));
        }
    }
}
