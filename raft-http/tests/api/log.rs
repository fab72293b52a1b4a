//! The log, as pages and as server-sent events.

use std::io::BufRead as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use raft_actor::{LogIndex, OpenSession, Raft, SnapshotPolicy};
use raft_http::Server;
use serde_json::{Value, json};
use test_cluster::Cluster;
use tokio::net::TcpSocket;

use crate::support::{
    Connect as _, Counters, Http, PATIENCE, eventually, in_time, serve_counters,
    serve_counters_with, serve_plain, serve_plain_with,
};

#[derive(Debug, Default)]
struct Event {
    name: String,
    id: Option<String>,
    data: Value,
}

/// A stream, which is parsed by the rules of the HTML standard.
pub(crate) struct Events {
    headers: http::HeaderMap,
    body: Incoming,
    buffer: Vec<u8>,
}

impl Events {
    pub(crate) async fn open(http: &Http, query: &str) -> Self {
        // With a small buffer, the server soon notices that a test does not read.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(128 << 10).unwrap();
        let socket = socket.connect(http.address.parse().unwrap()).await.unwrap();
        let http = http.with("accept", "text/event-stream");
        let path = format!("/v1/log?{query}");
        let (parts, body) = http.open_on(socket, "GET", &path, "").await.into_parts();
        assert_eq!(parts.status, 200);
        Self {
            headers: parts.headers,
            body,
            buffer: Vec::new(),
        }
    }

    async fn line(&mut self) -> Option<String> {
        let mut searched = 0;
        loop {
            let end = searched + (&self.buffer[searched..]).skip_until(b'\n').unwrap();
            if self.buffer[..end].ends_with(b"\n") {
                let rest = self.buffer.split_off(end);
                let line = std::mem::replace(&mut self.buffer, rest);
                assert!(!line.contains(&b'\r'), "a browser would end the line there");
                let line = String::from_utf8(line[..end - 1].to_vec()).unwrap();
                assert!(
                    !line.contains(['\u{85}', '\u{2028}', '\u{2029}']),
                    "Python would end the line there"
                );
                return Some(line);
            }
            searched = self.buffer.len();
            let frame = in_time(self.body.frame()).await?.ok()?;
            self.buffer.extend_from_slice(frame.data_ref()?);
        }
    }

    async fn next(&mut self) -> Option<Event> {
        let mut event = Event::default();
        while let Some((field, value)) = self.line().await?.split_once(": ") {
            match field {
                "event" => event.name = value.to_owned(),
                "id" => event.id = Some(value.to_owned()),
                "data" if event.id.is_some() => panic!("the id must follow the data"),
                "data" => event.data = serde_json::from_str(value).unwrap(),
                _ => panic!("unknown field {field}"),
            }
        }
        assert_eq!(
            event.id.as_deref(),
            event.data["position"].as_str(),
            "{event:?}"
        );
        Some(event)
    }

    async fn next_but_progress(&mut self) -> Option<Event> {
        in_time(async {
            loop {
                match self.next().await? {
                    event if event.name == "progress" => {}
                    event => return Some(event),
                }
            }
        })
        .await
    }

    /// Returns the data of the next event, which must have this name. `progress` is skipped unless it is asked for.
    pub(crate) async fn expect(&mut self, name: &str) -> Value {
        let event = match name {
            "progress" => self.next().await,
            _ => self.next_but_progress().await,
        };
        let event = event.expect("the stream has ended");
        assert_eq!(event.name, name, "{event:?}");
        event.data
    }

    pub(crate) async fn expect_end(mut self, code: &str) -> Value {
        let problem = self.expect("end").await;
        assert_eq!(problem["code"], code, "{problem}");
        assert!(self.next().await.is_none());
        problem
    }
}

async fn page(http: &Http, query: &str) -> Value {
    http.get(&format!("/v1/log?{query}")).await.ok()
}

fn field(page: &Value, name: &str) -> Value {
    let entries = page["entries"].as_array().unwrap();
    entries.iter().map(|entry| entry[name].clone()).collect()
}

fn after(position: &Value) -> String {
    format!("after={}", position.as_str().unwrap())
}

/// Returns the index of the last command.
async fn propose(raft: &Raft, commands: impl IntoIterator<Item = impl ToString>) -> u64 {
    let outcomes = raft.propose_batch(commands.into_iter().map(|command| command.to_string()));
    outcomes
        .await
        .into_iter()
        .map(|outcome| outcome.unwrap().index.0)
        .max()
        .unwrap()
}

#[tokio::test]
async fn pages_and_streams_leave_out_refused_commands_and_move_past_them() {
    let served = serve_counters(1).await;
    let http = served.http(1);
    let mut stream = Events::open(&http, "after=start").await;
    let add = async |by: u64| {
        http.post("/v1/commands", json!({"key": "a", "by": by}))
            .await
            .json
    };
    let mut last = Value::Null;
    for by in [0, 5, 0, 0, 7, 0, 0] {
        last = add(by).await["index"].clone();
    }

    let first = page(&http, "limit=2").await;
    assert_eq!(
        field(&first, "command"),
        json!([{"key": "a", "by": 5}, {"key": "a", "by": 7}])
    );
    let rest = page(&http, &after(&first["next"])).await;
    assert_eq!(
        (&rest["entries"], &rest["up_to_date"]),
        (&json!([]), &json!(true))
    );
    assert!(
        rest["next"]
            .as_str()
            .unwrap()
            .ends_with(&format!("-{last}")),
        "{rest}"
    );

    add(9).await;
    for by in [5, 7, 9] {
        assert_eq!(stream.expect("command").await["command"]["by"], by);
    }
}

#[tokio::test]
async fn pages_continue_on_any_node_and_mark_refused_commands_on_request() {
    let served = serve_counters(3).await;
    let session = served.http(1).send("POST", "/v1/sessions", "").await.ok();
    // The second request repeats the first, and must not appear.
    for (sequence, by) in [(1, 5), (1, 5), (2, 0), (3, 7)] {
        let id = format!("{}.{sequence}", session["session"].as_str().unwrap());
        let http = served.http(1).with("raft-proposal", &id);
        let answer = http
            .post("/v1/commands", json!({"key": "a", "by": by}))
            .await;
        assert_eq!(answer.status, if by == 0 { 422 } else { 200 });
    }
    let first = page(&served.http(2), "limit=2&refused=true").await;
    assert_eq!(
        field(&first, "command"),
        json!([{"key": "a", "by": 5}, {"key": "a", "by": 0}])
    );
    assert_eq!(field(&first, "refused"), json!([false, true]));
    let with_header = page(&served.http(2).with("raft-refused", "true"), "limit=2").await;
    assert_eq!(with_header["entries"], first["entries"]);
    assert_eq!(
        (&first["next"], &first["up_to_date"]),
        (&first["entries"][1]["position"], &json!(false))
    );
    let second = page(&served.http(3), &after(&first["next"])).await;
    assert_eq!(field(&second, "command"), json!([{"key": "a", "by": 7}]));
    assert_eq!(second["up_to_date"], true);

    // Internal entries move the position of an idle client.
    served
        .raft(1)
        .open_session(OpenSession::new())
        .await
        .unwrap();
    let empty = page(&served.http(2), &(after(&second["next"]) + "&wait=1")).await;
    assert_eq!(
        (&empty["entries"], &empty["up_to_date"]),
        (&json!([]), &json!(true))
    );
    assert_ne!(empty["next"], second["next"]);
}

#[tokio::test]
async fn a_position_ahead_of_the_node_waits() {
    let served = serve_plain(1).await;
    let http = served.http(1);
    let raft = served.raft(1);
    let ahead = format!("after={}", propose(&raft, [0]).await + 2);
    let mut events = Events::open(&http, &ahead).await;
    let start = events.expect("progress").await;
    assert_eq!(page(&http, &ahead).await["next"], start["position"]);
    assert_eq!(ahead, format!("after={}", start["index"]));

    let query = ahead + "&wait=60&limit=1";
    let (waited, _) = tokio::join!(page(&http, &query), async {
        page(&http, "after=now").await;
        propose(&raft, 1..=4).await
    });
    assert_eq!(field(&waited, "command"), json!([3]));
    assert_eq!(events.expect("command").await, waited["entries"][0]);
    let last = page(&http, &format!("after={}", u64::MAX)).await;
    assert_eq!(last["entries"], json!([]));
}

#[tokio::test]
async fn an_idle_stream_starts_at_once_and_reports_progress() {
    let served = serve_plain(1).await;
    let old = propose(&served.raft(1), ["1"]).await;
    let mut events = Events::open(&served.http(1), "after=now").await;
    // If the first event were the periodic one, this command would arrive before it.
    let new = propose(&served.raft(1), ["2"]).await;
    assert_eq!(events.expect("progress").await["index"], old);
    assert_eq!(events.expect("command").await["index"], new);
    assert_eq!(
        events.headers["content-type"],
        "text/event-stream; charset=utf-8"
    );
    assert_eq!(events.headers["x-accel-buffering"], "no");
    assert_eq!(events.headers["cache-control"], "no-store, no-transform");

    served
        .raft(1)
        .open_session(OpenSession::new())
        .await
        .unwrap();
    assert_eq!(events.expect("progress").await["index"], new + 1);
}

#[tokio::test]
async fn any_command_arrives_unchanged_with_its_own_id() {
    let served = serve_plain(1).await;
    let long = vec![b'\n'; 600_000];
    let commands: [&[u8]; 9] = [
        b"a\nb",
        b"a\rb",
        b"\n\nid: 9\ndata: 1\n\n",
        b"\0",
        b"\xff\xfe",
        b"{\n}",
        b"",
        &long,
        b"\"\\n id: 9\"",
    ];

    let mut events = Events::open(&served.http(1), "").await;
    let mut bytes = Events::open(&served.http(1), "bytes=true").await;
    for command in commands {
        let index = served
            .raft(1)
            .propose(command.to_vec())
            .await
            .unwrap()
            .index
            .0;

        let entry = events.expect("command").await;
        let as_bytes = bytes.expect("command").await;
        assert!(
            entry["position"]
                .as_str()
                .unwrap()
                .ends_with(&format!("-{index}"))
        );
        assert_eq!(as_bytes["command_base64"], STANDARD.encode(command));
        match entry.get("command") {
            Some(json) => assert_eq!(json.to_string().as_bytes(), command),
            None => assert_eq!(entry, as_bytes),
        }

        let query = format!("after={}", index - 1);
        assert_eq!(
            page(&served.http(1), &query).await["entries"],
            json!([entry])
        );
    }
}

/// Reads 100 commands in each round, and then moves on to the next node.
async fn resume_under_load(rounds: u64) {
    let served = serve_plain(3).await;
    let raft = served.raft(1);
    let writer = tokio::spawn(async move {
        for first in (0..rounds * 100).step_by(20) {
            propose(&raft, first..first + 20).await;
        }
    });
    let mut last_id = String::new();
    for round in 0..rounds {
        let http = served.http(round % 3 + 1).with("last-event-id", &last_id);
        let mut events = Events::open(&http, "after=start").await;
        for number in round * 100..(round + 1) * 100 {
            let entry = events.expect("command").await;
            assert_eq!(entry["command"], number);
            last_id = entry["position"].as_str().unwrap().to_owned();
        }
    }
    writer.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_resumes_on_other_nodes_under_load() {
    resume_under_load(6).await;
}

#[tokio::test]
async fn a_compacted_position_is_refused_and_a_query_gives_a_new_one() {
    let policy = SnapshotPolicy {
        margin_entries: 2,
        ..SnapshotPolicy::default()
    };
    let served = serve_counters_with(1, move |config| {
        config.snapshots(policy).keep_log(Duration::ZERO)
    })
    .await;
    let http = served.http(1);
    let raft = served.raft(1);
    let mut live = Events::open(&http, "after=start").await;
    let add = async |by: u64| {
        http.post("/v1/commands", json!({"key": "a", "by": by}))
            .await
            .ok()
    };
    for by in 1..=9 {
        add(by).await;
    }
    raft.take_snapshot().await.unwrap();
    let start =
        eventually(async || Some(raft.status().await.unwrap().log_start.0).filter(|at| *at > 0))
            .await;

    for http in [&http, &http.with("accept", "text/event-stream")] {
        for query in ["after=start".to_owned(), format!("after={}", start - 1)] {
            let problem =
                http.get(&format!("/v1/log?{query}"))
                    .await
                    .problem(410, "compacted", "none");
            assert_eq!(problem["first"], start + 1);
        }
    }
    let rest = page(&http, &format!("after={start}")).await;
    assert_eq!(rest["entries"][0]["index"], start + 1);
    assert_eq!(page(&http, "after=last:1000").await, rest);
    assert_eq!(
        field(&page(&http, "after=last:1").await, "command"),
        json!([{"key": "a", "by": 9}])
    );

    let answer = http.post("/v1/queries", json!("a")).await.ok();
    add(10).await;
    let later = page(&http, &after(&answer["position"])).await;
    assert_eq!(field(&later, "command"), json!([{"key": "a", "by": 10}]));
    for by in 1..=10 {
        assert_eq!(live.expect("command").await["command"]["by"], by);
    }
}

#[tokio::test]
async fn bad_parameters_and_positions_of_other_clusters_are_refused() {
    let served = serve_plain(1).await;
    let other = serve_plain(1).await;
    let foreign = page(&other.http(1), "after=now").await["next"].clone();

    for http in [
        served.http(1),
        served.http(1).with("accept", "text/event-stream"),
    ] {
        for query in [
            "after=",
            "after=soon",
            "after=-1",
            "after=last:x",
            "after=18446744073709551616",
            "limit=0",
            "limit=10001",
            "wait=61",
            "wait=-1",
            "bytes=maybe",
            "from=1",
        ] {
            http.get(&format!("/v1/log?{query}"))
                .await
                .problem(400, "invalid", "none");
        }

        let by_query = http.get(&format!("/v1/log?{}", after(&foreign))).await;
        by_query.problem(409, "other_cluster", "none");
        let http = http.with("last-event-id", foreign.as_str().unwrap());
        http.get("/v1/log?after=now")
            .await
            .problem(409, "other_cluster", "none");
    }
}

#[tokio::test]
async fn a_server_without_a_node_ends_streams_but_refuses_pages() {
    let server = Server::bind("127.0.0.1:0").unwrap();
    let http = Http::new(server.addresses()[0]);
    Events::open(&http, "").await.expect_end("starting").await;
    http.get("/v1/log").await.problem(503, "starting", "none");
}

#[tokio::test]
async fn a_stream_names_its_charset_and_resumes_from_a_parameter() {
    let cluster = serve_plain(1).await;
    let http = cluster.http(1);
    let text = json!("Zoë \u{85}\u{2028}\u{2029}");
    let first = http.post("/v1/commands", json!(1)).await.ok();
    http.post("/v1/commands", text.clone()).await.ok();
    let mut events = Events::open(
        &http,
        &format!("after=start&lastEventId={}", first["index"]),
    )
    .await;
    assert_eq!(
        events.headers["content-type"],
        "text/event-stream; charset=utf-8"
    );
    assert_eq!(events.expect("command").await["command"], text);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_stream_resumes_on_other_nodes_under_load() {
        resume_under_load(30).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn stalled_readers_give_up_their_memory_for_others() {
        let served = serve_plain_with(1, |config| config.idle_timeout(10 * PATIENCE)).await;
        let command = json!("x".repeat(1_000_000));
        for _ in 0..8 {
            propose(&served.raft(1), [&command]).await;
        }

        // Together, they need more memory than the server allows.
        let mut stalled = Vec::new();
        for _ in 0..30 {
            let mut events = Events::open(&served.http(1), "bytes=true").await;
            // Otherwise, one wait below would include the server's work for all these readers.
            events.next_but_progress().await;
            stalled.push(events);
        }

        let http = served.http(1);
        let mut position = String::new();
        for _ in 0..8 {
            // On a very busy machine, this reader can count as stalled, too.
            let entry = eventually(async || {
                let mut events = Events::open(&http.with("last-event-id", &position), "").await;
                events.next_but_progress().await
            });
            let entry = entry.await.data;
            assert!(entry["command"] == command);
            position = entry["position"].as_str().unwrap().to_owned();
        }

        for mut events in stalled {
            let mut indexes = Vec::new();
            while indexes.len() < 7
                && let Some(event) = events.next_but_progress().await
            {
                indexes.push(event.data["index"].as_u64().unwrap());
            }
            assert!(
                indexes.windows(2).all(|pair| pair[1] == pair[0] + 1),
                "{indexes:?}"
            );
            if indexes.len() < 7 {
                return;
            }
        }
        panic!("no stalled reader has lost its response");
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_stream_that_falls_behind_the_log_ends_without_a_gap() {
        let nodes = Cluster::in_folders(1)
            .configure(|config| config.retention(1))
            .run()
            .await;
        let served = nodes.serve(raft_http::Api::new).await;
        let raft = served.raft(1);

        let mut events = Events::open(&served.http(1), "after=last:0").await;
        events.expect("progress").await;
        let node = served.http(1).get("/v1/node").await.ok();
        assert_eq!(node["subscriber_count"], 1);
        assert_eq!(node["subscribers"][0]["name"], "HTTP stream");

        let mut indexes = Vec::new();
        for _ in 0..24 {
            indexes.push(propose(&raft, [json!("x".repeat(1_000_000))]).await);
        }
        raft.take_snapshot().await.unwrap();
        let log = raft.applied_log().await.unwrap();
        eventually(async || log.read_after(LogIndex(indexes[12]), 1).await.err()).await;

        for index in indexes {
            let event = events.next_but_progress().await.unwrap();
            if event.name == "end" {
                assert_eq!(event.data["code"], "compacted");
                assert!(event.data["first"].as_u64().unwrap() > index);
                return;
            }
            assert_eq!(event.data["index"], index);
        }
        panic!("the stream has sent entries that were removed");
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_node_with_a_blocked_state_machine_ends_its_streams() {
        let served = serve_counters(3).await;
        let leader = served.leader().await;
        let follower = leader % 3 + 1;
        let mut blocked = Events::open(&served.http(follower), "after=now").await;
        let start = blocked.expect("progress").await;
        let (entered, has_entered) = tokio::sync::oneshot::channel();
        let (_unblock, unblocked) = std::sync::mpsc::channel::<()>();
        let read = raft_actor::Read::new(move |_: &Counters| {
            entered.send(()).unwrap();
            unblocked.recv()
        });
        served.raft(follower).addr().do_send(read);
        in_time(has_entered).await.unwrap();
        let http = served.http(leader);
        let command = json!({"key": "a", "by": 7});
        http.post("/v1/commands", command.clone()).await.ok();

        blocked.expect_end("not_ready").await;
        let query = after(&start["position"]);
        let late = Events::open(&served.http(follower), &query).await;
        late.expect_end("not_ready").await;
        let mut resumed = Events::open(&http, &query).await;
        assert_eq!(resumed.expect("command").await["command"], command);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn only_a_node_that_stays_without_a_leader_ends_its_streams() {
        let mut served = serve_plain(3).await;
        let old = served.leader().await;
        let other = old % 3 + 1;
        let third = (old + 1) % 3 + 1;
        let mut cut_off = Events::open(&served.http(old), "after=now").await;
        let mut surviving = Events::open(&served.http(other), "after=now").await;
        let start = cut_off.expect("progress").await;

        served.disconnect(old);
        let http = served.http(old);
        let query = "/v1/log?after=now&wait=60";
        let (_, waited) = tokio::join!(cut_off.expect_end("no_leader"), http.get(query));
        waited.problem(503, "no_leader", "none");
        propose(&served.raft(other), [7]).await;
        assert_eq!(surviving.expect("command").await["command"], 7);
        let mut resumed = Events::open(&served.http(other), &after(&start["position"])).await;
        assert_eq!(resumed.expect("command").await["command"], 7);

        served.disconnect(third);
        resumed.expect_end("no_leader").await;
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn streams_end_when_the_server_or_the_node_stops() {
        let mut served = serve_plain(2).await;
        let mut stalled = Events::open(&served.http(1), "").await;
        stalled.expect("progress").await;
        for _ in 0..8 {
            propose(&served.raft(1), [json!("x".repeat(1_000_000))]).await;
        }
        let first = Events::open(&served.http(1), "after=now").await;
        let second = Events::open(&served.http(2), "after=now").await;
        in_time(served.servers.remove(&1).unwrap().shutdown()).await;
        first.expect_end("shutting_down").await;
        served.raft(2).shutdown().await.unwrap();
        second.expect_end("shutting_down").await;
    }
}
