//! Runs `demo-chat demo` as processes, and uses it as the page does. Also runs single nodes in plain mode.
#![allow(clippy::unwrap_used)]

use std::io::Write;
use std::process::{Child, Command, Stdio};

use serde_json::json;
use test_support::http::{Response, send};
use test_support::{free_ports, is_free, wait_until};

/// Node 1, which is killed with SIGKILL when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_demo_kills_and_restarts_its_nodes_and_they_end_with_node_1() {
    let port = free_ports(4).unwrap()[0];
    let http = port + 3;
    let data = format!("{}/demo-{port}", env!("CARGO_TARGET_TMPDIR"));
    let demo = |http: u16| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_demo-chat"));
        command.args([
            "demo",
            "--fresh",
            "--data",
            &data,
            "--port",
            &port.to_string(),
        ]);
        command
            .args(["--http", &format!("127.0.0.1:{http}")])
            .stdin(Stdio::null());
        command
    };
    std::fs::create_dir_all(&data).unwrap();
    let log = format!("{data}/node1.log");
    let stderr = std::fs::File::create(&log).unwrap();
    std::fs::write(format!("{data}/node2.out"), "from an earlier demo").unwrap();
    let node_1 = Process(
        demo(http)
            .stdin(Stdio::piped())
            .stderr(stderr)
            .spawn()
            .unwrap(),
    );
    let get = |line: &str| {
        let response = send(http, line, &[], "");
        response.and_then(Response::json).unwrap_or_default()
    };
    wait_until("node 2 or 3 to lead, and to have a priority", || {
        let report = get("GET /v1/cluster");
        matches!(report["node"]["leader"].as_str(), Some("2" | "3"))
            && report["members"][2]["priority"] == 1
    });

    // These files have the messages.
    #[cfg(unix)]
    for name in ["node2.out", "node3.out", "node3.log"] {
        use std::os::unix::fs::PermissionsExt as _;

        let metadata = std::fs::metadata(format!("{data}/{name}")).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o077, 0, "{name}");
    }

    let mut second = Process(demo(0).stderr(Stdio::piped()).spawn().unwrap());
    wait_until("the end of a second demo", || {
        second.0.try_wait().unwrap().is_some()
    });
    let error = std::io::read_to_string(second.0.stderr.take().unwrap()).unwrap();
    assert_eq!(second.0.wait().unwrap().code(), Some(2));
    assert!(
        error.contains(&format!("cannot listen on port {port}")),
        "{error}"
    );
    assert!(std::fs::exists(format!("{data}/node1")).unwrap());

    for id in ["1", "4", "x"] {
        assert_eq!(
            get(&format!("DELETE /v1/demo/nodes/{id}"))["code"],
            "invalid"
        );
    }
    for (killed, place, other) in [("2", 0, "3"), ("3", 1, "2")] {
        for (method, running) in [
            ("DELETE", false),
            ("DELETE", false),
            ("PUT", true),
            ("PUT", true),
        ] {
            let nodes = get(&format!("{method} /v1/demo/nodes/{killed}"));
            assert_eq!(
                nodes["nodes"][place],
                json!({"id": killed, "running": running, "error": null})
            );
            wait_until("the cluster to react", || {
                let report = get("GET /v1/cluster");
                if running {
                    report["tolerance"]["healthy"] == 3
                } else {
                    report["node"]["leader"] == other
                }
            });
        }
    }

    wait_until("the removal of node 3", || {
        get("DELETE /v1/members/3");
        get("GET /v1/cluster")["members"].as_array().map(Vec::len) == Some(2)
    });
    get("DELETE /v1/demo/nodes/3");
    let refusal = get("PUT /v1/demo/nodes/3");
    assert_eq!(refusal["code"], "not_a_member", "{refusal}");
    writeln!(node_1.0.stdin.as_ref().unwrap(), "/restart 3").unwrap();
    let answer = || {
        let log = std::fs::read_to_string(&log).unwrap();
        let mut lines = log.split_inclusive('\n');
        let line = lines.find(|line| line.contains(" /restart 3: ") && line.ends_with('\n'));
        line.map(str::to_owned)
    };
    wait_until("the terminal's answer", || answer().is_some());
    let answer = answer().unwrap();
    assert!(
        answer.starts_with("failed") && answer.contains("node 3 was removed from the cluster"),
        "{answer}"
    );
    assert_eq!(
        get("GET /v1/demo/nodes")["nodes"][1],
        json!({"id": "3", "running": false, "error": null})
    );

    drop(node_1);
    wait_until("the end of nodes 2 and 3", || {
        is_free(port + 1) && is_free(port + 2)
    });
    let _ = std::fs::remove_dir_all(data);
}

#[test]
#[cfg_attr(windows, ignore = "needs signals")]
fn a_node_without_a_terminal_reloads_on_sighup() {
    let port = free_ports(1).unwrap()[0];
    let folder = format!(
        "{}/service-{}",
        env!("CARGO_TARGET_TMPDIR"),
        std::process::id()
    );
    std::fs::create_dir_all(&folder).unwrap();
    let log = format!("{folder}/log");

    let mut command = Command::new(env!("CARGO_BIN_EXE_demo-chat"));
    command.args(["lead", "--http=127.0.0.1:0", "--data=data"]);
    command
        .arg(format!("--at=127.0.0.1:{port}"))
        .current_dir(&folder);
    command
        .env_remove("RUST_LOG")
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    command.stderr(std::fs::File::create(&log).unwrap());
    let mut node = Process(command.spawn().unwrap());

    let count = |text| std::fs::read_to_string(&log).unwrap().matches(text).count();
    wait_until("the server", || count("serving http") == 1);

    for reloads in 1..=2 {
        let kill = format!("kill -HUP {}", node.0.id());
        Command::new("sh").args(["-c", &kill]).status().unwrap();
        wait_until("the reload", || {
            assert_eq!(node.0.try_wait().unwrap(), None);
            count("received SIGHUP, reloading") == reloads
        });
    }

    drop(node);
    let _ = std::fs::remove_dir_all(folder);
}

/// Runs the chat with this standard input until it ends, and returns its standard error.
fn errors_of(arguments: &[&str], input: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_demo-chat"));
    command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut chat = Process(command.spawn().unwrap());

    let mut stdin = chat.0.stdin.take().unwrap();
    stdin.write_all(input.as_bytes()).unwrap();
    wait_until("the end of the chat", || {
        chat.0.try_wait().unwrap().is_some()
    });
    std::io::read_to_string(chat.0.stderr.take().unwrap()).unwrap()
}

#[test]
fn a_message_that_is_too_long_gets_no_advice_for_programmers() {
    let port = free_ports(2).unwrap()[0];
    let data = format!("{}/long-{port}", env!("CARGO_TARGET_TMPDIR"));
    let at = format!("127.0.0.1:{port}");
    let http = format!("127.0.0.1:{}", port + 1);
    let node = ["lead", "--data", &data, "--at", &at];
    let lower_limit = "--max-command-bytes=100000";
    let input = |bytes| format!("{}\n/quit\n", "x".repeat(bytes));

    let mut outputs = vec![
        errors_of(&node, &input(1_100_000)),
        errors_of(&[&node[..], &[lower_limit]].concat(), &input(110_000)),
    ];

    let mut command = Command::new(env!("CARGO_BIN_EXE_demo-chat"));
    command.args(node).args([lower_limit, "--http", &http]);
    let server = Process(command.stdin(Stdio::null()).spawn().unwrap());
    wait_until("the server", || {
        let report = send(port + 1, "GET /v1/node", &[], "").and_then(Response::json);
        report.unwrap_or_default()["leader"] == "1"
    });
    outputs.push(errors_of(&["connect", &http], &input(110_000)));

    for output in outputs {
        let error = output.lines().find(|line| line.starts_with("err 1 "));
        let error = error.unwrap_or_else(|| panic!("{output}"));
        assert!(error.contains("but the limit is"), "{error}");
        assert!(!error.contains("serde_bytes"), "{error}");
    }
    drop(server);
    let _ = std::fs::remove_dir_all(data);
}

#[test]
fn plain_mode_reports_input_that_it_has_not_sent() {
    let port = free_ports(1).unwrap()[0];
    let data = format!("{}/unsent-{port}", env!("CARGO_TARGET_TMPDIR"));
    let at = format!("127.0.0.1:{port}");
    let node = ["lead", "--data", &data, "--at", &at];

    let errors = errors_of(&node, "one\n/quit\ntwo\n");
    assert!(
        errors.contains("not sent: the input after message 1"),
        "{errors}"
    );
    let errors = errors_of(&node, "one\n/quit\n");
    assert!(!errors.contains("not sent"), "{errors}");
    let _ = std::fs::remove_dir_all(data);
}
