//! Waiting until the state meets a condition.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, select_all};
use raft_actor::{Raft, ReadError, ReadValue};
use tokio::task::JoinHandle;

use crate::support::{Adder, Cluster, Command, Requests, in_time, quick_elections, wait_until};

type Waiting = JoinHandle<Result<ReadValue<u64>, ReadError>>;

async fn handle(cluster: &Cluster, id: u64) -> Raft {
    Raft::from_addr(cluster[id].actor.clone()).await.unwrap()
}

/// Waits in a task until the sum is at least `min`. The condition counts its calls in `checks`, and owns a clone of it.
fn wait_for_sum(raft: &Raft, min: u64, checks: &Arc<AtomicU64>) -> Waiting {
    let adder = raft.of::<Adder>();
    let checks = Arc::clone(checks);
    let condition = move |adder: &Adder| {
        checks.fetch_add(1, Ordering::SeqCst);
        (adder.state.sum >= min).then_some(adder.state.sum)
    };
    tokio::spawn(async move { adder.wait_for(condition).await })
}

async fn wait_for_checks(checks: &AtomicU64, count: u64) {
    wait_until("the checks", async || {
        checks.load(Ordering::SeqCst) >= count
    })
    .await;
}

#[actix::test]
async fn every_node_returns_the_value_when_the_condition_is_met() {
    let cluster = Cluster::adders(3).start();
    let checks = Arc::default();
    let mut waiting = Vec::new();
    for id in 1..=3 {
        waiting.push(wait_for_sum(&handle(&cluster, id).await, 10, &checks));
    }
    wait_for_checks(&checks, 3).await;

    cluster[1].add(4).await;
    assert!(waiting.iter().all(|task| !task.is_finished()));
    let last = cluster[1].add(8).await;
    for task in waiting {
        let found = in_time(task).await.unwrap().unwrap();
        assert!(found.value == 12 && found.index >= last.index, "{found:?}");
    }
}

#[actix::test]
async fn a_restarted_node_does_not_evaluate_an_earlier_state() {
    let mut cluster = Cluster::adders(1).start();
    for _ in 0..20 {
        cluster[1]
            .commit(raft_actor::Propose::of(&Command::Sleep(5)).unwrap())
            .await;
        cluster[1].add(1).await;
    }

    cluster.restart(1).await;
    let first = wait_for_sum(&handle(&cluster, 1).await, 0, &Arc::default());
    assert_eq!(in_time(first).await.unwrap().unwrap().value, 20);
}

#[actix::test]
async fn the_wait_outlasts_the_loss_of_the_majority() {
    let mut cluster = Cluster::adders(3).configure(quick_elections).start();
    cluster[1].add(5).await;
    cluster.shut_down().await;

    let brief = Duration::from_millis(50);
    cluster.reconfigure(1, |config| config.propose_timeout(brief));
    cluster.spawn(1);
    let waiting = wait_for_sum(&handle(&cluster, 1).await, 0, &Arc::default());
    tokio::time::sleep(6 * brief).await;
    assert!(!waiting.is_finished());

    cluster.spawn(2);
    assert_eq!(in_time(waiting).await.unwrap().unwrap().value, 5);
}

/// The conditions take longer than a time slice, so changes arrive in the middle of a round of checks.
#[actix::test]
async fn slow_conditions_all_see_the_last_change() {
    let cluster = Cluster::adders(1).start();
    let raft = handle(&cluster, 1).await;
    let checks = Arc::new(AtomicU64::new(0));
    let waiting = (0..50).map(|_| {
        let checks = Arc::clone(&checks);
        raft.wait_for(move |adder: &Adder| {
            checks.fetch_add(1, Ordering::SeqCst);
            std::thread::sleep(Duration::from_micros(300));
            (adder.state.count == 100).then_some(())
        })
    });
    let adding = async {
        wait_for_checks(&checks, 50).await;
        for _ in 0..100 {
            cluster[1].add(1).await;
        }
    };

    let (results, ()) = in_time(async { tokio::join!(join_all(waiting), adding) }).await;
    assert!(results.iter().all(Result::is_ok));
    let checks = checks.load(Ordering::SeqCst);
    assert!(
        checks < 50 * 100,
        "each command has waited for all conditions"
    );
}

#[actix::test]
async fn a_wait_ends_with_its_caller_or_its_node() {
    let cluster = Cluster::adders(1).start();
    let raft = handle(&cluster, 1).await;
    let checks = Arc::default();
    let abandoned = wait_for_sum(&raft, 1, &checks);
    wait_for_checks(&checks, 1).await;
    abandoned.abort();
    wait_until("the condition to be dropped", async || {
        Arc::strong_count(&checks) == 1
    })
    .await;

    let checks = Arc::default();
    let waiting = wait_for_sum(&raft, 1, &checks);
    wait_for_checks(&checks, 1).await;
    cluster.shut_down().await;
    assert_eq!(in_time(waiting).await.unwrap(), Err(ReadError::NodeEnded));
}

#[actix::test]
async fn a_wait_reports_why_its_node_has_failed() {
    let cluster = Cluster::adders(1).start();
    let checks = Arc::default();
    let waiting = wait_for_sum(&handle(&cluster, 1).await, 1, &checks);
    wait_for_checks(&checks, 1).await;

    let panic = raft_actor::Propose::of(&Command::Panic).unwrap();
    assert!(cluster[1].ask(panic).await.is_err());
    let error = in_time(waiting).await.unwrap().unwrap_err();
    assert!(matches!(error, ReadError::Failed(_)), "{error}");
}

#[actix::test]
async fn a_panic_or_a_wrong_type_fails_only_that_call() {
    let cluster = Cluster::adders(1).start();
    let raft = handle(&cluster, 1).await;
    let other = wait_for_sum(&raft, 1, &Arc::default());

    let panics = |_: &Adder| -> Option<()> { std::panic::resume_unwind(Box::new("on purpose")) };
    let error = raft.wait_for(panics).await.unwrap_err();
    assert!(matches!(error, ReadError::Panicked(_)), "{error}");
    let wrong = raft.wait_for(|_: &String| Some(())).await;
    assert_eq!(wrong, Err(ReadError::NoSuchMachine));

    cluster[1].add(1).await;
    assert_eq!(in_time(other).await.unwrap().unwrap().value, 1);
}

#[actix::test]
async fn the_number_of_waiting_calls_is_limited() {
    let cluster = Cluster::adders(1).start();
    let raft = handle(&cluster, 1).await;
    cluster[1].add(0).await;

    let mut waiting = Vec::new();
    for _ in 0..10 {
        let checks = Arc::default();
        waiting.extend((0..1000).map(|_| wait_for_sum(&raft, 1, &checks)));
        wait_for_checks(&checks, 1000).await;
    }
    // The refusal is ready at once, so it has cost the node nothing.
    let refused = raft.wait_for(|_: &Adder| Some(())).now_or_never();
    assert_eq!(refused, Some(Err(ReadError::Busy)));
    assert!(pin!(select_all(&mut waiting)).now_or_never().is_none());

    let cancelled = waiting.pop().unwrap();
    cancelled.abort();
    cancelled.await.unwrap_err();
    in_time(wait_for_sum(&raft, 0, &Arc::default()))
        .await
        .unwrap()
        .unwrap();

    cluster[1].add(1).await;
    for task in waiting {
        assert_eq!(in_time(task).await.unwrap().unwrap().value, 1);
    }
}
