//! Nodes that create and join clusters, move, and are replaced. The tests use real actors and sockets, and disks in
//! memory.

use std::net::TcpListener;
use std::time::Duration;

use actix::prelude::*;
use raft_actor::{
    ChangeMembership, Config, ConfigError, Invite, JoinError, MemoryDisk, NodeId, Phase, Propose,
    RaftActor, Refusal, Role, Shutdown, StartError, Step, TransferLeadership,
};

use crate::support::hosts::{Host, Node, free_address, wait_for};

/// Starts three voters: one node creates the cluster, and two nodes join it.
async fn three_nodes() -> ([Host; 3], [Node; 3]) {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let first = hosts[0].lead().await;
    let second = hosts[1].join(&[&hosts[0]]).await;
    let third = hosts[2].join(&[&hosts[1]]).await;
    let nodes = [first, second, third];
    for node in &nodes {
        node.wait_for_voters(&[&nodes[0], &nodes[1], &nodes[2]])
            .await;
    }
    (hosts, nodes)
}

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
        hosts[2]
            .wrap_actor(RaftActor::spawn(hosts[2].config()).unwrap())
            .await,
    ];
    assert_eq!(nodes.each_ref().map(|node| node.id), ids);
    nodes[2].commit("after").await;
    let status = nodes[2].status().await;
    assert_eq!(status.configuration.voters.len(), 3);
}

#[actix::test]
async fn a_repeated_join_returns_the_same_id() {
    let hosts = [Host::new(), Host::new()];
    let first = hosts[0].lead().await;
    // The cluster assigns an id, but the join is cancelled before the node receives the answer.
    for _ in 0..3 {
        let at = [&hosts[0]];
        let join = hosts[1].try_join(&at);
        let broken = tokio::time::timeout(Duration::from_millis(30), join).await;
        if let Ok(Ok(actor)) = broken {
            actor.send(Shutdown).await.unwrap().unwrap();
        }
        // The cancelled tasks free the address a moment later.
        wait_for("the address to be free", async || {
            TcpListener::bind(&hosts[1].address).ok().map(drop)
        })
        .await;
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
    let joins = hosts.iter().map(|host| {
        let (host, lead) = (host.clone(), lead.clone());
        actix_rt::spawn(async move { host.join(&[&lead]).await })
    });
    let mut nodes = vec![first];
    for join in joins.collect::<Vec<_>>() {
        nodes.push(join.await.unwrap());
    }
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
    let actor = RaftActor::join(config, [&hosts[1].address]).await.unwrap();
    let learner = host.wrap_actor(actor).await;
    nodes[0].commit("for the learner").await;
    wait_for("the learner to have it all", async || {
        let (theirs, ours) = (learner.status().await, nodes[0].status().await);
        (theirs.applied == ours.applied).then_some(())
    })
    .await;
    let configuration = learner.status().await.configuration;
    assert!(configuration.learners.contains(&learner.id) && configuration.joining.is_empty());
    let change = ChangeMembership::new().promote(learner.id);
    learner.actor.send(change).await.unwrap().unwrap();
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
    match RaftActor::lead(wiped.config()).await {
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

#[actix::test]
async fn only_a_stopped_member_can_be_replaced() {
    let (hosts, nodes) = three_nodes().await;
    let [first, second, third] = nodes;
    let host = Host::new();
    let replacing = |id| RaftActor::join(host.config().replacing(id), [hosts[0].address.clone()]);
    match replacing(second.id).await {
        Err(StartError::Join(JoinError::Refused { refusal, .. })) => {
            assert_eq!(*refusal, Refusal::Alive { node: second.id });
        }
        other => panic!("{other:?}"),
    }
    match replacing(NodeId(9)).await {
        Err(StartError::Join(JoinError::Refused { refusal, .. })) => {
            assert_eq!(*refusal, Refusal::UnknownNode { node: NodeId(9) });
        }
        other => panic!("{other:?}"),
    }
    third.stop().await;
    let fourth = host.wrap_actor(replacing(third.id).await.unwrap()).await;
    first.wait_for_voters(&[&first, &second, &fourth]).await;
}

#[actix::test]
async fn an_unreachable_node_cannot_join() {
    let (hosts, nodes) = three_nodes().await;
    let before = nodes[0].status().await;
    let host = Host::new();
    let unreachable = free_address();
    let config = host.config().advertise(&unreachable);
    match RaftActor::join(config, [&hosts[1].address]).await {
        Err(StartError::Join(JoinError::Refused { refusal, .. })) => {
            assert_eq!(
                *refusal,
                Refusal::Unreachable {
                    address: unreachable
                }
            );
        }
        other => panic!("{other:?}"),
    }
    let after = nodes[0].status().await;
    assert_eq!(after.configuration, before.configuration);
}

#[actix::test]
async fn joins_can_be_turned_off() {
    let hosts = [Host::new(), Host::new()];
    let actor = RaftActor::lead(hosts[0].config().accept_joins(false))
        .await
        .unwrap();
    let _first = hosts[0].wrap_actor(actor).await;
    match hosts[1].try_join(&[&hosts[0]]).await {
        Err(StartError::Join(JoinError::Refused { refusal, .. })) => {
            assert_eq!(*refusal, Refusal::NoJoins);
        }
        other => panic!("{other:?}"),
    }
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
    let third = moved
        .wrap_actor(RaftActor::spawn(moved.config()).unwrap())
        .await;
    third.commit("from elsewhere").await;
    wait_for("all to know the new address", async || {
        for node in [&first, &second, &third] {
            let configuration = node.status().await.configuration;
            if configuration.about[&third.id].address != moved.address {
                return None;
            }
        }
        Some(())
    })
    .await;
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
    let id = wait_for("the invited one", async || {
        let invite = Invite::new(&host.address).timeout(Duration::from_secs(5));
        nodes[2].actor.send(invite).await.unwrap().ok()
    })
    .await;
    let fourth = waiting.await.unwrap();
    assert_eq!(fourth.id, id);
    fourth.commit("invited").await;
}

#[actix::test]
async fn nodes_can_join_a_cluster_with_listed_peers() {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let peers: Vec<_> = (1..)
        .map(NodeId)
        .zip(hosts.iter().map(|host| host.address.clone()))
        .collect();
    let config = |id: u64| {
        let host = &hosts[id as usize - 1];
        Config::new(NodeId(id))
            .peers(peers.clone())
            .memory(host.disk.clone())
            .heartbeat_interval(Duration::from_millis(30))
            .election_timeout(Duration::from_millis(150), Duration::from_millis(300))
    };
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let actor = RaftActor::spawn(config(id)).unwrap();
        nodes.push(Node {
            actor,
            id: NodeId(id),
        });
    }
    nodes[0].commit("formed").await;
    let host = Host::new();
    let fourth = host.join(&[&hosts[2]]).await;
    assert_eq!(fourth.id, NodeId(4));
    fourth.commit("a fourth").await;
    // The configured list of peers defines the initial members. After the cluster has formed, the list only provides
    // addresses.
    nodes[1].stop().await;
    let actor = RaftActor::spawn(config(2)).unwrap();
    nodes[1] = Node {
        actor,
        id: NodeId(2),
    };
    nodes[1].commit("with the list of before").await;
}

#[actix::test]
async fn invalid_starts_return_errors() {
    let host = Host::new();
    let given = Config::new(NodeId(3)).peers([(NodeId(3), host.address.clone())]);
    let given = given.memory(MemoryDisk::new());
    let id_given = |result: Result<Addr<RaftActor>, StartError>| {
        matches!(
            result,
            Err(StartError::Config(ConfigError::IdGiven { id: NodeId(3) }))
        )
    };
    assert!(id_given(RaftActor::lead(given.clone()).await));
    assert!(id_given(RaftActor::join(given, ["127.0.0.1:1"]).await));
    assert!(matches!(
        RaftActor::spawn(host.config()),
        Err(StartError::Config(ConfigError::NotBorn))
    ));
    match RaftActor::join(
        host.config().join_timeout(Duration::from_secs(1)),
        [free_address()],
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
        let error = RaftActor::join(host.config(), [address]).await.unwrap_err();
        assert!(matches!(
            error,
            StartError::Join(JoinError::Malformed { .. })
        ));
        assert!(error.to_string().contains(expected), "{error}");
    }
    // The failed starts have changed nothing, so the node can still create a cluster with the same disk.
    let node = host.lead().await;
    assert!(matches!(node.status().await.phase, Phase::Running));
    wait_for("it to lead", async || {
        (node.status().await.role == Role::Leader).then_some(())
    })
    .await;
}

#[actix::test]
async fn a_member_that_never_starts_is_removed() {
    let hosts = [Host::new(), Host::new()];
    let config = hosts[0]
        .config()
        .pending_member_timeout(Duration::from_secs(1));
    let first = hosts[0]
        .wrap_actor(RaftActor::lead(config).await.unwrap())
        .await;
    // The start of this node fails as soon as it has received its id.
    let at = [&hosts[0]];
    let interrupted = Host::new()
        .config()
        .at_step(|step| assert_ne!(step, Step::JoinTold));
    let address = hosts[0].address.clone();
    let joining = actix_rt::spawn(async move { RaftActor::join(interrupted, [address]).await });
    assert!(joining.await.unwrap_err().is_panic());
    let joining = first.status().await.configuration.joining;
    assert!(joining.into_iter().eq([NodeId(2)]));
    wait_for("it to be removed", async || {
        let configuration = first.status().await.configuration;
        (configuration.members().len() == 1).then_some(())
    })
    .await;
    // The id of the node that never started is not assigned again.
    let third = hosts[1].join(&at).await;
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
    first.actor.send(promote).await.unwrap().unwrap();
    first
        .wait_for_voters(&[&first, &second, &third, &fourth, &fifth])
        .await;
    fifth
        .wait_for_voters(&[&first, &second, &third, &fourth, &fifth])
        .await;
    first.stop().await;
    second.stop().await;
    // Two of five members are running. They need the vote of the third node, whose log does not list them as members.
    // The third node's election timeout is so long that it never campaigns.
    let config = hosts[2].config();
    let slow = config.election_timeout(Duration::from_secs(10), Duration::from_secs(11));
    let third = hosts[2].wrap_actor(RaftActor::spawn(slow).unwrap()).await;
    third.commit("by those who came later").await;
    third
        .wait_for_voters(&[&first, &second, &third, &fourth, &fifth])
        .await;
    wait_for("a leader that its log did not contain", async || {
        third
            .status()
            .await
            .leader
            .filter(|leader| *leader > third.id)
    })
    .await;
}

/// After a restart, the only voter does not know yet that the removal of another node is committed. The removed node
/// does not know of its removal either, and connects.
#[actix::test]
async fn the_only_voter_ignores_a_removed_node() {
    let hosts = [Host::new(), Host::new()];
    let first = hosts[0].lead().await;
    let learner = RaftActor::join(hosts[1].config().learner(true), [hosts[0].address.clone()]);
    let second = hosts[1].wrap_actor(learner.await.unwrap()).await;
    second.stop().await;
    let change = ChangeMembership::new().remove(second.id);
    first.actor.send(change).await.unwrap().unwrap();
    first.stop().await;
    let second = RaftActor::spawn(hosts[1].config()).unwrap();
    let first = hosts[0].lead().await;
    first.commit("alone again").await;
    drop(second);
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
    fourth.actor.send(change).await.unwrap().unwrap();
    first
        .wait_for_voters(&[&first, &second, &third, &fourth])
        .await;
    let change = ChangeMembership::new().remove(second.id);
    fourth.actor.send(change).await.unwrap().unwrap();
    let lead = TransferLeadership {
        to: Some(fourth.id),
    };
    wait_for("the fourth to lead", async || {
        fourth.actor.send(lead).await.unwrap().ok();
        (fourth.status().await.role == Role::Leader).then_some(())
    })
    .await;
    let moved = hosts[2].with_new_address();
    let third = moved
        .wrap_actor(RaftActor::spawn(moved.config()).unwrap())
        .await;
    // The timeout is long, because the node only starts to search for the leader after five seconds.
    let propose = Propose::new("found").timeout(Duration::from_secs(30));
    third.actor.send(propose).await.unwrap().unwrap();
    third.wait_for_voters(&[&first, &third, &fourth]).await;
}
