//! NATS JetStream: three servers and one file-backed stream with three replicas. It is measured with
//! `sync_interval: always` and with the default, an fsync every two minutes.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use async_nats::jetstream;
use async_nats::jetstream::stream::{Config, StorageType};
use processes::{CommandGenerator, command};

use super::{MeasurementFuture, System, program_version, retry};
use crate::load::{Client, Job, run_closed_loop};

const NODE_COUNT: usize = 3;
const STREAM_NAME: &str = "log";
const SUBJECT: &str = "log.entry";

const CLIENTS_PER_CONNECTION: usize = 64;

pub(super) struct Nats {
    /// Whether the servers run with `sync_interval: always`.
    pub(super) sync: bool,
}

impl System for Nats {
    fn name(&self) -> &'static str {
        if self.sync { "nats" } else { "nats_no_fsync" }
    }

    fn description(&self) -> String {
        let version = program_version("nats-server").unwrap_or_default();
        let sync = if self.sync {
            "sync_interval: always"
        } else {
            "default settings, no fsync before the response"
        };
        format!(
            "NATS JetStream {version}, three servers, a stream of three replicas on files, {sync}; clients at the \
             stream's leader"
        )
    }

    fn differences(&self) -> &'static str {
        if self.sync {
            "its clients connect over a socket; ours are in the leader's process"
        } else {
            "it answers before anything is on disk; its clients connect over a socket"
        }
    }

    fn program(&self) -> Option<&'static str> {
        Some("nats-server")
    }

    fn ports(&self) -> usize {
        2 * NODE_COUNT
    }

    fn server_commands(&self, folder: &Path, ports: &[u16]) -> Result<Vec<Command>> {
        let (clients, routes) = ports.split_at(NODE_COUNT);
        let mut commands = Vec::new();
        for node in 0..NODE_COUNT {
            let file = folder.join(format!("nats{node}.conf"));
            let store = folder.join(format!("nats{node}"));
            let text = config_text(node, &store.to_string_lossy(), clients, routes, self.sync);
            fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
            let mut command = command("nats-server");
            command.arg("--config").arg(file);
            commands.push(command);
        }
        Ok(commands)
    }

    fn run_clients<'a>(&'a self, job: &'a Job) -> MeasurementFuture<'a> {
        Box::pin(async move {
            let clients = &job.ports[..NODE_COUNT];
            let leader = retry("the stream's leader", || find_leader_port(clients)).await?;
            let commands = job.load.commands();
            let connections = job.load.clients.div_ceil(CLIENTS_PER_CONNECTION);
            let mut contexts = Vec::new();
            for _ in 0..connections {
                contexts.push(connect(leader).await?);
            }
            let clients = (0..job.load.clients)
                .map(|number| Publisher {
                    context: contexts[number % connections].clone(),
                    commands: commands.clone(),
                })
                .collect();
            run_closed_loop(clients, job).await
        })
    }
}

/// Returns the configuration file of server `node`.
fn config_text(node: usize, store: &str, clients: &[u16], routes: &[u16], sync: bool) -> String {
    let others = routes
        .iter()
        .map(|port| format!("nats://127.0.0.1:{port}"))
        .collect::<Vec<_>>()
        .join(", ");
    let sync = if sync {
        "\n  sync_interval: always"
    } else {
        ""
    };
    format!(
        "server_name: {}\nlisten: 127.0.0.1:{}\njetstream {{\n  store_dir: {store:?}{sync}\n}}\n\
         cluster {{\n  name: peers\n  listen: 127.0.0.1:{}\n  routes: [{others}]\n}}\n",
        server_name(node),
        clients[node],
        routes[node],
    )
}

/// Returns the name of server `node`. JetStream identifies the leader of a stream by this name.
fn server_name(node: usize) -> String {
    format!("n{node}")
}

async fn connect(port: u16) -> Result<jetstream::Context> {
    let client = async_nats::connect(format!("127.0.0.1:{port}")).await?;
    Ok(jetstream::context::ContextBuilder::new()
        .timeout(Duration::from_secs(5))
        .build(client))
}

/// Creates the stream if it does not exist, and returns the client port of its leader.
async fn find_leader_port(ports: &[u16]) -> Result<u16> {
    let config = Config {
        name: STREAM_NAME.to_owned(),
        subjects: vec![SUBJECT.to_owned()],
        storage: StorageType::File,
        num_replicas: NODE_COUNT,
        ..Config::default()
    };
    let mut stream = connect(ports[0])
        .await?
        .get_or_create_stream(config)
        .await?;
    let cluster = stream.info().await?.cluster.clone();
    let cluster = cluster.context("the stream is not clustered")?;
    if cluster.replicas.len() != NODE_COUNT - 1
        || cluster.replicas.iter().any(|replica| !replica.current)
    {
        bail!("not all replicas are ready: {:?}", cluster.replicas);
    }
    let leader = cluster.leader.context("the stream has no leader")?;
    let place = (0..ports.len()).find(|node| server_name(*node) == leader);
    place
        .map(|place| ports[place])
        .with_context(|| format!("the leader {leader} is not one of the started servers"))
}

struct Publisher {
    context: jetstream::Context,
    commands: CommandGenerator,
}

impl Client for Publisher {
    async fn commit(&mut self) -> Result<()> {
        self.context
            .publish(SUBJECT, self.commands.next())
            .await?
            .await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_syncing_variant_sets_sync_interval() {
        let config = |sync| config_text(1, "/data", &[1, 2, 3], &[4, 5, 6], sync);
        assert!(config(true).contains("sync_interval: always"));
        assert!(!config(false).contains("sync_interval"));
        assert!(config(true).contains("server_name: n1\nlisten: 127.0.0.1:2\n"));
        assert!(config(true).contains("listen: 127.0.0.1:5\n  routes: [nats://127.0.0.1:4, "));
    }
}
