//! `Raft::replace` with a member that is healthy, unhealthy or stopped, and new nodes whose names resolve slowly.

use std::time::Duration;

use raft_actor::{Config, NodeId, Raft, RaftActor};

use crate::support::{CapturedLogs, Host, Node, Requests, wait_for};

/// Starts three nodes, calls `prepare` with the leader and node 2, and replaces node 2 with the returned host.
async fn prepare_and_replace(prepare: impl AsyncFnOnce(&Raft, &Host, &Node) -> Host) {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let first = Raft::start(hosts[0].config().lead()).await.unwrap();
    let old = hosts[1].join(&[&hosts[0]]).await;
    let third = hosts[2].join(&[&hosts[0]]).await;
    let wait_for_voters = async |ids: [u64; 3]| {
        third
            .wait_for("the voters", |status| {
                let now = &status.configuration;
                let ids = ids.map(NodeId).into();
                now.voters == ids && now.members() == ids && !now.is_joint()
            })
            .await;
    };
    wait_for_voters([1, 2, 3]).await;

    for id in [1, 2] {
        first.set_priority(NodeId(id), 7).await.unwrap();
    }
    let host = prepare(&first, &hosts[1], &old).await;
    let (new, replaced) = tokio::join!(host.join(&[]), first.replace(old.id, &host.address));
    assert_eq!(replaced.unwrap(), new.id);
    wait_for_voters([1, 3, 4]).await;
    new.commit("after").await;
    let priorities = first.status().await.unwrap().configuration.priorities;
    assert_eq!(priorities, [(NodeId(1), 7), (new.id, 7)].into());
    hosts[1].disk.release();
    first.shutdown().await.unwrap();
}

#[actix::test]
async fn a_healthy_member_is_replaced() {
    prepare_and_replace(async |_, _, _| Host::new()).await;
}

#[actix::test]
async fn a_member_whose_disk_hangs_is_replaced() {
    prepare_and_replace(async |first, host, _| {
        host.disk.hold();
        first.propose("by the other two").await.unwrap();
        wait_for("an unhealthy voter", async || {
            let tolerance = first.members().await.unwrap().tolerance?;
            tolerance.is_reduced().then_some(())
        })
        .await;
        Host::new()
    })
    .await;
}

#[actix::test]
async fn a_member_that_has_just_stopped_is_replaced_at_its_address() {
    prepare_and_replace(async |_, host, old| {
        old.stop().await;
        host.with_empty_disk()
    })
    .await;
}

#[actix::test]
async fn a_silent_member_is_replaced() {
    prepare_and_replace(async |first, _, old| {
        old.stop().await;
        wait_for("a silent voter", async || {
            let member = first.members().await.unwrap().members.remove(1);
            (!member.progress?.active).then_some(())
        })
        .await;
        Host::new()
    })
    .await;
}

/// Returns a new node's configuration and its address, whose lookup takes 3 s.
fn node_with_slow_name() -> (Config, String) {
    let host = Host::new();
    let name = host.address.replace("127.0.0.1", "slow.test");
    raft_net::set_slow_name(&name, host.address.parse().unwrap(), Duration::from_secs(3));
    (host.config().advertise(&name), name)
}

#[actix::test]
async fn a_node_whose_name_resolves_slowly_joins() {
    let (logs, _guard) = CapturedLogs::capture("raft_actor=info");
    let host = Host::new();
    let first = host.lead().await;
    let joined = RaftActor::start(node_with_slow_name().0.join([&host.address])).await;
    let joined = Node::new(joined.unwrap()).await;
    joined.commit("x").await;
    assert_eq!(joined.status().await.cluster, first.status().await.cluster);
    let lines = logs.lines().join("\n");
    assert!(!lines.contains("correct its address"), "{lines}");
}

#[actix::test]
async fn a_node_whose_name_resolves_slowly_can_be_invited() {
    let first = Raft::start(Host::new().config().lead()).await.unwrap();
    first.propose("x").await.unwrap();
    let (config, name) = node_with_slow_name();
    let joining = actix::spawn(Raft::start(config.join(Vec::<String>::new())));
    assert_eq!(first.add(name).await, Ok(NodeId(2)));
    joining.await.unwrap().unwrap().shutdown().await.unwrap();
    first.shutdown().await.unwrap();
}
