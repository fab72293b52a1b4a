//! Three processes of the example `service`, with the command line of the recipe for Compose.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use processes::{Capture, Process, Signal, lock};
use tempfile::TempDir;
use test_support::{TIMEOUT, free_ports, http, wait_for, wait_until};

const RECIPE: &str = include_str!("../../../../deploy/compose.yaml");
const TOKEN: &str = "a-token-that-only-this-test-uses";

struct Cluster {
    processes: Vec<Process>,
    /// What the handler of each node has printed, in all of its processes.
    outputs: Vec<Capture>,
    raft_ports: Vec<u16>,
    http_ports: Vec<u16>,
    web_ports: Vec<u16>,
    folder: TempDir,
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn program() -> Command {
    let chat = Path::new(env!("CARGO_BIN_EXE_web-chat"));
    processes::command(chat.with_file_name("examples").join("service"))
}

impl Cluster {
    fn start() -> Result<Self> {
        let folder = TempDir::new()?;
        fs::write(
            folder.path().join("tokens"),
            format!("read,write,admin {TOKEN}\n"),
        )?;

        let mut cluster = Self {
            processes: Vec::new(),
            outputs: Vec::new(),
            raft_ports: free_ports(3)?,
            http_ports: free_ports(3)?,
            web_ports: free_ports(3)?,
            folder,
        };
        cluster.start_all()?;
        Ok(cluster)
    }

    fn start_all(&mut self) -> Result<()> {
        self.outputs = (0..3)
            .map(|_| Capture::in_memory())
            .collect::<Result<_>>()?;
        self.processes = (0..3).map(|node| self.spawn(node)).collect::<Result<_>>()?;
        self.wait_until_ready();
        Ok(())
    }

    /// Replaces the addresses and the paths of a container.
    fn adapt_flag(&self, flag: &str, node: usize) -> String {
        let (name, _) = flag.split_once('=').unwrap_or_default();
        let value = match name {
            "cluster-start" => [0, 1, 2]
                .map(|node| address(self.raft_ports[node]))
                .join(","),
            "cluster-name" => "posts".to_owned(),
            "listen" => address(self.raft_ports[node]),
            "http" => address(self.http_ports[node]),
            "data" => node.to_string(),
            "http-tokens" => "tokens".to_owned(),
            _ => return format!("--{flag}"),
        };
        format!("--{name}={value}")
    }

    fn spawn(&self, node: usize) -> Result<Process> {
        let flags = RECIPE
            .lines()
            .filter_map(|line| line.strip_prefix("    - --"));

        let mut command = program();
        command
            .args(flags.map(|flag| self.adapt_flag(flag, node)))
            .args(["--web", &address(self.web_ports[node])])
            .env("RAFT_AT", address(self.raft_ports[node]))
            .current_dir(&self.folder)
            .stdout(self.outputs[node].stdio()?);
        Process::start("service", command, Some(Capture::in_memory()?))
    }

    fn wait_until_ready(&self) {
        for (process, port) in self.processes.iter().zip(&self.http_ports) {
            wait_until("readiness", || {
                assert_eq!(process.exit_status(), None, "{}", process.read_log());
                http::get(*port, "/readyz").is_ok()
            });
        }
    }

    fn leader(&self) -> Result<usize> {
        let is_leader = |port: &u16| http::get(*port, "/leader").is_ok();
        wait_for(TIMEOUT, || self.http_ports.iter().position(is_leader)).context("no leader")
    }

    /// Sends SIGTERM in the middle of a web request, which must still succeed.
    fn terminate_during_request(&self, node: usize) -> Result<()> {
        let mut stream = http::connect(self.web_ports[node])?;
        stream.write_all(http::head("POST /posts", &["Expect: 100-continue"], 4).as_bytes())?;
        let mut interim = [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()];
        stream.read_exact(&mut interim)?;

        let process = &self.processes[node];
        process.signal(Signal::TERM);
        wait_until("the shutdown", || {
            http::connect(self.web_ports[node]).is_err()
        });
        assert!(http::get(self.http_ports[node], "/readyz").is_err());

        stream.write_all(b"late")?;
        assert_eq!(http::receive_head(stream, "POST /posts")?.status, 200);
        assert!(process.wait(TIMEOUT)?.success(), "{}", process.read_log());
        assert!(!process.read_log().contains("system has stopped"));
        Ok(())
    }

    fn wait_until_printed(&self, line: &str) {
        for output in &self.outputs {
            wait_until(line, || output.text().contains(line));
        }
    }

    fn raftctl(&self, arguments: &[&str]) -> Result<()> {
        let mut command = processes::command(std::env::var("RAFTCTL").context("RAFTCTL")?);
        command
            .args(arguments)
            .env("RAFTCTL_TOKEN", TOKEN)
            .current_dir(&self.folder);
        let output = processes::run("raftctl", command, TIMEOUT)?;
        ensure!(output.status.success(), "{}", output.stderr);
        Ok(())
    }
}

/// Posts a text, and returns the line that the handlers print for it.
fn post(port: u16, text: &str) -> Result<String> {
    let response = http::send(port, "POST /posts", &[], text)?;
    Ok(format!("{} {text:?}\n", response.successful()?.text()?))
}

/// Collects the lines of acknowledged posts, until their list is dropped.
fn send_posts(port: u16, lines: &Weak<Mutex<Vec<String>>>) {
    for number in 0..100_000 {
        let Some(lines) = lines.upgrade() else {
            return;
        };
        if let Ok(line) = post(port, &format!("{port} {number}")) {
            lock(&lines).push(line);
        }

        drop(lines);
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn no_handler_misses_a_post_while_leaders_are_terminated_and_killed() -> Result<()> {
    let mut cluster = Cluster::start()?;
    let lines = Arc::default();
    for &port in &cluster.web_ports {
        let lines = Arc::downgrade(&lines);
        std::thread::spawn(move || send_posts(port, &lines));
    }

    for signal in [Signal::TERM, Signal::KILL].repeat(2) {
        let before = lock(&lines).len();
        wait_until("traffic", || lock(&lines).len() > before + 150);

        let leader = cluster.leader()?;
        if signal == Signal::TERM {
            cluster.terminate_during_request(leader)?;
        } else {
            cluster.processes[leader].signal(signal);
            cluster.processes[leader].wait(TIMEOUT)?;
        }
        cluster.processes[leader] = cluster.spawn(leader)?;
        cluster.wait_until_ready();
    }

    let acknowledged = lock(&lines).clone();
    drop(lines);
    for line in acknowledged {
        cluster.wait_until_printed(&line);
    }
    Ok(())
}

#[test]
fn a_taken_port_is_named_and_gives_the_exit_code_2() -> Result<()> {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let taken_address = taken.local_addr()?.to_string();

    for wrong_flag in ["--web", "--http", "--at"] {
        let folder = TempDir::new()?;
        let mut command = program();
        command
            .args(["--cluster-start=lead", "--data=data"])
            .current_dir(&folder);
        for flag in ["--web", "--http", "--at"] {
            if flag == wrong_flag {
                command.args([flag, &taken_address]);
            } else {
                command.args([flag, &test_support::free_address()]);
            }
        }

        let output = processes::run("service", command, TIMEOUT)?;
        let last_line = output.stderr.lines().last().unwrap_or_default();
        assert_eq!(output.status.code(), Some(2), "{}", output.stderr);
        assert!(last_line.contains(&taken_address), "{last_line}");
    }
    Ok(())
}

#[test]
#[ignore = "needs the path of raftctl in RAFTCTL"]
fn raftctl_backs_the_cluster_up_and_restores_it() -> Result<()> {
    let mut cluster = Cluster::start()?;
    let authorization = format!("Authorization: Bearer {TOKEN}");
    let headers = [&authorization, "Content-Type: application/json"];
    let port = cluster.http_ports[0];
    http::send(port, "POST /v1/commands", &headers, r#"{"text": "saved"}"#)?.successful()?;

    cluster.raftctl(&["--node", &address(port), "backup", "backup"])?;
    post(cluster.web_ports[1], "lost")?;
    cluster.processes.clear();
    for node in ["0", "1", "2"] {
        fs::remove_dir_all(cluster.folder.path().join(node))?;
    }

    cluster.raftctl(&["restore", "backup", "0"])?;
    cluster.start_all()?;
    cluster.wait_until_printed(&post(cluster.web_ports[2], "new")?);

    let printed = cluster.outputs[2].text();
    let texts: Vec<_> = printed.split('"').skip(1).step_by(2).collect();
    assert_eq!(texts, ["saved", "new"]);
    Ok(())
}
