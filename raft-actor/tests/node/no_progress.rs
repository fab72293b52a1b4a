//! The report says for how long a member has really made no progress.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use raft_actor::messages::{AdvertiseUrl, GetReport};
use raft_actor::monitoring::ConditionKind;

use crate::support::{Cluster, Requests, wait_until};

const OUTAGE: Duration = Duration::from_secs(7);

#[actix::test]
async fn new_connections_do_not_hide_that_large_packets_are_dropped() {
    let cluster = Cluster::new(3).behind_proxies().start();
    cluster.make_leader(1).await;
    cluster.wait_until_healthy().await;

    cluster.proxy(3).breaks_at_large_packets.store(true, SeqCst);
    let large = cluster[1].commit(vec![0; 100_000]).await;

    // The leader connects again at least once a second. The follower's connection to node 3 stays open.
    for id in [1, 2] {
        wait_until("the time without progress", async || {
            let report = cluster[id].ask_ok(GetReport::cluster()).await;
            report.members[2]
                .unreachable_for
                .is_some_and(|time| time >= OUTAGE)
        })
        .await;
    }

    cluster
        .proxy(3)
        .breaks_at_large_packets
        .store(false, SeqCst);
    cluster[3]
        .wait_for("the large entry", |status| status.applied >= large.index)
        .await;

    // Labels travel with the reports that also show the progress.
    cluster[3]
        .ask(AdvertiseUrl("http://three".to_owned()))
        .await;
    wait_until("the end of the outage", async || {
        let report = cluster[1].ask_ok(GetReport::cluster()).await;
        let member = &report.members[2];
        member.condition.kind == ConditionKind::Healthy && !member.labels.is_empty()
    })
    .await;

    // The next outage has its own time.
    let before = std::time::Instant::now();
    cluster[3].stop().await;
    wait_until("the stop", async || {
        let report = cluster[1].ask_ok(GetReport::cluster()).await;
        let limit = before.elapsed() + OUTAGE / 2;
        report.members[2]
            .unreachable_for
            .is_some_and(|time| time < limit)
    })
    .await;
}
