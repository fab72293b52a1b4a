//! Keeps the commands of a node in the order in which the node has accepted them.
//!
//! A new leader's log holds a prefix of what each earlier leader has appended, and the ledger skips duplicates. So
//! commands are applied in order if no leader appends a command while its log lacks an earlier one that the sender will
//! repeat.
//!
//! A follower therefore forwards proposals in *runs*. A run has consecutive request numbers and belongs to one term. It
//! begins with the oldest proposal that has no outcome, and continues in the order of acceptance. Each forwarded
//! proposal carries a [`RunMark`].
//!
//! Invariants:
//! - A leader appends a prefix of each run, and only of runs that belong to its term. Once it has accepted a newer run
//!   of a peer, it accepts nothing of an older one. So a delayed copy is appended before its successors or never.
//! - After a refusal, a follower waits for the other answers of the run, and then begins a new one. It does not wait if
//!   the term changes or answers may have been lost, but takes back all proposals that it can repeat.
//! - A leader that steps down takes back its own proposals before it sends any others.
//! - A proposal that cannot be repeated before its successors is not repeated at all.

use raft_core::Term;

use super::*;
use crate::ledger::MAX_TIME_MS;

/// The term of a forwarded proposal's run, and whether the proposal begins the run. The mark takes the place of the log
/// time in the envelope, which only the leader knows. It has no field of its own, because the format of a frame never
/// changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunMark(pub(super) u64);

impl RunMark {
    pub(super) fn new(term: Term, begins_run: bool) -> Self {
        Self((term.0 << 1 | u64::from(begins_run)) & MAX_TIME_MS)
    }
}

/// The latest run that this node has forwarded.
#[derive(Default)]
pub(super) struct OwnRun {
    /// The last term in which this node knew a leader.
    pub(super) term: Term,
    /// Proposals with lower request numbers belong to earlier runs, so their successors may have been sent again.
    pub(super) first_request: u64,
    pub(super) state: RunState,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RunState {
    /// The next proposal continues the run.
    Open,
    /// The next proposal begins a new run, once this one is answered.
    Ended,
    /// The next proposal begins a new run at once.
    #[default]
    Abandoned,
}

/// How far this leader has accepted the runs of a peer.
#[derive(Default)]
pub(super) struct PeerRun {
    last_request: u64,
    /// Whether the run can continue after `last_request`.
    pub(super) is_open: bool,
}

impl PeerRun {
    /// Accepts a proposal if it continues the peer's run in `term`, or begins a newer one.
    pub(super) fn try_accept(&mut self, request: u64, mark: RunMark, term: Term) -> bool {
        let is_in_order = if mark == RunMark::new(term, false) {
            self.is_open && self.last_request.checked_add(1) == Some(request)
        } else {
            mark == RunMark::new(term, true) && request > self.last_request
        };
        if is_in_order {
            self.last_request = request;
            self.is_open = true;
        }

        is_in_order
    }
}

impl ProposalRouter {
    /// Whether the run has ended, and some of its proposals may still have to be repeated.
    pub(super) fn awaits_end_of_run(&self) -> bool {
        let is_in_run = |request: &u64| *request >= self.run.first_request;
        self.run.state == RunState::Ended && self.forwarded.keys().any(is_in_run)
    }

    /// Begins a run. Proposals that were forwarded so far can no longer be repeated before their successors.
    pub(super) fn begin_run(&mut self) {
        self.run.first_request = self.last_request + 1;
    }

    /// Ends the run, because one of its proposals may be missing from the leader's log.
    pub(super) fn end_run(&mut self) {
        if self.run.state == RunState::Open {
            self.run.state = RunState::Ended;
        }
    }

    /// Ends the run without waiting for its answers, and requeues the forwarded proposals that can be sent again.
    fn abandon_run(&mut self) {
        self.run.state = RunState::Abandoned;
        for proposal in self.take_forwarded(|sent| sent.proposal.may_be_sent_again()) {
            self.wait_for_leader(proposal);
        }
    }

    /// Handles a change of the leader or the term. A leader of a new term may lack any of the forwarded proposals, even
    /// if it is the same node.
    pub(crate) fn on_leader_changed(&mut self, leader: Option<NodeId>, term: Term) {
        self.backoff = None;
        self.peer_runs.clear();

        if leader.is_some() && self.run.term != term {
            self.run.term = term;
            self.abandon_run();
        }
    }

    /// Handles a new connection from `peer`. Answers on its previous connection may have been lost.
    pub(crate) fn on_connection_accepted(&mut self, peer: NodeId) {
        if self.forwarded.values().any(|sent| sent.leader == peer) {
            self.abandon_run();
        }
    }

    /// Restores the order of acceptance among the waiting proposals, after some were requeued.
    pub(super) fn sort_waiting(&mut self) {
        if self.is_waiting_unsorted {
            self.is_waiting_unsorted = false;
            self.waiting
                .make_contiguous()
                .sort_unstable_by_key(|proposal| proposal.position);
        }
    }

    /// Refuses a peer's proposal that was accepted but not appended, and with it the rest of the peer's run.
    pub(super) fn refuse_peer(
        &mut self,
        node: NodeId,
        request: u64,
        outcome: ForwardOutcome,
    ) -> PeerReply {
        self.peer_runs.entry(node).or_default().is_open = false;
        (node, PeerAnswer { request, outcome })
    }
}

impl<P: Ports> Group<P> {
    /// Reroutes all proposals after the role, the term or the leader has changed.
    pub(crate) fn reroute_proposals(&mut self, leader: Option<NodeId>, term: Term) {
        let from_peers = std::mem::take(&mut self.router.from_peers);
        let refused = self.router.wait_or_refuse(from_peers, leader);
        self.answer_peers(refused);
        self.router.on_leader_changed(leader, term);

        if matches!(self.view.life, Lifecycle::Running(_)) {
            // The next leader may lack the entries that this node has appended. The applier holds this lock only while
            // it sends answers, so a blocked state machine does not delay this.
            let mut appended = self.memory.proposals.lock();
            let mut taken = appended.take(Proposal::may_be_sent_again);
            self.memory
                .watches
                .add(taken.iter_mut(), self.view.last_entry());
            for proposal in taken {
                self.router.wait_for_leader(proposal);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term(5);

    /// Returns the requests that a leader accepts. Each item is a request number, a term and whether it begins a run.
    fn accepted(arriving: &[(u64, u64, bool)]) -> Vec<u64> {
        let mut run = PeerRun::default();
        let mut accepted = Vec::new();
        for &(request, term, begins_run) in arriving {
            if run.try_accept(request, RunMark::new(Term(term), begins_run), TERM) {
                accepted.push(request);
            }
        }
        accepted
    }

    #[test]
    fn a_gap_ends_a_run() {
        let arriving = [(1, 5, true), (2, 5, false), (4, 5, false), (5, 5, false)];
        assert_eq!(accepted(&arriving), [1, 2]);
        assert_eq!(accepted(&[(1, 5, false), (2, 5, true)]), [2]);
    }

    #[test]
    fn nothing_of_an_older_run_follows_a_newer_one() {
        let arriving = [(7, 5, true), (1, 5, true), (2, 5, false), (8, 5, false)];
        assert_eq!(accepted(&arriving), [7, 8]);
    }

    #[test]
    fn runs_of_other_terms_are_refused() {
        let arriving = [(1, 4, true), (2, 4, false), (3, 6, true), (4, 5, true)];
        assert_eq!(accepted(&arriving), [4]);
    }

    #[test]
    fn the_highest_numbers_do_not_overflow() {
        let arriving = [(u64::MAX, 5, true), (0, 5, false), (1, u64::MAX, true)];
        assert_eq!(accepted(&arriving), [u64::MAX]);
        assert!(RunMark::new(Term(u64::MAX), true).0 <= MAX_TIME_MS);
    }
}
