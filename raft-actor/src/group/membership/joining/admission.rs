//! How the leader admits nodes.
//!
//! Invariants:
//! - At most [`MAX_CONCURRENT_JOINS`] nodes join at the same time. A node counts as joining while it waits for an
//!   answer on its connection. If the leader changes, the nodes ask the new leader.
//! - Changes are made one at a time, and a new node gets its id when its change begins. So two nodes that join at the
//!   same time get different ids.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use raft_core::membership::{Configuration, Member, MemberChange};
use raft_core::{Incarnation, NodeId};
use raft_net::{Inquiry, PeerCertificate, Refusal};
use tokio::sync::oneshot;

use super::rules::{JoinDecision, JoinObstacle};
use crate::config::step::Step;
use crate::group::membership::changes::{Action, Origin, RequestFailure};
use crate::group::view::messages::inquiry::{
    self, InquiryAnswer, InquiryRequest, JoinRequest, Welcome, unknown_request_refusal,
};
use crate::group::view::messages::intent::Intent;
use crate::group::{Group, GroupView, Lifecycle, Ports, Task};
use crate::shared::link::Link;
use crate::{Config, MembershipError};

/// The maximum number of nodes that join at the same time.
const MAX_CONCURRENT_JOINS: usize = 8;
/// The maximum number of joining nodes per host. There is a limit because each one makes the leader dial an address.
const MAX_JOINS_PER_HOST: usize = 2;
/// How long the leader's queue keeps a change that admits a node, or that the leader has requested itself. A joining
/// node waits for 4 s in total, and then asks again.
pub(super) const ADMISSION_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// The channel that carries the answer to a request from a node without a peer connection, such as a joining node.
pub(crate) type InquiryReply = oneshot::Sender<Result<bytes::Bytes, Refusal>>;

/// The leader's state for admitting new nodes and maintaining the members.
pub(crate) struct Admissions {
    pub(super) accepts_joins: bool,
    pub(super) pending_member_timeout: Duration,
    /// Whether joining nodes need a certificate.
    pub(super) has_certificates: bool,
    /// The joining nodes that wait for an answer, keyed by the ids of their data folders.
    pub(super) waiting_nodes: BTreeMap<Incarnation, (IpAddr, InquiryReply)>,
    /// The nodes that this leader has recently admitted, and when.
    pub(super) admitted_at: BTreeMap<NodeId, Instant>,
    /// The admitted nodes that have not connected since their admission.
    pub(super) never_connected: BTreeSet<NodeId>,
    pub(super) last_member_check: Instant,
    pub(super) last_address_update: Option<Instant>,
    /// For each joining node that has stopped responding, when the leader first noticed this.
    pub(super) silent_since: BTreeMap<NodeId, Instant>,
    /// How many catch-up rounds each joining node had completed at the last warning about it.
    pub(super) rounds_at_warning: BTreeMap<NodeId, u32>,
    /// The configuration at the last call of [`Self::report_join_steps`], and whether it contained this node.
    pub(super) last_configuration: (Configuration, bool),
}

impl Admissions {
    pub(crate) fn new(config: &Config, has_certificates: bool, now: Instant) -> Self {
        Self {
            accepts_joins: config.accept_joins,
            pending_member_timeout: config.pending_member_timeout,
            has_certificates,
            waiting_nodes: BTreeMap::new(),
            admitted_at: BTreeMap::new(),
            never_connected: BTreeSet::new(),
            last_member_check: now,
            last_address_update: None,
            silent_since: BTreeMap::new(),
            rounds_at_warning: BTreeMap::new(),
            last_configuration: (Configuration::default(), false),
        }
    }
}

/// Whether a node that wants to join was reached at its address.
pub(crate) enum Reachability {
    Unreachable,
    /// The node was not reached, but the lookup of its name has not finished. The next check can use its result.
    SlowLookup,
    Reached,
}

/// The answer to a join request while this node does not know a leader.
const NO_LEADER_MESSAGE: &str = "it knows no leader, so no node can join at the moment: a majority of the cluster's voters must run, \
                         and the log of this member names those that are missing";

impl<P: Ports> Group<P> {
    /// Handles a request from a node that is not a peer, such as a joining node.
    pub(crate) fn handle_inquiry(&mut self, inquiry: Inquiry) {
        let Some(request) = InquiryRequest::decode(&inquiry.data) else {
            send_answer(inquiry.reply, Err(unknown_request_refusal()));
            return;
        };

        let here_if = |is_here| {
            if is_here {
                InquiryAnswer::confirm(self.view.incarnation)
            } else {
                InquiryAnswer::NotHere
            }
        };
        let answer = match request {
            InquiryRequest::Reach(wanted) => {
                here_if(inquiry::decode_incarnation(&wanted) == self.view.incarnation)
            }
            // If this node has already joined after an earlier invitation, it only confirms its identity. The inviting
            // member then finds it in the configuration.
            InquiryRequest::Invite { cluster, .. } => {
                here_if(self.view.cluster == Some(inquiry::cluster(&cluster)))
            }
            InquiryRequest::FindNodes(cluster) => self.member_addresses(inquiry::cluster(&cluster)),
            InquiryRequest::Survey(asker) => self.answer_survey(asker.incarnation()),
            InquiryRequest::Join(request) => {
                self.handle_join_request(request, inquiry);
                return;
            }
        };

        let answer = answer.encode_with_intent(&Intent::of(&self.view.config));
        // Sending fails only if the other node has stopped waiting.
        let _ = inquiry.reply.send(Ok(answer));
    }

    /// Answers a node with the data folder `folder` that starts from a list of addresses.
    fn answer_survey(&self, folder: Incarnation) -> InquiryAnswer {
        let Some(raft) = self.view.raft() else {
            let why = "it is shutting down, or waits for the nodes in its list of peers";
            return InquiryAnswer::retry_after(500, why);
        };

        let knows = |members| super::member_with(folder, members).is_some();
        let knows_asker = knows(&self.view.known_members.recorded) || knows(raft.configuration());
        InquiryAnswer::InCluster { knows_asker }
    }

    /// Handles a request to join. If the node may join, this leader first checks that it can reach the node.
    fn handle_join_request(&mut self, request: JoinRequest, inquiry: Inquiry) {
        let certificate = inquiry.shown;
        let host = inquiry.remote.ip();
        if let Some(answer) = self.immediate_answer(&request, certificate.as_ref(), host) {
            send_answer(inquiry.reply, answer);
            return;
        }

        // If the same node has asked to join before, its earlier connection is gone, and the check that it is reachable
        // is already running.
        let earlier = self
            .admissions
            .waiting_nodes
            .insert(request.incarnation(), (host, inquiry.reply));
        if earlier.is_some() {
            return;
        }

        if let Some(suppressed) = self.refusals.allow_log_line(self.view.now.instant) {
            tracing::info!(suppressed, "the node at {} asks to join", request.address);
        }
        self.ports.start(Task::CheckReachability {
            request,
            certificate,
        });
    }

    /// Returns the answer to a join request, or `None` if this leader can begin to admit the node.
    fn immediate_answer(
        &self,
        request: &JoinRequest,
        certificate: Option<&PeerCertificate>,
        from: IpAddr,
    ) -> Option<Result<InquiryAnswer, Refusal>> {
        let view = &self.view;
        let wait = |ms, why| Some(Ok(InquiryAnswer::retry_after(ms, why)));

        let leader = match &view.life {
            Lifecycle::Running(raft) => raft.leader(),
            Lifecycle::Forming { .. } => return wait(500, "its cluster has not formed yet"),
            _ => return wait(500, "it is shutting down"),
        };
        let Some(leader) = leader else {
            return wait(200, NO_LEADER_MESSAGE);
        };

        if leader != view.id {
            view.config.steps.reach(Step::Redirecting);
            let addresses = view.addresses_of(leader, self.ports.local());
            if addresses.is_empty() {
                return wait(200, "it does not know the address of the leader");
            }
            return Some(Ok(InquiryAnswer::Redirect { addresses }));
        }

        view.config.steps.reach(Step::HostAsked);
        match self.admissions.check_request(request, certificate, view) {
            Err(JoinObstacle::Wait(why)) => return wait(100, why),
            Err(JoinObstacle::Refused(refusal)) => return Some(Err(refusal)),
            Ok(JoinDecision::AlreadyMember(id)) => return Some(Ok(welcome_answer(id, view))),
            Ok(JoinDecision::Admit { .. }) => {}
        }

        let waiting = &self.admissions.waiting_nodes;
        let of_host = waiting.values().filter(|(host, _)| *host == from).count();
        let is_full = waiting.len() >= MAX_CONCURRENT_JOINS || of_host >= MAX_JOINS_PER_HOST;
        if is_full && !waiting.contains_key(&request.incarnation()) {
            return wait(200, "too many nodes are joining at the same time");
        }
        None
    }

    /// Admits a node that wants to join if this leader has reached it at its address, and refuses it otherwise.
    pub(crate) fn admit_if_reached(
        &mut self,
        request: JoinRequest,
        certificate: Option<PeerCertificate>,
        found: Reachability,
    ) {
        let folder = request.incarnation();
        let address = request.address.clone();
        match found {
            Reachability::Reached => {
                self.view.config.steps.reach(Step::HostReached);
                self.changes.enqueue(
                    Origin::JoiningNode(folder),
                    Action::Admit(request, certificate),
                    ADMISSION_QUEUE_TIMEOUT,
                    &self.view,
                );
            }
            Reachability::SlowLookup => {
                let why = format!(
                    "the leader has not reached {address} yet, and is slow to look up that name: if this continues, \
                     check the name servers of the leader's host, and this node's address"
                );
                let answer = Ok(InquiryAnswer::retry_after(200, why));
                self.admissions.answer_joining_node(folder, answer);
            }
            Reachability::Unreachable => {
                if let Some(suppressed) = self.refusals.allow_log_line(self.view.now.instant) {
                    tracing::warn!(
                        suppressed,
                        "refused to admit the node at {address}: it does not answer at this address"
                    );
                }
                let refusal = Refusal::Unreachable { address };
                self.admissions.answer_joining_node(folder, Err(refusal));
            }
        }
    }
}

impl Admissions {
    /// Returns the membership changes that add a joining node to the current configuration. There are none if the node
    /// is a member already.
    pub(crate) fn admission_steps<L: Link>(
        &self,
        request: &JoinRequest,
        certificate: Option<&PeerCertificate>,
        view: &GroupView<L>,
        address_of: impl Fn(NodeId) -> Option<String>,
    ) -> Result<Vec<MemberChange>, RequestFailure> {
        let JoinDecision::Admit { replaces } = self.check_request(request, certificate, view)?
        else {
            return Ok(Vec::new());
        };
        let Some(raft) = view.raft() else {
            return Err(MembershipError::Busy.into());
        };

        let configuration = raft.configuration();
        let id = configuration.next_id();
        let join = if request.learner {
            MemberChange::AddLearner(id)
        } else {
            MemberChange::Join(id)
        };
        let mut steps = vec![join, MemberChange::Describe(id, request.member())];
        let priority = replaces.map_or(0, |old| configuration.priority(old));
        if priority > 0 {
            steps.push(MemberChange::SetPriority(id, priority));
        }

        // Also record the addresses that the configuration lacks, so that the new node can find those members.
        for id in configuration.members() {
            if Some(id) == replaces {
                continue;
            }

            let about = configuration.about.get(&id).cloned().unwrap_or_default();
            let found = if id == view.id {
                Some(view.own_address.clone())
            } else {
                address_of(id)
            };
            if about.address.is_empty()
                && let Some(address) = found
                && !address.is_empty()
            {
                steps.push(MemberChange::Describe(id, Member { address, ..about }));
            }
        }

        if let Some(old) = replaces {
            steps.push(MemberChange::Remove(old));
        }
        Ok(steps)
    }

    /// Answers a joining node when the change that admits it has ended.
    pub(crate) fn handle_admission_result<T, L: Link>(
        &mut self,
        incarnation: Incarnation,
        result: Result<T, RequestFailure>,
        view: &GroupView<L>,
    ) {
        let answer = match result {
            Ok(_) => {
                view.config.steps.reach(Step::HostCommitted);
                let committed = view.raft().map(|raft| raft.committed_configuration());
                match committed.and_then(|members| super::member_with(incarnation, members)) {
                    Some(id) => {
                        tracing::info!(peer = %id, "admitted node {id}");
                        let now = view.now.instant;
                        let timeout = view.offline_timeout();
                        self.admitted_at.retain(|_, since| now - *since < timeout);
                        self.admitted_at.insert(id, now);
                        self.never_connected.insert(id);
                        welcome_answer(id, view)
                    }
                    None => answer_for_error(MembershipError::Busy),
                }
            }
            Err(RequestFailure::NotLeader | RequestFailure::LeadershipLost) => {
                answer_for_error(MembershipError::Busy)
            }
            Err(RequestFailure::Error(error)) => answer_for_error(error),
            Err(RequestFailure::JoinRefused(refusal)) => {
                self.answer_joining_node(incarnation, Err(*refusal));
                return;
            }
        };

        self.answer_joining_node(incarnation, Ok(answer));
    }

    /// Answers the joining node with this data folder, if it is still waiting.
    fn answer_joining_node(&mut self, folder: Incarnation, answer: Result<InquiryAnswer, Refusal>) {
        if let Some((_, reply)) = self.waiting_nodes.remove(&folder) {
            send_answer(reply, answer);
        }
    }
}

fn send_answer(reply: InquiryReply, answer: Result<InquiryAnswer, Refusal>) {
    // Sending fails only if the other node has stopped waiting.
    let _ = reply.send(answer.map(|answer| answer.encode()));
}

/// Builds the answer that admits a new member. The answer contains the current addresses of all members.
fn welcome_answer<L: Link>(id: NodeId, view: &GroupView<L>) -> InquiryAnswer {
    let Some(cluster) = view.cluster else {
        return answer_for_error(MembershipError::Busy);
    };
    let Some(raft) = view.raft() else {
        return answer_for_error(MembershipError::Busy);
    };

    let mut configuration = raft.committed_configuration().clone();
    for (id, about) in &mut configuration.about {
        if let Some(peer) = view.peers.get(id).filter(|peer| peer.connected) {
            about.address = peer.link.address();
        }
    }

    let welcome = Welcome::new(id, cluster, &configuration);
    InquiryAnswer::Welcome(welcome)
}

/// Converts the error that prevented an admission into the answer for the joining node.
fn answer_for_error(error: MembershipError) -> InquiryAnswer {
    match error {
        MembershipError::Busy => {
            InquiryAnswer::retry_after(100, "the leader is busy with another change")
        }
        other => InquiryAnswer::retry_after(500, other.to_string()),
    }
}
