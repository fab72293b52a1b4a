//! Commands that the state machine has refused reach only the subscribers that can tell them from applied ones.

use futures_util::FutureExt as _;
use raft_actor::subscriptions::RecvCommandError;

use super::*;
use crate::support::Collector;

fn node() -> Cluster {
    Cluster::without_sockets(1).machine(|_| Delay(0)).start()
}

fn numbers(collector: &Collector) -> Vec<u64> {
    let decode = |(_, command): (u64, bytes::Bytes)| rmp_serde::from_slice(&command).unwrap();
    collector.commands().into_iter().map(decode).collect()
}

/// Proposes the numbers 0 and 1 among refused commands, and returns the index of the last refusal.
async fn commit_among_refusals(node: &Addr<RaftActor>) -> LogIndex {
    refuse(node, 1).await;
    commit(node, 0..1).await;
    refuse(node, 600).await;
    commit(node, 1..2).await;
    refuse(node, 3).await
}

#[actix::test]
async fn delivered_leaves_out_refused_commands_live_and_in_a_replay() {
    let mut cluster = node();
    let subscribe_both = async |node: &Addr<RaftActor>| {
        let mut subscribers = Vec::new();
        for is_batched in [false, true] {
            let collector = Collector::default();
            let to = collector.clone().start();
            let subscribe = if is_batched {
                Subscribe::from_start(to.recipient::<DeliveredBatch>())
            } else {
                Subscribe::from_start(to.recipient::<Delivered>())
            };
            subscribers.push((collector, node.ask_ok(subscribe.until_compacted()).await));
        }
        subscribers
    };

    let live = subscribe_both(&cluster[1]).await;
    commit_among_refusals(&cluster[1]).await;
    for (collector, subscription) in live {
        subscription.caught_up().await.unwrap();
        assert_eq!(numbers(&collector), [0, 1]);
    }

    cluster.restart(1).await;
    for (collector, subscription) in subscribe_both(&cluster[1]).await {
        subscription.caught_up().await.unwrap();
        assert_eq!(numbers(&collector), [0, 1]);
    }
}

#[actix::test]
async fn subscribers_of_both_kinds_do_not_share_a_batch_with_refusals() {
    let cluster = node();
    commit(&cluster[1], 0..1).await;
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();

    // Each kind comes both before and after the other.
    let mut subscribers = Vec::new();
    for _ in 0..2 {
        let collector = Collector::default();
        let to = collector.clone().start().recipient::<DeliveredBatch>();
        let subscription = cluster[1]
            .ask_ok(Subscribe::from_now(to).until_compacted())
            .await;
        subscribers.push((
            collector,
            subscription,
            raft.updates(Position::Now).await.unwrap(),
        ));
    }

    let batch = [1, REFUSED, 2].map(|number| Propose::of(&number).unwrap());
    cluster[1].ask(ProposeBatch(batch.into())).await;
    for (collector, subscription, mut updates) in subscribers {
        subscription.caught_up().await.unwrap();
        assert_eq!(numbers(&collector), [1, 2]);

        let mut seen = Vec::new();
        let record = |update: Update| {
            if let Update::Command {
                command, outcome, ..
            } = update.decode::<u64>()
            {
                seen.push((command, outcome == CommandOutcome::Refused));
            }
        };
        updates.catch_up(record).await.unwrap();
        assert_eq!(seen, [(1, false), (REFUSED, true), (2, false)]);
    }
}

#[actix::test]
async fn a_cursor_and_the_lag_pass_a_log_that_ends_in_refusals() {
    let mut cluster = node();
    let record = Record::default();
    let worker = record.worker(Kind::Atomic).start();
    let subscription = cluster[1].ask_ok(with_cursor(&worker)).await;
    let last = commit_among_refusals(&cluster[1]).await;

    assert!(subscription.caught_up().await.unwrap() >= last);
    assert_eq!(record.get().finished, [0, 1]);
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();
    wait_until("a lag of 0", async || {
        raft.metrics()
            .contains("raft_subscriber_lag_entries{node=\"1\"} 0\n")
    })
    .await;

    cluster.restart(1).await;
    assert!(cursor_start(&cluster[1]).await > last);
}

#[actix::test]
async fn finish_passes_the_refusals_that_were_skipped() {
    let cluster = node();
    let last = commit_among_refusals(&cluster[1]).await;
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();

    let mut updates = raft.updates(Position::Cursor(CURSOR.into())).await.unwrap();
    for _ in 0..2 {
        updates.recv_applied().await.unwrap();
    }
    assert!(updates.recv_applied().now_or_never().is_none());
    updates.finish().await;

    assert!(cursor_start(&cluster[1]).await > last);
}

#[actix::test]
async fn a_channel_reports_a_refusal_as_an_error_and_continues() {
    let cluster = node();
    let raft = Raft::from_addr(cluster[1].actor.clone()).await.unwrap();
    let (sender, mut receiver) = raft.channels(Position::Start).await.unwrap();
    let encode = |number: u64| rmp_serde::to_vec(&number).unwrap();
    for number in [REFUSED, 7] {
        sender.send(encode(number)).await.unwrap();
    }

    let refusal = in_time(receiver.recv()).await;
    let Err(RecvCommandError::Refused { command, .. }) = refusal else {
        panic!("{refusal:?}");
    };
    assert_eq!(command, encode(REFUSED));
    assert_eq!(in_time(receiver.recv()).await.unwrap().command_as(), Ok(7));
}
