//! New clusters: what they wait for, settings that do not apply to them, and requests while they are still forming.

use std::time::Duration;

use raft_actor::monitoring::{NodeStatus, Phase};
use raft_actor::settings::ConfigError;
use raft_actor::{Config, NodeId, Propose, ProposeError, RaftActor, StartError, WaitForEnd};

use crate::support::{Cluster, Collector, Host, Node, Requests, free_address};

/// Waits until a node of a new cluster waits for exactly these nodes.
async fn wait_until_forming(node: &Node, ids: &[u64]) {
    let waits = |seen: &NodeStatus| match &seen.phase {
        Phase::Forming { waiting_for } => waiting_for.iter().map(|(id, _)| &id.0).eq(ids),
        phase => panic!("{phase:?}"),
    };
    node.wait_for("the list of missing nodes", waits).await;
}

#[actix::test]
async fn a_new_cluster_waits_for_all_listed_nodes() {
    let mut cluster = Cluster::plain(3);
    cluster.spawn(1);
    cluster.spawn(2);
    wait_until_forming(&cluster[1], &[3]).await;
    let propose = Propose::new("too early").timeout(Duration::from_millis(300));
    let error = cluster[1].ask(propose).await.unwrap_err();
    assert!(matches!(error, ProposeError::NoLeader { .. }), "{error}");
    assert!(error.is_certainly_not_applied());

    cluster.spawn(3);
    let log = Collector::of(&cluster[2]).await;
    cluster[1].commit("now").await;
    assert_eq!(log.wait_for(1).await[0].1, "now");
}

#[actix::test]
async fn nodes_with_different_peer_lists_form_no_cluster() {
    let mut cluster = Cluster::plain(3);
    let short = [1, 2].map(|id| (NodeId(id), cluster.host(id).address.clone()));
    cluster.reconfigure(1, |config| config.peers(short));
    let cluster = cluster.start();
    let failure = cluster[1].ask(WaitForEnd).await.unwrap_err();
    assert!(failure.to_string().contains("same list"), "{failure}");
    let Phase::Forming { waiting_for } = cluster[2].status().await.phase else {
        panic!("node 2 takes part without node 1")
    };
    assert_eq!(waiting_for[0].0, NodeId(1));
}

#[actix::test]
async fn lead_refuses_a_list_of_peers_and_leaves_the_folder_usable() {
    let host = Host::new();
    let peers = [
        (NodeId(1), free_address()),
        (NodeId(2), host.address.clone()),
    ];
    let error = RaftActor::start(host.config().peers(peers.clone()).lead())
        .await
        .unwrap_err();
    assert!(
        matches!(error, StartError::Config(ConfigError::IdGiven { .. })),
        "{error}"
    );
    let config = Config::new(NodeId(2)).peers(peers).memory(host.disk);
    let node = RaftActor::spawn(config).unwrap();
    node.stop().await;
}

#[actix::test]
async fn peers_with_different_cluster_names_form_no_cluster() {
    let mut cluster = Cluster::plain(2).configure(|config| config.cluster_name("one"));
    cluster.reconfigure(2, |config| config.cluster_name("two"));
    let mut cluster = cluster.start();
    let names_setting = |seen: &NodeStatus| match &seen.phase {
        Phase::Forming { waiting_for } => waiting_for
            .iter()
            .any(|(_, reason)| reason.contains("cluster_name")),
        phase => panic!("{phase:?}"),
    };
    for node in cluster.nodes() {
        node.wait_for("the reason", names_setting).await;
    }
    cluster.reconfigure(2, |config| config.cluster_name("one"));
    cluster.restart(2).await;
    cluster[1].commit("formed").await;

    cluster.reconfigure(2, |config| config.cluster_name("two"));
    cluster.restart(2).await;
    cluster[2].commit("members ignore the names").await;
}

#[actix::test]
async fn a_new_node_refuses_a_list_with_a_duplicate_but_a_member_restarts_with_it() {
    let host = Host::new();
    let with_duplicates = || host.config().cluster([&host.address; 3]);

    let error = RaftActor::start(with_duplicates())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains(&host.address) && error.contains("twice"),
        "{error}"
    );

    for config in [host.config().cluster([&host.address]), with_duplicates()] {
        let node = Node::new(RaftActor::start(config).await.unwrap()).await;
        node.commit("a command").await;
        node.stop().await;
    }
}
