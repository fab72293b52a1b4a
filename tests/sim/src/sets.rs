//! Node sets as bit masks, and quorum calculations. This code is independent of the core's quorum code, so that each
//! implementation exposes mistakes in the other.

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_core::membership::Configuration;

/// The maximum number of node ids in one run. Each id is one bit of a [`NodeSet`].
pub(crate) const MAX_NODE_IDS: usize = 60;

/// A set of nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeSet(pub(crate) u64);

impl NodeSet {
    pub(crate) fn from_ids<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Self {
        let mut set = Self::default();
        for id in ids {
            set.insert(*id);
        }
        set
    }

    fn bit_mask(id: NodeId) -> u64 {
        1 << (id.0 - 1)
    }

    pub(crate) fn insert(&mut self, id: NodeId) {
        self.0 |= Self::bit_mask(id);
    }

    pub(crate) fn remove(&mut self, id: NodeId) {
        self.0 &= !Self::bit_mask(id);
    }

    pub(crate) fn contains(self, id: NodeId) -> bool {
        self.0 & Self::bit_mask(id) != 0
    }

    pub(crate) fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) fn ids(self) -> impl Iterator<Item = NodeId> {
        (1..=MAX_NODE_IDS as u64)
            .map(NodeId)
            .filter(move |id| self.contains(*id))
    }
}

/// The incoming and outgoing voters of a configuration. A quorum needs a majority of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoterSets {
    pub(crate) incoming: NodeSet,
    pub(crate) outgoing: NodeSet,
}

impl VoterSets {
    pub(crate) fn new(configuration: &Configuration) -> Self {
        Self {
            incoming: NodeSet::from_ids(&configuration.voters),
            outgoing: NodeSet::from_ids(&configuration.voters_outgoing),
        }
    }

    /// Whether `set` is a quorum. A configuration without voters has none.
    pub(crate) fn is_quorum(self, set: NodeSet) -> bool {
        let most = |half: NodeSet| 2 * NodeSet(half.0 & set.0).len() > half.len();
        most(self.incoming) && (self.outgoing == NodeSet::default() || most(self.outgoing))
    }

    pub(crate) fn voters(self) -> NodeSet {
        NodeSet(self.incoming.0 | self.outgoing.0)
    }

    /// Whether every quorum of `self` intersects every quorum of `other`. Tries all subsets of the voters.
    pub(crate) fn quorums_intersect(self, other: Self) -> bool {
        let all = self.voters().0 | other.voters().0;
        let mut subset = all;
        loop {
            if self.is_quorum(NodeSet(subset)) && other.is_quorum(NodeSet(all & !subset)) {
                return false;
            }
            if subset == 0 {
                return true;
            }
            subset = (subset - 1) & all;
        }
    }
}

/// Returns the voter sets that may follow `configuration` without an operator request. The configuration may stay
/// unchanged or leave the joint state, and joining learners may be promoted or replace a voter.
pub(crate) fn possible_voter_sets(configuration: &Configuration) -> Vec<VoterSets> {
    let now = VoterSets::new(configuration);
    let with = |joining: &BTreeSet<NodeId>| VoterSets {
        incoming: NodeSet(now.incoming.0 | NodeSet::from_ids(joining).0),
        outgoing: NodeSet::default(),
    };
    let one = |id: &NodeId| with(&BTreeSet::from([*id]));
    let mut all = vec![now, with(&BTreeSet::new()), with(&configuration.joining)];
    all.extend(configuration.joining.iter().map(one));
    for id in &configuration.joining {
        all.extend(configuration.voters.iter().map(|gone| {
            let mut replaced = one(id);
            replaced.incoming.remove(*gone);
            replaced
        }));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn non_joint_voters(ids: &[u64]) -> VoterSets {
        let ids: Vec<NodeId> = ids.iter().copied().map(NodeId).collect();
        VoterSets {
            incoming: NodeSet::from_ids(&ids),
            outgoing: NodeSet::default(),
        }
    }

    #[test]
    fn quorums_intersect_after_changing_one_voter_but_not_two() {
        assert!(non_joint_voters(&[1, 2, 3]).quorums_intersect(non_joint_voters(&[1, 2, 3, 4])));
        assert!(non_joint_voters(&[1, 2, 3, 4]).quorums_intersect(non_joint_voters(&[1, 2, 3])));
        assert!(
            !non_joint_voters(&[1, 2, 3]).quorums_intersect(non_joint_voters(&[1, 2, 3, 4, 5]))
        );
        assert!(!non_joint_voters(&[1]).quorums_intersect(non_joint_voters(&[2])));
    }

    #[test]
    fn joint_quorums_intersect_those_of_both_voter_sets() {
        let joint = VoterSets {
            incoming: non_joint_voters(&[4, 5, 6]).incoming,
            outgoing: non_joint_voters(&[1, 2, 3]).incoming,
        };
        assert!(
            joint.quorums_intersect(non_joint_voters(&[1, 2, 3]))
                && joint.quorums_intersect(non_joint_voters(&[4, 5, 6]))
        );
        assert!(!non_joint_voters(&[1, 2, 3]).quorums_intersect(non_joint_voters(&[4, 5, 6])));
        assert!(!joint.is_quorum(non_joint_voters(&[1, 2, 4]).incoming));
        assert!(joint.is_quorum(non_joint_voters(&[1, 2, 4, 5]).incoming));
    }
}
