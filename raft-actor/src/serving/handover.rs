//! Keeps the leadership on a node that [can serve](crate::serving), and exchanges the reports that say which nodes can
//! serve.
//!
//! Invariants:
//! - A leader that cannot serve transfers the leadership only to a voter that has been ahead of it for a while. So a
//!   command that is slow on all nodes causes no election.
//! - The leadership moves only by a transfer, which first ends the leader's lease.
//! - A voter ignores the pre-votes of a node that cannot serve only while a better candidate can be elected, and for at
//!   most [`MAX_IGNORED_ELECTIONS`] election timeouts.

use std::time::Instant;

use raft_core::quorum::majority;
use raft_core::{Input, NodeId, PreVote};
use raft_net::Frame;

use crate::config::TICK;
use crate::group::Group;
use crate::group::ports::Ports;
use crate::ledger::Versions;
use crate::membership::requests::Op;
use crate::serving::{REPORT_INTERVAL, Report};
use crate::view::Lifecycle;

/// After this many maximum election timeouts without a leader, any leader is better than none.
const MAX_IGNORED_ELECTIONS: u32 = 4;
/// The request number for requests that need no answer. No other request uses this number.
const NO_ANSWER: u64 = 0;

/// The timestamps that decide when to send reports and when to transfer the leadership.
pub(crate) struct Handover {
    /// The last report to the peers, and when it was sent.
    sent: (Report, Instant),
    /// When this node last knew a leader.
    leader_seen: Instant,
    /// When this leader became unable to serve, and whether that has been logged.
    stuck: Option<(Instant, bool)>,
    /// When another voter first became able to take over.
    overtaken_since: Option<Instant>,
}

impl Handover {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            sent: (Report::default(), now),
            leader_seen: now,
            stuck: None,
            overtaken_since: None,
        }
    }
}

impl<P: Ports> Group<P> {
    /// Sends reports that are due, and moves the leadership if the leader cannot serve. Called on every tick.
    pub(crate) fn check_serving(&mut self) {
        let now = self.view.now.instant;
        self.view.serving.progress = self.ports.applied();
        self.view.update_due();
        if self.view.leader().is_some() {
            self.handover.leader_seen = now;
        }
        let (report, (last, at)) = (self.report(), self.handover.sent);
        let has_changed = (report.serves, report.library) != (last.serves, last.library);
        if has_changed || now >= at + REPORT_INTERVAL {
            self.handover.sent = (report, now);
            for id in self.view.peers.keys().copied().collect::<Vec<_>>() {
                self.report_to(id);
            }
            self.replace_old_leader();
        }
        self.hand_over_if_stuck();
        let peers = self.view.peers.keys().copied();
        let unreliable = peers.filter(|id| !self.view.is_reliable(*id)).collect();
        if let Lifecycle::Running(raft) = &mut self.view.life {
            raft.set_unreliable(unreliable);
        }
    }

    fn report(&self) -> Report {
        let view = &self.view;
        Report {
            serves: view.can_serve(view.id),
            leads: view.leading().is_some(),
            applied: view.serving.progress.index,
            due: view.serving.own_due,
            time: view.log_clock.read(view.now.instant),
            library: self.library_of_new_entries().filter(|_| view.leads()),
        }
    }

    /// Sends this node's report to a peer. Learners do not need reports from other learners.
    pub(crate) fn report_to(&mut self, id: NodeId) {
        let Some(raft) = self.view.raft() else { return };
        let learns = |id| raft.configuration().learners.contains(id);
        let understands = self.view.peers.get(&id).is_some_and(|peer| peer.reports());
        if understands && !(learns(&id) && learns(&self.view.id)) {
            self.send_without_answer(id, self.report().encode());
        }
    }

    fn send_without_answer(&mut self, to: NodeId, data: Result<bytes::Bytes, crate::CodecError>) {
        let request = NO_ANSWER;
        self.send_encoded(to, |data| Frame::Manage { request, data }, data);
    }

    pub(crate) fn handle_report(&mut self, from: NodeId, report: Report) {
        let view = &mut self.view;
        view.record_report(from, report);
        let is_member = view.peers.get(&from).is_some_and(|p| !p.is_provisional);
        // Followers do not correct each other's log clocks while they have a leader, or the fastest clock would win.
        let is_leader = view.leader() == Some(from);
        if is_leader || view.leader().is_none() && is_member {
            // The leader may have restarted without this node knowing yet, and a restart sets its log clock back.
            let exact = is_leader && report.leads;
            view.log_clock.correct(report.time, exact, view.now.instant);
        }
    }

    fn hand_over_if_stuck(&mut self) {
        let (view, state) = (&self.view, &mut self.handover);
        let (now, progress) = (view.now.instant, view.serving.progress);
        let is_stuck = view.leads() && !view.can_serve(view.id);
        let Some(raft) = view.raft().filter(|_| is_stuck) else {
            (state.stuck, state.overtaken_since) = (None, None);
            return;
        };
        let (wait, index) = (view.max_lag() / 2, progress.index.next());
        let (since, is_logged) = state.stuck.get_or_insert((now, false));
        if now >= *since + wait && !std::mem::replace(is_logged, true) {
            tracing::warn!(
                unapplied = view.unapplied_by(view.id),
                "this leader cannot serve: it has not applied entry {index} in time. Its state machine is slow, blocked or \
                 too old. A voter that applies this entry first will take over"
            );
        }
        let is_ahead = |id| {
            view.peers.get(&id).is_some_and(|peer| match peer.report() {
                Some(report) => report.applied >= index,
                None => {
                    let theirs = Versions::of(peer.abilities);
                    progress.waits_for_program && !progress.supported.supports(theirs)
                }
            })
        };
        let Some(to) = view.successor(raft, is_ahead) else {
            state.overtaken_since = None;
            return;
        };
        let since = *state.overtaken_since.get_or_insert(now);
        if progress.waits_for_program || now >= since + wait {
            state.overtaken_since = None;
            if self
                .step(Input::TransferLeadership { to: Some(to) })
                .is_none()
            {
                tracing::warn!(%to, "transferring the leadership to node {to}, because this node has not applied entry {index}");
            }
        }
    }

    /// Whether this node is eligible to lead, and could serve if it did.
    fn would_serve_as_leader(&self) -> bool {
        let id = self.view.id;
        matches!(&self.view.life, Lifecycle::Running(raft) if raft.configuration().voters.contains(&id))
            && self.view.can_serve(id)
    }

    /// Requests the leadership from a leader that runs a release too old for the cluster. A release that sends no
    /// reports does not transfer the leadership on its own.
    fn replace_old_leader(&mut self) {
        if let Some(leader) = self.view.leader()
            && let Some(peer) = self.view.peers.get(&leader)
            && peer.connected
            && !peer.reports()
            && !self.view.can_serve(leader)
            && self.would_serve_as_leader()
        {
            let to = Some(self.view.id);
            self.send_without_answer(leader, Op::Transfer { to }.encode());
        }
    }

    /// Whether to ignore a pre-vote, because its sender cannot serve and a node that can serve is able to win. That
    /// node is either this one, or a member of a majority that does not need the sender's vote.
    pub(crate) fn ignores_pre_vote(&self, from: NodeId, vote: &PreVote) -> bool {
        let view = &self.view;
        let Some(raft) = view.raft() else {
            return false;
        };
        let limit = TICK * view.core_config.election_timeout_ticks_max * MAX_IGNORED_ELECTIONS;
        let voters = &raft.configuration().voters;
        let is_up = |id: &NodeId| *id == view.id || view.has_reported(*id);
        let able = voters.iter().filter(|id| is_up(id) && view.can_serve(**id));
        !vote.transfer
            && raft.configuration().votes(from)
            && !view.can_serve(from)
            && self.would_serve_as_leader()
            && view.now.instant < self.handover.leader_seen + limit
            && (raft.last() >= vote.last || able.count() >= majority(voters.len()))
    }
}
