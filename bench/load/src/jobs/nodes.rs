//! Three processes of an example, which the benchmark uses only through HTTP and `raftctl`. So they can be of any commit.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bench_common::read_proc_field;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use processes::{Hosts, Process, Signal, command};
use raft_http::{Client, Method};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{free_ports, write_private};
use tokio::runtime::Runtime;

use super::{output_of, random_value};

const TIMEOUT: Duration = Duration::from_mins(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const FILLING_CLIENTS: usize = 2_048;
const SECRET: &str = "5be1c07a94d2386fe0b1a7c45d9e2f83";

/// A program in `examples`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Example {
    Orders,
    Documents,
    Kv,
}

impl Example {
    fn program(self) -> &'static str {
        match self {
            Self::Orders => "orders",
            Self::Documents => "documents",
            Self::Kv => "kv",
        }
    }

    /// Where the example keeps its state.
    pub(super) fn state(self) -> &'static str {
        match self {
            Self::Orders => "SQLite",
            Self::Documents => "RocksDB",
            Self::Kv => "memory",
        }
    }

    /// Returns a command that adds a row.
    pub(super) fn new_command(self) -> Result<raft_http::Command> {
        let key = format!("{:016x}", fastrand::u64(..));
        let value = random_value();
        let command = match self {
            Self::Orders => json!({ "Place": { "item": value } }),
            Self::Documents => json!({ "Put": { "id": key, "document": value } }),
            Self::Kv => json!({ "Put": { "key": key, "value": value } }),
        };
        Ok(raft_http::Command::of(&command)?)
    }
}

struct Node {
    /// The program and its arguments.
    command_line: Vec<String>,
    data: PathBuf,
    client: Client,
    process: Option<Process>,
}

/// The nodes 0, 1 and 2. Dropping them kills their processes and removes their data.
pub(super) struct Nodes {
    pub(super) example: Example,
    nodes: Vec<Node>,
    raftctl: PathBuf,
    pub(super) runtime: Runtime,
    pub(super) folder: TempDir,
}

impl Nodes {
    /// Starts a cluster on the loopback interface, or each node on one of `hosts`.
    pub(super) fn start(
        programs: &Path,
        example: Example,
        folder: TempDir,
        hosts: Option<&Hosts>,
    ) -> Result<Self> {
        let ports = free_ports(6)?;
        let ip = |node: u8| hosts.map_or(Ipv4Addr::LOCALHOST, |hosts| hosts.address(node + 1));
        let address = |node: u8| format!("{}:{}", ip(node), ports[usize::from(node)]);
        let secret = folder.path().join("secret");
        write_private(&secret, SECRET);

        let mut nodes = Vec::new();
        for node in 0..3 {
            let data = folder.path().join(node.to_string());
            let http = format!("{}:{}", ip(node), ports[usize::from(node) + 3]);
            let mut command_line = vec![
                programs.join(example.program()).display().to_string(),
                format!("--at={}", address(node)),
                format!("--cluster-start={}", [0, 1, 2].map(address).join(",")),
                format!("--data={}", data.display()),
                format!("--http={http}"),
            ];
            if example == Example::Orders {
                command_line.push("--http-sql".to_owned());
            }
            if hosts.is_some() {
                command_line.splice(..0, Hosts::netns_exec_args(node + 1));
                command_line.insert(0, "ip".to_owned());
                command_line.push("--http-insecure".to_owned());
                command_line.push(format!("--cluster-secret-file={}", secret.display()));
            }

            nodes.push(Node {
                command_line,
                data,
                client: Client::new([format!("http://{http}")])?,
                process: None,
            });
        }

        let mut nodes = Self {
            example,
            nodes,
            raftctl: programs.join("raftctl"),
            runtime: Runtime::new()?,
            folder,
        };
        (0..3).try_for_each(|node| nodes.start_node(node))?;
        nodes.wait_until_healthy()?;
        Ok(nodes)
    }

    pub(super) fn start_node(&mut self, node: usize) -> Result<()> {
        let node = &mut self.nodes[node];
        let mut program = command(&node.command_line[0]);
        program.args(&node.command_line[1..]).stdout(Stdio::null());
        let log = node.data.with_extension("log");
        node.process = Some(Process::logging_to(&log, self.example.program(), program)?);
        Ok(())
    }

    pub(super) fn stop_node(&mut self, node: usize) -> Result<()> {
        let process = self.nodes[node].process.take();
        let process = process.context("the node is not running")?;
        process.signal(Signal::TERM);
        process.wait(TIMEOUT).map(drop)
    }

    pub(super) fn delete_data(&self, node: usize) -> Result<()> {
        Ok(fs::remove_dir_all(&self.nodes[node].data)?)
    }

    pub(super) fn client(&self, node: usize) -> &Client {
        &self.nodes[node].client
    }

    /// Returns `raftctl` with `arguments`, in the folder of the cluster, and with the URL of one node.
    pub(super) fn raftctl(&self, node: usize, arguments: &[&str]) -> Command {
        let mut raftctl = command(&self.raftctl);
        raftctl.current_dir(self.folder.path()).args(arguments);
        raftctl.env("RAFTCTL_NODE", self.client(node).url());
        raftctl
    }

    /// Returns the response to `GET /v1/node`.
    pub(super) fn report(&self, node: usize) -> Result<Value> {
        let report = self.client(node).call(Method::GET, "/v1/node", None);
        Ok(self.runtime.block_on(report)?)
    }

    pub(super) fn leader(&self) -> Result<usize> {
        let leads = |node: &usize| self.report(*node).is_ok_and(|it| it["role"] == "leader");
        (0..3).find(leads).context("there is no leader")
    }

    pub(super) fn wait_until_ready(&self, node: usize) -> Result<()> {
        self.wait_until(|| match &self.report(node)?["not_ready"] {
            Value::Null => Ok(()),
            why => bail!("node {node} is not ready: {why}"),
        })
    }

    /// Waits until all three nodes are healthy voters.
    pub(super) fn wait_until_healthy(&self) -> Result<()> {
        (0..3).try_for_each(|node| self.wait_until_ready(node))?;
        self.wait_until(|| {
            let status = output_of(&mut self.raftctl(0, &["status"]))?;
            let status = String::from_utf8_lossy(&status);
            if !status.contains("All 3 voters are healthy") {
                bail!("the status is:\n{status}");
            }
            Ok(())
        })
    }

    fn wait_until(&self, check: impl Fn() -> Result<()>) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let result = check();
            if result.is_ok() || Instant::now() > deadline {
                return result;
            }
            if let Some(process) = self.processes().find(|it| it.exit_status().is_some()) {
                bail!(process.error_with_log("has exited"));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Adds rows through the leader.
    pub(super) fn add_rows(&self, rows: u64) -> Result<()> {
        let client = self.client(self.leader()?).with_timeout(TIMEOUT);
        let add_row = async |_| anyhow::Ok(client.propose(self.example.new_command()?).await?);
        let added = stream::iter(0..rows)
            .map(add_row)
            .buffer_unordered(FILLING_CLIENTS)
            .try_for_each(async |_| Ok(()));
        // With tokio's cooperative scheduling budget, most clients would be polled without making progress.
        self.runtime.block_on(tokio::task::unconstrained(added))
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        self.nodes.iter().filter_map(|node| node.process.as_ref())
    }

    /// Runs `job`. Returns also by how many MiB the memory of a node has grown meanwhile, at most.
    pub(super) fn measure_growth<T>(
        &mut self,
        job: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, f64)> {
        let peak_kib = |pid: u32| read_proc_field(&format!("/proc/{pid}/status"), "VmHWM:");
        let mut before = Vec::new();
        for pid in self.processes().map(Process::pid) {
            // This resets the peak to the current value.
            fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
            before.push((pid, peak_kib(pid)?));
        }

        let result = job(self)?;
        // The job may have replaced a process.
        let growths = before
            .into_iter()
            .filter_map(|(pid, kib)| Some(peak_kib(pid).ok()?.saturating_sub(kib)));
        Ok((result, growths.max().unwrap_or(0) as f64 / 1024.0))
    }
}
