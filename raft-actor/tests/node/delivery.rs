//! The order in which nodes deliver commands, and what different subscribers receive.

use actix::prelude::*;
use bytes::Bytes;
use futures_util::future::join_all;
use raft_actor::messages::ProposeBatch;
use raft_actor::{Config, Delivered, DeliveredBatch, Propose, Subscribe};

use crate::support::{Cluster, Collector, Requests, StalledSubscriber, wait_until};

/// Proposes `count` commands on every node at the same time. Returns them with their indexes, in the order of the log.
async fn propose_everywhere(cluster: &Cluster, count: usize) -> Vec<(u64, Bytes)> {
    let mut sent = Vec::new();
    for i in 0..count {
        for node in cluster.nodes() {
            let command = Bytes::from(format!("{}-{i}", node.id));
            sent.push((node.send(Propose::new(command.clone())), command));
        }
    }
    let mut committed = Vec::new();
    for (outcome, command) in sent {
        committed.push((outcome.await.unwrap().unwrap().index.0, command));
    }
    committed.sort();
    committed
}

async fn assert_same_delivery_order(cluster: &Cluster) {
    let logs = join_all(cluster.nodes().map(|node| Collector::of(node))).await;
    // The proposals arrive before there is a leader.
    let committed = propose_everywhere(cluster, 100).await;
    let cluster_id = cluster[1].status().await.cluster.unwrap();
    for (node, log) in cluster.nodes().zip(logs) {
        assert_eq!(log.wait_for(300).await, committed);
        assert_eq!(node.status().await.cluster, Some(cluster_id));
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn nodes_with_sockets_deliver_in_the_same_order() {
    assert_same_delivery_order(&Cluster::plain(3).start()).await;
}

#[actix::test]
async fn nodes_without_sockets_deliver_in_the_same_order() {
    assert_same_delivery_order(&Cluster::without_sockets(3).start()).await;
}

/// Stopped nodes leave nothing behind on the shared thread, so other nodes can run there afterwards.
#[actix::test]
async fn nodes_on_one_thread_deliver_in_the_same_order() {
    let cluster = Cluster::without_sockets(3)
        .configure(Config::current_thread)
        .start();
    assert_same_delivery_order(&cluster).await;
    for node in cluster.nodes() {
        wait_until("the end of an actor", async || !node.connected()).await;
    }
    let cluster = cluster.start();
    let committed = cluster[1].commit("again").await;
    let log = Collector::of(&cluster[1]).await.wait_for(301).await;
    assert_eq!(log[300].0, committed.index.0);
    cluster.shut_down().await;
}

#[actix::test]
async fn batched_subscribers_receive_the_same_commands() {
    let cluster = Cluster::plain(1).start();
    let subscribe = async || {
        let log = Collector::default();
        let to = log.clone().start().recipient::<DeliveredBatch>();
        cluster[1].ask_ok(Subscribe::from_start(to)).await;
        log
    };
    // Subscribers at the same position share their batches.
    let mut logs = vec![subscribe().await, subscribe().await, subscribe().await];
    let committed = propose_everywhere(&cluster, 2000).await;
    logs.push(subscribe().await);
    for log in logs {
        assert!(log.wait_for(2000).await == committed, "another order");
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn the_largest_command_reaches_every_node() {
    let cluster = Cluster::plain(3).start();
    let logs = join_all(cluster.nodes().map(|node| Collector::of(node))).await;
    let text = "x".repeat(1 << 20);
    for node in cluster.nodes() {
        node.commit(text.clone()).await;
    }
    for log in logs {
        let commands = log.wait_for(3).await;
        assert!(commands.iter().all(|(_, command)| *command == text));
    }
}

#[actix::test]
async fn a_slow_subscriber_does_not_delay_others() {
    let cluster = Cluster::plain(1).start();
    let stalled = StalledSubscriber.start().recipient::<Delivered>();
    cluster[1].ask_ok(Subscribe::from_start(stalled)).await;
    let log = Collector::of(&cluster[1]).await;
    for _ in 0..25 {
        cluster[1]
            .ask(ProposeBatch(vec![Propose::new("x"); 100]))
            .await;
    }
    log.wait_for(2500).await;
}

#[actix::test]
async fn subscribing_from_now_delivers_no_older_commands() {
    let cluster = Cluster::plain(1).start();
    let old = cluster[1].commit("old").await;
    let log = Collector::default();
    let subscribed = cluster[1]
        .ask_ok(Subscribe::from_now(log.recipient()))
        .await;
    assert_eq!(subscribed.next, old.index.next());
    cluster[1].commit("new").await;
    assert_eq!(log.wait_for(1).await[0].1, "new");
}
