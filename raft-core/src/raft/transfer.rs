//! Leadership transfers (thesis §3.10), on request or to a voter with a higher priority.
//!
//! Invariants:
//! - During a transfer, the leader accepts no proposals, membership changes or reads. A transfer ends after an election
//!   timeout at the latest.
//! - TimeoutNow is only sent to a voter that has the complete log. However late the message arrives, its receiver can
//!   be elected while other nodes still hear from this leader. So the leader gives up its lease when it sends one.
//! - The receiver asks for pre-votes first, and continues with them although it hears from the leader. So a target that
//!   cannot reach the others does not depose the leader.

use std::collections::BTreeSet;

use super::{Raft, RoleState};
use crate::{Effect, NodeId, OpenMessage, PeerState, Rejection, TimeoutNow};

/// A leadership transfer in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    elapsed: u32,
    /// Ticks until TimeoutNow is repeated, or `None` if it was not sent yet because the target lacks entries.
    resend_in: Option<u32>,
}

/// The number of quorum checks between a leader's first two automatic leadership transfers.
const TRANSFER_WAIT: u32 = 10;

/// The maximum number of times that `TRANSFER_WAIT` is doubled. The wait grows because each failed leadership transfer
/// blocks writes for an election timeout.
const DOUBLINGS_MAX: u32 = 5;

impl Raft {
    /// Excludes `voters` from automatic, priority-based leadership transfers, until the next call. The caller decides
    /// this, because only the caller knows what else makes a voter suitable as the leader.
    #[doc(hidden)]
    pub fn set_unreliable(&mut self, voters: BTreeSet<NodeId>) {
        self.unreliable = voters;
    }

    pub(super) fn transfer_target(&self) -> Option<NodeId> {
        match &self.role {
            RoleState::Leader(state) => state.transfer.as_ref().map(|transfer| transfer.to),
            _ => None,
        }
    }

    pub(super) fn transfer_leadership(&mut self, to: Option<NodeId>) {
        if !matches!(self.role, RoleState::Leader(_)) {
            self.reject(Rejection::NotLeader {
                leader: self.leader,
            });
            return;
        }
        if let Some(to) = self.transfer_target() {
            self.reject(Rejection::Transferring { to });
            return;
        }
        if !self.has_committed_in_its_term() {
            self.reject(Rejection::NotReady);
            return;
        }
        if self.change_is_under_way() {
            self.reject(Rejection::ChangeUnderWay);
            return;
        }

        let Some(to) = to.or_else(|| self.best_transfer_target()) else {
            self.reject(Rejection::NoCandidate(self.config.id));
            return;
        };
        if to == self.config.id || !self.configurations.latest().voters.contains(&to) {
            self.reject(Rejection::NoCandidate(to));
            return;
        }

        self.start_transfer(to);
    }

    /// Returns the voter that can be elected most easily: the one with the longest log, then the one with the highest
    /// priority.
    pub(super) fn most_advanced_voter(&self) -> Option<NodeId> {
        let RoleState::Leader(state) = &self.role else {
            return None;
        };

        let configuration = self.configurations.latest();
        state
            .peers
            .iter()
            .filter(|(id, _)| configuration.voters.contains(id))
            .max_by_key(|(id, peer)| {
                let active = peer.was_active || peer.active;
                let first = std::cmp::Reverse(**id);
                (peer.matched, active, configuration.priority(**id), first)
            })
            .map(|(id, _)| *id)
    }

    /// Returns the best target for a fast transfer. Prefers voters that are replicating and were recently active, then
    /// the highest priority, and then the longest log.
    fn best_transfer_target(&self) -> Option<NodeId> {
        let RoleState::Leader(state) = &self.role else {
            return None;
        };

        let configuration = self.configurations.latest();
        state
            .peers
            .iter()
            .filter(|(id, _)| configuration.voters.contains(id))
            .filter(|(_, peer)| {
                peer.state == PeerState::Replicate && (peer.was_active || peer.active)
            })
            .max_by_key(|(id, peer)| {
                let first = std::cmp::Reverse(**id);
                (configuration.priority(**id), peer.matched, first)
            })
            .map(|(id, _)| *id)
    }

    fn start_transfer(&mut self, to: NodeId) {
        if let Some(state) = self.leader_state() {
            state.transfer = Some(Transfer {
                to,
                elapsed: 0,
                resend_in: None,
            });
        }

        self.fail_waiting_reads(Rejection::Transferring { to });
        self.send_timeout_now_if_ready(to);
        self.replicate_to(to);
    }

    /// Sends TimeoutNow to `to` if the leadership is being transferred to it and it has the complete log.
    pub(super) fn send_timeout_now_if_ready(&mut self, to: NodeId) {
        let term = self.term();
        let last = self.log.last().index;
        let repeat = self.config.heartbeat_ticks;
        let Some(state) = self.leader_state() else {
            return;
        };
        let Some(transfer) = &mut state.transfer else {
            return;
        };

        let has_whole_log = state
            .peers
            .get(&to)
            .is_some_and(|peer| peer.matched == last);
        let was_sent_recently = transfer.resend_in.is_some_and(|ticks| ticks > 0);
        if transfer.to != to || !has_whole_log || was_sent_recently {
            return;
        }

        transfer.resend_in = Some(repeat);
        state.rounds.give_up_lease();
        self.send(to, OpenMessage::TimeoutNow(TimeoutNow { term }));
    }

    /// Repeats TimeoutNow, which may be lost, and ends a transfer whose target was not elected.
    pub(super) fn tick_transfer(&mut self) {
        let timeout = self.config.election_timeout_ticks_min;
        let Some(state) = self.leader_state() else {
            return;
        };
        let Some(transfer) = &mut state.transfer else {
            return;
        };

        let to = transfer.to;
        transfer.elapsed += 1;
        if transfer.elapsed >= timeout {
            state.transfer = None;
            self.output.effects.push(Effect::TransferEnded { to });
            return;
        }

        if let Some(ticks) = &mut transfer.resend_in {
            *ticks = ticks.saturating_sub(1);
        }
        self.send_timeout_now_if_ready(to);
    }

    /// Starts a transfer to a voter with a higher priority, if that voter was recently active and is nearly up to date.
    /// This runs at each quorum check.
    pub(super) fn transfer_to_higher_priority(&mut self) {
        let configuration = self.configurations.latest();
        let own = configuration.priority(self.config.id);
        let has_highest_priority = configuration
            .priorities
            .values()
            .all(|priority| *priority <= own);
        if has_highest_priority || self.transfer_target().is_some() || self.change_is_under_way() {
            return;
        }

        let RoleState::Leader(state) = &self.role else {
            return;
        };
        let last = self.log.last().index;
        let better = state.peers.iter().filter(|(id, peer)| {
            configuration.voters.contains(id)
                && configuration.priority(**id) > own
                && !self.unreliable.contains(id)
                && peer.state == PeerState::Replicate
                && peer.was_active
                && last.0 - peer.matched.0 <= self.config.append_entries_max as u64
        });
        let Some((&to, _)) = better.max_by_key(|(id, _)| configuration.priority(**id)) else {
            return;
        };

        let Some(state) = self.leader_state() else {
            return;
        };
        if state.transfer_wait > 0 {
            state.transfer_wait -= 1;
            return;
        }

        state.transfer_wait = TRANSFER_WAIT << state.transfers.min(DOUBLINGS_MAX);
        state.transfers += 1;
        self.start_transfer(to);
    }
}
