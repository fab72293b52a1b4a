//! Timers of state machines, and the log time of reads.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_actor::{EntryContext, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::support::{Cluster, Requests, patient, wait_for, wait_until};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Alarms {
    deadlines: BTreeSet<u64>,
    /// Whether `on_deadline` leaves its deadline in place, as a faulty state machine would.
    is_stuck: bool,
    /// The index, the deadline and the log time of each call of `on_deadline`.
    calls: Vec<(u64, u64, u64)>,
}

impl SimpleStateMachine for Alarms {
    /// The delays of new deadlines in milliseconds, and the new value of `is_stuck`.
    type Command = (Vec<u64>, bool);
    /// How often the timer had fired before the command.
    type Response = usize;

    fn apply(&mut self, at: EntryContext, (delays, is_stuck): Self::Command) -> usize {
        self.deadlines
            .extend(delays.iter().map(|ms| at.log_time_ms + ms));
        self.is_stuck = is_stuck;
        self.calls.len()
    }

    fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().copied()
    }

    fn on_deadline(&mut self, at: EntryContext) {
        let deadline = self.next_deadline().unwrap();
        self.calls.push((at.index.0, deadline, at.log_time_ms));
        if !self.is_stuck {
            self.deadlines.pop_first();
        }
    }
}

async fn start(cluster: &Cluster, id: u64) -> Raft {
    let config = patient(cluster.config(id));
    Raft::start_with(config, Alarms::default()).await.unwrap()
}

async fn wait_for_calls(raft: &Raft, count: usize) -> Vec<(u64, u64, u64)> {
    wait_for("the timer", async || {
        let calls = raft
            .read(|alarms: &Alarms| alarms.calls.clone())
            .await
            .ok()?
            .value;
        (calls.len() >= count).then_some(calls)
    })
    .await
}

#[tokio::test]
async fn timers_fire_once_at_the_same_index_although_the_leader_changes() {
    let cluster = Cluster::in_folders(3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(&cluster, id).await);
    }

    nodes[0]
        .apply::<Alarms>(&(vec![100, 101, 102, 1000], false))
        .await
        .unwrap();
    wait_for("a transfer", async || {
        nodes[0].transfer_leadership(None).await.ok()
    })
    .await;

    let calls = wait_for_calls(&nodes[0], 4).await;
    let (_, first_deadline, _) = calls[0];
    let delays: Vec<_> = calls
        .iter()
        .map(|(_, deadline, _)| deadline - first_deadline)
        .collect();
    assert_eq!(delays, [0, 1, 2, 900]);
    assert!(calls.iter().all(|(_, deadline, time)| deadline <= time));
    for node in &nodes {
        assert_eq!(wait_for_calls(node, 4).await, calls);
    }

    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_due_timer_fires_before_the_next_command() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, 1).await;
    for count in 0..20 {
        assert_eq!(raft.apply::<Alarms>(&(vec![0], false)).await, Ok(count));
    }
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_deadline_survives_a_snapshot_and_a_restart() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, 1).await;
    raft.apply::<Alarms>(&(vec![1000], false)).await.unwrap();
    raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();
    let raft = start(&cluster, 1).await;
    assert_eq!(wait_for_calls(&raft, 1).await.len(), 1);
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn reads_see_the_time_advance_while_no_entry_is_written() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, 1).await;
    raft.apply::<Alarms>(&(vec![600_000], false)).await.unwrap();
    let time_left = |alarms: &Alarms, now_ms| alarms.next_deadline().unwrap() - now_ms;
    let before = raft.read_with_time(time_left).await.unwrap();
    sleep(Duration::from_millis(300)).await;
    let after = raft.read_with_time(time_left).await.unwrap();
    assert_eq!(after.index, before.index);
    assert!(after.value <= before.value - 299, "{before:?}, {after:?}");
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_deadline_that_stays_in_the_past_causes_one_entry_per_second() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, 1).await;
    raft.apply::<Alarms>(&(vec![0], true)).await.unwrap();
    for pair in wait_for_calls(&raft, 3).await.windows(2) {
        assert_eq!(pair[1].0, pair[0].0 + 1);
        assert!(pair[1].2 >= pair[0].2 + 1000, "{pair:?}");
    }
    raft.shutdown().await.unwrap();
}

#[actix::test]
async fn a_cluster_that_fires_no_timers_has_a_warning_until_it_is_upgraded() {
    let cluster = Cluster::plain(1).start();
    cluster[1].commit(raft_actor::Propose::new("a")).await;
    let warning = wait_for("a warning", async || {
        cluster[1]
            .ask(raft_actor::messages::GetHealth)
            .await
            .warnings
            .pop()
    });
    let text = warning.await.to_string();
    assert!(text.contains("no timers") && text.contains("`raftctl upgrade`"));
    cluster[1].ask(raft_actor::members::AllowUpgrade).await;
    wait_until("the warning to end", async || {
        let warnings = cluster[1]
            .ask(raft_actor::messages::GetHealth)
            .await
            .warnings;
        warnings.is_empty()
    })
    .await;
}
