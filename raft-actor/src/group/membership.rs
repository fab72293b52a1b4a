//! Connects the parts that change the membership: [`Requests`], [`Changes`], [`Leaving`] and the admission of new
//! nodes.
//!
//! They cannot reach each other, the protocol or the network. At the end of each turn, each of them returns what it
//! wants done, until nothing is left.
//!
//! [`Requests`]: crate::membership::requests::Requests
//! [`Changes`]: crate::membership::changes::Changes
//! [`Leaving`]: crate::membership::leaving::Leaving

use std::time::Duration;

use bytes::Bytes;
use raft_core::membership::MemberChange;
use raft_core::{NodeId, Role};
use raft_net::{Frame, Refusal};
use raft_storage::MetadataUpdate;

use super::Group;
use crate::config::step::Step;
use crate::group::ports::{AfterRecord, Ports, Task};
use crate::membership::changes::{ChangeAction, Origin, PATIENCE, Plan, Undone, Wanted};
use crate::membership::leaving::{LeaveAction, Left};
use crate::membership::requests::{Done, EndedRequest, LeaderAnswer, Op, RequestAction, Requester};
use crate::message::reply::Reply;
use crate::view::Urgency;
use crate::{CodecError, Leave, MembershipError, NodeFailure};

impl<P: Ports> Group<P> {
    /// Carries out what the parts want done. Called at the end of every turn.
    pub(super) fn continue_membership(&mut self) {
        let queue = &self.queue;
        let next = self.leaving.next(&self.view, || queue.waiting_count() > 0);
        self.leave_next(next);
        for due in self.requests.due(&self.view) {
            match due {
                RequestAction::Ask {
                    request,
                    leader,
                    op,
                } => self.send_request(request, leader, op),
                RequestAction::Tell(ended) => self.tell_requester(*ended),
            }
        }
        self.continue_changes();
    }

    fn continue_changes(&mut self) {
        if !self.changes.settle(&self.view) {
            return;
        }
        loop {
            let where_is = |id| self.view.where_is(id, self.ports.addresses(id));
            let admissions = &self.admissions;
            let admit = |request: &_, shown: Option<&_>| {
                admissions.steps(request, shown, &self.view, where_is)
            };
            match self.changes.next(&self.view, admit) {
                None => return,
                Some(ChangeAction::Tell(ended)) => {
                    if let Some(outcome) = ended.outcome {
                        self.observer.metrics.membership_changed(outcome);
                    }
                    self.tell_origin(ended.origin, ended.result);
                }
                Some(ChangeAction::Step(input)) => {
                    let answer = self.step(input);
                    if !self.changes.answered(answer, &self.view) {
                        return;
                    }
                }
            }
        }
    }

    /// A transfer has ended: the other node leads, or this one still does.
    pub(crate) fn transfer_ended(&mut self, to: NodeId) {
        let raft = self.view.raft();
        let still_leads = raft.is_some_and(|raft| raft.role() == Role::Leader);
        if still_leads {
            tracing::info!(%to, "node {to} did not take over the leadership");
        } else {
            tracing::info!(%to, "transferred the leadership to node {to}");
        }
        self.changes.transfer_ended(to, still_leads);
    }

    /// Reports the result of a change or a transfer to its origin.
    fn tell_origin(&mut self, origin: Origin, result: Result<Done, Undone>) {
        match origin {
            Origin::Own(_) | Origin::Peer { .. } => self.answer_request(origin, result),
            Origin::Joiner(incarnation) => self.admissions.ended(incarnation, result, &self.view),
            Origin::Upkeep(what) => {
                if let Err(Undone::Error(error)) = result {
                    tracing::warn!("could not {what}, trying again: {error}");
                }
            }
        }
    }

    /// Asks the leader, whichever node that is, until there is an answer or `timeout` has passed.
    pub(super) fn ask_leader(&mut self, op: Op, timeout: Duration, requester: Requester) {
        if let Some(ended) = self.requests.add(op, timeout, requester, &self.view) {
            self.tell_requester(ended);
        }
    }

    fn tell_requester(&mut self, ended: EndedRequest) {
        if let Some(result) = ended.answer() {
            let next = self.leaving.answered(result, &self.view);
            self.leave_next(next);
        }
    }

    fn send_request(&mut self, request: u64, leader: NodeId, op: Op) {
        let now = self.view.now.instant;
        if leader == self.view.id {
            self.requests.asked(request, leader, now);
            self.manage(op, Origin::Own(request));
        } else if self.tell(leader, |data| Frame::Manage { request, data }, op.encode()) {
            self.requests.asked(request, leader, now);
        }
    }

    /// Sends a frame to a peer. Returns `false` if this is not possible at the moment.
    pub(crate) fn tell(
        &mut self,
        to: NodeId,
        frame: impl FnOnce(Bytes) -> Frame,
        data: Result<Bytes, CodecError>,
    ) -> bool {
        let peer = self.view.peers.get(&to).filter(|peer| peer.connected);
        let Some(peer) = peer else {
            return false;
        };
        match data {
            Ok(data) => {
                let sent = self.ports.send(&peer.link, frame(data), Urgency::Gathered);
                sent.is_ok()
            }
            Err(error) => {
                tracing::error!(peer = %to, "cannot send a request or its answer: {error}");
                false
            }
        }
    }

    /// A peer has answered a request of this node.
    pub(super) fn request_answered(&mut self, from: NodeId, request: u64, data: &Bytes) {
        let unreadable = LeaderAnswer::Error(MembershipError::Malformed);
        let answer = LeaderAnswer::decode(data).unwrap_or(unreadable);
        self.answered_by(from, request, answer);
    }

    fn answered_by(&mut self, from: NodeId, request: u64, answer: LeaderAnswer) {
        let now = self.view.now.instant;
        if let Some(ended) = self.requests.answered(from, request, answer, now) {
            self.tell_requester(ended);
        }
    }

    /// A peer has sent a request for the leader.
    pub(super) fn request_received(&mut self, from: NodeId, request: u64, data: &Bytes) {
        let origin = Origin::Peer {
            node: from,
            request,
        };
        match Op::decode(data) {
            Ok(op) => self.manage(op, origin),
            Err(_) => {
                let error = Undone::Error(MembershipError::Malformed);
                self.answer_request(origin, Err(error));
            }
        }
    }

    /// Carries out a request if this node leads. A request that is repeated while it waits is carried out once.
    fn manage(&mut self, op: Op, origin: Origin) {
        match op {
            Op::Change { steps, forced } => {
                let wanted = Wanted {
                    origin,
                    plan: Plan::Members(steps),
                    forced,
                    deadline: self.view.now.instant + PATIENCE,
                };
                self.changes.change(wanted, &self.view);
            }
            Op::Transfer { to } => self.changes.transfer(origin, to, &self.view),
            Op::Members => {
                let members = self.view.members_as_leader();
                let result = members.map(Done::Members).ok_or(Undone::NotLeader);
                self.answer_request(origin, result);
            }
        }
    }

    /// Answers a request of this node or of a peer. If this node has stopped leading and the change may still be
    /// committed, there is no answer: the request is repeated to the next leader.
    fn answer_request(&mut self, origin: Origin, result: Result<Done, Undone>) {
        let answer = match result {
            Ok(done) => LeaderAnswer::Done(done),
            Err(Undone::NotLeader) => LeaderAnswer::NotLeader,
            Err(Undone::Deposed) => return,
            Err(Undone::Error(error)) => LeaderAnswer::Error(error),
        };
        match origin {
            Origin::Own(request) => self.answered_by(self.view.id, request, answer),
            Origin::Peer { node, request } => {
                if answer == LeaderAnswer::NotLeader {
                    self.view.steps.at(Step::Redirecting);
                }
                if let Some(data) = answer.encode() {
                    // If this is lost, the peer asks again.
                    self.tell(node, |data| Frame::Managed { request, data }, data);
                }
            }
            Origin::Joiner(_) | Origin::Upkeep(_) => {}
        }
    }

    /// Answers all requests of this node with `error`, because the node ends.
    pub(super) fn end_requests(&mut self, error: &MembershipError) {
        for requester in self.requests.end() {
            let result = Err(error.clone());
            self.tell_requester(EndedRequest { requester, result });
        }
    }

    /// A caller wants the node to leave.
    pub(crate) fn leave(&mut self, message: &Leave, answer: Reply<Left>) {
        if self.leaving.begin(message, answer, &self.view) {
            self.flush_everything();
            self.queue.shut();
        }
    }

    fn leave_next(&mut self, next: Option<LeaveAction>) {
        match next {
            None => {}
            Some(LeaveAction::Ask { timeout }) => {
                let op = Op::Change {
                    steps: vec![MemberChange::Remove(self.view.id)],
                    forced: false,
                };
                self.ask_leader(op, timeout, Requester::Leaving);
            }
            Some(LeaveAction::Stay(error)) => {
                self.queue.reopen();
                self.leaving.tell(&Err(error));
            }
            Some(LeaveAction::Depart(without)) => {
                let record = MetadataUpdate {
                    known: Some(without),
                    ..MetadataUpdate::default()
                };
                let then = AfterRecord::Depart;
                self.ports.start(Task::Record { record, then });
            }
        }
    }

    /// A peer refuses this node. Returns whether that ends it, because it was removed.
    pub(super) fn removed_by_refusal(&mut self, refusal: &Refusal) -> bool {
        let next = self.leaving.refused(refusal, &self.view);
        let departs = next.is_some();
        self.leave_next(next);
        departs
    }

    /// It is recorded that this node is no longer a member.
    pub(crate) fn departed(&mut self) {
        self.view.steps.at(Step::LeaveRecorded);
        if self.view.raft().is_none() {
            return; // The node has failed in the meantime.
        }
        if self.leaving.is_wanted() {
            self.close();
        } else {
            let cluster = self.view.cluster;
            self.fail(NodeFailure::Removed { cluster });
        }
    }
}
