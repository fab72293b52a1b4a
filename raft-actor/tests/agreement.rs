//! Tests a cluster in which every replica returns a different result. This is a separate test program, because it reads
//! the logs and metrics of the whole process.

#![allow(clippy::unwrap_used)]

#[path = "node/support/mod.rs"]
mod support;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::Addr;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use raft_actor::{
    ApplyError, Config, EntryContext, GetHealth, GetHealthWarnings, GetStatus, HealthWarning,
    MemoryDisk, NodeFailure, NodeId, Propose, RaftActor, Shutdown, SnapshotWriter, StateMachine,
    read_snapshot, write_snapshot,
};
use support::{free_port, wait_for};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber, span};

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
        write_snapshot(self.command_count)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.command_count = read_snapshot(from)?;
        Ok(())
    }
}

/// A tracing subscriber that collects the message of every error-level event.
#[derive(Clone, Default)]
struct ErrorCollector(Arc<Mutex<Vec<String>>>);

struct MessageVisitor(String);

impl Visit for MessageVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}

impl Subscriber for ErrorCollector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::ERROR && metadata.is_event()
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text = MessageVisitor(String::new());
        event.record(&mut text);
        self.0.lock().unwrap().push(text.0);
    }
}

/// Returns the value of the gauge `raft_replicas_differ` on each node.
fn replicas_differ_gauges(snapshotter: &Snapshotter) -> Vec<f64> {
    let recorded = snapshotter.snapshot().into_vec().into_iter();
    let gauges = recorded.filter(|(key, ..)| key.key().name() == "raft_replicas_differ");
    let value = |value| match value {
        DebugValue::Gauge(value) => value.0,
        other => panic!("{other:?}"),
    };
    gauges.map(|(.., of)| value(of)).collect()
}

#[actix::test]
async fn each_node_reports_when_all_replicas_differ() {
    let errors = ErrorCollector::default();
    tracing::subscriber::set_global_default(errors.clone()).unwrap();
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    recorder.install().unwrap();

    let is_broken = Arc::new(AtomicBool::new(false));
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let machine = |node| {
        let (command_count, is_broken) = (0, Arc::clone(&is_broken));
        Counter {
            command_count,
            node_id: node,
            is_broken,
        }
    };
    let mut nodes = [1, 2, 3].map(|node| {
        let peers = (1..).map(NodeId).zip(addresses.clone());
        let config = Config::new(NodeId(node)).peers(peers);
        let config = config.memory(MemoryDisk::new()).automatic_upgrade(false);
        RaftActor::spawn_with(config, machine(node)).unwrap()
    });
    let propose = async |node: &Addr<RaftActor>| {
        let command = Propose::of(&()).unwrap();
        node.send(command).await.unwrap().unwrap().index
    };
    let good = propose(&nodes[0]).await;
    for node in &nodes {
        wait_for("the good command to be applied", async || {
            (node.send(GetStatus).await.unwrap().applied >= good).then_some(())
        })
        .await;
        assert_eq!(node.send(GetHealthWarnings).await.unwrap(), []);
    }
    assert_eq!(replicas_differ_gauges(&snapshotter), [0.0; 3]);

    is_broken.store(true, Ordering::SeqCst);
    let bad = propose(&nodes[0]).await;
    for node in &nodes {
        let warnings = wait_for("the warning", async || {
            let warnings = node.send(GetHealthWarnings).await.unwrap();
            (!warnings.is_empty()).then_some(warnings)
        })
        .await;
        let [HealthWarning::ReplicasDiffer { agreed, index, .. }] = warnings[..] else {
            panic!("{warnings:?}");
        };
        // The reported index is that of the first command with differing results, or of a later entry.
        assert!(agreed <= good && index >= bad, "{warnings:?}");
        // No majority agrees, so no node fails, and commands are applied as before.
        assert!(node.send(GetHealth).await.unwrap().ready);
    }
    assert_eq!(replicas_differ_gauges(&snapshotter), [1.0; 3]);

    // The nodes compare hashes of their results ten times per second.
    for _ in 0..10 {
        propose(&nodes[0]).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let errors = errors.0.lock().unwrap().clone();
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

    // Follow the repair procedure in docs/operations.md: fix the state machine, and then replace the nodes one by one.
    is_broken.store(false, Ordering::SeqCst);
    for (at, member) in [(1, 0), (2, 0), (0, 1)] {
        // The last node to be replaced now disagrees with a majority, and may already have stopped itself.
        let ended = nodes[at].send(Shutdown).await.unwrap();
        assert!(matches!(ended, Ok(()) | Err(NodeFailure::Diverged { .. })));
        let config = Config::at(&addresses[at]).memory(MemoryDisk::new());
        let joined = RaftActor::join_with(config, [addresses[member].clone()], machine(0)).await;
        nodes[at] = joined.unwrap();
        wait_for("the node to vote", async || {
            let status = nodes[at].send(GetStatus).await.unwrap();
            let votes = status.configuration.voters.contains(&status.id);
            (votes && !status.configuration.is_joint()).then_some(())
        })
        .await;
    }
    propose(&nodes[0]).await;
    for node in &nodes {
        wait_for("the end of the warning", async || {
            let warnings = node.send(GetHealthWarnings).await.unwrap();
            warnings.is_empty().then_some(())
        })
        .await;
    }
    for node in &nodes {
        node.send(Shutdown).await.unwrap().unwrap();
    }
}
