//! What supervisors and operators see while nodes start, catch up, hang or die.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::{Cluster, Node, Process, Signal, command, lock, raftctl, run_raftctl};
use serde_json::Value;
use test_support::http::{call, get, send};

use super::cluster::{Program, reported_number};
use super::{TIMEOUT, add_duration, eventually};
use crate::report::Report;
use crate::workers::WorkerThreads;

const TOKEN: &str = "right-Kq7vX2mZp9LwT4";
const WRONG_TOKEN: &str = "wrong-Kq7vX2mZp9LwT4";
const READ_TOKEN: &str = "read-Kq7vX2mZp9LwT4";
/// The part of all tokens that must appear nowhere.
const SECRET: &str = "Kq7vX2mZp9LwT4";

pub(super) fn run(report: &mut Report) -> Result<()> {
    let flags = [
        "--snapshot-margin-entries=0",
        "--keep-log=0s",
        "--max-snapshot-bytes-per-second=8MiB",
    ];
    let mut cluster = Program::Kv
        .cluster(&report.dir().join("kv"), 3, &flags)?
        .start_ready()?;
    restart_one_by_one(report, &mut cluster).context("a rolling restart")?;
    catch_up_by_snapshot(&mut cluster).context("a node that needs a snapshot")?;
    interrupt_backup(&report.dir(), &mut cluster.nodes[0]).context("an interrupted backup")?;
    drop(cluster);
    freeze_nodes(report).context("frozen nodes")?;
    let tokens = report.dir().join("tokens");
    test_support::write_private(
        &tokens,
        format!("read,write,admin {TOKEN}\nread {READ_TOKEN}\n"),
    );
    let flag = format!("--http-tokens={}", tokens.display());
    start_slowly(report, &flag).context("a slow start")?;
    search_for_tokens(report, &flag).context("tokens")
}

fn status(node: &Node, path: &str) -> Result<u16> {
    // The probes of supervisors have no credentials, and can name any host.
    Ok(send(
        node.http_port,
        &format!("GET {path}"),
        &["Host: pod.example.test"],
        "",
    )?
    .status)
}

/// Waits for nothing but `/readyz` before it stops the next node.
fn restart_one_by_one(report: &mut Report, cluster: &mut Cluster) -> Result<()> {
    let commits = Arc::new(Mutex::new(vec![Instant::now()]));
    let mut ports = cluster.http_ports();
    let times = Arc::clone(&commits);
    let mut writer = WorkerThreads::default();
    let command = Program::Kv.command("restart", "").to_string();
    writer.spawn_loop(move || {
        if call(ports[0], "POST /v1/commands", &command).is_ok() {
            lock(&times).push(Instant::now());
        }
        ports.rotate_left(1);
        thread::sleep(Duration::from_millis(5));
        true
    });

    for number in 0..report.full_or_quick(30, 3) {
        let node = &mut cluster.nodes[number % 3];
        node.stop()?;
        node.start()?;
        node.wait_until_ready()?;
    }

    let before = lock(&commits).len();
    eventually("a commit after the restarts", || {
        ensure!(lock(&commits).len() > before, "there is none");
        Ok(())
    })?;
    drop(writer);

    let mut commits = lock(&commits);
    commits.push(Instant::now());
    let longest = commits.windows(2).map(|pair| pair[1] - pair[0]).max();
    add_duration(
        report,
        "rolling_restart_pause",
        longest.unwrap_or_default(),
        2000,
    );
    Ok(())
}

fn catch_up_by_snapshot(cluster: &mut Cluster) -> Result<()> {
    let behind = (cluster.leader()? + 1) % 3;
    cluster.nodes[behind].kill()?;

    let values = vec!["x".repeat(512 << 10); 32];
    let last = Program::Kv.commit(cluster, &values)?[values.len() - 1];

    // The leader keeps the killed node's entries for up to two election timeouts. Only a new snapshot removes them, and
    // that needs a new entry.
    let filler = Program::Kv.command("filler", "").to_string();
    for other in [(behind + 1) % 3, (behind + 2) % 3] {
        eventually("the log to be compacted", || {
            call(cluster.nodes[other].http_port, "POST /v1/commands", &filler)?;
            call(cluster.nodes[other].http_port, "POST /v1/node/snapshot", "")?;
            let first = reported_number(&cluster.nodes[other], "first")?;
            ensure!(first >= last, "it begins at {first}");
            Ok(())
        })?;
    }

    let node = &mut cluster.nodes[behind];
    node.start()?;
    node.wait_until_ready()?;
    let value = call(
        node.http_port,
        "POST /v1/queries?stale=true",
        &format!("\"{}\"", values.len()),
    )?;
    ensure!(
        value["value"].is_string(),
        "the node is ready at {}, but the log ends at {last}",
        value["index"]
    );
    ensure!(
        reported_number(node, "snapshot")? >= last,
        "the node has caught up without a snapshot"
    );
    Ok(())
}

/// The backup is larger than the buffers of a connection.
fn interrupt_backup(folder: &Path, node: &mut Node) -> Result<()> {
    let path = folder.join("backup");
    let mut curl = command("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--fail",
        "--noproxy",
        "*",
        "--limit-rate",
        "4M",
        "--output",
    ])
    .arg(&path);
    curl.arg(format!(
        "http://127.0.0.1:{}/v1/node/backup",
        node.http_port
    ));
    let curl = Process::logging_to(&folder.join("curl.log"), "curl", curl)?;
    eventually("the download to begin", || Ok(fs::metadata(&path)?))?;

    curl.signal(Signal::STOP);
    node.kill()?;
    curl.signal(Signal::CONT);

    // These exit codes mean that the body was incomplete, or that the connection was reset.
    let code = curl.wait(TIMEOUT)?.code();
    ensure!(
        matches!(code, Some(18 | 56)),
        curl.error_with_log(&format!("exited with {code:?}"))
    );
    Ok(())
}

/// Freezes the leader and then a second node, and asks the third one.
fn freeze_nodes(report: &mut Report) -> Result<()> {
    let cluster = Program::Chat
        .cluster(&report.dir().join("frozen"), 3, &[])?
        .start_ready()?;
    let leader = cluster.leader()?;
    let asked = &cluster.nodes[(leader + 1) % 3];

    let mut slowest_report = Duration::ZERO;
    let mut slowest_raftctl = Duration::ZERO;
    let mut wait_for_members = |what, is_expected: &dyn Fn(usize, &Value) -> bool| {
        eventually(what, || {
            let started = Instant::now();
            let answer = call(asked.http_port, "GET /v1/cluster", "");
            slowest_report = slowest_report.max(started.elapsed());
            let answer = answer?;
            ensure!(
                (0..3).all(|place| is_expected(place, &answer["members"][place])),
                "{answer}"
            );
            Ok(())
        })
    };
    wait_for_members("values from all nodes", &|_, member| {
        member["age_ms"].is_u64()
    })?;

    let frozen = [leader, (leader + 2) % 3];
    for frozen in [&frozen[..1], &frozen] {
        cluster.nodes[frozen[frozen.len() - 1]]
            .process()
            .signal(Signal::STOP);
        wait_for_members(
            "the frozen nodes to be unreachable, with old values",
            &|place, member| {
                let is_missing = member["state"] == "unreachable"
                    && member["age_ms"].as_u64().is_some_and(|age| age >= 1000);
                is_missing == frozen.contains(&place)
            },
        )?;

        let started = Instant::now();
        let output = run_raftctl(raftctl(&["--node", &asked.url(), "status"]))?;
        slowest_raftctl = slowest_raftctl.max(started.elapsed());
        for place in frozen {
            let names_it = |line: &str| {
                line.trim_start().starts_with(&format!("{} ", place + 1))
                    && line.contains("unreachable")
            };
            ensure!(
                output.stdout.lines().any(names_it),
                "node {} is not named: {output:?}",
                place + 1
            );
        }
    }
    add_duration(report, "frozen_report", slowest_report, 1000);
    add_duration(report, "frozen_raftctl_status", slowest_raftctl, 1000);

    eventually("the last node not to be ready", || {
        ensure!(status(asked, "/readyz")? == 503 && status(asked, "/leader")? == 503);
        Ok(())
    })?;
    ensure!(
        status(asked, "/livez")? == 200,
        "a node without a majority is not live"
    );
    Ok(())
}

/// Checks `/livez` of a node that cannot join yet, and of one that opens a large log.
fn start_slowly(report: &mut Report, tokens_flag: &str) -> Result<()> {
    let start_without_being_ready = |node: &mut Node| {
        node.args([tokens_flag]).start()?;
        let first = eventually("the server", || status(node, "/livez"))?;
        ensure!(first == 200, "/livez answers {first}");
        Ok(status(node, "/readyz")? == 503)
    };
    let mut joining = Program::Kv.cluster(&report.dir().join("joining"), 2, &[])?;
    let join = format!("--cluster-start=join={}", joining.nodes[1].address);
    let node = &mut joining.nodes[0];
    node.args([join]);
    ensure!(
        start_without_being_ready(node)?,
        "a node that has not joined is ready"
    );

    let mut large = Program::Kv
        .cluster(&report.dir().join("large"), 1, &[])?
        .start_ready()?;
    Program::Kv.commit(
        &large,
        &vec!["x".repeat(512 << 10); report.full_or_quick(400, 16)],
    )?;
    let node = &mut large.nodes[0];
    node.kill()?;
    // A small log can be open before the first probe.
    ensure!(
        start_without_being_ready(node)? || report.is_quick,
        "/livez did not answer before the log was open"
    );
    node.wait_until_ready()
}

/// Requests every route with tokens in right and wrong places, and searches everything that the programs print.
fn search_for_tokens(report: &mut Report, tokens_flag: &str) -> Result<()> {
    let cluster = Program::Kv
        .cluster(&report.dir().join("traced"), 1, &[tokens_flag])?
        .configure(|_, node| {
            node.wrap(["env", "RUST_LOG=trace"]);
        })
        .start_ready()?;
    let node = &cluster.nodes[0];

    let mut printed = String::new();
    let description: Value = serde_json::from_str(&get(node.http_port, "/v1/openapi.json")?)?;
    let [right, wrong] = [TOKEN, WRONG_TOKEN].map(|token| format!("Authorization: Bearer {token}"));
    let no_scheme = format!("Authorization: {TOKEN}");
    let query = format!("?access_token={TOKEN}&token={TOKEN}");
    for (path, methods) in description["paths"].as_object().context("no paths")? {
        for (method, operation) in methods.as_object().context("no methods")? {
            let line = format!("{} {}", method.to_uppercase(), path.replace("{id}", "0"));
            for (headers, query, is_accepted) in [
                (&[&*right][..], "", true),
                (&[&*right], &query, true),
                (&[&*wrong], "", false),
                (&[&*no_scheme], "", false),
                (&[], &query, false),
            ] {
                let response = send(node.http_port, &format!("{line}{query}"), headers, "")?;
                let must_refuse = !is_accepted && operation["security"].is_array();
                ensure!(
                    (response.status == 401) == must_refuse,
                    "{line}{query} {headers:?}: {}",
                    response.status
                );
                printed += &response.text()?;
            }
        }
    }

    // Only the route of the log accepts a token in its URL, and that token must have only the permission to read.
    for (path, status) in [("/v1/log", 200), ("/v1/node", 401)] {
        let line = format!("GET {path}?access_token={READ_TOKEN}");
        let response = send(node.http_port, &line, &[], "")?;
        ensure!(response.status == status, "{line}: {}", response.status);
        printed += &response.text()?;
    }
    printed += &send(node.http_port, "GET /metrics", &[&right], "")?
        .successful()?
        .text()?;

    for (token, argument, succeeds) in [
        (TOKEN, "status", true),
        (WRONG_TOKEN, "status", false),
        (TOKEN, "--help", true),
    ] {
        let mut raftctl = raftctl(&["--node", &node.url(), argument]);
        raftctl.env("RAFTCTL_TOKEN", token).env("RUST_LOG", "trace");
        let output = run_raftctl(raftctl)?;
        ensure!(
            output.status.success() == succeeds,
            "raftctl {argument}: {output:?}"
        );
        printed += &format!("{output:?}\n");
    }

    let mut help = command(&node.command_line[0]);
    help.args(&node.command_line[1..]).arg("--help");
    printed += &processes::run("kv", help, TIMEOUT)?.stdout;

    let log = node.process().read_log();
    ensure!(
        log.contains("TRACE") || log.contains("DEBUG"),
        "RUST_LOG had no effect"
    );
    report.add_fault_count("tokens_printed", 0);
    for line in printed
        .lines()
        .chain(log.lines())
        .filter(|line| line.contains(SECRET))
    {
        report.record_fault_of_kind("tokens_printed", line, None);
    }
    Ok(())
}
