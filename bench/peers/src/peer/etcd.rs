//! etcd: three processes with default settings, which fsync before responding. Clients call `Put` over gRPC.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};
use bytes::Bytes;
use etcd_client::KvClient;
use processes::command;

use super::{MeasurementFuture, System, program_version, retry};
use crate::key_value::{self, Store};
use crate::load::Job;

const NODES: usize = 3;

pub(super) struct Etcd;

impl System for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn description(&self) -> String {
        let version = program_version("etcd").unwrap_or_default();
        format!(
            "etcd {version}, three processes, fsync; it keeps every revision of a key; the clients are in a separate \
             process, and share one gRPC connection to the leader"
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
        let members = (0..NODES).map(|node| format!("n{node}={}", url(NODES + node)));
        let cluster = Vec::from_iter(members).join(",");
        let server = |node| {
            let (client, peer) = (url(node), url(NODES + node));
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
            key_value::measure(connect(leader).await?.kv_client(), job).await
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
    async fn write(&mut self, key: String, value: Bytes) -> Result<()> {
        self.put(key, value, None).await?;
        Ok(())
    }
}
