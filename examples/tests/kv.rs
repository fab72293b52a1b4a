//! Runs three nodes of `kv`, and checks that each of them has the writes of the others while nodes are killed,
//! restarted and removed.

use std::path::Path;

use processes::{Capture, Process, Signal, command};
use test_support::http;
use test_support::{TIMEOUT, wait_for, wait_until};

use crate::patient_command;

const KV: &str = env!("CARGO_BIN_EXE_kv");

/// A process of `kv`, which is killed when this value is dropped.
struct Node {
    process: Process,
    /// The port of the HTTP server.
    http: u16,
}

impl Node {
    /// Starts a node that joins `member` or creates a cluster, and waits until it accepts requests.
    fn start(port: u16, folder: &Path, member: Option<u16>) -> Self {
        let join = member.map(|member| format!("--cluster-start=join=127.0.0.1:{member}"));
        Self::start_with(port, folder, join)
    }

    /// Starts a node with further flags, and waits until it accepts requests. By default, it creates a cluster.
    fn start_with(port: u16, folder: &Path, flags: impl IntoIterator<Item = String>) -> Self {
        let mut command = patient_command(KV);
        // The operating system chooses the port of the HTTP server, and the program prints it.
        command.args(["--http", "127.0.0.1:0"]);
        command.args(["--at", &format!("127.0.0.1:{port}")]);
        command.arg("--data").arg(folder.join(port.to_string()));
        command.env("RAFT_CLUSTER_START", "lead").args(flags);
        let output = Capture::in_memory().unwrap();
        command.stdout(output.stdio().unwrap());
        let process = Process::start("kv", command, Capture::in_memory().ok()).unwrap();
        let http = wait_for(TIMEOUT, || http::port_in(&output.text()))
            .unwrap_or_else(|| panic!("{}", process.error_with_log("did not start")));
        Self { process, http }
    }

    /// Starts a cluster of one node.
    fn alone(folder: &Path) -> Self {
        Self::start(test_support::free_ports(1).unwrap()[0], folder, None)
    }

    /// Sends a request, and returns the status and the body of the response.
    fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let (status, body) = self.exchange(&format!("{method} {path}"), &[], body);
        (status, body.trim_end().to_owned())
    }

    /// Sends a request with these headers, and returns the status and the exact body of the response.
    fn exchange(&self, line: &str, headers: &[&str], body: impl AsRef<[u8]>) -> (u16, String) {
        http::exchange(self.http, line, headers, body).unwrap()
    }

    /// Sends JSON to a route of raft-http, and returns the body of the response.
    fn post(&self, route: &str, json: &str) -> String {
        self.exchange(&format!("POST /v1/{route}"), &[], json).1
    }

    /// Sends SIGHUP, and waits until the node has logged it.
    fn reload(&self) {
        let count = || self.process.read_log().matches("received SIGHUP").count();
        let before = count();
        self.process.signal(Signal::HUP);
        wait_for(TIMEOUT, || {
            (count() > before || self.process.exit_status().is_some()).then_some(())
        })
        .unwrap();
        assert_eq!(self.process.exit_status(), None);
    }

    fn put(&self, key: &str, value: &str) {
        let (status, body) = self.request("PUT", &format!("/kv/{key}"), value);
        assert_eq!(status, 200, "{body}");
    }

    fn get(&self, key: &str) -> (u16, String) {
        self.request("GET", &format!("/kv/{key}"), "")
    }

    /// Waits until the process has ended, which must be without an error.
    fn wait_for_success(&self) {
        let status = self.process.wait(TIMEOUT).unwrap();
        assert!(status.success(), "{status}");
    }

    /// Waits until the response of `/members` fulfils a condition.
    fn wait_for_members(&self, condition: impl Fn(&str) -> bool) {
        let members = || self.request("GET", "/members", "").1;
        let fulfilled = wait_for(TIMEOUT, || condition(&members()).then_some(()));
        fulfilled.unwrap_or_else(|| panic!("{:?}", members()));
    }
}

#[test]
fn writes_are_read_on_all_nodes_while_nodes_are_killed_and_removed() {
    let folder = tempfile::tempdir().unwrap();
    let port = test_support::free_ports(3).unwrap()[0];
    let start = |n: u16, member: Option<u16>| {
        let member = member.map(|n| port + n);
        Node::start(port + n, folder.path(), member)
    };
    let first = start(0, None);
    first.put("a", "1");
    let second = start(1, Some(0));
    let third = start(2, Some(0));
    assert_eq!(third.get("a"), (200, "1".into()));
    assert_eq!(third.get("b").0, 404);
    second.put("b", "2");
    assert_eq!(third.get("b"), (200, "2".into()));
    assert_eq!(first.request("DELETE", "/kv/a", "").1, "1");
    assert_eq!(second.get("a").0, 404);
    let stale = third.request("GET", "/kv/b?stale", "");
    assert!(stale == (200, "2".into()) || stale.0 == 404, "{stale:?}");

    // With three voters, any one can be killed, even the leader. Earlier writes are not lost, and new ones succeed.
    let one_may_fail = |members: &str| members.contains("1 of 3 voters may fail");
    second.wait_for_members(one_may_fail);
    drop(first);
    second.put("c", "3");
    assert_eq!(third.get("b"), (200, "2".into()));
    let first = start(0, Some(1));
    assert_eq!(first.get("c"), (200, "3".into()));

    // A node that leaves the cluster also ends its process.
    third.wait_for_members(one_may_fail);
    let (_, metrics) = third.request("GET", "/metrics", "");
    assert!(
        metrics.contains("\nraft_is_leader{node=\"3\"} "),
        "{metrics}"
    );
    assert_eq!(
        third.request("POST", "/leave", ""),
        (200, "removed from the cluster".into())
    );
    third.wait_for_success();
    // The node is listed until it has received its removal.
    second.wait_for_members(|members| {
        members.contains("of 2 voters may fail") && !members.contains("node 3 ")
    });
    second.put("d", "4");
    assert_eq!(first.get("d"), (200, "4".into()));

    // SIGTERM shuts a node down without an error, even if it is sent twice, as `timeout` does.
    first.process.signal(Signal::TERM);
    first.process.signal(Signal::TERM);
    first.wait_for_success();
    drop(second);

    // The same ports serve a new cluster that starts from a list. One command also replaces a lost folder.
    let folder = tempfile::tempdir().unwrap();
    let list = [0, 1, 2].map(|n| format!("127.0.0.1:{}", port + n));
    let flag = format!("--cluster-start={}", list.join(","));
    let start = &|n: u16| Node::start_with(port + n, folder.path(), Some(flag.clone()));
    let [first, second, third] = std::thread::scope(|scope| {
        let starts = [0, 1, 2].map(|n| scope.spawn(move || start(n)));
        starts.map(|start| start.join().unwrap())
    });
    first.put("e", "5");
    drop(first);
    std::fs::remove_dir_all(folder.path().join(port.to_string())).unwrap();
    let first = start(0);
    assert_eq!(first.get("e"), (200, "5".into()));
    second.wait_for_members(|members| members.contains("node 4 ") && !members.contains("node 1 "));

    // With a list, the exit code tells a supervisor that the node was removed, also after a restart.
    second.wait_for_members(one_may_fail);
    second.exchange("DELETE /v1/members/3?force=true", &[], "");
    assert_eq!(third.process.wait(TIMEOUT).unwrap().code(), Some(3));
    let mut restart = command(KV);
    restart.args(["--http", "127.0.0.1:0", "--at", &list[2], &flag, "--data"]);
    restart.arg(folder.path().join((port + 2).to_string()));
    let ended = processes::run("kv", restart, TIMEOUT).unwrap();
    assert_eq!(ended.status.code(), Some(3), "{}", ended.stderr);
}

#[test]
fn own_routes_and_those_of_raft_http_share_the_store_and_the_tokens() {
    let folder = tempfile::tempdir().unwrap();
    let tokens = folder.path().join("tokens");
    test_support::write_private(&tokens, "read token-of-a-reader\nwrite token-of-a-writer");
    let flag = format!("--http-tokens={}", tokens.display());
    let node = Node::start_with(
        test_support::free_ports(1).unwrap()[0],
        folder.path(),
        Some(flag),
    );

    let longest = "x".repeat(256 << 10);
    let too_long = format!("{longest}x");
    let put = r#"{"Put": {"key": "a/b", "value": "2"}}"#;
    for (user, method, path, body, status, expected) in [
        (
            "writer",
            "PUT",
            "/kv/long",
            longest.as_str(),
            200,
            "\r\nindex: ",
        ),
        ("writer", "PUT", "/kv/long", &too_long, 413, ""),
        ("writer", "PUT", "/kv/a%2Fb", "1", 200, ""),
        (
            "writer",
            "POST",
            "/v1/commands",
            put,
            200,
            r#""response":"1""#,
        ),
        (
            "reader",
            "POST",
            "/v1/queries",
            r#""a/b""#,
            200,
            r#""value":"2""#,
        ),
        ("reader", "GET", "/kv/a%2Fb", "", 200, "\r\n\r\n2\n"),
        ("reader", "DELETE", "/kv/a%2Fb", "", 403, "`write`"),
        ("writer", "GET", "/kv/a%2Fb", "", 403, "`read`"),
        ("writer", "POST", "/leave", "", 403, "`admin`"),
        ("stranger", "GET", "/members", "", 401, ""),
    ] {
        let token = format!("authorization: Bearer token-of-a-{user}");
        let headers = ["host: kv", "content-type: application/json", &token];
        let response = http::send(node.http, &format!("{method} {path}"), &headers, body).unwrap();

        let has_status = response.status == status;
        let response = response.head.clone() + &response.text().unwrap();
        assert!(
            has_status && response.contains(expected),
            "{method} {path}: {response}"
        );
    }
}

#[test]
fn a_node_that_waits_for_its_cluster_is_live_and_obeys_signals() {
    let folder = tempfile::tempdir().unwrap();
    let ports = test_support::free_ports(3).unwrap();
    let [http, at, absent] = [0, 1, 2].map(|n| format!("127.0.0.1:{}", ports[n]));
    let mut command = command(KV);
    command
        .args(["--http", &http, "--at", &at, "--data"])
        .arg(folder.path());
    command.env("RAFT_CLUSTER_START", format!("{at},{absent}"));
    let process = Process::start("kv", command, Capture::in_memory().ok()).unwrap();
    wait_for(TIMEOUT, || http::connect(ports[1]).ok()).unwrap();
    let node = Node {
        process,
        http: ports[0],
    };
    node.reload();
    assert_eq!(node.request("GET", "/livez", ""), (200, "live".into()));
    assert_eq!(node.request("GET", "/readyz", "").0, 503);
    assert_eq!(node.get("a").0, 503);
    node.process.signal(Signal::TERM);
    node.wait_for_success();
}

#[test]
fn wrong_arguments_are_reported_with_their_flag() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let at = ["--at", "127.0.0.1:7001", "--data", data.to_str().unwrap()];
    let no_address = "--http: cannot listen on \"8001\" (host:port)";
    for (http, expected) in [
        ("", "--http <ADDRESS>"),
        ("--http", "a value is required for '--http <ADDRESS>'"),
        ("--http 8001 --cluster-start lead", no_address),
    ] {
        let mut command = command(KV);
        command.args(at).args(http.split_whitespace());
        let ended = processes::run("kv", command, TIMEOUT).unwrap();
        assert_eq!(ended.status.code(), Some(2), "{http:?}");
        assert!(ended.stderr.contains(expected), "{}", ended.stderr);
    }
    // No node was started.
    assert!(!data.exists());
}

#[test]
fn writes_with_unknown_fields_or_parameters_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::alone(folder.path());
    node.put("a", "1");
    let put = r#"{"Put": {"key": "a", "value": "2", "if_absent": true}}"#;
    let delete = r#"{"Delete": {"key": "a", "if_absent": true}}"#;
    let batch = format!(r#"{{"commands": [{{"command": {put}}}]}}"#);
    for (route, json) in [("commands", put), ("commands", delete), ("batches", &batch)] {
        let response = node.post(route, json);
        assert!(response.contains(r#""status":400"#), "{response}");
        assert!(response.contains("unknown field `if_absent`"), "{response}");
    }
    for (method, path) in [("PUT", "/kv/a"), ("DELETE", "/kv/a"), ("POST", "/leave")] {
        let (status, body) = node.request(method, &format!("{path}?if_absent"), "2");
        assert!(
            status == 400 && body.contains("`if_absent`"),
            "{status} {body}"
        );
    }
    assert_eq!(node.get("a"), (200, "1".into()));

    // The log can have commands of a newer version.
    let newer = serde_json::json!({"Put": {"key": "a", "value": "3", "new": true}});
    let bytes = rmp_serde::to_vec(&newer).unwrap();
    node.exchange(
        "POST /v1/commands",
        &["content-type: application/octet-stream"],
        bytes,
    );
    wait_for(TIMEOUT, || (node.get("a").1 == "3").then_some(())).unwrap();
    let (_, log) = node.exchange("GET /v1/log", &[], "");
    assert!(log.contains(r#"{"Put":{"key":"a","value":"3"}}"#), "{log}");
}

#[test]
fn a_node_without_a_majority_answers_only_stale_reads() {
    let folder = tempfile::tempdir().unwrap();
    let ports = test_support::free_ports(2).unwrap();
    let first = Node::start(ports[0], folder.path(), None);
    // The reads that fail wait for this timeout.
    let timeout = "--propose-timeout=10s".to_owned();
    let join = format!("--cluster-start=join=127.0.0.1:{}", ports[0]);
    let second = Node::start_with(ports[1], folder.path(), [join, timeout]);
    first.put("a", "1");
    wait_until("the value", || second.get("a").0 == 200);
    drop(first);
    let stale = ["", "=", "=True", "=1"].map(|value| (value, 200));
    let others = [("=false", 503), ("=0", 503), ("=False", 503)];
    std::thread::scope(|scope| {
        for (value, status) in stale.into_iter().chain(others) {
            let node = &second;
            let path = format!("/kv/a?stale{value}");
            scope.spawn(move || assert_eq!(node.request("GET", &path, "").0, status, "{path}"));
        }
    });
}

#[test]
fn concurrent_reads_share_a_large_value() {
    // With more reads, the answers would exceed the server's memory limit, and some reads would get 503.
    const READS: usize = 40;
    let folder = tempfile::tempdir().unwrap();
    let node = Node::alone(folder.path());
    let value = "x".repeat(1_000_000);
    node.post(
        "commands",
        &format!(r#"{{"Put": {{"key": "a", "value": "{value}"}}}}"#),
    );

    // Only Linux has this file.
    let peak_kib = || -> Option<usize> {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", node.process.pid())).ok()?;
        let (_, rest) = status.split_once("VmHWM:").unwrap();
        Some(rest.split_whitespace().next().unwrap().parse().unwrap())
    };
    let before = peak_kib();

    // The paused node finds all requests at once.
    node.process.signal(Signal::STOP);
    let streams = [(); READS].map(|()| {
        let stream = http::connect(node.http).unwrap();
        http::write_request(&stream, "GET /kv/a", &["connection: close"], "").unwrap();
        stream
    });
    node.process.signal(Signal::CONT);

    // The server closes a connection whose response is not read, so all are read at the same time.
    let readers = streams.map(|stream| std::thread::spawn(|| std::io::read_to_string(stream)));
    for reader in readers {
        let response = reader.join().unwrap().unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert!(
            head.contains("content-type: text/plain; charset=utf-8"),
            "{head}"
        );
        assert!(body.strip_suffix('\n') == Some(&value), "{head}");
    }

    if let Some((before, after)) = before.zip(peak_kib()) {
        assert!(after < before + 20_000, "from {before} to {after} KiB");
    }
}

#[test]
fn sighup_keeps_the_node_running_with_the_new_tokens() {
    let folder = tempfile::tempdir().unwrap();
    let tokens = folder.path().join("tokens");
    test_support::write_private(&tokens, "read token-of-reader-1");
    let flag = format!("--http-tokens={}", tokens.display());
    let node = Node::start_with(
        test_support::free_ports(1).unwrap()[0],
        folder.path(),
        Some(flag),
    );
    let is_accepted = |reader: u8| {
        let token = format!("authorization: Bearer token-of-reader-{reader}");
        node.exchange("GET /members", &["host: kv", &token], "").0 == 200
    };
    for reader in [2, 3] {
        std::fs::write(&tokens, format!("read token-of-reader-{reader}")).unwrap();
        node.reload();
        assert!(is_accepted(reader) && !is_accepted(reader - 1));
    }
    node.process.signal(Signal::TERM);
    node.wait_for_success();
}

#[test]
fn a_forgotten_cluster_start_creates_no_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = command(KV);
    command.args(["--http=127.0.0.1:0", "--at", &test_support::free_address()]);
    command.arg("--data").arg(folder.path());

    let ended = processes::run("kv", command, TIMEOUT).unwrap();
    assert_eq!(ended.status.code(), Some(2), "{}", ended.stderr);
    assert!(ended.stderr.contains("--cluster-start"), "{}", ended.stderr);
}

#[test]
fn no_route_is_open_to_other_hosts_without_credentials() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = command(KV);
    command.args(["--http=0.0.0.0:0", "--cluster-start=lead"]);
    command.args(["--at", &test_support::free_address()]);
    command.arg("--data").arg(folder.path());

    let ended = processes::run("kv", command, TIMEOUT).unwrap();
    assert_eq!(ended.status.code(), Some(2), "{}", ended.stderr);
    assert!(ended.stderr.contains("--http-insecure"), "{}", ended.stderr);
}

#[test]
fn every_route_refuses_a_foreign_host_name() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::alone(folder.path());

    for line in [
        "PUT /kv/a",
        "GET /kv/a",
        "GET /members",
        "GET /metrics",
        "POST /leave",
    ] {
        let (_, body) = node.exchange(line, &["host: foreign.example"], "");
        assert!(body.contains("--http-host"), "{line}: {body}");
    }
    assert_eq!(node.get("a").0, 404);
}

#[test]
fn lists_of_hosts_and_origins_can_have_spaces() {
    let folder = tempfile::tempdir().unwrap();
    let port = test_support::free_ports(1).unwrap()[0];
    let flags = ["--http-host=a, b", "--http-origin=https://c, https://d"];
    let node = Node::start_with(port, folder.path(), flags.map(str::to_owned));

    for header in ["host: b", "origin: https://d"] {
        let (status, body) = node.exchange("GET /v1/node", &[header], "");
        assert_eq!(status, 200, "{body}");
    }
}
