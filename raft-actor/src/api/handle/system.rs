//! The thread on which a [`Raft`](crate::Raft)'s actor system runs.
//!
//! Invariants:
//! - The thread exits when the last handle is dropped, or when the node was shut down. All actors stop with it.
//! - The node's final result is kept for later callers. If the thread exits without a result, they receive an error.

use std::io;
use std::pin::pin;
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::{Either, select};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::group::Ending;
use crate::node::parts::died;
use crate::{NodeFailure, RaftActor, Shutdown, StartError, WaitForEnd};

/// How long to wait at most for a node to stop. The node's components have shorter timeouts, so this one expires only
/// if the node has a bug or its thread is blocked on disk I/O.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The node and its actor system, shared by all handles. When this is dropped, the system stops.
pub(super) struct NodeSystem {
    pub(super) node: Addr<RaftActor>,
    /// A handle to the actix system's thread. Timers run there, because the application's executor may have none.
    pub(super) arbiter: ArbiterHandle,
    stop: CancellationToken,
    ended: watch::Receiver<Option<Ending>>,
}

impl Drop for NodeSystem {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl NodeSystem {
    /// Starts an actix system and calls `spawn` in it. If the returned future is dropped, the node is shut down.
    pub(super) async fn start<S>(
        spawn: impl FnOnce() -> S + Send + 'static,
    ) -> Result<Self, StartError>
    where
        S: Future<Output = Result<Addr<RaftActor>, StartError>>,
    {
        let (started, start) = oneshot::channel();
        std::thread::Builder::new()
            .name("raft-system".to_owned())
            .spawn(move || run(spawn, started))
            .map_err(StartError::System)?;
        start.await.unwrap_or_else(|_| {
            let died = io::Error::other("its thread ended, probably because of a panic");
            Err(StartError::System(died))
        })
    }

    pub(super) async fn ended(&self) -> Ending {
        let mut ended = self.ended.clone();
        let ended = ended.wait_for(Option::is_some).await;
        ended
            .ok()
            .and_then(|ended| ended.clone())
            .unwrap_or(Err(NodeFailure::PartStopped("the actor system")))
    }

    pub(super) async fn shutdown(&self) -> Ending {
        // The node has its own timeouts, but they cannot fire while its thread is blocked on disk I/O.
        let sent = pin!(self.node.send(Shutdown));
        let answer = match select(sent, self.timer(SHUTDOWN_TIMEOUT)).await {
            Either::Left((answer, _)) => answer,
            Either::Right((Ok(()), _)) => {
                self.stop.cancel();
                return Err(NodeFailure::CloseTimedOut(SHUTDOWN_TIMEOUT));
            }
            // The timer was dropped, because the node has ended or the application stopped the actix system. In both
            // cases, the node may still have answered, so use its answer.
            Either::Right((Err(_), sent)) => sent.await,
        };
        let ending = match answer {
            Ok(ending) => ending,
            // The node has already ended, and its result is stored.
            Err(_) => self.ended().await,
        };
        self.stop.cancel();
        ending
    }

    /// Sleeps on the actix system's timer, because the application's executor may have none. Returns early if the
    /// system stops. The caller's next request to the node then fails.
    pub(super) async fn pause(&self, duration: Duration) {
        let _ = self.timer(duration).await;
    }

    /// Returns a channel that receives a value after `duration`, or is closed if the actix system stops first.
    fn timer(&self, duration: Duration) -> oneshot::Receiver<()> {
        let (over, wait) = oneshot::channel();
        self.arbiter.spawn(async move {
            tokio::time::sleep(duration).await;
            let _ = over.send(());
        });
        wait
    }
}

fn run<S>(spawn: impl FnOnce() -> S, mut started: oneshot::Sender<Result<NodeSystem, StartError>>)
where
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
            // Everything must be dropped before the caller receives the error.
            drop(system);
            let _ = started.send(Err(error));
            return;
        }
    };
    let (result, ended) = watch::channel(None);
    let stop = CancellationToken::new();
    let running = NodeSystem {
        node: node.clone(),
        arbiter: Arbiter::current(),
        stop: stop.clone(),
        ended,
    };
    // If the caller is no longer waiting, `running` is dropped here, which stops the system.
    let _ = started.send(Ok(running));
    system.block_on(serve(&node, &stop, &result));
    System::current().stop();
    if let Err(error) = system.run() {
        tracing::error!("the actor system failed: {error}");
    }
}

/// Stores the node's final result, and shuts the node down when the last handle is dropped.
async fn serve(
    node: &Addr<RaftActor>,
    stop: &CancellationToken,
    result: &watch::Sender<Option<Ending>>,
) {
    let mut ended = pin!(node.send(WaitForEnd));
    let ending = tokio::select! {
        biased;
        ending = &mut ended => Some(ending.unwrap_or_else(|_| died())),
        () = stop.cancelled() => None,
    };
    let failed = ending.as_ref().is_some_and(Result::is_err);
    if let Some(ending) = ending {
        result.send_replace(Some(ending));
        if !failed {
            return;
        }
        // Keep the failed node's actors running, so that later callers still receive the reason.
        stop.cancelled().await;
    }
    let shut_down = match timeout(SHUTDOWN_TIMEOUT, node.send(Shutdown)).await {
        Ok(Ok(ending)) => ending,
        // The node had already ended, and has just sent its result.
        Ok(Err(_)) if !failed => ended.await.unwrap_or_else(|_| died()),
        Ok(Err(_)) => died(),
        Err(_) => Err(NodeFailure::CloseTimedOut(SHUTDOWN_TIMEOUT)),
    };
    if !failed {
        result.send_replace(Some(shut_down));
    }
}
