//! Queries on a node that has lost its majority.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::FutureExt as _;
use raft_http::{Access, Api};
use serde::de::DeserializeOwned;
use serde_json::json;
use test_cluster::Cluster;
use tokio::task::JoinSet;
use tower_service::Service as _;

use super::merged::Lines;
use super::{add, query};
use crate::support::{Connect as _, Counters, PATIENCE, eventually, in_time};

/// Answers each query with the counter `a`.
pub(super) fn api<Q: DeserializeOwned + Send + 'static>() -> Api {
    Api::of::<Counters>().blocking_queries(
        |counters: &Counters| Ok(counters.0.get("a").copied()),
        |value, _: Q, _| Ok(value),
    )
}

/// Starts two nodes whose counter `a` is 1, and kills node 2. No read times out during a test.
pub(super) async fn lose_majority(api: fn() -> Api) -> Cluster {
    let nodes = Cluster::in_folders(2)
        .configure(|config| config.propose_timeout(10 * PATIENCE))
        .run_with(Counters::default);
    let mut served = nodes.await.serve(api).await;

    add(&served.http(1), "a").await;
    served.raft(1).read_index().await.unwrap();
    served.kill(2).await;
    served
}

#[tokio::test]
async fn queries_that_wait_for_a_majority_do_not_block_a_stale_query() {
    static RECEIVED: AtomicUsize = AtomicUsize::new(0);

    /// A query that counts how often the server has parsed it.
    struct Counted;
    impl<'de> serde::Deserialize<'de> for Counted {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            RECEIVED.fetch_add(1, SeqCst);
            String::deserialize(from).map(|_| Self)
        }
    }

    let mut served = lose_majority(api::<Counted>).await;
    let http = served.http(1);

    let mut merged = Lines::open(&http, "", &[r#""a""#; 100]).await;
    let mut single = JoinSet::new();
    for _ in 0..100 {
        let http = http.clone();
        single.spawn(async move { query(&http, "a").await });
    }
    eventually(async || (RECEIVED.load(SeqCst) == 200).then_some(())).await;

    let stale = http.post("/v1/queries?stale=true", json!("a")).await;
    assert_eq!(stale.ok()["value"], 1);
    let stale = Lines::open(&http, "?stale=true", &[r#""a""#]).await;
    assert_eq!(stale.all().await[0]["result"]["value"], 1);
    assert!(single.try_join_next().is_none());
    assert!(merged.next().now_or_never().is_none());

    served.restart(2).await;
    for answer in single.join_all().await {
        assert_eq!(answer.ok()["value"], 1);
    }
    for line in merged.all().await {
        assert_eq!(line["result"]["value"], 1, "{line}");
    }
}

#[tokio::test]
async fn waiting_requests_have_a_limit_that_leaves_room_for_stale_reads() {
    let served = lose_majority(api::<()>).await;
    // A router needs no connections.
    let mut router = raft_http::router(served.raft(1), api::<()>(), Access::new().insecure(true))
        .await
        .unwrap();
    let mut post = |path| {
        let request = http::Request::post(path).header("content-type", "application/json");
        router.call(request.body("null".to_owned()).unwrap())
    };
    assert_eq!(
        in_time(post("/v1/queries?stale=true"))
            .await
            .unwrap()
            .status(),
        200
    );

    let mut requests = JoinSet::new();
    for _ in 0..8001 {
        requests.spawn(post("/v1/queries"));
        tokio::task::yield_now().await;
    }

    let refused = in_time(requests.join_next()).await.unwrap().unwrap();
    assert_eq!(refused.unwrap().status(), 503);
    assert_eq!(
        in_time(post("/v1/queries?stale=true"))
            .await
            .unwrap()
            .status(),
        200
    );
    assert!(requests.try_join_next().is_none());
}

#[tokio::test]
async fn abandoned_merged_queries_count_as_errors() {
    let served = lose_majority(api::<()>).await;
    drop(Lines::open(&served.http(1), "", &["null"; 7]).await);

    let expected = "route=\"/v1/queries\",status=\"503\"} 7\n";
    eventually(async || served.raft(1).metrics().contains(expected).then_some(())).await;
}
