//! Ordinary habits of actors leak neither memory nor threads.

use super::*;
use crate::support::StalledSubscriber;
use crate::support::process::in_own_process;

/// Returns a number from the status of this process.
fn process_status(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Begins thousands of waits, and drops each one after the node has received it, as a `select!` loop does.
async fn check_abandoned_waits<F: Future>(node: &Addr<RaftActor>, wait: impl Fn() -> F) {
    let abandon = async |rounds| {
        for _ in 0..rounds {
            let waits = futures_util::future::join_all((0..25).map(|_| wait()));
            tokio::select! {
                biased;
                _ = waits => panic!("the waits have ended"),
                _ = node.ask_ok(ReadIndex::new()) => {}
            }
        }
    };

    abandon(20).await;
    let before = process_status("RssAnon");
    abandon(300).await;
    let growth_kib = process_status("RssAnon").saturating_sub(before);
    assert!(growth_kib < 1000, "{growth_kib} KiB");
}

#[test]
fn abandoned_waits_for_the_end_are_freed() {
    in_own_process(async {
        let cluster = local_node();
        let patient_wait = cluster[1].spawn_send(WaitForEnd);
        check_abandoned_waits(&cluster[1], || cluster[1].send(WaitForEnd)).await;

        cluster.shut_down().await;
        assert_eq!(patient_wait.await.unwrap(), Ok(()));
    });
}

#[test]
fn abandoned_waits_for_a_subscriber_are_freed() {
    in_own_process(async {
        let cluster = local_node();
        let stalled = StalledSubscriber.start().recipient::<Delivered>();
        let subscription = cluster[1].ask_ok(Subscribe::from_start(stalled)).await;
        commit(&cluster[1], 0..1).await;

        check_abandoned_waits(&cluster[1], || subscription.caught_up()).await;
    });
}

#[test]
fn the_handles_of_an_actor_share_one_thread() {
    in_own_process(async {
        let cluster = local_node();
        commit(&cluster[1], 0..1).await;
        let new_handle = async || Raft::from_addr(cluster[1].clone()).await.unwrap();

        let before = process_status("Threads");
        let handles = futures_util::future::join_all((0..50).map(|_| new_handle())).await;
        // The node can also start a thread for a blocking task.
        assert!(process_status("Threads") < before + 5);

        drop(handles);
        let first = new_handle().await;
        let second = new_handle().await;
        drop(first);
        second.propose("one").await.unwrap();
        second.shutdown().await.unwrap();
    });
}

#[test]
fn a_node_without_an_address_ends_its_threads_after_system_stop() {
    in_own_process(async {
        let before = process_status("Threads");
        let cluster = Cluster::without_sockets(2).machine(|_| Delay(0));
        let healthy = cluster.try_spawn(1).unwrap();
        let failed = cluster.try_spawn(2).unwrap();
        commit(&healthy, 0..1).await;
        cluster.disk(2).crash();
        failed.do_send(OpenSession::new());
        failed.ask(WaitForEnd).await.unwrap_err();

        drop(healthy);
        drop(failed);
        System::current().stop();
        wait_until("the end of the threads", async || {
            process_status("Threads") == before
        })
        .await;
    });
}

#[test]
fn a_shutdown_ends_all_threads() {
    in_own_process(async {
        let before = process_status("Threads");
        let cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
        commit(&cluster[1], 0..1).await;

        cluster.shut_down().await;
        wait_until("the end of the threads", async || {
            process_status("Threads") == before
        })
        .await;
    });
}
