//! Replays a recording of a real node on a simulated node, and checks that both send the same frames.
#![allow(clippy::unwrap_used)]

use std::io::{self, Read, Write};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use raft_actor::simulation::Tape;
use raft_actor::{
    ApplyError, BytesStateMachine, Config, EntryContext, GetStatus, Incarnation, MemoryDisk,
    NodeId, Propose, RaftActor, Shutdown, SnapshotWriter,
};

/// Answers each command with the number of commands so far.
#[derive(Default)]
struct Counter(u64);

impl BytesStateMachine for Counter {
    fn apply(&mut self, _: EntryContext, _: &Bytes) -> Result<Bytes, ApplyError> {
        self.0 += 1;
        Ok(Bytes::copy_from_slice(&self.0.to_be_bytes()))
    }

    fn snapshot(&self) -> SnapshotWriter {
        let count = self.0.to_be_bytes();
        Box::new(move |to: &mut dyn Write| to.write_all(&count))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        self.0 = u64::from_be_bytes(count);
        Ok(())
    }
}

const RECORDED_NODE: NodeId = NodeId(1);
const DISK_INCARNATION: Incarnation = Incarnation(7);

fn config(id: NodeId) -> Config {
    let peers = (1..=3).map(|id| (NodeId(id), format!("memory/replay-{id}:1")));
    Config::new(id)
        .peers(peers.collect::<Vec<_>>())
        .election_timeout(Duration::from_millis(200), Duration::from_millis(400))
}

/// Changes the leader while the recorded node receives proposals, so that in most runs the node is both leader and
/// follower at some point.
#[actix::test]
async fn a_replay_sends_the_same_frames() {
    Tape::record(RECORDED_NODE);
    let start = |id| {
        let disk = match id {
            RECORDED_NODE => MemoryDisk::with_incarnation(DISK_INCARNATION),
            _ => MemoryDisk::new(),
        };
        let here = config(id).memory(disk).current_thread();
        let here = here.delivery_arbiter(Arbiter::current());
        RaftActor::spawn_with(here, Counter::default()).unwrap()
    };
    let nodes: Vec<Addr<RaftActor>> = (1..=3).map(NodeId).map(start).collect();
    let node = nodes[0].clone();
    let propose = async |count: u64| {
        for number in 0..count {
            let command = Bytes::copy_from_slice(&number.to_be_bytes());
            node.send(Propose::new(command)).await.unwrap().unwrap();
        }
    };
    propose(50).await;
    let status = node.send(GetStatus).await.unwrap();
    let leader = status.leader.unwrap();
    let to = (1..=3).map(NodeId).find(|id| *id != leader).unwrap();
    let transfer = raft_actor::TransferLeadership { to: Some(to) };
    node.send(transfer).await.unwrap().unwrap();
    propose(50).await;
    let tape = Tape::stop();
    let cluster = status.cluster.unwrap().0;
    for node in nodes {
        node.send(Shutdown).await.unwrap().unwrap();
    }
    assert!(tape.frames() > 200, "{}", tape.frames());
    let disk = MemoryDisk::with_incarnation(DISK_INCARNATION);
    tape.replay(config(RECORDED_NODE), &disk, Counter::default(), cluster)
        .unwrap();
}
