//! `TestCluster`, used as the tests of an application use it.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use anyhow::Result;
use raft_actor::members::Role;
use raft_actor::messages::GetStatus;
use raft_actor::monitoring::NodeView;
use raft_actor::testing::{TestCluster, TestClusterError};
use raft_actor::{Config, MemoryDisk, NodeId, Propose, Raft, SnapshotPolicy, block_on};

use crate::support::{
    Adder, Command, LIMIT, NEVER, STEADY, add_command, election_timeout, patient, wait_for,
};

fn test_cluster(size: u64) -> TestCluster {
    TestCluster::new(size).unwrap().configure(patient)
}

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Waits until the view of a node meets a condition.
async fn wait_for_view(raft: &Raft, condition: impl FnMut(&NodeView) -> bool) -> Result<()> {
    let mut views = raft.watch().await?;
    tokio::time::timeout(LIMIT, views.wait_for(condition)).await??;
    Ok(())
}

async fn sum(raft: Raft) -> Result<u64> {
    Ok(raft.read(|adder: &Adder| adder.state.sum).await?.value)
}

async fn failover() -> Result<()> {
    let mut cluster = test_cluster(3).start_with(Adder::default).await?;
    let old = cluster.leader().await?;
    cluster.node(old).apply::<Adder>(&Command::Add(40)).await?;
    cluster.kill(old).await?;
    assert!(cluster.node(old).propose(add_command(1)).await.is_err());
    let new = cluster.leader().await?;
    assert_ne!(new, old);
    cluster.node(new).apply::<Adder>(&Command::Add(2)).await?;
    cluster.restart(old).await?;
    assert_eq!(sum(cluster.node(old)).await?, 42);
    Ok(())
}

#[tokio::test]
async fn a_failover_can_be_tested_with_tokio() -> Result<()> {
    tokio::spawn(failover()).await?
}

#[actix::test]
async fn a_failover_can_be_tested_with_actix() -> Result<()> {
    failover().await
}

#[test]
fn a_failover_can_be_tested_without_a_runtime() -> Result<()> {
    block_on(failover())
}

#[tokio::test]
async fn a_killed_leader_does_not_hand_over() -> Result<()> {
    assert!(!hands_over(true).await?);
    assert!(hands_over(false).await?);
    Ok(())
}

/// Kills the leader or shuts it down, and returns whether it has started an election on another node.
async fn hands_over(is_killed: bool) -> Result<bool> {
    let [old, others @ ..] = IDS;
    // The other nodes become leader only by a transfer.
    let cluster = TestCluster::new(3)?.configure(move |config| {
        let min = if config.id() == Some(old) {
            STEADY
        } else {
            NEVER
        };
        election_timeout(min)(patient(config)).early_campaign(false)
    });
    let mut cluster = cluster.start().await?;
    // A leader hands over only to a node that it knows to be ready.
    for id in others {
        cluster.node(id).propose("a").await?;
    }
    wait_for("healthy members", async || {
        let tolerance = cluster.node(old).members().await.ok()?.tolerance?;
        tolerance.why.is_empty().then_some(())
    })
    .await;
    let term = cluster.node(old).status().await?.term;

    if is_killed {
        cluster.kill(old).await?;
    } else {
        cluster.node(old).shutdown().await?;
    }

    let mut has_new_term = false;
    for id in others {
        let raft = cluster.node(id);
        wait_for_view(&raft, |view| !view.connected.contains(&old)).await?;
        has_new_term |= raft.addr().send(GetStatus).await?.term > term;
    }
    Ok(has_new_term)
}

#[tokio::test]
async fn a_disconnected_leader_is_replaced_and_catches_up_by_a_snapshot() -> Result<()> {
    let snapshots = SnapshotPolicy {
        margin_entries: 0,
        ..SnapshotPolicy::default()
    };
    let cluster = TestCluster::new(3)?.configure(move |config| {
        patient(config)
            .snapshots(snapshots)
            .keep_log(Duration::ZERO)
    });
    let mut cluster = cluster.start_with(Adder::default).await?;
    let old = cluster.leader().await?;
    cluster.disconnect(old);
    let lost = add_command(100).timeout(Duration::from_millis(100));
    assert!(cluster.node(old).propose(lost).await.is_err());
    let new = cluster.leader().await?;
    assert_ne!(new, old);
    let is_alone = |view: &NodeView| view.connected.is_empty() && view.role != Role::Leader;
    wait_for_view(&cluster.node(old), is_alone).await?;

    cluster.restart(old).await?;
    cluster.node(new).propose(add_command(1)).await?;
    for id in IDS.into_iter().filter(|id| *id != old) {
        assert_eq!(sum(cluster.node(id)).await?, 1);
        cluster.node(id).take_snapshot().await?;
    }
    assert!(is_alone(&cluster.node(old).watch().await?.borrow()));

    cluster.reconnect(old);
    assert_eq!(sum(cluster.node(old)).await?, 1);
    Ok(())
}

#[tokio::test]
async fn a_leader_without_a_majority_is_not_named() -> Result<()> {
    let mut cluster = test_cluster(3).start().await?;
    let old = cluster.leader().await?;
    for id in IDS.into_iter().filter(|id| *id != old) {
        cluster.disconnect(id);
    }
    let named = tokio::time::timeout(Duration::from_millis(300), cluster.leader()).await;
    assert!(named.is_err(), "{named:?}");
    Ok(())
}

#[tokio::test]
async fn a_disconnected_node_cannot_send_an_invitation() -> Result<()> {
    let mut cluster = test_cluster(1).start().await?;
    let address = cluster.address(NodeId(2));
    let other = Raft::start(Config::at(&address).memory(MemoryDisk::new()).lead()).await?;
    cluster.disconnect(NodeId(1));
    let error = cluster.node(NodeId(1)).add(address).await.unwrap_err();
    assert!(error.to_string().contains("host unreachable"), "{error}");
    Ok(other.shutdown().await?)
}

#[tokio::test]
async fn all_nodes_restart_with_their_data() -> Result<()> {
    let mut cluster = test_cluster(3).start_with(Adder::default).await?;
    cluster.node(NodeId(1)).propose(add_command(7)).await?;
    for id in IDS {
        cluster.kill(id).await?;
    }
    for id in IDS {
        cluster.restart(id).await?;
    }
    assert_eq!(sum(cluster.node(cluster.leader().await?)).await?, 7);
    Ok(())
}

#[test]
fn dropping_the_cluster_stops_its_nodes_and_deletes_their_folders() -> Result<()> {
    fn is_shareable(_: &(impl Send + Sync + UnwindSafe + RefUnwindSafe)) {}
    let cluster = block_on(TestCluster::new(1)?.start())?;
    is_shareable(&cluster);
    let raft = cluster.node(NodeId(1));
    let folder = cluster.data_dir(NodeId(1));
    assert!(folder.exists());
    drop(cluster);
    assert!(!folder.exists());
    assert!(block_on(raft.propose(Propose::new("late"))).is_err());
    Ok(())
}

#[test]
fn an_invalid_configuration_is_reported_with_its_node() -> Result<()> {
    let cluster = TestCluster::new(3)?.configure(|config| match config.id() {
        Some(NodeId(2)) => config.heartbeat_interval(Duration::ZERO),
        _ => config,
    });
    let error = block_on(cluster.start()).unwrap_err();
    assert!(matches!(error, TestClusterError::Start(NodeId(2), _)));
    assert!(error.to_string().contains("heartbeat_interval"), "{error}");
    Ok(())
}

#[test]
#[should_panic(expected = "the cluster has no node 4")]
fn an_unknown_node_cannot_be_disconnected() {
    TestCluster::new(3).unwrap().disconnect(NodeId(4));
}

#[test]
fn each_state_machine_learns_the_id_of_its_node() -> Result<()> {
    block_on(async {
        let cluster = test_cluster(3).start_with_id(|id| {
            let mut adder = Adder::default();
            adder.state.sum = id.0;
            adder
        });
        let cluster = cluster.await?;
        for id in IDS {
            assert_eq!(sum(cluster.node(id)).await?, id.0);
        }
        Ok(())
    })
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "waits for 30 s"]
    async fn the_timeout_describes_each_node() -> Result<()> {
        let mut cluster = test_cluster(3).start().await?;
        cluster.kill(NodeId(1)).await?;
        cluster.disconnect(NodeId(2));
        assert_eq!(
            cluster.leader().await.unwrap_err().to_string(),
            "waited 30s for a leader; node 1: not running; node 2: disconnected; node 3: no leader is known"
        );
        Ok(())
    }
}
