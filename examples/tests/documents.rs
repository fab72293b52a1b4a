//! Runs three processes of `documents`, and tests the RocksDB part without a cluster.

#![cfg(feature = "rocksdb")]

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use examples::rocks::{Application, Rocks, Transaction, write_first_state};
use processes::{Capture, Process, Signal, command, wait_for};
use raft_actor::{
    ApplyError, Config, DiskStateMachine, EntryContext, Fatal, Fingerprint, LogIndex, OnDisk, Raft,
    Record, Term,
};
use serde_json::{Value, json};

const DOCUMENTS: &str = env!("CARGO_BIN_EXE_documents");
const TIMEOUT: Duration = Duration::from_secs(60);

/// A process of `documents`, which is killed when this value is dropped.
struct Node {
    process: Process,
    output: Capture,
}

fn on_own_disk(program: &str, port: u16, setup: &str) -> Command {
    let mount = format!("mkdir {port} && mount -t tmpfs -o size=1G tmpfs {port}");
    let script = format!(r#"{mount} && {setup} && exec "$0" "$@""#);
    let mut command = command("unshare");
    command.args(["--mount", "sh", "-c", &script, program]);
    command
}

impl Node {
    fn start(folder: &Path, port: u16, start: &str) -> Self {
        Self::start_command(command(DOCUMENTS), folder, port, start)
    }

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
        let line = self.output.text();
        let (host, _) = line.split_once("http://")?.1.split_once('/')?;
        let mut stream = TcpStream::connect(host).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request = format!(
            "{method_and_path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        Some(response.split_once("\r\n\r\n").unwrap().1.to_owned())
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

    fn put(&self, id: &str, colour: &str, if_revision: Option<u64>) -> Value {
        let put = json!({"id": id, "document": {"colour": colour}, "if_revision": if_revision});
        self.post("commands", &json!({"Put": put}))
    }

    /// Returns the ids of the blue documents.
    fn find(&self, after: Option<&str>) -> Vec<Value> {
        let find = json!({"Find": {"field": "colour", "equals": "blue", "after": after}});
        let answer = self.post("queries", &find);
        let found = answer["value"].as_array().unwrap().iter();
        found.map(|document| document["id"].clone()).collect()
    }
}

#[test]
fn documents_reach_all_nodes_and_survive_kills() {
    let folder = tempfile::tempdir().unwrap();
    let port = processes::free_ports(3).unwrap()[0];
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
    let node = Node::start(folder.path(), processes::free_ports(1).unwrap()[0], "lead");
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

/// Writes a database of 32 MiB to the file `first`. Returns `false` if this process cannot mount a file system.
fn prepare_small_disks(folder: &Path) -> bool {
    let mut mount = command("unshare");
    mount
        .args(["--mount", "mount", "-t", "tmpfs", "tmpfs"])
        .arg(folder);
    if !mount.status().is_ok_and(|status| status.success()) {
        eprintln!("not tested: only root on Linux can mount a file system");
        return false;
    }
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_compression_type(rocksdb::DBCompressionType::None);
    let existing = rocksdb::DB::open(&options, folder.join("old")).unwrap();
    // The bytes are random, because a compaction in the node would compress regular data.
    let mut large = vec![0; 32 << 20];
    raft_actor::testing::Rng::with_seed(1).fill(&mut large);
    existing.put("large", large).unwrap();
    write_first_state(&existing, &folder.join("first")).unwrap();
    true
}

const FIRST_STATE: [&str; 2] = ["--first-state=first", "--store=segments"];

#[test]
fn a_snapshot_needs_little_more_than_the_database_and_the_node_warns_first() {
    let (folder, port) = (
        tempfile::tempdir().unwrap(),
        processes::free_ports(1).unwrap()[0],
    );
    if !prepare_small_disks(folder.path()) {
        return;
    }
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
fn a_snapshot_that_cannot_fit_is_refused_until_there_is_space() {
    let (folder, ports) = (
        tempfile::tempdir().unwrap(),
        processes::free_ports(2).unwrap(),
    );
    if !prepare_small_disks(folder.path()) {
        return;
    }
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

#[track_caller]
fn wait_for_reserve(node: &Node, port: u16, mib: u64) {
    let path = format!("/proc/{}/cwd/{port}/reserve", node.process.pid());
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
fn a_state_in_memory_uses_the_reserve_but_the_log_does_not() {
    let (folder, port) = (
        tempfile::tempdir().unwrap(),
        processes::free_ports(1).unwrap()[0],
    );
    if !prepare_small_disks(folder.path()) {
        return;
    }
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
fn the_reserve_gives_way_to_a_snapshot_and_returns() {
    let (folder, ports) = (
        tempfile::tempdir().unwrap(),
        processes::free_ports(2).unwrap(),
    );
    if !prepare_small_disks(folder.path()) {
        return;
    }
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
    let shrink = format!("mount -o remount,size=78M {}", ports[1]);
    let join = format!("join=127.0.0.1:{}", ports[0]);
    let node = Node::start_on_own_disk(folder.path(), ports[1], &join, &shrink, &flags[1..]);
    wait_for_reserve(&node, ports[1], 10);
    node.set_free_space(ports[1], 75);
    let sky = node.post("queries", &json!({"Get": {"id": "sky"}}));
    assert_eq!(sky["value"]["revision"], 1, "{sky}");
    node.set_free_space(ports[1], 120);
    wait_for_reserve(&node, ports[1], 20);
}

/// Appends bytes to the key `k`. The byte 0 is refused after it was written.
struct Append;

impl Application for Append {
    type Command = u8;
    type Response = ();

    fn apply(
        tx: &Transaction<'_>,
        _: EntryContext,
        byte: u8,
    ) -> Result<Result<(), ApplyError>, Fatal> {
        tx.put("k", [tx.get("k")?.unwrap_or_default(), vec![byte]].concat())?;
        Ok(match byte {
            0 => Err(ApplyError::new("zero")),
            _ => Ok(()),
        })
    }
}

type Machine = Rocks<Append>;

fn append(machine: &mut Machine, key: u64, bytes: &[u8]) {
    let at = EntryContext {
        index: LogIndex(key),
        term: Term(1),
        log_time_ms: 0,
    };
    let mut tx = machine.begin(false).unwrap();
    for byte in bytes {
        let outcome = Machine::apply(&mut tx, at, *byte).unwrap();
        assert_eq!(outcome.is_err(), *byte == 0);
    }
    let mut record = Record::default();
    (record.key, record.value) = (key, bytes.to_vec());
    Machine::commit(tx, &record).unwrap();
}

fn value(machine: &Machine) -> Vec<u8> {
    machine.database().get("k").unwrap().unwrap()
}

#[test]
fn snapshots_and_queries_are_pinned_and_leave_no_copies() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let copies = first.path().join("copies");
    fs::create_dir_all(copies.join("left by a crash")).unwrap();
    let mut machine = Machine::open(first.path()).unwrap();
    append(&mut machine, 255, &[1, 0, 2]);
    let [unused, failing, writer] = [(); 3].map(|()| machine.snapshot().unwrap());
    let pinned = machine.pin();
    append(&mut machine, 256, &[3]);
    assert_eq!(value(&machine), [1, 2, 3]);
    assert_eq!(machine.records(0).unwrap(), [vec![1, 0, 2], vec![3]]);
    assert_eq!(machine.records(256).unwrap(), [[3]]);
    drop((machine, unused));

    assert_eq!(pinned.view().get("k").unwrap().unwrap(), [1, 2]);
    assert!(failing(&mut [0; 100].as_mut_slice()).is_err());
    let mut bytes = Vec::new();
    writer(&mut bytes).unwrap();
    assert_eq!(fs::read_dir(copies).unwrap().count(), 0);

    Machine::restore(second.path(), 0, &mut bytes.as_slice()).unwrap();
    let restored = Machine::open(second.path()).unwrap();
    assert_eq!(value(&restored), [1, 2]);
    assert_eq!(restored.records(0).unwrap().len(), 1);
}

#[test]
fn a_fingerprint_is_pinned_and_does_not_depend_on_the_batches() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut first, mut second] = folders
        .each_ref()
        .map(|it| Machine::open(it.path()).unwrap());
    append(&mut first, 2, &[1, 2]);
    append(&mut second, 1, &[1]);
    append(&mut second, 2, &[2]);
    let pinned = second.fingerprint();
    second.database().put("k", [2, 1]).unwrap();
    let [expected, pinned, edited] = [first.fingerprint(), pinned, second.fingerprint()]
        .map(|writer| Fingerprint::compute(writer.unwrap().unwrap(), None, None).unwrap());
    assert_eq!(pinned, expected);
    assert_ne!(edited["keys k*"], expected["keys k*"]);
}

fn files_with_extension(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(folder.join("db")).unwrap();
    let mut files = Vec::from_iter(files.map(|file| file.unwrap().path()));
    files.retain(|file| file.extension().is_some_and(|end| end == extension));
    files.sort();
    files
}

#[test]
fn a_snapshot_finds_a_damaged_byte_in_each_table_file() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    append(&mut machine, 1, &[1; 100]);
    let write = || machine.snapshot().unwrap()(&mut Vec::new());
    write().unwrap();
    let tables = files_with_extension(folder.path(), "sst");
    assert_eq!(tables.len(), 2);
    for table in tables {
        let intact = fs::read(&table).unwrap();
        let mut damaged = intact.clone();
        damaged[10] ^= 1;
        fs::write(&table, damaged).unwrap();
        let error = write().unwrap_err().to_string();
        assert!(error.starts_with("the database is damaged"), "{error}");
        fs::write(&table, intact).unwrap();
    }
}

#[cfg(unix)]
#[test]
fn deleted_files_are_noticed_or_no_longer_needed() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    append(&mut machine, 1, &[1]);
    for log in files_with_extension(folder.path(), "log") {
        fs::remove_file(log).unwrap();
    }
    machine.check_files().unwrap();
    // With all files in place, the check flushes nothing.
    let tables = files_with_extension(folder.path(), "sst");
    append(&mut machine, 2, &[0]);
    machine.check_files().unwrap();
    assert_eq!(files_with_extension(folder.path(), "sst"), tables);
    let db = folder.path().join("db");
    let manifest = fs::read_to_string(db.join("CURRENT")).unwrap();
    let mut files = vec![db.join("CURRENT"), db.join(manifest.trim())];
    files.extend(files_with_extension(folder.path(), "sst"));
    for file in files {
        let moved = folder.path().join("moved");
        fs::rename(&file, &moved).unwrap();
        let error = machine
            .check_files()
            .expect_err(&file.display().to_string());
        assert!(error.to_string().contains("has lost files"), "{error}");
        fs::rename(&moved, &file).unwrap();
        machine.check_files().unwrap();
    }
    drop(machine);
    assert_eq!(value(&Machine::open(folder.path()).unwrap()), [1]);
}

#[test]
fn restore_refuses_paths_and_incomplete_snapshots() {
    let restore = |name: &str, size: u64, rest: &[u8]| {
        let folder = tempfile::tempdir().unwrap();
        let length = [u8::try_from(name.len()).unwrap()];
        let bytes = [&length, name.as_bytes(), &size.to_be_bytes(), rest].concat();
        Machine::restore(folder.path(), 0, &mut bytes.as_slice()).map_err(|error| error.to_string())
    };
    assert_eq!(restore("CURRENT", 1, b"x\0"), Ok(()));
    for name in ["../x", "..", "a/b", "a\\b", "c:x"] {
        let error = restore(name, 1, b"x\0").unwrap_err();
        assert!(error.contains("invalid file name"), "{error}");
    }
    assert!(restore("CURRENT", 1, b"x").is_err());
    assert!(restore("CURRENT", 9, b"x\0").is_err());
    assert!(restore("other", 1, b"x\0").is_err());
}

#[test]
fn an_existing_database_becomes_a_first_state() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let existing = rocksdb::DB::open_default(first.path().join("old")).unwrap();
    existing.put("k", [7]).unwrap();
    let file = first.path().join("first");
    write_first_state(&existing, &file).unwrap();
    Machine::restore(second.path(), 0, &mut fs::File::open(file).unwrap()).unwrap();
    let restored = Machine::open(second.path()).unwrap();
    assert_eq!(value(&restored), [7]);
    assert!(restored.records(0).unwrap().is_empty());
}

#[tokio::test]
async fn the_state_of_an_earlier_cluster_becomes_a_first_state() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("state");
    let mut expected = Vec::new();
    for number in 1..=3 {
        let config = Config::at(format!("memory/first-state:{number}")).lead();
        let config = config.data_dir(folder.path().join(number.to_string()));
        let config = if number > 1 {
            config.first_state(&file)
        } else {
            config
        };
        // The second start checks the records.
        for _ in 0..2 {
            let raft = Raft::start_with(config.clone(), OnDisk::<Machine>::new())
                .await
                .unwrap();
            raft.apply::<OnDisk<Machine>>(&number).await.unwrap();
            expected.push(number);
            let read = raft.read(|db: &Machine| (value(db), db.snapshot().unwrap()));
            let (bytes, write) = read.await.unwrap().value;
            assert_eq!(bytes, expected);
            write(&mut fs::File::create(&file).unwrap()).unwrap();
            raft.shutdown().await.unwrap();
        }
    }
}

/// Imitates a power cut just after RocksDB has begun a new write-ahead log. The old log has lost its last transaction,
/// and the new log is complete.
#[test]
fn recovery_stops_at_the_first_lost_transaction() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (db, crashed) = (first.path().join("db"), second.path().join("db"));
    let files = |are_logs: bool| -> Vec<PathBuf> {
        let all = fs::read_dir(&db).unwrap().map(|file| file.unwrap().path());
        let is_log = |file: &PathBuf| file.extension().is_some_and(|end| end == "log");
        all.filter(|file| is_log(file) == are_logs).collect()
    };
    let copy = |file: &PathBuf| fs::copy(file, crashed.join(file.file_name().unwrap())).unwrap();
    fs::create_dir(&crashed).unwrap();
    let mut machine = Machine::open(first.path()).unwrap();
    append(&mut machine, 1, &[1]);
    let old_logs = files(true);
    for file in old_logs.iter().chain(&files(false)) {
        copy(file);
    }
    append(&mut machine, 2, &[2]);
    // Taking a snapshot makes RocksDB begin a new write-ahead log.
    drop(machine.snapshot().unwrap());
    append(&mut machine, 3, &[3]);
    let new_log = files(true).into_iter().max().unwrap();
    assert!(!old_logs.contains(&new_log) && copy(&new_log) > 0);

    let recovered = Machine::open(second.path()).unwrap();
    assert_eq!(recovered.records(0).unwrap(), [[1]]);
    assert_eq!(value(&recovered), [1]);
}

impl raft_actor::rocks::Application for Append {
    type Command = u8;
    type Response = ();

    fn apply(
        tx: &raft_actor::rocks::Transaction<'_>,
        _: EntryContext,
        byte: u8,
    ) -> Result<(), ApplyError> {
        tx.put("k", [tx.get("k")?.unwrap_or_default(), vec![byte]].concat());
        Ok(())
    }
}

#[test]
fn the_module_and_the_file_share_folders_snapshots_and_fingerprints() {
    type Module = raft_actor::rocks::Rocks<Append>;
    fn fingerprint(machine: &impl DiskStateMachine) -> String {
        let parts = Fingerprint::compute(machine.fingerprint().unwrap().unwrap(), None, None);
        format!("{:?}", parts.unwrap())
    }
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [first, second, third] = folders.each_ref().map(|it| it.path());
    let (mut file, mut snapshots) = (Machine::open(first).unwrap(), [Vec::new(), Vec::new()]);
    append(&mut file, 1, &[1]);
    file.snapshot().unwrap()(&mut snapshots[0]).unwrap();
    append(&mut file, 2, &[2]);
    let expected = fingerprint(&file);
    drop(file);

    let module = Module::open(first).unwrap();
    assert_eq!(fingerprint(&module), expected);
    assert_eq!(module.records(0).unwrap(), [[1], [2]]);
    module.snapshot().unwrap()(&mut snapshots[1]).unwrap();
    drop(module);
    Module::restore(second, 0, &mut &snapshots[0][..]).unwrap();
    assert_eq!(
        Module::open(second).unwrap().view().get("k").unwrap(),
        Some(vec![1])
    );
    Machine::restore(third, 0, &mut &snapshots[1][..]).unwrap();
    for folder in [first, third] {
        assert_eq!(fingerprint(&Machine::open(folder).unwrap()), expected);
    }
}

#[test]
fn options_for_other_folders_and_prefixes_are_ignored() {
    struct Local;

    impl Application for Local {
        type Command = ();
        type Response = ();

        fn options() -> rocksdb::Options {
            let (mut options, elsewhere) = (rocksdb::Options::default(), "/dev/null/elsewhere");
            options.set_prefix_extractor(rocksdb::SliceTransform::create_fixed_prefix(1));
            options.set_memtable_prefix_bloom_ratio(0.1);
            options.set_comparator("own", Box::new(<[u8]>::cmp));
            options.set_wal_dir(elsewhere);
            options.set_db_paths(&[rocksdb::DBPath::new(elsewhere, 1 << 30).unwrap()]);
            options
        }

        fn apply(
            _: &Transaction<'_>,
            _: EntryContext,
            (): (),
        ) -> Result<Result<(), ApplyError>, Fatal> {
            Ok(Ok(()))
        }
    }
    let folder = tempfile::tempdir().unwrap();
    let machine = Rocks::<Local>::open(folder.path()).unwrap();
    machine.database().put("b", "").unwrap();
    let start = rocksdb::IteratorMode::From(b"a", rocksdb::Direction::Forward);
    assert_eq!(machine.database().iterator(start).count(), 1);
    machine.snapshot().unwrap()(&mut Vec::new()).unwrap();
}
