//! Runs nodes on disks that are almost full. Each node has its own tmpfs, whose size the test changes.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use processes::{Node, command};
use raft_actor::rocksdb;
use serde_json::json;

use super::{DOCUMENTS, new_cluster, post, put, request};

/// Starts a node on a disk of `mib` MiB that only its process sees.
fn start_on_own_disk<'a>(node: &'a mut Node, mib: u64, flags: &[&str]) -> &'a Node {
    let data = node.data.display().to_string();
    let script = format!(r#"mkdir "$0" && mount -t tmpfs -o size={mib}M tmpfs "$0" && exec "$@""#);
    node.args(flags)
        .wrap(["unshare", "--mount", "sh", "-c", &script, &data])
        .start()
        .unwrap()
}

/// Returns the path at which this process sees the node's own disk.
fn own_disk(node: &Node) -> PathBuf {
    let pid = node.process().pid();
    format!("/proc/{pid}/root{}", node.data.display()).into()
}

/// Changes the size of the node's own disk, so that `mib` MiB are free.
fn set_free_space(node: &Node, mib: u64) {
    let used = r#"$(df --output=used -k "$0" | tail -n 1)"#;
    let script = format!(r#"mount -o remount,size=$(({used} + {mib} * 1024))k "$0""#);
    let mut command = command("nsenter");
    command
        .args(["--mount", "--target", &node.process().pid().to_string()])
        .args(["sh", "-c", &script])
        .arg(&node.data);
    assert!(command.status().unwrap().success());
}

/// Waits until the page at `path` contains `text`, and returns the page.
#[track_caller]
fn expect(node: &Node, path: &str, text: &str) -> String {
    let get = || request(node, &format!("GET {path}"), "");
    let page = node.wait_for(text, || get().filter(|page| page.contains(text)));
    page.unwrap_or_else(|error| panic!("{error}\n{:?}", get()))
}

fn gauge(node: &Node, name: &str) -> f64 {
    let series = format!("\n{name}{{");
    let page = expect(node, "/metrics", &series);
    let rest = page.split_once(&series).unwrap().1;
    rest.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Writes a database of 32 MiB to the folder `first`.
fn write_first_database(folder: &Path) {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_compression_type(rocksdb::DBCompressionType::None);
    let existing = rocksdb::DB::open(&options, folder.join("first")).unwrap();
    // The bytes are random, because a compaction in the node would compress regular data.
    let mut large = vec![0; 32 << 20];
    raft_actor::testing::Rng::with_seed(1).fill(&mut large);
    existing.put("large", large).unwrap();
    existing.flush().unwrap();
}

/// Waits until RocksDB has rewritten the imported table. That takes another 32 MiB for a moment, at a time of RocksDB's
/// choice, so a test must not measure or reduce the free space before.
fn wait_for_rewrite(node: &Node) {
    let is_rewritten = |state: &Path| {
        let log = fs::read_to_string(state.join("db/LOG")).unwrap_or_default();
        log.split_once("compaction_finished")
            .is_some_and(|(_, later)| later.contains("table_file_deletion"))
    };
    let has_rewritten = || {
        let states = fs::read_dir(own_disk(node).join("state")).unwrap();
        states.flatten().any(|state| is_rewritten(&state.path()))
    };
    node.wait_until("a compaction", has_rewritten).unwrap();
}

const FIRST_STATE: [&str; 2] = ["--first-state=first", "--store=segments"];

#[test]
#[ignore = "needs root on Linux, to mount"]
fn a_snapshot_needs_little_more_than_the_database_and_the_node_warns_first() {
    let mut cluster = new_cluster(DOCUMENTS, 1);
    write_first_database(&cluster.folder);
    let node = start_on_own_disk(&mut cluster[0], 1024, &FIRST_STATE);
    assert_eq!(put(node, "sky", "blue", None)["response"], 1);
    wait_for_rewrite(node);
    let take_snapshot = || post(node, "node/snapshot", &json!({})).to_string();

    set_free_space(node, 5);
    expect(node, "/v1/node", "too little disk space for a snapshot");
    expect(
        node,
        "/v1/cluster",
        "Node 1 lacks disk space for a snapshot",
    );
    assert!(gauge(node, "raft_disk_free_bytes") < gauge(node, "raft_snapshot_space_bytes"));
    let refusal = take_snapshot();
    assert!(
        refusal.contains("needs 45 MiB of free disk space"),
        "{refusal}"
    );

    // The first state is still there as a snapshot, so only the difference of 12 MiB counts for the warning.
    set_free_space(node, 14);
    expect(node, "/v1/node", "will soon have too little disk space");
    expect(node, "/v1/cluster", r#""missing_disk_bytes":null"#);

    set_free_space(node, 55);
    let taken = take_snapshot();
    assert!(!taken.contains("status"), "{taken}");
    expect(node, "/v1/node", r#""warnings":[]"#);
}

#[test]
#[ignore = "needs root on Linux, to mount"]
fn a_snapshot_that_cannot_fit_is_refused_until_there_is_space() {
    let mut cluster = new_cluster(DOCUMENTS, 2);
    write_first_database(&cluster.folder);
    let [leader, node] = cluster.nodes.as_mut_array().unwrap();
    let leader = start_on_own_disk(leader, 1024, &FIRST_STATE);
    assert_eq!(put(leader, "sky", "blue", None)["response"], 1);
    // The snapshot would fit, but the database that is built from it would not.
    let node = start_on_own_disk(node, 60, &FIRST_STATE[1..]);
    expect(
        node,
        "/v1/node",
        "refuses the leader's snapshot, which needs 80 MiB",
    );
    expect(
        leader,
        "/v1/cluster",
        "Node 2 lacks disk space for a snapshot",
    );
    assert!(gauge(node, "raft_disk_free_bytes") < gauge(node, "raft_snapshot_space_bytes"));
    assert!(!node.log().contains("receiving a snapshot"));

    set_free_space(node, 100);
    expect(node, "/metrics", r#"event="received"} 1"#);
    assert_eq!(
        post(node, "queries", &json!({"Get": {"id": "sky"}}))["value"]["revision"],
        1
    );
    expect(node, "/v1/node", r#""warnings":[]"#);
}

#[track_caller]
fn wait_for_reserve(node: &Node, mib: u64) {
    let has_reserve =
        || fs::metadata(own_disk(node).join("reserve")).is_ok_and(|it| it.len() >= mib << 20);
    node.wait_until("its reserve", has_reserve).unwrap();
}

#[test]
#[ignore = "needs root on Linux, to mount"]
fn a_state_in_memory_uses_the_reserve_but_the_log_does_not() {
    let mut cluster = new_cluster(env!("CARGO_BIN_EXE_kv"), 1);
    let flags = ["--store=segments", "--snapshot-margin-bytes=1GiB"];
    let node = start_on_own_disk(&mut cluster[0], 120, &flags);
    expect(node, "/readyz", "ready\n");
    wait_for_reserve(node, 18);
    for _ in 0..880 {
        request(node, "PUT /kv/key", &"x".repeat(100_000));
    }
    assert!(expect(node, "/v1/node", "LogFillsDisk").contains("MarginTooLarge"));
    set_free_space(node, 0);
    let taken = post(node, "node/snapshot", &json!({})).to_string();
    assert!(!taken.contains("status"), "{taken}");
    wait_for_reserve(node, 13);
}

#[test]
#[ignore = "needs root on Linux, to mount"]
fn the_reserve_gives_way_to_a_snapshot_and_returns() {
    let mut cluster = new_cluster(DOCUMENTS, 2);
    write_first_database(&cluster.folder);
    let [leader, node] = cluster.nodes.as_mut_array().unwrap();
    let flags = [
        FIRST_STATE[0],
        FIRST_STATE[1],
        "--snapshot-margin-bytes=1GiB",
    ];
    let leader = start_on_own_disk(leader, 1024, &flags);
    assert_eq!(put(leader, "sky", "blue", None)["response"], 1);
    wait_for_rewrite(leader);
    wait_for_reserve(leader, 128);
    set_free_space(leader, 10);
    let taken = post(leader, "node/snapshot", &json!({})).to_string();
    assert!(!taken.contains("status"), "{taken}");
    wait_for_reserve(leader, 10);

    // The disk is too small at first, so the reserve exists before an offer fits.
    let node = start_on_own_disk(node, 60, &flags[1..]);
    wait_for_reserve(node, 9);
    // The snapshot and its database take 64 MiB. A larger reserve lets the offer fit with less free space.
    let reserve = fs::File::options()
        .append(true)
        .open(own_disk(node).join("reserve"));
    reserve.unwrap().write_all(&vec![0; 19 << 20]).unwrap();
    set_free_space(node, 57);
    let sky = post(node, "queries", &json!({"Get": {"id": "sky"}}));
    assert_eq!(sky["value"]["revision"], 1, "{sky}");
    set_free_space(node, 120);
    wait_for_reserve(node, 20);
}
