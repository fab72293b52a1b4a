//! A simulated thread, which runs real actors only when the simulation schedules it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use tokio::task::LocalSet;

/// The tasks of one thread of a node. Their timers never fire, because the runtime is entered but does not run.
#[derive(Default)]
pub(super) struct SimThread {
    tasks: LocalSet,
    woken: Arc<Woken>,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl SimThread {
    /// Calls `start`. The actors and tasks that it spawns run on this simulated thread.
    pub(super) fn start<R>(&self, start: impl FnOnce() -> R) -> R {
        let _entered = self.tasks.enter();
        start()
    }

    /// Runs the tasks until none of them can make progress.
    pub(super) fn run(&mut self) {
        let waker = Waker::from(Arc::clone(&self.woken));
        loop {
            let _ = Pin::new(&mut self.tasks).poll(&mut Context::from_waker(&waker));
            if !self.woken.0.swap(false, Ordering::Relaxed) {
                return;
            }
        }
    }
}
