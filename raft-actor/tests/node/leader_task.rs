//! Tasks that run only on the leader.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use actix::prelude::*;
use anyhow::{Context as _, Result};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use raft_actor::testing::TestCluster;
use raft_actor::{
    ChangeMembership, NodeFailure, NodeId, Raft, RaftActor, Term, WatchLeadership, block_on,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use crate::support::{Adder, Command, LIMIT, add_command, election_timeout, in_time, wait_until};

const ONE: NodeId = NodeId(1);

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Started(Term),
    Dropped(Term),
}

struct ReportDrop(Term, UnboundedSender<Step>);

impl Drop for ReportDrop {
    fn drop(&mut self) {
        let _ = self.1.send(Step::Dropped(self.0));
    }
}

/// A task that never returns, and reports when it is started and dropped.
async fn report(term: Term, steps: UnboundedSender<Step>) {
    steps.send(Step::Started(term)).unwrap();
    let _report = ReportDrop(term, steps);
    pending().await
}

type Running = tokio::task::JoinHandle<Result<(), NodeFailure>>;

fn spawn_task(raft: Raft) -> (Running, UnboundedReceiver<Step>) {
    let (sender, steps) = unbounded_channel();
    let task = async move { raft.while_leader(|term| report(term, sender.clone())).await };
    (tokio::spawn(task), steps)
}

async fn next(steps: &mut UnboundedReceiver<Step>) -> Result<Step> {
    timeout(LIMIT, steps.recv()).await?.context("no step")
}

/// Starts three nodes whose timeouts are so long that a busy machine causes no election.
async fn stable_cluster() -> Result<TestCluster> {
    let (min, max) = (Duration::from_secs(2), Duration::from_secs(3));
    let cluster = TestCluster::new(3)?.configure(move |config| config.election_timeout(min, max));
    Ok(cluster.start().await?)
}

async fn term_of(raft: &Raft) -> Result<Term> {
    Ok(raft.status().await?.term)
}

#[tokio::test]
async fn the_task_follows_the_leadership() -> Result<()> {
    let mut cluster = stable_cluster().await?;
    let mut tasks = [1, 2, 3].map(|id| spawn_task(cluster.node(NodeId(id))));
    let index = |id: NodeId| id.0 as usize - 1;
    let old = cluster.leader().await?;
    let first = term_of(&cluster.node(old)).await?;
    assert_eq!(next(&mut tasks[index(old)].1).await?, Step::Started(first));
    assert!(tasks.iter().all(|(_, steps)| steps.is_empty()));

    cluster.disconnect(old);
    assert_eq!(next(&mut tasks[index(old)].1).await?, Step::Dropped(first));
    let new = cluster.leader().await?;
    let second = term_of(&cluster.node(new)).await?;
    assert!(second > first);
    let (running, steps) = &mut tasks[index(new)];
    assert_eq!(next(steps).await?, Step::Started(second));

    cluster.kill(new).await?;
    assert_eq!(next(steps).await?, Step::Dropped(second));
    assert_eq!(timeout(LIMIT, running).await??, Ok(()));
    assert!(tasks.iter().all(|(_, steps)| steps.is_empty()));
    Ok(())
}

#[tokio::test]
async fn a_leadership_that_is_lost_and_regained_between_two_polls_starts_a_new_task() -> Result<()>
{
    let cluster = stable_cluster().await?;
    let leader = cluster.leader().await?;
    let raft = cluster.node(leader);
    let (sender, mut steps) = unbounded_channel();
    let (once_sender, mut once) = unbounded_channel();
    let leadership = raft.addr().send(WatchLeadership).await?;
    let endless = leadership.clone();
    let mut endless = pin!(endless.while_leader(|term| report(term, sender.clone())));
    let mut returning = pin!(leadership.while_leader(async |term| once_sender.send(term).unwrap()));
    let mut poll_both = || {
        assert!(endless.as_mut().now_or_never().is_none());
        assert!(returning.as_mut().now_or_never().is_none());
    };
    let first = term_of(&raft).await?;
    poll_both();
    poll_both();

    for to in [NodeId(leader.0 % 3 + 1), leader] {
        raft.transfer_leadership(Some(to)).await?;
        assert_eq!(cluster.leader().await?, to);
    }
    let second = term_of(&raft).await?;
    poll_both();
    assert_eq!(steps.try_recv()?, Step::Started(first));
    assert_eq!(steps.try_recv()?, Step::Dropped(first));
    assert_eq!(steps.try_recv()?, Step::Started(second));
    // A task that returns runs once in each term.
    assert_eq!([once.try_recv()?, once.try_recv()?], [first, second]);
    assert!(steps.is_empty() && once.is_empty());
    Ok(())
}

#[tokio::test]
async fn the_task_starts_only_when_earlier_commands_are_applied() -> Result<()> {
    let mut cluster = TestCluster::new(1)?.start_with(Adder::default).await?;
    cluster
        .node(ONE)
        .apply::<Adder>(&Command::Sleep(300))
        .await?;
    let last = cluster.node(ONE).propose(add_command(1)).await?.index;
    cluster.restart(ONE).await?;
    let raft = cluster.node(ONE);
    let (sender, mut applied) = unbounded_channel();
    let task = async |_| sender.send(raft.status().await.unwrap().applied).unwrap();
    tokio::select! {
        ended = raft.while_leader(task) => panic!("{ended:?}"),
        applied = timeout(LIMIT, applied.recv()) => assert!(applied? > Some(last)),
    }
    Ok(())
}

/// Starts nodes that count as lagging after four seconds.
async fn adders(size: u64) -> Result<TestCluster> {
    let cluster = TestCluster::new(size)?.configure(|config| {
        election_timeout(Duration::from_secs(1))(config).propose_timeout(LIMIT)
    });
    Ok(cluster.start_with(Adder::default).await?)
}

#[tokio::test]
async fn a_lasting_backlog_keeps_nodes_ready_and_lets_a_new_leader_start_its_task() -> Result<()> {
    let cluster = adders(3).await?;
    let old = cluster.leader().await?;
    let (raft, new) = (cluster.node(old), NodeId(old.0 % 3 + 1));
    let (_running, mut steps) = spawn_task(cluster.node(new));
    // Each command waits for six seconds.
    let load = join_all((0..60).map(async |_| {
        loop {
            raft.apply::<Adder>(&Command::Sleep(100)).await.unwrap();
        }
    }));
    let assert_ready = async || {
        for id in [1, 2, 3].map(NodeId) {
            let health = cluster.node(id).health().await.unwrap();
            assert_eq!(health.why, None, "node {id}");
        }
    };
    let checks = async {
        let applied = async || raft.status().await.unwrap().applied.0;
        wait_until("a backlog", async || applied().await > 80).await;
        assert_ready().await;
        raft.transfer_leadership(Some(new)).await?;
        assert!(matches!(next(&mut steps).await?, Step::Started(_)));
        assert_ready().await;
        let demote = ChangeMembership::new().demote(old);
        raft.addr().send(demote).await??;
        Ok(())
    };
    tokio::select! {
        _ = load => unreachable!(),
        result = checks => result,
    }
}

#[tokio::test]
async fn a_task_that_begins_with_a_slow_read_does_not_cause_endless_elections() -> Result<()> {
    let cluster = adders(3).await?;
    let raft = cluster.node(cluster.leader().await?);
    let (sender, mut steps) = unbounded_channel();
    let tasks = join_all([1, 2, 3].map(async |id| {
        let raft = cluster.node(NodeId(id));
        let task = async |_| {
            sender.send("started").unwrap();
            // The first leader hands over after six seconds.
            let read = raft.read(|_: &Adder| std::thread::sleep(Duration::from_secs(8)));
            read.await.unwrap();
            sender.send("finished").unwrap();
        };
        raft.while_leader(task).await
    }));
    let load = async {
        loop {
            raft.addr().do_send(add_command(1));
            sleep(Duration::from_millis(100)).await;
        }
    };
    let checks = async {
        let mut starts = 0;
        while steps.recv().await == Some("started") {
            starts += 1;
            assert!(starts <= 2, "a third leader has started the task");
        }
    };
    tokio::select! {
        _ = async { tokio::join!(tasks, load) } => unreachable!(),
        () = in_time(checks) => Ok(()),
    }
}

#[tokio::test]
async fn a_failure_drops_the_task_and_is_returned() -> Result<()> {
    let cluster = TestCluster::new(1)?.start_with(Adder::default).await?;
    let raft = cluster.node(ONE);
    let (running, mut steps) = spawn_task(raft.clone());
    let term = term_of(&raft).await?;
    assert_eq!(next(&mut steps).await?, Step::Started(term));
    assert!(raft.apply::<Adder>(&Command::Panic).await.is_err());
    assert_eq!(next(&mut steps).await?, Step::Dropped(term));
    let ended = timeout(LIMIT, running).await??;
    assert!(matches!(
        ended,
        Err(NodeFailure::StateMachinePanicked { .. })
    ));
    assert_eq!(raft.while_leader(|_| async { panic!() }).await, ended);
    Ok(())
}

#[test]
fn the_task_needs_no_runtime_and_ends_with_a_shutdown() -> Result<()> {
    let cluster = block_on(TestCluster::new(1)?.start())?;
    let raft = cluster.node(ONE);
    block_on(raft.while_leader(async |_| {
        let _ = raft.shutdown().await;
        pending().await
    }))?;
    Ok(block_on(raft.while_leader(|_| async { panic!() }))?)
}

struct Worker(Addr<RaftActor>, UnboundedSender<Step>, SpawnHandle);

impl Actor for Worker {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let (request, steps) = (self.0.send(WatchLeadership), self.1.clone());
        let work = async move {
            let task = |term| report(term, steps.clone());
            request.await.unwrap().while_leader(task).await;
        };
        self.2 = ctx.spawn(work.into_actor(self));
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct CancelTask;

impl Handler<CancelTask> for Worker {
    type Result = ();

    fn handle(&mut self, _: CancelTask, ctx: &mut Context<Self>) {
        ctx.cancel_future(self.2);
    }
}

#[actix::test]
async fn an_actor_runs_a_task_and_cancels_it() -> Result<()> {
    let cluster = TestCluster::new(1)?.start().await?;
    let raft = cluster.node(ONE);
    let (sender, mut steps) = unbounded_channel();
    let worker = Worker(raft.addr().clone(), sender, SpawnHandle::default()).start();
    let term = term_of(&raft).await?;
    assert_eq!(next(&mut steps).await?, Step::Started(term));
    worker.send(CancelTask).await?;
    assert_eq!(next(&mut steps).await?, Step::Dropped(term));
    Ok(())
}
