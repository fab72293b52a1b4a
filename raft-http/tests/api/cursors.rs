//! The routes that list and delete cursors.

use raft_actor::Position;
use serde_json::json;

use crate::support::{Connect as _, eventually, serve_counters};

const FORGET: &str = "/v1/node/forget-cursor";

#[tokio::test]
async fn a_cursor_is_listed_and_can_be_deleted_once_it_is_unused() {
    let served = serve_counters(1).await;
    let http = served.http(1);
    let name = "../a b";
    let cursor = Position::Cursor(name.into());
    let updates = served.raft(1).updates(cursor).await.unwrap();

    let list = http.get("/v1/node/cursors").await.ok();
    assert_eq!(list["node"], "1");
    assert_eq!(list["cursors"][0]["name"], name);
    assert_eq!(list["cursors"][0]["is_in_use"], true);
    let in_use = http.post(FORGET, json!({ "name": name })).await;
    in_use.problem(409, "conflict", "none");

    drop(updates);
    eventually(async || {
        let list = http.get("/v1/node/cursors").await.ok();
        (list["cursors"][0]["is_in_use"] == false).then_some(())
    })
    .await;

    let path = format!("{FORGET}?dry_run=true");
    let no_dry_run = http.post(&path, json!({ "name": name })).await;
    no_dry_run.problem(400, "invalid", "none");

    http.post(FORGET, json!({ "name": name })).await.ok();
    assert_eq!(
        http.get("/v1/node/cursors").await.ok()["cursors"],
        json!([])
    );
    let repeated = http.post(FORGET, json!({ "name": name })).await;
    repeated.problem(404, "not_found", "none");
}
