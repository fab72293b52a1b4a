//! Concurrent calls of `Client::query`.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use futures_util::stream;
use http::{HeaderMap, StatusCode};
use raft_http::axum::body::Body;
use raft_http::axum::extract::ConnectInfo;
use raft_http::axum::response::{IntoResponse as _, Response};
use raft_http::axum::{self, Router};
use raft_http::wire::{Code, Effect, Json, Problem};
use raft_http::{Api, Client, ClientConfig, ClientError};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::merged::{JSON_LINES, serve};
use crate::support::{Connect as _, Counters, PATIENCE, in_time};

/// Creates a client whose timeouts are longer than any wait of a test.
fn connect(address: impl ToString) -> Client {
    let config = ClientConfig::new([address])
        .timeout(10 * PATIENCE)
        .attempt_timeout(10 * PATIENCE);
    Client::with_config(config).unwrap()
}

/// A client, and a server for which the test answers each request.
struct Scripted {
    client: Client,
    requests: mpsc::UnboundedReceiver<Received>,
    /// Requests that stay in flight, so that the client merges further calls.
    unanswered: Vec<Received>,
}

struct Received {
    from: SocketAddr,
    is_merged: bool,
    body: String,
    reply: oneshot::Sender<Response>,
}

type Call = JoinHandle<Result<u64, ClientError>>;
type Chunks = mpsc::UnboundedSender<io::Result<String>>;

impl Received {
    fn begin_response(self) -> Chunks {
        let (sender, mut chunks) = mpsc::unbounded_channel();
        let body = Body::from_stream(stream::poll_fn(move |cx| chunks.poll_recv(cx)));
        let response = ([("content-type", JSON_LINES)], body).into_response();
        self.reply.send(response).unwrap();
        sender
    }
}

impl Scripted {
    async fn start() -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        let handle = async move |ConnectInfo(from), headers: HeaderMap, body: String| {
            let is_merged = headers["content-type"] == JSON_LINES;
            let (reply, response) = oneshot::channel();
            let _ = sender.send(Received {
                from,
                is_merged,
                body,
                reply,
            });
            response.await.unwrap_or_default()
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut scripted = Self {
            client: connect(listener.local_addr().unwrap()),
            requests,
            unanswered: Vec::new(),
        };
        let service = Router::new()
            .fallback(handle)
            .into_make_service_with_connect_info::<SocketAddr>();
        tokio::spawn(axum::serve(listener, service).into_future());

        for _call in scripted.call([0, 0]) {
            let request = scripted.next().await;
            assert!(!request.is_merged);
            scripted.unanswered.push(request);
        }
        scripted
    }

    fn call<const N: usize>(&self, queries: [u64; N]) -> [Call; N] {
        queries.map(|query| call(self.client.clone(), query))
    }

    async fn next(&mut self) -> Received {
        in_time(self.requests.recv()).await.unwrap()
    }

    /// Expects a merged request with this body, and begins its response.
    async fn accept_merged(&mut self, body: &str) -> Chunks {
        let request = self.next().await;
        assert!(request.is_merged);
        assert_eq!(request.body, body);
        request.begin_response()
    }

    /// Expects a single query, and answers with that query.
    async fn echo_single(&mut self) {
        let request = self.next().await;
        assert!(!request.is_merged, "{}", request.body);

        let response = answer(request.body.parse().unwrap()).to_string();
        request.reply.send(response.into_response()).unwrap();
    }
}

fn call(client: Client, query: u64) -> Call {
    tokio::spawn(async move { Ok(client.query(&query).await?.value.parse().unwrap()) })
}

async fn outcome(call: Call) -> Result<u64, ClientError> {
    in_time(call).await.unwrap()
}

fn answer(value: u64) -> Value {
    json!({"index": 1, "position": "00000000-1", "value": value})
}

fn answer_line(number: usize, value: u64) -> String {
    format!("{}\n", json!({"query": number, "result": answer(value)}))
}

fn error_line(number: usize, code: Code) -> String {
    format!(
        "{}\n",
        json!({"query": number, "error": Problem::new(code, "")})
    )
}

#[tokio::test]
async fn each_of_many_calls_gets_its_own_answer_from_a_node() {
    let served = serve(|| Api::new().queries(|_: &Counters, query: (usize, String)| query)).await;
    let client = &connect(served.http(1).address);

    let check = async |number: usize| {
        let length = if number.is_multiple_of(100) {
            20 * number
        } else {
            0
        };
        let text = "x".repeat(length);
        let query: Json = serde_json::from_str(&format!("[{number},\n\"{text}\"]")).unwrap();

        let answer = client.query(&query).await.unwrap();
        assert_eq!(
            answer.value.parse::<Value>().unwrap(),
            json!([number, text])
        );
    };
    in_time(join_all((0..1000).map(check))).await;

    let metrics = served.raft(1).metrics();
    assert!(metrics.contains("status=\"200\"} 1000\n"), "{metrics}");
    assert!(!metrics.contains("status=\"4"), "{metrics}");
}

#[tokio::test]
async fn each_call_ends_when_its_own_line_arrives() {
    let mut scripted = Scripted::start().await;
    let [slow, fast, invalid, busy] = scripted.call([10, 11, 12, 13]);
    let chunks = scripted.accept_merged("10\n11\n12\n13\n").await;

    for character in answer_line(1, 11).chars() {
        chunks.send(Ok(character.into())).unwrap();
    }
    assert_eq!(outcome(fast).await.unwrap(), 11);

    let errors = error_line(2, Code::Invalid) + &error_line(3, Code::Busy);
    chunks.send(Ok(errors)).unwrap();
    assert_eq!(
        outcome(invalid).await.unwrap_err().code(),
        Some(Code::Invalid)
    );
    scripted.echo_single().await;
    assert_eq!(outcome(busy).await.unwrap(), 13);

    // An answer of the request in flight could be too old for a new call, even for the same query.
    let _later = scripted.call([10, 11]);
    let _unanswered = scripted.accept_merged("10\n11\n").await;

    chunks.send(Ok(answer_line(0, 10))).unwrap();
    assert_eq!(outcome(slow).await.unwrap(), 10);
}

#[tokio::test]
async fn a_request_lasts_as_long_as_one_of_its_calls_waits() {
    let mut scripted = Scripted::start().await;
    let impatient = call(scripted.client.with_timeout(Duration::from_millis(200)), 10);
    let [patient, dropped] = scripted.call([11, 12]);

    // On a busy machine, the first call can time out before the request is sent.
    let request = scripted.next().await;
    let number = request.body.lines().position(|line| line == "11").unwrap();
    let error = outcome(impatient).await.unwrap_err();
    assert!(error.is_temporary());
    assert_eq!(error.effect(), Effect::None);

    let chunks = request.begin_response();
    chunks.send(Ok(answer_line(number, 11))).unwrap();
    assert_eq!(outcome(patient).await.unwrap(), 11);

    dropped.abort();
    in_time(chunks.closed()).await;
}

#[tokio::test]
async fn the_unanswered_calls_of_an_incomplete_response_are_repeated() {
    let endings = [
        Err(io::Error::other("broken")),
        Ok(String::new()),
        Ok(r#"{"query":1,"res"#.to_owned()),
        Ok("<html>\n".to_owned()),
        Ok(answer_line(0, 99)),
        Ok(answer_line(2, 99)),
    ];
    let mut scripted = Scripted::start().await;

    for ending in endings {
        let [answered, unanswered] = scripted.call([10, 11]);
        let chunks = scripted.accept_merged("10\n11\n").await;
        chunks.send(Ok(answer_line(0, 10))).unwrap();
        assert_eq!(outcome(answered).await.unwrap(), 10);

        chunks.send(ending).unwrap();
        drop(chunks);
        scripted.echo_single().await;
        assert_eq!(outcome(unanswered).await.unwrap(), 11);
    }
}

#[tokio::test]
async fn an_address_that_refuses_merged_queries_gets_single_ones() {
    let refusals = [
        Problem::new(Code::UnsupportedMediaType, "").into_response(),
        StatusCode::FORBIDDEN.into_response(),
        StatusCode::PAYLOAD_TOO_LARGE.into_response(),
        answer(99).to_string().into_response(),
    ];

    for refusal in refusals {
        let mut scripted = Scripted::start().await;
        let [first, second] = scripted.call([10, 11]);
        let request = scripted.next().await;
        assert!(request.is_merged);
        request.reply.send(refusal).unwrap();
        scripted.echo_single().await;

        let [third, fourth] = scripted.call([12, 13]);
        for _ in 0..3 {
            scripted.echo_single().await;
        }
        for (call, value) in [first, second, third, fourth].into_iter().zip(10..) {
            assert_eq!(outcome(call).await.unwrap(), value);
        }
    }
}

#[tokio::test]
async fn after_an_error_of_a_proxy_an_address_gets_single_queries_only_briefly() {
    let mut scripted = Scripted::start().await;
    let _calls = scripted.call([10, 11]);
    let failure = StatusCode::BAD_GATEWAY.into_response();
    let request = scripted.next().await;
    let failed_at = Instant::now();
    request.reply.send(failure).unwrap();
    scripted.echo_single().await;
    scripted.echo_single().await;

    // On a busy machine, the pause may already have ended.
    let _calls = scripted.call([12, 13]);
    let request = scripted.next().await;
    if request.is_merged {
        assert!(failed_at.elapsed() >= Duration::from_secs(1));
    } else {
        scripted.echo_single().await;
    }

    tokio::time::sleep(Duration::from_secs(1)).await;
    let _calls = scripted.call([14, 15]);
    scripted.accept_merged("14\n15\n").await;
}

#[tokio::test]
async fn an_overloaded_node_still_gets_merged_queries() {
    let mut scripted = Scripted::start().await;
    let _calls = scripted.call([10, 11]);
    let busy = Problem::new(Code::Busy, "").into_response();
    scripted.next().await.reply.send(busy).unwrap();
    scripted.echo_single().await;
    scripted.echo_single().await;

    let _calls = scripted.call([12, 13]);
    scripted.accept_merged("12\n13\n").await;
}

#[tokio::test]
async fn a_connection_is_not_reused_after_a_line_with_the_status_503() {
    let mut scripted = Scripted::start().await;
    let _calls = scripted.call([10, 11]);
    let request = scripted.next().await;
    let first_connection = request.from;

    let lines = answer_line(0, 10) + &error_line(1, Code::NoLeader);
    request.begin_response().send(Ok(lines)).unwrap();
    assert_ne!(scripted.next().await.from, first_connection);
}

#[tokio::test]
async fn a_runtime_that_has_stopped_holds_up_no_call_of_another() {
    let mut scripted = Scripted::start().await;
    let stopped = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    {
        let _context = stopped.enter();
        assert!(scripted.client.query(&10).now_or_never().is_none());
    }

    let _calls = scripted.call([11, 12]);
    scripted.accept_merged("11\n12\n").await;
    stopped.shutdown_background();
}
