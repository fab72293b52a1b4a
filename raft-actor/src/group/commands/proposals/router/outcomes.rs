//! Decides whether to answer or resend a proposal, once a copy of it has an outcome or may have been lost.

use raft_core::LogId;

use super::*;
use crate::group::GroupView;
use crate::ledger::EntryOutcome;
use crate::shared::message::Returned;
use crate::shared::proposal::DUPLICATE_BIT;
use crate::shared::proposal::outcome::{Settled, from_not_applied, from_response};

impl ProposalRouter {
    /// Handles proposals that this node cannot append. Local proposals wait for a leader. Proposals that peers have
    /// forwarded are refused, and the answers for those peers are returned.
    pub(crate) fn wait_or_refuse(
        &mut self,
        proposals: Vec<Proposal>,
        leader: Option<NodeId>,
    ) -> Vec<PeerReply> {
        let mut refused = Vec::new();
        for proposal in proposals {
            match proposal.waiter.to {
                ReplyTo::Peer { node, request } => {
                    let outcome = ForwardOutcome::NotLeader { leader };
                    refused.push(self.refuse_peer(node, request, outcome));
                }
                _ => self.wait_for_leader(proposal),
            }
        }
        refused
    }

    /// Handles a proposal that `leader` has not appended, because it is busy. The proposal fails with `Busy`, unless it
    /// [waits](OnBusy::Wait) or may have a copy in another log, which may still be applied. Returns the answer for a
    /// peer.
    pub(crate) fn refuse_as_busy(
        &mut self,
        mut proposal: Proposal,
        leader: NodeId,
        now: Instant,
    ) -> Option<PeerReply> {
        if let ReplyTo::Peer { node, request } = proposal.waiter.to {
            return Some(self.refuse_peer(node, request, ForwardOutcome::Busy));
        }
        if proposal.copy_count == 0 && proposal.on_busy == OnBusy::Fail {
            return proposal.answer(Err(ProposeError::Busy), now);
        }

        proposal.on_busy = OnBusy::KeepWaiting;
        self.back_off_from(leader, now);
        self.wait_for_leader(proposal);
        None
    }

    /// Handles the leader's answers to forwarded proposals. Each proposal is answered, or is kept for another attempt if
    /// that cannot change the order of the commands.
    ///
    /// Proposals are forwarded in [runs](super::order): sequences of which the leader appends a prefix.
    pub(crate) fn on_leader_answers<L>(
        &mut self,
        from: NodeId,
        answers: Vec<PeerAnswer>,
        view: &GroupView<L>,
    ) {
        for PeerAnswer { request, outcome } in answers {
            let Some(proposal) = self.take_answered(request, from) else {
                // This is either the notice of a duplicate, which precedes the real answer, or an answer that is too late.
                if let Some(sent) = self.forwarded.get_mut(&(request ^ DUPLICATE_BIT)) {
                    sent.proposal.is_duplicate = true;
                }
                continue;
            };

            // If the leader's log may lack this proposal, further proposals of its run could overtake it.
            let is_in_current_run = request >= self.run.first_request;
            if is_in_current_run && !is_committed(&outcome) {
                self.end_run();
            }

            // `abandon_run` moves all proposals with ids to a new run, so a proposal that is left in an earlier run has no
            // id. Later commands may have been applied since, so that proposal must not be sent again.
            let is_not_appended = matches!(
                outcome,
                ForwardOutcome::Busy | ForwardOutcome::NotLeader { .. }
            );
            if is_not_appended && !is_in_current_run {
                self.on_superseded(proposal, view);
            } else {
                self.on_leader_answer(proposal, outcome, from, view);
            }
        }
    }

    /// Answers `proposal`, or keeps it for another attempt, depending on the `outcome` that `leader` has reported.
    fn on_leader_answer<L>(
        &mut self,
        mut proposal: Proposal,
        outcome: ForwardOutcome,
        leader: NodeId,
        view: &GroupView<L>,
    ) {
        let now = view.now.instant;
        match outcome {
            ForwardOutcome::Committed {
                index,
                term,
                response,
            } => {
                let settled = from_response(&proposal.request, LogId { term, index }, response);
                self.on_commit(proposal, settled, view);
            }
            ForwardOutcome::Refused {
                index,
                term,
                reason,
            } => {
                let at = LogId { term, index };
                let outcome = EntryOutcome::Applied {
                    applied_at: at,
                    response: Err(String::from_utf8_lossy(&reason).into()),
                };
                self.on_commit(proposal, Settled { at, outcome }, view);
            }
            ForwardOutcome::NotApplied { why } => {
                self.on_commit(proposal, from_not_applied(why), view);
            }
            ForwardOutcome::TooLarge { max } => {
                let len = proposal.command_len();
                let max = usize::try_from(max).unwrap_or(usize::MAX);
                proposal.answer(Err(ProposeError::TooLarge { len, max }), now);
            }
            // After these two answers, this copy of the proposal is definitely not in the leader's log.
            ForwardOutcome::Busy => {
                proposal.copy_count -= 1;
                self.refuse_as_busy(proposal, leader, now);
            }
            ForwardOutcome::NotLeader { .. } => {
                proposal.copy_count -= 1;
                self.back_off_from(leader, now);
                self.wait_for_leader(proposal);
            }
            ForwardOutcome::Superseded => self.on_superseded(proposal, view),
            // Either the leader's queue of answers was full, or the leader is outvoted. An outvoted leader knows no
            // outcome, so without a pause, the copies would fill its log.
            ForwardOutcome::Unknown => {
                self.back_off_from(leader, now);
                self.resend_if_safe(proposal, UnknownCause::LeaderUnsure(leader), view);
            }
        }
    }

    /// Takes back proposals that were appended to this node's log, but for which applying the log has produced no final
    /// outcome.
    pub(crate) fn handle_returned<L>(&mut self, proposals: Vec<Returned>, view: &GroupView<L>) {
        for returned in proposals {
            match returned {
                Returned::Superseded(proposal) => self.on_superseded(proposal, view),
                Returned::MayBeApplied(proposal) => {
                    // An outvoted leader returns every copy, and each one stays in its log.
                    if view.leads() {
                        self.back_off_from(view.id, view.now.instant);
                    }
                    self.resend_if_safe(proposal, UnknownCause::NodeEnded, view)
                }
                Returned::WithOutcome(proposal, settled) => self.on_commit(proposal, settled, view),
            }
        }
    }

    /// Handles a broken connection to `peer`. Proposals that were forwarded over it may or may not have arrived.
    pub(crate) fn on_connection_lost<L>(&mut self, peer: NodeId, view: &GroupView<L>) {
        for proposal in self.take_forwarded(|in_flight| in_flight.leader == peer) {
            self.end_run();
            self.resend_if_safe(proposal, UnknownCause::ConnectionLost(peer), view);
        }
    }

    /// Answers a local proposal with its outcome. If the node's session has expired or is full, and no other copy was
    /// sent, the proposal is retried with a new id instead. This requires that all later commands that were sent have
    /// ids of the same session, so that they fail in the same way.
    pub(crate) fn on_commit<L>(
        &mut self,
        mut proposal: Proposal,
        settled: Settled,
        view: &GroupView<L>,
    ) {
        if proposal.ticket.is_some()
            && let EntryOutcome::SessionExpired | EntryOutcome::SequenceTooHigh { .. } =
                settled.outcome
            && let Request::InSession { id, command, .. } = &proposal.request
        {
            self.own_session.on_expired(id.session);

            let keeps_order = self.last_id_session == Some(id.session)
                && proposal.position > self.last_other_position;
            if proposal.copy_count == 1 && keeps_order && accepts_proposals(view) {
                proposal.request = Request::Plain {
                    command: command.clone(),
                };
                proposal.needs_id = true;
                proposal.ticket = None;
                proposal.copy_count = 0;
                proposal.watch = None;
                self.wait_for_id(proposal);
                return;
            }
        }

        proposal.answer(Ok(settled), view.now.instant);
    }

    /// Handles a proposal after one of its copies was overwritten in the log, or was rejected in an earlier run.
    pub(crate) fn on_superseded<L>(&mut self, mut proposal: Proposal, view: &GroupView<L>) {
        proposal.copy_count -= 1;

        let resend = !matches!(proposal.request, Request::Plain { .. }) && accepts_proposals(view);
        if resend {
            self.wait_for_leader(proposal);
        } else if proposal.copy_count == 0 {
            proposal.answer(Err(ProposeError::Superseded), view.now.instant);
        } else {
            self.resend_if_safe(proposal, UnknownCause::NodeEnded, view);
        }
    }

    /// Handles a proposal that may have a copy in some node's log. The proposal is resent if that is safe.
    fn resend_if_safe<L>(&mut self, proposal: Proposal, cause: UnknownCause, view: &GroupView<L>) {
        if proposal.may_be_sent_again() && accepts_proposals(view) {
            self.wait_for_leader(proposal);
        } else {
            proposal.answer_unknown(cause, view.now.instant);
        }
    }

    /// Handles the result of opening the node's own session. Returns whether the waiting proposals can be sent now.
    pub(crate) fn on_own_session_opened(
        &mut self,
        opened: Result<SessionId, ProposeError>,
        now: Instant,
    ) -> bool {
        // If the session was opened, the waiting proposals get ids. If the cluster has no room for a session, they are
        // sent without ids. After any other error, retry only at the next tick: a busy leader would refuse each
        // attempt at once, and an endless retry loop would occupy this thread.
        let may_send = matches!(opened, Ok(_) | Err(ProposeError::TooManySessions));
        match opened {
            Ok(session) => {
                tracing::debug!(%session, "opened a session");
                self.own_session.on_opened(session, now);
            }
            Err(error) => self.own_session.record_open_failure(error, now),
        }
        may_send
    }
}

/// Whether the proposal has a committed entry, even if its command was refused or skipped.
fn is_committed(outcome: &ForwardOutcome) -> bool {
    matches!(
        outcome,
        ForwardOutcome::Committed { .. }
            | ForwardOutcome::Refused { .. }
            | ForwardOutcome::NotApplied { .. }
    )
}

fn accepts_proposals<L>(view: &GroupView<L>) -> bool {
    matches!(view.life, Lifecycle::Running(_))
}
