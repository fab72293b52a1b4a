//! A worker with a cursor neither skips a command that has failed, nor stays where it is.

use std::future::pending;
use std::ops::ControlFlow;

use anyhow::{Result, ensure};
use raft_actor::subscriptions::RecvAppliedError;

use super::*;
use crate::support::MANUAL_SNAPSHOTS;

fn cursor() -> Position {
    Position::Cursor(CURSOR.into())
}

/// Commits the numbers 1 to 6 among refused commands, and runs `worker` three times. After each run, the node loses its
/// power. Returns what each run has returned.
async fn run_three_times(
    mut worker: impl AsyncFnMut(TypedRaft<Delay>) -> Vec<u64>,
) -> Vec<Vec<u64>> {
    let mut cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
    for number in 1..=6 {
        commit(&cluster[1], number..number + 1).await;
        refuse(&cluster[1], 1).await;
    }

    let mut runs = Vec::new();
    for _ in 0..3 {
        let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();
        raft.read_index().await.unwrap();
        runs.push(worker(raft.of()).await);
        cluster.crash(1).await;
        cluster.spawn(1);
    }
    runs
}

/// Passes each applied number to `handle`. Returns the numbers that `handle` has received.
async fn for_each_number(
    raft: TypedRaft<Delay>,
    mut handle: impl FnMut(u64) -> Result<ControlFlow<()>>,
) -> Vec<u64> {
    let mut numbers = Vec::new();
    let updates = raft.updates(cursor()).await.unwrap();
    let work = updates.for_each_applied(async |update| match update {
        Update::Command { command, .. } => {
            numbers.push(command);
            handle(command)
        }
        _ => Ok(ControlFlow::Continue(())),
    });

    if let Err(error) = in_time(work).await {
        assert_eq!(error.to_string(), "on purpose");
    }
    numbers
}

fn break_if(is_done: bool) -> ControlFlow<()> {
    if is_done {
        ControlFlow::Break(())
    } else {
        ControlFlow::Continue(())
    }
}

#[actix::test]
async fn a_worker_that_stops_after_two_commands_continues_with_the_next_two() {
    let runs = run_three_times(async |raft| {
        for_each_number(raft, |number| Ok(break_if(number % 2 == 0))).await
    });
    assert_eq!(runs.await, [[1, 2], [3, 4], [5, 6]]);
}

#[actix::test]
async fn a_worker_continues_with_the_command_that_has_failed() {
    let mut failures = 0..2;
    let mut handle = |number| {
        ensure!(number != 3 || failures.next().is_none(), "on purpose");
        Ok(break_if(number == 6))
    };
    let runs = run_three_times(async |raft| for_each_number(raft, &mut handle).await);
    assert_eq!(runs.await, [&[1, 2, 3][..], &[3], &[3, 4, 5, 6]]);
}

#[actix::test]
async fn finish_saves_the_cursor_before_it_returns() {
    let with_updates = run_three_times(async |raft| {
        let mut updates = raft.updates(cursor()).await.unwrap();
        let first = updates.recv_applied().await.unwrap().1;
        let second = updates.recv_applied().await.unwrap().1;
        updates.finish().await;
        vec![first, second]
    });
    assert_eq!(with_updates.await, [[1, 2], [3, 4], [5, 6]]);

    let with_channels = run_three_times(async |raft| {
        let (_, mut receiver) = raft.raft().channels(cursor()).await.unwrap();
        let mut numbers = Vec::new();
        while numbers.len() < 2 {
            if let Ok(event) = in_time(receiver.recv()).await {
                numbers.push(event.command_as().unwrap());
            }
        }
        receiver.finish().await;
        numbers
    });
    assert_eq!(with_channels.await, [[1, 2], [3, 4], [5, 6]]);
}

#[actix::test]
async fn a_worker_that_is_dropped_continues_with_its_unfinished_command() {
    let mut cluster = Cluster::without_sockets(1).start();
    let indexes = commit(&cluster[1], 0..6).await;
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();

    let is_stuck = tokio::sync::Notify::new();
    let updates = raft.updates(cursor()).await.unwrap();
    let work = updates.for_each_applied(async |update| {
        if update.index() == indexes[3] {
            is_stuck.notify_one();
            pending::<()>().await;
        }
        anyhow::Ok(ControlFlow::Continue(()))
    });
    tokio::select! {
        result = work => panic!("{result:?}"),
        () = is_stuck.notified() => {}
    }

    cluster.restart(1).await;
    assert_eq!(cursor_start(&cluster[1]).await, indexes[3]);
}

#[actix::test]
async fn a_worker_begins_with_a_snapshot_if_the_log_was_compacted() {
    let mut cluster = Cluster::without_sockets(1)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO))
        .machine(|_| Delay(0))
        .start();
    commit(&cluster[1], 0..3).await;
    let last = cluster[1].ask_ok(TakeSnapshot).await;
    cluster.restart(1).await;

    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();
    let updates = raft.updates(cursor()).await.unwrap();
    let work = updates.for_each_applied(async |update| {
        ensure!(matches!(update, Update::Snapshot(_)), "{update:?}");
        Ok(ControlFlow::Break(()))
    });
    in_time(work).await.unwrap();
    assert_eq!(cursor_start(&cluster[1]).await, last.index.next());
}

#[actix::test]
async fn a_worker_handles_no_further_command_after_a_shutdown() {
    let cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
    commit(&cluster[1], 0..20).await;
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();

    let mut handled = 0;
    let updates = raft.of::<Delay>().updates(cursor()).await.unwrap();
    let work = updates.for_each_applied(async |update| {
        if matches!(update, Update::Command { .. }) {
            handled += 1;
            raft.shutdown().await.unwrap();
        }
        Ok(ControlFlow::Continue(()))
    });
    let ended = RecvAppliedError::Ended(SubscriptionEnd::NodeEnded);
    assert_eq!((in_time(work).await, handled), (Err(ended), 1));
}

#[actix::test]
async fn a_worker_stops_at_an_applied_command_that_it_cannot_decode() {
    let cluster = Cluster::without_sockets(1).start();
    let numbers = commit(&cluster[1], 0..1).await;
    let text = cluster[1].commit(Propose::of(&"text").unwrap()).await;
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();

    let updates = raft.of::<Delay>().updates(cursor()).await.unwrap();
    let work = updates.for_each_applied(async |_| Ok(ControlFlow::Continue(())));
    let error = in_time(work).await.unwrap_err();
    assert!(
        matches!(error, RecvAppliedError::Unreadable { index, .. } if index == text.index),
        "{error}"
    );
    assert_eq!(cursor_start(&cluster[1]).await, numbers[0].next());
}

#[actix::test]
async fn a_waiting_call_does_not_prevent_that_a_shutdown_saves_the_cursors() {
    let mut cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();
    let is_waiting = std::sync::Arc::new(tokio::sync::Notify::new());
    let checked = std::sync::Arc::clone(&is_waiting);
    let never = move |_: &Delay| {
        checked.notify_one();
        None::<()>
    };
    let waiting = tokio::spawn(async move { raft.wait_for(never).await });
    is_waiting.notified().await;

    let subscribe = Subscribe::from_cursor(CURSOR, Slow.start().recipient()).until_compacted();
    cluster[1].ask_ok(subscribe).await;
    let last = commit(&cluster[1], 0..10).await[9];
    cluster.restart(1).await;
    assert!(waiting.await.unwrap().is_err());
    assert!(cursor_start(&cluster[1]).await > last);
}

/// Is still busy with its events when a shutdown begins.
struct Slow;

impl Actor for Slow {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Slow {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Delivered, _: &mut Self::Context) -> Self::Result {
        Box::pin(tokio::time::sleep(Duration::from_millis(30)))
    }
}

#[actix::test]
async fn a_crash_repeats_only_the_update_that_the_worker_has_not_finished() {
    let runs = run_three_times(async |raft| {
        let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
        let updates = raft.updates(cursor()).await.unwrap();
        let mut count = 0;
        // This worker hangs at its third command, in the middle of a batch.
        actix::spawn(updates.for_each_applied(async move |update| {
            if let Update::Command { command, at, .. } = update {
                sender.send((command, at.index))?;
                count += 1;
                if count == 3 {
                    pending::<()>().await;
                }
            }
            anyhow::Ok(ControlFlow::Continue(()))
        }));

        let mut numbers = Vec::new();
        let mut handled = LogIndex::ZERO;
        while numbers.len() < 3 && numbers.last() != Some(&6) {
            let (number, index) = in_time(received.recv()).await.unwrap();
            numbers.push(number);
            handled = index.prev();
        }

        let raft = raft.raft();
        wait_until("the cursor", async || {
            raft.cursors()
                .await
                .unwrap()
                .iter()
                .any(|it| it.position >= handled)
        })
        .await;
        // Closing any cursor saves all of them.
        raft.updates(Position::Cursor("other".into()))
            .await
            .unwrap()
            .close()
            .await;
        numbers
    });
    assert_eq!(runs.await, [&[1, 2, 3][..], &[3, 4, 5], &[5, 6]]);
}
