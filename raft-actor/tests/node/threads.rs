//! The thread on which a node applies and delivers commands.

use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use actix::prelude::*;
use raft_actor::{
    ApplyError, Config, DeliveredBatch, EntryContext, Fatal, FingerprintWriter, NodeFailure,
    NodeId, Propose, RaftActor, Shutdown, SnapshotWriter, StateMachine, Subscribe, WaitForEnd,
    write_snapshot,
};
use tokio::time::timeout;

use crate::support::{Cluster, Requests, STEADY, in_time, wait_for};

/// The commands that were applied or delivered, each with its thread.
type CommandThreads = Arc<Mutex<Vec<(String, ThreadId)>>>;

struct Subscriber(CommandThreads);

impl Actor for Subscriber {
    type Context = Context<Self>;
}

impl Handler<DeliveredBatch> for Subscriber {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(events): DeliveredBatch, _: &mut Self::Context) {
        let text = |command: &[u8]| String::from_utf8(command.to_vec()).unwrap();
        let seen = events
            .iter()
            .map(|event| (text(&event.command), thread::current().id()));
        self.0.lock().unwrap().extend(seen);
    }
}

/// A state machine that records each command and the thread that applied it.
struct RecordingMachine(CommandThreads);

impl StateMachine for RecordingMachine {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _: EntryContext, command: String) -> Result<(), ApplyError> {
        let seen = (command, thread::current().id());
        self.0.lock().unwrap().push(seen);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&())
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

/// Returns the id of the thread that an actix arbiter runs on.
async fn thread_of(arbiter: &ArbiterHandle) -> ThreadId {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    assert!(arbiter.spawn_fn(move || sender.send(thread::current().id()).unwrap()));
    receiver.await.unwrap()
}

#[actix::test]
async fn nodes_can_share_a_delivery_thread() {
    let arbiter = Arbiter::new().handle();
    let cluster = Cluster::without_sockets(3).configure(Config::current_thread);
    let mut nodes = Vec::new();
    let mut all = Vec::new();
    for id in 1..=3 {
        let node = RaftActor::spawn(cluster.config(id).delivery_arbiter(arbiter.clone())).unwrap();
        let seen = CommandThreads::default();
        let subscriber = Subscriber(Arc::clone(&seen));
        let subscriber = Subscriber::start_in_arbiter(&arbiter, |_| subscriber);
        let subscribe =
            Subscribe::from_start(subscriber.recipient::<DeliveredBatch>()).until_compacted();
        node.ask_ok(subscribe).await;
        nodes.push(node);
        all.push(seen);
    }

    let mut expected = Vec::new();
    for n in 0..90 {
        let text = n.to_string();
        let proposed = nodes[n % 3].send(Propose::new(text.clone()));
        proposed.await.unwrap().unwrap();
        expected.push((text, thread_of(&arbiter).await));
    }

    for seen in &all {
        let delivered = async || (seen.lock().unwrap().len() >= 90).then_some(());
        wait_for("the deliveries", delivered).await;
        assert_eq!(*seen.lock().unwrap(), expected);
    }

    for node in nodes {
        node.stop().await;
    }
    assert_eq!(
        thread_of(&arbiter).await,
        expected[0].1,
        "the thread continues without them"
    );
}

#[actix::test]
async fn a_node_fails_when_its_delivery_arbiter_stops() {
    let arbiter = Arbiter::new();
    let config = Cluster::without_sockets(1)
        .config(1)
        .delivery_arbiter(arbiter.handle());
    let seen = CommandThreads::default();
    let node = RaftActor::spawn_with(config, RecordingMachine(Arc::clone(&seen))).unwrap();
    let command = rmp_serde::to_vec("one").unwrap();
    node.commit(command).await;
    let expected = ("one".to_owned(), thread_of(&arbiter.handle()).await);
    assert_eq!(*seen.lock().unwrap(), [expected]);
    arbiter.stop();
    let failure = in_time(node.ask(WaitForEnd)).await.unwrap_err();
    assert_eq!(failure, NodeFailure::PartStopped("delivery"));
    let refused = node.ask(Propose::new("two")).await;
    assert!(refused.is_err());
}

#[actix::test]
async fn a_node_with_a_stopped_delivery_arbiter_fails() {
    let arbiter = Arbiter::new();
    let gone = arbiter.handle();
    arbiter.stop();
    arbiter.join().unwrap();
    let config = Cluster::without_sockets(1).config(1).delivery_arbiter(gone);
    let node = RaftActor::spawn(config).unwrap();
    let failure = in_time(node.ask(WaitForEnd)).await.unwrap_err();
    assert_eq!(failure, NodeFailure::PartStopped("delivery"));
    let refused = node.ask(Propose::new("one")).await;
    assert!(refused.is_err());
    let ended = node.ask(Shutdown).await;
    assert_eq!(ended, Err(NodeFailure::PartStopped("delivery")));
}

#[actix::test]
async fn delivery_stops_when_the_nodes_thread_stops() {
    let arbiter = Arbiter::new();
    let home = Arbiter::new();
    let config = Cluster::without_sockets(1)
        .config(1)
        .current_thread()
        .delivery_arbiter(arbiter.handle());
    let seen = CommandThreads::default();
    let recorder = RecordingMachine(Arc::clone(&seen));
    let (sender, receiver) = tokio::sync::oneshot::channel();
    assert!(home.spawn(async move {
        let node = RaftActor::spawn_with(config, recorder).unwrap();
        let command = rmp_serde::to_vec("one").unwrap();
        node.commit(command).await;
        // The test deliberately does not shut the node down before its thread ends.
        sender.send(node.downgrade()).unwrap();
    }));
    let node = receiver.await.unwrap();
    assert_eq!(seen.lock().unwrap().len(), 1);
    home.stop();
    home.join().unwrap();
    assert!(node.upgrade().is_none_or(|node| !node.connected()));
    let dropped = async || (Arc::strong_count(&seen) == 1).then_some(());
    wait_for("the state machine's end", dropped).await;
    thread_of(&arbiter.handle()).await;
}

#[actix::test]
async fn a_leader_blocked_by_its_disk_is_replaced() {
    let cluster = Cluster::without_sockets(3)
        .configure(|config| config.sync_inline(true))
        .start_stable(STEADY)
        .await;
    cluster[1].commit("one").await;

    cluster.disk(1).hold();
    let hangs = cluster[1].spawn_send(Propose::new("two"));
    cluster.host(1).wait_until_held().await;
    cluster[2]
        .wait_for("another leader", |status| {
            status.leader.is_some_and(|id| id > NodeId(1))
        })
        .await;

    let committed = cluster[2].commit("three").await;
    let blocked = timeout(Duration::from_millis(100), cluster[1].status()).await;
    assert!(blocked.is_err(), "its thread must wait for the disk");

    cluster.disk(1).release();
    hangs.await.unwrap().unwrap();
    cluster[1]
        .wait_for("the new command", |it| it.applied >= committed.index)
        .await;
    cluster.shut_down().await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn each_actor_thread_has_a_name_that_linux_shows_in_full() {
    let cluster = Cluster::in_folders(1);
    let machine = RecordingMachine(CommandThreads::default());
    let raft = cluster.handle_with(1, machine).await;
    raft.apply::<RecordingMachine>(&"a".to_owned())
        .await
        .unwrap();
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let names: String = threads
        .flat_map(|it| std::fs::read_to_string(it.path().join("comm")))
        .collect();
    let expected = ["raft-node", "raft-apply", "raft-log-write", "raft-log-read"];
    assert_eq!(
        expected.map(|name| names.lines().any(|it| it == name)),
        [true; 4],
        "{names}"
    );
    raft.shutdown().await.unwrap();
}
