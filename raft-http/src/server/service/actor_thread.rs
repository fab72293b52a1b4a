//! The thread and the actix system of an actor program, as the service sees them.
//!
//! Invariants:
//! - The actors on this thread run until [`ActorThread`] is dropped, even if the program has returned or panicked, or has
//!   stopped its system. So they outlive the node, whose state machine may need them.
//! - A stopping service waits only a limited time for this thread, because an actor can block it.

use std::cell::Cell;
use std::future::pending;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::mpsc;
use std::time::Duration;

use actix::{Addr, System, SystemRunner};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use raft_actor::{Fatal, Raft, RaftActor};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::failure::{Failure, text_with_causes};
use super::program::{AnyMachine, NodeParts, RunningProgram};
use super::{ActorProgram, TASK_EXIT_TIMEOUT};
use crate::server::api::Api;
use crate::server::api::panics::panic_message;

/// How long the program can finish its requests. This is the default timeout of a proposal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, the service logs why it is not ready.
const SLOW_STARTUP: Duration = Duration::from_secs(10);

pub(super) type ActorCode =
    Box<dyn FnOnce(ActorProgram) -> LocalBoxFuture<'static, Result<(), Fatal>> + Send>;

/// [`NodeParts`] that can be sent to the service's thread.
pub(super) struct StartRequest {
    pub(super) machine: Option<Box<dyn AnyMachine>>,
    pub(super) api: Box<dyn FnOnce(&Raft) -> Api + Send>,
}

/// What the program tells the service.
#[derive(Default)]
pub(super) struct ProgramStatus {
    pub(super) awaits_shutdown: bool,
    /// Set when the program's code has returned or panicked.
    result: Option<Result<(), String>>,
    /// Set when the program's system was stopped.
    stop_code: Option<i32>,
}

impl ProgramStatus {
    fn has_finished_startup(&self) -> bool {
        self.awaits_shutdown || self.result.is_some()
    }

    fn check(&self) -> Result<(), Fatal> {
        match &self.result {
            Some(Err(error)) => Err(error.as_str().into()),
            _ => Ok(()),
        }
    }
}

/// What the service tells the program.
#[derive(Default)]
pub(super) struct ServiceStatus {
    pub(super) node: Option<Addr<RaftActor>>,
    pub(super) is_stopping: bool,
    has_stopped: bool,
}

/// See the [module](self).
pub(super) struct ActorThread {
    program: watch::Receiver<ProgramStatus>,
    service: watch::Sender<ServiceStatus>,
    /// The channel on which the thread has sent its system. It is closed when the thread ends.
    from_thread: mpsc::Receiver<System>,
}

impl ActorThread {
    /// Runs `code` in a new system, and makes that system the current one on this thread too. The node thus belongs to
    /// the program's system, and its state machine finds the same `SystemService`s as the program.
    pub(super) fn start<'a>(code: ActorCode) -> io::Result<RunningProgram<'a>> {
        let (request_sender, request) = oneshot::channel();
        let (status, program) = watch::channel(ProgramStatus::default());
        let service = watch::Sender::new(ServiceStatus::default());
        let handle = ActorProgram {
            start_request: Cell::new(Some(request_sender)),
            status,
            service: service.subscribe(),
        };

        let (to_service, from_thread) = mpsc::channel();
        std::thread::Builder::new()
            .name("actors".to_owned())
            .spawn(move || {
                let runner = System::new();
                let _ = to_service.send(System::current());
                run_system(runner, code, handle);
            })?;

        let system = from_thread
            .recv()
            .map_err(|_| io::Error::other("cannot start the program's actix system"))?;
        System::set_current(system);

        Ok(RunningProgram {
            parts: wait_for_request(request, program.clone()).boxed_local(),
            actors: Some(Self {
                program,
                service,
                from_thread,
            }),
        })
    }

    /// Passes the node to the program, and waits until the program is ready.
    pub(super) async fn run_startup(&self, raft: &Raft) -> Result<(), Fatal> {
        self.service
            .send_modify(|service| service.node = Some(raft.addr().clone()));

        let finished = self.wait_until(ProgramStatus::has_finished_startup);
        if timeout(SLOW_STARTUP, finished).await.is_err() {
            tracing::warn!(
                "the service is not ready until the program's code returns, or awaits `ready_until_shutdown`"
            );
            self.wait_until(ProgramStatus::has_finished_startup).await;
        }
        self.program.borrow().check()
    }

    /// Waits until the program's code has returned or panicked.
    pub(super) async fn wait_for_result(&self) -> Result<(), Fatal> {
        self.wait_until(|program| program.result.is_some()).await;
        self.program.borrow().check()
    }

    pub(super) async fn wait_for_system_stop(&self) {
        self.wait_until(|program| program.stop_code.is_some()).await;
    }

    /// Tells the program that the service stops, and gives its code time to return.
    pub(super) async fn finish_code(&self) -> Result<(), Failure> {
        self.service
            .send_modify(|service| service.is_stopping = true);

        let awaits_shutdown = self.program.borrow().awaits_shutdown;
        if !awaits_shutdown {
            // Startup code may have stopped the node or the system itself, and is about to return the reason.
            let has_node = self.service.borrow().node.is_some();
            if has_node {
                let _ = timeout(TASK_EXIT_TIMEOUT, self.wait_for_result()).await;
            }
            return self.program.borrow().check().map_err(Failure::at_start);
        }

        let Ok(result) = timeout(SHUTDOWN_TIMEOUT, self.wait_for_result()).await else {
            tracing::warn!(
                "stopping although the program has not finished within {SHUTDOWN_TIMEOUT:?}"
            );
            return Ok(());
        };
        result.map_err(Failure::while_running)
    }

    /// Reports if the program has stopped its own system. That is an error only with a code other than 0.
    pub(super) fn check_system(&self) -> Result<(), Fatal> {
        match self.program.borrow().stop_code {
            None => Ok(()),
            Some(0) => {
                tracing::warn!(
                    "the program's actix system has stopped before the node, so cursors repeat their last events at the \
                     next start. With actix-web, call `disable_signals`, and stop the server with its `handle`, not with \
                     `shutdown_signal`"
                );
                Ok(())
            }
            Some(code) => {
                Err(format!("the program's actix system was stopped with the code {code}").into())
            }
        }
    }

    async fn wait_until(&self, condition: impl Fn(&ProgramStatus) -> bool) {
        // The channel is closed only if the thread has died, and then there is nothing to wait for.
        let _ = self.program.clone().wait_for(condition).await;
    }
}

impl Drop for ActorThread {
    fn drop(&mut self) {
        self.service
            .send_modify(|service| service.has_stopped = true);
        let _ = self.from_thread.recv_timeout(TASK_EXIT_TIMEOUT);
    }
}

/// Waits until the program asks for its node. Fails if the program skips that step.
async fn wait_for_request<'a>(
    request: oneshot::Receiver<StartRequest>,
    mut program: watch::Receiver<ProgramStatus>,
) -> Result<NodeParts<'a>, Fatal> {
    tokio::select! {
        biased;
        Ok(StartRequest { machine, api }) = request => return Ok(NodeParts { machine, api }),
        _ = program.wait_for(ProgramStatus::has_finished_startup) => {}
    }

    program.borrow().check()?;
    Err("the program has not started its node: first await `start` or `start_with`".into())
}

fn run_system(runner: SystemRunner, code: ActorCode, handle: ActorProgram) {
    let status = handle.status.clone();
    let mut service = handle.service.clone();

    let run_code = async {
        let result = match AssertUnwindSafe(async { code(handle).await })
            .catch_unwind()
            .await
        {
            Ok(result) => result.map_err(|error| text_with_causes(error.as_ref())),
            Err(panic) => {
                let message = panic_message(panic.as_ref());
                Err(format!("the program panicked: {message}"))
            }
        };
        status.send_modify(|status| status.result = Some(result));
        pending().await
    };
    let watch_system = async {
        let code = runner.stop_future().await.ok();
        status.send_modify(|status| status.stop_code = code);
        pending().await
    };

    runner.block_on(async {
        tokio::select! {
            biased;
            _ = service.wait_for(|service| service.has_stopped) => {}
            () = watch_system => {}
            () = run_code => {}
        }
    });

    System::current().stop();
    let _ = runner.run_with_code();
}
