//! The labels that members publish.

use raft_actor::members::{ClusterLabels, LabelError};
use raft_actor::settings::ConfigError;
use raft_actor::{Config, MemoryDisk, NodeId, Raft, StartError};
use test_cluster::Cluster;

use crate::support::{LIMIT, patient};

async fn wait_for_labels(raft: &Raft, condition: impl FnMut(&ClusterLabels) -> bool) {
    let mut labels = raft.watch_labels().await.unwrap();
    let found = tokio::time::timeout(LIMIT, labels.wait_for(condition)).await;
    found.unwrap().unwrap();
}

fn address(id: NodeId) -> String {
    format!("node-{id}:50051")
}

#[tokio::test]
async fn a_new_leaders_label_is_known_as_soon_as_the_leader_is() {
    let cluster = Cluster::in_folders(3).configure(|config| {
        let address = address(config.id().unwrap());
        config.label("grpc", address)
    });
    let mut cluster = cluster.run().await;
    let old = cluster.leader().await;
    let others = [1, 2].map(|step| cluster.raft((old + step - 1) % 3 + 1));
    for raft in &others {
        wait_for_labels(raft, |it| it.members.len() == 3).await;
    }

    cluster.kill(old).await;
    for raft in &others {
        let labels = raft.watch_labels().await.unwrap();
        let mut view = raft.watch().await.unwrap();
        let elected = view.wait_for(|view| view.leader.is_some_and(|id| id.0 != old));
        let new = tokio::time::timeout(LIMIT, elected)
            .await
            .unwrap()
            .unwrap()
            .leader
            .unwrap();
        assert_eq!(labels.borrow().of(new, "grpc"), Some(&*address(new)));

        wait_for_labels(raft, |it| {
            it.leader
                .is_some_and(|id| it.of_leader("grpc") == Some(&address(id)))
        })
        .await;
        for member in raft.local_report().await.unwrap().members {
            assert_eq!(member.labels["grpc"], address(member.id));
        }
    }
}

#[tokio::test]
async fn changes_reach_other_members_and_a_restart_clears_the_labels() {
    let mut cluster = Cluster::in_folders(3).run().await;
    let id = NodeId(1);
    let observer = cluster.raft(2);
    for value in ["Zoë\n<b>", "", "again"] {
        cluster.raft(id.0).set_label("a", value).await.unwrap();
        wait_for_labels(&observer, |it| {
            it.of(id, "a") == Some(value).filter(|it| !it.is_empty())
        })
        .await;
    }
    cluster.raft(id.0).advertise_url("http://one:80");
    wait_for_labels(&observer, |it| it.of(id, "url") == Some("http://one:80")).await;
    cluster.restart(id.0).await;
    wait_for_labels(&observer, |it| it.members[&id].is_empty()).await;

    cluster.kill(id.0).await;
    cluster.leader().await;
    observer.remove(id).await.unwrap();
    wait_for_labels(&observer, |it| !it.members.contains_key(&id)).await;
}

#[tokio::test]
async fn nodes_that_join_through_their_config_exchange_labels() {
    let config = |n: u64| {
        let config = Config::at(format!("memory/joining-labels:{n}")).memory(MemoryDisk::new());
        patient(config).label("n", n.to_string())
    };
    let first = Raft::start(config(1).lead()).await.unwrap();
    let second = Raft::start(config(2).join(["memory/joining-labels:1"]))
        .await
        .unwrap();
    for raft in [&first, &second] {
        wait_for_labels(raft, |it| {
            it.of_leader("n") == Some("1") && it.of(NodeId(2), "n") == Some("2")
        })
        .await;
    }
}

#[tokio::test]
async fn labels_beyond_the_limit_are_refused_and_change_nothing() {
    let cluster = Cluster::in_folders(1);
    let config = cluster.config(1).label("a", "x".repeat(1023));
    let error = Raft::start(config.clone().label("b", "y"))
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            StartError::Config(ConfigError::OutOfRange {
                setting: "labels",
                ..
            })
        ),
        "{error}"
    );

    let raft = Raft::start(config).await.unwrap();
    assert_eq!(
        raft.set_label("b", "y").await,
        Err(LabelError::TooLarge(1026))
    );
    wait_for_labels(&raft, |it| {
        it.of_leader("a").is_some() && it.of_leader("b").is_none()
    })
    .await;

    raft.shutdown().await.unwrap();
    assert_eq!(raft.set_label("a", "").await, Err(LabelError::NodeEnded));
}
