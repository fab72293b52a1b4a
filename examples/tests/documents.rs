//! Runs three processes of `documents`.

#![cfg(feature = "rocksdb")]

mod needs_mount;

use processes::{Cluster, Node, Signal};
use serde_json::{Value, json};
use test_support::http;

const DOCUMENTS: &str = env!("CARGO_BIN_EXE_documents");

fn new_cluster(program: &str, size: usize) -> Cluster {
    let cluster = Cluster::new(program, size).unwrap();
    cluster.led_by_first().with_http()
}

/// Returns the body of the response, or `None` if the node has not started.
fn request(node: &Node, method_and_path: &str, body: &str) -> Option<String> {
    let port = http::port_in(&node.output())?;
    Some(http::exchange(port, method_and_path, &[], body).unwrap().1)
}

/// Repeats a request while its status is 503, which means that it had no effect. Returns the body of the response.
fn post(node: &Node, route: &str, body: &Value) -> Value {
    let attempt = || {
        let body = request(node, &format!("POST /v1/{route}"), &body.to_string())?;
        Some(serde_json::from_str::<Value>(&body).unwrap()).filter(|body| body["status"] != 503)
    };
    node.wait_for("an answer", attempt).unwrap()
}

fn put(node: &Node, id: &str, colour: &str, if_revision: Option<u64>) -> Value {
    let put = json!({"id": id, "document": {"colour": colour}, "if_revision": if_revision});
    post(node, "commands", &json!({"Put": put}))
}

/// Returns the ids of the blue documents.
fn find(node: &Node, after: Option<&str>) -> Vec<Value> {
    let find = json!({"Find": {"field": "colour", "equals": "blue", "after": after}});
    let answer = post(node, "queries", &find);
    answer["value"]
        .as_array()
        .unwrap()
        .iter()
        .map(|document| document["id"].clone())
        .collect()
}

#[test]
fn documents_reach_all_nodes_and_survive_kills() {
    let mut cluster = new_cluster(DOCUMENTS, 3);
    let first = cluster[0].start().unwrap();
    assert_eq!(put(first, "sky", "grey", Some(0))["response"], 1);
    cluster[1].start().unwrap();
    cluster[2].start().unwrap();
    assert_eq!(put(&cluster[1], "sky", "blue", Some(1))["response"], 2);
    let refused = put(&cluster[2], "sky", "red", Some(1));
    assert_eq!(refused["reason"], "the revision is 2");
    for (id, colour) in [("sea", "blue"), ("ink", "blue"), ("sun", "yellow")] {
        assert_eq!(put(&cluster[2], id, colour, None)["response"], 1);
    }
    let deleted = post(&cluster[0], "commands", &json!({"Delete": {"id": "ink"}}));
    assert_eq!(deleted["response"], 0);

    cluster.restart().unwrap();
    for node in &cluster.nodes {
        let sky = post(node, "queries", &json!({"Get": {"id": "sky"}}));
        assert_eq!(sky["value"]["document"], json!({"colour": "blue"}));
        assert_eq!(sky["value"]["revision"], 2);
        assert_eq!(find(node, None), ["sea", "sky"]);
        assert_eq!(find(node, Some("sea")), ["sky"]);
    }
}

#[test]
fn unknown_fields_are_refused_and_sighup_reloads() {
    let cluster = new_cluster(DOCUMENTS, 1).start().unwrap();
    let node = &cluster[0];
    assert_eq!(put(node, "sky", "blue", None)["response"], 1);

    for (route, body) in [
        (
            "commands",
            json!({"Put": {"id": "sky", "document": {}, "revision": 0}}),
        ),
        (
            "commands",
            json!({"Delete": {"id": "sky", "if_revision": 7}}),
        ),
        (
            "queries",
            json!({"Find": {"field": "colour", "equals": "blue", "before": "a"}}),
        ),
    ] {
        assert_eq!(post(node, route, &body)["status"], 400, "{body}");
    }

    node.process().signal(Signal::HUP);
    node.wait_for_log("received SIGHUP").unwrap();
    assert_eq!(find(node, None), ["sky"]);
}
