//! Nodes that serve HTTP. Unlike those of [`crate::chat`], they are controlled only with requests and signals.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use processes::{Process, Signal, command};
use serde_json::{Value, json};
use test_support::free_ports;
use test_support::http::{call, get};

use super::{TIMEOUT, eventually};
use crate::programs;
use crate::report::create_empty_folder;

/// The program that the nodes run.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Program {
    /// demo-chat, which has no state machine. Its nodes have the ids 1, 2 and so on.
    Chat,
    Kv,
    /// `documents`, which uses `blocking_queries`. Its nodes have the ids 1, 2 and so on.
    Documents,
}

impl Program {
    /// Returns a command that contains `text`.
    pub(super) fn command(self, key: &str, text: &str) -> Value {
        match self {
            Self::Chat => json!({"from": key, "text": text}),
            Self::Kv => json!({"Put": {"key": key, "value": text}}),
            Self::Documents => json!({"Put": {"id": key, "document": text}}),
        }
    }
}

/// Returns the index of an entry of the log, and the text of its [command](Program::command).
pub(super) fn index_and_text(entry: &Value) -> Result<(u64, String)> {
    let command = &entry["command"];
    let text = command["text"]
        .as_str()
        .or(command["Put"]["value"].as_str());
    let parsed = entry["index"].as_u64().zip(text.map(str::to_owned));
    parsed.with_context(|| format!("unexpected entry {entry}"))
}

pub(super) struct Node {
    /// The port of the HTTP server.
    pub(super) port: u16,
    /// The address for other nodes.
    pub(super) address: String,
    /// The program and its arguments. Changes take effect at the next start.
    pub(super) command_line: Vec<String>,
    log_path: PathBuf,
    process: Option<Process>,
}

impl Node {
    /// Starts the node, without waiting for it.
    pub(super) fn start(&mut self) -> Result<()> {
        let mut command = command(&self.command_line[0]);
        command
            .args(&self.command_line[1..])
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let name = format!("the node at port {}", self.port);
        self.process = Some(Process::logging_to(&self.log_path, &name, command)?);
        Ok(())
    }

    pub(super) fn process(&self) -> Result<&Process> {
        self.process.as_ref().context("the node is not running")
    }

    /// Sends SIGKILL, and waits for the exit. Fails if the node had exited by itself.
    pub(super) fn kill(&mut self) -> Result<()> {
        let process = self.process.take().context("the node is not running")?;
        ensure!(
            process.exit_status().is_none(),
            process.error_with_log("has exited")
        );
        Ok(())
    }

    /// Sends SIGTERM, and expects exit code 0.
    pub(super) fn stop(&mut self) -> Result<()> {
        let process = self.process.take().context("the node is not running")?;
        process.signal(Signal::TERM);
        let status = process.wait(TIMEOUT)?;
        ensure!(
            status.success(),
            process.error_with_log(&format!("ended with {status}"))
        );
        Ok(())
    }

    /// Waits until `path` answers with success.
    pub(super) fn wait_for(&self, path: &str) -> Result<()> {
        let process = self.process()?;
        let answer = eventually(path, || get(self.port, path));
        answer
            .map(drop)
            .with_context(|| process.error_with_log("does not answer"))
    }

    /// Returns a number from the node's report on itself.
    pub(super) fn number(&self, field: &str) -> Result<u64> {
        let value = call(self.port, "GET /v1/node", "")?[field].as_u64();
        value.with_context(|| format!("the report has no number `{field}`"))
    }
}

pub(super) struct Cluster {
    pub(super) program: Program,
    pub(super) nodes: Vec<Node>,
}

impl Cluster {
    /// Prepares `count` nodes with the additional `flags`. Their data and logs are in `folder`, which is emptied.
    pub(super) fn new(
        program: Program,
        folder: &Path,
        count: usize,
        flags: &[&str],
    ) -> Result<Self> {
        create_empty_folder(folder)?;
        let ports = free_ports(2 * count)?;
        let addresses: Vec<_> = ports[count..]
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let peers: Vec<_> = (1..)
            .zip(&addresses)
            .map(|(id, at)| format!("{id}={at}"))
            .collect();

        let mut nodes = Vec::new();
        for (id, (&port, address)) in (1..).zip(ports.iter().zip(&addresses)) {
            let (path, arguments) = match program {
                Program::Chat => (
                    programs::demo_chat_path()?,
                    format!("node --id={id} --peers={}", peers.join(",")),
                ),
                Program::Documents => (
                    test_support::programs_dir().join("documents"),
                    format!("--id={id} --peers={}", peers.join(",")),
                ),
                Program::Kv => (
                    test_support::programs_dir().join("kv"),
                    format!("--at={address} --cluster-start={}", addresses.join(",")),
                ),
            };

            let mut command_line = vec![path.display().to_string()];
            command_line.extend(
                arguments
                    .split(' ')
                    .chain(flags.iter().copied())
                    .map(str::to_owned),
            );
            command_line.push(format!("--http=127.0.0.1:{port}"));
            command_line.push(format!("--data={}/node{id}", folder.display()));

            nodes.push(Node {
                port,
                address: address.clone(),
                command_line,
                log_path: folder.join(format!("node{id}.log")),
                process: None,
            });
        }
        Ok(Self { program, nodes })
    }

    /// Runs the nodes through a program such as `env`, which must keep the process id.
    pub(super) fn wrapped_in(mut self, wrapper: [&str; 2]) -> Self {
        for node in &mut self.nodes {
            node.command_line.splice(..0, wrapper.map(str::to_owned));
        }
        self
    }

    /// Starts all nodes, and waits until they are ready.
    pub(super) fn start(mut self) -> Result<Self> {
        self.nodes.iter_mut().try_for_each(Node::start)?;
        self.nodes
            .iter()
            .try_for_each(|node| node.wait_for("/readyz"))?;
        Ok(self)
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }

    /// Waits for a leader, and returns its place in `nodes`.
    pub(super) fn leader(&self) -> Result<usize> {
        let leads = |node: &Node| get(node.port, "/leader").is_ok();
        eventually("a leader", || {
            self.nodes.iter().position(leads).context("no node leads")
        })
    }

    /// Commits a command for each text, with the text's place as its key, and returns their indexes.
    pub(super) fn commit(&self, texts: &[String]) -> Result<Vec<u64>> {
        let port = self.nodes[self.leader()?].port;
        let session = eventually("a session", || call(port, "POST /v1/sessions", ""))?;
        let session = session["session"].as_str().context("no session")?;

        let numbered: Vec<_> = (1..).zip(texts).collect();
        let largest = texts.iter().map(String::len).max().unwrap_or(0);
        let mut indexes = Vec::new();
        for batch in numbered.chunks(((4 << 20) / (largest + 100)).min(500)) {
            let command = |(number, text): &(u64, &String)| {
                let command = self.program.command(&number.to_string(), text);
                json!({"proposal": format!("{session}.{number}"), "command": command})
            };
            let commands: Vec<_> = batch.iter().map(command).collect();
            let body = json!({"done_below": batch[0].0, "commands": commands}).to_string();

            indexes.extend(eventually("a batch to commit", || {
                let answer = call(port, "POST /v1/batches", &body)?;
                let results = answer["results"].as_array().into_iter().flatten();
                let index = |result: &Value| {
                    result["result"]["index"]
                        .as_u64()
                        .with_context(|| result.to_string())
                };
                results.map(index).collect::<Result<Vec<_>>>()
            })?);
        }
        Ok(indexes)
    }
}
