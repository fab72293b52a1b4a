//! Which events cause the election of a new leader, and which events must not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use raft_actor::members::Role;
use raft_actor::monitoring::NodeStatus;
use raft_actor::{NodeId, Propose, ProposeError};
use tokio::time::sleep;

use crate::support::{Cluster, LIMIT, NEVER, Requests, wait_for, wait_until};

/// Starts a cluster in which node 1 leads, and no election timeout expires.
async fn start(cluster: Cluster) -> Cluster {
    let cluster = cluster.start_stable(NEVER).await;
    // A node reconnects at once only if the connection has lasted for more than a second.
    sleep(Duration::from_millis(1200)).await;
    cluster
}

#[actix::test]
async fn early_campaigns_replace_a_dead_leader() {
    // A split vote would need the election timeout, so the test then begins again.
    wait_until("an election without a split vote", async || {
        let cluster = start(Cluster::plain(3)).await;
        cluster.crash(1).await;
        wait_for("an election", async || {
            let roles = [
                cluster[2].status().await.role,
                cluster[3].status().await.role,
            ];
            let is_elected = roles.contains(&Role::Leader);
            (is_elected || roles == [Role::Candidate; 2]).then_some(is_elected)
        })
        .await
    })
    .await;
}

#[actix::test]
async fn without_early_campaigns_nodes_wait_for_the_timeout() {
    let cluster = start(Cluster::plain(3).configure(|config| config.early_campaign(false))).await;
    cluster.crash(1).await;
    for id in [2, 3] {
        cluster[id]
            .wait_for("the end of the connection", |it| !it.members[0].connected)
            .await;
    }
    // An early election would have ended by now.
    sleep(Duration::from_secs(1)).await;
    for id in [2, 3] {
        assert_eq!(cluster[id].status().await.leader, Some(NodeId(1)));
    }
}

#[actix::test]
async fn broken_connections_do_not_depose_the_leader() {
    let cluster = start(Cluster::plain(3).behind_proxies()).await;
    let term = cluster[1].status().await.term;
    for _ in 0..5 {
        for proxy in &cluster.proxies {
            proxy.generation.fetch_add(1, SeqCst);
        }
        cluster[2].commit("over new connections").await;
    }
    assert_eq!(cluster.wait_until_healthy().await, 1);
    for node in cluster.nodes() {
        assert_eq!(node.status().await.term, term);
    }
}

mod slow {
    use super::*;

    /// One thread sends proposals as fast as it can, and does not wait for the answers.
    #[actix::test]
    #[ignore = "keeps two threads busy for 6 s"]
    async fn a_leader_survives_a_flood_of_proposals() {
        let cluster =
            Cluster::plain(3).configure(|config| config.max_pending_proposals(64, 1 << 20));
        // The election timeout is shorter than the flood.
        let cluster = cluster.start_stable(Duration::from_secs(4)).await;
        let before = cluster[1].status().await;

        let flooded = cluster[1].actor.clone();
        let is_enough = Arc::new(AtomicBool::new(false));
        let may_end = Arc::clone(&is_enough);
        let flood = std::thread::spawn(move || {
            let began = Instant::now();
            let duration = || {
                if may_end.load(SeqCst) {
                    Duration::from_secs(6)
                } else {
                    LIMIT
                }
            };
            while began.elapsed() < duration() {
                flooded.do_send(Propose::new("flood"));
            }
        });

        wait_until("the end of the flood", async || {
            let outcome = cluster[2].ask(Propose::new("from elsewhere")).await;
            assert!(
                matches!(outcome, Ok(_) | Err(ProposeError::Busy)),
                "{outcome:?}"
            );
            let commit = cluster[2].status().await.commit;
            is_enough.store(commit.0 > before.commit.0 + 100, SeqCst);
            flood.is_finished()
        })
        .await;

        let has_committed = |seen: &NodeStatus| seen.commit.0 > before.commit.0 + 100;
        let after = cluster[2].wait_for("commits", has_committed).await;
        assert_eq!((after.leader, after.term), (Some(NodeId(1)), before.term));
    }
}
