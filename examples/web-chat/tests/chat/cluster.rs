//! The processes of a chat. Their `http_port` is that of the server for administrators.

use std::fs;
use std::process::ExitStatus;

use anyhow::{Context as _, Result};
use processes::Signal;
use serde_json::{Value, json};
use test_support::{TIMEOUT, free_ports, http, wait_for};

pub(crate) struct Chat {
    pub(crate) cluster: processes::Cluster,
    pub(crate) web_ports: Vec<u16>,
}

impl Chat {
    /// Starts the nodes with these further flags, and waits until they are ready.
    pub(crate) fn start(size: usize, flags: &str) -> Result<Self> {
        let web_ports = free_ports(size)?;
        let cluster = processes::Cluster::new(env!("CARGO_BIN_EXE_web-chat"), size)?;
        let cluster = cluster.configure(|number, node| {
            node.args([
                format!("--web=127.0.0.1:{}", web_ports[number]),
                format!("--admin=127.0.0.1:{}", node.http_port),
                format!("--timeout-seconds={}", TIMEOUT.as_secs()),
            ])
            .args(flags.split_whitespace())
            .wrap(["env", "-uRUST_LOG", "-uRUST_BACKTRACE"]);
        });

        let chat = Self {
            cluster: cluster.start()?,
            web_ports,
        };
        (0..size).try_for_each(|node| chat.wait_until_ready(node))?;
        Ok(chat)
    }

    /// Kills all nodes, and starts them with empty folders.
    pub(crate) fn reset(&mut self) -> Result<()> {
        for node in &self.cluster.nodes {
            node.kill()?;
            fs::remove_dir_all(&node.data)?;
        }
        self.cluster.restart()?;
        (0..self.web_ports.len()).try_for_each(|node| self.wait_until_ready(node))
    }

    fn wait_until_ready(&self, node: usize) -> Result<()> {
        self.cluster[node].wait_until_ready()?;
        self.cluster[node].wait_until("the page", || http::get(self.web_ports[node], "/").is_ok())
    }

    pub(crate) fn stop(&self, node: usize, signal: Signal) -> Result<ExitStatus> {
        self.cluster[node].process().signal(signal);
        self.cluster[node].wait_for_exit()
    }

    pub(crate) fn restart(&mut self, node: usize) -> Result<()> {
        self.cluster[node].start()?;
        self.wait_until_ready(node)
    }

    pub(crate) fn report(&self, node: usize) -> Result<Value> {
        http::call(self.cluster[node].http_port, "GET /v1/cluster", "")
    }

    /// Waits for a leader, and returns it with its report.
    pub(crate) fn leader(&self) -> Result<(usize, Value)> {
        let find = || {
            (0..self.web_ports.len())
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

impl Drop for Chat {
    /// Prints the end of each log, which cargo shows if the test has failed.
    fn drop(&mut self) {
        for node in &self.cluster.nodes {
            eprintln!("{}", node.error("has logged:"));
        }
    }
}
