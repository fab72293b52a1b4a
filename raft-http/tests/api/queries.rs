//! Queries that run on other threads, and the limit of running queries.

mod client;
mod groups;
mod merged;
mod outage;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use raft_actor::{Config, Fatal};
use raft_http::Api;
use serde_json::{Value, json};
use test_cluster::Cluster;
use tokio::task::JoinHandle;

use self::merged::Lines;
use crate::support::{Answer, Connect as _, Counters, Http, PATIENCE, eventually, in_time};

/// Counts the calls of both closures, and blocks the query `"wait"` until `released` is 1.
#[derive(Default)]
struct Probe {
    pinned: AtomicUsize,
    answering: AtomicUsize,
    released: AtomicUsize,
}

fn pin(probe: &Probe, counters: &Counters) -> Result<Counters, Fatal> {
    probe.pinned.fetch_add(1, SeqCst);
    match counters.0.get("pin") {
        None => Ok(counters.clone()),
        Some(1) => Err("too many open files".into()),
        Some(_) => panic!("a bug in pin"),
    }
}

fn answer(probe: &Probe, counters: &Counters, query: &str, now_ms: u64) -> Result<u64, Fatal> {
    probe.answering.fetch_add(1, SeqCst);
    let start = std::time::Instant::now();
    while query == "wait" && probe.released.load(SeqCst) == 0 && start.elapsed() < 2 * PATIENCE {
        std::thread::sleep(Duration::from_millis(5));
    }
    match query {
        "fail" => Err("the disk is broken".into()),
        "panic" => panic!("a bug in answer"),
        "time" => Ok(now_ms),
        _ => Ok(counters.0["a"]),
    }
}

/// Starts a node whose counter `a` is 1.
async fn start(change: fn(Config) -> Config) -> (Cluster, Http, Arc<Probe>) {
    let probe = Arc::new(Probe::default());
    let api = || {
        let first = Arc::clone(&probe);
        let second = Arc::clone(&probe);
        Api::of::<Counters>().blocking_queries(
            move |counters| pin(&first, counters),
            move |counters, query: String, now_ms| answer(&second, &counters, &query, now_ms),
        )
    };
    let nodes = Cluster::in_folders(1)
        .configure(change)
        .run_with(Counters::default)
        .await;
    let served = nodes.serve(api).await;
    let http = served.http(1);
    add(&http, "a").await;
    (served, http, probe)
}

async fn add(http: &Http, key: &str) -> Value {
    let command = json!({"key": key, "by": 1});
    eventually(async || {
        let answer = http.post("/v1/commands", command.clone()).await;
        (answer.status == 200).then_some(answer.json)
    })
    .await
}

async fn query(http: &Http, query: &str) -> Answer {
    http.post("/v1/queries", json!(query)).await
}

/// Starts the query `"wait"`, and returns when it is blocked.
async fn start_blocked(http: &Http, probe: &Probe) -> JoinHandle<Answer> {
    let http = http.clone();
    let before = probe.answering.load(SeqCst);
    let blocked = tokio::spawn(async move {
        // On a busy machine, the read can time out.
        for _ in 0..10 {
            let answer = query(&http, "wait").await;
            if answer.status != 503 {
                return answer;
            }
        }
        panic!("the query is not accepted");
    });
    eventually(async || (probe.answering.load(SeqCst) > before).then_some(())).await;
    blocked
}

#[tokio::test]
async fn a_write_completes_while_a_query_is_blocked() {
    let (_served, http, probe) = start(|config| config).await;
    let blocked = start_blocked(&http, &probe).await;
    let written = add(&http, "a").await;
    assert_eq!(query(&http, "a").await.ok()["value"], 2);
    assert!(!blocked.is_finished());

    probe.released.store(1, SeqCst);
    let answer = in_time(blocked).await.unwrap().ok();
    assert_eq!(answer["value"], 1);
    assert!(answer["index"].as_u64() < written["index"].as_u64());
}

#[tokio::test]
async fn errors_and_panics_of_a_query_have_the_status_500() {
    let (_served, http, _) = start(|config| config).await;
    let expect = async |text: &str, detail: &str| {
        let problem = query(&http, text).await.problem(500, "internal", "none");
        let found = problem["detail"].as_str().unwrap();
        assert!(found.contains(detail), "{found}");
    };
    expect("fail", "the disk is broken").await;
    expect("panic", "a bug in answer").await;
    let invalid = http.post("/v1/queries", json!(7)).await;
    invalid.problem(400, "invalid", "none");
    assert_eq!(query(&http, "a").await.ok()["value"], 1);
    add(&http, "pin").await;
    expect("a", "too many open files").await;
    add(&http, "pin").await;
    expect("a", "a bug in pin").await;
}

#[tokio::test]
async fn a_query_sees_the_log_time() {
    let (served, http, _) = start(|config| config).await;
    let raft = served.raft(1);
    let now = async || {
        let read = raft.read_with_time(|_: &Counters, now_ms| now_ms);
        read.await.unwrap().value
    };
    let before = eventually(async || Some(now().await).filter(|ms| *ms > 0)).await;
    let seen = query(&http, "time").await.ok()["value"].as_u64().unwrap();
    assert!((before..=now().await).contains(&seen), "{seen}");
}

#[tokio::test]
async fn queries_of_clients_that_have_left_count_towards_the_limit() {
    let (_served, http, probe) =
        start(|config| config.propose_timeout(Duration::from_secs(3))).await;
    for _ in 0..16 {
        // Dropping the request closes its connection.
        start_blocked(&http, &probe).await.abort();
    }
    let pinned = probe.pinned.load(SeqCst);
    // On a busy machine, the confirmation can time out first.
    let refused = eventually(async || {
        let answer = query(&http, "a").await;
        (answer.json["code"] == "busy").then_some(answer)
    });
    refused.await.problem(503, "busy", "none");
    for line in Lines::open(&http, "", &[r#""a""#; 2]).await.all().await {
        assert_eq!(line["error"]["status"], 503);
    }
    assert_eq!(probe.pinned.load(SeqCst), pinned);

    probe.released.store(1, SeqCst);
    eventually(async || (query(&http, "a").await.status == 200).then_some(())).await;
}

#[tokio::test]
async fn few_answers_of_concurrent_queries_exist_at_a_time() {
    /// Counts the answers that exist. Encoding it takes a while, as for a large value.
    struct Large(Arc<()>);
    impl serde::Serialize for Large {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            std::thread::sleep(Duration::from_millis(1));
            to.serialize_u64(Arc::strong_count(&self.0) as u64 - 1)
        }
    }
    let nodes = Cluster::in_folders(1).run_with(Counters::default);
    let api = || {
        let answers = Arc::new(());
        Api::new().queries(move |_: &Counters, _: String| Large(Arc::clone(&answers)))
    };
    let served = nodes.await.serve(api).await;
    let http = served.http(1);
    let answers = futures_util::future::join_all((0..200).map(|_| query(&http, "a"))).await;
    let most = answers
        .into_iter()
        .map(|it| it.ok()["value"].as_u64())
        .max();
    assert!(most.flatten().unwrap() <= 16, "{most:?}");
}
