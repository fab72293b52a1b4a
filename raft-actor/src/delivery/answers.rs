//! Collects the outcomes of one batch of entries, and sorts them by recipient: local callers, peers or the node.

use std::collections::BTreeMap;
use std::time::Instant;

use raft_core::NodeId;
use raft_net::{Answer, ForwardOutcome};

use crate::ProposeError;
use crate::errors::UnknownCause;
use crate::ledger::EntryOutcome;
use crate::shared::message::Returned;
use crate::shared::proposal::{
    BatchClock, DUPLICATE_BIT, Proposal, ProposalOutcome, ReplyTo, Settled,
};

/// Answers local callers directly, and collects the answers to send to peers and the proposals to return to the node.
///
/// Callers are answered one after another after each time slice of applying. So a caller with several proposals finds
/// all answers when it wakes up, and does not go to sleep between them.
pub(super) struct AnswerBatch {
    clock: BatchClock,
    /// The answers for peers that have forwarded proposals.
    pub(super) peer_answers: BTreeMap<NodeId, Vec<Answer>>,
    /// The proposals that are returned to the node, which may send them again.
    pub(super) returned: Vec<Returned>,
}

impl AnswerBatch {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            clock: BatchClock::new(now),
            peer_answers: BTreeMap::new(),
            returned: Vec::new(),
        }
    }

    pub(super) fn answer_proposal(&mut self, proposal: Proposal, outcome: ProposalOutcome) {
        if let Some((peer, answer)) = proposal.answer_with_clock(outcome, &mut self.clock) {
            self.peer_answers.entry(peer).or_default().push(answer);
        }
    }

    /// Like [`resolve`](Self::resolve), for a proposal whose own entry has just been applied.
    pub(super) fn on_applied(&mut self, mut proposal: Proposal, settled: Settled) {
        if let EntryOutcome::Applied { applied_at, .. }
        | EntryOutcome::ResponseForgotten { applied_at } = settled.outcome
            && applied_at != settled.at
        {
            proposal.is_duplicate = true;
            if let ReplyTo::Peer { node, request } = proposal.waiter.to {
                self.peer_answers.entry(node).or_default().push(Answer {
                    request: request | DUPLICATE_BIT,
                    outcome: ForwardOutcome::Unknown,
                });
            }
        }

        self.resolve(proposal, settled);
    }

    pub(super) fn resolve(&mut self, proposal: Proposal, settled: Settled) {
        let may_retry = proposal.ticket.is_some()
            && matches!(
                settled.outcome,
                EntryOutcome::SessionExpired | EntryOutcome::SequenceTooHigh { .. }
            );
        // The node must learn of its new session after it has received the proposals that failed in the old one.
        if may_retry || matches!(proposal.waiter.to, ReplyTo::OwnSession(_)) {
            self.returned.push(Returned::WithOutcome(proposal, settled));
        } else {
            self.answer_proposal(proposal, Ok(settled));
        }
    }

    pub(super) fn handle_superseded(&mut self, proposal: Proposal) {
        if proposal.is_from_peer() {
            self.answer_proposal(proposal, Err(ProposeError::Superseded));
        } else {
            self.returned.push(Returned::Superseded(proposal));
        }
    }

    pub(super) fn on_unknown(&mut self, proposal: Proposal, cause: UnknownCause) {
        if proposal.may_be_sent_again() {
            self.returned.push(Returned::MayBeApplied(proposal));
        } else {
            let error = proposal.unknown_outcome_error(cause);
            self.answer_proposal(proposal, Err(error));
        }
    }
}
