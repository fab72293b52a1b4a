//! The commands for a running cluster, against real nodes and against servers that misbehave.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::time::Duration;
use std::{fs, thread};

mod cursors;
mod secret;
mod shorten_log;

use crate::common::{block_on, patient, run, told};
use processes::{Capture, Process, Signal};
use raft_actor::members::Role;
use raft_actor::{
    Config, EntryContext, Fatal, FingerprintWriter, NodeId, Raft, SimpleStateMachine,
};
use raft_http::wire::{
    ClusterReport, Code, HistoryEvent, MemberCondition, MemberReport, MemberState, NodeReport,
    Problem, WarningDetails,
};
use raft_http::{Access, Api, HttpConfig, Right, Server};
use serde_json::{Value, json};
use test_cluster::Cluster;
use test_support::wait_for;
use tokio::runtime::Runtime;

const PATIENCE: Duration = test_support::TIMEOUT;
/// JavaScript and `jq` would round this id if it were a number.
const LAST: &str = "18446744073709551615";
const TOKEN: &str = "secret-0123456789abcdef";

/// Starts three nodes with servers. The third has the id 2^64 - 1.
fn start_cluster() -> Cluster {
    let mut cluster = Cluster::in_folders(3);
    let ids = [1, 2, u64::MAX].map(NodeId);
    let peers: Vec<_> = (1..)
        .zip(ids)
        .map(|(n, id)| (id, cluster.address(n)))
        .collect();

    for (number, id) in (1..).zip(ids) {
        let config = patient(Config::new(id))
            .peers(peers.clone())
            .cluster_name("shop")
            .label("zone", "north")
            .at_library_version(2)
            .data_dir(cluster.data_dir(number));
        cluster.adopt(number, block_on(Raft::start(config)).unwrap());
    }
    serve_until_healthy(cluster)
}

fn serve_until_healthy(cluster: Cluster) -> Cluster {
    let cluster = block_on(cluster.serve(Api::new));
    cluster.until(&["status"], 0, "One more voter can fail");
    cluster
}

trait Operate {
    /// Repeats a command until it has this exit code and prints `text`. Returns the output.
    fn until(&self, args: &[&str], code: i32, text: &str) -> String;
    /// Repeats a command until it succeeds, and returns its JSON.
    fn json(&self, args: &[&str]) -> Value;
    fn stop(&self, id: u64);
}

impl Operate for Cluster {
    #[track_caller]
    fn until(&self, args: &[&str], code: i32, text: &str) -> String {
        until(&self.urls(), args, code, text)
    }

    fn json(&self, args: &[&str]) -> Value {
        // Notes on the standard error, such as those about a slow node, follow the JSON.
        let output = self.until(&[args, &["--json"]].concat(), 0, "");
        let mut values = serde_json::Deserializer::from_str(&output).into_iter();
        values.next().unwrap().unwrap()
    }

    fn stop(&self, id: u64) {
        let _ = block_on(self.raft(id).shutdown());
    }
}

#[track_caller]
fn until(urls: &str, args: &[&str], code: i32, text: &str) -> String {
    let mut last = None;
    let found = wait_for(PATIENCE, || {
        // Each attempt starts a process, which takes processor time from the nodes.
        if last.is_some() {
            thread::sleep(Duration::from_millis(500));
        }
        let (exit, out, error) = last.insert(told(&[&["--node", urls], args].concat()));
        Some(format!("{out}{error}")).filter(|all| *exit == code && all.contains(text))
    });
    assert!(
        found.is_some(),
        "{args:?}: expected {code} and {text:?}: {last:?}"
    );
    found.unwrap()
}

/// Starts a server that answers `/readyz` with 200, and all other requests with the bytes from `respond`. It closes the
/// connection after each response.
fn fake_node(respond: impl Fn() -> Vec<u8> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap).take(100) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let response = if head.contains("/readyz") {
                response(200, b"")
            } else {
                respond()
            };
            let _ = stream.write_all(&response);
        }
    });
    url
}

fn response(status: u16, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

#[test]
fn members_and_the_leader_are_changed() {
    let cluster = start_cluster();
    let member = |place: usize| cluster.json(&["members"])["members"][place].clone();
    assert_eq!(member(2)["id"], LAST);
    cluster.until(&["members"], 0, &format!("\n{LAST}  "));
    cluster.until(&["transfer", "1"], 0, "Node 1 ");
    cluster.until(&["transfer", LAST, "--dry-run"], 0, "would lead");
    cluster.until(&["transfer", LAST], 0, &format!("Node {LAST} "));
    let status = cluster.until(&["status"], 0, "  transfer  ");
    assert!(status.starts_with("Node "), "{status}");
    assert_eq!(cluster.json(&["transfer"])["dry_run"], false);

    cluster.until(&["priority", LAST, "7"], 0, "Done");
    cluster.until(&["members", "--json"], 0, "\"priority\":7");
    cluster.until(&["priority", LAST, "0"], 0, "Done");
    cluster.until(
        &["remove", "2", "--dry-run"],
        0,
        "1 can fail) to 2 voters (2 healthy, 0 can fail)",
    );
    cluster.until(&["demote", "2"], 0, "Done");
    cluster.until(&["members"], 0, " learner ");
    cluster.until(&["promote", "2"], 0, "Done");
    cluster.until(&["status"], 0, "One more voter can fail");
    let refused = cluster.until(&["remove", "9", "--json"], 1, "Nothing was changed");
    assert!(refused.contains(r#""code":"not_a_member""#) && refused.contains(r#""effect":"none""#));

    cluster.until(&["remove", LAST], 0, "Done");
    assert!(wait_for(PATIENCE, || member(2).is_null().then_some(())).is_some());
}

#[test]
fn the_status_shows_the_name_the_labels_and_the_version() {
    let cluster = start_cluster();
    for text in [
        " (shop), term ",
        "Labels of node 2: zone=north\n",
        "machine 0, library 2\n",
        "run `raftctl upgrade`",
    ] {
        cluster.until(&["status"], 0, text);
    }
    cluster.until(&["upgrade"], 0, "");
    for text in ["machine 0, library 5\n", "  version switched  "] {
        cluster.until(&["status"], 0, text);
    }
}

#[test]
fn an_address_stands_for_the_id_of_its_member() {
    let cluster = start_cluster();
    let address = cluster.address(3);
    for (args, text) in [
        (&["transfer", &address][..], ""),
        (&["priority", &address, "0"], "stays a voter"),
        (&["demote", &address], ""),
        (&["promote", &address], ""),
        (&["remove", &address], "is removed permanently"),
    ] {
        cluster.until(args, 0, &format!("Node {LAST} at {address} {text}"));
    }
    cluster.until(&["remove", &address], 1, "no member has the address");
}

#[test]
fn urls_of_different_clusters_are_shown_and_otherwise_refused() {
    let runtime = Runtime::new().unwrap();
    let places = Cluster::in_folders(2);
    let nodes = [1, 2].map(|id| {
        runtime.block_on(async {
            let config = places.config_without_id(id);
            let raft = Raft::start(config.lead()).await.unwrap();
            raft.propose("first").await.unwrap();
            let cluster = raft.status().await.unwrap().cluster.unwrap().to_string();
            let access = Access::new().token(TOKEN, [Right::Admin]);
            let protected = HttpConfig::new("127.0.0.1:0").access(access);
            let open = raft_http::serve("127.0.0.1:0", &raft, Api::new()).await;
            let protected = raft_http::serve(protected, &raft, Api::new()).await;
            (raft, cluster, [open.unwrap(), protected.unwrap()])
        })
    });
    let [open, protected] =
        [0, 1].map(|kind| format!("{},{}", nodes[0].2[kind].url(), nodes[1].2[kind].url()));
    let status = until(&open, &["status"], 4, "2 different clusters");
    assert_eq!(status.matches("Node 1 leads").count(), 2, "{status}");
    let status: Value = serde_json::from_str(&until(&open, &["status", "--json"], 4, "")).unwrap();
    for (place, (_, cluster, [server, _])) in nodes.iter().enumerate() {
        let shown = &status["clusters"][place];
        assert_eq!(shown["report"]["node"]["cluster"], *cluster);
        assert_eq!(shown["urls"], json!([server.url()]));
    }

    let folder = tempfile::tempdir().unwrap();
    let [file, token] = ["file", "token"].map(|name| format!("{}/{name}", folder.path().display()));
    fs::write(&token, TOKEN).unwrap();
    let refusal = r#""code":"other_cluster""#;
    until(&open, &["members", "--json"], 1, refusal);
    until(&open, &["cursors", "--json"], 1, refusal);
    until(&open, &["cursors", "--forget", "a", "--json"], 1, refusal);
    for args in [
        &["backup", &file][..],
        &["backup", &file, "--stale"],
        &["priority", "1", "1"],
        &["transfer", "1"],
        &["snapshot"],
        &["upgrade"],
    ] {
        // The token of the protected servers lacks the permission to read.
        for urls in [&open, &protected] {
            let args = [args, &["--json", "--token-file", &token]].concat();
            until(urls, &args, 1, refusal);
        }
    }

    let output = Capture::in_memory().unwrap();
    let mut watch = processes::command(env!("CARGO_BIN_EXE_raftctl"));
    watch.args(["watch", "--node", &open]);
    watch.stdout(output.stdio().unwrap());
    let _watch = Process::start("watch", watch, None).unwrap();
    assert!(wait_for(PATIENCE, || output.text().find("2 different clusters")).is_some());
    for (raft, ..) in &nodes {
        runtime.block_on(raft.shutdown()).unwrap();
    }
}

#[test]
fn a_stale_backup_comes_from_the_node_with_the_newest_log() {
    let cluster = start_cluster();
    let folder = tempfile::tempdir().unwrap();
    let file = format!("{}/file", folder.path().display());
    cluster.stop(1);
    cluster.stop(2);
    cluster.until(&["status", "--json"], 4, "\"leader\":null");
    let starting = block_on(async { Server::bind("127.0.0.1:0") }).unwrap();
    let urls = format!("{0},{0},{1}", starting.url(), cluster.url(3));
    until(
        &urls,
        &["backup", &file, "--stale"],
        0,
        &format!("of node {LAST}"),
    );

    // These servers answer every request with their report, so no download succeeds.
    let node = |cluster: Option<&str>, last_term: u64, last: u64| {
        let mut report = json!(NodeReport::default());
        report["cluster"] = json!(cluster);
        report["last_term"] = json!(last_term);
        report["last"] = json!(last);
        fake_node(move || response(200, report.to_string().as_bytes()))
    };
    let log = |last_term, last| node(Some("a"), last_term, last);
    let empty = node(None, 0, 0);
    let file = format!("{file}2");
    for (older, newest) in [(log(2, 8), log(2, 9)), (log(1, 10), log(2, 9))] {
        let urls = format!("{empty},{older},{newest},{older}");
        until(
            &urls,
            &["backup", &file, "--stale"],
            1,
            &format!("from {newest}"),
        );
    }
    let urls = format!("{empty},{}", starting.url());
    until(
        &urls,
        &["backup", &file, "--stale"],
        1,
        "no node that answers has data",
    );
}

#[test]
fn the_status_has_the_warnings_of_all_listed_nodes() {
    let urls = [("1", "both"), ("2", "both"), ("3", "only one")].map(|(id, text)| {
        let mut warning = WarningDetails::default();
        warning.kind = "Kind".to_owned();
        warning.urgency = "now".to_owned();
        warning.text = text.to_owned();

        let mut report = ClusterReport::default();
        report.node.id = id.to_owned();
        report.node.warning_details = vec![warning];
        fake_node(move || response(200, json!(report).to_string().as_bytes()))
    });
    let text = "Warning from nodes 1, 2: both (Kind, urgency: now)\nWarning from node 3: only one (Kind, urgency: now)\n";
    until(&urls.join(","), &["status"], 4, text);

    let json = r#""warnings":{"both":["1","2"],"only one":["3"]}"#;
    until(&urls.join(","), &["status", "--json"], 4, json);
}

#[test]
fn the_status_says_which_conditions_and_warnings_are_unknown() {
    let mut report = ClusterReport::default();
    report.node.id = "1".to_owned();
    for (id, state) in [("1", MemberState::Healthy), ("2", MemberState::CatchingUp)] {
        let mut member = MemberReport::default();
        member.id = id.to_owned();
        member.state = state;
        report.members.push(member);
    }

    let url = fake_node(move || response(200, json!(report).to_string().as_bytes()));
    let status = until(&url, &["status"], 4, "The warnings of node 2 are unknown.");
    assert!(status.contains("the server is too old"), "{status}");
    until(
        &url,
        &["status", "--json"],
        4,
        r#""warnings_unknown":["2"]"#,
    );
}

#[test]
fn the_status_fails_for_a_damaged_member_and_shows_the_last_check() {
    let mut report = ClusterReport::default();
    report.node.id = "1".to_owned();
    report.node.leader = Some("1".to_owned());
    report.node.checked_ago_ms = Some(5000);
    for (id, kind) in [("1", "healthy"), ("2", "damaged")] {
        let mut condition = MemberCondition::default();
        condition.kind = kind.to_owned();

        let mut member = MemberReport::default();
        member.id = id.to_owned();
        member.state = MemberState::Healthy;
        member.condition = Some(condition);
        report.members.push(member);
    }
    let url = fake_node(move || response(200, json!(report).to_string().as_bytes()));
    until(&url, &["status"], 3, "Checked for damage: 5s ago on node 1");
}

#[test]
fn a_node_with_a_damaged_database_cannot_be_trusted() {
    let mut report = ClusterReport::default();
    report.node.id = "1".to_owned();
    report.node.leader = Some("1".to_owned());
    // Node 1 has only a damaged log.
    for (id, is_in_database) in [("1", Some(false)), ("2", Some(true))] {
        let mut member = MemberReport::default();
        member.id = id.to_owned();
        member.state = MemberState::Healthy;
        member.votes = true;
        member.damaged = Some(true);
        member.database_damaged = is_in_database;
        member.outvoted = is_in_database;
        report.members.push(member);
    }
    let url = fake_node(move || response(200, json!(report).to_string().as_bytes()));
    until(&url, &["compare", "--trust", "1"], 2, "add --yes");
    until(
        &url,
        &["compare", "--trust", "2"],
        1,
        "its database is damaged",
    );
}

#[test]
fn a_waiting_node_is_added() {
    let runtime = Runtime::new().unwrap();
    let places = Cluster::in_folders(2);
    let config = |id| places.config_without_id(id);
    let leader = runtime.block_on(Raft::start(config(1).lead())).unwrap();
    let server = runtime
        .block_on(raft_http::serve("127.0.0.1:0", &leader, Api::new()))
        .unwrap();
    let address = places.address(2);
    let joining = runtime.spawn(Raft::start(config(2).join(Vec::<String>::new())));
    until(server.url(), &["add", &address, "--dry-run"], 0, "Dry run");
    assert!(!joining.is_finished());
    until(
        server.url(),
        &["add", &address, "--learner"],
        0,
        "Node 2 is a member",
    );
    until(server.url(), &["members"], 0, " learner ");
    for raft in [runtime.block_on(joining).unwrap().unwrap(), leader] {
        runtime.block_on(raft.shutdown()).unwrap();
    }
}

#[test]
fn failures_are_named_and_have_exit_codes() {
    let cluster = start_cluster();
    let output = Capture::in_memory().unwrap();
    let mut watch = processes::command(env!("CARGO_BIN_EXE_raftctl"));
    watch
        .arg("watch")
        .env("RAFTCTL_NODE", cluster.urls())
        .stdout(output.stdio().unwrap());
    let _watch = Process::start("watch", watch, None).unwrap();
    let watched = |text| {
        assert!(
            wait_for(PATIENCE, || output.text().find(text)).is_some(),
            "{}",
            output.text()
        )
    };
    watched("One more voter can fail");

    cluster.stop(1);
    cluster.until(&["status"], 3, "unreachable");
    cluster.until(&["status"], 3, "s ago)");
    watched("unreachable");
    cluster.until(&["remove", "2"], 1, "with --force. Nothing was changed.");
    cluster.until(
        &["remove", "2", "--force", "--dry-run"],
        0,
        "too few to commit",
    );
    cluster.until(
        &["snapshot"],
        1,
        &format!(
            "done on 2 of 3 nodes: repeat the command for {}\n",
            cluster.url(1)
        ),
    );

    cluster.stop(2);
    cluster.until(&["status", "--json"], 4, "\"leader\":null");
    // This socket never answers, like a frozen node. If raftctl waited for it, every attempt would take 5 s.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = format!("{},{}", frozen.local_addr().unwrap(), cluster.url(3));
    let is_fast = || {
        let started = std::time::Instant::now();
        (told(&["--node", &urls, "status"]).0 == 4 && started.elapsed() < Duration::from_secs(5))
            .then_some(())
    };
    assert!(wait_for(PATIENCE, is_fast).is_some());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("stale");
    until(
        &urls,
        &["backup", file.to_str().unwrap(), "--stale"],
        0,
        &format!("of node {LAST}"),
    );

    cluster.stop(3);
    cluster.until(&["status"], 1, cluster.url(3));
    watched("No node answers");
    assert!(!output.text().contains('\x1b'));
}

#[test]
fn snapshot_and_upgrade_act_on_each_listed_node() {
    let cluster = start_cluster();
    let taken = cluster.until(&["snapshot"], 0, "");
    for id in ["1", "2", LAST] {
        assert!(taken.contains(&format!("Node {id} ")), "{taken}");
    }
    for id in cluster.ids() {
        assert!(block_on(cluster.raft(id).status()).unwrap().snapshot.0 > 0);
    }

    let warning = format!("Warning from nodes 1, 2, {LAST}: the cluster uses old versions");
    cluster.until(&["status"], 0, &warning);

    assert_eq!(
        cluster
            .until(&["upgrade", "--json"], 0, "\"is_leader\":true")
            .lines()
            .count(),
        3
    );
}

/// Runs `upgrade`, which must fail for this `cause`, and must not give node 1 the permission.
fn assert_upgrade_fails(cluster: &Cluster, urls: &str, cause: &str) {
    let error = until(urls, &["upgrade"], 1, cause);
    assert!(error.contains("has not allowed the switch"), "{error}");

    let versions = block_on(cluster.raft(1).versions());
    assert!(!versions.unwrap().automatic);
}

#[test]
fn an_upgrade_without_the_leader_or_with_a_silent_url_allows_nothing() {
    let cluster = start_cluster();
    cluster.until(&["demote", "1"], 0, "Done");
    let status = || block_on(cluster.raft(1).status());
    wait_for(PATIENCE, || {
        (status().unwrap().role != Role::Leader).then_some(())
    })
    .unwrap();

    let with_silent = format!("{},{}", cluster.urls(), test_support::free_address());
    thread::scope(|scope| {
        scope.spawn(|| assert_upgrade_fails(&cluster, &with_silent, "leave out its URL"));
        assert_upgrade_fails(&cluster, cluster.url(1), "none of these nodes leads");
    });
}

#[test]
fn an_upgrade_with_a_missing_member_allows_nothing() {
    let cluster = start_cluster();
    cluster.stop(3);
    cluster.until(&["status"], 3, "");

    let running = [cluster.url(1), cluster.url(2)].join(",");
    assert_upgrade_fails(&cluster, &running, &format!("older program: {LAST}."));
}

#[test]
fn a_backup_gets_its_name_only_if_it_is_complete_and_the_name_is_free() {
    let cluster = start_cluster();
    let folder = tempfile::tempdir().unwrap();
    let [file, restored, other] =
        ["file", "restored", "other"].map(|name| format!("{}/{name}", folder.path().display()));
    let client = raft_http::Client::new(cluster.urls().split(','))
        .unwrap()
        .with_timeout(PATIENCE);
    block_on(client.propose(json!("acknowledged"))).unwrap();
    cluster.until(&["backup", &file], 0, "Its checksums are correct");
    let good = fs::read(&file).unwrap();
    cluster.until(&["backup", &file], 2, "already exists");
    assert_eq!(told(&["backup", &file, &restored]).0, 0);
    assert!(
        told(&["log", "entries", &restored])
            .1
            .contains("acknowledged")
    );

    let whole = response(200, &good);
    let mut damaged = whole.clone();
    damaged[whole.len() - good.len() / 2] ^= 1;
    for (sent, text) in [
        (
            whole[..whole.len() - good.len() / 2].to_vec(),
            "the download ended after",
        ),
        // The body is truncated but its length header matches, as can happen behind a proxy.
        (
            response(200, &good[..good.len() / 2]),
            "No file was written",
        ),
        (damaged, "No file was written"),
    ] {
        let (code, _, error) =
            told(&["--node", &fake_node(move || sent.clone()), "backup", &other]);
        assert!(code == 1 && error.contains(text), "{code}: {error}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }
    let name = other.clone();
    let takes_the_name =
        fake_node(move || fs::write(&name, "mine").map(|()| whole.clone()).unwrap());
    assert_eq!(told(&["--node", &takes_the_name, "backup", &other]).0, 1);
    assert_eq!(fs::read(&other).unwrap(), b"mine");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
}

#[test]
fn a_download_creates_its_folder_and_leaves_no_file_after_a_signal() {
    // This server never answers.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    for signal in [Signal::INT, Signal::TERM] {
        let temp = tempfile::tempdir().unwrap();
        let folder = temp.path().join("backups/monday");
        let mut backup = processes::command(env!("CARGO_BIN_EXE_raftctl"));
        backup
            .args(["--node", &url, "backup"])
            .arg(folder.join("file"));
        let backup = Process::start("raftctl", backup, Capture::in_memory().ok()).unwrap();
        let count = || fs::read_dir(&folder).map_or(0, Iterator::count);
        let has_begun = || count() == 1 || backup.exit_status().is_some();
        wait_for(PATIENCE, || has_begun().then_some(())).unwrap();
        backup.signal(signal);
        assert_eq!(
            (backup.wait(PATIENCE).unwrap().code(), count()),
            (Some(1), 0)
        );
        assert!(folder.is_dir(), "{}", backup.read_log());
    }
}

#[test]
fn text_from_a_server_stays_text() {
    const TEXT: &str = "a\x1b[2J\u{9b}\u{202e}\rz";
    /// Serializes `value`, with every empty string replaced by `TEXT`.
    fn fill(value: Value) -> String {
        value.to_string().replace("\"\"", &json!(TEXT).to_string())
    }

    let mut report = ClusterReport::default();
    report.members = vec![MemberReport::default()];
    report.history = vec![HistoryEvent::default()];
    report.node.warning_details = vec![WarningDetails::default()];
    report.node.cluster = Some(String::new());
    report.time_ms = u64::MAX;

    for (status, body, commands) in [
        (200, json!(report), &["status", "members"][..]),
        (200, json!({ "summary": "" }), &["snapshot"]),
        (
            409,
            json!(Problem::new(Code::Conflict, "")),
            &["status", "watch", "snapshot"],
        ),
        (503, json!(Problem::new(Code::Starting, "")), &["status"]),
    ] {
        let url = fake_node(move || response(status, fill(body.clone()).as_bytes()));
        for command in commands {
            for format in [&[][..], &["--json"]] {
                let (_, out, error) = told(&[&["--node", &url, command], format].concat());
                let all = out + &error;
                assert!(
                    all.contains("[2J") && !all.contains(['\x1b', '\u{9b}', '\u{202e}', '\r']),
                    "{all:?}"
                );
            }
        }
    }
}

#[test]
fn a_change_without_an_answer_has_an_unknown_effect() {
    let (code, out, error) = told(&["--node", &fake_node(Vec::new), "--json", "remove", "1"]);
    assert!(
        code == 1 && error.contains("It may still take effect"),
        "{error}"
    );
    assert!(out.contains(r#""effect":"unknown""#), "{out}");
}

#[test]
fn the_status_and_an_upgrade_name_the_voters_that_hold_the_switch() {
    let cluster = start_cluster();
    let url = cluster.url(1);
    until(url, &["transfer", "1"], 0, "");
    until(url, &["status"], 0, "Switch held by: node 1, node 2, node ");
    until(url, &["upgrade"], 1, "these voters hold the switch: 2, ");
}

#[test]
fn raftctl_authenticates_without_printing_its_token() {
    let cluster = start_cluster();
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| format!("{}/{name}", folder.path().display());
    let certs = path("");
    told(&["cert", "ca", "--out", &certs]);
    told(&[
        "cert",
        "node",
        "--ca",
        &certs,
        "--name",
        "x",
        "--host",
        "127.0.0.1",
        "--out",
        &certs,
    ]);
    let [ca, cert, key, token] = ["ca.pem", "x.pem", "x.key", "token"].map(path);
    let config = HttpConfig::new("127.0.0.1:0")
        .tls(&cert, &key)
        .client_ca(&ca, [Right::Read])
        .access(Access::new().token(TOKEN, [Right::Admin]));
    let server = block_on(raft_http::serve(config, &cluster.raft(1), Api::new())).unwrap();
    let url = server.url();
    fs::write(&token, format!("{TOKEN}\n")).unwrap();
    until(url, &["status"], 2, "--cacert");
    until(url, &["status", "--cacert", &ca], 1, "--token-file");
    until(
        url,
        &["status", "--cacert", &ca, "--cert", &cert, "--key", &key],
        0,
        "leads",
    );
    until(
        url,
        &[
            "priority",
            "1",
            "1",
            "--cacert",
            &ca,
            "--token-file",
            &token,
        ],
        0,
        "Done",
    );
    // Windows programs save text in these forms.
    let text = format!("\u{feff}{TOKEN} \r\n");
    let utf_16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for content in [text.into_bytes(), utf_16] {
        fs::write(&token, content).unwrap();
        let args = ["snapshot", "--cacert", &ca, "--token-file", &token];
        until(url, &args, 0, "");
    }

    let variables = format!("export RAFTCTL_NODE={url} RAFTCTL_CACERT={ca} RAFTCTL_TOKEN={TOKEN}");
    let with_password = format!("https://me:{TOKEN}@{}", server.addresses()[0]);
    for (args, code) in [
        (&["snapshot"][..], 0),
        (&["--help"], 0),
        (&["status"], 1),
        (&["status", "--token-file", TOKEN], 2),
        (&["status", "--node", &with_password], 2),
    ] {
        let ended = run(&variables, args);
        assert_eq!(ended.status.code(), Some(code), "{ended:?}");
        assert!(!format!("{ended:?}").contains(TOKEN), "{ended:?}");
    }

    // The variables do not affect commands for folders, even if they are invalid.
    let data = cluster.data_dir(1).display().to_string();
    for args in [&["members", &data][..], &["backup", &data, &path("copy")]] {
        let ended = run("export RAFTCTL_NODE=@ RAFTCTL_TOKEN_FILE=/nowhere", args);
        assert!(ended.status.success(), "{ended:?}");
    }
}

#[test]
fn wrong_arguments_are_explained_and_completions_have_all_commands() {
    for (args, text) in [
        (&["status"][..], "--node URL"),
        (&["members"], "members DIR"),
        (&["snapshot"], "snapshot export"),
        (&["backup", "dir"], "backup DIR TO"),
        (&["--node", "127.0.0.1:x", "status"], "HOST[:PORT]"),
        (
            &["--node", "127.0.0.1:x", "backup", "dir", "to"],
            "cannot be used with --node",
        ),
        (&["remove", "18446744073709551616"], "a node id"),
    ] {
        let (code, _, error) = told(args);
        assert!(
            code == 2 && error.contains(text),
            "{args:?}: {code}: {error}"
        );
    }

    let ended = run(
        "\"$0\" completions bash | bash -n || exit 9",
        &["completions", "zsh"],
    );
    assert!(
        ended.status.success() && ended.stdout.contains("transfer:"),
        "{ended:?}"
    );
}

/// A state that consists of one byte. The name of its fingerprint's part would clear a terminal. If the byte is `None`,
/// the state has no fingerprint.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Byte {
    value: Option<u8>,
    /// The response to every command.
    response: u64,
}

impl SimpleStateMachine for Byte {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, _: EntryContext, (): ()) -> u64 {
        self.response
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(self
            .value
            .map(|byte| -> FingerprintWriter { Box::new(move |to| to.add("odd\x1b[2J", &[byte])) }))
    }
}

/// Starts the nodes 1, 2 and 3 with these states.
fn cluster_of(values: [Option<u8>; 3]) -> Cluster {
    let machines = values.map(|value| Byte { value, response: 0 });
    cluster_with(machines, |config| config)
}

fn cluster_with(machines: [Byte; 3], configure: fn(Config) -> Config) -> Cluster {
    let mut cluster = Cluster::in_folders(3).configure(configure);
    for (id, machine) in (1..).zip(machines) {
        cluster.adopt(id, block_on(cluster.handle_with(id, machine)));
    }
    serve_until_healthy(cluster)
}

#[test]
fn a_tie_is_shown_until_a_node_is_trusted() {
    let cluster = cluster_of([1, 2, 3].map(Some));
    for command in ["compare", "status"] {
        let output = cluster.until(&[command], 3, "node 1 against node 2 against node 3");
        assert!(
            output.contains("odd") && !output.contains('\x1b'),
            "{output}"
        );
    }
    cluster.until(&["remove", "2", "--dry-run"], 1, "the only right state");
    let file = cluster.data_dir(9);
    cluster.until(
        &["backup", file.to_str().unwrap()],
        0,
        "this backup may be wrong",
    );
    cluster.until(&["compare", "--yes"], 2, "--trust");
    cluster.until(&["compare", "--trust", "9"], 1, "not a running voter");
    cluster.until(&["compare", "--trust", "2"], 2, "from node 2: 1, 3.");
    cluster.until(
        &["status"],
        3,
        "\nThe replicas differ, and no majority agrees.",
    );

    assert_eq!(
        cluster.json(&["compare", "--trust", "2", "--yes", "--timeout", "60s"])["verdict"],
        "equal"
    );
    cluster.until(&["status"], 0, "the replicas are equal");
    cluster.until(&["status", "--json"], 0, r#""kind":"outvoted""#);
    let has_rebuilt = |id| cluster.data_dir(id).join("set-aside").exists();
    assert_eq!([1, 2, 3].map(has_rebuilt), [true, false, true]);
}

#[test]
fn ignored_responses_fail_no_comparison_and_trust_makes_them_equal() {
    for (value, summary) in [
        (
            Some(1),
            "the replicas are equal. Only the states were compared",
        ),
        (None, "nothing was compared"),
    ] {
        let machines = [1, 1, 2].map(|response| Byte { value, response });
        let cluster = cluster_with(machines, |config| config.compare_responses(false));
        let raft = cluster.raft(1);
        block_on(raft.apply::<Byte>(&())).unwrap();

        let output = cluster.until(&["compare"], 0, summary);
        assert!(output.contains("is off on nodes 1, 2, 3."), "{output}");
        assert!(output.contains("trust a node"), "{output}");
        cluster.until(&["status"], 0, "All 3 voters are healthy");
        cluster.until(&["compare", "--trust", "1"], 2, "from node 1: 3.");

        let trust = ["compare", "--trust", "1", "--yes", "--timeout", "60s"];
        let output = cluster.until(&trust, 0, summary);
        assert!(!output.contains("trust a node"), "{output}");
    }
}

#[test]
fn a_minority_is_shown_until_a_node_is_trusted() {
    let cluster = cluster_of([1, 1, 3].map(Some));
    cluster.until(&["compare"], 3, "No state was changed");
    cluster.until(
        &["status"],
        3,
        "\nThe replicas differ. Node 3 is in the minority",
    );
    cluster.until(
        &["status"],
        3,
        "this node does not serve, because it is in the minority",
    );
    cluster.until(&["members"], 0, "  differs  ");

    cluster.until(&["priority", "3", "9"], 0, "");
    for server in cluster.servers.values() {
        test_support::wait_until("a prediction that ignores the priority", || {
            let output = until(server.url(), &["transfer", "--dry-run", "--json"], 0, "");
            let prediction: Value = serde_json::from_str(&output).unwrap();
            prediction["leader"] != "3" && prediction["preferred"].is_null()
        });
    }

    let urls: Vec<_> = cluster.ids().rev().map(|id| cluster.url(id)).collect();
    for (nodes, source) in [(urls.join(","), "2"), (urls[0].to_owned(), "3")] {
        let file = cluster.data_dir(9).with_extension(source);
        let (code, output, errors) =
            crate::common::told(&["--node", &nodes, "backup", file.to_str().unwrap()]);
        assert!(
            code == 0 && output.contains(&format!("node {source}")),
            "{output}{errors}"
        );
    }
    cluster.until(&["remove", "3", "--dry-run"], 1, "the only right state");
    cluster.until(&["compare", "--trust", "3"], 2, "from node 3: 1, 2.");
    cluster.until(
        &["compare", "--trust", "1", "--yes", "--timeout", "60s"],
        0,
        "are equal",
    );
}

#[test]
fn a_comparison_says_what_it_has_left_out() {
    let cluster = cluster_of([None; 3]);
    cluster.until(&["compare"], 0, "Only the responses were compared");
    cluster.stop(3);
    cluster.until(&["compare"], 3, "Node 3 was not compared");
    start_cluster().until(&["compare"], 1, "no state machine");
}
