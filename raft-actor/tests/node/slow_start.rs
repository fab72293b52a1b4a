//! A member that needs long to replay its log.

use raft_actor::{EntryContext, NodeId, Propose, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};
use test_support::process::{assert_passes, child_command, is_child};

use crate::support::{CapturedLogs, Cluster, Gate, wait_until};

static GATE: std::sync::LazyLock<Gate> = std::sync::LazyLock::new(Gate::default);

#[derive(Default, Serialize, Deserialize)]
struct Gated;

impl SimpleStateMachine for Gated {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) {
        GATE.pass();
    }
}

#[tokio::test]
async fn a_long_replay_shows_in_the_log_and_in_the_status() {
    if !is_child() {
        return assert_passes(&mut child_command());
    }

    let logs = CapturedLogs::capture_process("info");
    let cluster = Cluster::in_folders(3);
    let nodes = cluster.handles_with(Gated::default).await;
    let index = nodes[2]
        .propose(Propose::of(&()).unwrap())
        .await
        .unwrap()
        .index;
    for raft in &nodes {
        raft.read(|_: &Gated| ()).await.unwrap();
    }
    nodes[2].shutdown().await.unwrap();

    GATE.set_blocked(true);
    let restart = tokio::spawn(Raft::start_with(cluster.config(3), Gated));
    let progress = format!("replaying the log, at entry {index} of");
    wait_until("the progress", async || {
        logs.lines().iter().any(|line| line.contains(&progress))
    })
    .await;

    let label = async || {
        let report = nodes[0].report().await.unwrap();
        let member = report.members.into_iter().find(|it| it.id == NodeId(3));
        member.unwrap().condition.label
    };
    wait_until("the condition", async || label().await == "starting").await;

    GATE.set_blocked(false);
    let _restarted = restart.await.unwrap().unwrap();
    wait_until("a healthy member", async || label().await == "healthy").await;
}
