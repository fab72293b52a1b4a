//! Runs three processes of `documents`.

#![cfg(feature = "rocksdb")]

mod needs_mount;

use std::path::Path;
use std::process::Command;

use processes::{Capture, Process, Signal};
use serde_json::{Value, json};
use test_support::http;
use test_support::{TIMEOUT, wait_for};

use crate::patient_command;

const DOCUMENTS: &str = env!("CARGO_BIN_EXE_documents");

/// A process of `documents`, which is killed when this value is dropped.
struct Node {
    process: Process,
    output: Capture,
}

impl Node {
    fn start(folder: &Path, port: u16, start: &str) -> Self {
        Self::start_command(patient_command(DOCUMENTS), folder, port, start)
    }

    fn start_command(mut command: Command, folder: &Path, port: u16, start: &str) -> Self {
        command.current_dir(folder);
        command.args(["--http=127.0.0.1:0", "--cluster-start", start]);
        command.args([format!("--at=127.0.0.1:{port}"), format!("--data={port}")]);
        let output = Capture::in_memory().unwrap();
        command.stdout(output.stdio().unwrap());
        let process = Process::start("documents", command, Capture::in_memory().ok()).unwrap();
        Self { process, output }
    }

    /// Returns the body of the response, or `None` if the server has not started.
    fn request(&self, method_and_path: &str, body: &str) -> Option<String> {
        let port = http::port_in(&self.output.text())?;
        Some(http::exchange(port, method_and_path, &[], body).unwrap().1)
    }

    /// Repeats a request while its status is 503, which means that it had no effect. Returns the body of the response.
    fn post(&self, route: &str, body: &Value) -> Value {
        let attempt = || {
            let body = self.request(&format!("POST /v1/{route}"), &body.to_string())?;
            Some(serde_json::from_str::<Value>(&body).unwrap()).filter(|body| body["status"] != 503)
        };
        wait_for(TIMEOUT, attempt)
            .unwrap_or_else(|| panic!("{}", self.process.error_with_log("does not answer")))
    }

    fn put(&self, id: &str, colour: &str, if_revision: Option<u64>) -> Value {
        let put = json!({"id": id, "document": {"colour": colour}, "if_revision": if_revision});
        self.post("commands", &json!({"Put": put}))
    }

    /// Returns the ids of the blue documents.
    fn find(&self, after: Option<&str>) -> Vec<Value> {
        let find = json!({"Find": {"field": "colour", "equals": "blue", "after": after}});
        let answer = self.post("queries", &find);
        answer["value"]
            .as_array()
            .unwrap()
            .iter()
            .map(|document| document["id"].clone())
            .collect()
    }
}

#[test]
fn documents_reach_all_nodes_and_survive_kills() {
    let folder = tempfile::tempdir().unwrap();
    let port = test_support::free_ports(3).unwrap()[0];
    let join = format!("join=127.0.0.1:{port}");
    let start = |n: u16| Node::start(folder.path(), port + n, if n == 0 { "lead" } else { &join });
    let first = start(0);
    assert_eq!(first.put("sky", "grey", Some(0))["response"], 1);
    let nodes = [first, start(1), start(2)];
    assert_eq!(nodes[1].put("sky", "blue", Some(1))["response"], 2);
    let refused = nodes[2].put("sky", "red", Some(1));
    assert_eq!(refused["reason"], "the revision is 2");
    for (id, colour) in [("sea", "blue"), ("ink", "blue"), ("sun", "yellow")] {
        assert_eq!(nodes[2].put(id, colour, None)["response"], 1);
    }
    let deleted = nodes[0].post("commands", &json!({"Delete": {"id": "ink"}}));
    assert_eq!(deleted["response"], 0);

    drop(nodes);
    for node in &[0, 1, 2].map(start) {
        let sky = node.post("queries", &json!({"Get": {"id": "sky"}}));
        assert_eq!(sky["value"]["document"], json!({"colour": "blue"}));
        assert_eq!(sky["value"]["revision"], 2);
        assert_eq!(node.find(None), ["sea", "sky"]);
        assert_eq!(node.find(Some("sea")), ["sky"]);
    }
}

#[test]
fn unknown_fields_are_refused_and_sighup_reloads() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(
        folder.path(),
        test_support::free_ports(1).unwrap()[0],
        "lead",
    );
    assert_eq!(node.put("sky", "blue", None)["response"], 1);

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
        assert_eq!(node.post(route, &body)["status"], 400, "{body}");
    }

    node.process.signal(Signal::HUP);
    wait_for(TIMEOUT, || node.process.read_log().find("received SIGHUP")).unwrap();
    assert_eq!(node.find(None), ["sky"]);
}
