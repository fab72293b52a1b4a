//! The limits on requests and connections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_actor::{EntryContext, Raft, SimpleStateMachine};
use raft_http::axum::{self, Router, routing::post};
use raft_http::{Api, Right};
use serde_json::json;
use test_cluster::Cluster;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::operation::log;
use crate::support::{
    Connect as _, Http, PATIENCE, SHORT_TIMEOUT, eventually, in_time, serve_plain,
    serve_plain_with, warning,
};

pub(crate) const MIB: usize = 1 << 20;

/// Sends the start of a command with these further headers.
async fn begin_command(http: &Http, headers: &str, body: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(&http.address).await.unwrap();
    let head = format!(
        "POST /v1/commands HTTP/1.1\r\ncontent-type: application/octet-stream\r\n{headers}\r\n\r\n"
    );
    // The server may refuse the request before it is complete.
    let _ = stream.write_all(&[head.as_bytes(), body].concat()).await;
    stream
}

async fn status_line(mut stream: TcpStream) -> String {
    let mut line = [0; 12];
    in_time(stream.read_exact(&mut line)).await.unwrap();
    String::from_utf8_lossy(&line).into_owned()
}

#[tokio::test]
async fn requests_that_are_too_large_or_too_deep_are_refused() {
    let cluster = serve_plain(1).await;
    let http = cluster.http(1);
    let bytes = http.with("content-type", "application/octet-stream");
    bytes.send("POST", "/v1/commands", vec![0; MIB]).await.ok();
    bytes
        .send("POST", "/v1/commands", vec![0; MIB + 1])
        .await
        .problem(413, "too_large", "none");

    let announced = begin_command(&http, "content-length: 99999999999", b"").await;
    assert_eq!(status_line(announced).await, "HTTP/1.1 413");
    let chunk = [&b"100000\r\n"[..], &vec![0; MIB], b"\r\n"].concat();
    let chunked = begin_command(&http, "transfer-encoding: chunked", &chunk.repeat(7)).await;
    assert_eq!(status_line(chunked).await, "HTTP/1.1 413");
    for (length, status) in [(32_000, 200), (33_000, 431), (200_000, 431)] {
        let mut stream = TcpStream::connect(&http.address).await.unwrap();
        let head = format!("GET /livez HTTP/1.1\r\na: {}\r\n\r\n", "a".repeat(length));
        // Whether the limit of the buffer applies depends on where the reads end.
        let (first, rest) = head.split_at(20_000);
        stream.write_all(first.as_bytes()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        let _ = stream.write_all(rest.as_bytes()).await;
        assert_eq!(status_line(stream).await, format!("HTTP/1.1 {status}"));
    }
    let many_headers = begin_command(&http, &["a: b"; 100].join("\r\n"), b"").await;
    assert_eq!(status_line(many_headers).await, "HTTP/1.1 431");

    let json = http.with("content-type", "application/json");
    let nested = |depth| format!("{}\"[{{\\\"[\"{}", "[".repeat(depth), "]".repeat(depth));
    json.send("POST", "/v1/commands", nested(100)).await.ok();
    for body in [
        nested(101),
        nested(500_000),
        String::new(),
        "{".to_owned(),
        "1 2".to_owned(),
    ] {
        json.send("POST", "/v1/commands", body)
            .await
            .problem(400, "invalid", "none");
    }
}

#[tokio::test]
async fn unfinished_large_requests_do_not_block_small_ones() {
    let cluster = serve_plain(1).await;
    let http = cluster
        .http(1)
        .with("content-type", "application/octet-stream");
    // Together, they occupy all but 0.75 MiB of the limit.
    let mut unfinished = Vec::new();
    for _ in 0..48 {
        unfinished.push(begin_command(&http, "content-length: 2000000", &vec![0; MIB]).await);
    }
    let large = async || {
        let length = format!("content-length: {MIB}");
        status_line(begin_command(&http, &length, &vec![0; MIB]).await).await
    };
    eventually(async || {
        // A large request that passes can displace an unfinished one, so add another.
        unfinished.push(begin_command(&http, "content-length: 2000000", &vec![0; MIB]).await);
        (large().await == "HTTP/1.1 503").then_some(())
    })
    .await;
    http.send("POST", "/v1/commands", vec![0; 16 << 10])
        .await
        .ok();
    drop(unfinished);
    eventually(async || (large().await == "HTTP/1.1 200").then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_requests_that_wait_count_with_all_their_commands_and_queries() {
    let batch = json!({"commands": vec![json!({"command": 1}); 1000]}).to_string();
    let queries = "1\n".repeat(256);

    for (path, content_type, body, count) in [
        ("/v1/batches", "application/json", batch, 60),
        ("/v1/queries", "application/x-ndjson", queries, 1100),
    ] {
        assert!(body.len() < 16 << 10, "the body alone does not count");
        // The first request must still wait when the server has read the last one.
        let timeout = 10 * PATIENCE;
        let nodes = Cluster::in_folders(2).configure(|config| config.propose_timeout(timeout));
        let api = || Api::of::<Padding>().queries(|_: &Padding, _: u8| ());
        let cluster = nodes.run_with(Padding::default).await.serve(api).await;
        let mut http = cluster.http(1).with("content-type", content_type);
        http.timeout = timeout;
        http.send("POST", path, body.clone()).await.ok();

        // Without a majority, the requests wait.
        cluster.raft(2).shutdown().await.unwrap();
        let mut requests = tokio::task::JoinSet::new();
        for _ in 0..count {
            let http = http.clone();
            let body = body.clone();
            requests.spawn(async move { http.send("POST", path, body).await });
        }

        // Some batches can fail earlier, at the node's own limit.
        let refused = loop {
            let answer = requests.join_next().await.expect("a refusal").unwrap();
            if answer.status != 200 {
                break answer.problem(503, "busy", "none");
            }
        };
        assert!(
            refused["detail"]
                .as_str()
                .unwrap()
                .contains("too many large requests"),
            "{refused}"
        );
    }
}

#[tokio::test]
async fn requests_do_not_wait_for_ever_while_the_cluster_forms() {
    let nodes = Cluster::in_folders(2);
    let config = nodes.config(1).propose_timeout(Duration::from_millis(200));
    let raft = Raft::start(config).await.unwrap();
    let server = raft_http::serve("127.0.0.1:0", &raft, Api::new())
        .await
        .unwrap();
    let http = Http::new(server.addresses()[0]);

    // The last body shows that a batch is not parsed before this wait.
    for (path, body) in [
        ("/v1/commands", json!(1)),
        ("/v1/batches", json!({"commands": [{"command": 1}]})),
        ("/v1/batches", json!(1)),
    ] {
        http.post(path, body).await.problem(503, "starting", "none");
    }
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_query_that_waits_is_not_kept_in_its_parsed_form() {
    static DROPPED: AtomicBool = AtomicBool::new(false);

    #[derive(serde::Deserialize)]
    struct Query;

    impl Drop for Query {
        fn drop(&mut self) {
            DROPPED.store(true, Ordering::SeqCst);
        }
    }

    let nodes = Cluster::in_folders(1).run_with(Padding::default).await;
    let api = || Api::of::<Padding>().queries(|_: &Padding, _: Query| 7);
    let cluster = nodes.serve(api).await;
    let http = cluster.http(1);

    // The query cannot start while this read blocks the state machine.
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    let (began, has_begun) = tokio::sync::oneshot::channel();
    let raft = cluster.raft(1);
    let read = move |_: &Padding| {
        began.send(()).unwrap();
        blocked.recv()
    };
    tokio::spawn(async move { raft.read(read).await });
    has_begun.await.unwrap();

    let query = tokio::spawn(async move { http.post("/v1/queries", json!(null)).await });
    eventually(async || DROPPED.load(Ordering::SeqCst).then_some(())).await;
    assert!(!query.is_finished());

    drop(unblock);
    assert_eq!(query.await.unwrap().ok()["value"], 7);
}

/// Responds to each command with the number of bytes that it names.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Padding;

impl SimpleStateMachine for Padding {
    type Command = usize;
    type Response = String;

    fn apply(&mut self, _: EntryContext, length: usize) -> String {
        "x".repeat(length)
    }
}

#[tokio::test]
async fn at_the_connection_limit_clients_are_refused_and_operators_are_served() {
    log();
    let cluster = serve_plain_with(1, |config| config.max_connections(10)).await;
    let http = cluster.http(1);
    let mut busy = Vec::new();
    for _ in 0..100 {
        let mut stream =
            begin_command(&http, "content-length: 1\r\nexpect: 100-continue", b"").await;
        // The answer shows that the request has begun.
        in_time(stream.read(&mut [0; 100])).await.unwrap();
        busy.push(stream);
    }
    http.post("/v1/commands", json!(1))
        .await
        .problem(503, "busy", "none");
    let text = eventually(async || warning(&cluster.raft(1), "TooManyConnections").await).await;
    assert!(text.contains("all its 10 connections"), "{text}");
    assert!(log().contains(&text));

    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpStream::connect(&http.address).await.unwrap());
    }
    for path in ["/livez", "/metrics"] {
        assert_eq!(http.get(path).await.status, 200);
    }
    assert_eq!(in_time(silent[0].read(&mut [0])).await.unwrap(), 0);
    drop(busy);
    eventually(async || (http.post("/v1/commands", json!(1)).await.status == 200).then_some(()))
        .await;
}

#[tokio::test]
async fn a_new_client_replaces_the_connection_that_has_been_idle_longest() {
    for sent in [
        "GET /livez HTTP/1.1\r\n\r\n",
        "GET /livez HTTP/1.1\r\nhost: ",
        "",
    ] {
        let cluster = serve_plain_with(1, |config| config.max_connections(2)).await;
        let http = cluster.http(1);
        let mut idle = Vec::new();
        for _ in 0..2 {
            idle.push(TcpStream::connect(&http.address).await.unwrap());
            idle.last_mut()
                .unwrap()
                .write_all(sent.as_bytes())
                .await
                .unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        eventually(async || {
            (http.post("/v1/commands", json!(1)).await.status == 200).then_some(())
        })
        .await;
        let _ = in_time(idle[0].read_to_end(&mut Vec::new())).await;
    }
}

#[tokio::test]
async fn a_new_client_replaces_one_that_has_left_while_it_waited_for_the_log() {
    let cluster = serve_plain_with(1, |config| config.max_connections(1)).await;
    let http = cluster.http(1);
    let mut poll = TcpStream::connect(&http.address).await.unwrap();
    poll.write_all(b"GET /v1/log?wait=60 HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    tokio::time::sleep(Duration::from_millis(200)).await;
    poll.shutdown().await.unwrap();
    eventually(async || (http.get("/v1/log").await.status == 200).then_some(())).await;
    let mut answer = Vec::new();
    let _ = in_time(poll.read_to_end(&mut answer)).await;
    assert_eq!(
        answer, b"",
        "the wait has ended before the new client was served"
    );
}

#[tokio::test]
async fn a_connection_may_be_idle_for_longer_than_its_headers_may_take() {
    let timeout = SHORT_TIMEOUT;
    let cluster = serve_plain_with(1, |config| {
        config.idle_timeout(timeout).keep_alive(PATIENCE * 2)
    })
    .await;
    let mut stream = TcpStream::connect(&cluster.http(1).address).await.unwrap();

    stream
        .write_all(b"GET /livez HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    tokio::time::sleep(timeout + timeout / 2).await;
    stream
        .write_all(b"GET /livez HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    tokio::time::sleep(timeout / 2).await;

    let mut answers = String::new();
    // Bytes that arrive during a request would not start the timeout, so keep sending.
    let (mut reader, mut writer) = stream.split();
    let send_slowly = async {
        writer.write_all(b"GET /").await.unwrap();
        while writer.write_all(b"a").await.is_ok() {
            tokio::time::sleep(timeout / 10).await;
        }
    };
    let _ = in_time(async { tokio::join!(reader.read_to_string(&mut answers), send_slowly) }).await;
    assert_eq!(answers.matches("200 OK").count(), 2);
}

#[tokio::test]
async fn a_client_that_closes_its_half_of_the_connection_gets_its_answer() {
    let cluster = serve_plain(1).await;
    let mut stream = begin_command(&cluster.http(1), "content-length: 1", b"x").await;
    stream.shutdown().await.unwrap();
    assert_eq!(status_line(stream).await, "HTTP/1.1 200");
}

#[tokio::test]
async fn a_connection_without_a_complete_request_is_closed() {
    let cluster =
        serve_plain_with(1, |config| config.idle_timeout(Duration::from_millis(200))).await;
    for sent in [
        "",
        "GET /livez HTTP/1.1\r\nhost: ",
        "GET /livez HTTP/1.1\r\n\r\n",
    ] {
        let mut stream = TcpStream::connect(&cluster.http(1).address).await.unwrap();
        stream.write_all(sent.as_bytes()).await.unwrap();
        let _ = in_time(stream.read_to_end(&mut Vec::new())).await;
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn responses_and_own_routes_have_limits() {
        let nodes = Cluster::in_folders(1).run_with(Padding::default).await;
        let api = || {
            let own = Router::new().route(
                "/own",
                post(async |_: axum::body::Body| "x".repeat(20 * MIB)),
            );
            Api::of::<Padding>().routes(Right::Read, own)
        };
        let cluster = nodes.serve(api).await;
        let http = cluster.http(1);
        let results = http
            .post(
                "/v1/batches",
                json!({"commands": vec![json!({"command": MIB - 9}); 9]}),
            )
            .await
            .ok();
        assert!(results["results"][7]["result"]["response"].is_string());
        assert_eq!(results["results"][8]["error"]["effect"], "applied");

        let connect = async || TcpStream::connect(&http.address).await.unwrap();
        let mut announced = connect().await;
        announced
            .write_all(b"POST /own HTTP/1.1\r\ncontent-length: 7000000\r\n\r\n")
            .await
            .unwrap();
        assert_eq!(status_line(announced).await, "HTTP/1.1 413");

        let mut unread = Vec::new();
        for _ in 0..2 {
            unread.push(http.open_on(connect().await, "POST", "/own", "").await);
        }
        http.send("POST", "/own", "")
            .await
            .problem(503, "busy", "none");
        http.post("/v1/commands", json!(9 * MIB))
            .await
            .problem(504, "outcome_unknown", "unknown");
        http.post("/v1/commands", json!(9)).await.ok();
        drop(unread);
        eventually(async || {
            (http.send("POST", "/own", "").await.bytes.len() == 20 * MIB).then_some(())
        })
        .await;
    }
}
