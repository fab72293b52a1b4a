//! hiqlite: three processes of this program, with the remote client or with the clients inside the first node.
//!
//! By default, hiqlite acknowledges a write before its log is synced. `LogSync::Immediate` gives it the durability of the
//! other systems. All other settings that affect speed have their defaults.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use bench_common::{SQL_GET, SQL_PUT, SQL_SCHEMA, current_executable};
use hiqlite::{Client, LogSync, Node, NodeConfig, Params, Row};
use processes::command;

use super::{MeasurementFuture, System, locked_version, retry};
use crate::key_value::{self, Put, Store};
use crate::load::Job;

const NODES: usize = 3;
const HOST: &str = "127.0.0.1";
/// hiqlite requires a secret of at least 16 characters.
const SECRET: &str = "only-for-this-benchmark";

#[derive(PartialEq, Eq)]
pub(super) enum Hiqlite {
    Remote,
    /// The clients' process runs the first node, which founds and leads the cluster.
    Embedded,
}

impl System for Hiqlite {
    fn name(&self) -> &'static str {
        match self {
            Self::Remote => "hiqlite",
            Self::Embedded => "hiqlite_embedded",
        }
    }

    fn description(&self) -> String {
        let version = locked_version("hiqlite");
        let clients = match self {
            Self::Remote => {
                "a separate process, and share one remote client, which sends each statement by itself"
            }
            Self::Embedded => "the leader's process",
        };
        format!(
            "hiqlite {version}, three processes, `LogSync::Immediate`, which is not its default; the clients are in {clients}"
        )
    }

    fn ports(&self) -> usize {
        2 * NODES
    }

    fn server_commands(&self, folder: &Path, ports: &[u16]) -> Result<Vec<Command>> {
        let server = |id: usize| {
            let mut command = command(current_executable()?);
            command
                .args(["hiqlite-node", &id.to_string()])
                .arg(folder.join(format!("hiqlite{id}")))
                .args(ports.iter().map(u16::to_string));
            Ok(command)
        };
        let first = if *self == Self::Embedded { 2 } else { 1 };
        (first..=NODES).rev().map(server).collect()
    }

    fn run_clients<'a>(&'a self, job: &'a Job) -> MeasurementFuture<'a> {
        Box::pin(async move {
            let client = match self {
                Self::Remote => {
                    let nodes = job.ports[..NODES]
                        .iter()
                        .map(|port| format!("{HOST}:{port}"));
                    let secret = SECRET.to_owned();
                    Client::remote(nodes.collect(), false, false, secret, false, None).await?
                }
                Self::Embedded => {
                    ensure!(
                        !job.filled,
                        "this system is measured with only one number of clients"
                    );
                    start_node(1, &job.folder.join("hiqlite1"), &job.ports).await?
                }
            };
            retry("hiqlite's voters", || check_voters(&client)).await?;
            if !job.filled {
                client.execute(SQL_SCHEMA, Params::new()).await?;
            }
            key_value::measure(client, job).await
        })
    }
}

/// The first node starts as the only voter, and accepts writes before the other nodes have joined.
async fn check_voters(client: &Client) -> Result<()> {
    let voters = client
        .metrics_db()
        .await?
        .membership_config
        .voter_ids()
        .count();
    ensure!(voters == NODES, "only {voters} nodes have joined");
    Ok(())
}

struct Value(String);

impl From<&mut Row<'_>> for Value {
    fn from(row: &mut Row<'_>) -> Self {
        Self(row.get("value"))
    }
}

impl Store for Client {
    async fn read_back(&mut self, key: String) -> Result<Option<String>> {
        let mut rows = self
            .query_consistent_map::<Value, _>(SQL_GET, vec![key.into()])
            .await?;
        Ok(Some(rows.pop().context("the key is missing")?.0))
    }

    async fn read(&mut self, key: String) -> Result<()> {
        self.read_back(key).await.map(drop)
    }

    async fn read_stale(&mut self, key: String) -> Result<()> {
        Ok(self
            .query_map_one::<Value, _>(SQL_GET, vec![key.into()])
            .await
            .map(drop)?)
    }

    async fn write(&mut self, put: Put) -> Result<()> {
        let rows = self.execute(SQL_PUT, params(put)).await?;
        ensure!(rows == 1, "{rows} rows have changed");
        Ok(())
    }

    async fn write_batch(&mut self, puts: Vec<Put>) -> Result<()> {
        let statements: Vec<_> = puts.into_iter().map(|put| (SQL_PUT, params(put))).collect();
        for result in self.txn(statements).await? {
            result?;
        }
        Ok(())
    }
}

fn params((key, value): Put) -> Params {
    vec![key.into(), value.into()]
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeOptions {
    id: u64,
    folder: PathBuf,
    /// The client ports of all nodes, followed by their Raft ports.
    #[arg(num_args = 2 * NODES, required = true)]
    ports: Vec<u16>,
}

/// Runs a node until the process is killed.
#[tokio::main]
pub(crate) async fn run_node(options: &NodeOptions) -> Result<()> {
    let _node = start_node(options.id, &options.folder, &options.ports).await?;
    std::future::pending().await
}

async fn start_node(id: u64, folder: &Path, ports: &[u16]) -> Result<Client> {
    // The first node has the last client port, because the runner does not always start it.
    let node = |index: usize| Node {
        id: index as u64 + 1,
        addr_api: format!("{HOST}:{}", ports[NODES - 1 - index]),
        addr_raft: format!("{HOST}:{}", ports[NODES + index]),
    };
    let config = NodeConfig {
        node_id: id,
        nodes: (0..NODES).map(node).collect(),
        listen_addr_api: HOST.into(),
        listen_addr_raft: HOST.into(),
        data_dir: folder.display().to_string().into(),
        wal_sync: LogSync::Immediate,
        secret_raft: SECRET.to_owned(),
        secret_api: SECRET.to_owned(),
        ..NodeConfig::default()
    };
    Ok(hiqlite::start_node(config).await?)
}
