//! Moves proposals into the log, or to the leader, and handles their outcomes.

mod forwarding;
mod gathering;
mod limits;

use raft_core::{Input, Rejection, Role};

use crate::UnknownCause;
use crate::delivery::Await;
use crate::group::Group;
use crate::group::ports::Ports;
use crate::proposals::Proposed;
use crate::proposals::router::encode;
use crate::proposals::{Proposal, ReplyTo};
use crate::view::Lifecycle;

impl<P: Ports> Group<P> {
    /// Appends or forwards all proposals, oldest first, if there is a leader, unless they are held back to gather.
    pub(crate) fn flush(&mut self) {
        let now = self.view.now.instant;
        if self.gathers() {
            return;
        }
        let mut gathered = self.queue.take();
        let library = self.library_of_new_entries();
        self.router.assign_ids(&mut gathered, library, now);
        if matches!(self.view.life, Lifecycle::Running(_)) && self.router.must_open_session() {
            let to = ReplyTo::Node(self.ports.own_session_reply());
            gathered.extend(self.queue.open_for_node(to, now));
        }
        self.router.add_from_peers(&mut gathered);
        let leader = match &self.view.life {
            Lifecycle::Running(raft)
                if raft.role() == Role::Leader && !self.router.is_avoided(self.view.id, now) =>
            {
                self.router.add_waiting(&mut gathered);
                if !gathered.is_empty() {
                    self.append(gathered);
                }
                return;
            }
            Lifecycle::Running(raft) => raft.leader(),
            _ => None,
        };
        let refused = self.router.keep(gathered, leader);
        self.answer_peers(refused);
        if let Some(leader) = leader {
            self.forward(leader);
        }
    }

    /// Appends `proposals` to the log of this node, which leads.
    fn append(&mut self, proposals: Vec<Proposal>) {
        let mut proposals = self.refuse_too_large(proposals);
        if proposals.is_empty() {
            return;
        }
        let commands = encode(proposals.iter_mut(), self.log_time_ms());
        let propose = Input::Propose(commands);
        match self.step(propose) {
            Some(Proposed::Appended { first, term, count }) => {
                debug_assert_eq!(count, proposals.len());
                for proposal in &mut proposals {
                    proposal.copies += 1;
                }
                self.backlog.proposals().add(Await {
                    first,
                    term,
                    proposals,
                });
            }
            Some(Proposed::Rejected(Rejection::Busy)) => {
                let answers = self.router.busy(proposals, self.view.now.instant);
                self.answer_peers(answers);
            }
            // They are certainly not in the log, and there will soon be another leader, or this one again.
            Some(Proposed::Rejected(Rejection::Transferring { .. })) => {
                self.router.avoid(self.view.id, self.view.now.instant);
                let refused = self.router.keep(proposals, None);
                self.answer_peers(refused);
            }
            // `None` means that the node has failed in this step. Then nothing that it appended was sent. The other
            // rejections cannot occur: `flush` calls this only if the node leads, and they do not answer a proposal.
            Some(Proposed::Rejected(
                Rejection::NotLeader { .. }
                | Rejection::ReadTimedOut
                | Rejection::ReadsRefused
                | Rejection::NotReady
                | Rejection::ChangeUnderWay
                | Rejection::Change(_)
                | Rejection::NoCandidate(_),
            ))
            | None => {
                for proposal in proposals {
                    let error = proposal.unknown(UnknownCause::NodeEnded);
                    proposal.answer(Err(error), self.view.now.instant);
                }
            }
        }
    }

    /// Answers the proposals in this node's log whose time is up. If the node has stopped leading and cannot serve,
    /// sends the others to the next leader, which answers sooner than this node's state machine.
    fn expire_appended(&mut self) {
        let now = self.view.now.instant;
        let is_stuck = self.view.leading().is_none() && !self.view.can_serve(self.view.id);
        let Some(mut waiting) = self.backlog.proposals().try_lock() else {
            return;
        };
        let late = waiting.expired(now);
        let again = is_stuck.then(|| waiting.take(Proposal::may_be_sent_again));
        drop(waiting);
        for proposal in again.into_iter().flatten() {
            self.router
                .may_be_applied(proposal, UnknownCause::NodeEnded, &self.view);
        }
        let answers = late.into_iter().filter_map(|proposal| {
            let error = proposal.unknown(UnknownCause::TimedOut);
            proposal.answer(Err(error), now)
        });
        // Even without answers, this reports earlier ones that were dropped.
        self.answer_peers(answers.collect());
    }

    /// Answers the proposals whose time is up, and tries again to send those that wait.
    pub(crate) fn expire_proposals(&mut self) {
        let is_forming = matches!(self.view.life, Lifecycle::Forming { .. });
        self.router.expire(self.view.now.instant, is_forming);
        self.expire_appended();
        // This is also where gathering ends if nothing else ends it.
        if self.queued_count() > 0 {
            self.flush();
        }
    }
}
