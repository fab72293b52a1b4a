//! A node whose state differs from the majority's, although its responses do not.

use std::time::Duration;

use raft_actor::backup::OpenBackup;
use raft_actor::comparison::Verdict;
use raft_actor::messages::GetHealth;
use raft_actor::monitoring::{HealthWarning, NotReady};
use raft_actor::{Consistency, LogIndex, Position, Raft, Read, ReadError};
use tempfile::TempDir;

use crate::support::sums::*;
use crate::support::{Cluster, Node, Requests, STEADY, in_time, wait_until};

/// How long a test waits for something that must not happen.
const WHILE: Duration = Duration::from_millis(500);

async fn assert_serves_nothing(node: &Node) {
    wait_until("the verdict", async || {
        node.ask(GetHealth).await.why == Some(NotReady::Outvoted)
    })
    .await;

    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let read = Read::new(|sum: &Sum| sum.value).consistency(consistency);
        let result = node.ask(read.timeout(WHILE)).await;
        assert!(
            matches!(
                result,
                Err(ReadError::Outvoted | ReadError::TimedOut { .. })
            ),
            "{result:?}"
        );
    }
}

async fn assert_serves(node: &Node, value: u8) {
    wait_until("readiness", async || node.ask(GetHealth).await.ready).await;
    assert_eq!(sum(node).await, value);
}

/// Starts three nodes. Node 3 has the sum 9, and the others have 1.
async fn start_with_minority(folder: &TempDir) -> Cluster {
    let cluster = start_in(folder).await;
    add(&cluster[1], &[1, 1, 9]).await;
    compare_until(&cluster[3], Verdict::MinorityDiffers).await;
    assert_serves_nothing(&cluster[3]).await;
    cluster
}

#[actix::test]
async fn a_minority_hands_over_and_serves_nothing_until_the_replicas_are_equal_again() {
    let folder = TempDir::new().unwrap();
    let cluster = start_in(&folder).await;
    add(&cluster[2], &[9, 1, 1]).await;
    let found = compare_until(&cluster[2], Verdict::MinorityDiffers).await;
    let own = &found.members[0];
    assert!(
        own.is_in_minority && own.parts.keys().eq(["sum"]),
        "{found:?}"
    );

    wait_until("another leader", async || cluster.leader().await != 1).await;
    assert_serves_nothing(&cluster[1]).await;
    assert_serves(&cluster[2], 1).await;
    assert_serves(&cluster[3], 1).await;
    for node in cluster.nodes() {
        wait_for_difference(node).await;
        let is_expected = |it: &_| matches!(it, HealthWarning::ReplicasDiffer { is_in_minority, .. } if *is_in_minority == (node.id.0 == 1));
        assert!(node.ask(GetHealth).await.warnings.iter().any(is_expected));
    }

    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();
    let mut updates = raft.updates(Position::Start).await.unwrap();
    assert!(tokio::time::timeout(WHILE, updates.recv()).await.is_err());

    // No comparison is requested after this command.
    add(&cluster[2], &[0, 8, 8]).await;
    for node in cluster.nodes() {
        wait_for_agreement(node).await;
        assert_serves(node, 9).await;
        assert_eq!(set_aside(&folder, node.id.0), [0_u8; 0]);
    }
    in_time(updates.recv()).await.unwrap();
    cluster.shut_down().await;
}

#[actix::test]
async fn a_minority_votes_and_compacts_and_an_operator_can_read_it() {
    let folder = TempDir::new().unwrap();
    let cluster = start_with_minority(&folder).await;
    cluster[2].stop().await;
    add(&cluster[1], &[1, 1, 1]).await;

    cluster[3]
        .ask_ok(OpenBackup::new(Consistency::Linearizable))
        .await;
    assert!(cluster[3].status().await.snapshot > LogIndex::ZERO);
    let raft = Raft::from_addr(cluster[3].actor.clone()).await.unwrap();
    let read = raft.read_for_operator(Read::new(|sum: &Sum| sum.value));
    assert_eq!(read.await.unwrap().value, 10);
}

#[actix::test]
async fn neither_a_tie_nor_a_restart_lets_a_minority_serve() {
    let folder = TempDir::new().unwrap();
    let mut cluster = start_with_minority(&folder).await;
    cluster[2].stop().await;
    compare_until(&cluster[3], Verdict::Tie).await;
    assert_serves_nothing(&cluster[3]).await;

    cluster.restart(3).await;
    assert_serves_nothing(&cluster[3]).await;
    assert_serves(&cluster[1], 1).await;
}

#[actix::test]
async fn agreement_with_a_majority_is_enough_while_a_voter_is_down() {
    let folder = TempDir::new().unwrap();
    let cluster = start_with_minority(&folder).await;
    cluster[2].stop().await;

    add(&cluster[1], &[8, 8, 0]).await;
    compare_until(&cluster[3], Verdict::Incomplete).await;
    assert_serves(&cluster[3], 9).await;
}

#[actix::test]
async fn a_rolling_upgrade_that_changes_the_fingerprints_always_leaves_a_node_that_serves() {
    let upgraded = |id| Sum {
        fingerprint: Some(|| Ok(Box::new(|to| to.add("new", &[])))),
        ..Sum::new(id)
    };
    let mut cluster = sums(3).start_stable(STEADY).await;
    add(&cluster[1], &[1, 1, 1]).await;

    cluster[3].stop().await;
    cluster.spawn_with(3, upgraded(3));
    compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    assert_serves_nothing(&cluster[3]).await;

    // From here on, only the restarts cause comparisons.
    cluster[2].stop().await;
    cluster.spawn_with(2, upgraded(2));
    assert_serves(&cluster[3], 1).await;
    assert_serves_nothing(&cluster[1]).await;

    cluster[1].stop().await;
    cluster.spawn_with(1, upgraded(1));
    for node in cluster.nodes() {
        assert_serves(node, 1).await;
    }
    cluster.shut_down().await;
}
