//! A node with a new disk does not serve a state that lacks the values of a field.

use std::time::Duration;

use raft_actor::comparison::Verdict;
use raft_actor::monitoring::{HealthWarning, NotReady};
use raft_actor::{LogIndex, NodeId, Propose, ProposeError, ReadError};

use super::releases::*;
use super::*;
use crate::support::{Host, in_time, wait_until};

/// Commits `command` with the release `Old`, and lets node 3 return with a new disk and the release `New`.
async fn replace_node<Old: Release, New: Release>(command: Old) -> (Cluster, Vec<Raft>) {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all::<Old>(&cluster).await;
    nodes[0].apply::<Notebook<_>>(&command).await.unwrap();
    stop_all(nodes.split_off(2)).await;

    // Without outcomes, the node knows as little as one with a new disk, and it remains a voter.
    erase_outcomes(&cluster, 3);

    cluster.reconfigure(3, |config| config.propose_timeout(Duration::from_secs(5)));
    nodes.push(cluster.handle_with(3, Notebook::<New>::default()).await);
    (cluster, nodes)
}

async fn wait_for_difference(node: &Raft) {
    wait_until("the difference", async || {
        let warnings = node.health().await.unwrap().warnings;
        warnings
            .iter()
            .any(|it| matches!(it, HealthWarning::ReplicasDiffer { .. }))
    })
    .await;
}

async fn assert_does_not_serve(node: &Raft) {
    let read = node.read(|notebook: &Notebook<RenamedOption>| notebook.lines.clone());
    assert_eq!(read.await, Err(ReadError::Outvoted));

    wait_for_difference(node).await;
    let health = node.health().await.unwrap();
    assert_eq!(health.why, Some(NotReady::Outvoted));

    // Unlike another node in the minority, this one must make the operator stop the upgrade.
    let advises_rollback =
        |it: &HealthWarning| it.to_string().contains("return to the previous program");
    assert!(health.warnings.iter().any(advises_rollback), "{health:?}");
}

#[tokio::test]
async fn a_node_that_has_lost_a_value_serves_only_after_its_program_is_corrected() {
    let (cluster, mut nodes) =
        replace_node::<_, RenamedOption>(First::new("one", Some("ann"))).await;
    assert_does_not_serve(&nodes[2]).await;

    nodes[2].shutdown().await.unwrap();
    nodes[2] = cluster
        .handle_with(3, Notebook::<RenamedOption>::default())
        .await;
    assert_does_not_serve(&nodes[2]).await;

    nodes[2].shutdown().await.unwrap();
    nodes[2] = cluster.handle_with(3, Notebook::<Alias>::default()).await;
    let read = nodes[2].wait_for(|notebook: &Notebook<Alias>| Some(notebook.lines.clone()));
    assert_eq!(in_time(read).await.unwrap().value, ["ann: one"]);
}

#[tokio::test]
async fn the_other_nodes_stay_protected_while_the_difference_is_noted() {
    let (cluster, nodes) = replace_node::<_, RenamedOption>(First::new("one", Some("ann"))).await;
    for node in &nodes {
        wait_for_difference(node).await;
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }

    for id in [1, 2] {
        let error = refusal(&cluster, id, Notebook::<RenamedOption>::default()).await;
        assert!(error.contains("drops the value"), "{error}");
    }
}

#[tokio::test]
async fn an_operator_can_replace_the_state_that_has_lost_a_value() {
    let (_cluster, nodes) = replace_node::<_, RenamedOption>(First::new("one", Some("ann"))).await;
    assert_does_not_serve(&nodes[2]).await;
    wait_until("the condition", async || {
        let report = nodes[0].report().await.unwrap();
        report.members[2].condition.label == "state in doubt"
    })
    .await;

    nodes[0].trust(NodeId(1)).await.unwrap();
    let read = nodes[2].wait_for(|notebook: &Notebook<RenamedOption>| Some(notebook.lines.clone()));
    assert_eq!(in_time(read).await.unwrap().value, ["ann: one"]);
}

/// As after a restore, when the new nodes would otherwise outvote the only node that has the data.
#[tokio::test]
async fn new_nodes_that_cannot_decode_the_log_neither_serve_nor_outvote_the_old_one() {
    let first = Host::without_socket();
    let leader = Raft::start_with(first.config().lead(), Notebook::<First>::default())
        .await
        .unwrap();
    leader
        .apply::<Notebook<_>>(&First::new("one", None))
        .await
        .unwrap();

    let mut joined = Vec::new();
    for _ in 0..2 {
        let config = Host::without_socket().config().join([&first.address]);
        let config = config.propose_timeout(Duration::from_secs(3));
        joined.push(
            Raft::start_with(config, Notebook::<RenamedText>::default())
                .await
                .unwrap(),
        );
    }

    for node in &joined {
        node.read(|notebook: &Notebook<RenamedText>| notebook.lines.clone())
            .await
            .unwrap_err();
    }
    assert_eq!(lines::<First>(&leader).await, ["?: one"]);

    let comparison = leader.compare().await.unwrap();
    assert_eq!(comparison.verdict, Verdict::Tie);
}

#[tokio::test]
async fn a_new_member_with_a_wrong_program_does_not_let_it_start_on_the_old_node() {
    async fn try_on_new_member<New: Release>(is_learner: bool) {
        let first = Host::without_socket();
        let old = Raft::start_with(first.config().lead(), Notebook::<First>::default())
            .await
            .unwrap();
        old.apply::<Notebook<_>>(&First::new("one", None))
            .await
            .unwrap();

        let config = Host::without_socket()
            .config()
            .learner(is_learner)
            .join([&first.address]);
        let _new = Raft::start_with(config, Notebook::<New>::default())
            .await
            .unwrap();
        wait_until("a tie", async || {
            old.compare().await.unwrap().verdict == Verdict::Tie
        })
        .await;
        old.shutdown().await.unwrap();

        let started = Raft::start_with(first.config(), Notebook::<New>::default()).await;
        let error = started.expect_err("the node has started").to_string();
        assert!(error.contains("which this node has applied"), "{error}");
    }

    // The first member has no vote because it is in doubt, and the second because it is a learner.
    tokio::join!(
        try_on_new_member::<RenamedText>(false),
        try_on_new_member::<NeedsAuthor>(true)
    );
}

#[tokio::test]
async fn a_command_that_no_node_can_decode_only_causes_a_comparison() {
    let cluster = new_cluster(3);
    let mut nodes = start_all::<First>(&cluster).await;
    nodes[0].propose("junk").await.unwrap_err();
    stop_all(nodes.split_off(2)).await;

    erase_outcomes(&cluster, 3);
    let node = cluster.handle_with(3, Notebook::<First>::default()).await;
    assert_eq!(lines::<First>(&node).await, [""; 0]);
}

#[tokio::test]
async fn a_correct_program_starts_after_a_first_release_that_could_not_decode_the_log() {
    let cluster = new_cluster(1);
    let nodes = start_all::<First>(&cluster).await;
    for text in ["one", "two"] {
        nodes[0]
            .apply::<Notebook<_>>(&First::new(text, None))
            .await
            .unwrap();
    }
    stop_all(nodes).await;

    erase_outcomes(&cluster, 1);
    for _ in 0..2 {
        stop_all(start_all::<RenamedText>(&cluster).await).await;
    }
    let nodes = start_all::<First>(&cluster).await;
    assert_eq!(lines::<First>(&nodes[0]).await, ["?: one", "?: two"]);
}

/// An older release could resolve the difference, and would leave the outcomes as they are.
#[tokio::test]
async fn a_node_whose_responses_differ_keeps_no_outcomes() {
    let has_outcomes = |cluster: &Cluster| {
        let mut opened = cluster.disk(3).open(Some(NodeId(3))).unwrap();
        let outcomes = opened.store.load_outcomes();
        opened.store.close().unwrap();
        outcomes.is_some_and(|bytes| !bytes.is_empty())
    };

    let cluster = new_cluster(3);
    let mut nodes = start_all::<First>(&cluster).await;
    stop_all(nodes.split_off(2)).await;
    assert!(has_outcomes(&cluster));
    nodes[0]
        .apply::<Notebook<_>>(&First::new("boom", None))
        .await
        .unwrap();

    let node = cluster
        .handle_with(3, Notebook::<RefusesBoom>::default())
        .await;
    in_time(node.ended()).await.unwrap_err();
    node.shutdown().await.unwrap_err();
    assert!(!has_outcomes(&cluster));

    let node = cluster
        .handle_with(3, Notebook::<RefusesBoom>::default())
        .await;
    wait_until("the replay", async || {
        node.status().await.unwrap().applied > LogIndex(3)
    })
    .await;
    node.shutdown().await.unwrap();
    assert!(!has_outcomes(&cluster));
}

#[tokio::test]
async fn a_field_that_all_nodes_ignore_only_causes_a_comparison() {
    let (_cluster, nodes) = replace_node::<_, Tagged>(Tagged { text: "one".into() }).await;
    let read = nodes[2].wait_for(|notebook: &Notebook<Tagged>| Some(notebook.lines.clone()));
    assert_eq!(in_time(read).await.unwrap().value, ["?: one"]);
}

#[tokio::test]
async fn a_node_does_not_wait_for_voters_of_another_version() {
    let (_cluster, nodes) =
        replace_node::<_, DroppedInNewVersion>(First::new("one", Some("ann"))).await;
    let read =
        nodes[2].wait_for(|notebook: &Notebook<DroppedInNewVersion>| Some(notebook.lines.len()));
    assert_eq!(in_time(read).await.unwrap().value, 1);
}

/// Without a session, the node cannot ask for an outcome that it has withheld.
#[tokio::test]
async fn a_new_leader_does_not_doubt_its_first_command() {
    for _ in 0..10 {
        let nodes = start_all::<First>(&new_cluster(1)).await;
        let refused = nodes[0]
            .propose(Propose::new("junk").without_session())
            .await;
        assert!(
            matches!(refused, Err(ProposeError::Refused { .. })),
            "{refused:?}"
        );
    }
}

#[tokio::test]
async fn a_new_cluster_answers_its_first_command_although_it_ignores_a_field() {
    for size in [1, 3] {
        let nodes = start_all::<Tagged>(&new_cluster(size)).await;
        let command = Tagged { text: "one".into() };
        nodes[0].apply::<Notebook<_>>(&command).await.unwrap();
        assert_eq!(lines::<Tagged>(&nodes[0]).await, ["?: one"]);
    }
}
