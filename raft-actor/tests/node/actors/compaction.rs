//! A subscriber on a node that can compact its log must say what happens at a compaction.

use super::*;
use crate::support::{Collector, MANUAL_SNAPSHOTS};

fn from_start_of(collector: &Collector) -> Subscribe {
    Subscribe::from_start(collector.recipient())
}

#[actix::test]
async fn a_node_that_can_compact_refuses_a_subscriber_that_does_not_handle_it() {
    let with_machine = Cluster::without_sockets(1).machine(|_| Delay(0));
    let with_retention =
        Cluster::without_sockets(1).configure(|config| config.retention(1_000_000));
    for cluster in [with_machine.start(), with_retention.start()] {
        let collector = Collector::default();
        let batches = collector.clone().start().recipient::<DeliveredBatch>();
        for subscribe in [
            from_start_of(&collector),
            Subscribe::from_now(collector.recipient()),
            Subscribe::from_index(LogIndex(5), batches),
            Subscribe::from_cursor(CURSOR, collector.recipient()),
        ] {
            let error = cluster[1].ask(subscribe).await.unwrap_err();
            assert_eq!(error, SubscribeError::CompactionNotHandled);
        }

        cluster[1]
            .ask_ok(from_start_of(&collector).until_compacted())
            .await;
        let handling = Collector::of(&cluster[1]).await;
        commit(&cluster[1], 0..1).await;
        handling.wait_for(1).await;
        assert_eq!(collector.wait_for(1).await.len(), 1);
    }
}

#[actix::test]
async fn a_plain_log_that_keeps_everything_needs_neither_call() {
    let cluster = Cluster::without_sockets(1).start();
    let collector = Collector::default();
    cluster[1].ask_ok(from_start_of(&collector)).await;
    commit(&cluster[1], 0..1).await;
    assert_eq!(collector.wait_for(1).await.len(), 1);
}

#[actix::test]
async fn a_refused_request_leaves_the_earlier_subscription_of_its_cursor_running() {
    let cluster = Cluster::without_sockets(1)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS))
        .machine(|_| Delay(0))
        .start();
    let record = Record::default();
    let worker = record.worker(Kind::Sync).start();
    cluster[1].ask_ok(with_cursor(&worker)).await;

    let again = Subscribe::from_cursor(CURSOR, worker.recipient::<Delivered>());
    cluster[1].ask(again).await.unwrap_err();
    commit(&cluster[1], 0..3).await;
    record.wait_until_finished(3).await;
}

#[actix::test]
async fn a_failed_request_is_logged_as_an_error_only_if_no_caller_awaits_it() {
    let (logs, _guard) = CapturedLogs::capture("error");
    let cluster = Cluster::without_sockets(1)
        .configure(|config| config.current_thread().retention(1000))
        .start();

    // These use up the limit for warnings.
    for _ in 0..20 {
        cluster[1]
            .ask(from_start_of(&Collector::default()))
            .await
            .unwrap_err();
    }
    assert_eq!(logs.lines(), [""; 0]);

    cluster[1].do_send(from_start_of(&Collector::default()));
    wait_until("the error", async || {
        count_lines(&logs, "add `or_compacted`") == 1
    })
    .await;
}
