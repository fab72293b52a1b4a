//! The reports on a node and on the cluster.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use actix::{Arbiter, ArbiterHandle, System};
use http_body_util::BodyExt as _;
use raft_actor::{Config, MemoryDisk, NodeId, Position, Raft, RaftActor, SnapshotPolicy};
use raft_http::Api;
use serde_json::{Value, json};
use test_cluster::Cluster;
use tokio::net::TcpStream;

use crate::support::{
    Add, Connect as _, Counters, Http, PATIENCE, eventually, in_time, patient, serve_counters,
    serve_counters_with, serve_plain,
};

/// Returns the first report that meets `condition`.
async fn report(http: &Http, condition: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let report = http.get("/v1/cluster").await.ok();
        if condition(&report) {
            return report;
        }
        assert!(Instant::now() < deadline, "{report:#}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn list(value: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    value.as_array().unwrap().iter()
}

fn member(report: &Value, id: u64) -> &Value {
    let id = id.to_string();
    list(&report["members"]).find(|it| it["id"] == id).unwrap()
}

/// Returns the last event of this kind about this node, or null.
fn event<'a>(report: &'a Value, kind: &str, node: u64) -> &'a Value {
    let node = node.to_string();
    let found = list(&report["history"]).rfind(|it| it["kind"] == kind && it["node"] == node);
    found.unwrap_or(&Value::Null)
}

fn is_healthy(report: &Value) -> bool {
    report["tolerance"]["healthy"] == 3 && report["node"]["leader"].is_string()
}

/// Starts three nodes that are slow to suspect a leader, and returns them with the leader and the followers.
async fn three(change: fn(Config) -> Config) -> (Cluster, [u64; 3]) {
    let served = serve_counters_with(3, change).await;
    let leader = served.leader().await;
    (served, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

async fn add(raft: &Raft, key: String) {
    raft.apply::<Counters>(&Add { key, by: 1 }).await.unwrap();
}

#[tokio::test]
async fn every_node_reports_the_values_of_all() {
    let (served, [leader, follower, other]) = three(|config| config).await;
    let local = served.raft(leader).local_report().await.unwrap();
    let asked = local.members.iter().filter(|it| it.details.is_some());
    assert_eq!(asked.map(|it| it.id.0).collect::<Vec<_>>(), [leader]);

    for _ in 0..5 {
        add(&served.raft(follower), "a".to_owned()).await;
    }
    served.raft(other).advertise_url("https://0.0.0.0:8/raft");
    let status = served.raft(leader).status().await.unwrap();
    let address = served.address(other);
    let url = format!("https://{}:8/raft", address.rsplit_once(':').unwrap().0);

    // A report can contain older answers of the peers.
    let is_current = |it: &Value| {
        let is_settled = |member: &Value| {
            let has_ping = member["round_trip_ms"].is_f64() != (member["role"] == "leader");
            has_ping && member["applied"] == it["commit"] && member["lag"] == 0
        };
        is_healthy(it)
            && list(&it["members"]).all(is_settled)
            && member(it, follower)["latency_counts"][19] == 5
            && member(it, other)["url"] == url
    };

    for id in [leader, follower] {
        let report = report(&served.http(id), is_current).await;
        let verdict = format!("Node {leader} leads. One more voter can fail.");
        assert_eq!(report["verdict"], verdict);
        assert_eq!(
            report["reason"],
            "All 3 voters are healthy, and 2 are needed."
        );
        let tolerance = json!({"voters": 3, "healthy": 3, "needed": 2, "can_fail": 1});
        assert_eq!(report["tolerance"], tolerance);
        assert!(report["commit"].as_u64() >= Some(status.commit.0));
        assert_eq!(report["node"]["id"], id.to_string());
        assert_eq!(report["node"]["cluster"], json!(status.cluster));
        assert_eq!(report["latency_limits_ms"][6], 1.0);

        for (id, role, proposals) in [(leader, "leader", 0), (follower, "voter", 5)] {
            let member = member(&report, id);
            assert_eq!(member["role"], role);
            assert_eq!(member["url"], served.servers[&id].url());
            assert_eq!(member["address"], served.address(id));
            assert_eq!(member["library_version"], local.versions.supported_library);
            assert_eq!(member["latency_counts"][19], proposals);
            assert!(member["disk_sync_ms"].as_f64().unwrap() > 0.0);
        }
    }

    // Answers are reused.
    let is_old = |report: &Value| {
        member(report, other)["age_ms"]
            .as_u64()
            .is_some_and(|age| age > 500)
    };
    report(&served.http(leader), is_old).await;
}

#[tokio::test]
async fn a_node_reports_its_disk_and_subscribers_and_limits_its_lists() {
    let served = serve_counters(1).await;
    let raft = served.raft(1);
    let http = served.http(1);
    let mut subscribers = Vec::new();
    let named = Position::Cursor("<b>mailer".to_owned());
    for position in vec![Position::Start; 40].into_iter().chain([named]) {
        subscribers.push(raft.updates(position).await.unwrap());
    }
    let mut last = 0;
    for _ in 0..34 {
        add(&raft, "a".repeat(5000)).await;
        last = raft.take_snapshot().await.unwrap().index.0;
    }
    let node = http.get("/v1/node").await.ok();
    assert_eq!(node["role"], "leader");
    assert_eq!([&node["applied"], &node["snapshot"]], [last, last]);
    let node = eventually(async || {
        Some(http.get("/v1/node").await.ok()).filter(|node| !node["age_ms"].is_null())
    })
    .await;
    let bytes = |name| node[name].as_u64().unwrap();
    assert!((5000..20_000).contains(&bytes("snapshot_bytes")), "{node}");
    assert!(bytes("log_bytes") > 0 && bytes("free_bytes") > 0, "{node}");
    assert_eq!(node["subscriber_count"], 41);
    assert_eq!(list(&node["subscribers"]).count(), 32);
    let first = &node["subscribers"][0];
    assert_eq!(first["name"], "<b>mailer");
    assert!(first["lag"].as_u64() >= Some(34), "{first}");
    assert_eq!(first["lag"], last - first["position"].as_u64().unwrap());

    let report = http.get("/v1/cluster").await.ok();
    assert_eq!(
        report["verdict"],
        "Node 1 leads. The cluster stops if a voter fails."
    );
    let numbers: Vec<_> = list(&report["history"]).map(|it| &it["sequence"]).collect();
    assert_eq!(numbers, (1..=2).chain(5..=36).collect::<Vec<_>>());
    assert_eq!(report["history"][0]["kind"], "election");
    let cause = format!("it covers the log up to entry {last}");
    assert_eq!(event(&report, "snapshot_taken", 1)["cause"], cause);
}

#[tokio::test]
async fn a_blocked_state_machine_does_not_block_a_report() {
    let served = serve_counters(1).await;
    let raft = served.raft(1);
    let http = served.http(1);
    report(&http, |it| it["node"]["age_ms"].is_u64()).await;
    let (release, released) = mpsc::channel::<()>();
    tokio::spawn(async move { raft.read_stale(move |_: &Counters| released.recv()).await });
    let age_ms = |report: &Value| report["node"]["age_ms"].as_u64();
    report(&http, |seen| age_ms(seen).is_some_and(|age| age > 1500)).await;
    drop(release);
    report(&http, |seen| age_ms(seen).is_none_or(|age| age < 1000)).await;
}

#[tokio::test]
async fn the_history_has_causes_and_missing_nodes_are_named() {
    let (mut served, [first, second, third]) = three(|config| config).await;
    let raft = served.raft(third);
    let http = served.http(third);
    report(&http, is_healthy).await;
    raft.demote(NodeId(third)).await.unwrap();
    raft.transfer_leadership(NodeId(second)).await.unwrap();
    // A learner receives no request for a vote, so only the winner can tell it the cause.
    let seen = report(&http, |it| event(it, "transfer", second).is_object()).await;
    let cause = format!("node {first} handed over the leadership");
    assert_eq!(event(&seen, "transfer", second)["cause"], cause);
    assert!(event(&seen, "election", second).is_null());
    let of_new_leader = served.http(second).get("/v1/cluster").await.ok();
    let is_interruption = |it: &Value| {
        it["cause"].as_str().unwrap().ends_with("still leads") && it["duration_ms"] == 0
    };
    assert!(
        !list(&of_new_leader["history"]).any(is_interruption),
        "{of_new_leader}"
    );
    let cause = format!("node {third} became a learner");
    assert_eq!(event(&seen, "member_changed", third)["cause"], cause);
    raft.promote(NodeId(third)).await.unwrap();
    report(&http, is_healthy).await;

    served.disconnect(second);
    let leader = served.leader().await;
    let verdict = format!("Node {leader} leads. The cluster stops if a voter fails.");
    let seen = report(&http, |it| {
        it["verdict"] == verdict && it["tolerance"]["healthy"] == 2
    })
    .await;
    let election = event(&seen, "election", leader);
    assert_eq!(
        election["cause"],
        format!("node {second} became unreachable")
    );
    assert!(election["duration_ms"].as_u64() > Some(500), "{election}");
    assert!(event(&seen, "connection_lost", second).is_object());
    let lost = member(&seen, second);
    assert_eq!(lost["state"], "unreachable");
    assert!(lost["unreachable_ms"].as_u64() > Some(500), "{lost}");
    assert!(lost["age_ms"].as_u64() > Some(500), "{lost}");
    assert_eq!(lost["url"], served.servers[&second].url());

    let is_alone = |it: &Value| it["node"]["missing_leader"].is_string();
    let seen = report(&served.http(second), is_alone).await;
    let verdict = format!("No majority: node {second} reaches 1 of 3 voters, and 2 are needed.");
    assert_eq!(seen["verdict"], verdict);
    for id in [first, third] {
        let text = format!("Node {id} has been unreachable for ");
        assert!(seen["reason"].as_str().unwrap().contains(&text), "{seen}");
    }

    served.reconnect(second);
    let seen = report(&http, |it| {
        event(it, "stepped_down", second)["cause"] == "lost contact with the majority"
    })
    .await;
    assert!(event(&seen, "connection_regained", second)["duration_ms"].as_u64() > Some(500));
}

/// Starts a node on a thread that the test can block.
async fn start_on_own_thread(config: Config) -> (Raft, ArbiterHandle) {
    let (sender, started) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        System::new().block_on(async {
            let node = RaftActor::spawn(config.current_thread()).unwrap();
            sender.send((node.clone(), Arbiter::current())).unwrap();
            let _ = node.send(raft_actor::WaitForEnd).await;
        });
    });
    let (node, thread) = started.await.unwrap();
    (Raft::from_addr(node).await.unwrap(), thread)
}

#[tokio::test]
async fn frozen_nodes_do_not_delay_a_report_and_large_ids_are_exact() {
    let ids = [1, 2, u64::MAX];
    let peers = [1, 2, 3].map(|at| (NodeId(ids[at - 1]), format!("memory/frozen:{at}")));
    let mut nodes = Vec::new();
    for id in ids {
        let config = Config::new(NodeId(id)).peers(peers.clone());
        nodes.push(start_on_own_thread(patient(config).memory(MemoryDisk::new())).await);
    }

    let server = raft_http::serve("127.0.0.1:0", &nodes[0].0, Api::new());
    let http = Http::new(server.await.unwrap().addresses()[0]);
    report(&http, |it| {
        is_healthy(it) && member(it, u64::MAX)["age_ms"].is_u64()
    })
    .await;

    let mut frozen = Vec::new();
    for at in [2, 1] {
        let (thaw, thawed) = mpsc::channel::<()>();
        nodes[at].1.spawn_fn(move || _ = thawed.recv());
        frozen.push(thaw);
        let seen = report(&http, |it| {
            let member = member(it, ids[at]);
            member["age_ms"].as_u64().is_some_and(|age| age > 1400)
                && member["state"] == "unreachable"
        })
        .await;
        let name = "Node 18446744073709551615 has been unreachable";
        assert!(seen["reason"].as_str().unwrap().contains(name), "{seen:#}");
    }

    // A report that waited for the frozen nodes would fail with a timeout.
    let verdict = "No majority: node 1 reaches 1 of 3 voters, and 2 are needed.";
    report(&http, |it| it["verdict"] == verdict).await;

    drop(frozen);
    report(&http, is_healthy).await;
    for (raft, _) in nodes {
        let _ = raft.shutdown().await;
    }
}

#[tokio::test]
async fn the_stream_continues_without_a_leader_and_ends_with_the_node() {
    let mut served = serve_plain(3).await;
    let http = served.http(1).with("accept", "text/event-stream");
    let socket = TcpStream::connect(&http.address).await.unwrap();
    let response = http.open_on(socket, "GET", "/v1/cluster", "").await;
    assert_eq!(
        response.headers()["content-type"],
        "text/event-stream; charset=utf-8"
    );

    let mut body = response.into_body();
    let mut text = String::new();
    let mut next = async || {
        while !text.contains("\n\n") {
            let data = in_time(body.frame()).await?.unwrap().into_data().unwrap();
            text += std::str::from_utf8(&data).unwrap();
        }
        let event: String = text.drain(..text.find("\n\n").unwrap() + 2).collect();
        let (name, data) = event.split_once("\ndata: ").unwrap();
        Some((
            name.to_owned(),
            serde_json::from_str::<Value>(data).unwrap(),
        ))
    };

    assert_eq!(next().await.unwrap().0, "event: cluster");

    served.disconnect(1);
    in_time(async { while !next().await.unwrap().1["node"]["leader"].is_null() {} }).await;
    for _ in 0..3 {
        assert!(next().await.unwrap().1["node"]["leader"].is_null());
    }

    served.kill(1).await;
    let end = eventually(async || next().await.filter(|(name, _)| name == "event: end")).await;
    assert_eq!(end.1["code"], "shutting_down");
    assert_eq!(next().await, None);
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_snapshot_shows_its_progress_on_other_nodes() {
        let (mut served, [leader, follower, late]) = three(|config| {
            let policy = SnapshotPolicy {
                margin_entries: 0,
                ..SnapshotPolicy::default()
            };
            config
                .snapshots(policy)
                .keep_log(Duration::ZERO)
                .max_snapshot_bytes_per_second(256 << 10)
        })
        .await;
        let http = served.http(follower);

        served.disconnect(late);
        report(&http, |it| member(it, late)["state"] == "unreachable").await;
        for key in 0..12 {
            add(&served.raft(leader), format!("{key:02}").repeat(50_000)).await;
        }

        // The leader keeps the log for a follower that has answered recently.
        eventually(async || {
            add(&served.raft(leader), "a".to_owned()).await;
            let raft = served.raft(leader);
            let last = raft.take_snapshot().await.unwrap();
            (raft.status().await.unwrap().log_start == last.index).then_some(())
        })
        .await;

        served.reconnect(late);
        let has_begun = |it: &Value| {
            let late = member(it, late);
            let received = late["snapshot_received_bytes"].as_u64();
            late["state"] == "snapshot" && received.is_some_and(|bytes| bytes > 0)
        };
        let seen = report(&http, has_begun).await;
        let total = member(&seen, late)["snapshot_total_bytes"]
            .as_u64()
            .unwrap();
        assert!((1_200_000..1_300_000).contains(&total), "{total}");
        assert!(member(&seen, late)["lag"].as_u64() > Some(12), "{seen}");

        let seen = report(&http, |it| {
            event(it, "snapshot_installed", late).is_object()
        })
        .await;
        assert!(event(&seen, "snapshot_installed", late)["duration_ms"].as_u64() > Some(3000));
        report(&http, |it| {
            is_healthy(it) && member(it, late)["snapshot_total_bytes"].is_null()
        })
        .await;
    }
}

#[tokio::test]
async fn health_checks_do_not_quote_why_a_node_has_failed() {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Panics;

    impl raft_actor::SimpleStateMachine for Panics {
        type Command = String;
        type Response = ();

        fn apply(&mut self, _: raft_actor::EntryContext, text: String) {
            panic!("cannot handle {text}");
        }
    }

    let nodes = Cluster::in_folders(1).run_with(|| Panics).await;
    let cluster = nodes.serve(raft_http::Api::of::<Panics>).await;
    let http = cluster.http(1);
    http.post("/v1/commands", json!("confidential")).await;
    cluster.raft(1).ended().await.unwrap_err();

    for path in ["/livez", "/readyz", "/leader"] {
        let problem = http.get(path).await.problem(503, "failed", "none");
        assert!(!problem.to_string().contains("confidential"), "{problem}");
    }
    let report = http.get("/v1/node").await.ok();
    assert!(
        report.to_string().contains("cannot handle confidential"),
        "{report}"
    );
}
