//! The number of failures that a cluster tolerates, and the report of a node without a leader. The tests use real
//! actors and sockets, and disks in memory.

use raft_actor::NodeId;
use raft_actor::messages::GetHealth;
use raft_actor::monitoring::UnhealthyReason;

use crate::support::{Requests, three_nodes, wait_for};

/// The follower answers heartbeats, but acknowledges no entries. A single unacknowledged entry is enough for the leader
/// to notice.
#[actix::test]
async fn a_follower_whose_disk_hangs_is_unhealthy() {
    let (hosts, [first, second, _third]) = three_nodes().await;
    let tolerates = async |now: usize| {
        wait_for(&format!("{now} that may fail"), async || {
            let tolerance = first.status().await.tolerance?;
            (tolerance.now == now).then_some(tolerance)
        })
        .await
    };
    tolerates(1).await;

    hosts[1].disk.hold();
    first.commit("by the two others").await;
    let reduced = tolerates(0).await;
    assert!(
        matches!(&reduced.why[..], [(id, UnhealthyReason::Behind(1..))] if *id == second.id),
        "{reduced}"
    );

    let status = first.status().await;
    let follower = status
        .members
        .iter()
        .find(|member| member.id == second.id)
        .unwrap();
    assert_eq!((follower.connected, follower.healthy), (true, Some(false)));

    hosts[1].disk.release();
    assert!(!tolerates(1).await.is_reduced());
}

#[actix::test]
async fn a_node_without_a_leader_names_missing_voters() {
    let (hosts, [first, second, third]) = three_nodes().await;
    let missing_leader = async || first.ask(GetHealth).await.missing_leader;
    wait_for("a leader that the node has noted", async || {
        missing_leader().await.is_none().then_some(())
    })
    .await;

    second.stop().await;
    third.stop().await;
    let missing = wait_for("the loss of the quorum", async || {
        let missing = missing_leader().await?;
        missing.is_quorum_lost.then_some(missing)
    })
    .await;

    let named: Vec<_> = missing.missing.iter().map(|voter| voter.id).collect();
    assert_eq!(named, [NodeId(2), NodeId(3)]);
    let text = missing.to_string();
    for host in &hosts[1..] {
        assert!(text.contains(&host.address), "{text}");
    }
    // The node is in memory, so there is no folder that could be recovered.
    assert_eq!(missing.recover, None);
    assert!(text.ends_with("Start the missing voters again"), "{text}");

    let _second = hosts[1].join(&[&hosts[0]]).await;
    wait_for("a leader", async || {
        missing_leader().await.is_none().then_some(())
    })
    .await;
}
