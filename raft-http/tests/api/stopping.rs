//! Requests that still wait when the server stops.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};

use raft_http::axum::Router;
use raft_http::axum::routing::any;
use raft_http::{Access, Api, Right};
use serde_json::json;
use test_cluster::Cluster;
use test_support::asynchronous::wait_until;

use crate::proxies::add;
use crate::support::{Connect as _, Counters, in_time};

const ORIGIN: &str = "https://app.example";

#[tokio::test]
async fn waiting_requests_to_own_routes_are_answered() {
    let waiting = Arc::new(AtomicUsize::new(0));
    let api = || {
        let waiting = Arc::clone(&waiting);
        let wait = async move || {
            waiting.fetch_add(1, SeqCst);
            pending::<()>().await;
        };
        Api::new().routes(Right::Write, Router::new().route("/wait", any(wait)))
    };
    let nodes = Cluster::in_folders(1).run().await;
    let access = Access::new().allow_origin(ORIGIN);
    let mut cluster = nodes
        .serve_with(api, |config| config.access(access.clone()))
        .await;

    let page = cluster.http(1).with("origin", ORIGIN);
    let event_source = page.with("accept", "text/event-stream");
    let stop = async {
        wait_until("three requests", async || waiting.load(SeqCst) == 3).await;
        in_time(cluster.servers.remove(&1).unwrap().shutdown()).await;
    };
    let (poll, write, stream, ()) = tokio::join!(
        page.get("/wait"),
        page.post("/wait", json!(1)),
        event_source.get("/wait"),
        stop
    );

    assert_eq!(poll.headers["access-control-allow-origin"], ORIGIN);
    poll.problem(503, "shutting_down", "none");
    write.problem(504, "outcome_unknown", "unknown");

    // `EventSource` reconnects only after the status 200.
    assert_eq!(stream.status, 200);
    assert!(stream.bytes.starts_with(b"event: end\n"), "{stream:?}");
}

#[tokio::test]
async fn waiting_queries_commands_and_batches_are_answered() {
    // The query blocks the state machine until `_release` is dropped, so the commands wait too.
    let (release, released) = mpsc::channel::<()>();
    let released = Arc::new(Mutex::new(released));
    let api = || {
        let released = Arc::clone(&released);
        Api::of::<Counters>()
            .queries(move |_: &Counters, (): ()| released.lock().unwrap().recv().is_ok())
    };
    let nodes = Cluster::in_folders(1).run_with(Counters::default).await;
    let mut cluster = nodes.serve(api).await;
    let _release = release;

    let http = cluster.http(1);
    let opened = http.send("POST", "/v1/sessions", "").await.ok();
    let id = |sequence: u64| format!("{}.{sequence}", opened["session"].as_str().unwrap());
    let with_id = http.with("raft-proposal", &id(1));
    let batch =
        json!({"commands": [{"proposal": id(2), "command": add(1)}, {"command": "invalid"}]});

    let writes = async {
        wait_until("the query", async || released.try_lock().is_err()).await;
        let stop = async {
            let raft = cluster.raft(1);
            let both_wait = async || raft.status().await.unwrap().proposals_waiting == 2;
            wait_until("the commands", both_wait).await;
            in_time(cluster.servers.remove(&1).unwrap().shutdown()).await;
        };
        tokio::join!(
            with_id.post("/v1/commands", add(1)),
            http.post("/v1/batches", batch),
            stop
        )
    };
    let (query, (command, batch, ())) = tokio::join!(http.post("/v1/queries", json!(null)), writes);

    query.problem(503, "shutting_down", "none");
    let problem = command.problem(504, "outcome_unknown", "unknown");
    assert_eq!(problem["proposal"], id(1));

    // An error for the whole batch would mean that it has proposed nothing.
    let results = &batch.ok()["results"];
    assert_eq!(results[0]["error"]["code"], "outcome_unknown");
    assert_eq!(results[0]["error"]["proposal"], id(2));
    assert_eq!(results[1]["error"]["effect"], "none");
}
