//! A new release of a program cannot silently change what the old one has stored.

mod commands;
mod doubt;
mod first_state;
mod releases;
mod state;

use raft_actor::{BytesStateMachine, Raft};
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

/// Returns why node `id` does not start with `machine`.
async fn refusal(cluster: &Cluster, id: u64, machine: impl BytesStateMachine) -> String {
    let started = Raft::start_with(cluster.config(id), machine).await;
    started.expect_err("the node has started").to_string()
}

/// Returns the code that accepts the change in `error`. The setting is a method or a flag.
fn code_in(error: &str) -> String {
    let (_, rest) = error.rsplit_once("history").unwrap();
    let mut words = rest.split(|it: char| !it.is_alphanumeric());
    words.find(|word| !word.is_empty()).unwrap().to_owned()
}
