//! A node whose responses have differed from the majority's.

use std::time::Duration;

use raft_actor::comparison::{Compare, CompareError, Verdict};
use raft_actor::messages::{GetHealth, ReadIndex, TakeSnapshot};
use raft_actor::monitoring::HealthWarning;
use raft_actor::monitoring::{NotReady, UnhealthyReason};
use raft_actor::sessions::ProposalId;
use raft_actor::subscriptions::GetAppliedLog;
use raft_actor::{
    Consistency, LogIndex, NodeFailure, NodeId, OpenSession, Position, Propose, Raft, Read,
    ReadError, Shutdown, WaitForEnd,
};
use tempfile::TempDir;

use crate::support::sums::*;
use crate::support::{Cluster, Requests, STEADY, in_time, wait_until};

/// How long a test waits for something that must not happen.
const WHILE: Duration = Duration::from_millis(500);

/// Lets node 3 diverge while the cluster is idle, and leaves it stopped. Its sum is 9, and that of the others is 1.
/// Returns the id of the command whose response has differed.
async fn diverge(cluster: &mut Cluster) -> ProposalId {
    cluster[3].stop().await;
    add(&cluster[1], &[1, 1, 9]).await;
    let session = cluster[1].ask_ok(OpenSession::new()).await;
    let id = ProposalId {
        session,
        sequence: 1,
    };
    cluster[1].commit(Propose::new(&[][..]).with_id(id)).await;
    // After this, the leader has announced its last digest.
    compare_until(&cluster[1], Verdict::Incomplete).await;

    cluster.spawn(3);
    let ended = in_time(cluster[3].ask(WaitForEnd)).await;
    assert!(
        matches!(ended, Err(NodeFailure::Diverged { .. })),
        "{ended:?}"
    );
    cluster[3].ask(Shutdown).await.unwrap_err();

    // The node may have stopped before it has connected to the other follower.
    crate::support::wait_until("a peer to know why the node has stopped", async || {
        let local = raft_actor::messages::GetReport::local;
        let reports = [
            cluster[1].ask_ok(local()).await,
            cluster[2].ask_ok(local()).await,
        ];
        reports.iter().any(|report| report.members[2].is_outvoted)
    })
    .await;
    id
}

async fn start_with_outvoted_node(folder: &TempDir) -> (Cluster, ProposalId) {
    let mut cluster = start_in(folder).await;
    let id = diverge(&mut cluster).await;
    cluster.spawn(3);
    wait_until_outvoted(&cluster[3]).await;
    (cluster, id)
}

#[actix::test]
async fn an_outvoted_node_votes_but_serves_nothing_and_keeps_its_state_until_trust() {
    let folder = TempDir::new().unwrap();
    let (mut cluster, _) = start_with_outvoted_node(&folder).await;
    compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let read = Read::new(|sum: &Sum| sum.value).consistency(consistency);
        let read = cluster[3].ask(read.timeout(WHILE)).await;
        assert_eq!(read, Err(ReadError::Outvoted));
    }
    let read_index = cluster[3].ask(ReadIndex::new().timeout(4 * WHILE)).await;
    let text = read_index.unwrap_err().to_string();
    assert!(text.contains("outvoted"), "{text}");

    let log = cluster[3].ask_ok(GetAppliedLog).await;
    assert_eq!(
        log.read_after(LogIndex::ZERO, 1 << 20).await.unwrap().1,
        LogIndex::ZERO
    );
    let raft = Raft::from_addr(cluster[3].actor.clone()).await.unwrap();
    let mut events = raft.updates(Position::Start).await.unwrap();
    assert!(tokio::time::timeout(WHILE, events.recv()).await.is_err());
    assert_eq!(
        cluster[3].ask(GetHealth).await.why,
        Some(NotReady::Outvoted)
    );
    let report = raft.local_report().await.unwrap();
    assert_eq!(report.members[2].unhealthy, Some(UnhealthyReason::Outvoted));
    cluster[3].ask(TakeSnapshot).await.unwrap_err();

    cluster[2].stop().await;
    add(&cluster[1], &[0; 10_000]).await;
    let has_grown = |it: &_| {
        matches!(
            it,
            HealthWarning::Outvoted {
                log_bytes: 10_000..,
                ..
            }
        )
    };
    wait_until("the warning", async || {
        cluster[3]
            .ask(GetHealth)
            .await
            .warnings
            .iter()
            .any(has_grown)
    })
    .await;
    assert!(set_aside(&folder, 3).is_empty());

    cluster.spawn(2);
    trust(&cluster[1], 2).await;
    assert_all_reach(&cluster, 1).await;
    assert_eq!(
        [1, 2, 3].map(|id| set_aside(&folder, id)),
        [&[][..], &[], &[9]]
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn a_rollback_of_the_majority_brings_an_outvoted_node_back() {
    let folder = TempDir::new().unwrap();
    let (mut cluster, _) = start_with_outvoted_node(&folder).await;
    compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    for id in [1, 2] {
        cluster[id].stop().await;
    }
    for id in [1, 2] {
        cluster.spawn_with(id, Sum::new(3));
    }
    for node in cluster.nodes() {
        wait_for_agreement(node).await;
        assert_eq!(
            (sum(node).await, set_aside(&folder, node.id.0)),
            (9, vec![])
        );
    }
    cluster[3].ask_ok(TakeSnapshot).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_corrected_program_brings_an_outvoted_node_back() {
    let mut cluster = sums(3).start_stable(STEADY).await;
    diverge(&mut cluster).await;
    cluster.spawn_with(3, Sum::new(1));
    assert_all_reach(&cluster, 1).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn an_operator_can_trust_an_outvoted_node() {
    let folder = TempDir::new().unwrap();
    let (cluster, _) = start_with_outvoted_node(&folder).await;
    add(&cluster[1], &[1, 1, 1]).await;
    trust(&cluster[1], 3).await;
    assert_all_reach(&cluster, 10).await;
    assert_eq!(
        [1, 2, 3].map(|id| set_aside(&folder, id)),
        [&[2][..], &[2], &[]]
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn an_outvoted_node_does_not_answer_a_retry_from_its_own_ledger() {
    let folder = TempDir::new().unwrap();
    let (cluster, id) = start_with_outvoted_node(&folder).await;
    compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    // The leader's answer is late.
    let (began, has_begun) = tokio::sync::oneshot::channel();
    cluster[1].spawn_send(Read::new(move |_: &Sum| {
        began.send(()).unwrap();
        std::thread::sleep(2 * WHILE);
    }));
    has_begun.await.unwrap();
    let retried = cluster[3].commit(Propose::new(&[][..]).with_id(id)).await;
    assert_eq!(retried.response, [1][..]);
    cluster.shut_down().await;
}

#[actix::test]
async fn an_outvoted_node_that_is_far_behind_refuses_snapshots_until_trust() {
    let folder = TempDir::new().unwrap();
    let mut cluster = sums_in(&folder)
        .configure(|config| config.propose_timeout(4 * STEADY))
        .start_stable(STEADY)
        .await;
    diverge(&mut cluster).await;
    compact_without_node_3(&cluster).await;
    cluster.spawn(3);
    cluster[3].wait_for_connections().await;
    let refused = cluster[1].ask(Compare::trusting(NodeId(3))).await;
    assert!(
        matches!(refused, Err(CompareError::CannotTrust(..))),
        "{refused:?}"
    );
    assert_eq!(cluster[3].status().await.snapshot, LogIndex::ZERO);

    // Without node 2, nothing is committed until node 3 has the snapshot.
    cluster[2].stop().await;
    trust(&cluster[1], 1).await;
    wait_for_agreement(&cluster[3]).await;
    assert_eq!(
        (sum(&cluster[3]).await, set_aside(&folder, 3)),
        (1, vec![9])
    );
}

#[actix::test]
async fn an_outvoted_node_that_cannot_apply_a_command_keeps_running_until_it_is_rebuilt() {
    let folder = TempDir::new().unwrap();
    let (cluster, _) = start_with_outvoted_node(&folder).await;
    add(&cluster[1], &[250; 3]).await;
    wait_until("the failure", async || {
        let trusted = cluster[1]
            .ask(Compare::default())
            .await
            .unwrap()
            .members
            .remove(2);
        trusted
            .missing
            .is_some_and(|why| why.contains("applies nothing"))
    })
    .await;
    let refused = cluster[1].ask(Compare::trusting(NodeId(3))).await;
    assert!(
        matches!(refused, Err(CompareError::CannotTrust(..))),
        "{refused:?}"
    );
    trust(&cluster[1], 1).await;
    assert_all_reach(&cluster, 251).await;
    assert_eq!(set_aside(&folder, 3), [9]);
    cluster.shut_down().await;
}

#[actix::test]
async fn a_node_that_cannot_set_its_state_aside_keeps_it_and_can_be_trusted_later() {
    let folder = TempDir::new().unwrap();
    let mut cluster = start_in(&folder).await;
    add(&cluster[1], &[1, 1, 9]).await;
    std::fs::write(folder.path().join("3/set-aside"), "not a folder").unwrap();
    trust(&cluster[1], 1).await;
    wait_until_outvoted(&cluster[3]).await;
    // The decision survives a restart, and so does the state.
    cluster.restart(3).await;
    wait_until_outvoted(&cluster[3]).await;
    trust(&cluster[1], 3).await;
    assert_all_reach(&cluster, 9).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn responses_without_a_majority_are_noted_across_a_restart() {
    let folder = TempDir::new().unwrap();
    let mut cluster = start_in(&folder).await;
    add(&cluster[1], &[1, 2, 3]).await;
    add(&cluster[1], &[]).await;
    wait_for_difference(&cluster[3]).await;
    cluster.shut_down().await;
    cluster.spawn(3);
    wait_for_difference(&cluster[3]).await;
    cluster[3].stop().await;
}
