//! Single queries that reach the server together, and so share their reads.
//!
//! The tests use a router, which runs on their own thread. So the queries that a test starts without awaiting anything
//! arrive together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use http_body_util::BodyExt as _;
use raft_http::axum::Router;
use raft_http::axum::response::Response;
use raft_http::wire::Json;
use raft_http::{Access, Api};
use serde_json::Value;
use test_cluster::Cluster;
use tokio::time::timeout;
use tower_service::Service as _;

use super::merged::{JSON_LINES, serve};
use super::outage::{self, lose_majority};
use super::{Probe, add, answer, start};
use crate::support::{Connect as _, Counters, PATIENCE, eventually, in_time};

const LINEARIZABLE: &str = "/v1/queries";
const STALE: &str = "/v1/queries?stale=true";
/// How long a test waits for an answer that must not arrive.
const SILENCE: Duration = Duration::from_millis(200);

/// The future body of a response.
type Pending = BoxFuture<'static, Value>;

fn request(router: &Router, path: &str, query: Value) -> Pending {
    let request = http::Request::post(path).header("content-type", "application/json");
    let response = router
        .clone()
        .call(request.body(query.to_string()).unwrap());

    Box::pin(async {
        let body = response.await.unwrap().into_body().collect().await;
        serde_json::from_slice(&body.unwrap().to_bytes()).unwrap()
    })
}

/// Runs a request until its query waits in a group.
fn begin(router: &Router, path: &str, query: impl Into<Value>) -> Pending {
    let mut pending = request(router, path, query.into());
    assert_eq!((&mut pending).now_or_never(), None);
    pending
}

/// Returns a router for node 1, and the unfinished response to `query`. While that response exists, no query is alone.
async fn router(served: &Cluster, api: Api, query: impl Into<Value>) -> (Router, Response) {
    let router = raft_http::router(served.raft(1), api, Access::new().insecure(true));
    let mut router = router.await.unwrap();

    let request = http::Request::post(STALE).header("content-type", JSON_LINES);
    let request = request.body(query.into().to_string()).unwrap();
    let mut response = in_time(router.call(request)).await.unwrap();
    assert_eq!(response.status(), 200);
    in_time(response.body_mut().frame()).await;
    (router, response)
}

/// Returns an API that blocks the query `"wait"` until `probe` releases it.
fn probed_api(probe: &Arc<Probe>) -> Api {
    let probe = Arc::clone(probe);
    Api::new().blocking_queries(
        |counters: &Counters| Ok(counters.clone()),
        move |counters, query: String, now_ms| answer(&probe, &counters, &query, now_ms),
    )
}

#[tokio::test]
async fn each_query_of_a_group_has_its_own_outcome() {
    let served = serve(Api::new).await;
    let api = Api::new().queries(|_: &Counters, divisor: u64| 1_000_000 / divisor);
    let (router, _other) = router(&served, api, 1).await;

    let pending = (0..200).map(|divisor| begin(&router, LINEARIZABLE, divisor));
    let bodies = in_time(join_all(pending)).await;

    assert_eq!(bodies[0]["code"], "internal");
    for (divisor, body) in bodies.iter().enumerate().skip(1) {
        assert_eq!(body["value"], 1_000_000 / divisor);
    }
}

#[tokio::test]
async fn stale_and_linearizable_queries_share_no_read() {
    let served = lose_majority(outage::api::<()>).await;
    let (router, _other) = router(&served, outage::api::<()>(), ()).await;

    let stale_before = begin(&router, STALE, ());
    let linearizable = begin(&router, LINEARIZABLE, ());
    let stale_after = begin(&router, STALE, ());

    assert_eq!(in_time(stale_before).await["value"], 1);
    assert_eq!(in_time(stale_after).await["value"], 1);
    timeout(SILENCE, linearizable).await.unwrap_err();
}

#[tokio::test]
async fn a_query_does_not_use_a_confirmation_from_before_its_arrival() {
    let nodes = Cluster::in_folders(2).run_with(Counters::default);
    let mut served = nodes.await.serve(Api::of::<Counters>).await;
    add(&served.http(1), "a").await;
    let probe = Arc::new(Probe::default());
    let blocking = Arc::clone(&probe);
    let api = Api::new().queries(move |counters: &Counters, query: String| {
        answer(&blocking, counters, &query, 0).unwrap()
    });
    let (router, _other) = router(&served, api, "a").await;

    // The read of this group is confirmed, but has not returned.
    let confirmed = begin(&router, LINEARIZABLE, "wait");
    eventually(async || (probe.answering.load(SeqCst) == 1 + 1).then_some(())).await;

    served.kill(2).await;
    let late = begin(&router, LINEARIZABLE, "a");
    probe.released.store(1, SeqCst);

    assert_eq!(in_time(confirmed).await["value"], 1);
    timeout(SILENCE, late).await.unwrap_err();
}

#[tokio::test]
async fn a_dropped_or_blocked_request_affects_no_other_of_its_group() {
    let (served, _, probe) = start(|config| config).await;
    let (router, _other) = router(&served, probed_api(&probe), "a").await;

    let dropped = begin(&router, LINEARIZABLE, "a");
    let blocked = begin(&router, LINEARIZABLE, "wait");
    let quick = begin(&router, LINEARIZABLE, "a");
    drop(dropped);
    assert_eq!(in_time(quick).await["value"], 1);

    probe.released.store(1, SeqCst);
    assert_eq!(in_time(blocked).await["value"], 1);
    assert_eq!(probe.answering.load(SeqCst), 1 + 2);
}

#[tokio::test]
async fn a_runtime_that_has_stopped_holds_up_no_query_of_another() {
    let (served, _, probe) = start(|config| config).await;
    let (router, _other) = router(&served, probed_api(&probe), "a").await;

    let idle = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let stuck = {
        let _context = idle.enter();
        begin(&router, LINEARIZABLE, "a")
    };

    let body = timeout(PATIENCE, begin(&router, LINEARIZABLE, "a")).await;
    idle.shutdown_background();
    assert_eq!(body.unwrap()["value"], 1);
    assert_eq!(in_time(stuck).await["status"], 503);
}

#[tokio::test]
async fn a_query_behind_slow_ones_fails_after_its_timeout() {
    let (served, _, _) = start(|config| config.propose_timeout(Duration::from_secs(4))).await;
    let slow = |_: &Counters, (): ()| std::thread::sleep(Duration::from_millis(400));
    let (router, _other) = router(&served, Api::new().queries(slow), ()).await;

    let pending = (0..16).map(|_| begin(&router, STALE, ()));
    let bodies = in_time(join_all(pending)).await;
    assert_eq!(bodies[15]["status"], 503, "{}", bodies[15]);
}

#[tokio::test]
async fn answers_count_towards_the_memory_limit_before_their_requests_continue() {
    let large = Json::new(&"x".repeat(5 << 20)).unwrap();
    let api = Api::new().blocking_queries(
        |_: &Counters| Ok(()),
        move |(), is_large: bool, _| Ok(is_large.then(|| large.clone())),
    );
    let served = serve(Api::new).await;
    let (router, _other) = router(&served, api, false).await;

    // Nine answers fit into 48 MiB. The queries run on other threads, so a further one can overtake some of them.
    let mut waiting: Vec<_> = (0..9).map(|_| begin(&router, STALE, true)).collect();
    eventually(async || {
        waiting.push(begin(&router, STALE, true));
        (begin(&router, STALE, true).await["code"] == "busy").then_some(())
    })
    .await;

    let small = begin(&router, STALE, false);
    assert_eq!(in_time(small).await.get("value"), Some(&Value::Null));
}

#[tokio::test]
async fn a_later_query_does_not_overtake_a_group_that_waits_for_permits() {
    let (served, _, probe) = start(|config| config).await;
    let pins = AtomicUsize::new(0);
    let blocking = Arc::clone(&probe);
    let api = Api::new().blocking_queries(
        move |counters: &Counters| Ok((pins.fetch_add(1, SeqCst), counters.clone())),
        move |(position, counters), query: String, now_ms| {
            answer(&blocking, &counters, &query, now_ms).map(|_| position)
        },
    );
    let (router, _other) = router(&served, api, "a").await;

    let _earlier: Vec<_> = (0..64).map(|_| begin(&router, STALE, "wait")).collect();
    eventually(async || (probe.answering.load(SeqCst) == 1 + 16).then_some(())).await;
    let mut later = begin(&router, STALE, "a");
    timeout(SILENCE, &mut later).await.unwrap_err();
    probe.released.store(1, SeqCst);

    // The 16 queries that have permits at the same time can start in any order.
    let position = in_time(later).await["value"].as_u64().unwrap();
    assert!(position > 64 - 16, "{position}");
}

/// An answer whose encoding waits until the probe releases it, if there is a probe.
struct Encoded(Option<Arc<Probe>>);

impl serde::Serialize for Encoded {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if let Some(probe) = &self.0 {
            let counters = Counters([("a".to_owned(), 1)].into());
            answer(probe, &counters, "wait", 0).unwrap();
        }
        to.serialize_u8(1)
    }
}

fn api_with_slow_answers(probe: &Arc<Probe>) -> Api {
    let probe = Arc::clone(probe);
    Api::new()
        .queries(move |_: &Counters, is_slow: bool| Encoded(is_slow.then(|| Arc::clone(&probe))))
}

#[tokio::test]
async fn an_answer_that_is_slow_to_encode_delays_no_other_of_its_group() {
    let served = serve(Api::new).await;
    let probe = Arc::new(Probe::default());
    let (router, _other) = router(&served, api_with_slow_answers(&probe), false).await;

    let slow = begin(&router, LINEARIZABLE, true);
    let quick: Vec<_> = (0..40)
        .map(|_| begin(&router, LINEARIZABLE, false))
        .collect();
    let slow = std::thread::spawn(|| raft_actor::block_on(slow));

    let began = std::time::Instant::now();
    for body in join_all(quick).await {
        assert_eq!(body["value"], 1);
    }
    assert!(began.elapsed() < PATIENCE, "the quick answers have waited");

    probe.released.store(1, SeqCst);
    assert_eq!(slow.join().unwrap()["value"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_leaves_a_thread_that_another_task_blocks() {
    let served = serve(Api::new).await;
    let api = Api::new().queries(|_: &Counters, (): ()| 1);
    let (router, _other) = router(&served, api, ()).await;

    // One thread is occupied until the other is blocked, so that it takes no task earlier.
    let (blocking, is_blocked) = std::sync::mpsc::channel::<()>();
    let (occupying, is_occupied) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        occupying.send(()).unwrap();
        let _ = is_blocked.recv();
    });
    is_occupied.await.unwrap();

    // The task of the group runs first, because it was spawned last. It then waits for further queries.
    let (release, is_released) = std::sync::mpsc::channel::<()>();
    let (sender, pending) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        tokio::spawn(async move {
            drop(blocking);
            let _ = is_released.recv();
        });
        let _ = sender.send(begin(&router, STALE, ()));
    });

    assert_eq!(in_time(pending.await.unwrap()).await["value"], 1);
    drop(release);
}
