//! Node sets as bit masks, and quorum calculations. These are independent of the core's, so that each implementation
//! exposes mistakes in the other.

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_core::membership::Configuration;

/// The maximum number of node ids in one run. Each id is one bit of a [`Set`].
pub(crate) const IDS_MAX: usize = 60;

/// A set of nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Set(pub(crate) u64);

impl Set {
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
        (1..=IDS_MAX as u64)
            .map(NodeId)
            .filter(move |id| self.contains(*id))
    }
}

/// The incoming and outgoing voters of a configuration. A quorum needs a majority of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quorums {
    pub(crate) incoming: Set,
    pub(crate) outgoing: Set,
}

impl Quorums {
    pub(crate) fn of(configuration: &Configuration) -> Self {
        Self {
            incoming: Set::of(&configuration.voters),
            outgoing: Set::of(&configuration.voters_outgoing),
        }
    }

    /// Whether `set` is a quorum. A configuration without voters has none.
    pub(crate) fn decide(self, set: Set) -> bool {
        let most = |half: Set| 2 * Set(half.0 & set.0).len() > half.len();
        most(self.incoming) && (self.outgoing == Set::default() || most(self.outgoing))
    }

    pub(crate) fn voters(self) -> Set {
        Set(self.incoming.0 | self.outgoing.0)
    }

    /// Whether every quorum of `self` intersects every quorum of `other`. Tries all subsets of the voters.
    pub(crate) fn meet(self, other: Self) -> bool {
        let all = self.voters().0 | other.voters().0;
        let mut subset = all;
        loop {
            if self.decide(Set(subset)) && other.decide(Set(all & !subset)) {
                return false;
            }
            if subset == 0 {
                return true;
            }
            subset = (subset - 1) & all;
        }
    }
}

/// Returns the quorums that may follow `configuration` without an operator request: unchanged, after leaving the joint
/// configuration, with joining learners promoted, or with one of them replacing a voter.
pub(crate) fn futures(configuration: &Configuration) -> Vec<Quorums> {
    let now = Quorums::of(configuration);
    let with = |joining: &BTreeSet<NodeId>| Quorums {
        incoming: Set(now.incoming.0 | Set::of(joining).0),
        outgoing: Set::default(),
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

    fn simple(ids: &[u64]) -> Quorums {
        let ids: Vec<NodeId> = ids.iter().copied().map(NodeId).collect();
        Quorums {
            incoming: Set::of(&ids),
            outgoing: Set::default(),
        }
    }

    #[test]
    fn one_voter_at_a_time_meets_and_two_do_not() {
        assert!(simple(&[1, 2, 3]).meet(simple(&[1, 2, 3, 4])));
        assert!(simple(&[1, 2, 3, 4]).meet(simple(&[1, 2, 3])));
        assert!(!simple(&[1, 2, 3]).meet(simple(&[1, 2, 3, 4, 5])));
        assert!(!simple(&[1]).meet(simple(&[2])));
    }

    #[test]
    fn a_joint_configuration_meets_both_its_halves() {
        let joint = Quorums {
            incoming: simple(&[4, 5, 6]).incoming,
            outgoing: simple(&[1, 2, 3]).incoming,
        };
        assert!(joint.meet(simple(&[1, 2, 3])) && joint.meet(simple(&[4, 5, 6])));
        assert!(!simple(&[1, 2, 3]).meet(simple(&[4, 5, 6])));
        assert!(!joint.decide(simple(&[1, 2, 4]).incoming));
        assert!(joint.decide(simple(&[1, 2, 4, 5]).incoming));
    }
}
