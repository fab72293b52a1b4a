//! New clusters: settings that do not apply to them, and requests while they are still forming.

use std::time::Duration;

use crate::support::hosts::{Host, free_address};
use crate::support::{node_configs, spawn_send};
use raft_actor::{
    Config, ConfigError, NodeId, OpenSession, Phase, Propose, RaftActor, ReadIndex, Shutdown,
    StartError, Watch,
};

#[actix::test]
async fn timeouts_begin_when_the_cluster_has_formed() {
    const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
    let configs = node_configs(3);
    let spawn = |at: usize| {
        let config = configs[at].0.clone().propose_timeout(PROPOSE_TIMEOUT);
        RaftActor::spawn(config).unwrap()
    };
    let first = spawn(0);
    let proposed = spawn_send(&first, Propose::new("early"));
    let session = spawn_send(&first, OpenSession::new());
    let read = spawn_send(&first, ReadIndex::default());
    let mut view = first.send(Watch).await.unwrap();
    let waits_for = |phase: &Phase| match phase {
        Phase::Forming { waiting_for } => waiting_for.iter().map(|(id, _)| id.0).collect(),
        _ => Vec::new(),
    };
    let waits_for_both = view.wait_for(|view| waits_for(&view.phase) == [2, 3]);
    drop(waits_for_both.await.unwrap());

    tokio::time::sleep(PROPOSE_TIMEOUT + Duration::from_secs(1)).await;
    let nodes = [first, spawn(1), spawn(2)];
    let committed = proposed.await.unwrap().unwrap();
    session.await.unwrap().unwrap();
    read.await.unwrap().unwrap();
    assert!(committed.index.0 > 0);
    for node in &nodes {
        node.send(Shutdown).await.unwrap().unwrap();
    }
}

#[actix::test]
async fn lead_refuses_a_list_of_peers_and_leaves_the_folder_usable() {
    let host = Host::new();
    let peers = [
        (NodeId(1), free_address()),
        (NodeId(2), host.address.clone()),
    ];
    let error = RaftActor::lead(host.config().peers(peers.clone()))
        .await
        .unwrap_err();
    assert!(
        matches!(error, StartError::Config(ConfigError::IdGiven { .. })),
        "{error}"
    );
    let config = Config::new(NodeId(2)).peers(peers).memory(host.disk);
    let node = RaftActor::spawn(config).unwrap();
    node.send(Shutdown).await.unwrap().unwrap();
}
