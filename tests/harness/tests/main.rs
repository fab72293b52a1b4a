//! Whole-cluster tests on real processes, sockets and disks. They form one binary, so that they are linked only once.
//!
//! - [`clusters`] clusters of one, three and five nodes through restarts, pauses and the loss of a majority
//! - [`plain`] the input and output of `demo-chat --plain`, on which scripts rely
//! - [`starting`] the exit codes and messages of failed starts
//! - [`identity`] nodes with a wrong id or data folder
//! - [`users`] nodes and clients that run as different users
//! - [`copies`] copies of running nodes, and nodes that move
//! - [`dialing`] a peer with an incompatible protocol version
//! - [`membership`] founding, joining and leaving a cluster with `demo-chat`
//! - [`recovery`] `raftctl recover` after the loss of a majority, and backups of a running node
//! - [`guard`] no node outlives the harness

#![allow(
    clippy::unwrap_used,
    reason = "a test may fail by panicking, its helpers too"
)]

mod clusters;
mod copies;
mod dialing;
mod guard;
mod identity;
mod membership;
mod plain;
mod recovery;
mod starting;
mod users;

use std::collections::BTreeSet;
use std::path::PathBuf;

use harness::chat::cluster::Cluster;
use harness::chat::node::{Node, NodeArgs};
use harness::chat::output::Delivery;
use test_support::TIMEOUT;

/// The path of `demo-chat`: the value of `DEMO_CHAT`, or else a fresh build.
fn demo_chat_path() -> PathBuf {
    harness::programs::built_demo_chat().unwrap()
}

/// Creates a cluster of `count` nodes without starting them. A busy machine causes no election in it.
fn new_cluster(name: &str, count: usize) -> Cluster {
    let mut cluster = Cluster::temporary(&demo_chat_path(), name, count).unwrap();
    cluster.use_patient_flags();
    cluster
}

/// Removes the flags that begin with `prefix`, for a test that waits until a timeout expires.
fn use_default_timeout(args: &mut NodeArgs, prefix: &str) {
    args.extra_args.retain(|flag| !flag.starts_with(prefix));
}

/// Starts a cluster, and returns it with the id of its leader.
fn start_cluster(name: &str, count: usize) -> (Cluster, u64) {
    let mut cluster = new_cluster(name, count);
    let leader = cluster.start_all().unwrap();
    (cluster, leader)
}

/// Sends a message from each running node, and asserts that all deliver the same history. `mark` makes the texts
/// unique, so it must differ between calls.
fn assert_all_deliver(cluster: &Cluster, mark: &str) {
    let nodes = cluster.running_nodes();
    let message = |node: &Node| format!("{mark} {}", node.args.id);
    let all: BTreeSet<_> = nodes.iter().map(|node| message(node)).collect();
    for node in &nodes {
        node.send_and_wait(&message(node), TIMEOUT).unwrap();
    }
    let mut histories = Vec::new();
    for node in &nodes {
        let what = format!("the messages {all:?}");
        let history = node.wait(TIMEOUT, &what, |printed| {
            let count = printed
                .deliveries
                .iter()
                .filter(|d| all.contains(&d.text))
                .count();
            (count >= all.len()).then(|| printed.deliveries.clone())
        });
        histories.push(history.unwrap());
    }
    assert!(
        histories.iter().all(|history| *history == histories[0]),
        "{histories:?}"
    );
}

/// Waits until the node has delivered a message that `is_wanted` accepts.
fn wait_delivery(node: &Node, is_wanted: impl Fn(&Delivery) -> bool) {
    let delivered = node.wait(TIMEOUT, "a delivery", |printed| {
        printed.deliveries.iter().any(&is_wanted).then_some(())
    });
    delivered.unwrap();
}

/// The texts that a node has delivered so far.
fn delivered_texts(node: &Node) -> Vec<String> {
    node.output
        .lock()
        .deliveries
        .iter()
        .map(|delivery| delivery.text.clone())
        .collect()
}
