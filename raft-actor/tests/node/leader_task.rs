//! Tasks that run only on the leader. `src/simulation/tests/serving.rs` tests them with slow state machines.

use std::future::pending;
use std::pin::pin;
use std::time::{Duration, Instant};

use actix::prelude::*;
use anyhow::{Context as _, Result, anyhow};
use futures_util::FutureExt as _;
use raft_actor::{Config, NodeFailure, NodeId, Raft, RaftActor, Term, WatchLeadership, block_on};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use crate::support::{Adder, CapturedLogs, Cluster, Command, LIMIT, add_command};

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

async fn term_of(raft: &Raft) -> Result<Term> {
    Ok(raft.status().await?.term)
}

#[tokio::test]
async fn the_task_follows_the_leadership() -> Result<()> {
    let mut cluster = Cluster::in_folders(3).run().await;
    let mut tasks = [1, 2, 3].map(|id| spawn_task(cluster.raft(id)));
    let index = |id: u64| id as usize - 1;
    let old = cluster.leader().await;
    let first = term_of(&cluster.raft(old)).await?;
    assert_eq!(next(&mut tasks[index(old)].1).await?, Step::Started(first));
    assert!(tasks.iter().all(|(_, steps)| steps.is_empty()));

    cluster.disconnect(old);
    assert_eq!(next(&mut tasks[index(old)].1).await?, Step::Dropped(first));
    let new = cluster.leader().await;
    let second = term_of(&cluster.raft(new)).await?;
    assert!(second > first);
    let (running, steps) = &mut tasks[index(new)];
    assert_eq!(next(steps).await?, Step::Started(second));

    cluster.kill(new).await;
    assert_eq!(next(steps).await?, Step::Dropped(second));
    assert_eq!(timeout(LIMIT, running).await??, Ok(()));
    assert!(tasks.iter().all(|(_, steps)| steps.is_empty()));
    Ok(())
}

#[tokio::test]
async fn a_leadership_that_is_lost_and_regained_between_two_polls_starts_a_new_task() -> Result<()>
{
    let cluster = Cluster::in_folders(3).run().await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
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

    for to in [leader % 3 + 1, leader].map(NodeId) {
        raft.transfer_leadership(Some(to)).await?;
        assert_eq!(cluster.leader().await, to.0);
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
    let mut cluster = Cluster::in_folders(1).run_with(Adder::default).await;
    cluster.raft(1).apply::<Adder>(&Command::Sleep(300)).await?;
    let last = cluster.raft(1).propose(add_command(1)).await?.index;
    cluster.restart(1).await;
    let raft = cluster.raft(1);
    let (sender, mut applied) = unbounded_channel();
    let task = async |_| sender.send(raft.status().await.unwrap().applied).unwrap();
    tokio::select! {
        ended = raft.while_leader(task) => panic!("{ended:?}"),
        applied = timeout(LIMIT, applied.recv()) => assert!(applied? > Some(last)),
    }
    Ok(())
}

#[tokio::test]
async fn a_failure_drops_the_task_and_is_returned() -> Result<()> {
    let cluster = Cluster::in_folders(1).run_with(Adder::default).await;
    let raft = cluster.raft(1);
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
    let cluster = block_on(Cluster::in_folders(1).run());
    let raft = cluster.raft(1);
    block_on(raft.while_leader(async |_| {
        let _ = raft.shutdown().await;
        pending::<()>().await
    }))?;
    Ok(block_on(raft.while_leader(|_| async { panic!() }))?)
}

struct Worker(Addr<RaftActor>, UnboundedSender<Step>, SpawnHandle);

impl Actor for Worker {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let request = self.0.send(WatchLeadership);
        let steps = self.1.clone();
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
    let cluster = Cluster::in_folders(1).run().await;
    let raft = cluster.raft(1);
    let (sender, mut steps) = unbounded_channel();
    let worker = Worker(raft.addr().clone(), sender, SpawnHandle::default()).start();
    let term = term_of(&raft).await?;
    assert_eq!(next(&mut steps).await?, Step::Started(term));
    worker.send(CancelTask).await?;
    assert_eq!(next(&mut steps).await?, Step::Dropped(term));
    Ok(())
}

#[actix::test]
async fn a_task_that_fails_runs_again_until_it_succeeds() -> Result<()> {
    let (logs, _guard) = CapturedLogs::capture("error");
    let cluster = Cluster::without_sockets(1)
        .configure(Config::current_thread)
        .start();
    let raft = Raft::from_addr(cluster[1].actor.clone()).await?;

    let (sender, mut starts) = unbounded_channel();
    let mut attempts = 0;
    let task = |_| {
        sender.send(Instant::now()).unwrap();
        attempts += 1;
        let result = if attempts < 4 {
            Err(anyhow!("no route").context("cannot mail"))
        } else {
            Ok(())
        };
        std::future::ready(result)
    };
    let checks = async {
        let mut previous = starts.recv().await.unwrap();
        for delay_ms in [100, 200, 400] {
            let start = starts.recv().await.unwrap();
            assert!(start - previous >= Duration::from_millis(delay_ms));
            previous = start;
        }
        assert!(
            timeout(Duration::from_secs(1), starts.recv())
                .await
                .is_err()
        );
    };
    tokio::select! {
        ended = raft.while_leader(task) => panic!("{ended:?}"),
        checked = timeout(LIMIT, checks) => checked?,
    }

    let lines = logs.lines();
    assert!(
        lines.len() == 3 && lines[0].contains("cannot mail: no route"),
        "{lines:?}"
    );
    assert!(
        raft.metrics()
            .contains("raft_leader_task_failures_total{node=\"1\"} 3\n")
    );
    Ok(())
}

#[tokio::test]
async fn a_task_that_fails_does_not_run_again_after_the_leadership_has_moved() -> Result<()> {
    let cluster = Cluster::in_folders(3).run().await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);

    let (sender, mut starts) = unbounded_channel();
    let task = move |term| {
        sender.send(term).unwrap();
        std::future::ready(Err("on purpose"))
    };
    let node = raft.clone();
    let running = tokio::spawn(async move { node.while_leader(task).await });
    for _ in 0..2 {
        timeout(LIMIT, starts.recv()).await?;
    }

    raft.transfer_leadership(None).await?;
    assert_ne!(cluster.leader().await, leader);
    while starts.try_recv().is_ok() {}
    assert!(
        timeout(Duration::from_secs(2), starts.recv())
            .await
            .is_err()
    );

    raft.shutdown().await?;
    Ok(timeout(LIMIT, running).await???)
}

#[actix::test]
async fn a_task_that_a_shutdown_makes_fail_logs_no_error() -> Result<()> {
    let (logs, _guard) = CapturedLogs::capture("error");
    let cluster = Cluster::without_sockets(1)
        .configure(Config::current_thread)
        .start();
    let raft = Raft::from_addr(cluster[1].actor.clone()).await?;

    let task = |_| {
        raft.addr().do_send(raft_actor::Shutdown);
        std::future::ready(Err(anyhow!("the node is shutting down")))
    };
    timeout(LIMIT, raft.while_leader(task)).await??;
    assert_eq!(logs.lines(), [""; 0]);
    Ok(())
}
