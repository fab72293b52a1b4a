//! A listed node that has answered its peers, but has missed the rest of the cluster's formation.

use raft_core::Incarnation;

use super::cluster::Cluster;
use super::*;
use crate::group::Lifecycle;
use crate::group::membership::formation::ClusterFormation;
use crate::group::view::members::FormationState;
use crate::group::view::messages::FORMATION_TAG;
use crate::monitoring::Phase;

/// Starts three nodes, and returns before the first election. Nodes 1 and 2 have then recorded the first members.
fn start_cluster(unreachable: &[(u64, u64)]) -> Cluster {
    let mut cluster = Cluster::stopped(3);
    cluster.unreachable.extend(unreachable);
    for id in cluster.ids() {
        cluster.start(id);
    }

    cluster.run_until("the start of Raft", |cluster| {
        !is_forming(&cluster[1]) && !is_forming(&cluster[2])
    });
    assert_eq!(cluster.leader(), None);
    cluster
}

fn is_forming(node: &Node) -> bool {
    matches!(node.status().phase, Phase::Forming { .. })
}

/// Lets node 1 tell node 3 that the cluster `id` was formed by these nodes with these folders.
fn announce(cluster: &mut Cluster, id: u128, members: &[(u64, u128)]) {
    let formation = ClusterFormation {
        cluster: ClusterId(id),
        members: members
            .iter()
            .map(|(node, folder)| (NodeId(*node), Incarnation(*folder)))
            .collect(),
    };
    let frame = Frame::Manage {
        request: 0,
        data: [&FORMATION_TAG[..], &formation.encode()].concat().into(),
    };

    let now = cluster.now;
    let starts = cluster[1].starts();
    cluster[3].receive(now, NodeId(1), starts, vec![frame]);
    cluster.run_for(Duration::ZERO);
}

#[test]
fn a_node_that_was_offline_during_the_formation_needs_only_a_majority() {
    let _runtime = enter_runtime();
    let mut cluster = start_cluster(&[(3, 2)]);
    assert!(is_forming(&cluster[3]));
    cluster.stop(3);
    cluster.commit(1);
    cluster.stop(2);

    cluster.start(3);
    cluster.commit(3);
    assert_eq!(cluster.command_count(3), 2);

    cluster.stop(3);
    cluster.start(3);
    assert!(!is_forming(&cluster[3]));
    assert_eq!(cluster[3].cluster(), cluster[1].cluster());
}

#[test]
fn a_node_that_has_never_reached_a_listed_node_needs_only_a_majority() {
    let _runtime = enter_runtime();
    let mut cluster = start_cluster(&[(3, 2)]);
    cluster.commit(1);
    cluster.stop(2);

    cluster.commit(3);
    assert_eq!(cluster.command_count(3), 2);
}

/// Without the cluster id, a node refuses a leader that has joined in the meantime.
#[test]
fn a_node_learns_the_cluster_id_from_a_follower() {
    let _runtime = enter_runtime();
    let mut cluster = start_cluster(&[]);
    cluster.stop(3);
    cluster.commit(1);
    cluster.commit(2);

    let leader = cluster.leader().unwrap();
    cluster.unreachable = [(leader, 3), (3, leader)].into();
    cluster.start(3);
    assert_eq!(cluster[3].cluster(), None);

    cluster.run_for(Duration::from_secs(2));
    assert_eq!(cluster[3].status().last.index, LogIndex::ZERO);
    assert_eq!(cluster[3].cluster(), cluster[leader].cluster());
}

#[test]
fn a_node_that_has_joined_sends_no_formation() {
    let _runtime = enter_runtime();
    let mut cluster = start_cluster(&[(3, 2)]);
    cluster.stop(3);
    cluster.commit(1);
    cluster.stop(2);

    let recorded = &mut cluster[1].group.view.known_members.recorded;
    recorded.voters.remove(&NodeId(1));
    recorded.learners.insert(NodeId(1));

    cluster.start(3);
    cluster.run_for(Duration::from_secs(2));
    assert!(is_forming(&cluster[3]));
}

/// Otherwise, a folder that was not recovered would get the id of the recovered cluster.
#[test]
fn a_recovered_node_sends_no_formation() {
    let _runtime = enter_runtime();
    let mut cluster = start_cluster(&[(3, 2)]);
    cluster.stop(3);
    cluster.commit(1);
    cluster.stop(2);

    let remaining = [NodeId(1), NodeId(3)];
    let recorded = &mut cluster[1].group.view.known_members.recorded;
    *recorded = recorded.reduced_to(remaining);

    // Node 3 lists the remaining nodes, and only node 1 can open a connection.
    cluster.unreachable.insert((3, 1));
    cluster.start(3);
    let Lifecycle::Forming { forming, .. } = &mut cluster[3].group.view.life else {
        panic!("node 3 has recorded the first members");
    };
    *forming = FormationState::new(NodeId(3), Incarnation(3), remaining.into());

    cluster.run_for(Duration::from_secs(2));
    assert_eq!(cluster[3].cluster(), None);
}

#[test]
fn a_formation_with_another_folder_or_list_is_ignored() {
    let _runtime = enter_runtime();
    let mut cluster = start_cluster(&[(3, 2)]);

    let other_folder = [(1, 1), (2, 2), (3, 30)];
    let other_list = [(1, 1), (3, 3), (4, 4)];
    for members in [other_folder, other_list] {
        announce(&mut cluster, 7, &members);
        assert!(is_forming(&cluster[3]), "{members:?}");
        assert_eq!(cluster[3].cluster(), None, "{members:?}");
    }
}

#[test]
fn a_formation_changes_nothing_that_a_node_has_recorded() {
    let _runtime = enter_runtime();
    let mut cluster = start_cluster(&[]);

    announce(&mut cluster, 7, &[(1, 1), (2, 20), (3, 3)]);
    assert_eq!(cluster[3].cluster(), None);

    for id in [8, 9] {
        announce(&mut cluster, id, &[(1, 1), (2, 2), (3, 3)]);
        assert_eq!(cluster[3].cluster(), Some(ClusterId(8)));
    }
}
