//! Which node leads while a system clock is wrong.

use super::cluster::Cluster;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster in which node 1 has the highest priority, but has handed over to node 2 because of its clock.
fn after_first_handover() -> Cluster {
    let mut cluster = Cluster::new(3);
    let change = ChangeMembership::new().priority(NodeId(1), 9);
    cluster
        .ask(1, |node, now| node.change_membership(now, change))
        .unwrap();

    cluster.wrong_clocks.insert(1);
    cluster.run_until("the handover", |cluster| cluster.leader() == Some(2));
    cluster
}

#[track_caller]
fn assert_keeps_leading(cluster: &mut Cluster, id: u64) {
    cluster.run_until("the successor", |cluster| cluster.leader() == Some(id));
    let leadership = cluster.leadership();
    cluster.run_for(10 * SECOND);
    assert_eq!(cluster.leadership(), leadership);
}

#[test]
fn a_node_hands_over_again_while_its_first_successor_is_down() {
    let _runtime = enter_runtime();
    let mut cluster = after_first_handover();
    cluster.stop(2);
    cluster.transfer_leadership(1).unwrap();
    assert_keeps_leading(&mut cluster, 3);

    // After a restart, node 3 cannot tell which of the two clocks is right.
    cluster.stop(3);
    cluster.start(3);
    assert_keeps_leading(&mut cluster, 3);

    cluster.wrong_clocks.clear();
    cluster.run_until("the preferred leader", |cluster| {
        cluster.leader() == Some(1)
    });
}

#[test]
fn a_node_that_gets_the_leadership_back_hands_over_less_and_less_often() {
    let _runtime = enter_runtime();
    let mut cluster = after_first_handover();

    for pause in [10 * SECOND, 20 * SECOND] {
        let handed_over_at = cluster.now;
        cluster.transfer_leadership(1).unwrap();
        cluster.run_until("the handover", |cluster| cluster.leader() != Some(1));
        assert_eq!(cluster.now - handed_over_at, pause);
    }
}

#[test]
fn every_node_knows_that_the_priority_of_a_node_with_a_wrong_clock_does_not_count() {
    let _runtime = enter_runtime();
    let mut cluster = after_first_handover();
    cluster.run_for(SECOND);

    for id in cluster.ids() {
        let published = &cluster[id].published_state;
        assert_eq!(*published.unfit_to_lead.borrow(), [NodeId(1)], "node {id}");
    }
}
