//! Ranks the voters as successors of this leader. All transfers of the leadership use this one order.

use std::cmp::Reverse;

use raft_core::{NodeId, Raft};

use crate::group::GroupView;
use crate::shared::link::Link;

/// A follower counts as slow from this many [late syncs](crate::group::leadership::slow_disk) on.
pub(crate) const SLOW_FOLLOWER_SYNCS: u32 = 20;

impl<L: Link> GroupView<L> {
    /// Returns the healthy voter that is best suited to take over from this leader, among those for which `eligible`
    /// returns true.
    pub(crate) fn best_successor(
        &self,
        raft: &Raft,
        eligible: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let status = raft.status();
        let configuration = raft.configuration();
        let candidates = status.peers.iter().filter(|peer| {
            configuration.voters.contains(&peer.id)
                && eligible(peer.id)
                && !self.peer_reports(peer.id, |it| it.is_stopping)
                && self.unhealthy_reason(peer.id, &status).is_none()
        });

        let best = candidates.max_by_key(|peer| {
            let id = peer.id;
            let is_fast = !self.has_slow_disk(id);
            (
                self.fitness(id),
                configuration.priority(id),
                is_fast,
                peer.matched,
                Reverse(id),
            )
        });
        best.map(|peer| peer.id)
    }

    /// The qualities of a leader that rank above its priority, the most important one first.
    pub(crate) fn fitness(&self, id: NodeId) -> [bool; 3] {
        [
            self.is_reliable(id),
            self.can_update_followers(id),
            !self.has_wrong_clock(id),
        ]
    }

    /// Whether a peer could send every follower the entries or the snapshot that the follower lacks, with the state of
    /// the majority.
    pub(crate) fn can_update_followers(&self, id: NodeId) -> bool {
        !self.peer_reports(id, |it| it.is_damaged || it.has_failed_snapshot)
            && !self.is_in_minority(id)
    }

    /// Whether this leader has found the disk of a follower to be slow.
    pub(crate) fn has_slow_disk(&self, id: NodeId) -> bool {
        self.serving
            .late_syncs
            .get(&id)
            .is_some_and(|count| *count >= SLOW_FOLLOWER_SYNCS)
    }

    /// Returns the verdict on the clock of node `id`, which can be this node.
    pub(crate) fn has_wrong_clock(&self, id: NodeId) -> bool {
        self.serving.wrong_clocks.contains(&id) || self.peer_reports(id, |it| it.has_wrong_clock)
    }
}
