//! Programs from other projects, with their default settings, against a cluster of `kv`. `scripts/setup http` installs
//! them.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context as _, Result, ensure};
use processes::{Capture, Cluster, Process, command};
use test_support::free_ports;
use test_support::http::{call, connect, subscribe};

use super::cluster::{Program, index_and_text};
use super::queries::compatibility::query_through_nginx;
use super::{add_duration, eventually, ordinary, with_stable_leader};
use crate::report::Report;
use crate::workers::WorkerThreads;

type Check = fn(&mut Report, &mut Cluster, &Path) -> Result<()>;

pub(super) fn run(report: &mut Report) -> Result<()> {
    let tools = tools_folder().context("neither RAFT_ACTOR_CACHE nor HOME is set")?;
    ordinary::run(report, &tools)?;

    let cluster = Program::Kv.cluster(&report.dir().join("kv"), 3, &[])?;
    let mut cluster = with_stable_leader(cluster, report).start_ready()?;

    // schemathesis comes last, because it can remove members.
    for (name, path, check) in [
        ("nginx", "nginx", stream_through_nginx as Check),
        ("nginx", "nginx", query_through_nginx),
        ("haproxy", "haproxy", follow_leader_with_haproxy),
        (
            "eventsource",
            "node_modules/eventsource",
            resume_with_eventsource,
        ),
        (
            "schemathesis",
            "python/bin/schemathesis",
            compare_with_schemathesis,
        ),
    ] {
        match tools.join(path) {
            path if path.exists() => check(report, &mut cluster, &path).context(name)?,
            _ => report.record_skip(&format!("{name} is not installed: run scripts/setup http")),
        }
    }
    Ok(())
}

/// The folder in the cache that `scripts/setup http` fills.
fn tools_folder() -> Option<PathBuf> {
    let variable = |name| {
        env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let all_caches = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let cache = variable("RAFT_ACTOR_CACHE").or_else(|| Some(all_caches?.join("raft-actor")));
    Some(cache?.join("tools/http"))
}

/// Starts a proxy whose last argument is a file with `config`, and waits until it listens on `port`.
pub(super) fn start_proxy(
    folder: &Path,
    program: &Path,
    arguments: &[&str],
    config: &str,
    port: u16,
) -> Result<Process> {
    let config_path = folder.join("proxy.conf");
    let mut proxy = command(program);
    fs::write(&config_path, config)?;
    proxy.args(arguments).arg(config_path).current_dir(folder);
    let proxy = Process::logging_to(&folder.join("proxy.log"), "the proxy", proxy)?;
    eventually("the proxy", || connect(port))
        .with_context(|| proxy.error_with_log("does not listen"))?;
    Ok(proxy)
}

/// Starts nginx with `servers` in its section `http`.
pub(super) fn start_nginx(
    folder: &Path,
    nginx: &Path,
    servers: &str,
    port: u16,
) -> Result<Process> {
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path temp;"));
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {} {servers} }}",
        folders.join(" ")
    );
    start_proxy(
        folder,
        nginx,
        &["-e", "stderr", "-p", ".", "-c"],
        &config,
        port,
    )
}

fn stream_through_nginx(report: &mut Report, cluster: &mut Cluster, nginx: &Path) -> Result<()> {
    let ports = free_ports(2)?;
    let node = cluster.nodes[0].http_port;
    let plain = ports[0];
    let impatient = ports[1];
    let config = format!(
        "server {{ listen 127.0.0.1:{plain}; location / {{ proxy_pass http://127.0.0.1:{node}; }} }}
        server {{
            listen 127.0.0.1:{impatient};
            location / {{ proxy_pass http://127.0.0.1:{node}; proxy_read_timeout 15s; }}
        }}"
    );
    let _nginx = start_nginx(&report.dir(), nginx, &config, plain)?;
    let propose = |text| {
        call(
            plain,
            "POST /v1/commands",
            &Program::Kv.command("nginx", text).to_string(),
        )
    };

    let started = Instant::now();
    let mut stream = subscribe(plain, "now")?;
    let first = stream.next_event()?;
    ensure!(
        first.name == "progress" && first.id.is_some(),
        "the first event is {first:?}"
    );
    add_duration(report, "nginx_first_event", started.elapsed(), 100);
    let started = Instant::now();
    propose("hello")?;
    ensure!(index_and_text(&stream.next_after_progress()?.data)?.1 == "hello");
    add_duration(report, "nginx_command", started.elapsed(), 200);

    if !report.is_quick {
        let mut stream = subscribe(impatient, "now")?;
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(60) {
            let event = stream.next_event().context("an idle stream")?;
            ensure!(event.name == "progress", "an idle stream has {event:?}");
        }
        propose("still there")?;
        ensure!(index_and_text(&stream.next_after_progress()?.data)?.1 == "still there");
    }
    Ok(())
}

fn follow_leader_with_haproxy(
    report: &mut Report,
    cluster: &mut Cluster,
    haproxy: &Path,
) -> Result<()> {
    let port = free_ports(1)?[0];
    // With retries, a request would wait three seconds for the killed node.
    let mut config = format!(
        "global\n maxconn 100\nlisten leader\n bind 127.0.0.1:{port}\n mode http\n option httpchk GET /leader
         retries 0\n timeout connect 5s\n timeout check 5s\n timeout client 30s\n timeout server 30s\n"
    );
    for node in cluster.http_ports() {
        config += &format!(" server node{node} 127.0.0.1:{node} check inter 100ms fall 1 rise 1\n");
    }
    let _haproxy = start_proxy(&report.dir(), haproxy, &["-db", "-f"], &config, port)?;
    let id_at = |port| {
        anyhow::Ok(
            call(port, "GET /v1/node", "")?["id"]
                .as_str()
                .context("no id")?
                .to_owned(),
        )
    };
    let follow = |cluster: &Cluster| {
        eventually("haproxy to use only the leader", || {
            let leader = cluster.leader()?;
            let id = id_at(cluster.nodes[leader].http_port)?;
            // haproxy takes turns among the nodes that pass the check.
            for _ in 0..6 {
                ensure!(id_at(port)? == id, "it uses a follower");
            }
            call(
                port,
                "POST /v1/commands",
                &Program::Kv.command("haproxy", "hello").to_string(),
            )?;
            Ok(leader)
        })
    };
    let first = follow(cluster)?;
    eventually("a transfer", || call(port, "POST /v1/leader", "{}"))?;
    let started = Instant::now();
    let second = follow(cluster)?;
    ensure!(second != first, "the leader has not changed");
    add_duration(report, "haproxy_after_transfer", started.elapsed(), 2000);

    cluster.nodes[second].kill()?;
    let started = Instant::now();
    follow(cluster)?;
    add_duration(report, "haproxy_after_kill", started.elapsed(), 3000);
    cluster.nodes[second].start()?;
    cluster.nodes[second].wait_until_ready()
}

fn resume_with_eventsource(
    report: &mut Report,
    cluster: &mut Cluster,
    package: &Path,
) -> Result<()> {
    // With `after=now`, only the header Last-Event-ID can prevent a gap.
    const SCRIPT: &str = "
        const source = new (require('eventsource').EventSource)(process.argv[1]);
        source.addEventListener('progress', () => console.error('subscribed'));
        source.addEventListener('command', (event) => console.log(event.data));
        source.addEventListener('error', (event) => console.error(event.message));
        // The timer for a reconnection does not keep the process alive.
        setInterval(() => {}, 60_000);";
    let output = Capture::in_memory()?;
    let mut node = command("node");
    let url = format!(
        "http://127.0.0.1:{}/v1/log?after=now",
        cluster.nodes[0].http_port
    );
    node.args(["-e", SCRIPT])
        .current_dir(package)
        .arg(url)
        .stdout(output.stdio()?);
    let subscriber =
        Process::logging_to(&report.dir().join("eventsource.log"), "eventsource", node)?;
    eventually("the subscription", || {
        ensure!(
            subscriber.read_log().contains("subscribed"),
            subscriber.error_with_log("has no event")
        );
        Ok(())
    })?;

    let mut expected = Vec::new();
    for is_killed in [true, false] {
        // These characters would end an event, or give it another id, if the node did not escape them.
        let texts: Vec<_> = (0..20)
            .map(|number| format!("{number}\n\nid: 9\r\0"))
            .collect();
        expected.extend(
            Program::Kv
                .commit(cluster, &texts)?
                .into_iter()
                .zip(texts.clone()),
        );
        if is_killed {
            cluster.nodes[0].kill()?
        } else {
            cluster.nodes[0].stop()?
        }
        expected.extend(Program::Kv.commit(cluster, &texts)?.into_iter().zip(texts));
        cluster.nodes[0].start()?;
        let received = eventually("all events", || {
            let parse = |line| index_and_text(&serde_json::from_str(line)?);
            let text = output.text();
            let received = text.lines().map(parse).collect::<Result<Vec<_>>>()?;
            ensure!(
                received.last() == expected.last(),
                subscriber.error_with_log("is behind")
            );
            Ok(received)
        })?;
        ensure!(
            received == expected,
            "it received {received:?} instead of {expected:?}"
        );
    }
    Ok(())
}

fn compare_with_schemathesis(
    report: &mut Report,
    cluster: &mut Cluster,
    schemathesis: &Path,
) -> Result<()> {
    // Valid input can be refused, and any route can answer 503 or 504.
    const CONFIG: &str = r#"
        hooks = "hooks.py"
        max-stream-events = 1
        [checks]
        not_a_server_error.expected-statuses = ["2xx", "4xx", "503", "504"]
        negative_data_rejection.expected-statuses = ["4xx", "503"]
        positive_data_acceptance.enabled = false"#;
    fs::write(report.dir().join("schemathesis.toml"), CONFIG)?;
    fs::write(
        report.dir().join("hooks.py"),
        include_str!("schemathesis_hooks.py"),
    )?;

    let node = &cluster.nodes[0];
    node.wait_until_ready()?;
    // New commands end the requests that wait for the log.
    let port = node.http_port;
    let mut writer = WorkerThreads::default();
    let tick = Program::Kv.command("tick", "").to_string();
    writer.spawn_loop(move || {
        thread::sleep(Duration::from_millis(50));
        let _ = call(port, "POST /v1/commands", &tick);
        true
    });

    let examples = report.full_or_quick("50", "5");
    let mut cases = 0;
    for filter in ["--exclude-path-regex", "--include-path-regex"] {
        node.wait_until_ready()
            .context("the cluster is unusable before all routes were tested")?;

        let mut run = command(schemathesis);
        run.args([
            "run",
            &format!("http://127.0.0.1:{port}/v1/openapi.json"),
            filter,
            "^/v1/members",
        ]);
        run.args([
            "--max-examples",
            examples,
            "--seed",
            &report.seed.to_string(),
        ]);
        run.args([
            "--phases=coverage,fuzzing",
            "--suppress-health-check=all",
            "--request-timeout=60",
            "--no-color",
        ]);
        run.env("MEMBER_ADDRESS", &node.address)
            .env("NO_PROXY", "127.0.0.1")
            .current_dir(report.dir());

        let output = processes::run("schemathesis", run, Duration::from_secs(900))?;
        if !output.status.success() {
            report.record_fault_of_kind(
                "schemathesis_failures",
                &(output.stdout.clone() + &output.stderr),
                None,
            );
        }
        let count = |line: &str| line.trim().split_once(" generated")?.0.parse::<u64>().ok();
        cases += output.stdout.lines().find_map(count).unwrap_or(0);
    }

    report.add_fault_count("schemathesis_failures", 0);
    report
        .metrics
        .add_at_least("schemathesis_requests", cases, "count", 200);
    Ok(())
}
