//! Redis: one process, no replica, `appendfsync always`. Clients send one `SET` per round trip, or a pipeline of them.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use processes::{CommandGenerator, command};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Pipeline};

use super::{MeasurementFuture, START_TIMEOUT, System, program_version};
use crate::load::{Client, Job, run_closed_loop};

pub(super) struct Redis {
    /// The number of commands that a client sends before it waits for the responses.
    pub(super) pipeline_depth: usize,
}

impl System for Redis {
    fn name(&self) -> &'static str {
        if self.pipeline_depth > 1 {
            "redis_pipelined"
        } else {
            "redis"
        }
    }

    fn description(&self) -> String {
        let version = program_version("redis-server").unwrap_or_default();
        let pipeline = match self.pipeline_depth {
            1 => "one command per round trip".to_owned(),
            count => format!("each client pipelines {count} commands"),
        };
        format!("one Redis {version}, appendfsync always, {pipeline}")
    }

    fn differences(&self) -> &'static str {
        if self.pipeline_depth > 1 {
            "one node and one copy: losing its disk loses acknowledged writes; each client has 64 commands in \
             flight, ours have one"
        } else {
            "one node and one copy: losing its disk loses acknowledged writes; its clients connect over a socket"
        }
    }

    fn program(&self) -> Option<&'static str> {
        Some("redis-server")
    }

    fn ports(&self) -> usize {
        1
    }

    fn server_commands(&self, folder: &Path, ports: &[u16]) -> Result<Vec<Command>> {
        let port = ports[0];
        let mut command = command("redis-server");
        command
            // Do not preload another allocator, because Redis has its own.
            .env_remove("LD_PRELOAD")
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir"])
            .arg(folder)
            .args(["--appendonly", "yes", "--appendfsync", "always"])
            // Snapshots and log rewrites are disabled, which gives Redis its best result.
            .args(["--save", "", "--auto-aof-rewrite-percentage", "0"]);
        Ok(vec![command])
    }

    fn run_clients<'a>(&'a self, job: &'a Job) -> MeasurementFuture<'a> {
        Box::pin(async move {
            let redis = redis::Client::open(format!("redis://127.0.0.1:{}", job.ports[0]))?;
            // No response timeout is needed, because `run_closed_loop` detects requests that get no response.
            let config = AsyncConnectionConfig::new()
                .set_response_timeout(None)
                .set_connection_timeout(Some(START_TIMEOUT));
            let commands = job.load.commands();
            let mut clients = Vec::new();
            for number in 0..job.load.clients {
                // Each client has its own connection, because a shared one would pipeline their commands.
                clients.push(SetClient {
                    connection: redis
                        .get_multiplexed_async_connection_with_config(&config)
                        .await?,
                    pipeline: build_pipeline(number, &commands, self.pipeline_depth),
                    command_count: self.pipeline_depth as u64,
                });
            }
            run_closed_loop(clients, job).await
        })
    }
}

/// Builds the pipeline that a client sends repeatedly. Repeating it is fair, because Redis does not compress its log.
fn build_pipeline(client: usize, commands: &CommandGenerator, count: usize) -> Pipeline {
    let mut pipeline = redis::pipe();
    for _ in 0..count {
        pipeline
            .cmd("SET")
            .arg(format!("k{client:06}"))
            .arg(&commands.next()[..])
            .ignore();
    }
    pipeline
}

struct SetClient {
    connection: MultiplexedConnection,
    pipeline: Pipeline,
    command_count: u64,
}

impl Client for SetClient {
    async fn commit(&mut self) -> Result<u64> {
        let () = self.pipeline.query_async(&mut self.connection).await?;
        Ok(self.command_count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_has_the_requested_number_of_commands() {
        let commands = CommandGenerator::new(3, true);
        for count in [1, 64] {
            let packed = build_pipeline(7, &commands, count).get_packed_pipeline();
            let sets = String::from_utf8(packed).unwrap().matches("SET").count();
            assert_eq!(sets, count);
        }
    }
}
