//! Typed commands for a log without a state machine.

use std::net::IpAddr;

use raft_actor::{Position, Propose};
use raft_http::Api;
use serde::{Deserialize, Serialize};
use serde_json::json;
use test_cluster::Cluster;

use crate::support::{Connect as _, in_time};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Command {
    Post {
        text: String,
    },
    /// Serde reads this variant from JSON, but not from MessagePack.
    Ban {
        ip: IpAddr,
    },
}

#[tokio::test]
async fn only_commands_that_a_subscriber_can_decode_reach_the_log() {
    let nodes = Cluster::in_folders(1).run().await;
    let api = || Api::of_commands::<Command>();
    let served = nodes.serve(api).await;
    let http = served.http(1);
    let raw = http.with("content-type", "application/octet-stream");

    for invalid in [
        json!("text"),
        json!({ "kind": "Post", "text": 1 }),
        json!({ "kind": "Post", "text": "a", "title": "b" }),
        json!({ "kind": "Ban", "ip": "127.0.0.1" }),
    ] {
        assert_eq!(http.post("/v1/commands", invalid).await.status, 400);
    }
    assert_eq!(raw.send("POST", "/v1/commands", "text").await.status, 400);
    let batch = json!({ "commands": [{ "command_base64": "dGV4dA==" }] });
    let outcomes = http.post("/v1/batches", batch).await.ok();
    assert!(outcomes.to_string().contains("is invalid"), "{outcomes}");

    let post = |text: &str| Command::Post { text: text.into() };
    http.post("/v1/commands", json!(post("json"))).await.ok();
    let bytes = b"\x82\xa4kind\xa4Post\xa4text\xa5bytes".as_slice();
    raw.send("POST", "/v1/commands", bytes).await.ok();
    served
        .raft(1)
        .propose(Propose::of(&post("rust")).unwrap())
        .await
        .unwrap();

    let log = http.get("/v1/log?after=start").await.ok().to_string();
    let (_, mut events) = served.raft(1).channels(Position::Start).await.unwrap();
    for expected in ["json", "bytes", "rust"].map(post) {
        let event = in_time(events.recv()).await.unwrap();
        assert!(log.contains(&json!(expected).to_string()), "{log}");
        assert_eq!(event.command_as(), Ok(expected));
    }
}
