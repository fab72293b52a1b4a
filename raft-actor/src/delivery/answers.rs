//! Collects the outcomes of one batch of entries, and sorts them by recipient: local callers, peers or the node.

use std::collections::BTreeMap;
use std::time::Instant;

use raft_core::NodeId;
use raft_net::Answer;

use super::message::Returned;
use crate::ledger::Settlement;
use crate::proposals::{BatchClock, Proposal, ProposalOutcome, Settled};
use crate::{ProposeError, UnknownCause};

/// Answers local callers directly, and collects the answers to send to peers and the proposals to return to the node.
///
/// Callers are answered one after another at the end of a turn. So a caller with several proposals finds all answers
/// when it wakes up, and does not go to sleep between them.
pub(super) struct Answers {
    clock: BatchClock,
    /// The answers for peers that have forwarded proposals.
    pub(super) peers: BTreeMap<NodeId, Vec<Answer>>,
    /// The proposals that are returned to the node, which may send them again.
    pub(super) returned: Vec<Returned>,
}

impl Answers {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            clock: BatchClock::new(now),
            peers: BTreeMap::new(),
            returned: Vec::new(),
        }
    }

    pub(super) fn answer(&mut self, proposal: Proposal, outcome: ProposalOutcome) {
        if let Some((peer, answer)) = proposal.answer_at(outcome, &mut self.clock) {
            self.peers.entry(peer).or_default().push(answer);
        }
    }

    pub(super) fn settled(&mut self, proposal: Proposal, settled: Settled) {
        let may_retry = proposal.ticket.is_some()
            && matches!(
                settled.settlement,
                Settlement::SessionExpired | Settlement::BeyondWindow { .. }
            );
        if may_retry {
            self.returned.push(Returned::Settled(proposal, settled));
        } else {
            self.answer(proposal, Ok(settled));
        }
    }

    pub(super) fn superseded(&mut self, proposal: Proposal) {
        if proposal.is_from_peer() {
            self.answer(proposal, Err(ProposeError::Superseded));
        } else {
            self.returned.push(Returned::Superseded(proposal));
        }
    }

    pub(super) fn may_be_applied(&mut self, proposal: Proposal, cause: UnknownCause) {
        if proposal.may_be_sent_again() {
            self.returned.push(Returned::MayBeApplied(proposal));
        } else {
            let error = proposal.unknown(cause);
            self.answer(proposal, Err(error));
        }
    }
}
