//! Answers nodes that are not peers, admits those that may join, and invites others.

use std::net::IpAddr;
use std::time::Duration;

use raft_core::{ClusterId, NodeId};
use raft_net::{Inquiry, PeerCertificate, Refusal};

use super::Group;
use crate::MembershipError;
use crate::config::step::Step;
use crate::group::ports::{Ports, Task};
use crate::ledger::Versions;
use crate::membership::changes::{Origin, Plan, Wanted};
use crate::membership::joining::message::{
    self, ADDRESSES_MAX, JoinRequest, VisitAnswer, VisitRequest, not_understood,
};
use crate::membership::joining::{COMMIT, Invitation, Reachability, VisitReply};
use crate::message::Invite;
use crate::message::reply::Reply;
use crate::view::Lifecycle;

impl<P: Ports> Group<P> {
    /// Handles a request from a node that is not a peer, or not yet.
    pub(crate) fn visited(&mut self, visit: Inquiry) {
        let answer = match VisitRequest::decode(&visit.data) {
            None => Err(not_understood()),
            Some(VisitRequest::Reach(wanted) | VisitRequest::ReachUpgraded(wanted))
                if message::incarnation(&wanted) == self.view.incarnation =>
            {
                Ok(VisitAnswer::here(self.view.incarnation))
            }
            // This node was invited earlier and has joined. The member that invited it finds it in the configuration.
            Some(VisitRequest::Invite { cluster, .. })
                if self.view.cluster == Some(message::cluster(&cluster)) =>
            {
                Ok(VisitAnswer::here(self.view.incarnation))
            }
            Some(
                VisitRequest::Reach(_)
                | VisitRequest::ReachUpgraded(_)
                | VisitRequest::Invite { .. },
            ) => Ok(VisitAnswer::NotHere),
            Some(VisitRequest::Who(theirs)) => Ok(self.who(message::cluster(&theirs))),
            Some(VisitRequest::Join(request)) => {
                self.join_asked(request, visit.shown, visit.remote.ip(), visit.reply);
                return;
            }
        };
        // If this fails, the other node does not wait any more.
        let _ = visit.reply.send(answer.map(|answer| answer.encode()));
    }

    /// This leader has tried to reach a node that wants to join at its address.
    pub(crate) fn reached(
        &mut self,
        request: JoinRequest,
        shown: Option<PeerCertificate>,
        found: Reachability,
    ) {
        let address = request.address.clone();
        match found {
            Reachability::Reached => {
                self.view.steps.at(Step::HostReached);
                self.admit(request, shown);
            }
            Reachability::Unreachable => {
                if let Some(suppressed) = self.refused.line(self.view.now.instant) {
                    tracing::warn!(
                        suppressed,
                        "refused to admit the node at {address}: it does not answer at this address"
                    );
                }
                self.admissions
                    .answer(request.incarnation(), Err(Refusal::Unreachable { address }));
            }
            Reachability::TooOld => {
                let text = "the cluster uses features that this node's program does not have: start the node with the version \
                            that the other nodes run";
                if let Some(suppressed) = self.refused.line(self.view.now.instant) {
                    tracing::warn!(suppressed, "refused to admit the node at {address}: {text}");
                }
                let (number, text) = (Refusal::PROGRAM_TOO_OLD, text.to_owned());
                self.admissions
                    .answer(request.incarnation(), Err(Refusal::Other { number, text }));
            }
        }
    }

    /// The addresses of the cluster's nodes, if the sender belongs to the same cluster.
    fn who(&self, theirs: ClusterId) -> VisitAnswer {
        match self.view.cluster {
            Some(ours) if ours == theirs => {
                let peers = self.view.peers.keys().take(ADDRESSES_MAX);
                let at = |id: &NodeId| {
                    Some((
                        id.0,
                        self.view
                            .where_is(*id, self.ports.addresses(*id))
                            .into_iter()
                            .next()?,
                    ))
                };
                let own = (self.view.id.0, self.view.own_address.clone());
                VisitAnswer::Nodes(peers.filter_map(at).chain([own]).collect())
            }
            Some(_) => VisitAnswer::Other,
            None => VisitAnswer::wait(500, "its cluster has not formed yet"),
        }
    }

    /// Handles a request to join. If the node may join, this leader tries to reach it first.
    fn join_asked(
        &mut self,
        request: JoinRequest,
        shown: Option<PeerCertificate>,
        from: IpAddr,
        reply: VisitReply,
    ) {
        let where_is = |id| self.view.where_is(id, self.ports.addresses(id));
        let admissions = &self.admissions;
        let may_join = admissions.may_join(&request, shown.as_ref(), from, &self.view, where_is);
        if let Err(answer) = may_join {
            // If this fails, the other node does not wait any more.
            let _ = reply.send((*answer).map(|answer| answer.encode()));
            return;
        }
        if !self
            .admissions
            .add_waiting(request.incarnation(), from, reply)
        {
            return;
        }
        if let Some(suppressed) = self.refused.line(self.view.now.instant) {
            tracing::info!(suppressed, "the node at {} asks to join", request.address);
        }
        let has_switched = self.ports.applied().versions != Versions::default();
        self.ports.start(Task::Reach {
            request,
            shown,
            has_switched,
        });
    }

    /// Admits a node that was reached. One change adds it, describes it, and removes the member that it replaces.
    fn admit(&mut self, request: JoinRequest, shown: Option<PeerCertificate>) {
        let wanted = Wanted {
            origin: Origin::Joiner(request.incarnation()),
            plan: Plan::Admit { request, shown },
            forced: false,
            deadline: self.view.now.instant + COMMIT,
        };
        self.changes.change(wanted, &self.view);
    }

    /// Asks a node that waits at an address to join.
    pub(crate) fn invite(&mut self, invite: Invite, reply: Reply<Result<NodeId, MembershipError>>) {
        if self.view.raft().is_none() {
            return reply.give(Err(MembershipError::NodeEnded));
        }
        if self.invitations.is_full() {
            return reply.give(Err(MembershipError::Busy));
        }
        let Some(cluster) = self.view.cluster else {
            let waited = Duration::ZERO;
            return reply.give(Err(MembershipError::NoLeader { waited }));
        };
        let mut addresses = vec![self.view.own_address.clone()];
        for id in self.view.peers.keys() {
            addresses.extend(
                self.view
                    .where_is(*id, self.ports.addresses(*id))
                    .into_iter()
                    .next(),
            );
        }
        addresses.retain(|address| !address.is_empty());
        addresses.truncate(ADDRESSES_MAX);
        let question = VisitRequest::Invite {
            cluster: message::number(cluster.0),
            addresses,
            learner: invite.learner,
            replacing: invite.replacing.unwrap_or_default().0,
        };
        self.ports.start(Task::Invite {
            question: question.encode(),
            invitation: Invitation::new(invite.timeout, reply, self.view.now.instant),
            address: invite.address,
        });
    }

    /// Checks the members, and looks for those that cannot be reached. Once a second.
    pub(super) fn check_members(&mut self) {
        if !self.admissions.is_check_due(self.view.now.instant) {
            return;
        }
        self.search();
        for wanted in self.admissions.upkeep(&self.view) {
            self.changes.change(wanted, &self.view);
        }
    }

    fn search(&mut self) {
        let (Lifecycle::Running(_), Some(cluster)) = (&self.view.life, self.view.cluster) else {
            return;
        };
        for id in self.search.take_useless(&self.view) {
            self.disconnect_from(id);
        }
        let where_is = |id| self.view.where_is(id, self.ports.addresses(id));
        let address_of = |id| where_is(id).into_iter().next();
        for address in self.search.due(&self.view, address_of) {
            self.ports.start(Task::FindNodes { address, cluster });
        }
    }

    /// A peer has reported the addresses of the cluster's nodes.
    pub(super) fn nodes_found(&mut self, nodes: Vec<(u64, String)>) {
        for (id, address) in nodes.into_iter().take(ADDRESSES_MAX) {
            let id = NodeId(id);
            let Some(is_new) = self.search.found(id, &address, &self.view) else {
                continue;
            };
            if !self.ports.addresses(id).contains(&address) {
                tracing::info!(peer = %id, "another node has reported the address of node {id}: {address}");
                self.ports.list(id, address);
            }
            if is_new {
                self.accepted(id);
            }
        }
    }
}
