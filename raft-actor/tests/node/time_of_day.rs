//! The time of day on real nodes. `tests/nodes` has the clocks that jump.

use std::time::{Duration, SystemTime};

use raft_actor::{EntryContext, Position, Raft, SimpleStateMachine, Update};
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;

use crate::support::{patient, wait_for};

/// Records the time of each command, and of the timer that the command sets.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Times {
    seen: Vec<Option<u64>>,
    deadline_ms: Option<u64>,
}

impl SimpleStateMachine for Times {
    type Command = ();
    type Response = ();

    fn apply(&mut self, at: EntryContext, (): ()) {
        self.seen.push(at.unix_time_ms());
        self.deadline_ms = Some(at.log_time_ms);
    }

    fn next_deadline(&self) -> Option<u64> {
        self.deadline_ms
    }

    fn on_deadline(&mut self, at: EntryContext) {
        self.seen.push(at.unix_time_ms());
        self.deadline_ms = None;
    }
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

/// Applies a command, checks its time and that of its timer, and returns all times so far.
async fn apply_and_check(raft: &Raft, count: usize) -> Vec<Option<u64>> {
    let before_ms = now_ms();
    raft.apply::<Times>(&()).await.unwrap();
    let seen = wait_for("the timer", async || {
        let seen = raft.read(|it: &Times| it.seen.clone()).await.ok()?.value;
        (seen.len() == count).then_some(seen)
    })
    .await;
    for time_ms in &seen[count - 2..] {
        assert!(
            (before_ms - 1000..now_ms() + 1000).contains(&time_ms.unwrap()),
            "{seen:?}"
        );
    }
    seen
}

#[tokio::test]
async fn the_time_is_right_after_an_outage_and_the_same_in_replays() {
    let cluster = Cluster::in_folders(1);
    let start = async || cluster.handle_with(1, Times::default()).await;
    let mut raft = start().await;
    let mut seen = apply_and_check(&raft, 2).await;

    for takes_snapshot in [false, true] {
        if takes_snapshot {
            raft.take_snapshot().await.unwrap();
        }
        raft.shutdown().await.unwrap();
        tokio::time::sleep(Duration::from_millis(1500)).await;
        raft = start().await;
        let later = apply_and_check(&raft, seen.len() + 2).await;
        assert!(later.starts_with(&seen), "{later:?} after {seen:?}");
        seen = later;
    }

    let mut updates = raft.updates(Position::Start).await.unwrap();
    let mut copy = Times::default();
    while copy.seen.len() < seen.len() {
        match updates.recv().await.unwrap() {
            Update::Command { at, .. } => copy.apply(at, ()),
            Update::Timer { at, .. } => copy.on_deadline(at),
            _ => {}
        }
    }
    assert_eq!(copy.seen, seen);
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_idle_leader_writes_no_clock_entry() {
    let cluster = Cluster::in_folders(1);
    let start = async || {
        Raft::start_with(patient(cluster.config(1)), Times::default())
            .await
            .unwrap()
    };
    let raft = start().await;
    apply_and_check(&raft, 2).await;
    let last = raft.read_index().await.unwrap();
    raft.shutdown().await.unwrap();
    let raft = start().await;
    tokio::time::sleep(Duration::from_millis(700)).await;
    // The new leader has written only its no-op.
    assert_eq!(raft.read_index().await.unwrap(), last.next());
    raft.shutdown().await.unwrap();
}
