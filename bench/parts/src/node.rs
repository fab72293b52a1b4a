//! Benchmarks whole nodes in this process, with in-memory storage: one alone, or several over loopback. This covers the
//! proposal queue, protocol, storage actor, ledger of applied proposals, delivery and responses, and with several nodes
//! also frames and sockets.

use std::time::{Duration, Instant};

use actix::prelude::*;
use anyhow::{Context as _, Result, ensure};
use processes::CommandGenerator;
use raft_actor::members::Role;
use raft_actor::messages::{GetStatus, ProposeBatch};
use raft_actor::{
    Config, DeliveredBatch, MemoryDisk, NodeId, Propose, RaftActor, Shutdown, Subscribe,
};
use test_support::free_ports;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::PAYLOAD_BYTES;

/// The time limit for an election or for the deliveries of a run.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster in this process, with its own actor system.
pub struct LocalCluster {
    system: SystemRunner,
    nodes: Vec<Addr<RaftActor>>,
    leader: Addr<RaftActor>,
    /// The number of commands that each subscriber has received.
    delivery_counts: Vec<watch::Receiver<u64>>,
    commands: CommandGenerator,
    proposed_count: u64,
}

/// A subscriber that counts the commands it receives.
struct CountingSubscriber(watch::Sender<u64>);

impl Actor for CountingSubscriber {
    type Context = Context<Self>;
}

impl Handler<DeliveredBatch> for CountingSubscriber {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(batch): DeliveredBatch, _: &mut Self::Context) {
        self.0.send_modify(|count| *count += batch.len() as u64);
    }
}

impl LocalCluster {
    /// Starts `count` nodes with `subscribers` subscribers each, and waits for a leader. This creates an actor system,
    /// so the calling thread must not have one.
    ///
    /// # Errors
    /// A node could not be started, or no leader was elected in time.
    pub fn start(count: usize, subscribers: usize) -> Result<Self> {
        let system = System::new();
        let addresses = free_ports(count)?
            .into_iter()
            .map(|port| format!("127.0.0.1:{port}"));

        let (nodes, leader, delivery_counts) = system.block_on(async {
            let peers: Vec<_> = (1..).map(NodeId).zip(addresses).collect();
            let node = |(id, _): &(NodeId, String)| {
                let config = Config::new(*id).peers(peers.clone());
                RaftActor::spawn(config.memory(MemoryDisk::new()))
            };
            let nodes = peers.iter().map(node).collect::<Result<Vec<_>, _>>()?;
            let leader = wait_for_leader(&nodes).await?;

            let mut delivery_counts = Vec::new();
            for node in &nodes {
                for _ in 0..subscribers {
                    delivery_counts.push(subscribe(node).await?);
                }
            }
            anyhow::Ok((nodes, leader, delivery_counts))
        })?;

        Ok(Self {
            system,
            nodes,
            leader,
            delivery_counts,
            commands: CommandGenerator::new(PAYLOAD_BYTES, false),
            proposed_count: 0,
        })
    }

    /// Attaches an HTTP server to the leader. It stops with the node.
    ///
    /// # Errors
    /// The server could not be started.
    pub fn serve_http(&self) -> Result<()> {
        let serving = raft_http::serve("127.0.0.1:0", &self.leader, raft_http::Api::new());
        self.system.block_on(serving)?;
        Ok(())
    }

    /// Proposes `batches` batches of `size` commands at the leader, one batch at a time. Then waits until every
    /// subscriber has received them.
    ///
    /// # Errors
    /// A command was not committed, or not delivered in time.
    pub fn propose_batches(&mut self, batches: usize, size: usize) -> Result<()> {
        let leader = &self.leader;
        let commands = &self.commands;
        self.proposed_count += (batches * size) as u64;
        let goal = self.proposed_count;
        let delivered = &mut self.delivery_counts;
        self.system.block_on(async move {
            for _ in 0..batches {
                let batch =
                    ProposeBatch((0..size).map(|_| Propose::new(commands.next())).collect());
                for outcome in leader
                    .send(batch)
                    .await
                    .context("the leader did not respond")?
                {
                    outcome?;
                }
            }
            for delivered in delivered {
                let all = timeout(TIMEOUT, delivered.wait_for(|count| *count >= goal));
                all.await.context("not all commands were delivered")??;
            }
            Ok(())
        })
    }
}

impl Drop for LocalCluster {
    /// Shuts down the nodes and their threads.
    fn drop(&mut self) {
        self.system.block_on(async {
            for node in &self.nodes {
                // If a node has failed, `propose_batches` has already returned the error.
                let _ = node.send(Shutdown).await;
            }
        });
        System::current().stop();
    }
}

async fn wait_for_leader(nodes: &[Addr<RaftActor>]) -> Result<Addr<RaftActor>> {
    let began = Instant::now();
    loop {
        for node in nodes {
            if node.send(GetStatus).await.context("a node failed")?.role == Role::Leader {
                return Ok(node.clone());
            }
        }
        ensure!(began.elapsed() < TIMEOUT, "there is no leader");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn subscribe(node: &Addr<RaftActor>) -> Result<watch::Receiver<u64>> {
    let (count, delivered) = watch::channel(0);
    let counter = CountingSubscriber(count).start();
    let from_start = Subscribe::from_start(counter.recipient::<DeliveredBatch>());
    node.send(from_start)
        .await
        .context("a node failed")?
        .context("subscribe")?;
    Ok(delivered)
}
