//! The order in which a service starts and stops its server, its node and the program's code.
//!
//! Invariants:
//! - The server listens before the node starts. So `/livez` answers, and a wrong address fails before the node joins.
//! - A node that has started is always shut down before the process exits, so that a leader hands over. That
//!   includes a panic in the program's code.
//! - The servers stop before the node, so that running requests can finish their writes. The actors end last.

use std::future::pending;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use raft_actor::monitoring::NotReady;
use raft_actor::service::Signals;
use raft_actor::{Config, Fatal, Raft};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::actor_thread::ActorThread;
use super::failure::Failure;
use super::program::{NewApi, NodeParts, Program, RunningProgram};
use super::{Hooks, Service, Task, exit_code, locate};
use crate::server::{ServeError, Server};

const READINESS_INTERVAL: Duration = Duration::from_millis(20);

impl Service {
    pub(super) async fn serve(self, runtime: &Handle, program: Program<'_>) -> Result<(), Failure> {
        let mut signals = Signals::listen().map_err(Failure::of)?;
        let (mut config, http) = self.settings.map_err(Failure::at_start)?;
        if self.hooks.migrations_end > 0 {
            config = config.hold_upgrade();
        }

        let failed =
            |error: ServeError| Failure(exit_code(&error), locate(error, self.sources.as_ref()));
        let server = Server::bind(http).map_err(failed)?;
        // Attaching the node checks this too, but only after the node has joined its cluster.
        server
            .shared
            .check_client_ca(config.tls_ca_file())
            .map_err(failed)?;

        let RunningProgram { parts, actors } = program.begin().map_err(Failure::of)?;
        let actors = actors.as_ref();
        let (raft, api) = tokio::select! {
            started = start_node(parts, config) => started?,
            () = wait_for_stop(&mut signals, &server, actors) => {
                finish_code(actors).await?;
                return check_system(actors);
            }
        };

        let program = self.hooks.run(&server, &raft, api, actors, runtime);
        let running = async {
            tokio::select! {
                () = wait_for_stop(&mut signals, &server, actors) => Ok(()),
                _ = raft.ended() => Ok(()),
                Err(failure) = program => unless_node_stops(&raft, failure).await,
            }
        };
        let result = AssertUnwindSafe(running).catch_unwind().await;

        let ((), finished) = tokio::join!(server.shutdown(), finish_code(actors));
        let ended = raft.shutdown().await;
        let system_result = check_system(actors);

        let result = result.unwrap_or_else(|panic| resume_unwind(panic));
        ended.map_err(Failure::of)?;
        result.and(finished).and(system_result)
    }
}

impl Hooks {
    /// Runs the startup code, lets the server answer clients, and then runs the tasks.
    async fn run(
        self,
        server: &Server,
        raft: &Raft,
        api: NewApi<'_>,
        actors: Option<&ActorThread>,
        runtime: &Handle,
    ) -> Result<(), Failure> {
        let is_preparing = &server.shared.is_preparing;
        is_preparing.store(
            !self.startup.is_empty() || actors.is_some(),
            Ordering::Release,
        );
        let api = {
            let _context = runtime.enter();
            api(raft)
        };
        server.attach(raft, api).await.map_err(Failure::of)?;

        for (count, code) in (1..).zip(self.startup) {
            run_when_ready(run_tasks(vec![code], raft, runtime), raft).await?;
            if count == self.migrations_end {
                raft.release_upgrade().await.map_err(Failure::of)?;
            }
        }
        if let Some(actors) = actors {
            run_when_ready(actors.run_startup(raft), raft).await?;
        }

        is_preparing.store(false, Ordering::Release);
        tracing::info!("serving clients at {}", server.url());
        if let Some(announce) = self.announce
            && let Ok(node) = server.shared.node()
        {
            announce(node.id, server);
        }

        let tasks = run_tasks(self.tasks, raft, runtime);
        let result = match actors {
            Some(actors) => tokio::try_join!(tasks, actors.wait_for_result()).map(drop),
            None => tasks.await,
        };
        result.map_err(Failure::while_running)
    }
}

async fn start_node<'a>(
    parts: impl Future<Output = Result<NodeParts<'a>, Fatal>>,
    config: Config,
) -> Result<(Raft, NewApi<'a>), Failure> {
    let parts = parts.await.map_err(Failure::at_start)?;
    parts.start(config).await.map_err(Failure::of)
}

/// Waits for a signal that stops the service, or for the stop of the program's actix system.
async fn wait_for_stop(signals: &mut Signals, server: &Server, actors: Option<&ActorThread>) {
    let system_stop = async {
        match actors {
            Some(actors) => actors.wait_for_system_stop().await,
            None => pending().await,
        }
    };

    tokio::select! {
        () = signals.wait_for_shutdown(|| server.reload()) => {}
        () = system_stop => {}
    }
}

async fn finish_code(actors: Option<&ActorThread>) -> Result<(), Failure> {
    match actors {
        Some(actors) => actors.finish_code().await,
        None => Ok(()),
    }
}

fn check_system(actors: Option<&ActorThread>) -> Result<(), Failure> {
    match actors {
        Some(actors) => actors.check_system().map_err(Failure::while_running),
        None => Ok(()),
    }
}

/// The calls of a task fail when the node leaves the cluster, which is not a failure of the program. The error of an
/// actor program's code is still reported, by [`finish_code`].
async fn unless_node_stops(raft: &Raft, failure: Failure) -> Result<(), Failure> {
    match raft.health().await.map(|health| health.why) {
        Err(_) | Ok(Some(NotReady::ShuttingDown)) => Ok(()),
        _ => Err(failure),
    }
}

/// Runs startup code. If it fails while the leader changes, a restart can help.
async fn run_when_ready(
    code: impl Future<Output = Result<(), Fatal>>,
    raft: &Raft,
) -> Result<(), Failure> {
    let is_ready = async || raft.health().await.is_ok_and(|health| health.ready);
    while !is_ready().await {
        tokio::time::sleep(READINESS_INTERVAL).await;
    }

    let term = async || raft.status().await.map(|status| status.term);
    let first_term = term().await;
    match code.await {
        Ok(()) => Ok(()),
        Err(error) if is_ready().await && term().await == first_term => {
            Err(Failure::at_start(error))
        }
        Err(error) => Err(Failure::while_running(error)),
    }
}

/// Runs `tasks` until all have finished or one has failed. Dropping the future cancels them.
async fn run_tasks(tasks: Vec<Task>, raft: &Raft, runtime: &Handle) -> Result<(), Fatal> {
    let mut running = JoinSet::new();
    for task in tasks {
        let raft = raft.clone();
        running.spawn_on(async { task(raft).await }, runtime);
    }

    while let Some(ended) = running.join_next().await {
        ended??;
    }
    Ok(())
}
