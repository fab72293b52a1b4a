//! To which voter the leadership is transferred, and when.

use raft_core::membership::{Change, MemberChange};
use raft_core::{Config, Effect, Input, NodeId, OpenMessage, PeerState, Rejection, Round};

use super::{advance_ticks, answer_round, commit_log, sent_to, tick_leader};
use crate::support::node::{Node, config};

/// Returns the settings for three voters, of which `id` has a higher priority than the others, and learner 9 with the
/// highest priority.
fn config_preferring(id: u64) -> Config {
    let mut config = config(3);
    config.initial.learners.insert(NodeId(9));
    config.initial.priorities = [(NodeId(9), 9), (NodeId(id), 7)].into();
    config
}

fn transfer_target(node: &Node) -> Option<u64> {
    node.raft.status().transfer.map(|to| to.0)
}

fn request_transfer(node: &mut Node, to: Option<u64>) -> Vec<Effect> {
    let to = to.map(NodeId);
    node.step(Input::TransferLeadership { to })
}

/// Before an entry of its own term is committed, a leader does not know its commit index.
#[test]
fn a_new_leader_rejects_transfers() {
    let mut node = Node::leader(config(3), 1, &[1]);
    let refused = Effect::Rejected(Rejection::NotReady);
    assert_eq!(request_transfer(&mut node, Some(2)), [refused]);
}

/// Node 3 and learner 9 have the whole log, and node 2 lacks some entries. Calls `happens`, and returns the node that
/// the leader then selects as the transfer target.
fn default_target_after(happens: impl Fn(&mut Node)) -> Option<u64> {
    let mut config = config(3);
    config.initial.learners.insert(NodeId(9));
    let mut node = Node::leader(config, 1, &[1]);
    commit_log(&mut node, &[2, 3, 9]);
    node.step(Input::Propose(vec!["a".into()]));
    commit_log(&mut node, &[3, 9]);
    happens(&mut node);
    request_transfer(&mut node, None);
    transfer_target(&node)
}

#[test]
fn the_default_transfer_target_is_an_active_replicating_voter() {
    assert_eq!(default_target_after(|_| {}), Some(3));
    let silent = |node: &mut Node| drop(tick_leader(node, 20, &[2]));
    assert_eq!(default_target_after(silent), Some(2));
    let cut_off = |node: &mut Node| {
        node.step(Input::PeerUnreachable(NodeId(3)));
        assert_eq!(node.raft.status().peers[1].state, PeerState::Probe);
    };
    assert_eq!(default_target_after(cut_off), Some(2));
}

#[test]
fn a_removed_leader_transfers_to_a_voter() {
    let mut node = Node::leader(config_preferring(3), 1, &[1]);
    commit_log(&mut node, &[2, 3, 9]);
    let remove = Change::Auto(vec![MemberChange::Remove(NodeId(1))]);
    node.step(Input::ChangeMembership(remove));
    let last = node.raft.last().index.0;
    node.acknowledge(9, last);
    node.acknowledge(2, last);
    let effects = node.acknowledge(3, last);
    let told = [2, 3, 9].map(|to| {
        let messages = sent_to(&effects, to);
        let now = |message: &OpenMessage| matches!(message, OpenMessage::TimeoutNow(_));
        messages.iter().any(now)
    });
    assert_eq!(told, [false, true, false]);
}

/// Nodes 2 to 4 have the entry that removes the leader. Node 3 would be the preferred target, but has been silent for a
/// long time.
#[test]
fn a_removed_leader_transfers_to_an_active_voter() {
    let mut config = config(5);
    config.initial.priorities = [(NodeId(3), 7)].into();
    config.append_entries_max = 1;
    let mut node = Node::leader(config, 1, &[1]);
    commit_log(&mut node, &[2, 4, 5]);
    let remove = Change::Auto(vec![MemberChange::Remove(NodeId(1))]);
    node.step(Input::ChangeMembership(remove));
    node.confirm_writes();
    let last = node.raft.last().index.0;
    node.acknowledge(2, last);
    node.acknowledge(3, last);
    tick_leader(&mut node, 19, &[2, 4, 5]);
    // The quorum was checked, and no node has sent a message since.
    advance_ticks(&mut node, 1);
    let effects = node.acknowledge(4, last);
    let told = |to| {
        let now = |message: &OpenMessage| matches!(message, OpenMessage::TimeoutNow(_));
        sent_to(&effects, to).iter().any(now)
    };
    assert_eq!([2, 3, 4, 5].map(told), [true, false, false, false]);
}

/// The leader transfers to a voter with a higher priority at a quorum check, which takes place every 10 ticks.
#[test]
fn a_leader_transfers_to_a_higher_priority_at_a_quorum_check() {
    let offered = |id, entries_max, happens: &dyn Fn(&mut Node)| {
        let mut config = config_preferring(id);
        config.append_entries_max = entries_max;
        let mut node = Node::leader(config, 1, &[1]);
        commit_log(&mut node, &[2, 3, 9]);
        tick_leader(&mut node, 8, &[2, 3, 9]);
        happens(&mut node);
        tick_leader(&mut node, 2, &[2, 3, 9]);
        transfer_target(&node)
    };
    let propose = |node: &mut Node| drop(node.step(Input::Propose(vec!["a".into(); 3])));
    assert_eq!(offered(2, 3, &|_| {}), Some(2));
    assert_eq!(offered(1, 3, &|_| {}), None, "it leads");
    assert_eq!(offered(2, 3, &propose), Some(2));
    assert_eq!(offered(2, 2, &propose), None, "it is too far behind");
    let unreliable = |node: &mut Node| node.raft.set_unreliable([NodeId(2)].into());
    assert_eq!(offered(2, 3, &unreliable), None, "it is unreliable");
    let change = |node: &mut Node| {
        let add = Change::Auto(vec![MemberChange::AddLearner(NodeId(8))]);
        node.step(Input::ChangeMembership(add));
    };
    assert_eq!(offered(2, 3, &change), None, "a change is under way");
    let elsewhere = |node: &mut Node| drop(request_transfer(node, Some(3)));
    assert_eq!(offered(2, 3, &elsewhere), Some(3), "it goes elsewhere");
}

/// Each automatic transfer that fails costs an election timeout without writes.
#[test]
fn a_failed_automatic_transfer_is_repeated_after_longer_and_longer_waits() {
    let mut node = Node::leader(config_preferring(2), 1, &[1]);
    commit_log(&mut node, &[2, 3, 9]);
    let mut checks = Vec::new();
    for _ in 0..8 {
        let waits = |_: &u32| {
            tick_leader(&mut node, 10, &[2, 3, 9]);
            transfer_target(&node).is_some()
        };
        checks.push((1..).find(waits).unwrap());
    }
    assert_eq!(checks, [1, 11, 21, 41, 81, 161, 321, 321]);
}

/// The leader does not transfer automatically to a voter whose log may differ from its own.
#[test]
fn a_voter_that_is_being_probed_is_not_a_transfer_target() {
    let mut node = Node::leader(config_preferring(2), 1, &[1]);
    commit_log(&mut node, &[3]);
    for _ in 0..12 {
        answer_round(&mut node, 2, Round(0));
        answer_round(&mut node, 3, Round(0));
        advance_ticks(&mut node, 1);
    }
    assert_eq!(node.raft.status().peers[0].state, PeerState::Probe);
    assert_eq!(transfer_target(&node), None);
}
