//! The length of the log of a node without a state machine, and what subscribers receive of it.

use raft_actor::Propose;
use raft_actor::messages::ProposeBatch;
use raft_actor::monitoring::NodeStatus;

use crate::support::{Cluster, Collector, NEVER, Requests, wait_for};

/// Proposes `count` commands, up to 500 at a time.
async fn propose_many(cluster: &Cluster, count: u64) {
    let commands: Vec<_> = (0..count).map(|n| Propose::new(n.to_string())).collect();
    for some in commands.chunks(500) {
        let batch = ProposeBatch(some.to_vec());
        for outcome in cluster[1].ask(batch).await {
            outcome.unwrap();
        }
    }
}

#[actix::test]
async fn the_length_of_the_log_follows_the_retention() {
    let cluster = Cluster::new(1)
        .configure(|config| config.retention(2_000))
        .start();
    propose_many(&cluster, 20_000).await;
    let kept = wait_for("the log to be shortened", async || {
        let status = cluster[1].status().await;
        let kept = status.last.index.0 - status.log_start.0;
        (kept <= 2_200).then_some(kept)
    })
    .await;
    assert!(kept >= 2_000, "{kept}");
    cluster.shut_down().await;
}

#[actix::test]
async fn a_fast_subscriber_misses_nothing_of_a_short_log() {
    let mut cluster = Cluster::new(1)
        .configure(|config| config.retention(1))
        .start();
    propose_many(&cluster, 1).await;
    let log = Collector::of(&cluster[1]).await;
    log.wait_for(1).await;
    propose_many(&cluster, 10_000).await;
    log.wait_for(10_001).await;
    assert_eq!(log.compactions(), []);
    cluster[1]
        .wait_for("the log to be shortened", |status| {
            status.last.index.0 - status.log_start.0 <= 101
        })
        .await;

    // After a restart, no old entries are in memory.
    cluster.restart(1).await;
    let log = Collector::of(&cluster[1]).await;
    propose_many(&cluster, 1).await;
    log.wait_for_last("0").await;
    assert_ne!(log.compactions(), []);
    cluster.shut_down().await;
}

mod slow {
    use super::*;

    #[actix::test]
    #[ignore = "a million entries"]
    async fn a_leader_keeps_more_than_a_million_small_entries_for_a_follower_that_it_reaches() {
        let cluster = Cluster::new(3)
            .configure(|config| config.retention(1_000))
            .start_stable(NEVER)
            .await;
        // The follower answers but acknowledges nothing, as during the transfer of a large snapshot.
        cluster.disk(3).hold();
        let needed = cluster[1].status().await.last.index;
        let commands = vec![Propose::new("").without_session(); 5_000];
        for _ in 0..210 {
            let outcomes = cluster[1].ask(ProposeBatch(commands.clone())).await;
            assert!(outcomes.iter().all(Result::is_ok));
        }
        let is_compacted = |it: &NodeStatus| it.snapshot.0 > needed.0 + 1_010_000;
        let status = cluster[1].wait_for("a compaction", is_compacted).await;
        assert!(status.log_start <= needed, "{}", status.log_start);
        cluster.disk(3).release();
    }
}
