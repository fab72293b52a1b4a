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

/// Describes three nodes of a `Service`.
fn service(name: &str) -> Cluster {
    Cluster::new(program(name), 3).unwrap().with_http()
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
    let mut cluster = service("notes").start_ready().unwrap();
    let put = |value| json!({"Put": {"key": "sky", "value": value}});
    assert_eq!(command(&cluster[0], &put("grey")), Value::Null);
    assert_eq!(command(&cluster[0], &put("blue")), "grey");
    assert_eq!(query(&cluster[1], &json!("sky")), "blue");
    cluster.nodes.iter().for_each(interrupt);

    cluster.restart().unwrap();
    cluster.wait_until_ready().unwrap();
    assert_eq!(query(&cluster[0], &json!("sky")), "blue");
}

#[test]
fn the_service_for_visits_serves_its_own_route() {
    let cluster = service("visits").args(&["--keep-seconds=60"]);
    let cluster = cluster.start_ready().unwrap();
    let node = &cluster[0];

    let (status, body) = http::exchange(node.http_port, "POST /visits", &[], "").unwrap();
    assert_eq!(status, 201, "{body}");
    interrupt(node);
}

/// Waits until the archive of a node has the post about lunch, and this number of greetings.
fn wait_for_archive(cluster: &Cluster, number: usize, greetings: usize) {
    let folder = cluster.folder.join(format!("archive/{number}"));
    let mut expected = vec!["a node has started\n"; greetings];
    expected.push("lunch at noon\n");

    cluster[number]
        .wait_for("the archived posts", || {
            let files = fs::read_dir(&folder).ok()?;
            let mut posts: Vec<_> = files
                .flat_map(|file| fs::read_to_string(file?.path()))
                .collect();
            posts.sort();
            (posts == expected).then_some(())
        })
        .unwrap();
}

#[test]
fn the_actors_archive_every_post_and_restore_a_lost_archive() {
    let cluster = service("actors").configure(|number, node| {
        node.args([format!("--archive=archive/{number}")]);
    });
    let mut cluster = cluster.start_ready().unwrap();
    assert_eq!(command(&cluster[0], &json!({"text": "lunch at noon"})), 4);
    for number in 0..3 {
        wait_for_archive(&cluster, number, 3);
    }

    // A node refuses this until it has saved the cursor of its archiver.
    let shorten_log = || cluster.raftctl(&["snapshot", "--shorten-log", "--yes"]);
    if test_support::wait_for(crate::WAIT, || shorten_log().ok()).is_none() {
        shorten_log().unwrap();
    }

    cluster[2].kill().unwrap();
    fs::remove_dir_all(&cluster[2].data).unwrap();
    fs::remove_dir_all(cluster.folder.join("archive/2")).unwrap();
    cluster[2].start().unwrap();

    cluster[2].wait_for_log("restored a snapshot").unwrap();
    wait_for_archive(&cluster, 2, 4);
    interrupt(&cluster[2]);
}

#[test]
fn the_tutorial_holds_confirms_and_releases_seats() {
    let cluster = service("tutorial").start_ready().unwrap();
    let hold =
        |seat, guest, seconds| json!({"Hold": {"seat": seat, "guest": guest, "seconds": seconds}});

    command(&cluster[0], &hold("A1", "ann", 3600));
    let confirm = json!({"Confirm": {"seat": "A1", "guest": "ann"}});
    assert_eq!(command(&cluster[0], &confirm), "confirmed");
    let check_in = json!({"CheckIn": {"seat": "A1"}});
    assert_eq!(command(&cluster[0], &check_in), "checked in");

    let taken = hold("A1", "bob", 3600).to_string();
    let (status, body) =
        http::exchange(cluster[1].http_port, "POST /v1/commands", &[], taken).unwrap();
    assert!(
        status == 422 && body.contains("this seat is taken"),
        "{body}"
    );
    let expected = json!({"guest": "ann", "confirmed": true});
    assert_eq!(query(&cluster[2], &json!("A1")), expected);

    command(&cluster[1], &hold("A2", "bob", 1));
    cluster[2]
        .wait_for("the end of the hold", || {
            query(&cluster[2], &json!("A2")).is_null().then_some(())
        })
        .unwrap();
}
