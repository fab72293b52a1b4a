//! Checks that the current programs can open data folders that earlier commits wrote.
//!
//! First, `raftctl` must print what it printed then. Then nodes start on the folders, and must have all
//! acknowledged data and accept more.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use harness::chat::node::{Node, NodeArgs};
use harness::chat::output::Delivery;
use harness::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use harness::replicas::protocol::{ErrorReply, Reply, Request};
use serde_json::Value;
use tempfile::TempDir;
use test_support::free_ports;

use crate::archives::{archive_of_first_release, archives, unpack};
use crate::{WAIT, program, run};

/// Runs `raftctl --json` in `folder`, and parses each line of its output.
fn raftctl_json(folder: &Path, arguments: &[&str]) -> Vec<Value> {
    let mut command = Command::new(program("raftctl"));
    let (_, output, error) = run(command.arg("--json").args(arguments).current_dir(folder));
    assert!(!output.is_empty(), "{arguments:?}: {error}");
    let lines = output.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().unwrap()
}

fn recorded(folder: &Path, name: &str) -> Vec<Value> {
    let lines = fs::read_to_string(folder.join(name)).unwrap();
    let lines = lines.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().unwrap()
}

/// Whether the current output `now` contains all of the recorded output `then`. It may have additional fields.
fn contains(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            then.iter()
                .all(|(key, then)| match (key.as_str(), now.get(key)) {
                    // The size of the files may differ.
                    ("disk", now) => now.is_some(),
                    // Human-readable text may change. `data_hex` has the bytes of the preview.
                    ("refusal" | "says" | "preview", Some(now)) => now.is_null() == then.is_null(),
                    (_, now) => now.is_some_and(|now| contains(now, then)),
                })
        }
        (Value::Array(now), Value::Array(then)) => {
            now.len() == then.len() && now.iter().zip(then).all(|(now, then)| contains(now, then))
        }
        _ => now == then,
    }
}

fn assert_contains(now: &[Value], then: &[Value]) {
    assert!(now.len() >= then.len(), "{now:#?}\nwere {then:#?}");
    for (now, then) in now.iter().zip(then) {
        assert!(contains(now, then), "{now:#}\nwas {then:#}");
    }
}

/// Compares raftctl's output with the recording, before any node has run on the folders.
pub(crate) fn check_before_start(folder: &Path, nodes: u64) {
    for id in 1..=nodes {
        let node = format!("node{id}");
        for (name, arguments) in [
            ("status", &["log", "status"][..]),
            ("members", &["members"]),
            ("entries", &["log", "entries", "--data"]),
        ] {
            let now = raftctl_json(folder, &[arguments, &[&node]].concat());
            let then = recorded(folder, &format!("{node}.{name}"));
            assert_eq!(now.len(), then.len(), "{name} of {node}");
            assert_contains(&now, &then);
        }
        let verified = raftctl_json(folder, &["log", "verify", &node]);
        assert_eq!(verified[0]["whole"], true, "{verified:?}");
    }
}

/// Checks that the logs still start with the recorded entries after nodes have run on the folders.
fn check_after_run(folder: &Path, nodes: impl IntoIterator<Item = u64>) {
    for id in nodes {
        let node = format!("node{id}");
        let now = raftctl_json(folder, &["log", "entries", "--data", &node]);
        let mut then = recorded(folder, &format!("{node}.entries"));
        // An entry's age is counted from the end of the log, which has moved.
        for entry in &mut then {
            entry.as_object_mut().unwrap().remove("age_ms");
        }
        assert_contains(&now, &then);
    }
}

/// The recorded deliveries, each with index, sender and text.
fn messages(folder: &Path) -> Vec<String> {
    let messages = fs::read_to_string(folder.join("messages")).unwrap();
    messages.lines().map(str::to_owned).collect()
}

/// Starts `demo-chat` on the folder of node `id`.
fn start(folder: &Path, id: u64, peers: &str, at: Option<Addresses>) -> Arc<Node> {
    let spec = NodeArgs {
        program_path: program("demo-chat"),
        id,
        sender_name: format!("again{id}"),
        peers: peers.to_owned(),
        address_and_join_list: at,
        data_folder: folder.join(format!("node{id}")),
        extra_args: Vec::new(),
        log_path: folder.join(format!("node{id}.log")),
    };
    Arc::new(Node::start(spec).unwrap())
}

type Addresses = (String, Option<String>);

/// Asserts that the node's first deliveries are the recorded ones.
fn assert_delivers(node: &Node, then: &[String]) {
    let what = format!("{} messages", then.len());
    let now = node.wait(WAIT, &what, |printed| {
        let now = printed.deliveries.get(..then.len())?;
        let line = |d: &Delivery| format!("{}\t{}\t{}", d.index, d.from, d.text);
        Some(now.iter().map(line).collect::<Vec<_>>())
    });
    assert_eq!(now.unwrap(), then);
}

/// Checks that every node delivers the recorded messages and accepts a new one, and then shuts all down.
fn check_nodes(nodes: &[Arc<Node>], then: &[String]) {
    for node in nodes {
        assert_delivers(node, then);
        node.send_and_wait(&format!("node {} is back", node.args.id), WAIT)
            .unwrap();
    }
    for node in nodes.iter().rev() {
        node.send_command("/quit");
        assert_eq!(node.wait_exit(WAIT).unwrap().code(), Some(0));
    }
}

/// The folder belongs to a single node that was started twice.
#[test]
fn opens_folder_of_a_single_node() {
    let folder = unpack(&archive_of_first_release("lead"));
    let folder = folder.path();
    check_before_start(folder, 1);
    let at = test_support::free_address();
    let node = start(folder, 1, "", Some((at, None)));
    check_nodes(&[node], &messages(folder));
    check_after_run(folder, [1]);
}

/// Three nodes that were started with a list of peers.
#[test]
fn opens_folders_of_a_static_cluster() {
    let folder = unpack(&archive_of_first_release("peers"));
    let folder = folder.path();
    check_before_start(folder, 3);
    let ports = free_ports(3).unwrap();
    let peers = (1..).zip(ports);
    let peers: Vec<_> = peers.map(|(id, p)| format!("{id}=127.0.0.1:{p}")).collect();
    let nodes = [1, 2, 3].map(|id| start(folder, id, &peers.join(","), None));
    check_nodes(&nodes, &messages(folder));
    check_after_run(folder, 1..=3);
}

/// Node 1 created the cluster, and nodes 2 to 5 joined, node 5 as a permanent learner. Node 4 was removed.
#[test]
fn opens_folders_after_membership_changes() {
    for archive in archives("members") {
        check_membership_folders(&unpack(&archive));
    }
}

fn check_membership_folders(folder: &TempDir) {
    let folder = folder.path();
    check_before_start(folder, 5);
    // All nodes have new addresses, and find each other through node 1.
    let ports = free_ports(5).unwrap();
    let at = |id: usize| format!("127.0.0.1:{}", ports[id - 1]);
    let join = |id: usize| {
        let by = (id > 1).then(|| at(1));
        start(folder, id as u64, "", Some((at(id), by)))
    };
    let first = join(1);
    // Wait until node 1 is ready for the others.
    first.status(WAIT).unwrap();
    let nodes = [first, join(2), join(3), join(5)];
    let removed = join(4);
    assert_eq!(removed.wait_exit(WAIT).unwrap().code(), Some(3));
    for node in &nodes {
        assert_delivers(node, &messages(folder));
    }
    let members = nodes[1].query_members(WAIT).unwrap().members;
    let roles = members.iter().map(|m| (m.id, m.role.as_deref().unwrap()));
    let voters = [1, 2, 3].map(|id| (id, "voter"));
    let expected: Vec<_> = voters.into_iter().chain([(5, "learner")]).collect();
    assert_eq!(roles.collect::<Vec<_>>(), expected);
    check_nodes(&nodes, &messages(folder));
    check_after_run(folder, [1, 2, 3, 5]);
}

/// The node was killed with SIGKILL while it wrote.
#[test]
fn opens_folder_of_a_killed_node() {
    for archive in archives("killed") {
        check_killed_folder(&unpack(&archive));
    }
}

fn check_killed_folder(folder: &TempDir) {
    let folder = folder.path();
    check_before_start(folder, 1);
    let messages = messages(folder);
    let acks = fs::read_to_string(folder.join("acks")).unwrap();
    for ack in acks.lines() {
        let index = ack.rsplit(' ').next().unwrap();
        let is_it = |message: &String| message.split('\t').next() == Some(index);
        assert!(messages.iter().any(is_it), "{ack}");
    }
    let at = test_support::free_address();
    let node = start(folder, 1, "", Some((at, None)));
    check_nodes(&[node], &messages);
    check_after_run(folder, [1]);
}

#[test]
fn restores_a_backup_file() {
    for archive in archives("backup") {
        check_backup(&unpack(&archive));
    }
}

fn check_backup(folder: &TempDir) {
    let folder = folder.path();
    raftctl_json(folder, &["backup", "backup", "node1"]);
    raftctl_json(folder, &["recover", "node1", "--voters=1", "--yes"]);
    raftctl_json(folder, &["restore", "backup", "node2"]);
    for number in [1, 2] {
        let at = test_support::free_address();
        let node = start(folder, number, "", Some((at, None)));
        check_nodes(&[node], &messages(folder));
    }
}

/// Two replicas of a state machine. The log starts after a snapshot, which the second node received from the first.
/// The test repeats the recorded requests in their sessions, and expects the recorded responses.
#[test]
fn opens_folders_with_a_snapshot_and_sessions() {
    for archive in archives("snapshot") {
        check_snapshot_folders(&unpack(&archive));
    }
}

fn check_snapshot_folders(folder: &TempDir) {
    let folder = folder.path();
    check_before_start(folder, 2);
    program("demo-chat");
    let members = Replicas::new(&folder.join("places"), &["--margin", "5"]).unwrap();
    let first = members.add(&["--lead"]).unwrap();
    let second = members
        .add(&["--join", &first.address.to_string()])
        .unwrap();
    for place in [&first, &second] {
        let node = folder.join(format!("node{}", place.number));
        fs::rename(node, &place.data_dir).unwrap();
        members.start(place, &[]).unwrap();
    }
    let answers = recorded(folder, "answers");
    for place in [&first, &second] {
        members.wait_running(place).unwrap();
        for pair in answers.chunks(2) {
            let ask: Request = serde_json::from_value(pair[0].clone()).unwrap();
            let then: Result<Reply, ErrorReply> = serde_json::from_value(pair[1].clone()).unwrap();
            let now = place.link.call(ask, WAIT_TIMEOUT);
            assert_eq!(now.ok(), then.ok(), "{}", pair[0]);
        }
    }
    // The subscriber resumes directly after its stored cursor.
    let status = recorded(folder, "node1.status");
    let cursor = status[0]["content"]["cursors"]["worker"].as_u64().unwrap();
    let subscribe = Request::Subscribe {
        cursor: "worker".into(),
        file: folder.join("delivered"),
        stalled: false,
    };
    let from = first.link.call(subscribe, WAIT).unwrap();
    assert_eq!(from, Reply::Subscribed(cursor + 1));
}
