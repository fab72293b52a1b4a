//! The routes that change the members and the leader, and take snapshots.

use raft_actor::members::{ChangeMembership, Invite};
use raft_actor::{Config, MembershipError, MemoryDisk, NodeFailure, NodeId, Raft, RaftActor};
use raft_http::Api;
use serde_json::{Value, json};
use test_cluster::Cluster;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use crate::support::{
    Answer, Connect as _, Counters, Http, SHORT_TIMEOUT, eventually, in_time, patient,
    serve_counters, serve_counters_with,
};

/// Voters, healthy voters, and how many can fail.
type Counts = [u64; 3];

async fn patch(http: &Http, query: &str, body: Value) -> Answer {
    let http = http.with("content-type", "application/json");
    http.send("PATCH", &format!("/v1/members{query}"), body.to_string())
        .await
}

fn counts(result: &Value) -> [Counts; 2] {
    ["before", "after"].map(|when| {
        ["voters", "healthy", "can_fail"].map(|name| result[when][name].as_u64().unwrap())
    })
}

/// Waits until the leader reports these counts, and all learners are healthy.
async fn reaches(raft: &Raft, expected: Counts) {
    eventually(async || {
        let members = raft
            .members()
            .await
            .ok()
            .filter(|members| members.committed && !members.joint)?;
        let tolerance = members.tolerance?;
        let found = [
            tolerance.voters,
            tolerance.voters - tolerance.why.len(),
            tolerance.now,
        ];
        let learners_are_healthy = members
            .members
            .iter()
            .filter(|m| m.healthy != Some(true))
            .count()
            == tolerance.why.len();
        (learners_are_healthy && found.map(|count| count as u64) == expected).then_some(())
    })
    .await;
}

/// Starts three nodes, and returns the leader and the two followers.
async fn three() -> (Cluster, [u64; 3]) {
    let served = serve_counters(3).await;
    let leader = served.leader().await;
    reaches(&served.raft(leader), [3, 3, 1]).await;
    (served, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

/// Sends a request as a dry run, which must change nothing, and then for real. Both must predict what then happens.
async fn change(
    observer: &Raft,
    expected: [Counts; 2],
    send: impl AsyncFn(&str) -> Answer,
) -> Value {
    let index = observer.members().await.unwrap().index;
    let dry = send("?dry_run=true").await.ok();
    assert_eq!(
        (counts(&dry), &dry["dry_run"], dry.get("index")),
        (expected, &json!(true), None)
    );
    assert_eq!(observer.members().await.unwrap().index, index);
    let real = send("").await.ok();
    assert_eq!((counts(&real), &real["dry_run"]), (expected, &json!(false)));
    reaches(observer, expected[1]).await;
    real
}

/// Adds the next node, which does not become a voter yet.
async fn add_spare(served: &Cluster, asked: u64, counts: Counts) -> Raft {
    let http = served.http(asked);
    let id = counts[0] + 1;
    let address = served.address(id);
    let config = patient(Config::at(&address).memory(MemoryDisk::new()));
    let joining = tokio::spawn(Raft::start_with(
        config.join(Vec::<String>::new()),
        Counters::default(),
    ));
    let add = async |query: &str| {
        let path = format!("/v1/members{query}");
        let body = json!({"address": address});
        // The node may not be waiting yet.
        eventually(async || {
            Some(http.post(&path, body.clone()).await).filter(|answer| answer.status != 409)
        })
        .await
    };
    let added = change(&served.raft(asked), [counts; 2], add).await;
    assert_eq!(added["added"], id.to_string());
    let member = json!({"id": id.to_string(), "address": address, "before": null, "after": "learner", "priority": 0});
    assert_eq!(added["members"], json!([member]));
    in_time(joining).await.unwrap().unwrap()
}

#[tokio::test]
async fn a_follower_changes_the_members_as_the_dry_run_predicts() {
    let (served, [leader, asked, other]) = three().await;
    let http = served.http(asked);
    let raft = served.raft(asked);
    let id = other.to_string();

    let body = json!({"demote": [id], "priority": {&id: 7}});
    let last = served.raft(leader).status().await.unwrap().last;
    let dry = patch(&http, "?dry_run=true", body.clone()).await.ok();
    let at = |id| served.address(id);
    let summary = format!(
        "Dry run: the cluster would go from 3 voters (3 healthy, 1 can fail) to 2 voters (2 healthy, 0 can fail). \
         Node {id} at {} would become a learner, with the priority 7.",
        at(other)
    );
    assert_eq!(dry["summary"], summary);
    assert_eq!(served.raft(leader).status().await.unwrap().last, last);
    let done = change(&raft, [[3, 3, 1], [2, 2, 0]], async |query| {
        patch(&http, query, body.clone()).await
    })
    .await;
    let members = raft.members().await.unwrap();
    assert_eq!(
        (&done["index"], members.members[other as usize - 1].priority),
        (&json!(members.index.0), 7)
    );

    let body = json!({"promote": [id], "priority": {&id: 0}});
    change(&raft, [[2, 2, 0], [3, 3, 1]], async |query| {
        patch(&http, query, body.clone()).await
    })
    .await;

    // A new node is a spare, which later replaces the removed leader.
    let _spare = add_spare(&served, asked, [3, 3, 1]).await;
    let remove = async |id: u64, query: &str| {
        http.send("DELETE", &format!("/v1/members/{id}{query}"), "")
            .await
    };
    let dry = remove(leader, "?dry_run=true").await.ok();
    let done = change(&raft, [[3, 3, 1], [3, 3, 1]], async |query| {
        remove(leader, query).await
    })
    .await;
    let members = json!([
        {"id": leader.to_string(), "address": at(leader), "before": "voter", "after": null, "priority": 0},
        {"id": "4", "address": at(4), "before": "learner", "after": "voter", "priority": 0},
    ]);
    assert_eq!([&dry["members"], &done["members"]], [&members; 2]);
    let summary = format!(
        "Done: the cluster still has 3 voters (3 healthy, 1 can fail). Node {leader} at {} is removed permanently. \
         Node 4 at {} becomes a voter.",
        at(leader),
        at(4)
    );
    assert_eq!(done["summary"], summary);
    eventually(async || {
        raft.status()
            .await
            .unwrap()
            .configuration
            .votes(NodeId(4))
            .then_some(())
    })
    .await;
    remove(leader, "")
        .await
        .problem(404, "not_a_member", "none");

    change(&served.raft(other), [[3, 3, 1], [2, 2, 0]], async |query| {
        remove(asked, query).await
    })
    .await;
    assert!(matches!(
        in_time(raft.ended()).await,
        Err(NodeFailure::Removed { .. })
    ));
    remove(other, "").await.problem(503, "failed", "none");
}

#[tokio::test]
async fn the_only_voter_removes_itself_once_it_has_a_successor() {
    let served = serve_counters(1).await;
    let http = served.http(1);
    let remove = async |query: &str| {
        http.send("DELETE", &format!("/v1/members/1{query}"), "")
            .await
    };
    remove("").await.problem(409, "last_voter", "none");
    let successor = add_spare(&served, 1, [1, 1, 0]).await;
    change(&successor, [[1, 1, 0]; 2], remove).await;
    assert_eq!(successor.members().await.unwrap().leader, NodeId(2));
}

#[tokio::test]
async fn a_dry_run_has_the_refusals_of_the_leader() {
    let (mut served, [leader, asked, dead]) = three().await;
    let http = served.http(asked);
    let raft = served.raft(asked);
    served.kill(dead).await;
    reaches(&raft, [3, 2, 0]).await;
    let last = served.raft(leader).status().await.unwrap().last;

    let demote = ChangeMembership::new().demote(NodeId(asked));
    let remove_all = (1..=3)
        .map(NodeId)
        .fold(ChangeMembership::new(), ChangeMembership::remove);
    let dry_run = raft.dry_run().await.unwrap();
    for change in [
        demote,
        remove_all,
        ChangeMembership::new().promote(NodeId(9)),
    ] {
        let refusal: MembershipError = dry_run.change(&change).unwrap_err();
        assert_eq!(raft.change(change).await, Err(refusal));
    }
    let demote = json!({"demote": [asked.to_string()]});
    for query in ["", "?dry_run=true"] {
        for (body, status, code) in [
            (demote.clone(), 409, "no_healthy_quorum"),
            (json!({"remove": ["1", "2", "3"]}), 409, "last_voter"),
            (json!({"promote": ["9"]}), 404, "not_a_member"),
            (json!({"priority": {"0": 1}}), 404, "not_a_member"),
            (json!({"promote": ["1"], "remove": ["1"]}), 400, "invalid"),
            (json!({"remove": ["+1"]}), 400, "invalid"),
            (json!({"remove": [1]}), 400, "invalid"),
            (json!({"dry_run": true}), 400, "invalid"),
        ] {
            patch(&http, query, body)
                .await
                .problem(status, code, "none");
        }
        let post = async |path: &str, body| http.post(&format!("/v1/{path}{query}"), body).await;
        post("leader", json!({"to": "9"}))
            .await
            .problem(404, "not_a_member", "none");
        for address in ["", "no port"] {
            post("members", json!({"address": address}))
                .await
                .problem(400, "invalid", "none");
        }
    }
    let absent_node = json!({"address": served.address(9)});
    http.post("/v1/members", absent_node)
        .await
        .problem(409, "conflict", "none");
    // A dry run that is misspelt or misplaced must not become a real one.
    let path = format!("/v1/members/{dead}");
    let with_body = http.with("content-type", "application/json");
    http.send("DELETE", &format!("{path}?dryrun=true"), "")
        .await
        .problem(400, "invalid", "none");
    with_body
        .send("DELETE", &path, r#"{"dry_run":true}"#)
        .await
        .problem(400, "invalid", "none");
    http.send("POST", "/v1/node/snapshot?dry_run=true", "")
        .await
        .problem(400, "invalid", "none");

    let forced = patch(&http, "?force=true&dry_run=true", demote.clone())
        .await
        .ok();
    assert_eq!(counts(&forced), [[3, 2, 0], [2, 1, 0]]);
    assert!(
        forced["summary"]
            .as_str()
            .unwrap()
            .contains("(1 healthy, too few to commit anything).")
    );
    assert_eq!(served.raft(leader).status().await.unwrap().last, last);
    for query in ["", "?dry_run=true"] {
        let transfer = http
            .post(
                &format!("/v1/leader{query}"),
                json!({"to": dead.to_string()}),
            )
            .await;
        transfer.problem(409, "no_candidate", "none");
    }

    // The leader appends the forced change, but can never commit it.
    let stop = async {
        let leader = served.raft(leader);
        eventually(async || {
            (!leader
                .status()
                .await
                .unwrap()
                .configuration
                .votes(NodeId(asked)))
            .then_some(())
        })
        .await;
        let _ = raft.shutdown().await;
    };
    let (answer, ()) = tokio::join!(patch(&http, "?force=true", demote), stop);
    answer.problem(504, "outcome_unknown", "unknown");
}

#[tokio::test]
async fn a_node_that_replaces_a_lost_member_is_named_with_it() {
    let (mut served, [_, asked, lost]) = three().await;
    served.kill(lost).await;
    reaches(&served.raft(asked), [3, 2, 0]).await;
    let http = served.http(asked);
    let address = served.address(lost);
    let body = json!({"address": address});
    let dry = http.post("/v1/members?dry_run=true", body).await.ok();
    let summary = format!(
        "can fail). Node {lost} at {address} would be removed permanently. The new node at {address} would become a voter."
    );
    assert!(
        dry["summary"].as_str().unwrap().ends_with(&summary),
        "{dry}"
    );
    assert_eq!(dry["members"][1]["id"], Value::Null);
}

#[tokio::test]
async fn an_invitation_without_an_answer_has_an_unknown_effect() {
    let served = serve_counters(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http = served.http(1);
    let address = listener.local_addr().unwrap().to_string();
    reaches(&served.raft(1), [1, 1, 0]).await;
    for (sent, status, code, effect) in [
        ("", 504, "outcome_unknown", "unknown"),
        ("HTTP/1.1 400 Bad Request\r\n\r\n", 409, "conflict", "none"),
    ] {
        let respond = async {
            let mut stream = in_time(listener.accept()).await.unwrap().0;
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream.write_all(sent.as_bytes()).await.unwrap();
        };
        let add = http.post("/v1/members", json!({"address": address}));
        tokio::join!(add, respond).0.problem(status, code, effect);
    }
    // The system accepts the connection, as it does for a paused process.
    let invite = Invite::new(address).timeout(SHORT_TIMEOUT);
    let error = served.raft(1).invite(invite).await.unwrap_err();
    assert!(matches!(error, MembershipError::TimedOut { .. }), "{error}");
}

#[tokio::test]
async fn a_transfer_to_a_paused_node_has_an_unknown_effect() {
    let names = Cluster::in_folders(3);
    let config = |id| names.config(id);
    let first = Raft::start(config(1)).await.unwrap();
    let second = Raft::start(config(2)).await.unwrap();

    let config = config(3).current_thread();
    let (started, third) = oneshot::channel();
    std::thread::spawn(move || {
        let system = actix::System::new();
        let node = system.block_on(async { RaftActor::spawn(config).unwrap() });
        started.send((node, actix::System::current())).unwrap();
        system.run().unwrap();
    });
    let (third, system) = third.await.unwrap();
    let server = raft_http::serve("127.0.0.1:0", &first, Api::new())
        .await
        .unwrap();
    eventually(async || first.transfer_leadership(NodeId(1)).await.ok()).await;
    reaches(&first, [3, 3, 1]).await;

    let (resume, resumed) = std::sync::mpsc::channel::<()>();
    let (pause, paused) = oneshot::channel();
    system.arbiter().spawn_fn(move || {
        let _ = (pause.send(()), resumed.recv());
    });
    paused.await.unwrap();
    let http = Http::new(server.addresses()[0]);
    let answer = http.post("/v1/leader", json!({"to": "3"})).await;
    drop(resume);
    answer.problem(504, "outcome_unknown", "unknown");
    for raft in [first, second, Raft::from_addr(third).await.unwrap()] {
        raft.shutdown().await.unwrap();
    }
    system.stop();
}

#[tokio::test]
async fn a_transfer_names_the_voter_that_takes_the_leadership_back() {
    let (served, [leader, to, equal]) = three().await;
    let http = served.http(equal);
    let raft = served.raft(leader);
    let priorities = ChangeMembership::new().priority(NodeId(leader), 5);
    raft.change(priorities.priority(NodeId(equal), 5))
        .await
        .unwrap();
    let transfer = async |query: &str, to: u64| {
        let path = format!("/v1/leader{query}");
        let body = json!({"to": to.to_string()});
        http.post(&path, body).await.ok()
    };
    let name = |id| format!("{id} at {}", served.address(id));
    let lasting = transfer("?dry_run=true", equal).await;
    let summary = format!(
        "Node {} would lead instead of node {}.",
        name(equal),
        name(leader)
    );
    assert_eq!(
        (&lasting["summary"], lasting.get("preferred")),
        (&json!(summary), None)
    );

    raft.set_priority(NodeId(equal), 4).await.unwrap();
    for (query, leads, takes) in [
        ("?dry_run=true", "would lead", "would take"),
        ("", "leads", "will take"),
    ] {
        let result = transfer(query, to).await;
        let summary = format!(
            "Node {} {leads} instead of node {}. This does not last: node {} has a higher priority, and {takes} the \
             leadership as soon as it is ready. To prevent that, give node {to} the priority 5.",
            name(to),
            name(leader),
            name(leader),
        );
        assert_eq!(result["summary"], summary);
        assert_eq!(result["preferred"], leader.to_string());
        assert_eq!(result["leader_address"], served.address(to));
    }
}

#[tokio::test]
async fn the_highest_node_id_can_lead_and_be_removed() {
    let names = Cluster::in_folders(2);
    let peers = [
        (NodeId(1), names.address(1)),
        (NodeId(u64::MAX), names.address(2)),
    ];
    let config = |id| patient(Config::new(NodeId(id)).peers(peers.clone()));
    let start = |id| Raft::start(config(id).memory(MemoryDisk::new()));
    let raft = start(1).await.unwrap();
    let _highest = start(u64::MAX).await.unwrap();
    let server = raft_http::serve("127.0.0.1:0", &raft, Api::new())
        .await
        .unwrap();
    let http = Http::new(server.addresses()[0]);
    let id = u64::MAX.to_string();
    reaches(&raft, [2, 2, 0]).await;

    assert_eq!(
        http.post("/v1/leader", json!({"to": id})).await.ok()["leader"],
        id
    );
    reaches(&raft, [2, 2, 0]).await;
    for (query, leader) in [("?dry_run=true", u64::MAX), ("", 1)] {
        let result = http
            .send("POST", &format!("/v1/leader{query}"), "")
            .await
            .ok();
        assert_eq!(
            (&result["previous"], &result["leader"]),
            (&json!(id), &json!("1"))
        );
        assert_eq!(raft.members().await.unwrap().leader, NodeId(leader));
    }
    let remove = async |query: &str| {
        http.send("DELETE", &format!("/v1/members/{id}{query}"), "")
            .await
    };
    reaches(&raft, [2, 2, 0]).await;
    change(&raft, [[2, 2, 0], [1, 1, 0]], remove).await;
    http.send("POST", "/v1/leader?dry_run=true", "")
        .await
        .problem(409, "no_candidate", "none");
    http.send("POST", "/v1/leader", "")
        .await
        .problem(409, "no_candidate", "none");
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn snapshots_and_upgrades_concern_the_node_that_is_asked() {
    let served = serve_counters_with(2, |config| config.automatic_upgrade(false)).await;
    let leader = served.leader().await;
    let http = served.http(3 - leader);
    let follower = served.raft(3 - leader);
    let applied = http
        .post("/v1/commands", json!({"key": "a", "by": 1}))
        .await
        .ok();
    follower.read_index().await.unwrap();

    let snapshot = async || http.send("POST", "/v1/node/snapshot", "").await.ok();
    let taken = snapshot().await;
    assert!(taken["is_new"] == true && taken["index"].as_u64() >= applied["index"].as_u64());
    let repeated =
        eventually(async || Some(snapshot().await).filter(|taken| taken["is_new"] == false)).await;
    assert_eq!(
        repeated["index"],
        follower.status().await.unwrap().snapshot.0
    );
    assert_eq!(served.raft(leader).status().await.unwrap().snapshot.0, 0);

    http.send("POST", "/v1/node/allow-upgrade", "").await.ok();
    assert!(follower.versions().await.unwrap().automatic);
    assert!(!served.raft(leader).versions().await.unwrap().automatic);
}

#[tokio::test]
async fn the_log_is_shortened_through_an_index_unless_that_is_a_dry_run() {
    let served = serve_counters(1).await;
    let http = served.http(1);
    let applied = http
        .post("/v1/commands", json!({"key": "a", "by": 1}))
        .await
        .ok();
    let index = applied["index"].as_u64().unwrap();
    let log_start = async || served.raft(1).status().await.unwrap().log_start.0;

    for (body, status, code) in [
        (json!({"through": index + 1000}), 409, "conflict"),
        (json!({"through": index, "dry_run": true}), 400, "invalid"),
        (json!({}), 400, "invalid"),
    ] {
        let answer = http.post("/v1/node/shorten-log", body).await;
        answer.problem(status, code, "none");
    }

    let body = json!({"through": index});
    let preview = http
        .post("/v1/node/shorten-log?dry_run=true", body.clone())
        .await
        .ok();
    assert_eq!(preview["first"], index + 1);
    assert_eq!(log_start().await, 0);

    let done = http.post("/v1/node/shorten-log", body).await.ok();
    assert_eq!(done["first"], index + 1);
    assert_eq!(log_start().await, index);
}

#[tokio::test]
async fn a_comparison_is_returned_and_then_appears_in_the_report() {
    let served = serve_counters(3).await;
    let http = served.http(2);
    let compare = async || http.send("POST", "/v1/compare", "").await.ok();
    let found =
        eventually(async || Some(compare().await).filter(|it| it["verdict"] == "equal")).await;
    assert_eq!(found["members"].as_array().unwrap().len(), 3);
    assert_eq!(http.get("/v1/cluster").await.ok()["comparison"], found);

    for (path, body, status, code) in [
        ("/v1/compare", json!({"trust": "9"}), 409, "conflict"),
        ("/v1/compare", json!(["2"]), 400, "invalid"),
        ("/v1/compare", json!([null]), 400, "invalid"),
        ("/v1/compare", json!({"trusted": "1"}), 400, "invalid"),
        (
            "/v1/compare?dry_run=true",
            json!({"trust": "1"}),
            400,
            "invalid",
        ),
    ] {
        http.post(path, body).await.problem(status, code, "none");
    }
}
