//! Tests clusters of one, three and five nodes with restarts, paused nodes and the loss of a majority.

use std::sync::Arc;

use harness::chat::node::Node;
use harness::chat::output::Outcome;
use processes::Signal;

use crate::{
    TIMEOUT, assert_all_deliver, delivered_texts, new_cluster, start_cluster, use_default_timeout,
    wait_delivery,
};

#[test]
fn a_single_node_commits_before_and_after_a_restart() {
    let mut cluster = new_cluster("single", 1);
    use_default_timeout(cluster.node_args_mut(1).unwrap(), "--election-timeout");
    let leader = cluster.start_all().unwrap();
    assert_eq!(leader, 1);
    assert_all_deliver(&cluster, "alone");
    cluster.kill(&[1]).unwrap();
    cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "again");
}

#[test]
fn five_nodes_tolerate_two_failures() {
    let (mut cluster, leader) = start_cluster("five", 5);
    assert_all_deliver(&cluster, "all");
    let other = leader % 5 + 1;
    cluster.kill(&[leader, other]).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "three");
    cluster.start(leader).unwrap();
    cluster.start(other).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "five");
}

#[test]
fn a_restart_replays_the_history() {
    let (mut cluster, _) = start_cluster("restart", 3);
    assert_all_deliver(&cluster, "before");
    let history = |node: &Arc<Node>| node.output.lock().deliveries.clone();
    let before: Vec<_> = cluster.running_nodes().iter().map(history).collect();
    cluster.stop_all().unwrap();
    // Restart all nodes: a node replays its messages only after a leader is elected and reports the commit index.
    cluster.start_all().unwrap();
    for (node, before) in cluster.running_nodes().iter().zip(before) {
        let count = before.len();
        let after = node.wait(TIMEOUT, "its history", |printed| {
            (printed.deliveries.len() >= count).then(|| printed.deliveries.clone())
        });
        assert_eq!(after.unwrap(), before);
    }
    assert_all_deliver(&cluster, "after");
}

#[test]
fn a_paused_leader_is_replaced_and_resumes_as_a_follower() {
    let (cluster, leader) = start_cluster("paused", 3);
    assert_all_deliver(&cluster, "before");
    let paused = cluster.node(leader).unwrap();
    paused.signal(Signal::STOP);
    let other = cluster.node(leader % 3 + 1).unwrap();
    // A message that was forwarded to the paused leader may be lost. Retry until one is acknowledged.
    let deadline = std::time::Instant::now() + TIMEOUT;
    let mut number = 0;
    let index = loop {
        number += 1;
        match other
            .wait_for_outcome(other.send(&format!("without it {number}")), TIMEOUT)
            .unwrap()
        {
            Outcome::Ack(index) => break index,
            failed => assert!(std::time::Instant::now() < deadline, "{failed:?}"),
        }
    };
    paused.signal(Signal::CONT);
    wait_delivery(&paused, |delivery| delivery.index == index);
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "after");
}

#[test]
fn a_minority_acknowledges_nothing_and_recovers() {
    let mut cluster = new_cluster("minority", 3);
    for id in cluster.ids() {
        use_default_timeout(cluster.node_args_mut(id).unwrap(), "--propose-timeout");
    }
    let leader = cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "before");

    let others: Vec<_> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .collect();
    cluster.kill(&others).unwrap();
    let node = cluster.node(leader).unwrap();
    let outcome = node
        .wait_for_outcome(node.send("too few to hear it"), TIMEOUT)
        .unwrap();
    assert!(!matches!(outcome, Outcome::Ack(_)), "{outcome:?}");

    for id in others {
        cluster.start(id).unwrap();
    }
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "after");

    let copies = delivered_texts(&node)
        .iter()
        .filter(|text| *text == "too few to hear it")
        .count();
    let max_copies = usize::from(matches!(outcome, Outcome::Unknown(_)));
    assert!(
        copies <= max_copies,
        "{outcome:?}, and it stands {copies} times in the log"
    );
}
