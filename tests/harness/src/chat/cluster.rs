//! A test cluster of demo-chat nodes, each with its own port and folder.
//!
//! The cluster's folder is removed on success. On failure it is kept and its path is printed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use processes::{Signal, patient_flags};
use test_support::{TIMEOUT, free_ports, wait_for};

use crate::chat::node::{Node, NodeArgs, Transcript, Variable};
use crate::chat::output::Status;
use crate::programs;
use crate::report::create_empty_folder;

/// A set of demo-chat nodes, which can be started and stopped individually.
#[derive(Debug)]
pub struct Cluster {
    /// The cluster's folder: `nodeN` is the data of node N, and `nodeN.log` is its standard error.
    pub folder: PathBuf,
    node_args: BTreeMap<u64, NodeArgs>,
    node_variables: BTreeMap<u64, Vec<Variable>>,
    running_nodes: BTreeMap<u64, Arc<Node>>,
    keep_folder: bool,
}

impl Cluster {
    /// Creates a cluster with one node for each of `ports`, without starting them. `folder` is never removed.
    pub fn new(demo_chat: &Path, folder: &Path, ports: &[u16]) -> Result<Self> {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let peers: Vec<_> = (1..)
            .zip(ports)
            .map(|(id, port)| format!("{id}=127.0.0.1:{port}"))
            .collect();
        let peers = peers.join(",");
        let spec = |id: u64| NodeArgs {
            program_path: demo_chat.to_path_buf(),
            id,
            sender_name: format!("n{id}"),
            peers: peers.clone(),
            address_and_join_list: None,
            data_folder: folder.join(format!("node{id}")),
            extra_args: Vec::new(),
            log_path: folder.join(format!("node{id}.log")),
        };
        Ok(Self {
            folder: folder.to_path_buf(),
            node_args: (1..=ports.len() as u64).map(|id| (id, spec(id))).collect(),
            node_variables: BTreeMap::new(),
            running_nodes: BTreeMap::new(),
            keep_folder: true,
        })
    }

    /// Creates a cluster of `count` nodes with free ports and a temporary folder, which is kept only after a panic.
    pub fn temporary(demo_chat: &Path, name: &str, count: usize) -> Result<Self> {
        static NEXT_CLUSTER_NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NEXT_CLUSTER_NUMBER.fetch_add(1, Ordering::Relaxed);
        let runs = programs::cargo_target_dir().join("harness");
        let folder = runs.join(format!("{name}-{}-{number}", std::process::id()));
        create_empty_folder(&folder)?;
        let mut cluster = Self::new(demo_chat, &folder, &free_ports(count)?)?;
        cluster.keep_folder = false;
        Ok(cluster)
    }

    /// The arguments of node `id`. Changes take effect the next time the node starts.
    pub fn node_args_mut(&mut self, id: u64) -> Result<&mut NodeArgs> {
        self.node_args
            .get_mut(&id)
            .with_context(|| format!("there is no node {id}"))
    }

    /// Replaces the additional environment variables of node `id`, from its next start on.
    pub(crate) fn set_variables(&mut self, id: u64, variables: Vec<Variable>) {
        self.node_variables.insert(id, variables);
    }

    /// Adds the [`patient_flags`] to the arguments of all nodes.
    pub fn use_patient_flags(&mut self) {
        for args in self.node_args.values_mut() {
            args.extra_args.extend(patient_flags());
        }
    }

    /// The ids of all nodes.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.node_args.keys().copied().collect()
    }

    /// Starts node `id`.
    pub fn start(&mut self, id: u64) -> Result<Arc<Node>> {
        let spec = self.node_args_mut(id)?.clone();
        let variables = self.node_variables.entry(id).or_default();
        let node = Arc::new(Node::start_with_variables(spec, variables)?);
        self.running_nodes.insert(id, Arc::clone(&node));
        Ok(node)
    }

    /// Starts all nodes, waits until they agree on a leader, and returns its id.
    pub fn start_all(&mut self) -> Result<u64> {
        for id in self.ids() {
            self.start(id)?;
        }
        self.wait_leader(TIMEOUT)
    }

    /// Returns node `id`, or an error if it is not running.
    pub fn node(&self, id: u64) -> Result<Arc<Node>> {
        self.running_nodes
            .get(&id)
            .cloned()
            .with_context(|| format!("node {id} is not running"))
    }

    /// The running nodes, ordered by id.
    #[must_use]
    pub fn running_nodes(&self) -> Vec<Arc<Node>> {
        self.running_nodes.values().cloned().collect()
    }

    /// Kills these nodes at once with SIGKILL, waits for their exit, and returns them. Stop sending to a node before
    /// you read its [`Transcript`].
    pub fn kill(&mut self, ids: &[u64]) -> Result<Vec<Arc<Node>>> {
        let nodes: Vec<_> = ids.iter().map(|id| self.node(*id)).collect::<Result<_>>()?;
        for node in &nodes {
            node.kill();
        }
        for node in &nodes {
            node.wait_exit(TIMEOUT)?;
            self.running_nodes.remove(&node.args.id);
        }
        Ok(nodes)
    }

    /// Stops node `id` with SIGTERM, expects exit code 0, and returns the node, whose [`Transcript`] can then be read.
    pub fn stop(&mut self, id: u64) -> Result<Arc<Node>> {
        let node = self.node(id)?;
        node.signal(Signal::TERM);
        self.running_nodes.remove(&id);
        expect_clean_exit(&node)?;
        Ok(node)
    }

    /// Stops all nodes with SIGTERM, and expects each to exit with code 0.
    pub fn stop_all(&mut self) -> Result<Vec<Transcript>> {
        for node in self.running_nodes.values() {
            node.signal(Signal::TERM);
        }
        let mut transcripts = Vec::new();
        for node in std::mem::take(&mut self.running_nodes).into_values() {
            expect_clean_exit(&node)?;
            transcripts.push(node.take_transcript());
        }
        Ok(transcripts)
    }

    /// Waits until all nodes are running and agree on the term and the leader, and returns the leader's id.
    pub fn wait_leader(&self, timeout: Duration) -> Result<u64> {
        let status_timeout = timeout.max(Duration::from_secs(1));
        let mut statuses = Vec::new();
        let leader = wait_for(timeout, || {
            let asked = self
                .running_nodes
                .values()
                .map(|node| node.status(status_timeout));
            match asked.collect::<Result<_>>() {
                Ok(answered) => statuses = answered,
                Err(error) => return Some(Err(error)),
            }

            let leader = agreed_leader(&statuses);
            if leader.is_none() {
                // Constant requests would take the processor from the election.
                thread::sleep(timeout.min(Duration::from_millis(40)));
            }
            leader.map(Ok)
        });

        leader.unwrap_or_else(|| {
            let mut details = String::new();
            for (node, status) in self.running_nodes.values().zip(&statuses) {
                details += &format!("node {}: {status:?}\n{}", node.args.id, node.log_tail(10));
            }
            bail!("the nodes did not agree on a leader within {timeout:?}:\n{details}")
        })
    }

    /// Makes node `to` the leader, and waits until all running nodes follow it.
    pub(crate) fn transfer_leadership(&self, to: u64) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let leader = self.wait_leader(TIMEOUT)?;
            if leader == to {
                return Ok(());
            }

            let node = self.node(leader)?;
            ensure!(
                Instant::now() < deadline,
                "timed out after {TIMEOUT:?} waiting for node {to} to lead\n{}",
                node.log_tail(15)
            );
            // A transfer may fail under load; the loop then retries it.
            node.send_command(&format!("/transfer {to}"));
            thread::sleep(Duration::from_millis(200));
        }
    }

    /// Waits until all running nodes have delivered the messages that they have acknowledged, have delivered the same
    /// number of messages, and that number has not changed for 300 ms.
    pub fn wait_converged(&self, timeout: Duration) -> Result<()> {
        for node in self.running_nodes.values() {
            let acknowledged = node.output.lock().ack_indexes().max().unwrap_or(0);
            node.wait(timeout, "the acknowledged messages", |printed| {
                let delivered = printed.deliveries.last().map_or(0, |last| last.index);
                (delivered >= acknowledged).then_some(())
            })?;
        }

        let counts = || -> Vec<usize> {
            let delivered = |node: &Arc<Node>| node.output.lock().deliveries.len();
            self.running_nodes.values().map(delivered).collect()
        };
        let mut last = counts();
        let mut same_since = Instant::now();
        let converged = wait_for(timeout, || {
            let now = counts();
            if now != last {
                last = now;
                same_since = Instant::now();
            }
            let are_equal = last.iter().all(|count| *count == last[0]);
            (are_equal && same_since.elapsed() > Duration::from_millis(300)).then_some(())
        });
        converged.with_context(|| {
            format!("the delivery counts still differ after {timeout:?}: {last:?}")
        })
    }

    /// Writes each node's status into the cluster's folder, for debugging.
    pub fn write_statuses(&self) {
        for (id, node) in &self.running_nodes {
            let status = match node.status(Duration::from_secs(2)) {
                Ok(status) => format!("{status:?}\n"),
                Err(error) => format!("{error:#}\n"),
            };
            // An error here must not hide the failure that is being reported.
            let _ = fs::write(self.folder.join(format!("node{id}.status")), status);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.running_nodes.clear();
        if thread::panicking() {
            eprintln!(
                "harness: logs and data of the nodes are in {}",
                self.folder.display()
            );
        } else if !self.keep_folder {
            let _ = fs::remove_dir_all(&self.folder);
        }
    }
}

/// Waits for a node that was sent SIGTERM to exit, and expects exit code 0.
fn expect_clean_exit(node: &Node) -> Result<()> {
    let status = node.wait_exit(TIMEOUT)?;
    ensure!(
        status.code() == Some(0),
        "node {} was sent SIGTERM and exited with {status}\n{}",
        node.args.id,
        node.log_tail(15)
    );
    Ok(())
}

/// Returns the id of the leader if all nodes agree on it.
fn agreed_leader(statuses: &[Status]) -> Option<u64> {
    let first = statuses.first()?;
    let leader = first.leader?;
    let same =
        |s: &Status| s.leader == Some(leader) && s.term == first.term && s.phase == "running";
    // Followers keep reporting a dead leader for a while, so the leader itself must confirm its role.
    let is_confirmed = statuses
        .iter()
        .any(|s| s.id == leader && s.role == "leader");
    (statuses.iter().all(same) && is_confirmed).then_some(leader)
}
