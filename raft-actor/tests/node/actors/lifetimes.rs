//! Subscribers and watchers that stop, or that a supervisor restarts.

use std::time::Instant;

use futures_util::FutureExt;

use super::*;

#[actix::test]
async fn a_restarted_actor_continues_with_its_cursor() {
    for kind in Kind::ALL {
        let cluster = local_node();
        commit(&cluster[1], 0..40).await;
        let record = Record::with_faults([5, 17, 39].map(|n| (n, Fault::Stop)));
        let worker = record
            .worker(kind)
            .subscribing(&cluster[1], with_cursor)
            .supervise();
        record.wait_until_finished(40).await;
        let earlier = record.get().subscription.take().unwrap();
        worker.do_send(Stop);
        wait_until("a new subscription", async || {
            record.get().subscription.is_some()
        })
        .await;
        in_time(earlier.ended()).await;
        commit(&cluster[1], 40..41).await;
        record.wait_until_finished(41).await;
        assert_eq!(record.get().violations, [""; 0], "{kind:?}");
    }
}

#[actix::test]
async fn a_restarted_actor_with_a_stream_handles_each_event_once() {
    let cluster = local_node();
    let record = Record::with_faults((0..20).map(|n| (2 * n, Fault::Stop)));
    let _worker = StreamWorker::supervise(&cluster[1], &record).await;
    commit(&cluster[1], 0..40).await;
    record.wait_until_finished(40).await;
    cluster.shut_down().await;
    assert_eq!(record.get().finished, Vec::from_iter(0..40));
    assert_eq!(record.get().starts, 21);
}

#[actix::test]
async fn an_actor_that_always_stops_at_one_event_restarts_slowly() {
    let cluster = local_node();
    commit(&cluster[1], 0..3).await;
    let record = Record::with_faults([(1, Fault::AlwaysStop)]);
    let began = Instant::now();
    let _worker = record
        .worker(Kind::Atomic)
        .subscribing(&cluster[1], with_cursor)
        .supervise();
    wait_until("restarts", async || record.get().starts >= 8).await;
    assert!(began.elapsed() >= Duration::from_millis(500));
    record.get().faults.clear();
    record.wait_until_finished(3).await;
}

#[actix::test]
async fn an_actor_keeps_its_other_subscriptions_and_its_cursor() {
    let cluster = local_node();
    let record = Record::default();
    let [worker, other] = [(); 2].map(|()| record.worker(Kind::Sync).start());
    let second_cursor =
        Subscribe::from_cursor("second", worker.clone().recipient::<Delivered>()).until_compacted();
    for subscribe in [
        from_start(&worker),
        from_start(&worker),
        with_cursor(&worker),
        second_cursor,
    ] {
        cluster[1].ask_ok(subscribe).await;
    }
    let in_use = SubscribeError::CursorInUse(CURSOR.to_owned());
    assert_eq!(
        cluster[1].ask(with_cursor(&other)).await.unwrap_err(),
        in_use
    );
    assert_eq!(
        cluster[1].ask(ForgetCursor(CURSOR.to_owned())).await,
        Err(in_use)
    );
    commit(&cluster[1], 0..1).await;
    wait_until("four events", async || record.get().finished == [0; 4]).await;
}

#[actix::test]
async fn the_cursor_of_a_stopping_actor_can_be_used_or_deleted() {
    let cluster = local_node();
    let record = Record::default();
    let indexes = commit(&cluster[1], 0..3).await;
    let [first, second] = [(); 2].map(|()| record.worker(Kind::Sync).start());
    let subscription = cluster[1].ask_ok(with_cursor(&first)).await;
    subscription.caught_up().await.unwrap();

    // The node handles each request before the actor stops, because it answers a later message first.
    let subscribed = cluster[1].send(with_cursor(&second));
    cluster[1].ask_ok(GetAppliedLog).await;
    first.do_send(Stop);
    assert!(subscribed.await.unwrap().unwrap().next > indexes[2]);

    let forgotten = cluster[1].send(ForgetCursor(CURSOR.to_owned()));
    cluster[1].ask_ok(GetAppliedLog).await;
    second.do_send(Stop);
    forgotten.await.unwrap().unwrap();
    assert_eq!(cursor_start(&cluster[1]).await, LogIndex(1));
}

#[actix::test]
async fn a_stream_that_is_dropped_while_it_starts_releases_its_cursor() {
    let cluster = local_node();
    let raft = Raft::from_addr(cluster[1].clone()).await.unwrap();
    let mut starting = Box::pin(raft.updates(Position::Cursor(CURSOR.to_owned())));
    assert!((&mut starting).now_or_never().is_none());
    cluster[1].ask_ok(GetAppliedLog).await;
    drop(starting);
    let worker = Record::default().worker(Kind::Sync).start();
    assert!(cluster[1].ask(with_cursor(&worker)).await.is_ok());
}

#[actix::test]
async fn an_idle_node_keeps_nothing_of_stopped_subscribers() {
    let cluster = local_node();
    commit(&cluster[1], 0..1).await;
    for (subscribe, fault) in [with_cursor, from_start]
        .into_iter()
        .zip([Fault::Hang, Fault::Slow(0)])
    {
        let record = Record::with_faults([(0, fault)]);
        let worker = record.worker(Kind::Future).start();
        let subscription = cluster[1].ask_ok(subscribe(&worker)).await;
        wait_until("the event", async || record.get().received == [0]).await;
        stop_and_wait_until_freed(worker).await;
        assert_eq!(
            in_time(subscription.ended()).await,
            SubscriptionEnd::SubscriberGone
        );
    }
}

#[actix::test]
async fn an_idle_node_keeps_nothing_of_stopped_watchers() {
    let cluster = local_node();
    let record = Record::default();
    commit(&cluster[1], 0..1).await;
    let worker = record.worker(Kind::Sync).start();
    cluster[1].do_send(WatchStatus(worker.clone().recipient()));
    wait_until("a leader", async || record.get().finished.contains(&1)).await;
    stop_and_wait_until_freed(worker).await;
}

/// A weak recipient can be upgraded as long as anything refers to the actor's mailbox.
async fn stop_and_wait_until_freed(worker: Addr<Worker>) {
    worker.do_send(Stop);
    let mailbox = worker.recipient::<Stop>().downgrade();
    wait_until("the mailbox to be freed", async || {
        mailbox.upgrade().is_none()
    })
    .await;
}

#[actix::test]
async fn a_restarted_watcher_receives_each_later_status_once() {
    let mut cluster = Cluster::without_sockets(2).configure(Config::current_thread);
    cluster.spawn(1);
    let records = [(); 2].map(|()| Record::with_faults([(0, Fault::Stop)]));
    for (record, requests) in records.iter().zip([1, 3]) {
        let worker = record.worker(Kind::ActFuture).supervise();
        (0..requests).for_each(|_| cluster[1].do_send(WatchStatus(worker.clone().recipient())));
        wait_until("a restart", async || record.get().starts == 2).await;
    }
    cluster.spawn(2);
    wait_until(
        "as many messages with a leader for both watchers",
        async || {
            let [once, repeated] = records
                .each_ref()
                .map(|it| it.get().finished.iter().sum::<u64>());
            once > 0 && once == repeated
        },
    )
    .await;
}

#[actix::test]
async fn many_subscribers_and_watchers_are_scanned_once_a_second() {
    for is_watcher in [false, true] {
        let cluster = local_node();
        cluster[1].ask_ok(ReadIndex::new()).await;
        let mut workers = Vec::new();
        for _ in 0..150 {
            let worker = Record::default().worker(Kind::Sync).start();
            if is_watcher {
                cluster[1]
                    .ask(WatchStatus(worker.clone().recipient()))
                    .await;
            } else {
                cluster[1].ask_ok(from_start(&worker)).await;
            }
            workers.push(worker);
        }

        // Each of these actors needs a scan of its own.
        let began = Instant::now();
        stop_and_wait_until_freed(workers.pop().unwrap()).await;
        stop_and_wait_until_freed(workers.pop().unwrap()).await;
        assert!(began.elapsed() >= Duration::from_secs(1), "{is_watcher}");
    }
}
