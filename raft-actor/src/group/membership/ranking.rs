//! Ranks the voters as successors of this leader. All transfers of the leadership use this one order.

use std::cmp::Reverse;

use raft_core::{NodeId, Raft};

use crate::group::leadership::slow_disk::SLOW_FOLLOWER_SYNCS;
use crate::group::view::GroupView;
use crate::group::view::messages::status_report::StatusReport;
use crate::shared::link::Link;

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

    pub(crate) fn is_in_minority(&self, id: NodeId) -> bool {
        self.peers
            .get(&id)
            .and_then(|peer| peer.record.replica.as_ref())
            .is_some_and(|status| status.is_in_minority)
    }

    pub(crate) fn peer_reports(
        &self,
        id: NodeId,
        condition: impl Fn(&StatusReport) -> bool,
    ) -> bool {
        self.peers
            .get(&id)
            .and_then(|peer| peer.report())
            .is_some_and(condition)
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
        let state = &self.serving.wrong_clocks;
        if id == self.id {
            return state.is_own_wrong;
        }

        let report = self.peers.get(&id).and_then(|peer| peer.report());
        state.peers.contains(&id) || report.is_some_and(|report| report.has_wrong_clock)
    }
}
