//! Elections: pre-votes (thesis §9.6) and votes (paper §5.2).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Raft, RoleState};
use crate::quorum::{VoteResult, vote_result};
use crate::{
    DurableMessage, HardState, LogIndex, NodeId, OpenMessage, PreVote, PreVoteResponse, Rejection,
    RequestVote, Term, VoteResponse, WriteId,
};

/// The delay between two early pre-votes (which a node sends right after the leader has exited) is drawn from this
/// half-open range, in ticks. The current tick has already begun, so with ticks of 10 ms, the first delay is at most 20
/// ms.
const EARLY_TICKS_MIN: u32 = 1;
const EARLY_TICKS_END: u32 = 3;

impl Raft {
    /// Resets the election timer with a new random timeout (paper §5.2). The timeout is longer if another voter has a
    /// higher priority, so that the other voter campaigns first.
    pub(super) fn reset_election_timer(&mut self) {
        let configuration = self.configurations.latest();
        let own = configuration.priority(self.config.id);
        let behind = configuration
            .priorities
            .iter()
            .any(|(id, priority)| *priority > own && configuration.votes(*id));

        let min = self.config.election_timeout_ticks_min;
        let max = self.config.election_timeout_ticks_max;
        let more = if behind { max - min } else { 0 };
        self.election_elapsed = 0;
        self.election_timeout = self.rng.between(min, max).saturating_add(more);
    }

    /// Returns all other voters, in the order of their ids.
    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        let configuration = self.configurations.latest();
        configuration
            .voters
            .union(&configuration.voters_outgoing)
            .copied()
            .filter(|id| *id != self.config.id)
            .collect()
    }

    /// Handles a tick on a node that is not the leader.
    pub(super) fn tick_election(&mut self) {
        self.election_elapsed = self.election_elapsed.saturating_add(1);
        if self.election_elapsed >= self.election_timeout {
            self.early_pre_vote = None;
            self.reset_election_timer();
            self.become_pre_candidate();
            return;
        }

        match self.early_pre_vote {
            Some(0 | 1) => self.campaign_early(),
            Some(ticks) => self.early_pre_vote = Some(ticks - 1),
            None => {}
        }
    }

    /// Starts an election at the caller's request.
    pub(super) fn campaign(&mut self) {
        let uses_leases = self.config.lease_drift_ticks.is_some();
        if matches!(self.role, RoleState::Leader(_))
            || !self.can_campaign()
            || (uses_leases && self.heard_leader_recently())
        {
            self.reject(Rejection::NoCandidate(self.config.id));
            return;
        }

        self.reset_election_timer();
        self.become_pre_candidate();
    }

    /// Handles the exit of a peer's process. If the peer was the leader, this node campaigns at once. With leases, it
    /// waits for its election timeout instead, because the leader's lease may still be valid. It also waits if its log
    /// lists it as the only voter: since another node was the leader, that log may be outdated.
    pub(super) fn peer_gone(&mut self, peer: NodeId) {
        self.peer_unreachable(peer);

        let waits = self.config.lease_drift_ticks.is_some() || self.is_only_voter();
        if self.leader == Some(peer) && !waits {
            self.campaign_early();
        }
    }

    /// Requests pre-votes without waiting for the election timeout, and retries until that timeout expires.
    fn campaign_early(&mut self) {
        self.early_pre_vote = Some(self.rng.between(EARLY_TICKS_MIN, EARLY_TICKS_END));
        self.become_pre_candidate();
    }

    /// Returns whether this node is eligible to become the leader, and is able to persist its own vote.
    ///
    /// A node that is not a voter in the latest configuration can campaign as long as that configuration is not known
    /// to be committed. It may be the only node with that configuration, and all voters may lack some of its entries
    /// (thesis §4.2.2). Such a node asks the current voters, and does not count its own vote.
    fn can_campaign(&self) -> bool {
        let may_be_voter = self
            .configurations
            .candidates(self.commit)
            .any(|configuration| configuration.votes(self.config.id));

        // A leader has to append entries. A log with such a high index comes from a faulty node, and entries after its
        // end could not be read.
        let room = self.term() < Term::MAX && self.log.last().index <= LogIndex::CAMPAIGN_LIMIT;
        may_be_voter && !self.disk_is_stuck() && room
    }

    /// Asks all voters whether they would vote for this node. Neither the term nor the vote changes.
    fn become_pre_candidate(&mut self) {
        self.leader = None;
        if !self.can_campaign() {
            self.role = RoleState::Follower;
            return;
        }
        self.request_pre_votes(false);
    }

    fn request_pre_votes(&mut self, transfer: bool) {
        self.role = RoleState::PreCandidate {
            votes: BTreeMap::from([(self.config.id, true)]),
            transfer,
        };

        let message = PreVote {
            term: self.term().next(),
            last: self.log.last(),
            transfer,
        };
        for peer in self.other_voters() {
            self.send(peer, OpenMessage::PreVote(message.clone()));
        }

        self.count_votes();
    }

    /// Starts an election at the leader's request, without waiting for the election timeout (thesis §3.10). The node
    /// asks for pre-votes first. Otherwise, a node that cannot reach a majority could depose the leader.
    pub(super) fn timeout_now(&mut self, from: NodeId) {
        self.follow(from);
        if self.can_campaign() {
            self.reset_election_timer();
            self.request_pre_votes(true);
        }
    }

    /// Breaks the tie if two nodes request pre-votes at the same time. The node with the shorter log gives up or, if
    /// the logs are equal, the node with the higher id. Otherwise, both would win the pre-vote and then split the vote.
    pub(super) fn defer_to(&mut self, other: NodeId, m: &PreVote) {
        let RoleState::PreCandidate { transfer, .. } = self.role else {
            return;
        };

        let theirs = (m.transfer, m.last, Reverse(other));
        let ours = (transfer, self.log.last(), Reverse(self.config.id));
        if theirs > ours {
            self.role = RoleState::Follower;
            // Another pre-vote would interfere with the election of the other node.
            self.early_pre_vote = None;
        }
    }

    /// Enters a new term and votes for itself. The requests for votes are sent when this vote is durable.
    fn become_candidate(&mut self, transfer: bool) {
        if !self.can_campaign() {
            // The leader has continued to replicate during the pre-vote.
            self.role = RoleState::Follower;
            return;
        }

        self.reset_election_timer();
        self.early_pre_vote = None;
        self.leader = None;

        self.hard_state = HardState {
            term: self.term().next(),
            voted_for: Some(self.config.id),
        };
        self.output.hard_state_changed = true;
        self.role = RoleState::Candidate {
            votes: BTreeMap::new(),
            own_vote: self.writes.next(),
        };

        let message = RequestVote {
            term: self.term(),
            last: self.log.last(),
            transfer,
        };
        for peer in self.other_voters() {
            self.send_durable(peer, DurableMessage::RequestVote(message.clone()));
        }
    }

    /// Counts the candidate's vote for itself, once that vote is durable.
    pub(super) fn own_vote_persisted(&mut self, through: WriteId) {
        if let RoleState::Candidate { votes, own_vote } = &mut self.role
            && through >= *own_vote
        {
            votes.insert(self.config.id, true);
            self.count_votes();
        }
    }

    pub(super) fn pre_vote_response(&mut self, from: NodeId, m: &PreVoteResponse) {
        if m.granted && m.term != self.term().next() {
            return; // A late response to an earlier pre-vote.
        }

        if let RoleState::PreCandidate { votes, .. } = &mut self.role {
            votes.insert(from, m.granted);
            self.count_votes();
        }
    }

    pub(super) fn vote_response(&mut self, from: NodeId, m: &VoteResponse) {
        if let RoleState::Candidate { votes, .. } = &mut self.role {
            votes.insert(from, m.granted);
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let configuration = self.configurations.latest();
        match &self.role {
            RoleState::PreCandidate { votes, transfer } => {
                match vote_result(configuration, votes) {
                    VoteResult::Won => self.become_candidate(*transfer),
                    VoteResult::Lost => {
                        self.role = RoleState::Follower;

                        // If the leader has requested this election, the node may have heard from it since. The
                        // election timeout counts from then on.
                        if self.leader.is_some() {
                            let silent = u32::try_from(self.ticks - self.leader_heard_at)
                                .unwrap_or(u32::MAX);
                            self.election_elapsed = self.election_elapsed.min(silent);
                        }
                    }
                    VoteResult::Pending => {}
                }
            }
            RoleState::Candidate { votes, .. } => match vote_result(configuration, votes) {
                VoteResult::Won => self.become_leader(),
                VoteResult::Lost => self.role = RoleState::Follower,
                VoteResult::Pending => {}
            },
            RoleState::Follower | RoleState::Leader(_) => {}
        }
    }
}
