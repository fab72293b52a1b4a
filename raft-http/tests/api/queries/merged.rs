//! Requests with several queries.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use raft_http::wire::Json;
use raft_http::{Access, Api};
use serde_json::{Value, json};
use test_cluster::Cluster;
use tokio::net::TcpSocket;
use tower_service::Service as _;

use super::{add, start};
use crate::limits::MIB;
use crate::support::{Connect as _, Counters, Http, PATIENCE, eventually, in_time};

pub(super) const JSON_LINES: &str = "application/x-ndjson";

/// The response to merged queries.
pub(super) struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
    query_count: usize,
}

impl Lines {
    pub(super) async fn open(http: &Http, parameters: &str, queries: &[&str]) -> Self {
        // The system must not read much on behalf of a client that stalls.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(256 << 10).unwrap();
        let stream = socket.connect(http.address.parse().unwrap()).await.unwrap();

        let path = format!("/v1/queries{parameters}");
        let response = http
            .with("content-type", JSON_LINES)
            .open_on(stream, "POST", &path, queries.join("\n"))
            .await;
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], JSON_LINES);
        assert_eq!(response.headers()["x-accel-buffering"], "no");

        Self {
            body: response.into_body(),
            buffer: Vec::new(),
            query_count: queries.len(),
        }
    }

    /// Returns the next line. The answers of these tests are ASCII, apart from line breaks, which must be escaped.
    pub(super) async fn next(&mut self) -> Option<Value> {
        while !self.buffer.contains(&b'\n') {
            let frame = in_time(self.body.frame()).await?.unwrap();
            self.buffer.extend_from_slice(frame.data_ref().unwrap());
        }

        let text = String::from_utf8(std::mem::take(&mut self.buffer)).unwrap();
        let (line, rest) = text.split_once('\n').unwrap();
        assert!(line.is_ascii(), "{line:?}");
        self.buffer = rest.into();
        Some(serde_json::from_str(line).unwrap())
    }

    /// Checks that each query has one line, and returns the lines in the order of the queries.
    pub(super) async fn all(mut self) -> Vec<Value> {
        let mut lines = Vec::new();
        while let Some(line) = self.next().await {
            lines.push(line);
        }

        lines.sort_by_key(|line| line["query"].as_u64());
        let numbers = lines.iter().map(|line| line["query"].clone());
        assert!(numbers.eq(0..self.query_count));
        lines
    }
}

pub(super) async fn serve(api: impl Fn() -> Api) -> Cluster {
    let nodes = Cluster::in_folders(1).run_with(Counters::default);
    let change = |config: raft_http::HttpConfig| config.idle_timeout(10 * PATIENCE);
    nodes.await.serve_with(api, change).await
}

#[tokio::test]
async fn each_query_has_its_own_outcome_and_counts_in_the_metrics() {
    let (served, http, _) = start(|config| config).await;
    let too_deep = format!("{}{}", "[".repeat(101), "]".repeat(101));
    let cases = [
        (r#""fail""#, 500, "the disk is broken"),
        (r#""panic""#, 500, "a bug in answer"),
        ("7", 400, "the query is invalid"),
        ("{", 400, "the query is invalid: EOF"),
        (&too_deep, 400, "nested"),
    ];
    let mut queries = cases.map(|(query, ..)| query).to_vec();
    queries.push(r#""a""#);

    let lines = Lines::open(&http, "", &queries).await.all().await;
    for (line, (_, status, detail)) in lines.iter().zip(cases) {
        assert_eq!(line["error"]["status"], status, "{line}");
        assert!(
            line["error"]["detail"].as_str().unwrap().contains(detail),
            "{line}"
        );
    }
    assert_eq!(lines[5]["result"]["value"], 1);

    let metrics = served.raft(1).metrics();
    for (status, count) in [(200, 1), (400, 3), (500, 2)] {
        let expected = format!("route=\"/v1/queries\",status=\"{status}\"}} {count}\n");
        assert!(metrics.contains(&expected), "{metrics}");
    }
}

#[tokio::test]
async fn a_panic_or_a_line_break_in_one_answer_affects_no_other() {
    let parse = |_: &Counters, text: String| serde_json::from_str::<Json>(&text).unwrap();
    let served = serve(|| Api::new().queries(parse)).await;

    let queries = [
        r#""[1,\r\n2]""#,
        r#""not JSON""#,
        r#""\"\u0085\u2028\u2029\"""#,
    ];
    let lines = Lines::open(&served.http(1), "", &queries).await.all().await;
    assert_eq!(lines[0]["result"]["value"], json!([1, 2]));
    assert_eq!(lines[1]["error"]["code"], "internal");
    assert_eq!(lines[2]["result"]["value"], "\u{85}\u{2028}\u{2029}");
}

#[tokio::test]
async fn blocked_queries_hold_up_no_other_and_keep_their_position() {
    let (_served, http, probe) = start(|config| config).await;
    // One permit remains for the other queries.
    let mut queries = vec![r#""wait""#; 15];
    queries.extend([r#""a""#; 40]);

    let mut lines = Lines::open(&http, "", &queries).await;
    for _ in 0..40 {
        let line = lines.next().await.unwrap();
        assert!(line["query"].as_u64().unwrap() >= 15, "{line}");
        assert_eq!(line["result"]["value"], 1);
    }

    let written = add(&http, "a").await["index"].as_u64().unwrap();
    probe.released.store(1, SeqCst);
    for _ in 0..15 {
        let line = lines.next().await.unwrap();
        assert_eq!(line["result"]["value"], 1);
        assert!(line["result"]["index"].as_u64().unwrap() < written);
    }
    assert_eq!(lines.next().await, None);
}

#[tokio::test]
async fn a_query_that_has_waited_for_a_permit_has_the_position_of_its_own_state() {
    let (_served, http, probe) = start(|config| config).await;
    let lines = Lines::open(&http, "", &[r#""wait""#; 20]).await;
    eventually(async || (probe.answering.load(SeqCst) >= 16).then_some(())).await;

    let written = add(&http, "a").await["index"].as_u64().unwrap();
    probe.released.store(1, SeqCst);

    for (number, line) in lines.all().await.iter().enumerate() {
        let has_waited = number >= 16;
        assert_eq!(line["result"]["value"], 1 + u64::from(has_waited));
        assert_eq!(
            line["result"]["index"].as_u64().unwrap() >= written,
            has_waited
        );
    }
}

#[tokio::test]
async fn a_request_needs_between_1_and_256_queries() {
    let (_served, http, probe) = start(|config| config).await;
    let http = http.with("content-type", "Application/X-NDJSON; charset=utf-8");
    let send = async |count| {
        let body = format!("\u{feff}{}\r\n", "\"a\"\r\n".repeat(count));
        http.send("POST", "/v1/queries", body).await
    };

    send(0).await.problem(400, "invalid", "none");
    let problem = send(257).await.problem(413, "too_large", "none");
    assert_eq!(
        problem["detail"],
        "the request has 257 queries, but the limit is 256"
    );
    assert_eq!(probe.pinned.load(SeqCst), 0);

    assert_eq!(send(256).await.status, 200);
    assert_eq!(probe.answering.load(SeqCst), 256);
}

#[tokio::test]
async fn the_error_for_another_content_type_names_the_right_one() {
    let (_served, http, _) = start(|config| config).await;
    let http = http.with("content-type", "application/jsonl");

    let answer = http.send("POST", "/v1/queries", "1\n2").await;
    let problem = answer.problem(415, "unsupported_media_type", "none");
    assert!(problem["detail"].as_str().unwrap().contains(JSON_LINES));
}

/// Returns an API whose queries are the sizes of their answers. `count` counts the queries that have run.
fn sized_answers(is_blocking: bool, count: &Arc<AtomicUsize>) -> Api {
    let count = Arc::clone(count);
    let answer = move |bytes: usize| {
        count.fetch_add(1, SeqCst);
        serde_json::from_str::<Json>(&format!("\"{}\"", "x".repeat(bytes))).unwrap()
    };

    if is_blocking {
        Api::new().blocking_queries(|_: &Counters| Ok(()), move |(), bytes, _| Ok(answer(bytes)))
    } else {
        Api::new().queries(move |_: &Counters, bytes| answer(bytes))
    }
}

/// Sends `count` queries for answers of this size.
async fn ask_for(http: &Http, count: usize, bytes: usize) -> Lines {
    Lines::open(http, "", &vec![bytes.to_string().as_str(); count]).await
}

async fn assert_answered(lines: Lines, bytes: usize) {
    for line in lines.all().await {
        let length = line["result"]["value"].as_str().map(str::len);
        assert_eq!(length, Some(bytes), "{}", line["error"]);
    }
}

/// Waits until no query has started for a while, and returns how many have.
async fn wait_until_paused(count: &AtomicUsize) -> usize {
    eventually(async || {
        let before = count.load(SeqCst);
        tokio::time::sleep(Duration::from_millis(500)).await;
        (before > 0 && count.load(SeqCst) == before).then_some(before)
    })
    .await
}

#[tokio::test]
async fn the_queries_of_a_slow_reader_wait_for_it_and_hold_no_permit() {
    for is_blocking in [false, true] {
        let count = Arc::default();
        let served = serve(|| sized_answers(is_blocking, &count)).await;
        let http = served.http(1);

        // The queries wait from 4 MiB on. The buffers of the connection and the running queries add some answers.
        let stalled = ask_for(&http, 250, 100_000).await;
        let started = wait_until_paused(&count).await;
        assert_answered(ask_for(&http, 100, 1).await, 1).await;

        assert_answered(stalled, 100_000).await;
        assert!(started < 200, "{started}");
        assert_eq!(count.load(SeqCst), 250 + 100);
    }
}

#[tokio::test]
async fn a_slow_reader_of_large_answers_gets_them_all_and_leaves_memory_for_others() {
    for is_blocking in [false, true] {
        let count = Arc::default();
        let served = serve(|| sized_answers(is_blocking, &count)).await;
        let http = served.http(1);

        // The queries that start together would need more than the server's 48 MiB.
        let mut stalled = Vec::new();
        for _ in 0..3 {
            stalled.push(ask_for(&http, 17, MIB).await);
        }
        wait_until_paused(&count).await;
        http.post("/v1/queries", (16 * MIB).into()).await.ok();

        for lines in stalled {
            assert_answered(lines, MIB).await;
        }
    }
}

#[tokio::test]
async fn a_server_that_collects_the_body_gets_all_answers() {
    let served = serve(Api::new).await;
    let api = sized_answers(false, &Arc::default());
    let router = raft_http::router(served.raft(1), api, Access::new().insecure(true));
    let request = http::Request::post("/v1/queries")
        .header("content-type", JSON_LINES)
        .body("100000\n".repeat(200));

    let response = router.await.unwrap().call(request.unwrap()).await.unwrap();
    let body = in_time(response.into_body().collect()).await.unwrap();
    assert!(body.to_bytes().len() > 200 * 100_000);
}

#[tokio::test]
async fn answers_beyond_the_limit_of_a_response_reach_a_client_that_reads() {
    let api = || Api::new().queries(|_: &Counters, bytes: usize| "x".repeat(bytes));
    let served = serve(api).await;

    let huge = (9 * MIB).to_string();
    let lines = Lines::open(&served.http(1), "", &[&huge]).await.all().await;
    assert_eq!(lines[0]["result"]["value"].as_str().unwrap().len(), 9 * MIB);

    let client = raft_http::Client::new([served.http(1).address])
        .unwrap()
        .with_timeout(10 * PATIENCE);
    let queries = (0..20).map(|_| client.query(&MIB));
    for answer in futures_util::future::join_all(queries).await {
        assert_eq!(answer.unwrap().value.as_str().len(), MIB + 2);
    }
}

#[tokio::test]
async fn other_tasks_run_while_large_answers_are_encoded() {
    static ENCODED: AtomicUsize = AtomicUsize::new(0);

    /// Encoding this answer takes a while, as for a large value.
    struct Large;
    impl serde::Serialize for Large {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            std::thread::sleep(Duration::from_millis(2));
            ENCODED.fetch_add(1, SeqCst);
            to.serialize_unit()
        }
    }

    // A router runs on the thread of this test.
    let served = serve(Api::new).await;
    let api = Api::new().queries(|_: &Counters, (): ()| Large);
    let mut router = raft_http::router(served.raft(1), api, Access::new().insecure(true))
        .await
        .unwrap();
    let request = http::Request::post("/v1/queries")
        .header("content-type", JSON_LINES)
        .body("null\n".repeat(64));
    let _response = router.call(request.unwrap()).await.unwrap();

    in_time(async {
        let mut before = 0;
        while before < 64 {
            tokio::task::yield_now().await;
            let encoded = ENCODED.load(SeqCst);
            assert!(encoded - before <= 2, "from {before} to {encoded}");
            before = encoded;
        }
    })
    .await;
}
