//! Tests a cluster in which every replica returns a different result. This is a separate test program, because it reads
//! the logs and metrics of the whole process.

#![allow(clippy::unwrap_used)]

#[path = "node/support/mod.rs"]
mod support;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::Addr;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use raft_actor::messages::GetHealth;
use raft_actor::monitoring::HealthWarning;
use raft_actor::{
    ApplyError, Config, EntryContext, Fatal, FingerprintWriter, MemoryDisk, NodeFailure, Propose,
    RaftActor, Shutdown, SnapshotWriter, StateMachine, read_snapshot, write_snapshot,
};

use crate::support::{CapturedLogs, Cluster, Requests, patient, wait_for, wait_until};

/// A state machine that responds with the number of applied commands and 0. If `is_broken` is set, it responds with its
/// node id instead of 0, so that all replicas differ.
struct Counter {
    command_count: u64,
    node_id: u64,
    is_broken: Arc<AtomicBool>,
}

impl StateMachine for Counter {
    type Command = ();
    type Response = (u64, u64);

    fn apply(&mut self, _: EntryContext, (): ()) -> Result<Self::Response, ApplyError> {
        self.command_count += 1;
        let own = if self.is_broken.load(Ordering::SeqCst) {
            self.node_id
        } else {
            0
        };
        Ok((self.command_count, own))
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.command_count)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.command_count = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

/// Returns the value of the gauge `raft_replicas_differ` on each node.
fn replicas_differ_gauges(snapshotter: &Snapshotter) -> Vec<f64> {
    let gauges = snapshotter
        .snapshot()
        .into_vec()
        .into_iter()
        .filter(|(key, ..)| key.key().name() == "raft_replicas_differ");
    let value = |value| match value {
        DebugValue::Gauge(value) => value.0,
        other => panic!("{other:?}"),
    };
    gauges.map(|(.., of)| value(of)).collect()
}

#[actix::test]
async fn each_node_reports_when_all_replicas_differ() {
    let errors = CapturedLogs::capture_process("error");
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    recorder.install().unwrap();

    let is_broken = Arc::new(AtomicBool::new(false));
    let cluster = Cluster::new(3);
    let addresses = [1, 2, 3].map(|id| cluster.host(id).address.clone());
    let machine = |node| Counter {
        command_count: 0,
        node_id: node,
        is_broken: Arc::clone(&is_broken),
    };
    let mut nodes =
        [1, 2, 3].map(|id| RaftActor::spawn_with(cluster.config(id), machine(id)).unwrap());
    let propose = async |node: &Addr<RaftActor>| {
        let command = Propose::of(&()).unwrap();
        node.ask_ok(command).await.index
    };
    let good = propose(&nodes[0]).await;
    for node in &nodes {
        node.wait_for("the good command to be applied", |it| it.applied >= good)
            .await;
        assert_eq!(node.ask(GetHealth).await.warnings, []);
    }
    assert_eq!(replicas_differ_gauges(&snapshotter), [0.0; 3]);

    is_broken.store(true, Ordering::SeqCst);
    let bad = propose(&nodes[0]).await;
    for node in &nodes {
        let warnings = wait_for("the warning", async || {
            let warnings = node.ask(GetHealth).await.warnings;
            (!warnings.is_empty()).then_some(warnings)
        })
        .await;
        let [HealthWarning::ReplicasDiffer { agreed, index, .. }] = warnings[..] else {
            panic!("{warnings:?}");
        };
        // The reported index is that of the first command with differing results, or of a later entry.
        assert!(agreed <= good && index >= bad, "{warnings:?}");
        // No majority agrees, so no node fails, and commands are applied as before.
        wait_until("readiness", async || node.ask(GetHealth).await.ready).await;
    }
    assert_eq!(replicas_differ_gauges(&snapshotter), [1.0; 3]);

    // The nodes compare hashes of their results ten times per second.
    for _ in 0..10 {
        propose(&nodes[0]).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let mut errors = errors.lines();
    // The difference also causes comparisons of the fingerprints, which log their own verdicts.
    errors.retain(|line| !line.contains("no majority agrees"));
    assert_eq!(errors.len(), 3, "one line for each node: {errors:#?}");
    for line in &errors {
        for part in [
            "the replicas differ",
            "the first difference is between entries",
            "iteration order of a HashMap",
        ] {
            assert!(line.contains(part), "{line}");
        }
    }

    // The warning also ends if the state machine is corrected, and the nodes are replaced one by one.
    is_broken.store(false, Ordering::SeqCst);
    for (at, member) in [(1, 0), (2, 0), (0, 1)] {
        // The last node to be replaced now disagrees with a majority, and may already have stopped itself.
        let ended = nodes[at].ask(Shutdown).await;
        assert!(matches!(ended, Ok(()) | Err(NodeFailure::Diverged { .. })));
        let config = patient(Config::at(&addresses[at]).memory(MemoryDisk::new()));
        let joined =
            RaftActor::start_with(config.join([addresses[member].clone()]), machine(0)).await;
        nodes[at] = joined.unwrap();
        wait_for("the node to vote", async || {
            let status = nodes[at].status().await;
            let votes = status.configuration.voters.contains(&status.id);
            (votes && !status.configuration.is_joint()).then_some(())
        })
        .await;
    }
    propose(&nodes[0]).await;
    for node in &nodes {
        wait_for("the end of the warning", async || {
            let warnings = node.ask(GetHealth).await.warnings;
            warnings.is_empty().then_some(())
        })
        .await;
    }
    for node in &nodes {
        node.stop().await;
    }
}
