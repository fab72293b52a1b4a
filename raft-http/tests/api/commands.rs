//! Commands, sessions, queries and health checks.

use std::time::Duration;

use raft_actor::{Position, Raft, RaftActor};
use raft_http::axum::{Router, routing::get};
use raft_http::{Access, Api, Right, Server};
use serde_json::{Value, json};
use test_cluster::Cluster;
use tokio::net::{TcpListener, TcpStream};

use crate::support::{
    Connect as _, Http, eventually, in_time, serve_counters, serve_counters_with, serve_plain,
};

async fn open_session(http: &Http) -> String {
    let opened = http.send("POST", "/v1/sessions", "").await;
    assert_eq!(opened.status, 201);
    opened.json["session"].as_str().unwrap().to_owned()
}

fn add(by: u64) -> Value {
    json!({"key": "a", "by": by})
}

async fn value(http: &Http) -> Value {
    http.post("/v1/queries", json!("a")).await.ok()["value"].take()
}

#[tokio::test]
async fn every_node_takes_commands_and_queries() {
    let cluster = serve_counters(3).await;
    for id in 1..=3 {
        let applied = cluster.http(id).post("/v1/commands", add(2)).await.ok();
        assert_eq!(applied["response"], 2 * id);
        let answer = cluster
            .http(id % 3 + 1)
            .post("/v1/queries", json!("a"))
            .await
            .ok();
        assert_eq!(answer["value"], 2 * id);
        assert!(answer["index"].as_u64() >= applied["index"].as_u64());
        let digits = &cluster
            .raft(id)
            .status()
            .await
            .unwrap()
            .cluster
            .unwrap()
            .to_string()[..8];
        assert_eq!(answer["position"], format!("{digits}-{}", answer["index"]));
    }
    let http = cluster.http(1);
    assert_eq!(
        http.post("/v1/commands", add(u64::MAX - 6)).await.ok()["response"],
        u64::MAX
    );
    http.post("/v1/queries", json!(7))
        .await
        .problem(400, "invalid", "none");

    let last = cluster.raft(1).status().await.unwrap().last;
    let invalid = http
        .post("/v1/commands", json!({"key": "a"}))
        .await
        .problem(400, "invalid", "none");
    assert!(
        invalid["detail"]
            .as_str()
            .unwrap()
            .contains("missing field `by`"),
        "{invalid}"
    );
    assert_eq!(cluster.raft(1).status().await.unwrap().last, last);

    let refused = http
        .post("/v1/commands", add(0))
        .await
        .problem(422, "refused", "none");
    assert_eq!(refused["reason"], "nothing to add to a");
    assert!(refused["index"].as_u64() > Some(last.index.0));
}

#[tokio::test]
async fn without_a_state_machine_json_and_bytes_are_stored_as_they_are() {
    let cluster = serve_plain(1).await;
    let mut events = cluster.raft(1).updates(Position::Start).await.unwrap();

    for (content_type, sent, stored) in [
        (
            "application/octet-stream",
            &b"\0\xff\r\n"[..],
            &b"\0\xff\r\n"[..],
        ),
        ("application/octet-stream", b"", b""),
        (
            "Application/JSON; charset=utf-8",
            b"\xef\xbb\xbf{\n\"a\": 1e999}\r\n",
            b"{ \"a\": 1e999}",
        ),
    ] {
        let http = cluster.http(1).with("content-type", content_type);
        let applied = http.send("POST", "/v1/commands", sent).await.ok();

        let (at, command) = in_time(events.recv_applied()).await.unwrap();
        assert_eq!(command, stored);
        assert_eq!(
            applied,
            json!({"index": at.index, "term": at.term, "response": null})
        );
    }

    cluster
        .http(1)
        .post("/v1/queries", json!(1))
        .await
        .problem(404, "no_queries", "none");
}

#[tokio::test]
async fn a_retry_with_a_proposal_id_counts_once() {
    let cluster = serve_counters(3).await;
    let session = open_session(&cluster.http(1)).await;
    let id = |sequence: u64| format!("{session}.{sequence}");
    let http = |node, sequence| cluster.http(node).with("raft-proposal", &id(sequence));
    let first = http(1, 1).post("/v1/commands", add(5)).await.ok();
    let mut again = first.clone();
    assert_eq!(
        std::mem::replace(&mut again["repeated"], json!(true)),
        false
    );
    for node in 1..=3 {
        assert_eq!(http(node, 1).post("/v1/commands", add(5)).await.ok(), again);
    }
    assert_eq!(value(&cluster.http(3)).await, 5);

    let status = async |method, sequence| {
        cluster
            .http(3)
            .send(method, &format!("/v1/proposals/{}", id(sequence)), "")
            .await
    };
    let applied =
        json!({"state": "applied", "index": first["index"], "term": first["term"], "response": 5});
    assert_eq!(status("GET", 1).await.ok(), applied);
    assert_eq!(status("DELETE", 1).await.ok(), applied);
    assert_eq!(status("GET", 2).await.ok(), json!({"state": "not_yet"}));
    assert_eq!(
        status("DELETE", 2).await.ok(),
        json!({"state": "cancelled"})
    );
    assert_eq!(status("GET", 2).await.ok(), json!({"state": "cancelled"}));
    http(1, 2)
        .post("/v1/commands", add(5))
        .await
        .problem(409, "cancelled", "none");

    http(1, 3)
        .post("/v1/commands", add(0))
        .await
        .problem(422, "refused", "none");
    for node in 1..=3 {
        let again = http(node, 3).post("/v1/commands", add(1)).await;
        assert_eq!(again.problem(422, "refused", "none")["repeated"], true);
    }
    let refused = status("GET", 3).await.ok();
    assert_eq!(
        (&refused["state"], &refused["reason"]),
        (&json!("refused"), &json!("nothing to add to a"))
    );

    http(1, 4)
        .with("raft-done-below", "4")
        .post("/v1/commands", add(1))
        .await
        .ok();
    http(1, 1)
        .post("/v1/commands", add(5))
        .await
        .problem(410, "done", "unknown");
    http(1, 100_000)
        .post("/v1/commands", add(5))
        .await
        .problem(409, "beyond_window", "unknown");
    assert_eq!(
        cluster
            .http(2)
            .send("DELETE", &format!("/v1/sessions/{session}"), "")
            .await
            .status,
        204
    );
    http(1, 4)
        .post("/v1/commands", add(1))
        .await
        .problem(410, "session_expired", "unknown");
    assert_eq!(value(&cluster.http(1)).await, 6);
}

#[tokio::test]
async fn an_error_that_does_not_settle_a_proposal_claims_nothing() {
    let mut cluster =
        serve_counters_with(3, |config| config.propose_timeout(Duration::from_secs(2))).await;
    let http = cluster.http(1);
    let id = eventually(async || {
        let session = http.send("POST", "/v1/sessions", "").await.json["session"].take();
        let id = format!("{}.1", session.as_str()?);
        (http
            .with("raft-proposal", &id)
            .post("/v1/commands", add(1))
            .await
            .status
            == 200)
            .then_some(id)
    })
    .await;
    cluster.disconnect(1);
    eventually(async || (http.get("/readyz").await.json["code"] == "no_leader").then_some(()))
        .await;

    let retry = http.with("raft-proposal", &id);
    let problem = retry
        .post("/v1/commands", add(1))
        .await
        .problem(503, "no_leader", "unknown");
    assert_eq!(problem["proposal"], id);
    retry
        .post("/v1/commands", json!(1))
        .await
        .problem(400, "invalid", "unknown");
    assert_eq!(
        http.get(&format!("/v1/proposals/{id}")).await.json["effect"],
        "unknown"
    );
    let answer = http.post("/v1/commands", add(1)).await;
    assert_eq!(answer.headers["retry-after"], "1");
    assert_eq!(answer.headers["connection"], "close");
    let batch = http
        .post("/v1/batches", json!({"commands": [{"command": add(1)}]}))
        .await;
    assert_eq!(
        (batch.status, &batch.headers["connection"]),
        (200, &"close".parse().unwrap())
    );
    answer.problem(503, "no_leader", "none");

    assert_eq!(
        http.post("/v1/queries?stale=true", json!("b")).await.ok()["value"],
        Value::Null
    );
    http.get("/leader").await.problem(503, "no_leader", "none");
    assert_eq!(http.get("/livez").await.status, 200);
}

#[tokio::test]
async fn each_command_of_a_batch_has_its_own_outcome() {
    let cluster = serve_counters(1).await;
    let http = cluster.http(1);
    let session = open_session(&http).await;
    let commands = json!([
        {"command": add(1)},
        {"command": null},
        {"command": add(0)},
        {"command": add(2), "proposal": format!("{session}.1")},
        {"command": add(2), "proposal": format!("{session}.1")},
        {"command": add(2), "proposal": "0000000g-1.1"},
        {},
        // MessagePack for ["a", 4].
        {"command_base64": "kqFhBA=="},
    ]);
    let results = http
        .post("/v1/batches", json!({"commands": commands}))
        .await
        .ok();
    let summary = results["results"]
        .as_array()
        .unwrap()
        .iter()
        .map(|outcome| match outcome.get("result") {
            Some(result) => result["response"].clone(),
            None => outcome["error"]["code"].clone(),
        });
    assert_eq!(
        Value::from_iter(summary),
        json!([1, "invalid", "refused", 3, 3, "other_cluster", "invalid", 7])
    );

    assert_eq!(
        http.post("/v1/batches", json!({"commands": []})).await.ok(),
        json!({"results": []})
    );
    let too_many = json!({"commands": vec![json!({"command": add(1)}); 1025]});
    http.post("/v1/batches", too_many)
        .await
        .problem(413, "too_large", "none");
    let two_sessions = json!({"done_below": 9, "commands": [commands[3], commands[5]]});
    http.post("/v1/batches", two_sessions)
        .await
        .problem(400, "invalid", "none");
    let malformed = http.with("raft-proposal", &session);
    malformed
        .post("/v1/commands", add(1))
        .await
        .problem(400, "invalid", "none");
    let seconds = http
        .get("/v1/log?wait=1s")
        .await
        .problem(400, "invalid", "none");
    assert!(
        seconds["detail"]
            .as_str()
            .unwrap()
            .contains("invalid: wait: "),
        "{seconds}"
    );
    let with_header = http.with("raft-proposal", &format!("{session}.2"));
    with_header
        .post("/v1/batches", json!({"commands": [commands[0]]}))
        .await
        .problem(400, "invalid", "unknown");
    http.post("/v1/commands?dry_run=true", add(1))
        .await
        .problem(400, "invalid", "none");
    assert_eq!(value(&http).await, 7);
}

#[tokio::test]
async fn only_the_leader_answers_leader() {
    let cluster = serve_plain(3).await;
    let leader = eventually(async || {
        let leader = cluster.leader().await;
        for id in 1..=3 {
            let http = cluster.http(id);
            let code = if id == leader {
                Value::Null
            } else {
                json!("not_leader")
            };
            if http.get("/readyz").await.status != 200
                || http.get("/leader").await.json["code"] != code
            {
                return None;
            }
        }
        Some(leader)
    })
    .await;
    let metrics = cluster.http(leader).get("/metrics").await.bytes;
    assert!(
        String::from_utf8_lossy(&metrics)
            .contains(&format!("raft_commit_index{{node=\"{leader}\"}}"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_answers_before_its_node_and_ends_with_it() {
    let server = Server::bind("127.0.0.1:0").unwrap();
    let http = Http::new(server.addresses()[0]);
    assert_eq!(
        http.with("host", "pod.example").get("/livez").await.status,
        200
    );
    for path in ["/readyz", "/leader", "/metrics", "/own/route"] {
        http.get(path).await.problem(503, "starting", "none");
    }
    let nodes = Cluster::in_folders(1);
    let raft = nodes.handle(1).await;
    let api = Api::new().routes(
        Right::Read,
        Router::new().route("/own", get(async || "own")),
    );
    // A 404 would tell a client of `kv` that its key does not exist.
    let first_answer = tokio::spawn({
        let http = http.clone();
        in_time(async move {
            loop {
                match http.get("/own").await.status {
                    503 => {}
                    status => break status,
                }
            }
        })
    });
    server.attach(&raft, api).await.unwrap();
    assert_eq!(first_answer.await.unwrap(), 200);
    assert!(server.attach(&raft, Api::new()).await.is_err());
    drop(server);

    http.post("/v1/commands", json!(1)).await.ok();
    http.get("/own/route")
        .await
        .problem(404, "not_found", "none");
    let wrong_method = http.get("/v1/commands").await;
    assert_eq!(wrong_method.headers["allow"], "POST");
    wrong_method.problem(405, "method_not_allowed", "none");
    raft.shutdown().await.unwrap();
    eventually(async || TcpStream::connect(&http.address).await.err()).await;
}

#[actix::test]
async fn an_actor_can_be_served_and_outlives_its_server() {
    let nodes = Cluster::in_folders(1);
    let actor = RaftActor::start(nodes.config(1)).await.unwrap();
    let server = raft_http::serve("127.0.0.1:0", &actor, Api::new())
        .await
        .unwrap();
    Http::new(server.addresses()[0])
        .post("/v1/commands", json!(1))
        .await
        .ok();
    let address = server.addresses()[0];
    server.shutdown().await;

    let server = raft_http::serve(address, &actor, Api::new()).await.unwrap();
    for _ in 0..20 {
        drop(Raft::from_addr(actor.clone()).await.unwrap());
        Http::new(server.addresses()[0])
            .post("/v1/commands", json!(2))
            .await
            .ok();
    }
    let raft = Raft::from_addr(actor).await.unwrap();
    assert_eq!(
        (raft.shutdown().await, raft.ended().await),
        (Ok(()), Ok(()))
    );
}

#[tokio::test]
async fn the_router_works_below_a_prefix() {
    let cluster = serve_plain(1).await;
    let routes = raft_http::router(cluster.raft(1), Api::new(), Access::new().insecure(true))
        .await
        .unwrap();
    let app = Router::new()
        .route("/", get(async || "own"))
        .nest("/ops/{name}", routes);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http = Http::new(listener.local_addr().unwrap());
    tokio::spawn(raft_http::axum::serve(listener, app).into_future());

    assert_eq!(http.get("/").await.bytes, "own");
    let session = http.send("POST", "/ops/raft/v1/sessions", "").await.ok()["session"].take();
    let id = format!("{}.1", session.as_str().unwrap());
    http.with("raft-proposal", &id)
        .post("/ops/raft/v1/commands", json!(1))
        .await
        .ok();
    assert_eq!(
        http.get(&format!("/ops/raft/v1/proposals/{id}")).await.ok()["state"],
        "applied"
    );
    let foreign = http.with("origin", "http://example.test");
    foreign
        .post("/ops/raft/v1/commands", json!(1))
        .await
        .problem(403, "foreign_origin", "none");
}

#[tokio::test]
async fn of_concurrent_first_attempts_with_one_id_only_one_is_not_a_repeat() {
    let cluster = serve_counters(3).await;
    let session = open_session(&cluster.http(1)).await;
    for sequence in 1..=25 {
        let attempt = async |node| {
            let http = cluster
                .http(node)
                .with("raft-proposal", &format!("{session}.{sequence}"));
            http.post("/v1/commands", add(1)).await.ok()
        };
        let began = std::time::Instant::now();
        let answers = futures_util::future::join_all([1, 2, 3, 3].map(attempt)).await;
        let first_count = answers.iter().filter(|it| it["repeated"] == false).count();

        // Only the leader can recognise a concurrent attempt, and a follower waits 500 ms for its answer.
        if began.elapsed() < Duration::from_millis(500) {
            assert_eq!(first_count, 1, "{answers:?}");
        } else {
            assert_ne!(first_count, 0, "{answers:?}");
        }
    }
}

#[tokio::test]
async fn a_number_of_a_nodes_own_session_drops_no_other_command() {
    let cluster = serve_counters(3).await;
    for (own, other) in [(1, 2), (2, 3), (3, 1)] {
        let http = cluster.http(own);
        let other = cluster.http(other);
        let index = http.post("/v1/commands", add(1)).await.ok()["index"]
            .as_u64()
            .unwrap();
        let position = http.post("/v1/queries", json!("a")).await.ok()["position"].take();
        // The entry that opened the node's session comes just before the node's first command.
        let id = |sequence| {
            format!(
                "{}-{}.{sequence}",
                &position.as_str().unwrap()[..8],
                index - 1
            )
        };
        let retry = http
            .with("raft-proposal", &id(1))
            .post("/v1/commands", add(1))
            .await;
        assert_eq!(retry.ok()["index"], index);
        let next = http
            .with("raft-proposal", &id(2))
            .post("/v1/commands", add(10))
            .await;
        next.problem(409, "beyond_window", "unknown");
        assert_eq!(
            http.send("DELETE", &format!("/v1/proposals/{}", id(2)), "")
                .await
                .status,
            409
        );

        // Other nodes cannot know which sequence numbers this node has issued. So this node itself must notice that
        // another request has used its next number.
        other
            .with("raft-proposal", &id(2))
            .post("/v1/commands", add(10))
            .await
            .ok();
        assert_eq!(
            http.post("/v1/commands", add(100)).await.json["effect"],
            "none"
        );
        assert_eq!(
            http.post("/v1/commands", add(100)).await.ok()["response"],
            111 * own
        );
    }
}

#[tokio::test]
async fn the_description_suits_generated_clients() {
    let description = serve_plain(1)
        .await
        .http(1)
        .get("/v1/openapi.json")
        .await
        .ok();
    let text = description.to_string();
    assert!(text.contains("int64") && !text.contains("uint64") && !text.contains("int32"));
    let code = &description["components"]["schemas"]["Code"];
    assert_eq!(
        (&code["type"], &code["enum"]),
        (&json!("string"), &Value::Null)
    );
    assert_eq!(code["x-extensible-enum"][0], "invalid");
    for (name, is_open) in [("Applied", true), ("Batch", false)] {
        assert_eq!(
            description["components"]["schemas"][name]["additionalProperties"],
            is_open
        );
    }
}

#[tokio::test]
async fn a_command_can_clear_many_fields() {
    use std::collections::HashMap;

    use raft_actor::{EntryContext, SimpleStateMachine};
    use serde::{Deserialize, Deserializer, Serialize};

    fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u8>>, D::Error> {
        Option::deserialize(from).map(Some)
    }
    #[derive(Serialize, Deserialize)]
    struct Field(#[serde(deserialize_with = "present")] Option<Option<u8>>);
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Change {
        Patch { fields: HashMap<String, Field> },
    }
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct CountCleared;
    impl SimpleStateMachine for CountCleared {
        type Command = Change;
        type Response = usize;

        fn apply(&mut self, _: EntryContext, change: Change) -> usize {
            let Change::Patch { fields } = change;
            fields.values().filter(|it| it.0 == Some(None)).count()
        }
    }
    let nodes = Cluster::in_folders(1).run_with(CountCleared::default).await;
    let cluster = nodes.serve(Api::of::<CountCleared>).await;
    let fields: Value = (0..200)
        .map(|number| (format!("field {number}"), Value::Null))
        .collect();
    let patch = json!({"type": "Patch", "fields": fields});
    let applied = cluster.http(1).post("/v1/commands", patch).await.ok();
    assert_eq!(applied["response"], 200);
}
