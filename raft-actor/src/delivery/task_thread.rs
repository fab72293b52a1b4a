//! The thread for the tokio tasks that a state machine spawns during the start, or while it restores a snapshot.
//!
//! `apply` blocks its own thread while it waits for such a task, so the task could not run there.

use std::io;

use actix::{Arbiter, ArbiterHandle, System};
use tokio::runtime::Handle;

use crate::machine::TaskSpawner;

/// See the [module](self). Dropping this value ends the tasks.
pub(crate) struct TaskThread {
    runtime: Handle,
    arbiters: Vec<ArbiterHandle>,
}

impl TaskThread {
    /// Takes over the new thread `arbiter`.
    pub(crate) fn new(arbiter: ArbiterHandle) -> io::Result<Self> {
        let (sender, receiver) = std::sync::mpsc::channel();
        arbiter.spawn_fn(move || drop(sender.send(Handle::current())));
        let runtime = receiver
            .recv()
            .map_err(|_| io::Error::other("the actix system has stopped"))?;

        Ok(Self {
            runtime,
            arbiters: vec![arbiter],
        })
    }

    /// Starts a thread for a state machine that runs without a node.
    pub(crate) fn without_node() -> io::Result<Self> {
        // An arbiter needs a system, which must not replace the caller's.
        let start = std::thread::Builder::new().spawn(|| {
            let _system = System::new();
            Arbiter::builder()
                .name(|_, _| "raft-tasks".into())
                .try_build()
        })?;
        let arbiter = start
            .join()
            .map_err(|_| io::Error::other("its thread has panicked"))??;
        Self::new(arbiter.handle())
    }

    pub(crate) fn spawner(&self) -> TaskSpawner {
        TaskSpawner(Some(self.runtime.clone()))
    }

    /// Makes another thread, on which the state machine has started actors, end together with this one.
    pub(crate) fn adopt(&mut self, arbiter: ArbiterHandle) {
        self.arbiters.push(arbiter);
    }
}

impl Drop for TaskThread {
    fn drop(&mut self) {
        for arbiter in &self.arbiters {
            arbiter.stop();
        }
    }
}
