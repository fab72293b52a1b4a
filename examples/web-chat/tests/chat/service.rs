//! Three processes of the example `service`, with the command line of the recipe for Compose.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use processes::{Capture, Process, Signal, lock};
use tempfile::TempDir;
use test_support::{TIMEOUT, free_ports, http, wait_for, wait_until};

const RECIPE: &str = include_str!("../../../../deploy/compose.yaml");
const TOKEN: &str = "a-token-that-only-this-test-uses";
const SECRET: &str = "a-secret-that-only-this-test-uses";

struct Cluster {
    program: PathBuf,
    /// The flags that the nodes have in addition to those of the recipe.
    flags: &'static [&'static str],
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

fn example(name: &str) -> PathBuf {
    let chat = Path::new(env!("CARGO_BIN_EXE_web-chat"));
    chat.with_file_name("examples").join(name)
}

/// Compiles the example after adding a state machine to it, as its comment describes.
fn build_with_state_machine() -> Result<PathBuf> {
    let start = "program.start(|_| Api::of_commands::<Post>())";
    let start_with = "program.start_with(Posts::default(), |_| Api::of::<Posts>())";
    let source = include_str!("../../examples/service.rs")
        .replace(start, start_with)
        .replace("struct Post {", "#[derive(Clone)]\nstruct Post {");
    let state_machine = "
        #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
        struct Posts(Vec<Post>);

        impl raft_actor::SimpleStateMachine for Posts {
            type Command = Post;
            type Response = ();

            fn apply(&mut self, _: raft_actor::EntryContext, post: Post) {
                self.0.push(post);
            }
        }";

    // With the same dependencies and the same target folder, cargo compiles only the example.
    let package = TempDir::new()?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()?;
    let manifest =
        include_str!("../../Cargo.toml").replace("\"../..", &format!("\"{}", root.display()));
    fs::create_dir(package.path().join("examples"))?;
    fs::write(package.path().join("Cargo.toml"), manifest)?;
    fs::write(
        package.path().join("Cargo.lock"),
        include_str!("../../Cargo.lock"),
    )?;
    fs::write(
        package.path().join("examples/with_state.rs"),
        source + state_machine,
    )?;

    let program = example("with_state");
    let target = program.ancestors().nth(3).context("no target folder")?;
    let output = Command::new(env!("CARGO"))
        .args([
            "build",
            "--offline",
            "--example",
            "with_state",
            "--target-dir",
        ])
        .arg(target)
        .current_dir(&package)
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(program)
}

impl Cluster {
    fn start() -> Result<Self> {
        Self::start_program(example("service"), &[])
    }

    fn start_program(program: PathBuf, flags: &'static [&'static str]) -> Result<Self> {
        let folder = TempDir::new()?;
        test_support::write_private(
            folder.path().join("tokens"),
            format!("read,write,admin {TOKEN}\n"),
        );
        test_support::write_private(folder.path().join("cluster.secret"), SECRET);

        let mut cluster = Self {
            program,
            flags,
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
            "cluster-secret-file" => "cluster.secret".to_owned(),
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

        let mut command = processes::command(&self.program);
        command
            .args(flags.map(|flag| self.adapt_flag(flag, node)))
            .args(self.flags)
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

    /// Restarts a node with an empty folder, and discards what it has printed.
    fn replace_disk(&mut self, node: usize) -> Result<()> {
        self.processes[node].signal(Signal::KILL);
        self.processes[node].wait(TIMEOUT)?;
        fs::remove_dir_all(self.folder.path().join(node.to_string()))?;

        self.outputs[node] = Capture::in_memory()?;
        self.processes[node] = self.spawn(node)?;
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
        let mut command = processes::command(example("service"));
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

#[test]
#[ignore = "needs the path of raftctl in RAFTCTL"]
fn with_a_state_machine_a_new_node_prints_the_posts_of_a_snapshot() -> Result<()> {
    let flags = &["--keep-log=0s", "--snapshot-margin-entries=0"];
    let mut cluster = Cluster::start_program(build_with_state_machine()?, flags)?;
    cluster.wait_until_printed(&post(cluster.web_ports[0], "old")?);
    for port in &cluster.http_ports {
        cluster.raftctl(&["--node", &address(*port), "snapshot"])?;
    }

    cluster.replace_disk(2)?;
    cluster.wait_until_ready();
    let new = post(cluster.web_ports[2], "new")?;
    cluster.wait_until_printed(&new);
    assert_eq!(cluster.outputs[2].text(), format!("earlier \"old\"\n{new}"));
    Ok(())
}

#[test]
fn a_new_node_fails_instead_of_skipping_removed_posts() -> Result<()> {
    let mut cluster = Cluster::start_program(example("service"), &["--retention-entries=1"])?;
    for _ in 0..300 {
        post(cluster.web_ports[0], "old")?;
    }

    cluster.replace_disk(2)?;
    let process = &cluster.processes[2];
    assert!(!process.wait(TIMEOUT)?.success());
    assert!(
        process.read_log().contains("posts were removed"),
        "{}",
        process.read_log()
    );
    assert_eq!(cluster.outputs[2].text(), "");
    Ok(())
}
