//! Tests what all nodes log while one node restarts. This is a separate test program, because nodes log warnings if the
//! process is busy.

#![allow(clippy::unwrap_used)]

#[path = "node/support/mod.rs"]
mod support;

use raft_actor::{Config, Propose, Shutdown};

use support::lines::CapturedLogs;
use support::{Cluster, status, wait_for};

#[actix::test]
async fn a_restart_logs_one_line_per_peer_without_warnings() {
    let (lines, _guard) = CapturedLogs::capture("info");
    let mut cluster = Cluster::start_with(3, Config::current_thread, |_| None);
    let leader = cluster.leader().await;
    let other = leader % 3 + 1;
    // The two other nodes notice the restart only if they are connected to the restarting node.
    wait_for("all connections", async || {
        for id in cluster.ids() {
            if !status(cluster.node(id))
                .await
                .members
                .iter()
                .all(|member| member.connected)
            {
                return None;
            }
        }
        Some(())
    })
    .await;

    let before = lines.lines().len();
    cluster.restart(other).await;
    cluster.leader().await;
    let sent = cluster.node(other).send(Propose::new("after the restart"));
    sent.await.unwrap().unwrap();

    let after = lines.lines().split_off(before);
    let lost = format!("lost the connection to node {other}:");
    for id in cluster.ids().filter(|id| *id != other) {
        let about =
            |line: &&String| line.contains(&format!("node{{id={id} ")) && line.contains(&lost);
        assert_eq!(
            after.iter().filter(about).count(),
            1,
            "node {id}: {after:#?}"
        );
    }
    assert_eq!(
        after
            .iter()
            .filter(|line| line.contains("connection lost"))
            .count(),
        0
    );
    let all = lines.lines();
    let alarming = |line: &&String| line.contains(" WARN ") || line.contains(" ERROR ");
    let alarms: Vec<_> = all.iter().filter(alarming).collect();
    assert!(alarms.is_empty(), "{alarms:#?}");

    // A log line of the new leader mentions the role and the term only once each.
    let leads = all
        .iter()
        .find(|line| line.contains("this node leads"))
        .unwrap();
    assert!(leads.contains("role=leader"), "{leads}");
    assert_eq!(leads.matches("term=").count(), 1, "{leads}");
    for id in cluster.ids() {
        cluster.node(id).send(Shutdown).await.unwrap().unwrap();
    }
}
