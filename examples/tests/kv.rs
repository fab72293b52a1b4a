//! Runs three nodes of `kv`, and checks that each of them has the writes of the others while nodes are killed,
//! restarted and removed.

use std::net::TcpStream;

use processes::{Cluster, Node, Signal, command};
use test_support::{TIMEOUT, http, wait_for, wait_until};

const KV: &str = env!("CARGO_BIN_EXE_kv");

/// Describes a cluster that node 0 creates.
fn new_cluster(size: usize) -> Cluster {
    Cluster::new(KV, size).unwrap().led_by_first().with_http()
}

/// Starts a node, and waits until it has printed that it accepts requests.
fn start(node: &mut Node) {
    node.start().unwrap();
    node.wait_for_lines(&node.url(), 1).unwrap();
}

/// Starts a cluster of one node, with further flags.
fn start_alone(flags: &[&str]) -> Cluster {
    let mut cluster = new_cluster(1).args(flags);
    start(&mut cluster[0]);
    cluster
}

/// Sends a request, and returns the status and the body of the response.
fn request(node: &Node, method: &str, path: &str, body: &str) -> (u16, String) {
    let (status, body) = exchange(node, &format!("{method} {path}"), &[], body);
    (status, body.trim_end().to_owned())
}

/// Sends a request with these headers, and returns the status and the exact body of the response.
fn exchange(node: &Node, line: &str, headers: &[&str], body: impl AsRef<[u8]>) -> (u16, String) {
    http::exchange(node.http_port, line, headers, body).unwrap()
}

/// Sends JSON to a route of raft-http, and returns the body of the response.
fn post(node: &Node, route: &str, json: &str) -> String {
    exchange(node, &format!("POST /v1/{route}"), &[], json).1
}

/// Sends SIGHUP, and waits until the node has logged it.
fn reload(node: &Node) {
    let count = || node.log().matches("received SIGHUP").count();
    let before = count();
    node.process().signal(Signal::HUP);
    node.wait_until("the reload", || count() > before).unwrap();
    assert_eq!(node.process().exit_status(), None);
}

fn put(node: &Node, key: &str, value: &str) {
    let (status, body) = request(node, "PUT", &format!("/kv/{key}"), value);
    assert_eq!(status, 200, "{body}");
}

fn get(node: &Node, key: &str) -> (u16, String) {
    request(node, "GET", &format!("/kv/{key}"), "")
}

/// Waits until the response of `/members` fulfils a condition.
fn wait_for_members(node: &Node, condition: impl Fn(&str) -> bool) {
    let members = || request(node, "GET", "/members", "").1;
    let fulfilled = wait_for(TIMEOUT, || condition(&members()).then_some(()));
    fulfilled.unwrap_or_else(|| panic!("{:?}", members()));
}

#[test]
fn writes_are_read_on_all_nodes_while_nodes_are_killed_and_removed() {
    let mut cluster = new_cluster(3);
    let [first, second, third] = cluster.nodes.as_mut_array().unwrap();
    start(first);
    put(first, "a", "1");
    start(second);
    start(third);
    assert_eq!(get(third, "a"), (200, "1".into()));
    assert_eq!(get(third, "b").0, 404);
    put(second, "b", "2");
    assert_eq!(get(third, "b"), (200, "2".into()));
    assert_eq!(request(first, "DELETE", "/kv/a", "").1, "1");
    assert_eq!(get(second, "a").0, 404);
    let stale = request(third, "GET", "/kv/b?stale", "");
    assert!(stale == (200, "2".into()) || stale.0 == 404, "{stale:?}");

    // With three voters, any one can be killed, even the leader. Earlier writes are not lost, and new ones succeed.
    let one_may_fail = |members: &str| members.contains("1 of 3 voters may fail");
    wait_for_members(second, one_may_fail);
    first.kill().unwrap();
    put(second, "c", "3");
    assert_eq!(get(third, "b"), (200, "2".into()));
    start(first.args([format!("--cluster-start=join={}", second.address)]));
    assert_eq!(get(first, "c"), (200, "3".into()));

    // A node that leaves the cluster also ends its process.
    wait_for_members(third, one_may_fail);
    let (_, metrics) = request(third, "GET", "/metrics", "");
    assert!(
        metrics.contains("\nraft_is_leader{node=\"3\"} "),
        "{metrics}"
    );
    assert_eq!(
        request(third, "POST", "/leave", ""),
        (200, "removed from the cluster".into())
    );
    third.wait_for_success().unwrap();
    // The node is listed until it has received its removal.
    wait_for_members(second, |members| {
        members.contains("of 2 voters may fail") && !members.contains("node 3 ")
    });
    put(second, "d", "4");
    assert_eq!(get(first, "d"), (200, "4".into()));

    // SIGTERM shuts a node down without an error, even if it is sent twice, as `timeout` does.
    first.process().signal(Signal::TERM);
    first.process().signal(Signal::TERM);
    first.wait_for_success().unwrap();
    second.kill().unwrap();

    // The same ports serve a new cluster that starts from a list. One command also replaces a lost folder.
    let list = [&first, &second, &third].map(|node| node.address.clone());
    std::thread::scope(|scope| {
        for node in [&mut *first, second, third] {
            std::fs::remove_dir_all(&node.data).unwrap();
            node.args([format!("--cluster-start={}", list.join(","))]);
            scope.spawn(|| start(node));
        }
    });
    put(first, "e", "5");
    first.kill().unwrap();
    std::fs::remove_dir_all(&first.data).unwrap();
    start(first);
    assert_eq!(get(first, "e"), (200, "5".into()));
    wait_for_members(second, |members| {
        members.contains("node 4 ") && !members.contains("node 1 ")
    });

    // With a list, the exit code tells a supervisor that the node was removed, also after a restart.
    wait_for_members(second, one_may_fail);
    exchange(second, "DELETE /v1/members/3?force=true", &[], "");
    assert_eq!(third.wait_for_exit().unwrap().code(), Some(3));
    let status = third.start().unwrap().wait_for_exit().unwrap();
    assert_eq!(status.code(), Some(3), "{}", third.log());
}

#[test]
fn own_routes_and_those_of_raft_http_share_the_store_and_the_tokens() {
    let folder = tempfile::tempdir().unwrap();
    let tokens = folder.path().join("tokens");
    test_support::write_private(&tokens, "read token-of-a-reader\nwrite token-of-a-writer");
    let flag = format!("--http-tokens={}", tokens.display());
    let cluster = start_alone(&[&flag]);
    let node = &cluster[0];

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
        let response =
            http::send(node.http_port, &format!("{method} {path}"), &headers, body).unwrap();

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
    let mut cluster = Cluster::new(KV, 2).unwrap().with_http();
    let list = format!(
        "RAFT_CLUSTER_START={},{}",
        cluster[0].address, cluster[1].address
    );
    cluster[0]
        .remove_flag("--cluster-start")
        .wrap(["env", &list]);
    let node = &*cluster[0].start().unwrap();
    node.wait_for("its port", || TcpStream::connect(&node.address).ok())
        .unwrap();
    reload(node);
    assert_eq!(request(node, "GET", "/livez", ""), (200, "live".into()));
    assert_eq!(request(node, "GET", "/readyz", "").0, 503);
    assert_eq!(get(node, "a").0, 503);
    node.stop().unwrap();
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
    let cluster = start_alone(&[]);
    let node = &cluster[0];
    put(node, "a", "1");
    let insert = r#"{"Put": {"key": "a", "value": "2", "if_absent": true}}"#;
    let delete = r#"{"Delete": {"key": "a", "if_absent": true}}"#;
    let batch = format!(r#"{{"commands": [{{"command": {insert}}}]}}"#);
    for (route, json) in [
        ("commands", insert),
        ("commands", delete),
        ("batches", &batch),
    ] {
        let response = post(node, route, json);
        assert!(response.contains(r#""status":400"#), "{response}");
        assert!(response.contains("unknown field `if_absent`"), "{response}");
    }
    for (method, path) in [("PUT", "/kv/a"), ("DELETE", "/kv/a"), ("POST", "/leave")] {
        let (status, body) = request(node, method, &format!("{path}?if_absent"), "2");
        assert!(
            status == 400 && body.contains("`if_absent`"),
            "{status} {body}"
        );
    }
    assert_eq!(get(node, "a"), (200, "1".into()));

    // The log can have commands of a newer version.
    let newer = serde_json::json!({"Put": {"key": "a", "value": "3", "new": true}});
    let bytes = rmp_serde::to_vec(&newer).unwrap();
    exchange(
        node,
        "POST /v1/commands",
        &["content-type: application/octet-stream"],
        bytes,
    );
    wait_for(TIMEOUT, || (get(node, "a").1 == "3").then_some(())).unwrap();
    let (_, log) = exchange(node, "GET /v1/log", &[], "");
    assert!(log.contains(r#"{"Put":{"key":"a","value":"3"}}"#), "{log}");
}

#[test]
fn a_node_without_a_majority_answers_only_stale_reads() {
    let mut cluster = new_cluster(2);
    let [first, second] = cluster.nodes.as_mut_array().unwrap();
    start(first);
    // The reads that fail wait for this timeout.
    start(second.args(["--propose-timeout=10s"]));
    put(first, "a", "1");
    wait_until("the value", || get(second, "a").0 == 200);
    first.kill().unwrap();
    let stale = ["", "=", "=True", "=1"].map(|value| (value, 200));
    let others = [("=false", 503), ("=0", 503), ("=False", 503)];
    std::thread::scope(|scope| {
        for (value, status) in stale.into_iter().chain(others) {
            let node = &*second;
            let path = format!("/kv/a?stale{value}");
            scope.spawn(move || assert_eq!(request(node, "GET", &path, "").0, status, "{path}"));
        }
    });
}

#[test]
fn concurrent_reads_share_a_large_value() {
    // With more reads, the answers would exceed the server's memory limit, and some reads would get 503.
    const READS: usize = 40;
    let cluster = start_alone(&[]);
    let node = &cluster[0];
    let value = "x".repeat(1_000_000);
    post(
        node,
        "commands",
        &format!(r#"{{"Put": {{"key": "a", "value": "{value}"}}}}"#),
    );

    // Only Linux has this file.
    let peak_kib = || -> Option<usize> {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", node.process().pid())).ok()?;
        let (_, rest) = status.split_once("VmHWM:").unwrap();
        Some(rest.split_whitespace().next().unwrap().parse().unwrap())
    };
    let before = peak_kib();

    // The paused node finds all requests at once.
    node.process().signal(Signal::STOP);
    let streams = [(); READS].map(|()| {
        let stream = http::connect(node.http_port).unwrap();
        http::write_request(&stream, "GET /kv/a", &["connection: close"], "").unwrap();
        stream
    });
    node.process().signal(Signal::CONT);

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
    let cluster = start_alone(&[&flag]);
    let node = &cluster[0];
    let is_accepted = |reader: u8| {
        let token = format!("authorization: Bearer token-of-reader-{reader}");
        exchange(node, "GET /members", &["host: kv", &token], "").0 == 200
    };
    for reader in [2, 3] {
        std::fs::write(&tokens, format!("read token-of-reader-{reader}")).unwrap();
        reload(node);
        assert!(is_accepted(reader) && !is_accepted(reader - 1));
    }
    node.stop().unwrap();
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
    let cluster = start_alone(&[]);
    let node = &cluster[0];

    for line in [
        "PUT /kv/a",
        "GET /kv/a",
        "GET /members",
        "GET /metrics",
        "POST /leave",
    ] {
        let (_, body) = exchange(node, line, &["host: foreign.example"], "");
        assert!(body.contains("--http-host"), "{line}: {body}");
    }
    assert_eq!(get(node, "a").0, 404);
}

#[test]
fn lists_of_hosts_and_origins_can_have_spaces() {
    let cluster = start_alone(&["--http-host=a, b", "--http-origin=https://c, https://d"]);
    let node = &cluster[0];

    for header in ["host: b", "origin: https://d"] {
        let (status, body) = exchange(node, "GET /v1/node", &[header], "");
        assert_eq!(status, 200, "{body}");
    }
}
