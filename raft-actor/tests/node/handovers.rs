//! Several reasons for a handover at once: priorities, and snapshots that fail.

use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::monitoring::HealthWarning;
use raft_actor::{NodeId, OnDisk, Raft, SnapshotPolicy, Term};
use tokio::time::sleep;

use crate::support::database::Command::Add;
use crate::support::database::{FileDb, Probe};
use crate::support::{Cluster, STEADY, wait_until};

/// Three nodes with a database each. Node 1 leads, and node 3 needs a snapshot.
struct Databases {
    cluster: Cluster,
    probes: [Probe; 3],
    nodes: Vec<Raft>,
}

impl Databases {
    async fn start_node(&self, id: u64) -> Raft {
        let config = self
            .cluster
            .config(id)
            .snapshots(SnapshotPolicy {
                every_entries: 20,
                every_bytes: 0,
                margin_entries: 0,
            })
            .keep_log(Duration::ZERO);
        let machine = self.probes[id as usize - 1].machine::<0>();
        Raft::start_with(config, machine).await.unwrap()
    }

    /// Starts the cluster, and leaves node 3 stopped.
    async fn start() -> Self {
        let mut this = Self {
            cluster: Cluster::in_folders(3),
            probes: Default::default(),
            nodes: Vec::new(),
        };
        this.nodes = join_all([1, 2, 3].map(|id| this.start_node(id))).await;
        let first = &this.nodes[0];
        wait_until("node 1 to lead", async || {
            first.transfer_leadership(Some(NodeId(1))).await.is_ok()
        })
        .await;
        this.nodes[2].shutdown().await.unwrap();
        first.apply::<OnDisk<FileDb>>(&Add(1)).await.unwrap();
        let missed = first.read_index().await.unwrap();
        for node in &this.nodes[..2] {
            wait_until("a checkpoint", async || {
                node.apply::<OnDisk<FileDb>>(&Add(1)).await.unwrap();
                node.status().await.unwrap().log_start > missed
            })
            .await;
        }
        this
    }

    async fn leader_and_term(&self) -> (Option<NodeId>, Term) {
        let status = self.nodes[1].status().await.unwrap();
        (status.leader, status.term)
    }

    async fn wait_until_caught_up(&self, node: &Raft) {
        let commit = self.nodes[1].status().await.unwrap().commit;
        wait_until("the snapshot", async || {
            node.status().await.unwrap().applied >= commit
        })
        .await;
    }
}

#[tokio::test]
async fn a_preferred_leader_returns_only_when_it_can_take_a_snapshot_again() {
    let it = Databases::start().await;
    it.nodes[0].set_priority(NodeId(1), 9).await.unwrap();
    let (_, term) = it.leader_and_term().await;
    it.probes[0].calls().fails_in = "snapshot";
    let late = it.start_node(3).await;
    it.wait_until_caught_up(&late).await;
    sleep(3 * STEADY).await;
    assert_eq!(it.leader_and_term().await, (Some(NodeId(2)), term.next()));

    it.probes[0].calls().fails_in = "";
    it.nodes[0].take_snapshot().await.unwrap();
    wait_until("node 1 to lead again", async || {
        it.leader_and_term().await.0 == Some(NodeId(1))
    })
    .await;
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn the_leadership_stays_while_no_node_can_take_a_snapshot() {
        let it = Databases::start().await;
        let (_, term) = it.leader_and_term().await;
        for probe in &it.probes[..2] {
            probe.calls().fails_in = "snapshot";
        }
        let late = it.start_node(3).await;
        wait_until("the second failure", async || {
            let warnings = it.nodes[1].health().await.unwrap().warnings;
            warnings
                .iter()
                .any(|it| matches!(it, HealthWarning::SnapshotFailed { .. }))
        })
        .await;
        sleep(STEADY).await;
        assert_eq!(it.leader_and_term().await, (Some(NodeId(2)), term.next()));

        // The former leader notices by itself that it has room again.
        it.probes[0].calls().fails_in = "";
        it.wait_until_caught_up(&late).await;
        assert_eq!(
            it.leader_and_term().await,
            (Some(NodeId(1)), term.next().next())
        );
    }
}
