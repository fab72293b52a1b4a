//! The handle with which an actor program controls its service.

use std::cell::Cell;
use std::future::pending;

use actix::Addr;
use raft_actor::{BytesStateMachine, Raft, RaftActor};
use tokio::sync::{oneshot, watch};

use super::actor_thread::{ProgramStatus, ServiceStatus, StartRequest};
use crate::server::api::Api;

/// Lets the code of [`Service::run_actors`](super::Service::run_actors) start its node, and learn of the shutdown.
///
/// Needs the feature `cli`.
#[non_exhaustive]
pub struct ActorProgram {
    pub(super) start_request: Cell<Option<oneshot::Sender<StartRequest>>>,
    pub(super) status: watch::Sender<ProgramStatus>,
    pub(super) service: watch::Receiver<ServiceStatus>,
}

impl ActorProgram {
    /// Starts the node without a state machine, and serves what `api` returns, such as [`Api::of_commands`].
    ///
    /// This returns when the node has a leader and has caught up, and the code of [`migrate`](super::Service::migrate)
    /// and [`after_start`](super::Service::after_start) has finished. If the node cannot start, or if a signal arrives
    /// first, the service ends, and this call does not return.
    ///
    /// # Panics
    /// If the program has already started its node.
    pub async fn start(&self, api: impl FnOnce(&Raft) -> Api + Send + 'static) -> Addr<RaftActor> {
        let request = StartRequest {
            machine: None,
            api: Box::new(api),
        };
        self.request_start(request).await
    }

    /// Like [`start`](Self::start), but with a state machine, which can [wait](raft_actor::block_on) for your actors.
    /// With `--extract`, the service applies the log to `machine` instead, and this call does not return.
    ///
    /// # Panics
    /// If the program has already started its node.
    pub async fn start_with(
        &self,
        machine: impl BytesStateMachine,
        api: impl FnOnce(&Raft) -> Api + Send + 'static,
    ) -> Addr<RaftActor> {
        let request = StartRequest {
            machine: Some(Box::new(machine)),
            api: Box::new(api),
        };
        self.request_start(request).await
    }

    /// Returns a future that makes the service ready when it is first polled, and that completes when the service begins
    /// to stop. Await it after you have started the node and your servers.
    ///
    /// The node then keeps running until your code returns, but for at most 10 s. So await the end of your server in that
    /// code, and not in a spawned task.
    ///
    /// Stop actix-web with `ServerHandle::stop`. Its `shutdown_signal` and its own handling of signals both call
    /// `System::stop`, after which cursors repeat their last events.
    pub fn ready_until_shutdown(&self) -> impl Future<Output = ()> + Send + use<> {
        let status = self.status.clone();
        let mut service = self.service.clone();
        async move {
            status.send_modify(|status| status.awaits_shutdown = true);
            // The channel is closed if the service has stopped.
            let _ = service.wait_for(|service| service.is_stopping).await;
        }
    }

    async fn request_start(&self, request: StartRequest) -> Addr<RaftActor> {
        let sender = self
            .start_request
            .take()
            .expect("a service can start its node only once");
        let _ = sender.send(request);

        let mut service = self.service.clone();
        let _ = service.wait_for(|service| service.node.is_some()).await;
        let node = service.borrow().node.clone();
        match node {
            Some(node) => node,
            // The service has stopped, and is about to drop this future.
            None => pending().await,
        }
    }
}

impl std::fmt::Debug for ActorProgram {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ActorProgram").finish_non_exhaustive()
    }
}
