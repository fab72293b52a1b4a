//! d-engine: three processes, each of which embeds one member with a file-based store. As with raft-actor, the clients
//! run in the leader's process.
//!
//! d-engine reports commits before they are durable: a follower acknowledges entries from memory and syncs them later.

use std::fmt::Write as _;
use std::fs;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use d_engine::{EmbeddedClient, EmbeddedEngine, FileStateMachine, FileStorageEngine};
use processes::CommandGenerator;

use super::{MeasurementFuture, START_TIMEOUT, System, locked_version};
use crate::load::{Client, Job, run_closed_loop};

const NODE_COUNT: usize = 3;

pub(super) struct DEngine;

impl System for DEngine {
    fn name(&self) -> &'static str {
        "d_engine"
    }

    fn description(&self) -> String {
        let version = locked_version("d-engine");
        format!(
            "d-engine {version}, embedded in three processes, file store, timeouts of ten seconds; clients in the \
             leader's process"
        )
    }

    fn differences(&self) -> &'static str {
        "it answers before its log is synced: followers acknowledge from memory; its clients are in the leader's \
         process, like ours"
    }

    fn ports(&self) -> usize {
        NODE_COUNT
    }

    fn members(&self) -> usize {
        NODE_COUNT
    }

    fn run_clients<'a>(&'a self, job: &'a Job) -> MeasurementFuture<'a> {
        Box::pin(async move {
            let folder = job
                .folder
                .join(format!("d-engine{}-{}", job.member, job.load.clients));
            fs::create_dir_all(&folder)?;
            let file = folder.join("config.toml");
            let data = folder.to_string_lossy();
            fs::write(&file, config_file_text(job.member, &job.ports, &data))?;
            let storage = FileStorageEngine::new(folder.join("storage"))?;
            let machine = FileStateMachine::new(folder.join("machine")).await?;
            let file = file
                .to_str()
                .context("the folder name is not valid UTF-8")?;
            let engine =
                EmbeddedEngine::start_custom(Arc::new(storage), Arc::new(machine), Some(file))
                    .await?;
            engine.wait_ready(START_TIMEOUT).await?;
            if !engine.is_leader() {
                // A follower runs no clients. Its process keeps running until the main benchmark process kills it.
                std::future::pending::<()>().await;
            }
            let commands = job.load.commands();
            let clients = (0..job.load.clients)
                .map(|number| PutClient {
                    engine: engine.client(),
                    key: Bytes::from(format!("k{number:06}")),
                    commands: commands.clone(),
                })
                .collect();
            run_closed_loop(clients, job).await
        })
    }
}

/// Returns the configuration file of a member.
fn config_file_text(member: usize, ports: &[u16], data: &str) -> String {
    // In d-engine's protocol, role 1 and status 3 denote an initial voter.
    let mut members = String::new();
    for (member, port) in ports.iter().enumerate() {
        let id = member + 1;
        // Writing to a string cannot fail.
        let _ = write!(
            members,
            "{{ id = {id}, address = \"127.0.0.1:{port}\", role = 1, status = 3 }}, "
        );
    }
    format!(
        "[cluster]\nnode_id = {}\nlisten_address = \"127.0.0.1:{}\"\ninitial_cluster = [{members}]\n\
         db_root_dir = {data:?}\nlog_dir = {data:?}\n\n\
         [raft]\n\
         # With the default of 50 ms, puts time out under load.\n\
         general_raft_timeout_duration_in_ms = 10000\n",
        member + 1,
        ports[member],
    )
}

struct PutClient {
    engine: Arc<EmbeddedClient>,
    key: Bytes,
    commands: CommandGenerator,
}

impl Client for PutClient {
    async fn commit(&mut self) -> Result<u64> {
        self.engine.put(&self.key, &self.commands.next()).await?;
        Ok(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_lists_the_local_address_and_all_members() {
        let config = config_file_text(2, &[11, 12, 13], "/data");
        assert!(config.contains("node_id = 3\nlisten_address = \"127.0.0.1:13\""));
        for (id, port) in [(1, 11), (2, 12), (3, 13)] {
            assert!(config.contains(&format!("id = {id}, address = \"127.0.0.1:{port}\"")));
        }
    }
}
