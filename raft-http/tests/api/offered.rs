//! A server offers only the routes that its program has asked for, and refuses unknown fields.

use raft_actor::{EntryContext, SimpleStateMachine};
use raft_http::{Access, Api, Right};
use serde::{Deserialize, Serialize};
use serde_json::json;
use test_cluster::Cluster;

use crate::support::{Connect as _, Counters, Http, counters_api};

const CLIENT: &str = "the-token-of-a-client";
const ADMIN: &str = "the-token-of-an-administrator";

#[derive(Default, Serialize, Deserialize)]
struct Sum(u64);

impl SimpleStateMachine for Sum {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, _: EntryContext, number: u64) {
        self.0 += number;
    }
}

/// Starts a node, and returns it with a client that may read and write.
async fn serve<M: SimpleStateMachine + Default>(api: impl Fn() -> Api) -> (Cluster, Http) {
    let access = Access::new()
        .token(CLIENT, [Right::Read, Right::Write])
        .token(ADMIN, [Right::Admin]);
    let nodes = Cluster::in_folders(1).run_with(M::default).await;
    let served = nodes
        .serve_with(api, |config| config.access(access.clone()))
        .await;
    let client = served
        .http(1)
        .with("authorization", &format!("Bearer {CLIENT}"));
    (served, client)
}

async fn assert_accepts_no_commands(http: &Http) {
    for (method, path, content_type, body) in [
        ("POST", "/v1/commands", "application/json", "5"),
        ("POST", "/v1/commands", "application/octet-stream", "5"),
        (
            "POST",
            "/v1/batches",
            "application/json",
            r#"{"commands": [{"command": 5}]}"#,
        ),
        ("POST", "/v1/sessions", "application/json", "{}"),
        (
            "DELETE",
            "/v1/proposals/00000000-2.1",
            "application/json",
            "",
        ),
    ] {
        let answer = http
            .with("content-type", content_type)
            .send(method, path, body)
            .await;
        let problem = answer.problem(404, "not_found", "none");
        assert!(
            problem["detail"].to_string().contains("`Api::of`"),
            "{problem}"
        );
    }

    let description = http.get("/v1/openapi.json").await.ok();
    assert!(description["paths"]["/v1/commands"].is_null());
}

#[tokio::test]
async fn without_its_command_type_a_typed_node_accepts_no_commands_and_hides_its_log() {
    let (served, client) = serve::<Sum>(|| Api::new().queries(|sum: &Sum, (): ()| sum.0)).await;
    served.raft(1).apply::<Sum>(&53).await.unwrap();

    assert_accepts_no_commands(&client).await;
    assert_eq!(
        client.post("/v1/queries", json!(null)).await.ok()["value"],
        53
    );
    assert_eq!(client.get("/v1/log").await.status, 403);

    // As text, the command would be the JSON `5`.
    let admin = client.with("authorization", &format!("Bearer {ADMIN}"));
    let entry = &admin.get("/v1/log").await.ok()["entries"][0];
    assert_eq!(
        (&entry["command"], &entry["command_base64"]),
        (&json!(null), &json!("NQ=="))
    );
}

#[tokio::test]
async fn a_node_that_is_served_by_its_address_is_restricted_too() {
    let (served, _) = serve::<Sum>(Api::new).await;
    let server = raft_http::serve("127.0.0.1:0", served.raft(1).addr(), Api::new())
        .await
        .unwrap();
    assert_accepts_no_commands(&Http::new(server.addresses()[0])).await;
}

#[tokio::test]
async fn a_program_can_close_the_commands_or_the_log() {
    let (_served, client) = serve::<Sum>(|| Api::of::<Sum>().without_commands()).await;
    assert_accepts_no_commands(&client).await;
    client.get("/v1/log").await.ok();

    let (_served, client) = serve::<Sum>(|| Api::of::<Sum>().without_log()).await;
    client.post("/v1/commands", json!(5)).await.ok();
    client
        .get("/v1/log")
        .await
        .problem(404, "not_found", "none");
}

#[tokio::test]
async fn unknown_fields_are_refused_unless_the_program_ignores_them() {
    let misspelt = json!({"key": "a", "by": 1, "ifAbsent": true});

    let (_served, client) = serve::<Counters>(counters_api).await;
    let answer = client.post("/v1/commands", misspelt.clone()).await;
    let problem = answer.problem(400, "invalid", "none");
    assert!(
        problem["detail"].to_string().contains("ifAbsent"),
        "{problem}"
    );

    let (_served, client) = serve::<Counters>(|| counters_api().ignore_unknown_fields()).await;
    assert_eq!(
        client.post("/v1/commands", misspelt).await.ok()["response"],
        1
    );
}
