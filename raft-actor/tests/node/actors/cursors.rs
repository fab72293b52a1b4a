//! Which events a subscription begins with, and when its cursor passes them.

use super::*;
use crate::support::Collector;

#[actix::test]
async fn a_cursor_stays_before_a_future_that_has_not_finished() {
    for (kind, fault) in [
        (Kind::Future, Fault::Hang),
        (Kind::ActFuture, Fault::Hang),
        (Kind::Future, Fault::Panic),
    ] {
        let mut cluster = local_node_with_quick_stops();
        let indexes = commit(&cluster[1], 0..10).await;
        let record = Record::with_faults([(4, fault)]);
        cluster[1]
            .ask_ok(with_cursor(&record.worker(kind).start()))
            .await;
        wait_until("the other futures", async || {
            record.get().finished.len() == 9
        })
        .await;
        cluster.restart(1).await;
        assert_eq!(
            cursor_start(&cluster[1]).await,
            indexes[3],
            "{kind:?}, {fault:?}"
        );
    }
}

#[actix::test]
async fn a_cursor_stays_before_the_event_at_which_its_actor_stops() {
    let cluster = local_node();
    let indexes = commit(&cluster[1], 0..10).await;
    let worker = Record::with_faults([(4, Fault::Stop)])
        .worker(Kind::Sync)
        .start();
    let subscription = cluster[1].ask_ok(with_cursor(&worker)).await;
    assert_eq!(
        in_time(subscription.ended()).await,
        SubscriptionEnd::SubscriberGone
    );
    assert_eq!(cursor_start(&cluster[1]).await, indexes[4]);
}

#[actix::test]
async fn a_full_mailbox_receives_a_whole_batch_in_order() {
    let cluster = local_node();
    commit(&cluster[1], 0..50).await;
    let record = Record::with_faults([(0, Fault::Hang)]);
    let mut worker = record
        .worker(Kind::Future)
        .subscribing(&cluster[1], with_cursor);
    worker.mailbox = 1;
    worker.start();
    wait_until("all events", async || record.get().received.len() == 50).await;
    assert_eq!(record.get().received, Vec::from_iter(0..50));
}

#[actix::test]
async fn a_subscription_takes_effect_before_a_later_proposal() {
    let cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
    let client = async |_| {
        for number in 0..5 {
            let subscribed = cluster[1]
                .send(Subscribe::from_now(Collector::default().recipient()).until_compacted());
            let committed = cluster[1].commit(Propose::of(&number).unwrap()).await;
            let subscription = subscribed.await.unwrap().unwrap();
            assert!(subscription.next <= committed.index);
            subscription.cancel();
        }
    };
    futures_util::future::join_all((0..500).map(client)).await;
}
