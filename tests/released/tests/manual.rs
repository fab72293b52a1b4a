//! Runs the whole programs of the released manual, which are in `manual/programs`, as their pages describe.

use std::fs;
use std::path::PathBuf;

use processes::{Cluster, Node, Signal};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{free_ports, http};

fn program(name: &str) -> PathBuf {
    let path = test_support::programs_dir().join(format!("examples/manual-{name}"));
    assert!(path.exists(), "run these tests with make released-tests");
    path
}

/// Waits until `count` lines of the output contain `text`, and returns the first `count` of them.
#[track_caller]
fn lines_with(node: &Node, text: &str, count: usize) -> Vec<String> {
    node.wait_for_lines(text, count).unwrap()[..count].to_vec()
}

/// Sends what ctrl-c sends, and expects a clean exit.
fn interrupt(node: &Node) {
    node.process().signal(Signal::INT);
    node.wait_for_success().unwrap();
}

/// Starts a program three times, with the arguments 1, 2 and 3.
fn start_three(name: &str) -> (TempDir, [Node; 3]) {
    let folder = tempfile::tempdir().unwrap();
    let base_port = format!("BASE_PORT={}", free_ports(3).unwrap()[0] - 1);
    let nodes = ["1", "2", "3"].map(|id| {
        let mut node = Node::new(program(name), folder.path(), id).unwrap();
        node.args([id]).wrap(["env", &base_port]).start().unwrap();
        node
    });
    (folder, nodes)
}

/// Starts a `Service` as a cluster of one node, and waits until it is ready.
fn start_service(name: &str, flags: &[&str]) -> Cluster {
    let cluster = Cluster::new(program(name), 1).unwrap().led_by_first();
    cluster.with_http().args(flags).start_ready().unwrap()
}

fn command(node: &Node, command: &Value) -> Value {
    let answer = http::call(node.http_port, "POST /v1/commands", &command.to_string());
    answer.unwrap()["response"].take()
}

fn query(node: &Node, query: &Value) -> Value {
    let answer = http::call(node.http_port, "POST /v1/queries", &query.to_string());
    answer.unwrap()["value"].take()
}

#[test]
fn the_readme_delivers_three_greetings_in_one_order() {
    let (_folder, nodes) = start_three("readme");
    let delivered = nodes.each_ref().map(|it| lines_with(it, "hello from", 3));

    assert_eq!(delivered[0], delivered[1]);
    assert_eq!(delivered[0], delivered[2]);
    for id in 1..=3 {
        assert!(delivered[0].concat().contains(&format!("hello from {id}")));
    }
}

#[test]
fn the_guide_applies_the_commands_of_all_nodes() {
    let (_folder, nodes) = start_three("guide");
    for node in &nodes {
        lines_with(node, " keys", 1);
        for id in 1..=3 {
            lines_with(node, &format!("(\"node {id}\", 42)"), 1);
        }
    }
}

#[test]
fn the_first_program_with_sqlite_counts_the_visits_of_all_nodes() {
    let (_folder, nodes) = start_three("sqlite");

    // A node prints one line for each visit of its own, so a higher count includes the visits of another node.
    for node in &nodes {
        node.wait_for("the visits of other nodes", || {
            let output = node.output();
            let (_, count) = output.rsplit_once("Ok([")?;
            let count: usize = count.split_once(']')?.0.parse().ok()?;
            (count > output.lines().count()).then_some(())
        })
        .unwrap();
    }
}

#[test]
fn the_service_for_notes_keeps_them_after_a_restart() {
    let mut cluster = start_service("notes", &[]);
    let service = &cluster[0];
    let put = |value| json!({"Put": {"key": "sky", "value": value}});
    assert_eq!(command(service, &put("grey")), Value::Null);
    assert_eq!(command(service, &put("blue")), "grey");
    interrupt(service);

    cluster[0].start().unwrap().wait_until_ready().unwrap();
    let service = &cluster[0];
    assert_eq!(query(service, &json!("sky")), "blue");
}

#[test]
fn the_service_for_visits_serves_its_own_route() {
    let cluster = start_service("visits", &["--keep-seconds=60"]);
    let service = &cluster[0];

    let (status, body) = http::exchange(service.http_port, "POST /visits", &[], "").unwrap();
    assert_eq!(status, 201, "{body}");
    interrupt(service);
}

#[test]
fn the_actors_archive_every_post() {
    let cluster = start_service("actors", &["--archive=archive"]);
    let service = &cluster[0];
    assert_eq!(command(service, &json!({"text": "lunch at noon"})), 2);

    service
        .wait_for("the archived posts", || {
            let files = fs::read_dir(cluster.folder.join("archive")).ok()?;
            let mut posts: Vec<_> = files
                .flat_map(|file| fs::read_to_string(file?.path()))
                .collect();
            posts.sort();
            (posts == ["a node has started\n", "lunch at noon\n"]).then_some(())
        })
        .unwrap();
    interrupt(service);
}

#[test]
fn the_tutorial_holds_confirms_and_releases_seats() {
    let cluster = start_service("tutorial", &[]);
    let service = &cluster[0];
    let hold =
        |seat, guest, seconds| json!({"Hold": {"seat": seat, "guest": guest, "seconds": seconds}});

    command(service, &hold("A1", "ann", 3600));
    let confirm = json!({"Confirm": {"seat": "A1", "guest": "ann"}});
    assert_eq!(command(service, &confirm), "confirmed");
    let check_in = json!({"CheckIn": {"seat": "A1"}});
    assert_eq!(command(service, &check_in), "checked in");

    let taken = hold("A1", "bob", 3600).to_string();
    let (status, body) =
        http::exchange(service.http_port, "POST /v1/commands", &[], taken).unwrap();
    assert!(
        status == 422 && body.contains("this seat is taken"),
        "{body}"
    );
    let expected = json!({"guest": "ann", "confirmed": true});
    assert_eq!(query(service, &json!("A1")), expected);

    command(service, &hold("A2", "bob", 1));
    service
        .wait_for("the end of the hold", || {
            query(service, &json!("A2")).is_null().then_some(())
        })
        .unwrap();
}
