//! NATS JetStream: three servers with `sync_interval: always`, and a file-backed stream or key-value bucket with three
//! replicas.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use async_nats::jetstream::stream::{Config, StorageType};
use async_nats::jetstream::{self, kv};
use processes::{CommandGenerator, command};

use super::{MeasurementFuture, System, program_version, retry};
use crate::key_value::{self, Put, Store};
use crate::load::{Client, Job, run_closed_loop};

const NODE_COUNT: usize = 3;
const STREAM_NAME: &str = "log";
const SUBJECT: &str = "log.entry";
const BUCKET: &str = "store";

#[derive(Clone, Copy)]
pub(super) enum Nats {
    Stream,
    KeyValue,
}

impl System for Nats {
    fn name(&self) -> &'static str {
        match self {
            Self::Stream => "nats_stream",
            Self::KeyValue => "nats_key_value",
        }
    }

    fn description(&self) -> String {
        let version = program_version("nats-server").unwrap_or_default();
        let kind = match self {
            Self::Stream => "stream",
            Self::KeyValue => "key-value bucket",
        };
        format!(
            "NATS JetStream {version}, three servers, a {kind} of three replicas on files, sync_interval: always; the \
             clients are in a separate process, and share one connection to the leader"
        )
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
            let text = config_text(node, &store.to_string_lossy(), clients, routes);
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
            let leader = retry("the stream's leader", || find_leader_port(*self, clients)).await?;
            let context = connect(leader).await?;
            match self {
                Self::Stream => {
                    let commands = job.load.commands();
                    let publisher = Publisher { context, commands };
                    run_closed_loop(vec![publisher; job.load.clients], job).await
                }
                Self::KeyValue => {
                    key_value::measure(context.get_key_value(BUCKET).await?, job).await
                }
            }
        })
    }
}

/// Returns the configuration file of server `node`.
fn config_text(node: usize, store: &str, clients: &[u16], routes: &[u16]) -> String {
    let others = routes
        .iter()
        .map(|port| format!("nats://127.0.0.1:{port}"))
        .collect::<Vec<_>>()
        .join(", ");
    format!(
        "server_name: {}\nlisten: 127.0.0.1:{}\njetstream {{\n  store_dir: {store:?}\n  sync_interval: always\n}}\n\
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

/// Creates the stream or the bucket if it does not exist, and returns the client port of its leader.
async fn find_leader_port(kind: Nats, ports: &[u16]) -> Result<u16> {
    let context = connect(ports[0]).await?;
    let mut stream = match kind {
        Nats::Stream => {
            let config = Config {
                name: STREAM_NAME.to_owned(),
                subjects: vec![SUBJECT.to_owned()],
                storage: StorageType::File,
                num_replicas: NODE_COUNT,
                ..Config::default()
            };
            context.get_or_create_stream(config).await?
        }
        Nats::KeyValue => {
            let config = kv::Config {
                bucket: BUCKET.to_owned(),
                storage: StorageType::File,
                num_replicas: NODE_COUNT,
                ..kv::Config::default()
            };
            let bucket = match context.get_key_value(BUCKET).await {
                Ok(bucket) => bucket,
                Err(_) => context.create_key_value(config).await?,
            };
            bucket.stream
        }
    };

    let cluster = stream
        .info()
        .await?
        .cluster
        .clone()
        .context("the stream is not clustered")?;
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

impl Store for kv::Store {
    async fn write(&mut self, (key, value): Put) -> Result<()> {
        self.put(key, value.into()).await?;
        Ok(())
    }
}

#[derive(Clone)]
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
    fn a_server_syncs_every_write_and_listens_on_its_own_ports() {
        let config = config_text(1, "/data", &[1, 2, 3], &[4, 5, 6]);
        assert!(config.contains("sync_interval: always"));
        assert!(config.contains("server_name: n1\nlisten: 127.0.0.1:2\n"));
        assert!(config.contains("listen: 127.0.0.1:5\n  routes: [nats://127.0.0.1:4, "));
    }
}
