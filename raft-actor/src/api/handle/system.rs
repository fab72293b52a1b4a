//! The thread on which a [`Raft`](crate::Raft)'s actor system runs.
//!
//! Invariants:
//! - The thread exits when the last handle is dropped, or when the node was shut down. All actors stop with it.
//! - The node's final result is kept for later callers. If the thread exits without a result, they receive an error.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::{Either, select};
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::api::unconfirmed::UnconfirmedCommands;
use crate::group::StopResult;
use crate::metrics::Registry;
use crate::node::attempt::ResourceGuard;
use crate::node::parts::actor_died_error;
use crate::{NodeFailure, RaftActor, Shutdown, StartError, WaitForEnd};

/// The maximum time to wait for a node to stop. The node's components have shorter timeouts, so this timeout expires
/// only if the node has a bug or its thread is blocked on disk I/O.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The parts of a node that a handle uses without sending a message. The default stands for a node that ended before
/// the handle was created.
#[derive(Clone, Default)]
pub(crate) struct SharedState {
    pub(crate) metrics: Option<Registry>,
    pub(crate) unconfirmed: UnconfirmedCommands,
    pub(crate) propose_timeout: Duration,
    pub(crate) max_command_bytes: usize,
    pub(crate) tls_ca: Option<std::path::PathBuf>,
    pub(crate) sql_hook: Option<crate::tools::sql::SqlHook>,
    pub(crate) has_database: bool,
    pub(crate) has_typed_commands: bool,
    pub(crate) memory: Arc<crate::shared::memory::SharedMemory>,
    pub(crate) handle_system: HandleSystem,
}

impl SharedState {
    /// Returns the metrics as text, which is empty if the node ended before the handle was created.
    pub(crate) fn render_metrics(&self) -> String {
        self.metrics.as_ref().map_or_default(Registry::render)
    }
}

/// The system that all handles from [`Raft::from_addr`](crate::Raft::from_addr) share, as long as one of them exists.
#[derive(Clone, Default)]
pub(crate) struct HandleSystem(Arc<Mutex<Weak<NodeSystem>>>);

impl HandleSystem {
    pub(super) async fn get_or_start(
        &self,
        node: Addr<RaftActor>,
    ) -> Result<Arc<NodeSystem>, StartError> {
        let mut existing = self.0.lock().await;
        if let Some(system) = existing.upgrade() {
            return Ok(system);
        }

        let system =
            Arc::new(NodeSystem::start(OnDrop::KeepRunning, None, async || Ok(node)).await?);
        *existing = Arc::downgrade(&system);
        Ok(system)
    }
}

/// Asks for the [`SharedState`] of a node.
#[derive(Message)]
#[rtype(result = "SharedState")]
pub(super) struct GetSharedState;

impl Handler<GetSharedState> for RaftActor {
    type Result = MessageResult<GetSharedState>;

    fn handle(&mut self, _: GetSharedState, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.shared.clone())
    }
}

/// What happens to the node when its last handle is dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDrop {
    ShutDown,
    KeepRunning,
}

/// The node and its actor system, shared by all handles. When this is dropped, the system stops.
pub(super) struct NodeSystem {
    pub(super) node: Addr<RaftActor>,
    /// A handle to the actix system's thread. Timers run there, because the application's executor may have none.
    pub(super) arbiter: ArbiterHandle,
    stop_token: CancellationToken,
    final_result: watch::Receiver<Option<StopResult>>,
}

impl Drop for NodeSystem {
    fn drop(&mut self) {
        // Close the channel first, so that `supervise_node` can tell a drop from a shutdown.
        self.final_result = watch::channel(None).1;
        self.stop_token.cancel();
    }
}

impl NodeSystem {
    /// Starts an actix system and calls `spawn` in it. If the returned future is dropped, the node is shut down.
    /// The system's thread keeps `guard` until it ends.
    pub(super) async fn start<S>(
        on_drop: OnDrop,
        guard: Option<ResourceGuard>,
        spawn: impl FnOnce() -> S + Send + 'static,
    ) -> Result<Self, StartError>
    where
        S: Future<Output = Result<Addr<RaftActor>, StartError>>,
    {
        let (started, start) = oneshot::channel();
        std::thread::Builder::new()
            .name("raft-system".to_owned())
            .spawn(move || {
                run_system(on_drop, spawn, started);
                drop(guard);
            })
            .map_err(StartError::System)?;

        start.await.unwrap_or_else(|_| {
            let died = io::Error::other("its thread ended, probably because of a panic");
            Err(StartError::System(died))
        })
    }

    pub(super) async fn wait_for_end(&self) -> StopResult {
        let mut final_result = self.final_result.clone();
        final_result
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|ended| ended.clone())
            .unwrap_or(Err(NodeFailure::PartStopped("the actor system")))
    }

    pub(super) async fn shutdown(&self) -> StopResult {
        // The node has its own timeouts, but they cannot fire while its thread is blocked on disk I/O.
        let sent = pin!(self.node.send(Shutdown));
        let answer = match select(sent, self.start_timer(SHUTDOWN_TIMEOUT)).await {
            Either::Left((answer, _)) => answer,
            Either::Right((Ok(()), _)) => {
                self.stop_token.cancel();
                return Err(NodeFailure::CloseTimedOut(SHUTDOWN_TIMEOUT));
            }
            // The timer was dropped, because the node has ended or the application stopped the actix system. In both
            // cases, the node may still have answered, so use its answer.
            Either::Right((Err(_), sent)) => sent.await,
        };

        let ending = match answer {
            Ok(ending) if ending != actor_died_error() => ending,
            // The message was not delivered because the node has already ended, so return the node's stored result.
            _ => self.wait_for_end().await,
        };
        self.stop_token.cancel();
        ending
    }

    /// Sleeps on the actix system's timer, because the application's executor may have none. Returns early if the
    /// system stops. The caller's next request to the node then fails.
    pub(super) async fn sleep(&self, duration: Duration) {
        let _ = self.start_timer(duration).await;
    }

    /// Returns a channel that receives a value after `duration`, or is closed if the actix system stops first.
    fn start_timer(&self, duration: Duration) -> oneshot::Receiver<()> {
        let (over, wait) = oneshot::channel();
        self.arbiter.spawn(async move {
            tokio::time::sleep(duration).await;
            let _ = over.send(());
        });
        wait
    }
}

fn run_system<S>(
    on_drop: OnDrop,
    spawn: impl FnOnce() -> S,
    mut started: oneshot::Sender<Result<NodeSystem, StartError>>,
) where
    S: Future<Output = Result<Addr<RaftActor>, StartError>>,
{
    let system = System::new();
    let spawned = system.block_on(async {
        tokio::select! {
            biased;
            node = spawn() => Some(node),
            () = started.closed() => None,
        }
    });
    let node = match spawned {
        Some(Ok(node)) => node,
        None => return,
        Some(Err(error)) => {
            // Drop the actix system first, so that the node's resources are released before the caller receives the
            // error.
            drop(system);
            let _ = started.send(Err(error));
            return;
        }
    };

    let (result, final_result) = watch::channel(None);
    let stop = CancellationToken::new();
    let running = NodeSystem {
        node: node.clone(),
        arbiter: Arbiter::current(),
        stop_token: stop.clone(),
        final_result,
    };
    // If the caller is no longer waiting, `running` is dropped here, which stops the system.
    let _ = started.send(Ok(running));

    system.block_on(supervise_node(&node, on_drop, &stop, &result));
    System::current().stop();
    if let Err(error) = system.run() {
        tracing::error!("the actor system failed: {error}");
    }
}

/// Stores the node's final result, and shuts the node down when the last handle is dropped.
async fn supervise_node(
    node: &Addr<RaftActor>,
    on_drop: OnDrop,
    stop: &CancellationToken,
    result: &watch::Sender<Option<StopResult>>,
) {
    let mut ended = pin!(node.send(WaitForEnd));
    let ending = tokio::select! {
        biased;
        ending = &mut ended => Some(ending.unwrap_or_else(|_| actor_died_error())),
        () = stop.cancelled() => None,
    };

    let failed = ending.as_ref().is_some_and(Result::is_err);
    if let Some(ending) = ending {
        result.send_replace(Some(ending));
        if !failed {
            return;
        }
        // Keep the failed node's actors running, so that later callers can still learn why it failed.
        stop.cancelled().await;
    }

    // If a handle still waits for the result, the token was cancelled by its `shutdown`, not by a drop.
    if on_drop == OnDrop::KeepRunning && result.is_closed() {
        return;
    }

    let shut_down = match timeout(SHUTDOWN_TIMEOUT, node.send(Shutdown)).await {
        Ok(Ok(ending)) => ending,
        // The node had ended before the shutdown request, and has just sent its result to `WaitForEnd`.
        Ok(Err(_)) if !failed => ended.await.unwrap_or_else(|_| actor_died_error()),
        Ok(Err(_)) => actor_died_error(),
        Err(_) => Err(NodeFailure::CloseTimedOut(SHUTDOWN_TIMEOUT)),
    };
    if !failed {
        result.send_replace(Some(shut_down));
    }
}
