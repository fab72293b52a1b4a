//! The length of the log of a node without a state machine, and what subscribers receive of it.

use std::sync::Arc;

use crate::support::{Cluster, Collector, status, wait_for, wait_for_deliveries};
use actix::prelude::*;
use raft_actor::{Delivered, Propose, ProposeBatch, Subscribe};

/// Proposes `count` commands, up to 500 at a time.
async fn propose_many(cluster: &Cluster, count: u64) {
    let commands: Vec<_> = (0..count).map(|n| Propose::new(n.to_string())).collect();
    for some in commands.chunks(500) {
        let batch = ProposeBatch(some.to_vec());
        for outcome in cluster.node(1).send(batch).await.unwrap() {
            outcome.unwrap();
        }
    }
}

#[actix::test]
async fn the_length_of_the_log_follows_the_retention() {
    let cluster = Cluster::start_with(1, |config| config.retention(2_000), |_| None);
    propose_many(&cluster, 20_000).await;
    let kept = wait_for("the log to be shortened", async || {
        let status = status(cluster.node(1)).await;
        let kept = status.last.index.0 - status.log_start.0;
        (kept <= 2_200).then_some(kept)
    })
    .await;
    assert!(kept >= 2_000, "{kept}");
    cluster.shut_down().await;
}

#[actix::test]
async fn a_fast_subscriber_misses_nothing_of_a_short_log() {
    let mut cluster = Cluster::start_with(1, |config| config.retention(1), |_| None);
    propose_many(&cluster, 1).await;
    let subscribe = async |cluster: &Cluster| {
        let collector = Collector::default();
        let (log, compacted) = (
            Arc::clone(&collector.log),
            Arc::clone(&collector.compactions),
        );
        let to = collector.start();
        let from_start = Subscribe::from_start(to.clone().recipient::<Delivered>());
        let from_start = from_start.or_compacted(to.recipient());
        cluster.node(1).send(from_start).await.unwrap().unwrap();
        (log, compacted)
    };
    let (log, compacted) = subscribe(&cluster).await;
    wait_for_deliveries(&log, 1).await;
    propose_many(&cluster, 10_000).await;
    wait_for_deliveries(&log, 10_001).await;
    assert_eq!(*compacted.lock().unwrap(), []);
    wait_for("the log to be shortened", async || {
        let status = status(cluster.node(1)).await;
        (status.last.index.0 - status.log_start.0 <= 101).then_some(())
    })
    .await;

    // After a restart, no old entries are in memory.
    cluster.restart(1).await;
    let (log, compacted) = subscribe(&cluster).await;
    propose_many(&cluster, 1).await;
    wait_for("the new command", async || {
        let last = log.lock().unwrap().last().cloned();
        last.is_some_and(|(_, command)| command == "0")
            .then_some(())
    })
    .await;
    assert_ne!(*compacted.lock().unwrap(), []);
    cluster.shut_down().await;
}
