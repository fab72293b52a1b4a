//! Runs the steps of a start that call the state machine on the thread that later applies the commands.
//!
//! The caller's thread stays free, so the state machine can wait for an actor there. It can also wait for the tasks and
//! actors that it has created during the start, which live as long as the node:
//!
//! - A tokio task runs on the [`TaskThread`].
//! - An actor cannot move to another thread. So it keeps this thread, and the state machine gets a new one.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use actix::ArbiterHandle;
use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use super::spawn::PreparedNode;
use crate::delivery::TaskThread;
use crate::{NodeFailure, StartError};

/// The state machine's own thread, before the node runs. Dropping this value stops the thread.
pub(super) struct MachineThread(pub(super) Option<ArbiterHandle>);

impl MachineThread {
    /// Returns the thread, if there is one. The caller must stop it later.
    pub(super) fn into_handle(mut self) -> Option<ArbiterHandle> {
        self.0.take()
    }
}

impl Drop for MachineThread {
    fn drop(&mut self) {
        if let Some(thread) = &self.0 {
            thread.stop();
        }
    }
}

impl PreparedNode {
    /// Runs `step` on the state machine's thread. If the future is dropped, the step still runs to its end, and that
    /// thread then drops the node.
    pub(crate) async fn on_machine_thread<T: Send + 'static>(
        mut self,
        step: impl FnOnce(&mut Self) -> Result<T, StartError> + Send + 'static,
    ) -> Result<(Self, T), StartError> {
        let Some(thread) = self.thread_for_steps() else {
            let value = self.with_task_thread(step)?;
            return Ok((self, value));
        };

        #[cfg(feature = "rocksdb")]
        raft_storage::ExitGuard::prepare();

        let (sender, finished) = oneshot::channel();
        thread.spawn_fn(move || {
            let result = catch_unwind(AssertUnwindSafe(move || {
                let value = self.run_step(step)?;
                Ok((self, value))
            }));
            let _ = sender.send(result);
        });

        match finished.await {
            Ok(Ok(result)) => result,
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => Err(NodeFailure::PartStopped("delivery").into()),
        }
    }

    /// Runs `step` on the current thread. The tokio tasks that it spawns run on the task thread.
    pub(crate) fn with_task_thread<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        let tasks = self.task_thread.as_ref().map(TaskThread::spawner);
        tasks.unwrap_or_default().run(|| step(self))
    }

    fn run_step<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, StartError>,
    ) -> Result<T, StartError> {
        let mut actors = LocalSet::new();
        let value = {
            let _actors = actors.enter();
            self.with_task_thread(step)?
        };

        let has_actors = (&mut actors).now_or_never().is_none();
        if has_actors {
            actix_rt::spawn(actors);
            self.replace_machine_thread()?;
        }
        Ok(value)
    }

    /// Leaves the current thread to the state machine's actors, unless the application has chosen that thread.
    fn replace_machine_thread(&mut self) -> Result<(), StartError> {
        if let Some(task_thread) = &mut self.task_thread
            && let Some(current) = self.machine_thread.0.take()
        {
            task_thread.adopt(current);
            let thread = self.threads.start("raft-apply");
            self.machine_thread.0 = Some(thread.map_err(StartError::System)?);
        }
        Ok(())
    }

    /// Returns `None` if the steps can run on the current thread.
    fn thread_for_steps(&self) -> Option<ArbiterHandle> {
        // The handle `Raft` runs the whole start on a thread of its own.
        if !self.has_machine || self.config.has_own_system {
            return None;
        }

        let configured = self.config.delivery_arbiter.as_ref();
        configured.or(self.machine_thread.0.as_ref()).cloned()
    }
}
