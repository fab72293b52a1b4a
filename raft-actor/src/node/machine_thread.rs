//! Runs the steps of a start that call the state machine on the thread that later applies the commands.
//!
//! The caller's thread stays free, so the state machine can wait for an actor there. And a task that the state machine
//! spawns during the start lives as long as the node, which it would not on a temporary thread.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use actix::ArbiterHandle;
use tokio::sync::oneshot;

use super::spawn::PreparedNode;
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
            let value = step(&mut self)?;
            return Ok((self, value));
        };

        #[cfg(feature = "rocksdb")]
        raft_storage::ExitGuard::prepare();

        let (sender, finished) = oneshot::channel();
        thread.spawn_fn(move || {
            let result = catch_unwind(AssertUnwindSafe(move || {
                let value = step(&mut self)?;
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
