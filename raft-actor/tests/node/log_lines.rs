//! Tests what all nodes log while one node restarts.

use raft_actor::Config;

use crate::support::{CapturedLogs, Cluster, Requests};

#[actix::test]
async fn a_restart_logs_one_line_per_peer_without_warnings() {
    let (lines, _guard) = CapturedLogs::capture("info");
    let mut cluster = Cluster::new(3).configure(Config::current_thread).start();
    // The two other nodes notice the restart only if they are connected to the restarting node.
    let other = cluster.wait_until_healthy().await % 3 + 1;

    let before = lines.lines().len();
    cluster.restart(other).await;
    cluster.wait_until_healthy().await;
    cluster[other].commit("after the restart").await;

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
    assert!(!after.concat().contains("connection lost"));
    let all = lines.lines();
    let alarming = |line: &&String| line.contains(" WARN ") || line.contains(" ERROR ");
    // A busy machine can delay a write.
    let is_pause = |line: &&String| line.contains("a write of the log took long");
    let alarms: Vec<_> = all
        .iter()
        .filter(|line| alarming(line) && !is_pause(line))
        .collect();
    assert!(alarms.is_empty(), "{alarms:#?}");

    // A log line of the new leader mentions the role and the term only once each.
    let leads = all
        .iter()
        .find(|line| line.contains("this node leads"))
        .unwrap();
    assert!(leads.contains("role=leader"), "{leads}");
    assert_eq!(leads.matches("term=").count(), 1, "{leads}");
    cluster.shut_down().await;
}
