//! Node sets as bit masks, and quorum calculations. This code is independent of the core's quorum code, so that each
//! implementation exposes mistakes in the other.

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_core::membership::Configuration;

/// The maximum number of node ids in one run. Each id is one bit of a [`NodeSet`].
pub(crate) const MAX_IDS: usize = 60;

/// A set of nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeSet(pub(crate) u64);

impl NodeSet {
    pub(crate) fn of<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Self {
        let mut set = Self::default();
        for id in ids {
            set.insert(*id);
        }
        set
    }

    fn bit(id: NodeId) -> u64 {
        1 << (id.0 - 1)
    }

    pub(crate) fn insert(&mut self, id: NodeId) {
        self.0 |= Self::bit(id);
    }

    pub(crate) fn remove(&mut self, id: NodeId) {
        self.0 &= !Self::bit(id);
    }

    pub(crate) fn contains(self, id: NodeId) -> bool {
        self.0 & Self::bit(id) != 0
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) fn ids(self) -> impl Iterator<Item = NodeId> {
        (1..=MAX_IDS as u64)
            .map(NodeId)
            .filter(move |id| self.contains(*id))
    }
}

/// The incoming and outgoing voters of a configuration. A quorum needs a majority of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quorums {
    pub(crate) incoming: NodeSet,
    pub(crate) outgoing: NodeSet,
}

impl Quorums {
    pub(crate) fn of(configuration: &Configuration) -> Self {
        Self {
            incoming: NodeSet::of(&configuration.voters),
            outgoing: NodeSet::of(&configuration.voters_outgoing),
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
    pub(crate) fn intersects(self, other: Self) -> bool {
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

/// Returns the quorums that may follow `configuration` without an operator request. The configuration may stay
/// unchanged or leave the joint state, and joining learners may be promoted or replace a voter.
pub(crate) fn possible_quorums(configuration: &Configuration) -> Vec<Quorums> {
    let now = Quorums::of(configuration);
    let with = |joining: &BTreeSet<NodeId>| Quorums {
        incoming: NodeSet(now.incoming.0 | NodeSet::of(joining).0),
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

    fn simple_quorums(ids: &[u64]) -> Quorums {
        let ids: Vec<NodeId> = ids.iter().copied().map(NodeId).collect();
        Quorums {
            incoming: NodeSet::of(&ids),
            outgoing: NodeSet::default(),
        }
    }

    #[test]
    fn quorums_intersect_after_changing_one_voter_but_not_two() {
        assert!(simple_quorums(&[1, 2, 3]).intersects(simple_quorums(&[1, 2, 3, 4])));
        assert!(simple_quorums(&[1, 2, 3, 4]).intersects(simple_quorums(&[1, 2, 3])));
        assert!(!simple_quorums(&[1, 2, 3]).intersects(simple_quorums(&[1, 2, 3, 4, 5])));
        assert!(!simple_quorums(&[1]).intersects(simple_quorums(&[2])));
    }

    #[test]
    fn joint_quorums_intersect_those_of_both_voter_sets() {
        let joint = Quorums {
            incoming: simple_quorums(&[4, 5, 6]).incoming,
            outgoing: simple_quorums(&[1, 2, 3]).incoming,
        };
        assert!(
            joint.intersects(simple_quorums(&[1, 2, 3]))
                && joint.intersects(simple_quorums(&[4, 5, 6]))
        );
        assert!(!simple_quorums(&[1, 2, 3]).intersects(simple_quorums(&[4, 5, 6])));
        assert!(!joint.is_quorum(simple_quorums(&[1, 2, 4]).incoming));
        assert!(joint.is_quorum(simple_quorums(&[1, 2, 4, 5]).incoming));
    }
}
