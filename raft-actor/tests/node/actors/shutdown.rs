//! What subscribers receive while their node shuts down.

use super::*;

#[actix::test]
async fn a_shutdown_delivers_the_applied_commands() {
    for kind in Kind::ALL {
        for subscribe in [with_cursor, from_start] {
            let cluster = local_node();
            let record = Record::with_faults([(63, Fault::Slow(30)), (69, Fault::Slow(30))]);
            cluster[1]
                .ask_ok(subscribe(&record.worker(kind).start()))
                .await;
            commit(&cluster[1], 0..70).await;
            cluster.shut_down().await;
            assert_eq!(record.get().received, Vec::from_iter(0..70), "{kind:?}");
            assert!(record.get().finished.contains(&69), "{kind:?}");
        }
    }
}

#[actix::test]
async fn a_shutdown_delivers_to_the_stream_of_an_actor() {
    let cluster = local_node();
    let record = Record::with_faults([(0, Fault::Slow(100))]);
    let _worker = StreamWorker::supervise(&cluster[1], &record).await;
    commit(&cluster[1], 0..1).await;
    record.wait_until_finished(1).await;
    commit(&cluster[1], 1..2).await;
    cluster.shut_down().await;
    assert_eq!(record.get().finished, [0, 1]);
}

#[actix::test]
async fn a_shutdown_does_not_wait_for_other_streams() {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let cluster = local_node();
    let raft = Raft::from_addr(cluster[1].clone()).await.unwrap();
    let mut events = raft.updates(Position::Start).await.unwrap();
    commit(&cluster[1], 0..2).await;
    events.recv().await.unwrap();
    cluster.shut_down().await;
    assert_eq!(count_lines(&logs, "subscri"), 0);
}

#[actix::test]
async fn a_follower_delivers_its_own_commands_before_it_stops() {
    let cluster = Cluster::without_sockets(3)
        .machine(|id| Delay(if id == 2 { 10 } else { 0 }))
        .start_stable(NEVER)
        .await;
    let record = Record::default();
    cluster[2]
        .ask_ok(from_start(&record.worker(Kind::Sync).start()))
        .await;
    commit(&cluster[2], 0..10).await;
    cluster[2].stop().await;
    assert_eq!(record.get().finished, Vec::from_iter(0..10));
}

#[actix::test]
async fn a_shutdown_saves_the_progress_of_a_slow_actor() {
    let mut cluster = local_node_with_quick_stops();
    let indexes = commit(&cluster[1], 0..60).await;
    let record = Record::with_faults([(10, Fault::Slow(50)), (40, Fault::Hang)]);
    cluster[1]
        .ask_ok(with_cursor(&record.worker(Kind::Atomic).start()))
        .await;
    cluster.restart(1).await;
    assert_eq!(cursor_start(&cluster[1]).await, indexes[39]);
}

#[actix::test]
async fn stalled_actors_share_one_timeout_and_one_warning() {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let cluster = local_node_with_quick_stops();
    commit(&cluster[1], 0..1).await;
    // With a separate timeout for each of these actors, the shutdown would exceed the test's limit.
    for _ in 0..200 {
        let stalled = crate::support::StalledSubscriber.start();
        cluster[1].do_send(Subscribe::from_start(stalled.recipient::<Delivered>()));
    }
    in_time(cluster.shut_down()).await;
    assert_eq!(count_lines(&logs, "has not handled the log"), 1);
}

#[actix::test]
async fn an_actor_that_blocks_the_delivery_thread_does_not_fail_a_shutdown() {
    let arbiter = Arbiter::new().handle();
    let mut cluster = Cluster::without_sockets(1)
        .configure(|it| quick_stops(it).delivery_arbiter(arbiter.clone()))
        .start();
    let indexes = commit(&cluster[1], 0..5).await;
    let record = Record::with_faults([(4, Fault::Hang)]);
    cluster[1]
        .ask_ok(with_cursor(&record.worker(Kind::Atomic).start()))
        .await;
    record.wait_until_finished(4).await;

    // The node refuses subscriptions once it waits for its subscribers.
    let stopped = cluster[1].send(Shutdown);
    let other = Record::default().worker(Kind::Sync).start();
    wait_until("a refusal", async || {
        !matches!(cluster[1].send(from_start(&other)).await, Ok(Ok(_)))
    })
    .await;
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    arbiter.spawn_fn(move || _ = blocked.recv());
    in_time(stopped).await.unwrap().unwrap();
    drop(unblock);
    cluster.spawn(1);
    assert_eq!(cursor_start(&cluster[1]).await, indexes[3]);
}
