//! Starts `kv` with the mistakes that operators make in its settings.

use std::process::Command;

use processes::{Capture, Process, Signal};
use tempfile::TempDir;
use test_support::{TIMEOUT, free_address, http, wait_for, wait_until, write_private};

/// Returns the command for a node in `folder`. Variables have its required settings, so that a test can replace them.
fn kv(folder: &TempDir, http: &str, start: &str) -> Command {
    let mut command = processes::command(env!("CARGO_BIN_EXE_kv"));
    command.current_dir(folder);
    command.args(["--http", http, "--cluster-start", start]);
    command.env("RAFT_AT", free_address());
    command.env("RAFT_DATA", "data");
    command
}

/// Starts a node, and waits until it has logged all `texts`.
fn start_until_logged(command: Command, texts: &[&str]) -> Process {
    let process = Process::start("kv", command, Capture::in_memory().ok()).unwrap();
    for text in texts {
        wait_for(TIMEOUT, || process.read_log().contains(text).then_some(()))
            .unwrap_or_else(|| panic!("{}", process.error_with_log(text)));
    }
    process
}

/// Runs a node until it has logged all `texts`, and returns its log.
fn wait_for_log(command: Command, texts: &[&str]) -> String {
    start_until_logged(command, texts).read_log()
}

#[test]
fn unknown_variables_and_quotes_cause_warnings() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = kv(&folder, "127.0.0.1:0", "lead");
    command.arg("--http-insecure").envs([
        ("RAFT_JOINS", "off"),
        ("RAFT_HTTP_TOKEN", "admin a-secret-in-a-variable"),
        // A flag overrides the first of these, and the second is empty.
        ("RAFT_HTTP", "not an address"),
        ("RAFT_HTTP_CERT", ""),
        ("RAFT_HTTP_SQL", "off"),
        ("RAFT_HTTP_KEEP_ALIVE", "1min"),
        ("RAFT_DATA", "'/data'"),
        ("RAFT_CLUSTER_NAME", "'shop'"),
    ]);

    let data = folder.path().canonicalize().unwrap().join("'/data'");
    let in_folder = format!("the data is in {}", data.display());
    let log = wait_for_log(
        command,
        &[
            "ignores RAFT_JOINS,",
            "ignores RAFT_HTTP_TOKEN,",
            &in_folder,
            "`cluster_name`",
            "serving clients",
        ],
    );
    assert_eq!(log.matches("ignores RAFT_").count(), 2, "{log}");
    assert!(!log.contains("a-secret"), "{log}");
}

#[test]
fn a_variable_sets_up_the_server_and_overrides_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name, content| std::fs::write(folder.path().join(name), content).unwrap();
    write_private(folder.path().join("tokens"), "read token-of-a-reader\n");
    write(
        "kv.toml",
        "http = 'not an address'\nhttp_tokens = 'missing'\n",
    );

    let port = test_support::free_ports(1).unwrap()[0];
    let mut command = processes::command(env!("CARGO_BIN_EXE_kv"));
    command.current_dir(&folder);
    command.args(["--config=kv.toml", "--data=data", "--cluster-start=lead"]);
    command.env("RAFT_AT", free_address());
    command.env("RAFT_HTTP", format!("127.0.0.1:{port}"));
    command.env("RAFT_HTTP_TOKENS", "tokens");
    let _node = Process::start("kv", command, Capture::in_memory().ok()).unwrap();

    let status = |headers: &[&str]| Some(http::exchange(port, "GET /members", headers, "").ok()?.0);
    let token = ["authorization: Bearer token-of-a-reader"];
    wait_until("the node to serve", || status(&token) == Some(200));
    assert_eq!(status(&[]), Some(401));
}

#[test]
fn an_empty_variable_for_credentials_is_refused_unless_there_are_others() {
    let folder = tempfile::tempdir().unwrap();
    write_private(folder.path().join("secret"), "s".repeat(40));
    write_private(folder.path().join("tokens"), "read token-of-a-reader");

    for (variable, replacement) in [
        ("RAFT_CLUSTER_SECRET", "--cluster-secret-file=secret"),
        ("RAFT_CLUSTER_SECRET_FILE", "--cluster-secret-file=secret"),
        ("RAFT_TLS_KEY", "--cluster-secret-file=secret"),
        ("RAFT_HTTP_TOKENS", "--http-tokens=tokens"),
        ("RAFT_HTTP_CLIENT_CA", "--http-tokens=tokens"),
    ] {
        let node = || {
            let mut command = kv(&folder, "127.0.0.1:0", "lead");
            command.args(["--insecure", "--http-insecure", "--data", variable]);
            command.env(variable, "");
            command
        };

        let ended = processes::run("kv", node(), TIMEOUT).unwrap();
        assert_eq!(ended.status.code(), Some(2), "{}", ended.stderr);
        let expected = format!("{variable} is set but empty");
        assert!(ended.stderr.contains(&expected), "{}", ended.stderr);

        let mut protected = node();
        protected.arg(replacement);
        wait_for_log(protected, &["serving clients"]);
    }
}

#[test]
fn an_empty_variable_does_not_turn_off_https_for_other_hosts() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = kv(&folder, "192.0.2.77:8001", "lead");
    command.arg("--http-insecure");
    command.envs([("RAFT_HTTP_CERT", ""), ("RAFT_HTTP_KEY", "")]);

    let ended = processes::run("kv", command, TIMEOUT).unwrap();
    assert_eq!(ended.status.code(), Some(2), "{}", ended.stderr);
    assert!(
        ended.stderr.contains("RAFT_HTTP_CERT is set but empty"),
        "{}",
        ended.stderr
    );
}

#[cfg(unix)]
#[test]
fn a_service_raises_its_limit_of_open_files_and_leaves_enough_to_the_node() {
    let folder = tempfile::tempdir().unwrap();
    let port = test_support::free_ports(1).unwrap()[0];

    let mut command = processes::command("sh");
    command.current_dir(&folder);
    command.args([
        "-c",
        "ulimit -Sn 256 && ulimit -Hn 1024 && exec \"$@\"",
        "sh",
    ]);
    command.args([
        env!("CARGO_BIN_EXE_kv"),
        "--data=data",
        "--cluster-start=lead",
    ]);
    command.args([
        "--at",
        &free_address(),
        "--http",
        &format!("127.0.0.1:{port}"),
    ]);
    let _node = start_until_logged(command, &["serving clients"]);

    let limit = wait_for(TIMEOUT, || {
        let metrics = http::get(port, "/metrics").ok()?;
        let line = metrics
            .lines()
            .find(|line| line.starts_with("raft_http_connections_limit{"))?;
        line.rsplit(' ').next()?.parse::<u32>().ok()
    });
    // 64 further connections, 256 tables of a state and 128 of the log leave 256 files for everything else.
    assert_eq!(limit, Some(320));
}

#[test]
fn only_a_server_needs_an_address_for_its_variables() {
    let folder = tempfile::tempdir().unwrap();

    // An extraction needs the cluster's id, which a node may not have stored when it begins to serve.
    let node = start_until_logged(
        kv(&folder, "127.0.0.1:0", "lead"),
        &["serving clients", "formed a new cluster"],
    );
    node.signal(Signal::TERM);
    assert!(node.wait(TIMEOUT).unwrap().success());

    for (arguments, code, text) in [
        ("--cluster-start=lead --data=data", 2, "--http <ADDRESS>"),
        ("--extract=state --from=data", 0, ""),
    ] {
        let mut command = processes::command(env!("CARGO_BIN_EXE_kv"));
        command.current_dir(&folder).args(arguments.split(' '));
        command.env("RAFT_HTTP_TOKENS", "tokens");

        let process = Process::start("kv", command, Capture::in_memory().ok()).unwrap();
        let status = process.wait(TIMEOUT).unwrap();
        let log = process.read_log();
        assert_eq!(status.code(), Some(code), "{log}");
        assert!(log.contains(text), "{log}");
    }
    assert!(folder.path().join("state").exists());
}

#[test]
fn a_wrong_variable_of_the_server_is_named_but_not_printed() {
    let folder = tempfile::tempdir().unwrap();

    for (argument, code) in [("--data=data", 2), ("--help", 0)] {
        let mut command = kv(&folder, "127.0.0.1:0", "lead");
        command.arg(argument);
        command.env("RAFT_HTTP_TOKENS", "admin c2VjcmV0c2VjcmV0");

        let ended = processes::run("kv", command, TIMEOUT).unwrap();
        let output = ended.stdout + &ended.stderr;
        assert_eq!(ended.status.code(), Some(code), "{output}");
        assert!(output.contains("RAFT_HTTP_TOKENS"), "{output}");
        assert!(!output.contains("c2VjcmV0"), "{output}");
    }
}

#[test]
fn a_name_that_means_loopback_causes_a_warning() {
    // Only the resolver understands this short form of 127.0.0.1, so it counts as a name.
    let folder = tempfile::tempdir().unwrap();
    let mut command = kv(&folder, "127.1:0", "lead");
    command.env("RAFT_AT", free_address().replace("127.0.0.1", "127.1"));

    wait_for_log(
        command,
        &[
            "server listens only on loopback",
            "add --listen 0.0.0.0:",
            "serving clients",
        ],
    );
}

#[test]
fn a_list_with_semicolons_is_refused_unless_the_node_is_a_member() {
    let folder = tempfile::tempdir().unwrap();
    let at = free_address();
    let node = |start: &str| {
        let mut command = kv(&folder, "127.0.0.1:0", start);
        command.env("RAFT_AT", &at);
        command
    };
    let lists = [
        format!("{at};127.0.0.1:2"),
        format!("join=127.0.0.1:1,{at};127.0.0.1:2"),
    ];

    for list in &lists {
        let process = Process::start("kv", node(list), Capture::in_memory().ok()).unwrap();
        assert_eq!(process.wait(TIMEOUT).unwrap().code(), Some(2), "{list}");
        let log = process.read_log();
        assert!(log.contains("commas instead of semicolons"), "{log}");
    }

    wait_for_log(node("lead"), &["serving clients"]);
    for list in &lists {
        wait_for_log(node(list), &["serving clients"]);
    }
}

#[test]
fn a_secret_in_place_of_its_path_is_not_printed() {
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----";
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("empty"), "").unwrap();

    let with_dollar = format!("${KEY}");
    for (variable, flags, cause) in [
        (
            KEY,
            [].as_slice(),
            "RAFT_TLS_KEY: the setting has the content",
        ),
        (
            "",
            &["--tls-key", KEY],
            "--tls-key: the setting has the content",
        ),
        (
            "",
            &["--http-cert=empty", "--http-key", KEY],
            "--http-key: cannot use (not shown)",
        ),
        (
            "",
            &["--http-tokens", "/c2VjcmV0/c2VjcmV0"],
            "--http-tokens: cannot use the path",
        ),
        (
            "",
            &["--http-tokens", "./a-file-that-is-missing"],
            "a-file-that-is-missing",
        ),
        (
            "",
            &["--http-tokens", "/unmounted/http-tokens"],
            "unmounted",
        ),
        (
            "",
            &["--http-tokens", "read", "c2VjcmV0c2VjcmV0"],
            "not shown",
        ),
        ("", &["--config=empty", "--tls-cert", KEY], "not shown"),
        ("", &["--config", &with_dollar], "not shown"),
        (
            "",
            &["--a-flag-that-is-unknown"],
            "--a-flag-that-is-unknown",
        ),
        (
            "",
            &["--insecure=on", "node-2.example:7001"],
            "node-2.example",
        ),
    ] {
        let mut command = kv(&folder, "127.0.0.1:0", "lead");
        command.env("RAFT_TLS_KEY", variable).args(flags);

        let ended = processes::run("kv", command, TIMEOUT).unwrap();
        let output = ended.stdout + &ended.stderr;
        assert_eq!(ended.status.code(), Some(2), "{output}");
        assert!(
            output.contains(cause) && !output.contains("c2VjcmV0"),
            "{output}"
        );
    }
}

#[test]
fn a_missing_address_has_the_exit_code_that_allows_a_restart() {
    // No machine has this address, which is reserved for documentation.
    const MISSING: &str = "192.0.2.77:7001";
    let folder = tempfile::tempdir().unwrap();

    for (http, listen) in [(MISSING, "127.0.0.1:0"), ("127.0.0.1:0", MISSING)] {
        let mut command = kv(&folder, http, "lead");
        command.args(["--insecure", "--http-insecure", "--listen", listen]);

        let ended = processes::run("kv", command, TIMEOUT).unwrap();
        assert!(
            ended.stderr.contains("cannot listen on"),
            "{}",
            ended.stderr
        );
        assert_eq!(ended.status.code(), Some(1));
    }
}

/// Runs `kv` with only these arguments, and returns its exit code and all of its output.
fn run_to_end(folder: &TempDir, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = processes::command(env!("CARGO_BIN_EXE_kv"));
    let output = command
        .current_dir(folder)
        .args(arguments)
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

#[test]
fn the_short_help_has_only_the_flags_of_a_first_start() {
    let folder = tempfile::tempdir().unwrap();
    let flags = |argument| -> Vec<String> {
        let (_, help) = run_to_end(&folder, &[argument]);
        help.lines()
            .filter_map(|line| line.strip_prefix("      --")?.split(' ').next())
            .map(str::to_owned)
            .collect()
    };

    let first = [
        "at",
        "cluster-start",
        "data",
        "config",
        "cluster-secret-file",
        "http",
    ];
    assert_eq!(flags("-h"), first);

    let all = flags("--help");
    for flag in ["listen", "tls-ca", "http-tokens", "extract"] {
        assert!(all.iter().any(|it| it == flag), "{flag}");
    }
}

#[test]
fn without_arguments_a_service_shows_a_command_line_that_starts_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let (code, text) = run_to_end(&folder, &[]);
    assert_eq!(code, Some(2));

    let example = text.lines().find(|line| line.contains("127.0.0.1:7001"));
    let mut example = example.expect(&text).to_owned();
    for port in [7001, 7002, 7003, 8001] {
        example = example.replace(&format!("127.0.0.1:{port}"), &free_address());
    }

    let mut words = example.split_whitespace();
    assert!(words.next().unwrap().starts_with("kv"), "{text}");
    let mut command = processes::command(env!("CARGO_BIN_EXE_kv"));
    command.current_dir(&folder).args(words);
    wait_for_log(command, &["listening at", "waiting for"]);
}

#[test]
fn each_attempt_to_set_the_log_level_names_rust_log() {
    let folder = tempfile::tempdir().unwrap();
    for key in ["log_level", "log-level", "loglevel", "log", "verbose"] {
        let content = format!("http = '127.0.0.1:0'\n{key} = 'debug'");
        std::fs::write(folder.path().join("kv.toml"), content).unwrap();

        let (code, text) = run_to_end(&folder, &["--config", "kv.toml"]);
        assert_eq!(code, Some(2), "{text}");
        assert!(
            text.contains("kv.toml:2") && text.contains("RUST_LOG"),
            "{text}"
        );
        assert!(!text.contains("did you mean"), "{text}");

        let (_, text) = run_to_end(&folder, &[&format!("--{key}"), "debug"]);
        assert!(text.contains("RUST_LOG"), "{text}");
    }
}
