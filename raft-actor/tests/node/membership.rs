//! Nodes that create and join clusters, move, and are replaced. The tests use real actors and sockets, and disks in
//! memory.

use std::net::TcpListener;
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::join_all;
use raft_actor::errors::{JoinError, Refusal};
use raft_actor::members::{ChangeMembership, Invite, Role, TransferLeadership};
use raft_actor::monitoring::{NodeStatus, Phase};
use raft_actor::settings::ConfigError;
use raft_actor::{Config, MemoryDisk, NodeId, RaftActor, StartError, Step};

use crate::support::{
    Cluster, Host, LIMIT, NEVER, Node, Requests, STEADY, election_timeout, free_address,
    three_nodes, wait_for,
};

#[actix::test]
async fn nodes_can_join_through_any_member() {
    let (hosts, nodes) = three_nodes().await;
    assert_eq!(nodes.each_ref().map(|node| node.id.0), [1, 2, 3]);
    for node in &nodes {
        node.commit("from each").await;
    }
    let clusters = nodes.each_ref().map(|node| node.status());
    let mut seen = Vec::new();
    for status in clusters {
        let status = status.await;
        let addresses: Vec<_> = status
            .members
            .iter()
            .map(|member| member.address.clone())
            .collect();
        assert_eq!(addresses, hosts.each_ref().map(|host| host.address.clone()));
        seen.push(status.cluster.unwrap());
    }
    assert_eq!(seen[0], seen[1]);
    assert_eq!(seen[0], seen[2]);
}

#[actix::test]
async fn lead_join_and_spawn_all_restart_a_member() {
    let (hosts, nodes) = three_nodes().await;
    nodes[1].commit("before").await;
    let ids = nodes.each_ref().map(|node| node.id);
    for node in &nodes {
        node.stop().await;
    }
    let nodes = [
        hosts[0].lead().await,
        hosts[1].join(&[&hosts[0], &hosts[2]]).await,
        hosts[2].spawn().await,
    ];
    assert_eq!(nodes.each_ref().map(|node| node.id), ids);
    nodes[2].commit("after").await;
    let status = nodes[2].status().await;
    assert_eq!(status.configuration.voters.len(), 3);
}

/// Starts a join that fails when the node has received its id, before the node has stored it.
async fn join_until_admitted(host: &Host, at: &Host) {
    let config = host
        .config()
        .at_step(|step| assert_ne!(step, Step::JoinTold));
    let joining = actix_rt::spawn(RaftActor::start(config.join([at.address.clone()])));
    assert!(joining.await.unwrap_err().is_panic());
    // The tasks of the failed start free the address a moment later.
    wait_for("a free address", async || {
        TcpListener::bind(&host.address).ok()
    })
    .await;
}

#[actix::test]
async fn a_repeated_join_returns_the_same_id() {
    let hosts = [Host::new(), Host::new()];
    let first = hosts[0].lead().await;
    for _ in 0..3 {
        join_until_admitted(&hosts[1], &hosts[0]).await;
    }
    let second = hosts[1].join(&[&hosts[0]]).await;
    second.commit("in").await;
    assert_eq!(second.id, NodeId(2));
    assert_eq!(first.status().await.configuration.members().len(), 2);
}

#[actix::test]
async fn nodes_that_join_together_get_different_ids() {
    let lead = Host::new();
    let first = lead.lead().await;
    let hosts: Vec<_> = (0..4).map(|_| Host::new()).collect();
    let mut nodes = join_all(hosts.iter().map(async |host| host.join(&[&lead]).await)).await;
    nodes.push(first);
    nodes.sort_by_key(|node| node.id);
    let ids: Vec<_> = nodes.iter().map(|node| node.id.0).collect();
    assert_eq!(ids, [1, 2, 3, 4, 5]);
    nodes[0]
        .wait_for_voters(&nodes.iter().collect::<Vec<_>>())
        .await;
}

#[actix::test]
async fn a_permanent_learner_only_votes_when_promoted() {
    let (hosts, nodes) = three_nodes().await;
    let host = Host::new();
    let config = host.config().learner(true);
    let actor = RaftActor::start(config.join([&hosts[1].address]))
        .await
        .unwrap();
    let learner = Node::new(actor).await;
    nodes[0].commit("for the learner").await;
    wait_for("the learner to have it all", async || {
        let theirs = learner.status().await;
        let ours = nodes[0].status().await;
        (theirs.applied == ours.applied).then_some(())
    })
    .await;
    let configuration = learner.status().await.configuration;
    assert!(configuration.learners.contains(&learner.id) && configuration.joining.is_empty());
    let change = ChangeMembership::new().promote(learner.id);
    learner.ask_ok(change).await;
    nodes[0]
        .wait_for_voters(&[&nodes[0], &nodes[1], &nodes[2], &learner])
        .await;
}

#[actix::test]
async fn a_wiped_node_rejoins_and_replaces_its_old_member() {
    let (hosts, nodes) = three_nodes().await;
    let [first, second, third] = nodes;
    third.stop().await;
    // `lead` does not start a second cluster at the address of a node that others try to reach.
    let wiped = hosts[2].with_empty_disk();
    match RaftActor::start(wiped.config().lead()).await {
        Err(StartError::Join(JoinError::Expected { node, .. })) => assert_eq!(node, third.id),
        other => panic!("{other:?}"),
    }
    // A single call to `join` is enough. The wiped node gets a new id, and its old id is removed from the cluster.
    let fourth = wiped.join(&[&hosts[0]]).await;
    assert_eq!(fourth.id, NodeId(4));
    first.wait_for_voters(&[&first, &second, &fourth]).await;
    fourth.commit("back").await;
    assert_eq!(first.status().await.configuration.last_id, third.id);
}

/// Returns the refusal with which a join has failed.
#[track_caller]
pub(crate) fn refusal(joined: Result<Addr<RaftActor>, StartError>) -> Refusal {
    match joined {
        Err(StartError::Join(JoinError::Refused { refusal, .. })) => *refusal,
        other => panic!("{other:?}"),
    }
}

#[actix::test]
async fn only_a_stopped_member_can_be_replaced() {
    let (hosts, nodes) = three_nodes().await;
    let [first, second, third] = nodes;
    let host = Host::new();
    let replacing =
        |id| RaftActor::start(host.config().replacing(id).join([hosts[0].address.clone()]));
    let refused = refusal(replacing(second.id).await);
    assert_eq!(refused, Refusal::Alive { node: second.id });
    let refused = refusal(replacing(NodeId(9)).await);
    assert_eq!(refused, Refusal::UnknownNode { node: NodeId(9) });
    third.stop().await;
    let fourth = Node::new(replacing(third.id).await.unwrap()).await;
    first.wait_for_voters(&[&first, &second, &fourth]).await;
}

#[actix::test]
async fn an_unreachable_node_cannot_join() {
    let (hosts, nodes) = three_nodes().await;
    let before = nodes[0].status().await;
    let host = Host::new();
    let unreachable = free_address();
    let config = host.config().advertise(&unreachable);
    let refused = refusal(RaftActor::start(config.join([&hosts[1].address])).await);
    assert_eq!(
        refused,
        Refusal::Unreachable {
            address: unreachable
        }
    );
    let after = nodes[0].status().await;
    assert_eq!(after.configuration, before.configuration);
}

#[actix::test]
async fn joins_can_be_turned_off() {
    let hosts = [Host::new(), Host::new()];
    let actor = RaftActor::start(hosts[0].config().accept_joins(false).lead())
        .await
        .unwrap();
    let _first = Node::new(actor).await;
    let refused = refusal(hosts[1].try_join(&[&hosts[0]]).await);
    assert_eq!(refused, Refusal::NoJoins);
}

#[actix::test]
async fn a_member_cannot_join_another_cluster() {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let one = hosts[0].lead().await;
    let two = hosts[1].join(&[&hosts[0]]).await;
    let other = hosts[2].lead().await;
    let cluster =
        async |of: &Node| wait_for("the cluster to form", async || of.status().await.cluster).await;
    let ids = (cluster(&one).await, cluster(&other).await);
    assert_ne!(ids.0, ids.1);
    two.stop().await;
    match hosts[1].try_join(&[&hosts[2]]).await {
        Err(StartError::Join(JoinError::OtherCluster { ours, .. })) => assert_eq!(ours, ids.0),
        other => panic!("{other:?}"),
    }
    // If one of the given addresses belongs to the node's own cluster, the node rejoins that cluster.
    let two = hosts[1].join(&[&hosts[2], &hosts[0]]).await;
    two.commit("still here").await;
    assert_eq!(other.status().await.configuration.members().len(), 1);
}

#[actix::test]
async fn members_learn_the_address_of_a_moved_node() {
    let (hosts, nodes) = three_nodes().await;
    let [first, second, third] = nodes;
    third.stop().await;
    let moved = hosts[2].with_new_address();
    let third = moved.spawn().await;
    third.commit("from elsewhere").await;
    let knows = |seen: &NodeStatus| seen.configuration.about[&third.id].address == moved.address;
    for node in [&first, &second, &third] {
        node.wait_for("the new address", knows).await;
    }
}

#[actix::test]
async fn all_nodes_can_move_at_the_same_time() {
    let (hosts, nodes) = three_nodes().await;
    for node in &nodes {
        node.stop().await;
    }
    let moved = hosts.each_ref().map(Host::with_new_address);
    let nodes = [
        moved[0].lead().await,
        moved[1].join(&[&moved[0]]).await,
        moved[2].join(&[&moved[0], &moved[1]]).await,
    ];
    nodes[2].commit("all elsewhere").await;
}

#[actix::test]
async fn any_member_can_invite_a_waiting_node() {
    let (_, nodes) = three_nodes().await;
    let host = Host::new();
    let waiting = {
        let host = host.clone();
        actix_rt::spawn(async move { host.join(&[]).await })
    };
    let id = wait_for("an accepted invitation", async || {
        let invite = Invite::new(&host.address).timeout(LIMIT);
        nodes[2].ask(invite).await.ok()
    })
    .await;
    let fourth = waiting.await.unwrap();
    assert_eq!(fourth.id, id);
    fourth.commit("invited").await;
}

#[actix::test]
async fn nodes_can_join_a_cluster_with_listed_peers() {
    let mut cluster = Cluster::new(3).start();
    cluster[1].commit("formed").await;
    let fourth = Host::new().join(&[cluster.host(3)]).await;
    assert_eq!(fourth.id, NodeId(4));
    fourth.commit("a fourth").await;
    // The configured list of peers defines the initial members. After the cluster has formed, the list only provides
    // addresses.
    cluster.restart(2).await;
    cluster[2].commit("with the list of before").await;
}

#[actix::test]
async fn invalid_starts_return_errors() {
    let host = Host::new();
    let given = Config::new(NodeId(3))
        .peers([(NodeId(3), host.address.clone())])
        .memory(MemoryDisk::new());
    let id_given = |result: Result<Addr<RaftActor>, StartError>| {
        matches!(
            result,
            Err(StartError::Config(ConfigError::IdGiven { id: NodeId(3) }))
        )
    };
    assert!(id_given(RaftActor::start(given.clone().lead()).await));
    assert!(id_given(
        RaftActor::start(given.join(["127.0.0.1:1"])).await
    ));

    assert!(matches!(
        RaftActor::spawn(host.config()),
        Err(StartError::Config(ConfigError::NoCluster))
    ));

    match RaftActor::start(
        host.config()
            .join_timeout(Duration::from_secs(1))
            .join([free_address()]),
    )
    .await
    {
        Err(StartError::Join(JoinError::TimedOut { asked, .. })) => assert_eq!(asked.len(), 1),
        other => panic!("{other:?}"),
    }

    // An invalid address is refused at once, whatever the timeout is.
    for (address, expected) in [
        ("http://127.0.0.1:7001", "write 127.0.0.1:7001"),
        ("127.0.0.1", "host:port"),
        ("${POD}:7001", "placeholder"),
        (host.address.as_str(), "give the address of a member"),
    ] {
        let error = RaftActor::start(host.config().join([address]))
            .await
            .unwrap_err();
        assert!(matches!(
            error,
            StartError::Join(JoinError::InvalidAddress { .. })
        ));
        assert!(error.to_string().contains(expected), "{error}");
    }

    // The failed starts have changed nothing, so the node can still create a cluster with the same disk.
    let node = host.lead().await;
    assert!(matches!(node.status().await.phase, Phase::Running));
    node.wait_for("it to lead", |it| it.role == Role::Leader)
        .await;
}

#[actix::test]
async fn a_member_that_never_starts_is_removed() {
    let hosts = [Host::new(), Host::new()];
    let config = hosts[0].config().pending_member_timeout(5 * STEADY);
    let first = Node::new(RaftActor::start(config.lead()).await.unwrap()).await;
    join_until_admitted(&Host::new(), &hosts[0]).await;
    wait_for("it to be removed", async || {
        let configuration = first.status().await.configuration;
        (configuration.members().len() == 1).then_some(())
    })
    .await;
    // The id of the node that never started is not assigned again.
    let third = hosts[1].join(&[&hosts[0]]).await;
    assert_eq!(third.id, NodeId(3));
    third.commit("in").await;
}

/// A node accepts the leader's messages even if its own log does not list the leader as a member yet.
#[actix::test]
async fn a_node_follows_an_unknown_leader() {
    let (hosts, nodes) = three_nodes().await;
    let [first, second, third] = nodes;
    third.stop().await;

    let more = [Host::new(), Host::new()];
    let fourth = more[0].join(&[&hosts[0]]).await;
    let fifth = more[1].join(&[&hosts[0]]).await;
    // While a voter is offline, new nodes become voters only on request.
    let promote = ChangeMembership::new().promote(fourth.id).promote(fifth.id);
    first.ask_ok(promote).await;
    for node in [&first, &fourth, &fifth] {
        node.wait_for_voters(&[&first, &second, &third, &fourth, &fifth])
            .await;
    }

    first.stop().await;
    second.stop().await;
    // Two of five members are running. They need the vote of the third node, whose log does not list them as members.
    // The third node's election timeout is so long that it never campaigns.
    let config = hosts[2].config();
    let slow = election_timeout(NEVER)(config);
    let third = Node::new(RaftActor::spawn(slow).unwrap()).await;

    third.commit("by those who came later").await;
    third
        .wait_for_voters(&[&first, &second, &third, &fourth, &fifth])
        .await;
    third
        .wait_for("a leader that its log did not contain", |status| {
            status.leader.is_some_and(|id| id > third.id)
        })
        .await;
}

/// After a restart, the only voter does not know yet that the removal of another node is committed. The removed node
/// does not know of its removal either, and connects.
#[actix::test]
async fn the_only_voter_ignores_a_removed_node() {
    let hosts = [Host::new(), Host::new()];
    let first = hosts[0].lead().await;
    let learner = RaftActor::start(
        hosts[1]
            .config()
            .learner(true)
            .join([hosts[0].address.clone()]),
    );
    let second = Node::new(learner.await.unwrap()).await;
    second.stop().await;
    let change = ChangeMembership::new().remove(second.id);
    first.ask_ok(change).await;
    first.stop().await;
    let _second = hosts[1].spawn().await;
    let first = hosts[0].lead().await;
    first.commit("alone again").await;
}

/// The moved node does not know the current leader as a member, and the leader does not know the node's new address.
#[actix::test]
async fn a_moved_node_finds_a_newer_leader() {
    let (hosts, nodes) = three_nodes().await;
    let [first, second, third] = nodes;
    third.stop().await;

    let host = Host::new();
    let fourth = host.join(&[&hosts[0]]).await;
    let change = ChangeMembership::new().promote(fourth.id);
    fourth.ask_ok(change).await;
    first
        .wait_for_voters(&[&first, &second, &third, &fourth])
        .await;

    let change = ChangeMembership::new().remove(second.id);
    fourth.ask_ok(change).await;
    let lead = TransferLeadership {
        to: Some(fourth.id),
    };
    wait_for("the fourth to lead", async || {
        fourth.ask(lead).await.ok();
        (fourth.status().await.role == Role::Leader).then_some(())
    })
    .await;

    let moved = hosts[2].with_new_address();
    let third = moved.spawn().await;
    // The node starts to search for the leader after five seconds.
    third.commit("found").await;
    third.wait_for_voters(&[&first, &third, &fourth]).await;
}
