//! The processes of a chat. Nodes are numbered from 0 on, independently of their ids.

use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};

use anyhow::{Context as _, Result};
use processes::{Process, Signal};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{TIMEOUT, free_ports, http, wait_for, wait_until};

pub(crate) struct Cluster {
    pub(crate) web_ports: Vec<u16>,
    pub(crate) admin_ports: Vec<u16>,
    pub(crate) processes: Vec<Process>,
    raft_addresses: Vec<String>,
    flags: &'static str,
    folder: TempDir,
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

impl Cluster {
    /// Starts the nodes with these further flags, and waits until they are ready.
    pub(crate) fn start(size: usize, flags: &'static str) -> Result<Self> {
        let mut cluster = Self {
            web_ports: free_ports(size)?,
            admin_ports: free_ports(size)?,
            processes: Vec::new(),
            raft_addresses: free_ports(size)?.into_iter().map(address).collect(),
            flags,
            folder: TempDir::new()?,
        };
        cluster.reset()?;
        Ok(cluster)
    }

    /// Kills all nodes, and starts them with empty folders.
    pub(crate) fn reset(&mut self) -> Result<()> {
        self.processes.clear();
        self.folder = TempDir::new()?;

        for node in 0..self.web_ports.len() {
            self.processes.push(self.spawn(node)?);
        }
        for node in 0..self.web_ports.len() {
            self.wait_until_ready(node);
        }
        Ok(())
    }

    fn spawn(&self, node: usize) -> Result<Process> {
        let mut command = processes::command(env!("CARGO_BIN_EXE_web-chat"));
        command
            .args(["--web", &address(self.web_ports[node])])
            .args(["--admin", &address(self.admin_ports[node])])
            .args(["--at", &self.raft_addresses[node]])
            .args(["--cluster-start", &self.raft_addresses.join(",")])
            .arg("--data")
            .arg(self.data_folder(node))
            .args(self.flags.split_whitespace())
            .env_remove("RUST_LOG")
            .env_remove("RUST_BACKTRACE")
            .stdout(Stdio::null());
        if !self.flags.contains("--timeout-seconds") {
            command.arg(format!("--timeout-seconds={}", TIMEOUT.as_secs()));
        }

        let log = self.data_folder(node).with_extension("log");
        Process::logging_to(&log, &format!("node {node}"), command)
    }

    fn wait_until_ready(&self, node: usize) {
        wait_until(format!("node {node}"), || {
            assert_eq!(self.processes[node].exit_status(), None);
            http::get(self.admin_ports[node], "/readyz").is_ok()
                && http::get(self.web_ports[node], "/").is_ok()
        });
    }

    pub(crate) fn data_folder(&self, node: usize) -> PathBuf {
        self.folder.path().join(node.to_string())
    }

    pub(crate) fn stop(&self, node: usize, signal: Signal) -> Result<ExitStatus> {
        self.processes[node].signal(signal);
        self.processes[node].wait(TIMEOUT)
    }

    pub(crate) fn restart(&mut self, node: usize) -> Result<()> {
        self.processes[node] = self.spawn(node)?;
        self.wait_until_ready(node);
        Ok(())
    }

    pub(crate) fn report(&self, node: usize) -> Result<Value> {
        http::call(self.admin_ports[node], "GET /v1/cluster", "")
    }

    /// Waits for a leader, and returns it with its report.
    pub(crate) fn leader(&self) -> Result<(usize, Value)> {
        let find = || {
            (0..self.processes.len())
                .filter_map(|node| Some((node, self.report(node).ok()?)))
                .find(|(_, report)| report["node"]["role"] == "leader")
        };
        wait_for(TIMEOUT, find).context("no leader")
    }

    pub(crate) fn claim(&self, node: usize, name: &str, key: &str) -> Result<http::Response> {
        let body = json!({ "name": name, "key": key }).to_string();
        let headers = ["Content-Type: application/json"];
        http::send(self.web_ports[node], "POST /names", &headers, body)
    }
}

impl Drop for Cluster {
    /// Prints the end of each log, which cargo shows if the test has failed.
    fn drop(&mut self) {
        for process in &self.processes {
            eprintln!("{}", process.error_with_log("has logged:"));
        }
    }
}
