//! The Rust client, with nodes and proxies that fail.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http::StatusCode;
use raft_actor::SnapshotPolicy;
use raft_http::axum::response::IntoResponse as _;
use raft_http::axum::{self, Router, body::Body};
use raft_http::wire::{Code, Effect, LogEntry};
use raft_http::{Access, Api, Client, ClientConfig, ClientError, Command, LogEvent, Method, Right};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::{Value, json};
use test_cluster::Cluster;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, oneshot};

use crate::limits::{MIB, Padding};
use crate::proxies::{
    Batches, Received, add, broken, connect, failure, lengths, patient, proxy, start, sum, total,
};
use crate::support::{
    Add, Connect as _, Counters, PATIENCE, SHORT_TIMEOUT, counters_api, in_time, serve_counters,
    serve_counters_with, serve_plain, serve_plain_with,
};

async fn next_command(
    events: &mut BoxStream<'static, Result<LogEvent, ClientError>>,
) -> Result<LogEntry, ClientError> {
    in_time(async {
        loop {
            if let LogEvent::Command(entry) = events.next().await.unwrap()? {
                return Ok(entry);
            }
        }
    })
    .await
}

#[tokio::test]
async fn the_log_has_refused_commands_only_on_request() {
    let cluster = serve_counters(1).await;
    let client = connect([cluster.http(1).address]);
    client.propose_batch([add(0), add(2)]).await;

    let first = next_command(&mut client.events_with_refused("start")).await;
    assert_eq!(first.unwrap().refused, Some(true));
    let first = next_command(&mut client.events("start")).await;
    assert_eq!(first.unwrap().refused, Some(false));
}

#[tokio::test]
async fn each_outcome_says_what_happened() {
    let cluster = serve_counters(1).await;
    let client = connect([cluster.http(1).address]);

    let bytes = Bytes::from_static(b"\x82\xa3key\xa1a\xa2by\x01");
    assert_eq!(client.propose(bytes).await.unwrap().response.as_str(), "1");

    let batch = client
        .propose_batch([add(2), add(0), json!("nonsense"), add(3)])
        .await;
    let [first, refused, invalid, last] = batch.try_into().unwrap();
    assert_eq!(
        [
            first.unwrap().response.as_str(),
            last.unwrap().response.as_str()
        ],
        ["3", "6"]
    );
    assert_eq!(failure(refused), (Some(Code::Refused), Effect::None));
    assert_eq!(failure(invalid), (Some(Code::Invalid), Effect::None));

    assert_eq!(
        failure(client.propose(vec![0; 4 << 20]).await),
        (Some(Code::TooLarge), Effect::None)
    );
    assert_eq!(
        failure(client.query(&7).await),
        (Some(Code::Invalid), Effect::None)
    );
    assert!(client.propose_batch(Vec::<Value>::new()).await.is_empty());

    client.close().await.unwrap();
    assert_eq!(client.propose(add(1)).await.unwrap().response.as_str(), "7");
}

#[tokio::test]
async fn calls_move_on_from_a_stopped_and_a_frozen_node() {
    let cluster = serve_counters(1).await;
    let stopped = TcpSocket::new_v4().unwrap();
    stopped.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = [
        stopped.local_addr().unwrap(),
        frozen.local_addr().unwrap(),
        cluster.servers[&1].addresses()[0],
    ];
    let impatient = |addresses: &[_]| {
        Client::with_config(patient(addresses).attempt_timeout(SHORT_TIMEOUT)).unwrap()
    };
    let client = impatient(&addresses);
    client.propose(add(1)).await.unwrap();
    assert_eq!(sum(&client).await, 1);
    assert_eq!(client.url(), cluster.servers[&1].url());
    impatient(&addresses)
        .call::<Value>(Method::GET, "/v1/openapi.json", None)
        .await
        .unwrap();

    // Only a node that may have received the command makes its effect unknown.
    let session = client.open_session().await.unwrap();
    let client = impatient(&addresses[..1]).with_timeout(Duration::from_millis(200));
    assert_eq!(failure(client.propose(add(1)).await), (None, Effect::None));
    let sequence = session.reserve();
    let resumed = client.resume_session(session.state());
    assert_eq!(
        failure(resumed.propose_as(sequence, add(1)).await),
        (None, Effect::Unknown)
    );
}

#[tokio::test]
async fn commands_are_applied_once_behind_a_proxy_that_drops_each_tenth_response() {
    let cluster = serve_counters(3).await;
    let nodes = [1, 2, 3].map(|id| cluster.http(id));
    let count = Arc::new(AtomicUsize::new(1));
    let url = proxy(async move |request| {
        let number = count.fetch_add(1, Relaxed);
        let response = request.forward(&nodes[number % 3]).await;
        match number % 20 {
            0 => StatusCode::BAD_GATEWAY.into_response(),
            10 => broken(),
            _ => response,
        }
    });
    let client = connect([url.await]);

    let callers = (0..8).map(async |_| {
        let mut results = Vec::new();
        for _ in 0..10 {
            results.push(client.propose(add(1)).await);
            results.extend(client.propose_batch([add(1), add(1)]).await);
        }
        results
    });

    let results = join_all(callers).await.into_iter().flatten();
    let mut sums: Vec<u64> = results
        .map(|result| result.unwrap().response.parse().unwrap())
        .collect();
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=240));
    assert_eq!(sum(&client).await, 240);
}

#[tokio::test]
async fn an_expired_session_is_replaced_only_for_commands_that_were_not_applied() {
    let cluster = serve_counters(1).await;
    let node = cluster.http(1);
    let count = Arc::new(AtomicUsize::new(1));
    let url = proxy(async move |request| {
        let response = request.forward(&node).await;
        let Some(session) = request.session() else {
            return response;
        };
        node.send("DELETE", &format!("/v1/sessions/{session}"), "")
            .await
            .ok();
        let is_lost =
            request.json()["commands"][0]["command"] == add(100) && response.status().is_success();
        // The second request with this command is the first one in a new session.
        if is_lost && count.fetch_add(1, Relaxed) == 2 {
            broken()
        } else {
            response
        }
    });
    let client = connect([url.await]);

    for expected in ["1", "2"] {
        assert_eq!(
            client.propose(add(1)).await.unwrap().response.as_str(),
            expected
        );
    }

    assert_eq!(
        failure(client.propose(add(100)).await),
        (Some(Code::SessionExpired), Effect::Unknown)
    );
    assert_eq!(
        client.propose(add(1)).await.unwrap().response.as_str(),
        "103"
    );
}

#[tokio::test]
async fn done_below_waits_for_a_running_call_but_not_for_a_dropped_one() {
    let cluster = serve_counters(1).await;
    let node = cluster.http(1);
    let (hold, mut held) = mpsc::unbounded_channel();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&seen);
    let url = proxy(async move |request| {
        record
            .lock()
            .unwrap()
            .extend(request.json()["done_below"].as_u64());
        if request.json()["commands"][0]["command"] != add(100) {
            return request.forward(&node).await;
        }
        hold.send(request).unwrap();
        std::future::pending().await
    });
    let client = connect([url.await]);

    client.propose(add(1)).await.unwrap();
    let mut slow = Box::pin(client.propose(add(100)));
    let late = tokio::select! {
        result = &mut slow => panic!("{result:?}"),
        request = held.recv() => request.unwrap(),
    };

    client.propose_batch([add(1)]).await.remove(0).unwrap();
    drop(slow);
    client.propose(add(1)).await.unwrap();
    assert_eq!(*seen.lock().unwrap(), [1, 2, 2, 4]);

    late.forward(&cluster.http(1)).await;
    assert_eq!(sum(&client).await, 3);
}

#[tokio::test]
async fn a_saved_session_continues_in_another_client() {
    use raft_http::wire::ProposalState::{Applied, Cancelled, NotYet};

    let cluster = serve_counters(1).await;
    let session = connect([cluster.http(1).address])
        .open_session()
        .await
        .unwrap();
    let [sent, unsent, unwanted] = [(); 3].map(|()| session.reserve());
    let saved = serde_json::to_string(&session.state()).unwrap();
    let first = session.propose_as(sent, add(1)).await.unwrap();

    let client = connect([cluster.http(1).address]);
    let session = client.resume_session(serde_json::from_str(&saved).unwrap());
    // A new proposal does not make the cluster forget the outstanding ones.
    session
        .propose_as(session.reserve(), add(10))
        .await
        .unwrap();
    assert_eq!(
        session.propose_as(sent, add(1)).await.unwrap().index,
        first.index
    );
    assert_eq!(session.cancel(sent).await.unwrap().state, Applied);
    assert_eq!(session.resolve(unsent).await.unwrap().state, NotYet);
    assert_eq!(session.cancel(unwanted).await.unwrap().state, Cancelled);
    assert_eq!(
        failure(session.propose_as(unwanted, add(1)).await),
        (Some(Code::Cancelled), Effect::None)
    );
    assert_eq!(session.state().outstanding, [unsent].into());
    assert_eq!(
        session
            .propose_as(unsent, add(100))
            .await
            .unwrap()
            .response
            .as_str(),
        "111"
    );
    assert_eq!(
        failure(session.propose_as(sent, add(1)).await),
        (Some(Code::Done), Effect::Unknown)
    );
    assert_eq!(
        failure(session.propose_as(9, add(1)).await),
        (None, Effect::None)
    );
    assert_eq!(sum(&client).await, 111);
}

#[tokio::test]
async fn other_calls_are_repeated_only_if_they_had_no_effect() {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    let url = proxy(async move |request| {
        counter.fetch_add(1, Relaxed);
        match request.path.as_str() {
            "/busy" => raft_http::wire::Problem::new(Code::Busy, "busy").into_response(),
            _ => StatusCode::BAD_GATEWAY.into_response(),
        }
    });
    let client = connect(vec![url.await; 3]);

    for (method, path, effect, attempts) in [
        (Method::POST, "/busy", Effect::None, 3),
        (Method::POST, "/lost", Effect::Unknown, 1),
        (Method::GET, "/lost", Effect::None, 3),
    ] {
        let error = client.call::<Value>(method, path, None).await.unwrap_err();
        assert_eq!(
            (error.effect(), count.swap(0, Relaxed)),
            (effect, attempts),
            "{error}"
        );
    }

    let cut_off = connect([proxy(async |_| broken()).await]);
    let download = async {
        let mut download = cut_off.download("/file").await?;
        while download.chunk().await?.is_some() {}
        Ok(())
    };
    assert_eq!(failure(download.await), (None, Effect::None));
}

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: two sockets on one port"
)]
async fn events_have_no_gap_and_no_repeat_while_nodes_restart() {
    let mut cluster = serve_plain(3).await;
    // Node 1 returns at this address, which no other test can take meanwhile.
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.set_reuseaddr(true).unwrap();
    reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let mut addresses: Vec<_> = cluster
        .servers
        .values()
        .map(|server| server.addresses()[0])
        .collect();
    addresses.push(reserved.local_addr().unwrap());

    let client = connect(&addresses);
    let mut sent = Vec::new();
    let mut events = connect(&addresses).events("start");
    let mut received = Vec::new();

    for id in [1, 2, 3] {
        for result in client.propose_batch((0..5).map(|n| json!([id, n]))).await {
            sent.push(result.unwrap().index);
        }
        received.push(next_command(&mut events).await.unwrap().index);

        cluster.kill(id).await;
        cluster.servers.remove(&id).unwrap().shutdown().await;
        sent.push(client.propose(json!("meanwhile")).await.unwrap().index);
        while received.len() < sent.len() {
            received.push(next_command(&mut events).await.unwrap().index);
        }

        cluster.restart(id).await;
        if id == 1 {
            let server = raft_http::serve(addresses[3], cluster.raft(id), Api::new());
            cluster.servers.insert(id, server.await.unwrap());
        }
    }

    assert_eq!(received, sent);
}

#[tokio::test]
async fn events_continue_after_a_connection_falls_silent_within_an_event() {
    let url = proxy(async |request| {
        let command = |index| {
            let mut entry = LogEntry::default();
            entry.index = index;
            entry.position = format!("c-{index}");
            let entry = json!(entry);
            format!("event: command\r\nid: c-{index}\r\ndata: {entry}\r\n")
        };

        let text = match request.path.as_str() {
            "/v1/log?after=last%3A5&refused=false" => format!(
                ": comment\n\nevent: newer\ndata: 1\n\n{}\r\n{}",
                command(1),
                command(2)
            ),
            "/v1/log?after=c-1&refused=false" => command(2) + "\n",
            _ => return StatusCode::NOT_FOUND.into_response(),
        };

        let bytes = stream::iter(text.into_bytes()).map(|byte| std::io::Result::Ok(vec![byte]));
        let body = Body::from_stream(bytes.chain(stream::pending()));
        ([("content-type", "text/event-stream")], body).into_response()
    });

    let mut events = connect([url.await]).events("last:5");
    assert_eq!(next_command(&mut events).await.unwrap().index, 1);
    assert!(matches!(
        in_time(events.next()).await,
        Some(Ok(LogEvent::Interrupted(_)))
    ));
    assert_eq!(next_command(&mut events).await.unwrap().index, 2);
}

#[tokio::test]
async fn events_end_if_they_cannot_continue() {
    let cluster = serve_counters_with(1, |config| {
        config
            .snapshots(SnapshotPolicy {
                margin_entries: 0,
                ..SnapshotPolicy::default()
            })
            .keep_log(Duration::ZERO)
    })
    .await;
    let client = connect(vec![cluster.http(1).address; 2]);

    client.propose(add(1)).await.unwrap();
    cluster.raft(1).take_snapshot().await.unwrap();
    crate::support::eventually(async || {
        (cluster.raft(1).status().await.unwrap().log_start.0 > 0).then_some(())
    })
    .await;

    for (after, code) in [
        ("start", Code::Compacted),
        ("xxxxxxxx-1", Code::OtherCluster),
        ("a&b c", Code::Invalid),
    ] {
        let mut events = client.events(after);
        assert_eq!(
            failure(next_command(&mut events).await),
            (Some(code), Effect::None)
        );
        assert!(events.next().await.is_none());
    }
}

#[tokio::test]
async fn the_client_authenticates_without_revealing_its_token() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    for name in ["server", "client"] {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        std::fs::write(file(&format!("{name}.ca")), ca.pem()).unwrap();
        test_support::write_private(
            file(name),
            params.signed_by(&key, &ca).unwrap().pem() + &key.serialize_pem(),
        );
    }
    let cluster = serve_plain_with(1, |config| {
        let config = config.access(Access::new().token("secret-of-a-writer", [Right::Write]));
        config
            .tls(file("server"), file("server"))
            .client_ca(file("client.ca"), [Right::Read])
    })
    .await;
    let config = patient([cluster.http(1).address]).ca(file("server.ca"));
    let client = |config| Client::with_config(config).unwrap();
    let index = client(config.clone().token("\u{feff}secret-of-a-writer\r\n"))
        .propose(json!(1))
        .await
        .unwrap()
        .index;
    let reader = client(config.clone().certificate(file("client"), file("client")));
    assert_eq!(
        next_command(&mut reader.events("start"))
            .await
            .unwrap()
            .index,
        index
    );
    assert_eq!(
        failure(reader.propose(json!(1)).await),
        (Some(Code::Forbidden), Effect::None)
    );

    for (config, code) in [
        (
            config.clone().token("secret-of-a-writer"),
            Some(Code::Forbidden),
        ),
        (
            config.clone().token("secret-of-a-stranger"),
            Some(Code::Unauthenticated),
        ),
        (
            config.token("secret-of-a-writer").ca(file("client.ca")),
            None,
        ),
    ] {
        let client = client(config.clone());
        let error = next_command(&mut client.events("start")).await.unwrap_err();
        assert_eq!(error.code(), code);
        assert!(!format!("{config:?} {client:?} {error:?}").contains("secret"));
    }
}

#[test]
fn invalid_settings_name_their_cause() {
    let at = |address: &str| ClientConfig::new([address]);
    for (config, cause) in [
        (at(" "), "at least one node"),
        (at("ftp://localhost"), "must have the form"),
        (at("localhost:80000"), "must have the form"),
        (at(":8001"), "must have the form"),
        (at("http://ann:secret@localhost"), "must not contain"),
        (at("localhost/?token=secret"), "must not contain"),
        (at("https://localhost"), "needs the file of a CA"),
        (at("localhost").ca("missing.pem"), "cannot use missing.pem"),
        (at("localhost").certificate("a", "b"), "needs https"),
        (at("localhost").token("read secret"), "one word"),
    ] {
        let error = Client::with_config(config).unwrap_err().to_string();
        assert!(
            error.contains(cause) && !error.contains("secret"),
            "{error}"
        );
    }
    assert_eq!(
        connect(["[::1]:8001/raft/"]).url(),
        "http://[::1]:8001/raft"
    );
}

#[tokio::test]
async fn a_number_that_another_process_has_used_is_an_error_and_ends_the_session() {
    let cluster = serve_counters(1).await;
    let node = cluster.http(1);
    let is_forked = Arc::new(Mutex::new(true));
    let client = connect([proxy(async move |request| {
        let is_first_in_session =
            request.session().is_some() && std::mem::take(&mut *is_forked.lock().unwrap());
        if is_first_in_session {
            let mut other = request.json();
            other["commands"][0]["command"] = add(10);
            node.post("/v1/batches", other).await.ok();
        }
        request.forward(&node).await
    })
    .await]);
    let error = client.propose(add(1)).await.unwrap_err();
    assert!(error.to_string().contains(".1 was already used"), "{error}");
    assert_eq!(
        (error.effect(), error.is_temporary()),
        (Effect::Unknown, false)
    );
    let applied = client.propose(add(1)).await.unwrap();
    assert_eq!(applied.response.as_str(), "11");
    assert!(cluster.raft(1).metrics().contains("raft_http_requests_total{node=\"1\",method=\"POST\",route=\"/v1/sessions\",status=\"201\"} 2"));
}

#[tokio::test]
async fn a_typed_node_can_be_served_and_receives_typed_commands() {
    let cluster = serve_counters(1).await;
    let typed = cluster.raft(1).of::<Counters>();
    let server = raft_http::serve("127.0.0.1:0", &typed, counters_api())
        .await
        .unwrap();
    let command = Command::of(&Add {
        key: "a".to_owned(),
        by: 3,
    });
    let applied = connect([server.url()]).propose(command.unwrap()).await;
    assert_eq!(applied.unwrap().response.as_str(), "3");
}

#[tokio::test]
async fn merged_calls_keep_their_order_after_a_lost_request_and_a_lost_response() {
    let cluster = serve_counters(1).await;
    let (url, mut batches) = Batches::start(&cluster).await;
    let client = connect([url]);
    let calls: Vec<_> = (0..1100).map(|_| start(client.propose(add(1)))).collect();
    drop(batches.next().await);
    batches.next().await.0.forward(&cluster.http(1)).await;
    let (results, seen) = batches.serve(join_all(calls)).await;
    assert!(results.into_iter().map(total).eq(1..=1100));
    assert_eq!(lengths(&seen), [32, 1024, 44]);
}

#[tokio::test]
async fn a_bad_command_does_not_fail_the_calls_that_it_is_merged_with() {
    let cluster = serve_counters(1).await;
    let node = cluster.http(1);
    // A proxy can reject a whole request because of one command.
    let url = proxy(async move |request| {
        if String::from_utf8_lossy(&request.body).contains("unwanted") {
            raft_http::wire::Problem::new(Code::Invalid, "unwanted").into_response()
        } else {
            request.forward(&node).await
        }
    });
    let client = connect([url.await]);

    let deep = (0..110).fold(json!(1), |inner, _| json!([inner]));
    let bad: [(Command, _); 5] = [
        (add(0).into(), Code::Refused),
        (json!("nonsense").into(), Code::Invalid),
        (deep.into(), Code::Invalid),
        (json!("unwanted").into(), Code::Invalid),
        (vec![0; MIB + 1].into(), Code::TooLarge),
    ];
    let calls = bad.map(|(command, code)| {
        let calls = [command, add(1).into()].map(|it| start(client.propose(it)));
        (calls, code)
    });

    for (([bad, good], code), expected) in calls.into_iter().zip(1..) {
        assert_eq!(failure(bad.await), (Some(code), Effect::None));
        assert_eq!(total(good.await), expected);
    }
}

#[tokio::test]
async fn batches_beyond_the_limits_of_pending_proposals_are_applied_in_order() {
    let cluster = serve_counters_with(1, |config| {
        config
            .max_command_bytes(10_000)
            .max_pending_proposals(100, 10_000)
    })
    .await;
    let client = connect([cluster.http(1).address]);
    let results = join_all((0..300).map(|_| start(client.propose(add(1))))).await;
    assert!(results.into_iter().map(total).eq(1..=300));
    let results = client.propose_batch(vec![add(1); 300]).await;
    assert!(results.into_iter().map(total).eq(301..=600));

    let long = json!({"key": "k".repeat(6000), "by": 1});
    let too_long = json!({"key": "k".repeat(20_000), "by": 1});
    let commands = [&long, &too_long, &long, &long].map(|it| json!({"command": it}));
    let batch = json!({"commands": commands});
    let results = &cluster.http(1).post("/v1/batches", batch).await.ok()["results"];
    assert_eq!(results[1]["error"]["code"], "too_large");
    assert_eq!(
        [0, 2, 3].map(|at| &results[at]["result"]["response"]),
        [1, 2, 3]
    );
}

#[tokio::test]
async fn merged_calls_are_split_for_a_server_that_refuses_large_batches_as_busy() {
    let cluster = serve_counters(1).await;
    let node = cluster.http(1);
    let url = proxy(async move |request| {
        let count = request.json()["commands"].as_array().map_or(0, Vec::len);
        if count <= 100 {
            return request.forward(&node).await;
        }
        let busy = json!({"error": raft_http::wire::Problem::new(Code::Busy, "busy")});
        json!({"results": vec![busy; count]})
            .to_string()
            .into_response()
    });
    let client = connect([url.await]);
    let results = join_all((0..300).map(|_| start(client.propose(add(1))))).await;
    assert!(results.into_iter().map(total).eq(1..=300));
}

#[tokio::test]
async fn each_command_of_a_batch_has_its_own_limit_of_nesting() {
    let cluster = serve_plain(1).await;
    let client = connect([cluster.http(1).address]);
    let nested = |depth| {
        let text = "[".repeat(depth) + &"]".repeat(depth);
        serde_json::from_str::<raft_http::wire::Json>(&text).unwrap()
    };
    let results = client.propose_batch([100, 101, 500_000, 1].map(nested));
    let codes = results.await.into_iter().map(|it| it.err()?.code());
    let invalid = Some(Code::Invalid);
    assert_eq!(Vec::from_iter(codes), [None, invalid, invalid, None]);
}

#[tokio::test]
async fn a_panic_of_the_codec_affects_only_its_command() {
    use raft_http::wire::Json;

    struct Fragile;
    impl raft_http::Codec for Fragile {
        fn encode(&self, length: &Json) -> Result<raft_actor::Propose, String> {
            Ok(raft_actor::Propose::of(&length.parse::<usize>().unwrap()).unwrap())
        }

        fn decode_command(&self, _: &Bytes) -> Option<Json> {
            None
        }

        fn decode_response(&self, response: &Bytes) -> Option<Json> {
            Json::new(&response[1]).ok()
        }
    }
    let nodes = Cluster::in_folders(1).run_with(Padding::default).await;
    let cluster = nodes.serve(|| Api::with_codec(Fragile)).await;
    let client = connect([cluster.http(1).address]);
    let calls = [json!("text"), json!(0), json!(1)].map(|it| start(client.propose(it)));
    let [not_encoded, not_decoded, good] = join_all(calls).await.try_into().unwrap();
    assert_eq!(failure(not_encoded).0, Some(Code::Internal));
    assert_eq!(not_decoded.unwrap().response_base64.unwrap().0[..], [0xa0]);
    assert_eq!(total(good), u64::from(b'x'));
}

#[tokio::test]
async fn calls_that_are_dropped_or_time_out_do_not_affect_the_others() {
    let cluster = serve_counters(1).await;
    let (url, mut batches) = Batches::start(&cluster).await;
    let client = connect([url]);
    let hasty = client.with_timeout(SHORT_TIMEOUT);
    let dropped = start(client.propose(add(1)));
    let timed_out = start(hasty.propose(add(10)));
    let kept = start(client.propose(add(100)));
    let (request, answer) = batches.next().await;
    drop((dropped, start(client.propose(add(1000)))));
    assert_eq!(failure(timed_out.await), (None, Effect::Unknown));
    assert_eq!(
        failure(hasty.propose(add(1000)).await),
        (None, Effect::None)
    );
    answer
        .send(request.forward(&cluster.http(1)).await)
        .unwrap();
    assert_eq!(total(kept.await), 111);

    // If all calls in a request are dropped, the client sends the next request without waiting for the answer.
    let dropped = start(client.propose(add(1000)));
    let (late, _unanswered) = batches.next().await;
    let next = start(client.propose(add(1)));
    drop(dropped);
    let (result, seen) = batches.serve(next).await;
    assert_eq!((total(result), &seen[0]["done_below"]), (112, &json!(5)));
    late.forward(&cluster.http(1)).await;
    assert_eq!(sum(&client).await, 112);
}

#[tokio::test]
async fn merged_calls_are_checked_for_repeats_and_move_to_a_new_session_in_order() {
    let cluster = serve_counters(1).await;
    let (url, mut batches) = Batches::start(&cluster).await;
    let client = connect([url]);
    let node = cluster.http(1);
    let calls = [1, 1, 1].map(|by| start(client.propose(add(by))));
    let (request, answer) = batches.next().await;
    let path = format!("/v1/sessions/{}", request.session().unwrap());
    node.send("DELETE", &path, "").await.ok();
    answer.send(request.forward(&node).await).unwrap();
    let (results, _) = batches.serve(join_all(calls)).await;
    assert!(results.into_iter().map(total).eq(1..=3));

    let [first, second] = [1, 1].map(|by| start(client.propose(add(by))));
    let (request, answer) = batches.next().await;
    let id = &request.json()["commands"][1]["proposal"];
    let other = json!({"commands": [{"proposal": id, "command": add(10)}]});
    node.post("/v1/batches", other).await.ok();
    answer.send(request.forward(&node).await).unwrap();
    assert_eq!(total(first.await), 14);
    assert_eq!(failure(second.await), (None, Effect::Unknown));
}

#[tokio::test]
async fn calls_continue_if_the_runtime_that_sends_them_ends_or_stands_still() {
    for ends in [true, false] {
        let cluster = serve_counters(1).await;
        let (url, mut batches) = Batches::start(&cluster).await;
        let limit = if ends { PATIENCE } else { SHORT_TIMEOUT };
        let client = Client::with_config(patient([url]).attempt_timeout(limit)).unwrap();

        let mut builder = tokio::runtime::Builder::new_current_thread();
        let other = builder.enable_all().build().unwrap();
        let first = {
            let _entered = other.enter();
            start(client.propose(add(1)))
        };
        let second = start(client.propose(add(10)));

        let (stop, stopped) = oneshot::channel::<()>();
        let running = tokio::task::spawn_blocking(move || {
            let _ = other.block_on(stopped);
            (!ends).then_some(other)
        });

        let (request, _unanswered) = batches.next().await;
        request.forward(&cluster.http(1)).await;
        drop((stop, first));
        let other = running.await.unwrap();

        let (result, _) = batches.serve(second).await;
        if let Some(other) = other {
            other.shutdown_background();
        }
        assert_eq!((total(result), sum(&client).await), (11, 11));
    }
}

#[tokio::test]
async fn a_call_that_times_out_reports_why_its_attempts_failed() {
    let stopped = TcpSocket::new_v4().unwrap();
    stopped.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let client = connect([stopped.local_addr().unwrap()]).with_timeout(SHORT_TIMEOUT);
    let call = tokio::spawn(async move { client.propose(add(1)).await });
    let error = call.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("cannot connect"), "{error}");
}

#[tokio::test]
async fn calls_with_a_short_timeout_move_on_from_a_frozen_node() {
    let cluster = serve_counters(1).await;
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = connect([
        frozen.local_addr().unwrap(),
        cluster.servers[&1].addresses()[0],
    ]);
    let hasty = client.with_timeout(SHORT_TIMEOUT);
    assert_eq!(failure(hasty.propose(add(1)).await), (None, Effect::None));
    assert_eq!(total(client.propose(add(2)).await), 2);
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn large_responses_do_not_displace_small_ones_and_arrive_whatever_their_size() {
        let nodes = Cluster::in_folders(1).run_with(Padding::default).await;
        let cluster = nodes.serve(Api::of::<Padding>).await;
        let client = connect([cluster.http(1).address]);
        let length = |result: Result<raft_http::wire::Applied, ClientError>| {
            let length = result.map(|applied| applied.response.as_str().len() - 2);
            length.map_err(|error| error.code().unwrap())
        };
        // With its header of 5 bytes, the fourth response reaches the limit exactly.
        let lengths = [7 * MIB - 5, 2 * MIB, 10, MIB - 5, MIB, 10];
        let results = client.propose_batch(lengths.map(|it| json!(it))).await;
        let mut expected = lengths.map(Ok);
        expected[1] = Err(Code::ResponseForgotten);
        expected[4] = Err(Code::ResponseForgotten);
        assert_eq!(Vec::from_iter(results.into_iter().map(length)), expected);

        let lengths = [10, 9 * MIB, 10];
        let results: Vec<_> = join_all(lengths.map(|it| start(client.propose(json!(it)))))
            .await
            .into_iter()
            .map(length)
            .collect();
        assert_eq!(results, lengths.map(Ok));
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn merged_calls_get_large_responses_for_large_commands() {
        #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
        struct Large(u64);
        impl raft_actor::SimpleStateMachine for Large {
            type Command = String;
            type Response = (u64, String);

            fn apply(&mut self, _: raft_actor::EntryContext, _: String) -> Self::Response {
                self.0 += 1;
                (self.0, "x".repeat(3 << 20))
            }
        }
        let nodes = Cluster::in_folders(1).run_with(Large::default).await;
        let cluster = nodes.serve(Api::of::<Large>).await;
        let (url, mut batches) = Batches::start(&cluster).await;
        let client = connect([url]);
        let calls = (0..5).map(|_| start(client.propose(json!("x".repeat(240_000)))));
        let (results, seen) = batches.serve(join_all(calls)).await;
        for (result, expected) in results.into_iter().zip(1..) {
            let (count, text): (u64, String) = result.unwrap().response.parse().unwrap();
            assert_eq!((count, text.len()), (expected, 3 << 20));
        }
        assert_eq!(lengths(&seen), [4, 2, 1]);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_body_that_no_server_accepts_is_not_sent() {
        let cluster = serve_counters(1).await;
        let node = cluster.http(1);
        // The proxy breaks the connection, as a server does if the rest of a rejected body takes too long.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = connect([listener.local_addr().unwrap()]);
        let router = Router::new().fallback(async move |method, uri: http::Uri, body: Body| {
            let path = uri.to_string();
            match axum::body::to_bytes(body, MIB).await {
                Ok(body) => Received { method, path, body }.forward(&node).await,
                Err(_) => broken(),
            }
        });
        tokio::spawn(axum::serve(listener, router).into_future());

        let too_large = (Some(Code::TooLarge), Effect::None);
        let (large, small) =
            tokio::join!(client.propose(vec![0; 20 * MIB]), client.propose(add(1)));
        assert_eq!((failure(large), total(small)), (too_large, 1));
        for result in client.propose_batch(vec![vec![0; MIB]; 5]).await {
            assert_eq!(failure(result), too_large);
        }
        assert_eq!(failure(client.query(&"x".repeat(6 * MIB)).await), too_large);
    }
}
