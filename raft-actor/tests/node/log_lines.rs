//! Tests what the nodes log at their first start, and while one node restarts.

use std::time::Instant;

use raft_actor::{Config, RaftActor};

use crate::support::{
    CapturedLogs, Cluster, Host, Node, Requests, patient, reports_delay, wait_until,
};

#[actix::test]
async fn a_first_start_logs_only_the_address_the_awaited_nodes_the_leader_and_the_cluster() {
    let (logs, _guard) = CapturedLogs::capture("info");
    let began = Instant::now();
    let folder = tempfile::tempdir().unwrap();
    let hosts = [(); 3].map(|()| Host::new());
    let start = |host: &Host| {
        let config = Config::at(&host.address)
            .cluster(hosts.iter().map(|it| &it.address))
            .data_dir(folder.path().join(host.address.replace(':', "-")))
            .current_thread();
        actix::spawn(RaftActor::start(patient(config)))
    };
    let count = |part: &str| {
        logs.lines()
            .iter()
            .filter(|line| line.contains(part))
            .count()
    };

    let first = start(&hosts[0]);
    wait_until("the first node to wait", async || count("waiting for") == 2).await;
    let mut nodes = Vec::new();
    for started in [first, start(&hosts[1]), start(&hosts[2])] {
        nodes.push(Node::new(started.await.unwrap().unwrap()).await);
    }
    for node in &nodes {
        node.commit("hello").await;
    }
    // A follower can receive its answer before it learns that the first entry is committed.
    wait_until("all nodes to form the cluster", async || {
        count("formed a new cluster") >= 3
    })
    .await;

    let listening = format!(
        "listening at {}, with the data in {}",
        hosts[0].address,
        folder.path().display()
    );
    assert_eq!(count(&listening), 1, "{:#?}", logs.lines());
    assert_eq!(count("formed a new cluster"), 3, "{:#?}", logs.lines());

    let expected = [
        "listening at",
        "cannot connect to",
        "formed a new cluster",
        "this node leads",
        "following node",
    ];
    let mut others = logs.lines();
    others.retain(|line| !expected.iter().any(|part| line.contains(part)));
    others.retain(|line| !reports_delay(line, began.elapsed()));
    assert_eq!(others, [""; 0]);
}

#[actix::test]
async fn a_lost_leader_its_return_and_a_later_switch_are_logged() {
    let (logs, _guard) = CapturedLogs::capture("info");
    let configure = |config: Config| config.current_thread().as_first_release();
    let mut cluster = Cluster::plain(3).configure(configure).start();
    let leader = cluster.wait_until_healthy().await;
    for text in ["first", "second"] {
        cluster[leader].commit(text).await;
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    let wait_for_line = async |part: &str| {
        wait_until(part, async || {
            logs.lines().iter().any(|line| line.contains(part))
        })
        .await;
    };

    cluster.crash(leader).await;
    wait_for_line("lost the connection to node").await;
    wait_for_line("no leader is known").await;

    cluster.spawn(leader);
    wait_for_line(": connected").await;

    for node in cluster.nodes() {
        node.ask(raft_actor::members::AllowUpgrade).await;
    }
    wait_for_line("switching the cluster to it").await;
    wait_for_line("the cluster has switched to").await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_restart_logs_one_line_per_peer_without_warnings() {
    let (lines, _guard) = CapturedLogs::capture("info");
    let began = Instant::now();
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
    let alarms: Vec<_> = all
        .iter()
        .filter(|line| alarming(line) && !reports_delay(line, began.elapsed()))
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
