//! The arithmetic of majorities, as pure functions of a configuration and the responses of its voters.
//!
//! A joint configuration has two halves, the old and the new voters. An entry is committed when a majority of each half
//! has it, and an election is won when a majority of each half has voted for the candidate (thesis §4.3). An empty half
//! imposes no condition: it counts as agreeing to every entry and every candidate. A node whose configuration has no
//! voters at all never becomes the leader, because it is not a voter either.

use std::collections::{BTreeMap, BTreeSet};

use crate::membership::Configuration;
use crate::{LogIndex, NodeId};

/// Returns the size of a majority of this number of voters.
#[must_use]
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the highest index that a majority of both the old and the new voters has acknowledged, or [`LogIndex::MAX`]
/// if there are no voters. `acknowledged` is only called for voters, and must return 0 if one has acknowledged nothing.
#[must_use]
pub fn committed_index(
    configuration: &Configuration,
    acknowledged: impl Fn(NodeId) -> LogIndex,
) -> LogIndex {
    let incoming = majority_index(&configuration.voters, &acknowledged);
    let outgoing = majority_index(&configuration.voters_outgoing, &acknowledged);
    incoming.min(outgoing)
}

fn majority_index(
    voters: &BTreeSet<NodeId>,
    acknowledged: &impl Fn(NodeId) -> LogIndex,
) -> LogIndex {
    // Small clusters need no allocation. This runs for each acknowledgement.
    let mut few = [LogIndex::ZERO; 9];
    let mut many = Vec::new();
    let indexes = match few.get_mut(..voters.len()) {
        Some(indexes) => indexes,
        None => {
            many.resize(voters.len(), LogIndex::ZERO);
            &mut many[..]
        }
    };

    for (index, id) in indexes.iter_mut().zip(voters) {
        *index = acknowledged(*id);
    }
    indexes.sort_unstable_by(|a, b| b.cmp(a));

    let at = majority(voters.len()) - 1;
    indexes.get(at).copied().unwrap_or(LogIndex::MAX)
}

/// The result of an election so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// A majority has voted for the candidate. In a joint configuration, this holds for the old and the new voters.
    Won,
    /// The candidate can no longer get a majority of the old voters, or of the new voters.
    Lost,
    /// The election is still undecided.
    Pending,
}

/// Returns the result of an election. Only the votes of voters count.
#[must_use]
pub fn vote_result(configuration: &Configuration, votes: &BTreeMap<NodeId, bool>) -> VoteResult {
    let incoming = majority_result(&configuration.voters, votes);
    let outgoing = majority_result(&configuration.voters_outgoing, votes);
    match (incoming, outgoing) {
        (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
        (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
        _ => VoteResult::Pending,
    }
}

fn majority_result(voters: &BTreeSet<NodeId>, votes: &BTreeMap<NodeId, bool>) -> VoteResult {
    if voters.is_empty() {
        return VoteResult::Won;
    }

    let said = |what| {
        voters
            .iter()
            .filter(|id| votes.get(id) == Some(&what))
            .count()
    };

    let needed = majority(voters.len());
    if said(true) >= needed {
        VoteResult::Won
    } else if voters.len() - said(false) < needed {
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_with_voters(n: u64) -> Configuration {
        Configuration::of((1..=n).map(NodeId))
    }

    fn joint_config(incoming: &[u64], outgoing: &[u64]) -> Configuration {
        Configuration {
            voters: incoming.iter().copied().map(NodeId).collect(),
            voters_outgoing: outgoing.iter().copied().map(NodeId).collect(),
            ..Configuration::default()
        }
    }

    #[test]
    fn majority_sizes_for_one_to_seven_voters() {
        let table: Vec<usize> = (1..=7).map(majority).collect();
        assert_eq!(table, [1, 2, 2, 3, 3, 4, 4]);
    }

    #[test]
    fn the_committed_index_is_acknowledged_by_a_majority() {
        for (acknowledged, expected) in [
            (vec![5], 5),
            (vec![5, 3], 3),
            (vec![1, 9, 4], 4),
            (vec![9, 1, 4], 4),
            (vec![0, 0, 9], 0),
            (vec![2, 2, 7, 7], 2),
            (vec![1, 2, 3, 4, 5], 3),
            ((1..=11).collect(), 6),
        ] {
            let of = |id: NodeId| LogIndex(acknowledged[id.0 as usize - 1]);
            assert_eq!(
                committed_index(&config_with_voters(acknowledged.len() as u64), of),
                LogIndex(expected)
            );
        }

        assert_eq!(
            committed_index(&config_with_voters(0), |_| LogIndex(9)),
            LogIndex::MAX
        );
    }

    #[test]
    fn a_joint_configuration_needs_both_majorities_to_commit() {
        let of = |id: NodeId| LogIndex([9, 8, 7, 1, 2, 3][id.0 as usize - 1]);
        for (incoming, outgoing, expected) in [
            (vec![1, 2, 3], vec![4, 5, 6], 2),
            (vec![4, 5, 6], vec![1, 2, 3], 2),
            (vec![1, 2, 3], vec![], 8),
            (vec![1, 2, 4], vec![1, 2, 3], 8),
            (vec![1], vec![1, 4], 1),
        ] {
            let committed = committed_index(&joint_config(&incoming, &outgoing), of);
            assert_eq!(committed, LogIndex(expected), "{incoming:?} {outgoing:?}");
        }
    }

    #[test]
    fn elections_are_won_lost_or_pending() {
        for (incoming, outgoing, yes, no, expected) in [
            (vec![1], vec![], vec![1], vec![], VoteResult::Won),
            (vec![1, 2], vec![], vec![1], vec![], VoteResult::Pending),
            (vec![1, 2], vec![], vec![1], vec![2], VoteResult::Lost),
            (vec![1, 2, 3], vec![], vec![1, 2], vec![3], VoteResult::Won),
            (vec![1, 2, 3], vec![], vec![1], vec![2], VoteResult::Pending),
            (vec![1, 2, 3], vec![], vec![1], vec![2, 3], VoteResult::Lost),
            (
                vec![1, 2, 3],
                vec![],
                vec![1, 9],
                vec![],
                VoteResult::Pending,
            ),
            (vec![], vec![], vec![], vec![], VoteResult::Won),
            (
                vec![1, 2, 3],
                vec![3, 4, 5],
                vec![1, 2],
                vec![],
                VoteResult::Pending,
            ),
            (
                vec![1, 2, 3],
                vec![3, 4, 5],
                vec![1, 3, 4],
                vec![],
                VoteResult::Won,
            ),
            (
                vec![1, 2, 3],
                vec![3, 4, 5],
                vec![1, 2, 3],
                vec![4, 5],
                VoteResult::Lost,
            ),
        ] {
            let granted = yes.iter().map(|id| (NodeId(*id), true));
            let refused = no.iter().map(|id| (NodeId(*id), false));
            let votes = granted.chain(refused).collect();
            let configuration = joint_config(&incoming, &outgoing);

            assert_eq!(
                vote_result(&configuration, &votes),
                expected,
                "{configuration}, {votes:?}"
            );
        }
    }
}
