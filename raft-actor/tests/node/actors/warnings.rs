//! The failures that no caller learns of are logged.

use super::*;

const LOST: &str = "sent with `do_send` has failed";

#[actix::test]
async fn proposals_without_a_caller_log_their_failures() {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let mut cluster = Cluster::without_sockets(3).configure(Config::current_thread);
    cluster.spawn(1);
    let brief = || Propose::new("x").timeout(Duration::from_millis(20));
    cluster[1].ask(brief()).await.unwrap_err();
    assert_eq!(count_lines(&logs, LOST), 0);

    cluster[1].do_send(brief());
    cluster[1].do_send(ProposeBatch(vec![brief(); 2]));
    cluster[1].do_send(Propose::new(vec![0; 2 << 20]));
    wait_until("four warnings", async || count_lines(&logs, LOST) == 4).await;
    assert_eq!(count_lines(&logs, "retried: \"no leader was found"), 3);

    cluster[1].do_send(Propose::new("waits until the shutdown"));
    let stopped = cluster[1].send(Shutdown);
    cluster[1].do_send(ProposeBatch(vec![brief()]));
    stopped.await.unwrap().unwrap();
    assert_eq!(count_lines(&logs, LOST), 6);
}

#[actix::test]
async fn many_refusals_neither_fill_the_log_nor_hide_a_lost_command() {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let on_this_thread =
        |config: Config| config.current_thread().delivery_arbiter(Arbiter::current());
    let cluster = Cluster::without_sockets(1)
        .configure(on_this_thread)
        .machine(|_| Delay(0))
        .start();
    cluster[1].do_send(Propose::of(&1).unwrap());
    commit(&cluster[1], 0..1).await;
    assert_eq!(count_lines(&logs, LOST), 0);
    cluster[1].do_send(ProposeBatch(vec![Propose::of(&"no number").unwrap(); 100]));
    commit(&cluster[1], 0..1).await;
    assert_eq!(count_lines(&logs, LOST), 10);
    cluster[1].do_send(Propose::new(vec![0; 2 << 20]));
    wait_until("a warning", async || count_lines(&logs, LOST) == 11).await;
}

#[actix::test]
async fn a_refused_subscription_is_logged() {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let cluster = local_node();
    for _ in 0..2 {
        cluster[1].do_send(with_cursor(&Record::default().worker(Kind::Sync).start()));
    }
    let text = "could not subscribe: cursor \"worker\" is already used";
    wait_until("a warning", async || count_lines(&logs, text) == 1).await;
}

#[actix::test]
async fn the_end_of_a_subscription_is_logged_only_if_its_actor_runs() {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let cluster = local_node();
    commit(&cluster[1], 0..1).await;
    let worker = |fault, kind| Record::with_faults([(0, fault)]).worker(kind);
    for (warnings, worker) in [
        (0, worker(Fault::Stop, Kind::ActFuture).start()),
        (1, worker(Fault::Stop, Kind::ActFuture).supervise()),
        (2, worker(Fault::Panic, Kind::Future).start()),
    ] {
        let subscription = cluster[1].ask_ok(from_start(&worker)).await;
        assert_eq!(
            in_time(subscription.ended()).await,
            SubscriptionEnd::SubscriberGone
        );
        assert_eq!(count_lines(&logs, "unless it subscribes again"), warnings);
    }
}

#[actix::test]
async fn proposals_whose_callers_have_gone_log_their_failures() {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let mut cluster = Cluster::without_sockets(3).configure(Config::current_thread);
    cluster.spawn(1);

    let single = cluster[1].send(Propose::new("x"));
    let batch = cluster[1].send(ProposeBatch(vec![Propose::new("x"); 2]));
    cluster[1].status().await;
    drop(single);
    drop(batch);

    cluster[1].stop().await;
    assert_eq!(count_lines(&logs, LOST), 3);
}

#[actix::test]
async fn a_cursors_actor_that_ends_with_unhandled_events_is_logged() {
    for kind in Kind::ALL {
        let (logs, _guard) = CapturedLogs::capture("warn");
        let cluster = local_node();
        commit(&cluster[1], 0..3).await;

        let panicking = Record::with_faults([(1, Fault::Panic)]).worker(kind);
        let subscription = cluster[1].ask_ok(with_cursor(&panicking.start())).await;
        in_time(subscription.ended()).await;
        assert_eq!(count_lines(&logs, "cursor \"worker\" has ended"), 1);

        let idle = Record::default().worker(kind).start();
        let subscription = cluster[1].ask_ok(with_cursor(&idle)).await;
        subscription.caught_up().await.unwrap();
        idle.do_send(Stop);
        in_time(subscription.ended()).await;
        assert_eq!(count_lines(&logs, "cursor \"worker\" has ended"), 1);
    }
}

#[actix::test]
async fn a_subscription_that_needs_removed_commands_names_the_remedy() {
    let cluster = Cluster::without_sockets(1)
        .configure(|config| config.retention(1))
        .start();
    commit(&cluster[1], 0..300).await;

    // The status shows a compaction a moment before it causes refusals, so this waits for the refusal itself.
    let worker = Record::default().worker(Kind::Sync).start();
    let refusal = async || cluster[1].ask(from_start(&worker)).await.err();
    let error = wait_for("a refused subscription", refusal).await;
    assert!(error.to_string().contains("`or_compacted`"), "{error}");
}

mod slow {
    use super::*;

    #[actix::test]
    #[ignore = "waits for 30 s"]
    async fn a_panic_with_a_cursor_causes_a_health_warning_and_other_ends_do_not() {
        let (logs, _guard) = CapturedLogs::capture("warn");
        let mut cluster = local_node();
        let panicking = || {
            Record::with_faults([(1, Fault::Panic)])
                .worker(Kind::Sync)
                .start()
        };

        // These end first, so they would also warn first.
        let without_cursor = cluster[1].ask_ok(from_start(&panicking())).await;
        let indexes = commit(&cluster[1], 0..20).await;
        in_time(without_cursor.ended()).await;
        let raft = Raft::from_addr(cluster[1].clone()).await.unwrap();
        let mut stream = raft
            .updates(Position::Cursor("stream".into()))
            .await
            .unwrap();
        stream.recv().await.unwrap();
        drop(stream);

        let began = std::time::Instant::now();
        cluster[1].ask_ok(with_cursor(&panicking())).await;
        sleep(Duration::from_secs(25)).await;
        let warning = wait_for("the warning", async || {
            cluster[1].ask(GetHealth).await.warnings.pop()
        })
        .await;
        assert!(began.elapsed() >= Duration::from_secs(30));
        assert_eq!(warning.kind(), "SubscriberGone");
        assert!(cluster[1].ask(GetHealth).await.ready);

        let event = indexes[1];
        let line = format!(
            "the cursor \"worker\" has no subscriber, and the event of entry {event} has waited"
        );
        assert_eq!(count_lines(&logs, &line), 1);
        assert_eq!(count_lines(&logs, "has no subscriber"), 1);

        cluster.restart(1).await;
        commit(&cluster[1], 20..21).await;
        assert_eq!(cluster[1].ask(GetHealth).await.warnings, []);
    }
}
