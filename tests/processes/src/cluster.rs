//! The fixture for real processes: the nodes of a program that takes the library's flags.

use std::fs;
use std::ops::{Index, IndexMut};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use test_support::{TIMEOUT, http, wait_for};

use crate::{Node, patient_flags, raftctl, run_raftctl};

/// Nodes with free ports and a folder each. They are numbered from 0, independently of their ids.
///
/// By default, all nodes get the same list of addresses, and the [`patient_flags`]. Dropping the cluster kills them.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes. `cluster[number]` is short for `cluster.nodes[number]`.
    pub nodes: Vec<Node>,
    /// The working folder of the nodes, which also has their data and their logs.
    pub folder: PathBuf,
    temporary_folder: Option<TempDir>,
}

/// Describing a cluster.
impl Cluster {
    /// Describes `size` nodes of `program` in a temporary folder.
    pub fn new(program: impl AsRef<Path>, size: usize) -> Result<Self> {
        let folder = TempDir::new()?;
        let mut cluster = Self::in_folder(folder.path(), program, size)?;
        cluster.temporary_folder = Some(folder);
        Ok(cluster)
    }

    /// Like [`new`](Self::new), in a folder that the cluster does not delete.
    pub fn in_folder(folder: &Path, program: impl AsRef<Path>, size: usize) -> Result<Self> {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let folder = std::path::absolute(folder)?;
        let nodes = (0..size)
            .map(|number| Node::new(&program, &folder, &format!("node{number}")))
            .collect::<Result<Vec<_>>>()?;

        let addresses: Vec<_> = nodes.iter().map(|node| node.address.as_str()).collect();
        let list = format!("--cluster-start={}", addresses.join(","));
        let [propose_timeout, election_timeouts @ ..] = patient_flags();

        let cluster = Self {
            nodes,
            folder,
            temporary_folder: None,
        };
        Ok(cluster.configure(|_, node| {
            let at = format!("--at={}", node.address);
            let data = format!("--data={}", node.data.display());
            node.args([&at, &data, &list, &propose_timeout]);

            // No other node can take the leadership of a single node, which waits for two election timeouts at each restart.
            if size > 1 {
                node.args(&election_timeouts);
            }
        }))
    }

    /// Calls `change` with the number of each node, and that node.
    #[must_use]
    pub fn configure(mut self, mut change: impl FnMut(usize, &mut Node)) -> Self {
        for (number, node) in self.nodes.iter_mut().enumerate() {
            change(number, node);
        }
        self
    }

    /// Adds [arguments](Node::args) to all nodes.
    #[must_use]
    pub fn args(self, arguments: &[&str]) -> Self {
        self.configure(|_, node| {
            node.args(arguments);
        })
    }

    /// Gives each node an HTTP server at its [`http_port`](Node::http_port).
    #[must_use]
    pub fn with_http(self) -> Self {
        self.configure(|_, node| {
            node.args([format!("--http=127.0.0.1:{}", node.http_port)]);
        })
    }

    /// Lets node 0 create the cluster, and the other nodes join it.
    #[must_use]
    pub fn led_by_first(self) -> Self {
        let join = format!("join={}", self[0].address);
        self.configure(|number, node| {
            let start = if number == 0 { "lead" } else { &join };
            node.args([format!("--cluster-start={start}")]);
        })
    }

    /// Gives the nodes the ids from 1 on, and the list of their peers.
    #[must_use]
    pub fn with_fixed_ids(self) -> Self {
        let peers: Vec<_> = (1..)
            .zip(&self.nodes)
            .map(|(id, node)| format!("{id}={}", node.address))
            .collect();

        self.configure(|number, node| {
            node.remove_flag("--at").remove_flag("--cluster-start");
            node.args([
                format!("--id={}", number + 1),
                format!("--peers={}", peers.join(",")),
            ]);
        })
    }

    /// Removes the [`patient_flags`], for a test that measures time or is about the default settings.
    #[must_use]
    pub fn with_default_timeouts(self) -> Self {
        let flags = patient_flags();
        self.configure(|_, node| node.command_line.retain(|word| !flags.contains(word)))
    }

    /// Starts all nodes, without waiting for them.
    pub fn start(mut self) -> Result<Self> {
        self.restart()?;
        Ok(self)
    }

    /// Starts all nodes, and waits until their HTTP servers call them ready.
    pub fn start_ready(self) -> Result<Self> {
        let cluster = self.start()?;
        cluster.wait_until_ready()?;
        Ok(cluster)
    }
}

/// The running cluster.
impl Cluster {
    /// Kills the nodes that still run, and then starts all nodes.
    pub fn restart(&mut self) -> Result<()> {
        self.nodes.iter_mut().for_each(Node::forget_process);
        for node in &mut self.nodes {
            node.start()?;
        }
        Ok(())
    }

    /// Waits until all nodes are [ready](Node::wait_until_ready).
    pub fn wait_until_ready(&self) -> Result<()> {
        self.nodes.iter().try_for_each(Node::wait_until_ready)
    }

    /// Returns the ports of the HTTP servers.
    #[must_use]
    pub fn http_ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.http_port).collect()
    }

    /// Waits until the HTTP server of a node says that it leads, and returns the number of that node.
    pub fn leader(&self) -> Result<usize> {
        let leads = |node: &Node| http::get(node.http_port, "/leader").is_ok();
        wait_for(TIMEOUT, || self.nodes.iter().position(leads)).context("no node leads")
    }

    /// Runs raftctl in the cluster's folder, with the URLs of all nodes. Returns its standard output if it succeeds.
    pub fn raftctl(&self, arguments: &[&str]) -> Result<String> {
        let urls: Vec<_> = self.nodes.iter().map(Node::url).collect();
        let mut raftctl = raftctl(arguments);
        raftctl
            .env("RAFTCTL_NODE", urls.join(","))
            .current_dir(&self.folder);
        run_raftctl(raftctl)?.successful()
    }
}

impl Index<usize> for Cluster {
    type Output = Node;

    fn index(&self, number: usize) -> &Node {
        &self.nodes[number]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, number: usize) -> &mut Node {
        &mut self.nodes[number]
    }
}
