//! How the leader admits nodes.
//!
//! Invariants:
//! - At most [`JOINS_MAX`] nodes join at the same time, each for as long as its connection waits. If the leader
//!   changes, they ask the next one.
//! - Changes are made one at a time, and a new node gets its id when its change begins. So two nodes that join at the
//!   same time get different ids.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use raft_core::membership::{Configuration, Member, MemberChange};
use raft_core::{Incarnation, NodeId};
use raft_net::{PeerCertificate, Refusal};
use tokio::sync::oneshot;

use super::message::{JoinRequest, VisitAnswer, Welcome};
use super::rules::{Judged, Unfit};
use crate::config::Store;
use crate::config::step::Step;
use crate::membership::changes::Undone;
use crate::view::Link;
use crate::view::{GroupView, Lifecycle};
use crate::{Config, MembershipError};

/// The most nodes that join at the same time.
const JOINS_MAX: usize = 8;
/// The most of them from one host, because each makes the leader dial an address.
const JOINS_OF_HOST_MAX: usize = 2;
/// How long the entry that admits a node may take. The node waits for 4 s in all, and then asks again.
pub(crate) const COMMIT: Duration = Duration::from_secs(2);

/// Answers a node that is not a peer.
pub(crate) type VisitReply = oneshot::Sender<Result<bytes::Bytes, Refusal>>;

/// What a node needs to admit others.
pub(crate) struct Admissions {
    pub(super) joins: bool,
    pub(super) joiner_timeout: Duration,
    /// Whether nodes need a certificate.
    pub(crate) uses_tls: bool,
    /// The nodes that wait for an answer, by the ids of their data folders.
    pub(super) waiting: BTreeMap<Incarnation, (IpAddr, VisitReply)>,
    /// The nodes that this leader has recently admitted, and when.
    pub(super) admitted: BTreeMap<NodeId, Instant>,
    /// The admitted nodes that have not connected since.
    pub(super) awaited: BTreeSet<NodeId>,
    /// This node's data folder, if it has one.
    pub(crate) folder: Option<PathBuf>,
    pub(super) looked: Instant,
    pub(super) described: Option<Instant>,
    /// Since when nodes that are joining have been silent.
    pub(super) unheard: BTreeMap<NodeId, Instant>,
    /// How many rounds of entries each joining node had received at the last report.
    pub(super) rounds: BTreeMap<NodeId, u32>,
    /// The configuration at the last call of [`Self::report_steps`], and whether it contained this node.
    pub(super) seen: (Configuration, bool),
}

impl Admissions {
    pub(crate) fn new(config: &Config, uses_tls: bool, now: Instant) -> Self {
        Self {
            joins: config.accept_joins,
            joiner_timeout: config.pending_member_timeout,
            uses_tls,
            waiting: BTreeMap::new(),
            admitted: BTreeMap::new(),
            awaited: BTreeSet::new(),
            folder: match &config.store {
                Store::Folder(folder) => Some(folder.clone()),
                Store::Missing | Store::Memory(_) | Store::Custom(_) => None,
            },
            looked: now,
            described: None,
            unheard: BTreeMap::new(),
            rounds: BTreeMap::new(),
            seen: (Configuration::default(), false),
        }
    }
}

/// Whether a node that wants to join was reached at its address.
pub(crate) enum Reachability {
    Unreachable,
    Reached,
    /// It was reached, but has a program of the first release, although the cluster has switched versions.
    TooOld,
}

/// The answer of a node that does not know the leader.
const NO_LEADER: &str = "it knows no leader, so no node can join at the moment: a majority of the cluster's voters must run, \
                         and the log of this member names those that are missing";

impl Admissions {
    /// Checks a request to join. If it can be answered at once, the error contains the answer.
    pub(crate) fn may_join<L: Link>(
        &self,
        request: &JoinRequest,
        shown: Option<&PeerCertificate>,
        from: IpAddr,
        view: &GroupView<L>,
        where_is: impl Fn(NodeId) -> Vec<String>,
    ) -> Result<(), Box<Result<VisitAnswer, Refusal>>> {
        let wait = |ms, why| Err(Box::new(Ok(VisitAnswer::wait(ms, why))));
        let leader = match &view.life {
            Lifecycle::Running(raft) => raft.leader(),
            Lifecycle::Forming { .. } => return wait(500, "its cluster has not formed yet"),
            _ => return wait(500, "it is shutting down"),
        };
        let Some(leader) = leader else {
            return wait(200, NO_LEADER);
        };
        if leader != view.id {
            view.steps.at(Step::Redirecting);
            let addresses = where_is(leader);
            if addresses.is_empty() {
                return wait(200, "it does not know the address of the leader");
            }
            return Err(Box::new(Ok(VisitAnswer::Redirect { addresses })));
        }
        view.steps.at(Step::HostAsked);
        match self.judge(request, shown, view) {
            Err(Unfit::Wait(why)) => return wait(100, why),
            Err(Unfit::Refused(refusal)) => return Err(Box::new(Err(refusal))),
            Ok(Judged::In(id)) => return Err(Box::new(welcome(id, view))),
            Ok(Judged::Admit { .. }) => {}
        }
        let waiting = &self.waiting;
        let of_host = waiting.values().filter(|(host, _)| *host == from).count();
        let is_full = waiting.len() >= JOINS_MAX || of_host >= JOINS_OF_HOST_MAX;
        if is_full && !waiting.contains_key(&request.incarnation()) {
            return wait(200, "too many nodes are joining at the same time");
        }
        Ok(())
    }

    /// The steps that add a node to the current configuration. There are none if it is a member already.
    pub(crate) fn steps<L: Link>(
        &self,
        request: &JoinRequest,
        shown: Option<&PeerCertificate>,
        view: &GroupView<L>,
        where_is: impl Fn(NodeId) -> Vec<String>,
    ) -> Result<Vec<MemberChange>, MembershipError> {
        let Judged::Admit { old } = self.judge(request, shown, view)? else {
            return Ok(Vec::new());
        };
        let Some(raft) = view.raft() else {
            return Err(wait());
        };
        let configuration = raft.configuration();
        let id = configuration.next_id();
        let join = if request.learner {
            MemberChange::AddLearner(id)
        } else {
            MemberChange::Join(id)
        };
        let mut steps = vec![join, MemberChange::Describe(id, request.member())];
        // The addresses of members that are not recorded yet, so that the new node finds them.
        let members = configuration.members().into_iter();
        for id in members.filter(|id| Some(*id) != old) {
            let about = configuration.about.get(&id).cloned().unwrap_or_default();
            let found = match id == view.id {
                true => Some(view.own_address.clone()),
                false => where_is(id).into_iter().next(),
            };
            if about.address.is_empty()
                && let Some(address) = found
                && !address.is_empty()
            {
                steps.push(MemberChange::Describe(id, Member { address, ..about }));
            }
        }
        steps.extend(old.map(MemberChange::Remove));
        Ok(steps)
    }

    /// The change that admits a node has ended.
    pub(crate) fn ended<T, L: Link>(
        &mut self,
        incarnation: Incarnation,
        result: Result<T, Undone>,
        view: &GroupView<L>,
    ) {
        let answer = match result {
            Ok(_) => {
                view.steps.at(Step::HostCommitted);
                let raft = view.raft();
                let folders = raft.map(|raft| raft.committed_configuration().folders());
                let mut folders = folders.into_iter().flatten();
                match folders.find(|(_, folder)| *folder == incarnation) {
                    Some((id, _)) => {
                        tracing::info!(peer = %id, "admitted node {id}");
                        let (now, patience) = (view.now.instant, view.silence_max());
                        let admitted = &mut self.admitted;
                        admitted.retain(|_, since| now - *since < patience);
                        admitted.insert(id, now);
                        self.awaited.insert(id);
                        welcome(id, view)
                    }
                    None => outcome_of(wait()),
                }
            }
            Err(Undone::NotLeader | Undone::Deposed) => outcome_of(wait()),
            Err(Undone::Error(error)) => outcome_of(error),
        };
        self.answer(incarnation, answer);
    }

    /// Answers a node that waits.
    pub(crate) fn answer(
        &mut self,
        incarnation: Incarnation,
        answer: Result<VisitAnswer, Refusal>,
    ) {
        if let Some((_, reply)) = self.waiting.remove(&incarnation) {
            // If this fails, the other node does not wait any more.
            let _ = reply.send(answer.map(|answer| answer.encode()));
        }
    }

    /// Adds a node that waits for an answer. Returns `false` if it was waiting already.
    pub(crate) fn add_waiting(
        &mut self,
        incarnation: Incarnation,
        from: IpAddr,
        reply: VisitReply,
    ) -> bool {
        // If the same node had asked before, that connection is gone.
        self.waiting.insert(incarnation, (from, reply)).is_none()
    }
}

/// The answer for a new member, with the current addresses of all members.
fn welcome<L: Link>(id: NodeId, view: &GroupView<L>) -> Result<VisitAnswer, Refusal> {
    let (Some(cluster), Some(raft)) = (view.cluster, view.raft()) else {
        return outcome_of(wait());
    };
    let mut configuration = raft.committed_configuration().clone();
    for (id, about) in &mut configuration.about {
        if let Some(peer) = view.peers.get(id).filter(|peer| peer.connected) {
            about.address = peer.link.address();
        }
    }
    let welcome = Welcome::new(id, cluster, &configuration);
    Ok(VisitAnswer::Welcome(welcome))
}

/// Something else must happen first. The node asks again.
fn wait() -> MembershipError {
    MembershipError::Busy
}

/// The answer for a node that was not admitted.
fn outcome_of(error: MembershipError) -> Result<VisitAnswer, Refusal> {
    match error {
        MembershipError::Refused(refusal) => Err(*refusal),
        MembershipError::Alive(node) => Err(Refusal::Alive { node }),
        MembershipError::Busy => Ok(VisitAnswer::wait(
            100,
            "the leader is busy with another change",
        )),
        other => Ok(VisitAnswer::wait(500, other.to_string())),
    }
}
