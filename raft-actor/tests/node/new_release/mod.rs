//! A new release of a program cannot silently change what the old one has stored.

mod commands;
mod cursors;
mod doubt;
mod first_state;
mod releases;
mod state;

use raft_actor::{BytesStateMachine, NodeId, Raft};
use releases::{Notebook, Release};

use crate::support::{Cluster, MANUAL_SNAPSHOTS, quick_elections};

fn new_cluster(size: u64) -> Cluster {
    Cluster::without_sockets(size)
        .configure(|config| quick_elections(config).snapshots(MANUAL_SNAPSHOTS))
}

async fn start_all<R: Release>(cluster: &Cluster) -> Vec<Raft> {
    cluster.handles_with(Notebook::<R>::default).await
}

/// Lets each node apply everything, and then stops them all.
async fn stop_all(nodes: Vec<Raft>) {
    for node in &nodes {
        node.read_index().await.unwrap();
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

async fn lines<R: Release>(node: &Raft) -> Vec<String> {
    let read = node.read(|notebook: &Notebook<R>| notebook.lines.clone());
    read.await.unwrap().value
}

/// Makes the disk of a stopped node look like one of a release without outcomes.
fn erase_outcomes(cluster: &Cluster, id: u64) {
    let mut opened = cluster.disk(id).open(Some(NodeId(id))).unwrap();
    opened.store.save_outcomes(&[]).unwrap();
    opened.store.close().unwrap();
}

/// Returns why node `id` does not start with `machine`.
async fn refusal(cluster: &Cluster, id: u64, machine: impl BytesStateMachine) -> String {
    let started = Raft::start_with(cluster.config(id), machine).await;
    started.expect_err("the node has started").to_string()
}

/// Returns the codes that accept the change in `error`. The setting is a method or a flag.
fn code_in(error: &str) -> String {
    let (_, rest) = error.rsplit_once("history").unwrap();
    let mut words = rest.split(|it: char| !it.is_alphanumeric() && it != ',');
    words.find(|word| !word.is_empty()).unwrap().to_owned()
}
