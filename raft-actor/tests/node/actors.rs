//! Proposing and subscribing from actors: asynchronous handlers, `do_send`, supervisors, and actors that stop.

mod compaction;
mod cursors;
mod for_each;
mod from_now;
mod lifetimes;
mod random;
mod refused;
mod requests;
#[cfg(target_os = "linux")]
mod resources;
mod shutdown;
mod stops;
mod streams;
mod subscriber_systems;
mod system_stop;
mod warnings;
mod worker;

use std::ops::Range;
use std::time::Duration;

use actix::prelude::*;
use raft_actor::errors::SnapshotError;
use raft_actor::members::{ChangeMembership, GetVersions, Leave};
use raft_actor::messages::{
    GetHealth, ProposeBatch, ReadIndex, StatusChanged, TakeSnapshot, Watch, WatchStatus,
};
use raft_actor::monitoring::{NodeStatus, NotReady, Phase};
use raft_actor::subscriptions::{CommandSender, GetAppliedLog};
use raft_actor::*;
use tokio::time::sleep;

use crate::support::{
    CapturedLogs, Cluster, LIMIT, NEVER, Requests, in_time, quick_stops, wait_for, wait_until,
};
use worker::{CURSOR, Fault, Kind, Record, Stop, StreamWorker, Worker};

/// The number that [`Delay`] refuses.
const REFUSED: u64 = u64::MAX;

/// A state machine for numbered commands. It takes this many milliseconds for each.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Delay(u64);

impl SimpleStateMachine for Delay {
    type Command = u64;
    type Response = ();

    fn check(&self, _: EntryContext, number: &u64) -> Result<(), ApplyError> {
        if *number == REFUSED {
            return Err(ApplyError::new("not this number"));
        }
        Ok(())
    }

    fn apply(&mut self, _: EntryContext, _: u64) {
        std::thread::sleep(Duration::from_millis(self.0));
    }
}

/// Starts a node that runs, and logs, on the test's thread.
fn local_node() -> Cluster {
    Cluster::without_sockets(1)
        .configure(Config::current_thread)
        .start()
}

/// Like [`local_node`], for a test in which a subscriber outlasts the timeout of a shutdown.
fn local_node_with_quick_stops() -> Cluster {
    Cluster::without_sockets(1)
        .configure(|config| quick_stops(config).current_thread())
        .start()
}

/// Commits one command for each number, and returns their indexes.
async fn commit(node: &Addr<RaftActor>, numbers: Range<u64>) -> Vec<LogIndex> {
    let batch = ProposeBatch(numbers.map(|n| Propose::of(&n).unwrap()).collect());
    node.ask(batch)
        .await
        .into_iter()
        .map(|outcome| outcome.unwrap().index)
        .collect()
}

/// Commits `count` commands that the state machine refuses, and returns the index of the last one.
async fn refuse(node: &Addr<RaftActor>, count: usize) -> LogIndex {
    let batch = ProposeBatch(vec![Propose::of(&REFUSED).unwrap(); count]);
    match node.ask(batch).await.pop() {
        Some(Err(ProposeError::Refused { index, .. })) => index,
        other => panic!("{other:?}"),
    }
}

fn with_cursor(worker: &Addr<Worker>) -> Subscribe {
    Subscribe::from_cursor(CURSOR, worker.clone().recipient::<Delivered>()).until_compacted()
}

fn from_start(worker: &Addr<Worker>) -> Subscribe {
    Subscribe::from_start(worker.clone().recipient::<Delivered>()).until_compacted()
}

/// Returns the index at which a new actor continues with the cursor.
async fn cursor_start(node: &Addr<RaftActor>) -> LogIndex {
    let worker = Record::default().worker(Kind::Sync).start();
    node.ask_ok(with_cursor(&worker)).await.next
}

fn count_lines(logs: &CapturedLogs, text: &str) -> usize {
    logs.lines()
        .iter()
        .filter(|line| line.contains(text))
        .count()
}
