//! Measures the way from `Propose` to `Delivered`, with and without a cursor.
//!
//! Three nodes run in this process, talk over TCP, and sync their logs. One actor at the leader proposes a new command for
//! each command that it receives, so the number of commands on their way stays the same. The baseline has no subscriber,
//! and awaits only the answers to `Propose`.

use std::time::{Duration, Instant};

use actix::prelude::*;
use anyhow::{Context as _, Result};
use processes::CommandGenerator;
use raft_actor::testing::TestCluster;
use raft_actor::{Delivered, NodeId, Propose, RaftActor, Subscribe};
use test_support::free_ports;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

const COMMAND_BYTES: usize = 256;
const ROUNDS: usize = 3;
const ROUND_TIME: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(60);

struct Client {
    raft: Addr<RaftActor>,
    commands: CommandGenerator,
    delivered: u32,
    /// When the first command was delivered.
    began: Option<Instant>,
    rate: Option<oneshot::Sender<f64>>,
}

impl Actor for Client {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Client {
    type Result = ();

    fn handle(&mut self, _: Delivered, _: &mut Context<Self>) {
        let elapsed = self.began.get_or_insert_with(Instant::now).elapsed();
        if elapsed < ROUND_TIME {
            self.delivered += 1;
            self.raft.do_send(Propose::new(self.commands.next()));
        } else if let Some(rate) = self.rate.take() {
            let _ = rate.send(f64::from(self.delivered) / elapsed.as_secs_f64());
        }
    }
}

/// Prints the medians and the ranges of alternating rounds.
pub(crate) fn run() -> Result<()> {
    let system = System::new();
    for in_flight in [1, 64, 1024] {
        let mut committed = Vec::new();
        let mut delivered = Vec::new();
        let mut with_cursor = Vec::new();
        for _ in 0..ROUNDS {
            committed.push(system.block_on(measure_commits(in_flight))?);
            delivered.push(system.block_on(measure_deliveries(in_flight, false))?);
            with_cursor.push(system.block_on(measure_deliveries(in_flight, true))?);
        }

        let commit_ratio = summarize(divide(&delivered, &committed), 2);
        let cursor_ratio = summarize(divide(&with_cursor, &delivered), 2);
        println!("{in_flight} in flight:");
        println!("  delivered commands/s: {}", summarize(delivered, 0));
        println!("  delivered / only committed: {commit_ratio}");
        println!("  with a cursor / without: {cursor_ratio}");
    }
    Ok(())
}

/// Divides the rate of each round by the baseline of the same round.
fn divide(rates: &[f64], baselines: &[f64]) -> Vec<f64> {
    rates
        .iter()
        .zip(baselines)
        .map(|(rate, baseline)| rate / baseline)
        .collect()
}

/// Formats the median and the range of the rounds' `values`.
fn summarize(mut values: Vec<f64>, decimals: usize) -> String {
    values.sort_by(f64::total_cmp);
    let [min, median, max] = [0, ROUNDS / 2, ROUNDS - 1].map(|at| values[at]);
    format!("{median:.decimals$} ({min:.decimals$} to {max:.decimals$})")
}

async fn start_cluster() -> Result<TestCluster> {
    let addresses = free_ports(3)?
        .into_iter()
        .map(|port| format!("127.0.0.1:{port}"));
    let peers: Vec<_> = (1..).map(NodeId).zip(addresses).collect();
    let cluster = TestCluster::new(3)?
        .configure(move |config| config.peers(peers.clone()))
        .start()
        .await?;
    Ok(cluster)
}

/// Returns the commands per second that a new cluster without a subscriber commits.
async fn measure_commits(in_flight: usize) -> Result<f64> {
    let cluster = start_cluster().await?;
    let raft = cluster.node(cluster.leader().await?).addr().clone();
    let commands = CommandGenerator::new(COMMAND_BYTES, false);

    let began = Instant::now();
    let mut clients = JoinSet::new();
    for _ in 0..in_flight {
        let deadline = began + ROUND_TIME;
        clients.spawn(propose_until(deadline, raft.clone(), commands.clone()));
    }

    let counts = clients.join_all().await;
    let committed = counts.into_iter().sum::<Result<u32>>()?;
    Ok(f64::from(committed) / began.elapsed().as_secs_f64())
}

/// Proposes one command at a time, and returns how many were committed.
async fn propose_until(
    deadline: Instant,
    raft: Addr<RaftActor>,
    commands: CommandGenerator,
) -> Result<u32> {
    let mut committed = 0;
    while Instant::now() < deadline {
        raft.send(Propose::new(commands.next())).await??;
        committed += 1;
    }
    Ok(committed)
}

/// Returns the commands per second that a new cluster delivers.
async fn measure_deliveries(in_flight: usize, has_cursor: bool) -> Result<f64> {
    let cluster = start_cluster().await?;
    let raft = cluster.node(cluster.leader().await?).addr().clone();

    let commands = CommandGenerator::new(COMMAND_BYTES, false);
    let first: Vec<_> = (0..in_flight)
        .map(|_| Propose::new(commands.next()))
        .collect();
    let (sender, rate) = oneshot::channel();
    let client = Client {
        raft: raft.clone(),
        commands,
        delivered: 0,
        began: None,
        rate: Some(sender),
    };

    let to = client.start().recipient::<Delivered>();
    let subscribe = if has_cursor {
        Subscribe::from_cursor("client", to)
    } else {
        Subscribe::from_start(to)
    };
    raft.send(subscribe).await??;
    first
        .into_iter()
        .for_each(|proposal| raft.do_send(proposal));

    let rate = tokio::time::timeout(TIMEOUT, rate).await;
    Ok(rate.context("the commands were not delivered")??)
}
