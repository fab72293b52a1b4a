//! etcd: three processes with default settings, which fsync before responding. Clients use gRPC. Each call is a
//! `Put` or a `Range`, or concurrent calls are merged into transactions.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use etcd_client::{KvClient, Txn, TxnOp};
use processes::command;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{MeasurementFuture, System, program_version, retry};
use crate::key_value::{self, Put, Store};
use crate::load::Job;

const NODES: usize = 3;

pub(super) enum Etcd {
    Put,
    Transactions,
}

impl System for Etcd {
    fn name(&self) -> &'static str {
        match self {
            Self::Put => "etcd",
            Self::Transactions => "etcd_transactions",
        }
    }

    fn description(&self) -> String {
        let version = program_version("etcd").unwrap_or_default();
        let calls = match self {
            Self::Put => "one request for each call",
            Self::Transactions => "calls are merged into transactions of up to 128 puts",
        };
        format!(
            "etcd {version}, three processes, fsync; it keeps every revision of a key; the clients are in a separate \
             process, and share one gRPC connection to the leader; {calls}"
        )
    }

    fn program(&self) -> Option<&'static str> {
        Some("etcd")
    }

    fn ports(&self) -> usize {
        2 * NODES
    }

    fn server_commands(&self, folder: &Path, ports: &[u16]) -> Result<Vec<Command>> {
        let url = |index: usize| format!("http://127.0.0.1:{}", ports[index]);
        let members: Vec<_> = (0..NODES)
            .map(|node| format!("n{node}={}", url(NODES + node)))
            .collect();
        let cluster = members.join(",");

        let server = |node| {
            let client = url(node);
            let peer = url(NODES + node);
            let mut command = command("etcd");
            command
                .arg("--data-dir")
                .arg(folder.join(format!("etcd{node}")))
                .args(["--name", &format!("n{node}")])
                .args(["--listen-client-urls", &client])
                .args(["--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer])
                .args(["--initial-advertise-peer-urls", &peer])
                .args(["--initial-cluster", &cluster])
                // These flags do not tune performance. They make etcd log only problems, and keep it from stopping at
                // its size quota.
                .args(["--log-level", "warn", "--quota-backend-bytes", "8589934592"]);
            command
        };
        Ok((0..NODES).map(server).collect())
    }

    fn run_clients<'a>(&'a self, job: &'a Job) -> MeasurementFuture<'a> {
        Box::pin(async move {
            let leader = retry("etcd's leader", || find_leader_port(&job.ports[..NODES])).await?;
            let client = connect(leader).await?.kv_client();
            match self {
                Self::Put => key_value::measure(client, job).await,
                Self::Transactions => {
                    key_value::measure(MergingClient::new(client, job), job).await
                }
            }
        })
    }
}

async fn connect(port: u16) -> Result<etcd_client::Client> {
    Ok(etcd_client::Client::connect([format!("http://127.0.0.1:{port}")], None).await?)
}

async fn find_leader_port(ports: &[u16]) -> Result<u16> {
    for port in ports {
        let status = connect(*port).await?.status().await?;
        let id = status.header().map(|header| header.member_id());
        if status.leader() != 0 && id == Some(status.leader()) {
            return Ok(*port);
        }
    }
    bail!("there is no leader")
}

impl Store for KvClient {
    async fn write(&mut self, (key, value): Put) -> Result<()> {
        self.put(key, value, None).await?;
        Ok(())
    }

    async fn write_batch(&mut self, puts: Vec<Put>) -> Result<()> {
        let puts: Vec<_> = puts
            .into_iter()
            .map(|(key, value)| TxnOp::put(key, value, None))
            .collect();
        let transaction = Txn::new().and_then(puts);
        self.txn(transaction).await?;
        Ok(())
    }

    async fn read(&mut self, key: String) -> Result<()> {
        ensure!(
            self.get(key, None).await?.kvs().len() == 1,
            "a key is missing"
        );
        Ok(())
    }
}

type Call = (Put, oneshot::Sender<Result<(), String>>);

/// Merges concurrent calls into transactions, as `raft_http::Client` merges them into batches.
#[derive(Clone)]
struct MergingClient {
    client: KvClient,
    calls: mpsc::Sender<Call>,
}

impl MergingClient {
    fn new(client: KvClient, job: &Job) -> Self {
        let (calls, mut queue) = mpsc::channel(job.load.clients);
        let size = key_value::batch_size(job);
        // Full transactions can carry the calls of all clients at once. A higher limit would make them smaller.
        let in_flight = Arc::new(Semaphore::new(job.load.clients.div_ceil(size).max(2)));
        let sender = client.clone();
        tokio::spawn(async move {
            while let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await {
                // Let the clients that have just received a response add their next calls.
                tokio::task::yield_now().await;
                let sender = sender.clone();
                let mut calls = Vec::new();
                if queue.recv_many(&mut calls, size).await == 0 {
                    return;
                }
                tokio::spawn(async move {
                    send_transaction(sender, calls).await;
                    drop(permit);
                });
            }
        });
        Self { client, calls }
    }
}

async fn send_transaction(mut client: KvClient, calls: Vec<Call>) {
    // etcd refuses a transaction that sets a key twice. Sending only the last value has the effect of both calls.
    let (puts, callers): (BTreeMap<_, _>, Vec<_>) = calls.into_iter().unzip();
    let outcome = client
        .write_batch(puts.into_iter().collect())
        .await
        .map_err(|error| format!("{error:#}"));
    for caller in callers {
        let _ = caller.send(outcome.clone());
    }
}

impl Store for MergingClient {
    async fn write(&mut self, put: Put) -> Result<()> {
        let (caller, outcome) = oneshot::channel();
        self.calls.send((put, caller)).await?;
        outcome.await?.map_err(anyhow::Error::msg)
    }

    async fn write_batch(&mut self, puts: Vec<Put>) -> Result<()> {
        self.client.write_batch(puts).await
    }
}
