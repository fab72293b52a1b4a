//! Runs nodes on disks that are almost full. Each node has its own tmpfs, whose size the test changes.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use processes::command;
use raft_actor::rocksdb;
use serde_json::json;
use test_support::wait_for;

use super::{DOCUMENTS, Node, TIMEOUT};
use crate::patient_command;

fn on_own_disk(program: &str, port: u16, setup: &str) -> Command {
    let mount = format!("mkdir {port} && mount -t tmpfs -o size=1G tmpfs {port}");
    let script = format!(r#"{mount} && {setup} && exec "$0" "$@""#);
    let mut command = patient_command("unshare");
    command.args(["--mount", "sh", "-c", &script, program]);
    command
}

impl Node {
    /// Starts a node on a disk of 1 GiB that only its process sees. The shell command `setup` runs first.
    fn start_on_own_disk(
        folder: &Path,
        port: u16,
        start: &str,
        setup: &str,
        flags: &[&str],
    ) -> Self {
        let mut command = on_own_disk(DOCUMENTS, port, setup);
        command.args(flags);
        Self::start_command(command, folder, port, start)
    }

    /// Changes the size of the node's own disk, so that `mib` MiB are free.
    fn set_free_space(&self, port: u16, mib: u64) {
        let used = format!("$(df --output=used -k {port} | tail -n 1)");
        let script = format!("mount -o remount,size=$(({used} + {mib} * 1024))k {port}");
        let mut command = command("nsenter");
        command.args([
            "--mount",
            "--wd",
            "--target",
            &self.process.pid().to_string(),
        ]);
        assert!(
            command
                .args(["sh", "-c", &script])
                .status()
                .unwrap()
                .success()
        );
    }

    /// Waits until the page at `path` contains `text`, and returns the page.
    #[track_caller]
    fn expect(&self, path: &str, text: &str) -> String {
        let get = || self.request(&format!("GET {path}"), "");
        let Some(page) = wait_for(TIMEOUT, || get().filter(|page| page.contains(text))) else {
            panic!("{:?}\n{}", get(), self.process.error_with_log(text));
        };
        page
    }

    fn gauge(&self, name: &str) -> f64 {
        let series = format!("\n{name}{{");
        let page = self.expect("/metrics", &series);
        let rest = page.split_once(&series).unwrap().1;
        rest.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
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
    // Otherwise, RocksDB rewrites the file after a node's start, while a test takes the free space away.
    let mut rewrite = rocksdb::CompactOptions::default();
    rewrite.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
    existing.compact_range_opt(None::<&str>, None::<&str>, &rewrite);
}

const FIRST_STATE: [&str; 2] = ["--first-state=first", "--store=segments"];

#[test]
#[ignore = "needs root on Linux, to mount"]
fn a_snapshot_needs_little_more_than_the_database_and_the_node_warns_first() {
    let folder = tempfile::tempdir().unwrap();
    let port = test_support::free_ports(1).unwrap()[0];
    write_first_database(folder.path());
    let node = Node::start_on_own_disk(folder.path(), port, "lead", "true", &FIRST_STATE);
    assert_eq!(node.put("sky", "blue", None)["response"], 1);
    let take_snapshot = || node.post("node/snapshot", &json!({})).to_string();

    node.set_free_space(port, 5);
    node.expect("/v1/node", "too little disk space for a snapshot");
    node.expect("/v1/cluster", "Node 1 lacks disk space for a snapshot");
    assert!(node.gauge("raft_disk_free_bytes") < node.gauge("raft_snapshot_space_bytes"));
    let refusal = take_snapshot();
    assert!(
        refusal.contains("needs 45 MiB of free disk space"),
        "{refusal}"
    );

    // The first state is still there as a snapshot, so only the difference of 12 MiB counts for the warning.
    node.set_free_space(port, 14);
    node.expect("/v1/node", "will soon have too little disk space");
    node.expect("/v1/cluster", r#""missing_disk_bytes":null"#);

    node.set_free_space(port, 55);
    let taken = take_snapshot();
    assert!(!taken.contains("status"), "{taken}");
    node.expect("/v1/node", r#""warnings":[]"#);
}

#[test]
#[ignore = "needs root on Linux, to mount"]
fn a_snapshot_that_cannot_fit_is_refused_until_there_is_space() {
    let folder = tempfile::tempdir().unwrap();
    let ports = test_support::free_ports(2).unwrap();
    write_first_database(folder.path());
    let leader = Node::start_on_own_disk(folder.path(), ports[0], "lead", "true", &FIRST_STATE);
    assert_eq!(leader.put("sky", "blue", None)["response"], 1);
    // The snapshot would fit, but the database that is built from it would not.
    let shrink = format!("mount -o remount,size=60M {}", ports[1]);
    let join = format!("join=127.0.0.1:{}", ports[0]);
    let node = Node::start_on_own_disk(folder.path(), ports[1], &join, &shrink, &FIRST_STATE[1..]);
    node.expect(
        "/v1/node",
        "refuses the leader's snapshot, which needs 80 MiB",
    );
    leader.expect("/v1/cluster", "Node 2 lacks disk space for a snapshot");
    assert!(node.gauge("raft_disk_free_bytes") < node.gauge("raft_snapshot_space_bytes"));
    assert!(!node.process.read_log().contains("receiving a snapshot"));

    node.set_free_space(ports[1], 100);
    node.expect("/metrics", r#"event="received"} 1"#);
    assert_eq!(
        node.post("queries", &json!({"Get": {"id": "sky"}}))["value"]["revision"],
        1
    );
    node.expect("/v1/node", r#""warnings":[]"#);
}

fn reserve_path(node: &Node, port: u16) -> String {
    format!("/proc/{}/cwd/{port}/reserve", node.process.pid())
}

#[track_caller]
fn wait_for_reserve(node: &Node, port: u16, mib: u64) {
    let path = reserve_path(node, port);
    let found = wait_for(TIMEOUT, || {
        fs::metadata(&path).ok().filter(|it| it.len() >= mib << 20)
    });
    assert!(
        found.is_some(),
        "{}",
        node.process.error_with_log("lacks its reserve")
    );
}

#[test]
#[ignore = "needs root on Linux, to mount"]
fn a_state_in_memory_uses_the_reserve_but_the_log_does_not() {
    let folder = tempfile::tempdir().unwrap();
    let port = test_support::free_ports(1).unwrap()[0];
    write_first_database(folder.path());
    let mut kv = on_own_disk(
        env!("CARGO_BIN_EXE_kv"),
        port,
        &format!("mount -o remount,size=120M {port}"),
    );
    kv.args(["--store=segments", "--snapshot-margin-bytes=1GiB"]);
    let node = Node::start_command(kv, folder.path(), port, "lead");
    node.expect("/readyz", "ready\n");
    wait_for_reserve(&node, port, 18);
    for _ in 0..880 {
        node.request("PUT /kv/key", &"x".repeat(100_000));
    }
    assert!(
        node.expect("/v1/node", "LogFillsDisk")
            .contains("MarginTooLarge")
    );
    node.set_free_space(port, 0);
    let taken = node.post("node/snapshot", &json!({})).to_string();
    assert!(!taken.contains("status"), "{taken}");
    wait_for_reserve(&node, port, 13);
}

#[test]
#[ignore = "needs root on Linux, to mount"]
fn the_reserve_gives_way_to_a_snapshot_and_returns() {
    let folder = tempfile::tempdir().unwrap();
    let ports = test_support::free_ports(2).unwrap();
    write_first_database(folder.path());
    let flags = [
        FIRST_STATE[0],
        FIRST_STATE[1],
        "--snapshot-margin-bytes=1GiB",
    ];
    let leader = Node::start_on_own_disk(folder.path(), ports[0], "lead", "true", &flags);
    assert_eq!(leader.put("sky", "blue", None)["response"], 1);
    wait_for_reserve(&leader, ports[0], 128);
    leader.set_free_space(ports[0], 10);
    let taken = leader.post("node/snapshot", &json!({})).to_string();
    assert!(!taken.contains("status"), "{taken}");
    wait_for_reserve(&leader, ports[0], 10);

    // The disk is too small at first, so the reserve exists before an offer fits.
    let shrink = format!("mount -o remount,size=60M {}", ports[1]);
    let join = format!("join=127.0.0.1:{}", ports[0]);
    let node = Node::start_on_own_disk(folder.path(), ports[1], &join, &shrink, &flags[1..]);
    wait_for_reserve(&node, ports[1], 9);
    // The snapshot and its database take 64 MiB. A larger reserve lets the offer fit with less free space.
    let reserve = fs::File::options()
        .append(true)
        .open(reserve_path(&node, ports[1]));
    reserve.unwrap().write_all(&vec![0; 19 << 20]).unwrap();
    node.set_free_space(ports[1], 57);
    let sky = node.post("queries", &json!({"Get": {"id": "sky"}}));
    assert_eq!(sky["value"]["revision"], 1, "{sky}");
    node.set_free_space(ports[1], 120);
    wait_for_reserve(&node, ports[1], 20);
}
