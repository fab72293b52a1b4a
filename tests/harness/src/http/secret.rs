//! Three processes of `kv` with a cluster secret, each in its own network namespace.
//!
//! The cluster forms, gets a fourth node, replaces its secret under load, moves a node, replaces a lost folder from a
//! snapshot, and is restored from a backup.
//!
//! Invariant: a node's command line depends only on its address, and never has `--insecure`.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use processes::{Hosts, Process, Signal, command, lock};
use serde_json::{Value, json};
use test_support::TIMEOUT;
use test_support::http::send_on;

use super::cluster::Program;
use super::eventually;
use crate::report::{self, Report, RunOptions};
use crate::workers::WorkerThreads;
use test_support::programs_dir;

const LISTED: [u8; 3] = [1, 2, 3];
/// The host of a node that joins without being listed.
const JOINING: u8 = 4;
const RAFT_PORT: u16 = 7001;
const HTTP_PORT: u16 = 8001;

pub(crate) fn run_secret_test(options: RunOptions) -> Result<bool> {
    report::run("secret", options, |report| match Hosts::new(JOINING) {
        Ok(hosts) => run_scenarios(&mut Cluster::new(&hosts, report.dir()), report),
        Err(why) => {
            report.record_skip(&format!("the cluster with a secret: {why:#}"));
            Ok(())
        }
    })
}

fn run_scenarios(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let old = cluster.create_secret("old.secret")?;
    let new = cluster.create_secret("new.secret")?;
    for host in LISTED.into_iter().chain([JOINING]) {
        cluster.write_secrets(host, &[&old]);
    }

    report.print_progress("three nodes form a cluster, and a fourth joins it and is removed");
    LISTED
        .into_iter()
        .try_for_each(|host| cluster.start(host))?;
    cluster.wait_until_healthy()?;
    put(cluster.http(1), "first")?;
    cluster.start(JOINING)?;
    cluster.wait_for_key(JOINING, "first")?;
    cluster.raftctl(&["remove", &cluster.raft_address(JOINING)])?;
    cluster.kill(JOINING)?;

    report.print_progress("the secret is replaced under load");
    replace_secret(cluster, &old, &new, report)?;

    report.print_progress("the removed node, with the old secret, cannot join again");
    cluster.lose_folder(JOINING)?;
    cluster.start(JOINING)?;
    eventually("the refusal", || {
        let log = cluster.nodes[&JOINING].read_log();
        ensure!(log.contains("different cluster secrets"), "{log}");
        Ok(())
    })?;
    cluster.kill(JOINING)?;
    cluster.wait_until_healthy()?;

    report.print_progress("a node loses its folder, and receives a snapshot");
    cluster.lose_folder(3)?;
    cluster.start(3)?;
    cluster.wait_for_key(3, "first")?;
    cluster.wait_until_healthy()?;
    ensure!(
        cluster.nodes[&3].read_log().contains("restored a snapshot"),
        "node 3 got no snapshot"
    );

    report.print_progress("a node moves to a new address");
    cluster.move_to(2, cluster.hosts.address(20))?;
    cluster.wait_until_healthy()?;
    put(cluster.http(2), "moved")?;
    cluster.move_to(2, cluster.hosts.address(2))?;
    cluster.wait_until_healthy()?;

    report.print_progress("the cluster is restored from a backup");
    restore(cluster)?;
    cluster.check_no_file_has(&[&old, &new])
}

/// Takes the three steps on one node after the other, while a client of each node writes without retries.
fn replace_secret(
    cluster: &Cluster,
    old: &Secret,
    new: &Secret,
    report: &mut Report,
) -> Result<()> {
    cluster.wait_until_healthy()?;
    let outcomes = Arc::new(Mutex::new(Vec::new()));
    let mut writers = WorkerThreads::default();
    for host in LISTED {
        let address = cluster.http(host);
        let outcomes = Arc::clone(&outcomes);
        writers.spawn_loop(move || {
            let outcome = put(address, &format!("load-{host}"));
            lock(&outcomes).push(outcome);
            std::thread::sleep(Duration::from_millis(5));
            true
        });
    }

    for secrets in [&[old, new][..], &[new, old], &[new]] {
        let fingerprints: Vec<_> = secrets.iter().map(|it| &it.fingerprint).collect();
        for host in LISTED {
            cluster.write_secrets(host, secrets);
            eventually("the changed secrets", || {
                let loaded = &cluster.member(host)?["secret_fingerprints"];
                ensure!(*loaded == json!(fingerprints), "host {host} has {loaded}");
                Ok(())
            })?;
        }

        let expected = match fingerprints[..] {
            [first, second] => format!("Secret: {first} (also accepts {second}) on all nodes"),
            _ => format!("Secret: {} on all nodes", new.fingerprint),
        };
        eventually("the status", || {
            let status = cluster.raftctl(&["status"])?;
            ensure!(status.contains(&expected), "{status}");
            Ok(())
        })?;
    }

    cluster.wait_until_healthy()?;
    drop(writers);

    let outcomes = lock(&outcomes);
    for error in outcomes.iter().filter_map(|outcome| outcome.as_ref().err()) {
        report.record_fault(&format!("a write has failed: {error:#}"));
    }
    report
        .metrics
        .add_without_limit("writes_during_replacement", outcomes.len() as u64, "count");
    Ok(())
}

fn restore(cluster: &mut Cluster) -> Result<()> {
    cluster.raftctl(&["backup", "monday.backup"])?;
    for host in LISTED {
        cluster.lose_folder(host)?;
    }

    run_raftctl(cluster, &["restore", "monday.backup", "data-1"])?;
    LISTED
        .into_iter()
        .try_for_each(|host| cluster.start(host))?;
    cluster.wait_until_healthy()?;
    LISTED
        .into_iter()
        .try_for_each(|host| cluster.wait_for_key(host, "moved"))
}

/// A file from `raftctl secret`.
struct Secret {
    text: String,
    fingerprint: String,
}

struct Cluster<'a> {
    hosts: &'a Hosts,
    folder: PathBuf,
    nodes: BTreeMap<u8, Process>,
    /// The current IP address of each host.
    ips: BTreeMap<u8, Ipv4Addr>,
}

impl<'a> Cluster<'a> {
    fn new(hosts: &'a Hosts, folder: PathBuf) -> Self {
        Self {
            hosts,
            folder,
            nodes: BTreeMap::new(),
            ips: (1..=JOINING)
                .map(|host| (host, hosts.address(host)))
                .collect(),
        }
    }

    fn raft_address(&self, host: u8) -> String {
        format!("{}:{RAFT_PORT}", self.ips[&host])
    }

    fn http(&self, host: u8) -> SocketAddr {
        (self.ips[&host], HTTP_PORT).into()
    }

    fn create_secret(&self, name: &str) -> Result<Secret> {
        let output: Value =
            serde_json::from_str(&run_raftctl(self, &["--json", "secret", "--out", name])?)?;
        Ok(Secret {
            text: fs::read_to_string(self.folder.join(name))?,
            fingerprint: output["fingerprint"]
                .as_str()
                .context("no fingerprint")?
                .to_owned(),
        })
    }

    fn write_secrets(&self, host: u8, secrets: &[&Secret]) {
        let text: String = secrets.iter().map(|secret| secret.text.as_str()).collect();
        test_support::write_private(self.folder.join(format!("{host}.secret")), text);
    }

    fn start(&mut self, host: u8) -> Result<()> {
        let list = LISTED.map(|host| format!("{}:{RAFT_PORT}", self.hosts.address(host)));
        let mut command = command("ip");
        command
            .args(Hosts::netns_exec_args(host))
            .arg(programs_dir().join("kv"))
            .arg(format!("--cluster-secret-file={host}.secret"))
            .arg(format!("--at={}", self.raft_address(host)))
            .arg(format!("--cluster-start={}", list.join(",")))
            .arg(format!("--data=data-{host}"))
            .args([
                format!("--http={}", self.http(host)).as_str(),
                "--http-insecure",
            ])
            .args([
                "--snapshot-every-entries=100",
                "--snapshot-margin-entries=1",
                "--keep-log=0s",
            ])
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .stdout(Stdio::null());

        let name = format!("host-{host}");
        let log = self.folder.join(format!("{name}.log"));
        self.nodes
            .insert(host, Process::logging_to(&log, &name, command)?);
        Ok(())
    }

    fn kill(&mut self, host: u8) -> Result<()> {
        if let Some(process) = self.nodes.remove(&host) {
            process.signal(Signal::KILL);
            process.wait(TIMEOUT)?;
        }
        Ok(())
    }

    fn lose_folder(&mut self, host: u8) -> Result<()> {
        self.kill(host)?;
        Ok(fs::remove_dir_all(
            self.folder.join(format!("data-{host}")),
        )?)
    }

    fn move_to(&mut self, host: u8, ip: Ipv4Addr) -> Result<()> {
        self.kill(host)?;
        self.hosts.set_address(host, Some(ip))?;
        self.ips.insert(host, ip);
        self.start(host)
    }

    /// Returns what host 1 reports about the member on `host`.
    fn member(&self, host: u8) -> Result<Value> {
        let report = call(self.http(1), "GET /v1/cluster", "")?;
        let members = report["members"].as_array().context("no members")?;
        let member = members
            .iter()
            .find(|it| it["address"] == self.raft_address(host));
        member.cloned().context("the host is no member")
    }

    /// Waits until each listed node reports three healthy voters, and no other member.
    fn wait_until_healthy(&self) -> Result<()> {
        let count = LISTED.len();
        eventually("healthy voters", || {
            for host in LISTED {
                let report = call(self.http(host), "GET /v1/cluster", "")?;
                let members = report["members"].as_array().context("no members")?;
                let is_healthy = members.len() == count && report["tolerance"]["healthy"] == count;
                ensure!(is_healthy, "host {host}: {}", report["reason"]);
            }
            Ok(())
        })
    }

    fn wait_for_key(&self, host: u8, key: &str) -> Result<()> {
        eventually("a key", || {
            let answer = call(self.http(host), "POST /v1/queries", &json!(key).to_string())?;
            ensure!(answer["value"] == key, "host {host} answers {answer}");
            Ok(())
        })
    }

    /// Runs a command of `raftctl` against host 1.
    fn raftctl(&self, arguments: &[&str]) -> Result<String> {
        let node = self.http(1).to_string();
        run_raftctl(self, &[&["--node", &node], arguments].concat())
    }

    /// Checks that the secrets are only in their own files, and not in a log, a data folder or the backup.
    fn check_no_file_has(&self, secrets: &[&Secret]) -> Result<()> {
        let mut grep = command("grep");
        grep.args(["--recursive", "--files-with-matches", "--exclude=*.secret"]);
        for secret in secrets {
            grep.args(["-e", secret.text.trim()]);
        }
        grep.arg(&self.folder);

        let output = processes::run("grep", grep, TIMEOUT)?;
        ensure!(output.stdout.is_empty(), "a secret is in {}", output.stdout);
        Ok(())
    }
}

fn run_raftctl(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let mut raftctl = processes::raftctl(arguments);
    raftctl.current_dir(&cluster.folder);
    processes::run_raftctl(raftctl)?.successful()
}

fn call(to: SocketAddr, line: &str, body: &str) -> Result<Value> {
    let stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    send_on(stream, line, &[&format!("Host: {to}")], body)?
        .successful()?
        .json()
}

/// Writes a key, with its name as the value.
fn put(to: SocketAddr, key: &str) -> Result<()> {
    call(
        to,
        "POST /v1/commands",
        &Program::Kv.command(key, key).to_string(),
    )
    .map(drop)
}
