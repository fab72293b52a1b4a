//! The thread on which a node applies and delivers commands.

use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_actor::{
    ApplyError, Config, DeliveredBatch, EntryContext, GetStatus, MemoryDisk, NodeFailure, NodeId,
    Phase, Propose, RaftActor, Role, Shutdown, SnapshotWriter, StateMachine, Subscribe,
    write_snapshot,
};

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
        write_snapshot(())
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }
}

async fn wait_for<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(40);
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited too long for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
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
    let peers: Vec<_> = (1..=3)
        .map(|id| (NodeId(id), format!("memory/deliver-on:{id}")))
        .collect();
    let (mut nodes, mut all) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let config = Config::new(NodeId(id)).peers(peers.clone());
        let config = config.memory(MemoryDisk::new()).current_thread();
        let node = RaftActor::spawn(config.delivery_arbiter(arbiter.clone())).unwrap();
        let seen = CommandThreads::default();
        let subscriber = Subscriber(Arc::clone(&seen));
        let subscriber = Subscriber::start_in_arbiter(&arbiter, |_| subscriber);
        let subscribe = Subscribe::from_start(subscriber.recipient::<DeliveredBatch>());
        node.send(subscribe).await.unwrap().unwrap();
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
        node.send(Shutdown).await.unwrap().unwrap();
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
    let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/deliver-on-machine:1")]);
    let config = config
        .memory(MemoryDisk::new())
        .delivery_arbiter(arbiter.handle())
        .propose_timeout(Duration::from_secs(5));
    let seen = CommandThreads::default();
    let node = RaftActor::spawn_with(config, RecordingMachine(Arc::clone(&seen))).unwrap();
    let command = rmp_serde::to_vec("one").unwrap();
    node.send(Propose::new(command)).await.unwrap().unwrap();
    let expected = ("one".to_owned(), thread_of(&arbiter.handle()).await);
    assert_eq!(*seen.lock().unwrap(), [expected]);
    arbiter.stop();
    let failed = async || match node.send(GetStatus).await.unwrap().phase {
        Phase::Failed(failure) => Some(failure),
        _ => None,
    };
    let failure = wait_for("the node's failure", failed).await;
    assert_eq!(failure, NodeFailure::PartStopped("delivery"));
    let refused = node.send(Propose::new("two")).await.unwrap();
    assert!(refused.is_err());
}

#[actix::test]
async fn a_node_with_a_stopped_delivery_arbiter_fails() {
    let arbiter = Arbiter::new();
    let gone = arbiter.handle();
    arbiter.stop();
    arbiter.join().unwrap();
    let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/deliver-on-none:1")]);
    let config = config.memory(MemoryDisk::new()).delivery_arbiter(gone);
    let node = RaftActor::spawn(config).unwrap();
    let failed = async || match node.send(GetStatus).await.unwrap().phase {
        Phase::Failed(failure) => Some(failure),
        _ => None,
    };
    let failure = wait_for("the node's failure", failed).await;
    assert_eq!(failure, NodeFailure::PartStopped("delivery"));
    let refused = node.send(Propose::new("one")).await.unwrap();
    assert!(refused.is_err());
    let ended = node.send(Shutdown).await.unwrap();
    assert_eq!(ended, Err(NodeFailure::PartStopped("delivery")));
}

#[actix::test]
async fn delivery_stops_when_the_nodes_thread_stops() {
    let (arbiter, home) = (Arbiter::new(), Arbiter::new());
    let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/deliver-on-left:1")]);
    let config = config
        .memory(MemoryDisk::new())
        .current_thread()
        .delivery_arbiter(arbiter.handle());
    let seen = CommandThreads::default();
    let recorder = RecordingMachine(Arc::clone(&seen));
    let (sender, receiver) = tokio::sync::oneshot::channel();
    assert!(home.spawn(async move {
        let node = RaftActor::spawn_with(config, recorder).unwrap();
        let command = rmp_serde::to_vec("one").unwrap();
        node.send(Propose::new(command)).await.unwrap().unwrap();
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
    let peers: Vec<_> = (1..=3)
        .map(|id| (NodeId(id), format!("memory/inline:{id}")))
        .collect();
    let disks = [(); 3].map(|()| MemoryDisk::new());
    let start = |(id, disk): (u64, &MemoryDisk)| {
        let config = Config::new(NodeId(id)).peers(peers.clone());
        let config = config.propose_timeout(Duration::from_secs(60));
        RaftActor::spawn(config.memory(disk.clone()).sync_inline(true)).unwrap()
    };
    let nodes: Vec<_> = (1..).zip(&disks).map(start).collect();
    nodes[0].send(Propose::new("one")).await.unwrap().unwrap();
    let leader_of = async |among: &[usize]| {
        for at in among {
            let status = nodes[*at].send(GetStatus).await.unwrap();
            if status.role == Role::Leader {
                return Some(*at);
            }
        }
        None
    };
    let leads = wait_for("a leader", || leader_of(&[0, 1, 2])).await;
    let others: Vec<_> = (0..3).filter(|at| *at != leads).collect();
    disks[leads].hold();
    let hangs = nodes[leads].send(Propose::new("two"));
    let disk = disks[leads].clone();
    let held = tokio::task::spawn_blocking(move || disk.wait_until_held());
    held.await.unwrap();
    wait_for("another leader", || leader_of(&others)).await;
    let next = nodes[others[0]].send(Propose::new("three"));
    let committed = next.await.unwrap().unwrap();
    let status = nodes[leads].send(GetStatus);
    let blocked = tokio::time::timeout(Duration::from_millis(100), status).await;
    assert!(
        blocked.is_err(),
        "its thread waits for the disk: {blocked:?}"
    );
    disks[leads].release();
    let late = tokio::time::timeout(Duration::from_secs(20), hangs).await;
    late.unwrap().unwrap().unwrap();
    let caught_up = async || {
        let status = nodes[leads].send(GetStatus).await.unwrap();
        (status.applied >= committed.index).then_some(())
    };
    wait_for("what was committed meanwhile", caught_up).await;
    for node in nodes {
        node.send(Shutdown).await.unwrap().unwrap();
    }
}
