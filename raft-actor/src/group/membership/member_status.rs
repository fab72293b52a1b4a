//! The status of the cluster's members as this node knows it, including their health if this node is the leader.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::membership::Configuration;
use raft_core::{NodeId, PeerState, Role, Status};

use super::tolerance::compute_tolerance;
use crate::group::GroupView;
use crate::group::view::messages::truncate_reason;
use crate::members::{MemberRole, MemberStatus, Members};
use crate::message::status::{FailureTolerance, UnhealthyReason};
use crate::shared::link::Link;

/// A node that lacks more entries than this is unhealthy. A busy cluster commits this many in a fraction of a second.
const MAX_MISSING_ENTRIES: u64 = 10_000;

impl<L: Link> GroupView<L> {
    /// Returns why node `id` is unhealthy, or `None` if it is healthy. `status` is this leader's Raft status.
    pub(crate) fn unhealthy_reason(&self, id: NodeId, status: &Status) -> Option<UnhealthyReason> {
        let cannot_serve = if self.can_serve(id) {
            None
        } else {
            Some(UnhealthyReason::not_serving(self.unapplied_count(id)))
        };
        if id == self.id {
            return cannot_serve;
        }

        let peer = self.peers.get(&id);
        let timeout = 2 * self.core_config.election_timeout_ticks_min;
        let is_overdue = || {
            self.as_leader()
                .and_then(|raft| raft.overdue_ticks(id))
                .is_some_and(|ticks| ticks >= timeout)
        };
        let trouble = || truncate_reason(&self.disconnect_reason_of(id)).to_owned();

        let progress = status.peers.iter().find(|progress| progress.id == id);
        match progress {
            Some(progress) if progress.active => {
                let behind = status.last.index.0.saturating_sub(progress.matched.0);
                match progress.state {
                    PeerState::Snapshot => Some(UnhealthyReason::Snapshot),
                    // The peer has answered recently, but the connection has been lost since.
                    PeerState::Probe if !peer.is_some_and(|peer| peer.connected) => {
                        Some(UnhealthyReason::NotConnected(trouble()))
                    }
                    PeerState::Probe => Some(UnhealthyReason::not_serving(behind)),
                    // A hanging disk delays acknowledgements of entries, but not the answers to heartbeats.
                    PeerState::Replicate => {
                        if behind > MAX_MISSING_ENTRIES || (behind > 0 && is_overdue()) {
                            Some(UnhealthyReason::not_serving(behind))
                        } else {
                            cannot_serve
                        }
                    }
                }
            }
            _ => match peer {
                Some(peer) if peer.connected => Some(UnhealthyReason::Silent),
                Some(peer) if peer.refuses => Some(UnhealthyReason::Refuses(trouble())),
                _ => Some(UnhealthyReason::NotConnected(trouble())),
            },
        }
    }

    /// Whether this node has been the leader for twice the minimum election timeout, so that all healthy nodes have had
    /// time to answer.
    pub(super) fn knows_peer_health(&self) -> bool {
        let enough = self.offline_timeout();
        self.leader_since
            .is_some_and(|since| self.now.instant.saturating_duration_since(since) >= enough)
    }

    /// How many more voters may fail. `None` if this node is not the leader, or was elected too recently to know.
    pub(crate) fn failure_tolerance(&self) -> Option<FailureTolerance> {
        self.failure_tolerance_from(&self.as_leader()?.status())
    }

    /// Like [`Self::failure_tolerance`], but uses a Raft `status` that the caller already has.
    pub(crate) fn failure_tolerance_from(&self, status: &Status) -> Option<FailureTolerance> {
        let unhealthy: BTreeMap<NodeId, UnhealthyReason> = status
            .configuration
            .members()
            .into_iter()
            .filter_map(|id| Some((id, self.unhealthy_reason(id, status)?)))
            .collect();

        let known = unhealthy.is_empty() || self.knows_peer_health();
        known.then(|| compute_tolerance(&status.configuration, &unhealthy))
    }

    /// Returns the status of each member, and of each other node to which this node connects.
    pub(crate) fn member_statuses(&self, status: Option<&Status>) -> Vec<MemberStatus> {
        let leads = status.filter(|status| status.role == Role::Leader);
        let configuration = status.map(|status| &status.configuration);
        let mut ids: BTreeSet<NodeId> = self.peers.keys().copied().collect();
        ids.insert(self.id);
        ids.extend(configuration.iter().flat_map(|c| c.members()));

        let member = |id| {
            let about = configuration.and_then(|c| c.about.get(&id));
            let peer = self.peers.get(&id);
            let progress =
                leads.and_then(|status| status.peers.iter().find(|progress| progress.id == id));

            let address = match peer {
                Some(peer) => peer.link.address(),
                None if id == self.id => self.own_address.clone(),
                None => about.map(|about| about.address.clone()).unwrap_or_default(),
            };
            let incarnation = if id == self.id {
                Some(self.incarnation)
            } else {
                about.and_then(|about| about.incarnation)
            };

            // Only the leader knows whether a node has caught up.
            let catches_up = self
                .as_leader()
                .is_some_and(|raft| raft.is_promotion_pending(id) || !raft.has_caught_up(id));
            let rounds = match progress {
                Some(progress) if catches_up => Some(progress.rounds),
                _ => None,
            };
            let role = match configuration.and_then(|c| role(c, id, rounds)) {
                None if progress.is_some() => Some(MemberRole::Leaving),
                role => role,
            };

            MemberStatus {
                id,
                address,
                connected: id == self.id || peer.is_some_and(|peer| peer.connected),
                role,
                priority: configuration.map_or(0, |c| c.priority(id)),
                incarnation,
                healthy: leads.map(|status| self.unhealthy_reason(id, status).is_none()),
                queue: peer.map(|peer| peer.link.stats()),
                progress: progress.cloned().map(Into::into),
            }
        };
        ids.into_iter().map(member).collect()
    }

    /// The response to [`GetMembers`](crate::members::GetMembers), or `None` if this node is not the leader.
    pub(super) fn members_as_leader(&self) -> Option<Members> {
        let raft = self.as_leader()?;
        let status = raft.status();
        let mut members = self.member_statuses(Some(&status));
        members.retain(|member| member.role.is_some());
        for member in &mut members {
            member.queue = None;
        }

        Some(Members {
            leader: self.id,
            term: status.term,
            index: status.configuration_index,
            committed: status.configuration_index <= status.commit,
            joint: status.configuration.is_joint(),
            tolerance: self.failure_tolerance_from(&status),
            members,
        })
    }
}

/// The role of `id`, if it is a member. `rounds` is `Some` while the member is catching up.
fn role(configuration: &Configuration, id: NodeId, rounds: Option<u32>) -> Option<MemberRole> {
    if let Some(rounds) = rounds
        && configuration.joining.contains(&id)
    {
        Some(MemberRole::Joining { rounds })
    } else if configuration.voters.contains(&id) {
        Some(MemberRole::Voter)
    } else if configuration.learners.contains(&id) || configuration.learners_next.contains(&id) {
        Some(MemberRole::Learner)
    } else if configuration.voters_outgoing.contains(&id) {
        Some(MemberRole::Leaving)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::view::messages::MAX_REASON_BYTES;

    #[test]
    fn long_texts_are_truncated_at_a_character_boundary() {
        assert_eq!(truncate_reason("short"), "short");
        assert_eq!(truncate_reason(&"a".repeat(300)).len(), MAX_REASON_BYTES);
        let crabs = format!("a{}", "\u{1F980}".repeat(300));
        assert_eq!(truncate_reason(&crabs).len(), MAX_REASON_BYTES - 3);
    }
}
