//! Three processes of the example `service`, with the command line of the recipe for Compose.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use processes::{Cluster, Signal, lock};
use tempfile::TempDir;
use test_support::{TIMEOUT, free_ports, http, wait_until};

const RECIPE: &str = include_str!("../../../../deploy/compose.yaml");
const TOKEN: &str = "a-token-that-only-this-test-uses";
const SECRET: &str = "a-secret-that-only-this-test-uses";

struct Service {
    cluster: Cluster,
    web_ports: Vec<u16>,
    /// What the handler of each node has printed in its earlier processes.
    earlier_outputs: [String; 3],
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

/// Returns the flags of the recipe, without those that have the addresses and the paths of a container.
fn recipe_flags() -> Vec<String> {
    let adapt = |flag: &str| {
        let (name, _) = flag.split_once('=').unwrap_or_default();
        let value = match name {
            "cluster-start" | "listen" | "http" | "data" => return None,
            "cluster-name" => "posts",
            "cluster-secret-file" => "cluster.secret",
            "http-tokens" => "tokens",
            _ => return Some(format!("--{flag}")),
        };
        Some(format!("--{name}={value}"))
    };
    RECIPE
        .lines()
        .filter_map(|line| adapt(line.strip_prefix("    - --")?))
        .collect()
}

impl Service {
    fn start() -> Result<Self> {
        Self::start_program(&example("service"), &[])
    }

    /// The nodes have `flags` in addition to those of the recipe.
    fn start_program(program: &Path, flags: &[&str]) -> Result<Self> {
        let web_ports = free_ports(3)?;
        let cluster = Cluster::new(program, 3)?
            .with_http()
            .configure(|number, node| {
                let at = format!("RAFT_AT={}", node.address);
                let listen = format!("--listen={}", node.address);
                let web = format!("--web=127.0.0.1:{}", web_ports[number]);
                node.remove_flag("--at")
                    .args(recipe_flags())
                    .args([listen, web])
                    .wrap(["env", &at]);
            });

        let tokens = format!("read,write,admin {TOKEN}\n");
        test_support::write_private(cluster.folder.join("tokens"), tokens);
        test_support::write_private(cluster.folder.join("cluster.secret"), SECRET);
        Ok(Self {
            cluster: cluster.args(flags).start_ready()?,
            web_ports,
            earlier_outputs: Default::default(),
        })
    }

    fn restart(&mut self, node: usize) -> Result<()> {
        self.earlier_outputs[node] += &self.cluster[node].output();
        self.cluster[node].start()?;
        self.cluster.wait_until_ready()
    }

    /// Sends SIGTERM in the middle of a web request, which must still succeed.
    fn terminate_during_request(&self, node: usize) -> Result<()> {
        let mut stream = http::connect(self.web_ports[node])?;
        stream.write_all(http::head("POST /posts", &["Expect: 100-continue"], 4).as_bytes())?;
        let mut interim = [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()];
        stream.read_exact(&mut interim)?;

        let stopping = &self.cluster[node];
        stopping.process().signal(Signal::TERM);
        wait_until("the shutdown", || {
            http::connect(self.web_ports[node]).is_err()
        });
        assert!(http::get(stopping.http_port, "/readyz").is_err());

        stream.write_all(b"late")?;
        assert_eq!(http::receive_head(stream, "POST /posts")?.status, 200);
        stopping.wait_for_success()?;
        assert!(!stopping.log().contains("system has stopped"));
        Ok(())
    }

    /// Restarts a node with an empty folder.
    fn replace_disk(&mut self, node: usize) -> Result<()> {
        let node = &mut self.cluster[node];
        node.kill()?;
        fs::remove_dir_all(&node.data)?;
        node.start().map(drop)
    }

    fn wait_until_printed(&self, line: &str) {
        for (node, earlier) in self.cluster.nodes.iter().zip(&self.earlier_outputs) {
            wait_until(line, || {
                earlier.contains(line) || node.output().contains(line)
            });
        }
    }

    fn raftctl(&self, arguments: &[&str]) -> Result<String> {
        let mut raftctl = processes::raftctl(arguments);
        raftctl
            .env("RAFTCTL_TOKEN", TOKEN)
            .current_dir(&self.cluster.folder);
        processes::run_raftctl(raftctl)?.successful()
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
    let mut service = Service::start()?;
    let lines = Arc::default();
    for &port in &service.web_ports {
        let lines = Arc::downgrade(&lines);
        std::thread::spawn(move || send_posts(port, &lines));
    }

    for signal in [Signal::TERM, Signal::KILL].repeat(2) {
        let before = lock(&lines).len();
        wait_until("traffic", || lock(&lines).len() > before + 150);

        let leader = service.cluster.leader()?;
        if signal == Signal::TERM {
            service.terminate_during_request(leader)?;
        } else {
            service.cluster[leader].kill()?;
        }
        service.restart(leader)?;
    }

    let acknowledged = lock(&lines).clone();
    drop(lines);
    for line in acknowledged {
        service.wait_until_printed(&line);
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
    let mut service = Service::start()?;
    let authorization = format!("Authorization: Bearer {TOKEN}");
    let headers = [&authorization, "Content-Type: application/json"];
    let port = service.cluster[0].http_port;
    http::send(port, "POST /v1/commands", &headers, r#"{"text": "saved"}"#)?.successful()?;

    service.raftctl(&["--node", &service.cluster[0].url(), "backup", "backup"])?;
    post(service.web_ports[1], "lost")?;
    for node in &service.cluster.nodes {
        node.kill()?;
        fs::remove_dir_all(&node.data)?;
    }

    service.raftctl(&["restore", "backup", "node0"])?;
    service.cluster.restart()?;
    service.cluster.wait_until_ready()?;
    service.wait_until_printed(&post(service.web_ports[2], "new")?);

    let printed = service.cluster[2].output();
    let texts: Vec<_> = printed.split('"').skip(1).step_by(2).collect();
    assert_eq!(texts, ["saved", "new"]);
    Ok(())
}

#[test]
#[ignore = "needs the path of raftctl in RAFTCTL"]
fn with_a_state_machine_a_new_node_prints_the_posts_of_a_snapshot() -> Result<()> {
    let flags = &["--keep-log=0s", "--snapshot-margin-entries=0"];
    let mut service = Service::start_program(&build_with_state_machine()?, flags)?;
    service.wait_until_printed(&post(service.web_ports[0], "old")?);
    for node in &service.cluster.nodes {
        service.raftctl(&["--node", &node.url(), "snapshot"])?;
    }

    service.replace_disk(2)?;
    service.cluster.wait_until_ready()?;
    let new = post(service.web_ports[2], "new")?;
    service.wait_until_printed(&new);
    assert_eq!(
        service.cluster[2].output(),
        format!("earlier \"old\"\n{new}")
    );
    Ok(())
}

#[test]
fn a_new_node_fails_instead_of_skipping_removed_posts() -> Result<()> {
    let mut service = Service::start_program(&example("service"), &["--retention-entries=1"])?;
    for _ in 0..300 {
        post(service.web_ports[0], "old")?;
    }

    service.replace_disk(2)?;
    let node = &service.cluster[2];
    assert!(!node.wait_for_exit()?.success());
    assert!(node.log().contains("posts were removed"), "{}", node.log());
    assert_eq!(service.cluster[2].output(), "");
    Ok(())
}
