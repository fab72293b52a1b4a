//! Membership changes (paper §6, thesis §4). [`membership`](crate::membership) computes the resulting configurations.
//!
//! Invariants:
//! - Only one change is in progress at a time, and none starts before the leader has committed an entry of its term.
//! - On each node, a configuration is in effect as soon as it is appended.
//! - A leader that is no longer a voter stays the leader until that change is committed, but does not count itself.
//! - The leader promotes learners automatically only if the cluster then tolerates more failures; see `promotion`.

use std::collections::BTreeSet;

use super::peer_progress::PeerProgress;
use super::{Raft, RoleState};
use crate::membership::{Change, Configuration, apply};
use crate::{Effect, EntryKind, NodeId, OpenMessage, Rejection, StepDownReason, TimeoutNow};

impl Raft {
    /// Returns the latest configuration that is known to be committed, and therefore cannot be undone.
    ///
    /// Its index can be higher than the commit index, which a node does not know exactly after a restart. A
    /// configuration is also known to be committed if a later one has been appended.
    #[must_use]
    pub fn committed_configuration(&self) -> &Configuration {
        self.configurations.committed(self.commit)
    }

    /// Returns all nodes with which this node may have to exchange messages. These are the members of every
    /// configuration that can be in effect if the log is truncated, and removed nodes to which this leader still
    /// replicates. If this node is a member, it is included.
    ///
    /// So a new node is included as soon as its entry is appended, and a removed one at least until its removal is
    /// committed.
    #[must_use]
    pub fn participants(&self) -> BTreeSet<NodeId> {
        let mut all: BTreeSet<NodeId> = self
            .configurations
            .candidates(self.commit)
            .flat_map(Configuration::members)
            .collect();
        if let RoleState::Leader(state) = &self.role {
            all.extend(state.peers.keys());
        }
        all
    }

    /// Returns whether a membership change may be in progress, in which case a leader does not start another one. This
    /// is true if the latest configuration is not known to be committed. It is also true until an entry of the current
    /// term is committed, because a leader cannot tell before then.
    #[must_use]
    pub fn change_is_under_way(&self) -> bool {
        self.configurations.latest_index() > self.commit || !self.has_committed_in_its_term()
    }

    pub(super) fn change_membership(&mut self, change: &Change) {
        if self.leader_state().is_none() {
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

        let with_replacement = self.with_replacement(change);
        let full_change = with_replacement.as_ref().unwrap_or(change);
        let configuration = match apply(self.configurations.latest(), full_change) {
            Ok(configuration) => configuration,
            Err(error) => {
                self.reject(Rejection::Change(error));
                return;
            }
        };

        let changes = configuration != **self.configurations.latest();
        let effect = Effect::Appended {
            first: self.log.last().index.next(),
            term: self.term(),
            count: if changes { 1 } else { 0 },
        };
        self.output.effects.push(effect);

        let requested = self.requested_promotions(change);
        if changes {
            self.append_configuration(configuration);
        }
        self.promote_when_caught_up(&requested);
    }

    fn append_configuration(&mut self, configuration: Configuration) {
        self.append(EntryKind::Configuration, vec![configuration.encode()]);
        self.configurations
            .push(self.log.last().index, configuration);
        self.configuration_changed();

        self.update_peers();
        if let Some(state) = self.leader_state() {
            state.rounds.restart_lease();
        }
        self.replicate();

        // With another majority, more entries may be committed.
        self.advance_commit();
    }

    /// Starts replicating to new members. Removed nodes keep receiving the log until they learn of their removal.
    pub(super) fn update_peers(&mut self) {
        let own = self.config.id;
        let last = self.log.last().index;
        let members = self.configurations.latest().members();
        let joining = self.configurations.latest().joining.clone();
        let Some(state) = self.leader_state() else {
            return;
        };

        for id in members.iter().filter(|id| **id != own) {
            let peer = state
                .peers
                .entry(*id)
                .or_insert_with(|| PeerProgress::new(last));
            if peer.removed_at.is_some() {
                // A node that was removed and added again may have an empty disk.
                *peer = PeerProgress::new(last);
            }

            let joins = joining.contains(id);
            if joins && !peer.joining {
                peer.start_catching_up(last);
            }
            if !joins {
                peer.promotion_requested = false;
            }
            peer.joining = joins;
        }

        for (id, peer) in &mut state.peers {
            if !members.contains(id) && peer.removed_at.is_none() {
                peer.removed_at = Some(last);
            }
        }
    }

    /// Stops replicating to removed nodes when they know of their removal, or have had enough time to learn of it.
    pub(super) fn tick_removed_peers(&mut self) {
        let commit = self.commit;
        let timeout = self.config.election_timeout_ticks_max;
        let Some(state) = self.leader_state() else {
            return;
        };

        state.peers.retain(|_, peer| {
            let Some(index) = peer.removed_at else {
                return true;
            };
            if commit >= index {
                peer.removed_ticks += 1;
            }

            let knows = peer.removed_round.is_some_and(|round| peer.round >= round);
            !knows && peer.removed_ticks < timeout
        });
    }

    /// Continues a membership change once its latest configuration is committed: leaves a joint configuration, or
    /// promotes learners that are up to date.
    pub(super) fn continue_change(&mut self) {
        let configuration = self.configurations.latest();
        let nothing = configuration.joining.is_empty() && !configuration.auto_leave;
        if nothing || self.leader_state().is_none() {
            return;
        }
        if self.change_is_under_way() || self.transfer_target().is_some() {
            return;
        }

        let configuration = self.configurations.latest();
        let change = if configuration.is_joint() {
            configuration.auto_leave.then_some(Change::LeaveJoint)
        } else {
            self.promotion().map(Change::Auto)
        };

        if let Some(change) = change
            && let Ok(configuration) = apply(self.configurations.latest(), &change)
        {
            self.append_configuration(configuration);
        }
    }

    /// Steps down once a configuration in which this leader is not a voter is committed. The leader's last messages
    /// carry the commit index, and one of the remaining voters is asked to campaign at once.
    pub(super) fn step_down_if_removed(&mut self) {
        if self.configurations.latest().votes(self.config.id)
            || self.leader_state().is_none()
            || self.change_is_under_way()
        {
            return;
        }

        if let Some(to) = self.most_advanced_voter() {
            let message = TimeoutNow { term: self.term() };
            self.send(to, OpenMessage::TimeoutNow(message));
        }
        self.step_down(StepDownReason::Removed);
    }
}
