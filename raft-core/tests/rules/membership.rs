//! Automatic membership changes, and what a leader remembers about members during changes.

use std::collections::BTreeSet;

use raft_core::membership::{Change, Configuration, MemberChange, apply};
use raft_core::{Effect, Entry, EntryKind, Input, LogId, LogIndex, NodeId, Term};

use super::{advance_ticks, answer_heartbeat, commit_change, commit_log, ids, tick_leader};
use crate::support::node::{Node, config, entry};

const NODE_2: NodeId = NodeId(2);

fn join(id: u64) -> MemberChange {
    MemberChange::Join(NodeId(id))
}

fn auto_change(steps: &[MemberChange]) -> Change {
    Change::Auto(steps.to_vec())
}

/// Returns a leader that is the only voter, with node 2 as a learner that is up to date.
fn sole_voter_with_learner() -> Node {
    let mut node = Node::leader(config(1), 1, &[1]);
    node.confirm_writes();
    commit_change(&mut node, auto_change(&[join(2)]), &[]);
    let last = node.raft.last().index.0;
    node.acknowledge(2, last);
    assert!(node.raft.has_caught_up(NODE_2));
    node
}

/// Only the leader leaves a joint configuration automatically. A follower may know that the joint configuration is
/// committed before it has received the next configuration.
#[test]
fn a_follower_rejects_membership_changes() {
    let steps = vec![
        MemberChange::AddVoter(NodeId(4)),
        MemberChange::Remove(NodeId(3)),
    ];
    let enter = Change::EnterJoint {
        steps,
        auto_leave: true,
    };
    let joint = apply(&Configuration::of(ids([1, 2, 3])), &enter).unwrap();
    let kind = EntryKind::Configuration;
    let joint = Entry::new(Term(1), LogIndex(1), kind, joint.encode());
    let mut node = Node::new(1, None, &[]);
    node.receive_append(2, 1, LogId::ZERO, &[joint], 1);
    node.confirm_writes();
    advance_ticks(&mut node, 5);
    assert_eq!(
        (node.commit_index(), node.raft.last().index),
        (1, LogIndex(1))
    );
    assert!(node.raft.configuration().is_joint());
}

/// An unrelated membership change does not reset how long a voter has been behind, or whether a learner is up to date.
#[test]
fn a_change_keeps_the_tracked_progress_of_other_members() {
    let mut node = Node::leader(config(3), 1, &[1]);
    commit_log(&mut node, &[2]);
    tick_leader(&mut node, 5, &[2]);
    assert_eq!(node.raft.overdue_ticks(NodeId(3)), Some(5));
    commit_change(
        &mut node,
        auto_change(&[MemberChange::AddLearner(NodeId(4))]),
        &[2],
    );
    assert_eq!(node.raft.overdue_ticks(NodeId(3)), Some(5));

    let mut node = sole_voter_with_learner();
    commit_change(
        &mut node,
        auto_change(&[MemberChange::AddLearner(NodeId(3))]),
        &[],
    );
    assert!(node.raft.has_caught_up(NODE_2));
}

/// A learner becomes a voter only if it has the latest entries and responds to the leader.
#[test]
fn a_learner_that_is_behind_or_silent_is_not_up_to_date() {
    let mut silent = sole_voter_with_learner();
    advance_ticks(&mut silent, 10);
    assert!(!silent.raft.has_caught_up(NODE_2));

    let mut cut_off = sole_voter_with_learner();
    cut_off.step(Input::PeerUnreachable(NODE_2));
    assert!(!cut_off.raft.has_caught_up(NODE_2));
    let effects = advance_ticks(&mut cut_off, 2);
    answer_heartbeat(&mut cut_off, 2, &effects);
    assert!(
        !cut_off.raft.has_caught_up(NODE_2),
        "its log was not compared"
    );

    let mut slow = sole_voter_with_learner();
    let had = slow.raft.last().index.0;
    for _ in 0..20 {
        slow.step(Input::Propose(vec!["a".into()]));
        slow.confirm_writes();
        slow.step(Input::Tick);
        slow.acknowledge(2, had);
    }
    assert!(!slow.raft.has_caught_up(NODE_2));
}

/// If an operator has requested a promotion, the learner has to catch up once more, which proves that it is running.
#[test]
fn a_requested_promotion_is_pending_until_the_role_changes() {
    let wanted = || {
        let mut node = sole_voter_with_learner();
        node.step(Input::ChangeMembership(auto_change(&[join(2)])));
        assert!(node.raft.is_promotion_pending(NODE_2));
        node
    };
    // Repeating the promotion request does not reset the time for which the learner has been overdue.
    let mut node = wanted();
    advance_ticks(&mut node, 5);
    node.step(Input::ChangeMembership(auto_change(&[join(2)])));
    assert_eq!(node.raft.overdue_ticks(NODE_2), Some(5));
    // The promotion stays pending if the learner gets a new disk.
    node.step(Input::PeerForgot(NODE_2));
    assert!(node.raft.is_promotion_pending(NODE_2));
    node.step(Input::ChangeMembership(auto_change(&[
        MemberChange::AddLearner(NODE_2),
    ])));
    assert!(!node.raft.is_promotion_pending(NODE_2));
    // If two changes contradict each other, the later one counts.
    let mut node = sole_voter_with_learner();
    let steps = [join(2), MemberChange::AddLearner(NODE_2)];
    node.step(Input::ChangeMembership(auto_change(&steps)));
    assert!(!node.raft.is_promotion_pending(NODE_2));
}

/// The leader replicates to a removed node until the node answers a heartbeat that informs it of its removal.
#[test]
fn a_removed_node_receives_the_log_until_it_answers() {
    let mut node = Node::leader(config(3), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    commit_change(
        &mut node,
        auto_change(&[MemberChange::Remove(NodeId(3))]),
        &[2],
    );
    let last = node.raft.last().index.0;
    node.acknowledge(3, last);
    let fed = |node: &Node| node.raft.status().peers.iter().any(|p| p.id == NodeId(3));
    // The first heartbeat that informs node 3 of its removal is lost.
    tick_leader(&mut node, 2, &[2]);
    let effects = tick_leader(&mut node, 2, &[2]);
    assert!(fed(&node));
    answer_heartbeat(&mut node, 3, &effects);
    tick_leader(&mut node, 1, &[2]);
    assert!(!fed(&node));
}

/// The last row of the table in `promotion`: if a change would leave an even number of voters, a learner that is up to
/// date replaces the removed voter in the same change.
#[test]
fn a_learner_replaces_a_removed_voter_in_the_same_change() {
    let remove = |id: u64| MemberChange::Remove(NodeId(id));
    for (voters, ready, steps, expected) in [
        (3, true, vec![remove(3)], vec![1, 2, 9]),
        (3, false, vec![remove(3)], vec![1, 2]),
        (3, true, vec![remove(3), join(9), remove(9)], vec![1, 2]),
        (
            3,
            true,
            vec![MemberChange::AddVoter(NodeId(5))],
            vec![1, 2, 3, 5],
        ),
        (5, true, vec![remove(4), remove(5)], vec![1, 2, 3]),
    ] {
        let mut node = Node::leader(config(voters), 1, &[1]);
        let others: Vec<u64> = (2..=voters).collect();
        commit_log(&mut node, &others);
        commit_change(&mut node, auto_change(&[join(9)]), &others);
        if ready {
            let last = node.raft.last().index.0;
            node.acknowledge(9, last);
        }

        let effects = node.step(Input::ChangeMembership(auto_change(&steps)));
        let next = effects.iter().find_map(|effect| match effect {
            Effect::ConfigurationChanged(next) => Some(next.voters.clone()),
            _ => None,
        });
        let expected: BTreeSet<NodeId> = expected.into_iter().map(NodeId).collect();
        assert_eq!(next, Some(expected), "{steps:?}");
    }
}

/// Returns the leader of five voters, whose `running` followers have answered for an election timeout. Nodes 6 and 7
/// have just joined.
fn five_voters_and_two_new_nodes(running: &[u64]) -> Node {
    let mut node = Node::leader(config(5), 1, &[1]);
    commit_log(&mut node, &[2, 3, 4, 5]);
    tick_leader(&mut node, 10, running);
    commit_change(&mut node, auto_change(&[join(6), join(7)]), running);
    node
}

/// Passes `count` ticks to a leader whose `followers` acknowledge everything, and returns its voters.
fn voters_after_ticks(node: &mut Node, count: u32, followers: &[u64]) -> Vec<u64> {
    for _ in 0..count {
        tick_leader(node, 1, followers);
        let last = node.raft.last().index.0;
        for follower in followers {
            node.acknowledge(*follower, last);
        }
        node.confirm_writes();
    }
    node.raft
        .configuration()
        .voters
        .iter()
        .map(|id| id.0)
        .collect()
}

/// If both new nodes were simply added, there would be seven voters, and nodes 1 to 3 would no longer be a majority.
#[test]
fn new_nodes_replace_overdue_voters_instead_of_raising_the_majority() {
    let mut node = five_voters_and_two_new_nodes(&[2, 3]);
    assert_eq!(
        voters_after_ticks(&mut node, 500, &[2, 3, 6, 7]),
        [1, 2, 3, 4, 5]
    );
    assert_eq!(
        voters_after_ticks(&mut node, 100, &[2, 3, 6, 7]),
        [1, 2, 3, 6, 7]
    );
}

#[test]
fn new_nodes_are_promoted_when_an_overdue_voter_returns() {
    let mut node = five_voters_and_two_new_nodes(&[2, 3, 4]);
    let voters = voters_after_ticks(&mut node, 50, &[2, 3, 4, 6, 7]);
    assert_eq!(voters, [1, 2, 3, 4, 5]);
    let voters = voters_after_ticks(&mut node, 5, &[2, 3, 4, 5, 6, 7]);
    assert_eq!(voters, [1, 2, 3, 4, 5, 6, 7]);
}

/// Two voters would normally make the leader promote a spare. Here, that promotion would undo the requested change.
#[test]
fn a_leader_that_becomes_a_spare_does_not_promote_itself() {
    let mut node = Node::leader(config(3), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    let steps = [MemberChange::AddLearner(NodeId(1)), join(1)];
    node.step(Input::ChangeMembership(auto_change(&steps)));
    // A joint change needs two entries.
    for _ in 0..2 {
        let last = node.raft.last().index.0;
        node.confirm_writes();
        node.acknowledge(2, last);
        node.acknowledge(3, last);
    }
    let configuration = node.raft.configuration();
    assert_eq!(configuration.voters, BTreeSet::from([NODE_2, NodeId(3)]));
    assert_eq!(configuration.joining, BTreeSet::from([NodeId(1)]));
}

#[test]
fn a_new_leader_promotes_a_learner_on_request() {
    let mut config = config(3);
    config.initial = apply(&config.initial, &auto_change(&[join(4)])).unwrap();
    let mut node = Node::leader(config, 1, &[1]);
    commit_log(&mut node, &[2, 3, 4]);
    node.step(Input::ChangeMembership(auto_change(&[join(4)])));
    assert!(node.raft.is_promotion_pending(NodeId(4)));
    assert_eq!(voters_after_ticks(&mut node, 5, &[2, 3, 4]), [1, 2, 3, 4]);
}

/// A joining node does not know the members before it receives a configuration, so it cannot take a snapshot yet.
#[test]
fn a_snapshot_needs_a_configuration() {
    let mut node = Node::with_config(config(0), &crate::support::disk::Disk::default());
    node.receive_append(2, 1, LogId::ZERO, &[entry(1, 1)], 1);
    node.confirm_writes();
    assert_eq!(node.raft.handed_out(), LogIndex(1));
    assert_eq!(node.raft.snapshot_at(LogIndex(1)), None);
}
